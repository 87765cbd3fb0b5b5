//! Evaluates a run of the coordination workload.

use crate::check::Verdict;
use crate::check::coordination::{find_lost, find_overlaps, find_periods, find_regressions};
use crate::check::lock::WARNED_TIMEOUT_US_MIN;
use crate::history::Request;
use crate::history::coordination::{Recorded, Term};
use crate::run::RunResult;

/// Verdict name for [`find_overlaps`].
pub const ONE_PRIMARY: &str = "no shard has two primaries";
/// Verdict name for [`find_lost`].
pub const CHANGES_LAST: &str = "no acknowledged change is lost or undone";
/// Verdict name for [`find_regressions`].
pub const LISTS_ADVANCE: &str = "no consumer's list goes back";

/// The names of the coordination workload's figures in [`RunResult::figures`].
pub mod figures {
    /// The time in which no replica acted as the primary.
    pub const NO_PRIMARY: &str = "seconds per shard without a primary";
    /// The time in which several replicas acted as the primary.
    pub const TWO_PRIMARIES: &str = "seconds per shard with two primaries";
    /// The same for replicas that ignore the majority rule. Only AP registries have this figure.
    pub const UNGUARDED: &str = "seconds per shard with two primaries, without the majority rule";
    /// The share of the operator's changes that no node acknowledged.
    pub const FAILED: &str = "percent of changes that failed";
    /// The share of the acknowledged changes that a node lacks at the end.
    pub const LOST: &str = "percent of acknowledged changes that were lost or undone";
    /// How often a consumer's list went back to an older state.
    pub const REGRESSIONS: &str = "times that a list went back";
}

/// Evaluates a run of the coordination workload.
pub fn coordination(recorded: &Recorded, result: &mut RunResult) {
    let request = |&(start_us, result)| Request { start_us, result };
    let requests: Vec<Request> = recorded.requests.iter().map(request).collect();
    let has_acted = !recorded.terms.is_empty() && !recorded.lists.is_empty();
    result.check_activity_despite_timeouts(&requests, has_acted);

    judge_primaries(recorded, result);
    judge_changes(recorded, result);
}

fn judge_primaries(recorded: &Recorded, result: &mut RunResult) {
    let frame = result.frame;
    let whole_run = find_periods(&recorded.terms, recorded.shards, &(0..frame.end_us));
    result.add_verdict(ONE_PRIMARY, Verdict::from_violations(find_overlaps(&whole_run)));
    // With a shorter timeout, the pings of a ZooKeeper client can outlast its session.
    if frame.timeout_us < WARNED_TIMEOUT_US_MIN {
        result.unpromised.insert(ONE_PRIMARY.into());
    }

    // The figures leave out the warm-up, in which the shards choose their first primaries.
    let mut add_seconds = |name: &str, terms: &[Term], counts: fn(usize) -> bool| {
        let periods = find_periods(terms, recorded.shards, &(frame.warm_us..frame.end_us));
        let periods = periods.iter().filter(|period| counts(period.primaries));
        let total_us: u64 = periods.map(|period| period.time_us.end - period.time_us.start).sum();
        result.figures.insert(name.into(), total_us as f64 / 1e6 / f64::from(recorded.shards));
    };
    add_seconds(figures::NO_PRIMARY, &recorded.terms, |primaries| primaries == 0);
    add_seconds(figures::TWO_PRIMARIES, &recorded.terms, |primaries| primaries > 1);
    if let Some(terms) = &recorded.unguarded_terms {
        add_seconds(figures::UNGUARDED, terms, |primaries| primaries > 1);
    }
}

fn judge_changes(recorded: &Recorded, result: &mut RunResult) {
    let percent = |part: usize, total: usize| part as f64 * 100.0 / total.max(1) as f64;
    let total = recorded.changes.len();
    let acknowledged = recorded.changes.iter().filter(|change| change.is_acknowledged).count();
    result.figures.insert(figures::FAILED.into(), percent(total - acknowledged, total));

    let regressions = find_regressions(recorded);
    result.figures.insert(figures::REGRESSIONS.into(), regressions.len() as f64);
    result.add_verdict(LISTS_ADVANCE, Verdict::from_violations(regressions));

    if recorded.final_lists.is_empty() {
        let verdict = Verdict::Unknown("the final state could not be read".into());
        return result.add_verdict(CHANGES_LAST, verdict);
    }
    let lost = find_lost(recorded);
    result.figures.insert(figures::LOST.into(), percent(lost.len(), acknowledged));
    result.add_verdict(CHANGES_LAST, Verdict::from_violations(lost));
}

#[cfg(test)]
mod tests {
    use super::{CHANGES_LAST, LISTS_ADVANCE, ONE_PRIMARY, coordination, figures};
    use crate::check::Verdict;
    use crate::history::coordination::{Action, OperatorChange, Recorded, Term};
    use crate::report::tests::result;

    #[test]
    fn the_figures_and_verdicts_follow_from_the_history() {
        let term = |shard, from_s: u64, until_s: u64| Term {
            shard,
            site: 1,
            from_us: from_s * 1_000_000,
            until_us: until_s * 1_000_000,
        };
        let change = |instance: &str, is_acknowledged| OperatorChange {
            instance: instance.into(),
            action: Action::Remove,
            sent_us: 0,
            is_acknowledged,
        };
        let recorded = Recorded {
            shards: 2,
            terms: vec![term(0, 0, 6), term(0, 4, 10), term(1, 1, 5)],
            unguarded_terms: Some(vec![term(0, 0, 10), term(0, 4, 10)]),
            changes: vec![
                change("a", true),
                change("b", true),
                change("c", false),
                change("d", false),
            ],
            final_lists: [(1, [("a".into(), 100), ("c".into(), 100)].into())].into(),
            ..Recorded::default()
        };

        // The run lasts 10 s.
        let mut run = result("ap", 0, &[]);
        run.frame.warm_us = 2_000_000;
        coordination(&recorded, &mut run);

        let expected = [
            (figures::NO_PRIMARY, 2.5),
            (figures::TWO_PRIMARIES, 1.0),
            (figures::UNGUARDED, 3.0),
            (figures::FAILED, 50.0),
            (figures::LOST, 50.0),
            (figures::REGRESSIONS, 0.0),
        ];
        assert_eq!(run.figures, expected.map(|(name, value)| (name.to_owned(), value)).into());
        assert!(
            run.verdicts[ONE_PRIMARY].is_violated() && run.verdicts[CHANGES_LAST].is_violated()
        );
        assert!(run.verdicts[LISTS_ADVANCE].is_ok());
    }

    #[test]
    fn a_run_without_primaries_or_a_final_state_proves_nothing() {
        let mut run = result("roost", 0, &[]);
        coordination(&Recorded { shards: 3, ..Recorded::default() }, &mut run);

        assert!(run.is_inconclusive());
        assert!(matches!(run.verdicts[CHANGES_LAST], Verdict::Unknown(_)));
    }
}
