//! Checks what applications that coordinate through a registry rely on: a shard has one primary at
//! a time, an acknowledged change stays in effect, and a consumer's list only moves forward.
//!
//! The same rules apply to CP and AP registries. They use no versions, because each registry has
//! its own kind.

use std::collections::BTreeMap;
use std::ops::Range;

use super::format_time;
use crate::history::coordination::{AdoptedList, OperatorChange, Recorded, Term};

/// A period in which a shard had a constant number of primaries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Period {
    /// The shard, starting at 0.
    pub shard: u8,
    /// The start and the end of the period, in µs.
    pub time_us: Range<u64>,
    /// How many replicas acted as the primary.
    pub primaries: usize,
}

/// Divides `window_us` into periods, for each of the `shards`.
pub fn find_periods(terms: &[Term], shards: u8, window_us: &Range<u64>) -> Vec<Period> {
    let mut periods = Vec::new();
    for shard in 0..shards {
        let terms = || terms.iter().filter(|term| term.shard == shard);

        let edges = terms().flat_map(|term| [term.from_us, term.until_us]);
        let mut edges: Vec<u64> = edges.filter(|at_us| window_us.contains(at_us)).collect();
        edges.extend([window_us.start, window_us.end]);
        edges.sort_unstable();
        edges.dedup();

        for pair in edges.windows(2) {
            let is_acting = |term: &&Term| (term.from_us..term.until_us).contains(&pair[0]);
            let primaries = terms().filter(is_acting).count();
            periods.push(Period { shard, time_us: pair[0]..pair[1], primaries });
        }
    }
    periods
}

/// Describes each period in which a shard had more than one primary.
pub fn find_overlaps(periods: &[Period]) -> Vec<String> {
    let describe = |Period { shard, time_us, primaries }: &Period| {
        let [from, until] = [time_us.start, time_us.end].map(format_time);
        format!("shard {shard} had {primaries} primaries from {from} to {until}")
    };
    periods.iter().filter(|period| period.primaries > 1).map(describe).collect()
}

/// Describes each acknowledged change that a node lacks at the end.
pub fn find_lost(recorded: &Recorded) -> Vec<String> {
    let describe = |change: &OperatorChange| {
        let (node, _) = recorded.final_lists.iter().find(|(_, list)| !change.is_in(list))?;
        let sent = format_time(change.sent_us);
        Some(format!("node {node} lacks the change to {} that was sent at {sent}", change.instance))
    };
    recorded.changes.iter().filter(|change| change.is_acknowledged).filter_map(describe).collect()
}

/// Describes each list that lacks a change that the consumer's previous list had. The operator
/// never reverts a change, so such a list is an older state.
pub fn find_regressions(recorded: &Recorded) -> Vec<String> {
    let mut latest: BTreeMap<u32, &AdoptedList> = BTreeMap::new();
    let mut regressions = Vec::new();

    for list in &recorded.lists {
        let Some(previous) = latest.insert(list.consumer, list) else { continue };

        // An instance that was absent before the operator removed it does not show that removal.
        let undone = recorded.changes.iter().find(|change| {
            change.sent_us <= previous.at_us
                && change.is_in(&previous.weights)
                && !change.is_in(&list.weights)
        });
        regressions.extend(undone.map(|change| {
            let (consumer, at) = (list.consumer, format_time(list.at_us));
            format!(
                "at {at}, the list of consumer {consumer} lost the change to {}",
                change.instance
            )
        }));
    }
    regressions
}

#[cfg(test)]
mod tests {
    use super::{find_lost, find_overlaps, find_periods, find_regressions};
    use crate::history::coordination::{
        Action, AdoptedList, OperatorChange, Recorded, Term, Weights,
    };

    type Entries<'a> = &'a [(&'a str, u64)];

    fn weights(entries: Entries) -> Weights {
        entries.iter().map(|(id, weight)| ((*id).to_owned(), *weight)).collect()
    }

    /// The operator removes `a` and sets the weight of `b` to 0. Removing `c` is not acknowledged.
    fn changes() -> Vec<OperatorChange> {
        let change = |instance: &str, action, is_acknowledged| OperatorChange {
            instance: instance.into(),
            action,
            sent_us: 10,
            is_acknowledged,
        };
        vec![
            change("a", Action::Remove, true),
            change("b", Action::ZeroWeight, true),
            change("c", Action::Remove, false),
        ]
    }

    #[test]
    fn periods_count_the_primaries_of_each_shard_within_the_window() {
        let term = |shard, site, from_us, until_us| Term { shard, site, from_us, until_us };
        let terms = [term(0, 1, 0, 40), term(0, 2, 30, 60), term(0, 3, 60, 70), term(1, 1, 5, 200)];
        let periods = find_periods(&terms, 3, &(10..100));

        let found = periods.iter().map(|it| (it.shard, it.time_us.clone(), it.primaries));
        let expected = [
            (0, 10..30, 1),
            (0, 30..40, 2),
            (0, 40..60, 1),
            (0, 60..70, 1),
            (0, 70..100, 0),
            (1, 10..100, 1),
            (2, 10..100, 0),
        ];
        assert_eq!(found.collect::<Vec<_>>(), expected);
        assert_eq!(find_overlaps(&periods).len(), 1);
    }

    #[test]
    fn a_change_is_lost_if_it_was_acknowledged_and_any_node_lacks_it() {
        let lost = |second: Entries| {
            let final_lists = [(1, weights(&[("b", 0), ("c", 100)])), (2, weights(second))].into();
            find_lost(&Recorded { changes: changes(), final_lists, ..Recorded::default() }).len()
        };

        assert_eq!(lost(&[("b", 0)]), 0);
        assert_eq!(lost(&[("a", 100), ("b", 0)]), 1);
        assert_eq!(lost(&[("a", 100), ("b", 100)]), 2);
        assert_eq!(lost(&[]), 1, "a node that has forgotten an instance has forgotten its weight");
    }

    #[test]
    fn a_list_goes_back_if_it_lacks_a_change_that_the_same_consumer_had() {
        let regressions = |lists: &[(u32, u64, Entries)]| {
            let lists = lists.iter().map(|&(consumer, at_us, entries)| AdoptedList {
                consumer,
                at_us,
                weights: weights(entries),
            });
            let lists = lists.collect();
            find_regressions(&Recorded { changes: changes(), lists, ..Recorded::default() }).len()
        };
        let old: Entries = &[("a", 100), ("b", 100)];
        let new: Entries = &[("b", 0)];

        assert_eq!(regressions(&[(0, 20, old), (0, 30, new)]), 0);
        assert_eq!(regressions(&[(0, 20, new), (0, 30, old)]), 1);
        assert_eq!(regressions(&[(0, 20, new), (1, 30, old)]), 0, "another consumer may lag");
        assert_eq!(regressions(&[(0, 5, &[("b", 100)]), (0, 30, old)]), 0, "a was not yet removed");
    }
}
