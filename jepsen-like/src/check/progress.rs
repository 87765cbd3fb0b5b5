//! Checks that a cluster keeps accepting writes whenever its working links connect a majority.
//!
//! The run is split into periods in which no fault starts or ends. Within a period, writes through
//! a node of the connected majority must never pause for longer than [`RESUME_US`] plus a
//! tolerance. This also catches a cluster that recovers and then stops again.
//!
//! The guarantee is about links and processes that either work or do not. A node that cannot sync
//! or replicate counts as down, and one that cannot log counts as working. Periods with other
//! faults, such as packet loss or a slow disk, are not judged.

use std::collections::BTreeSet;

use super::conditions::Conditions;
use super::{Verdict, format_time};
use crate::fault::FaultSpan;
use crate::history::Op;

/// How soon roost guarantees that writes resume after the network changes.
pub const RESUME_US: u64 = 3_000_000;

/// A time in which no write succeeded through a node of the connected majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The node that the writes were sent to.
    pub node: u8,
    /// The previous success, or the start of the period.
    pub from_us: u64,
    /// The next success, or the end of the period.
    pub until_us: u64,
}

impl Gap {
    /// Returns the length of the gap.
    pub fn duration_us(&self) -> u64 {
        self.until_us - self.from_us
    }
}

/// Returns the longest gap of each node in each period in which it must accept writes.
pub fn find_gaps<C, R>(writes: &[Op<C, R>], bands: &[FaultSpan], nodes: u8) -> Vec<Gap> {
    let conditions = Conditions::new(bands, nodes);

    let mut gaps = Vec::new();
    for node in 1..=nodes {
        let attempts = || writes.iter().filter(|write| write.node == node);
        let successes: BTreeSet<u64> = attempts()
            .filter(|write| write.response().is_some())
            .map(|write| write.end_us)
            .collect();

        // A node can only be blamed for the time in which its client was trying.
        let Some(first_us) = attempts().map(|write| write.start_us).min() else { continue };
        let last_us = attempts().map(|write| write.end_us).max().unwrap_or(first_us);

        for period in conditions.periods_of_progress(node) {
            let from_us = period.start.max(first_us);
            let until_us = period.end.min(last_us);
            if from_us >= until_us {
                continue;
            }

            let mut times = vec![from_us];
            times.extend(successes.range(from_us..until_us));
            times.push(until_us);
            let all =
                times.windows(2).map(|pair| Gap { node, from_us: pair[0], until_us: pair[1] });
            gaps.extend(all.max_by_key(Gap::duration_us));
        }
    }

    gaps.sort_by_key(|gap| gap.from_us);
    gaps
}

/// Checks that none of `gaps` exceeds the guarantee by more than `grace_us`.
pub fn check(gaps: &[Gap], grace_us: u64) -> Verdict {
    if gaps.is_empty() {
        return Verdict::Unknown("no write was sent to a node of a connected majority".into());
    }

    let too_long = gaps.iter().filter(|gap| gap.duration_us() > RESUME_US + grace_us);
    let violations = too_long.map(|gap| {
        format!(
            "no write through node {} succeeded from {} to {}, although working links connected \
             it to a majority",
            gap.node,
            format_time(gap.from_us),
            format_time(gap.until_us)
        )
    });
    Verdict::from_violations(violations.collect())
}

#[cfg(test)]
pub(crate) mod tests {
    use std::ops::Range;

    use super::super::registry::tests::{SECOND, band};
    use super::{FaultSpan, Gap, Op, Verdict, check, find_gaps};
    use crate::history::Outcome;

    const GRACE_US: u64 = 5 * SECOND;

    /// Returns one write per node and second for 30 s. Those that end within `outage` time out on
    /// the `failing` nodes.
    pub(crate) fn writes(nodes: u8, failing: &[u8], outage: Range<u64>) -> Vec<Op<u64, ()>> {
        let mut writes = Vec::new();
        for second in 1..=30 {
            for node in 1..=nodes {
                let fails = failing.contains(&node) && outage.contains(&second);
                writes.push(Op {
                    process: u32::from(node),
                    node,
                    start_us: (second - 1) * SECOND,
                    end_us: second * SECOND,
                    call: second,
                    outcome: if fails {
                        Outcome::Unknown("timeout".into())
                    } else {
                        Outcome::Ok(())
                    },
                });
            }
        }
        writes
    }

    fn verdict(bands: &[FaultSpan], nodes: u8, failing: &[u8], outage: Range<u64>) -> Verdict {
        check(&find_gaps(&writes(nodes, failing, outage), bands, nodes), GRACE_US)
    }

    #[test]
    fn a_node_that_is_connected_through_another_must_accept_writes() {
        for fault in ["partition n1 | n2", "one-way n1 -> n2", "block n2 -> n1", "bridge n3"] {
            let bands = [band(5, 20, fault)];
            assert!(verdict(&bands, 3, &[], 0..0).is_ok(), "{fault}");
            assert!(verdict(&bands, 3, &[2], 5..21).is_violated(), "{fault}");
        }
    }

    #[test]
    fn writes_may_pause_for_the_guaranteed_time_plus_the_tolerance() {
        let bands = [band(5, 20, "partition n1 | n2")];
        assert!(verdict(&bands, 3, &[1, 2, 3], 5..13).is_ok());
        assert!(verdict(&bands, 3, &[1, 2, 3], 5..14).is_violated());
    }

    #[test]
    fn a_cluster_that_resumes_and_stops_again_is_a_violation() {
        let bands = [band(5, 20, "partition n1 | n2")];
        let gaps = find_gaps(&writes(3, &[3], 8..21), &bands, 3);

        assert!(gaps.contains(&Gap { node: 3, from_us: 7 * SECOND, until_us: 20 * SECOND }));
        assert!(check(&gaps, GRACE_US).is_violated());
    }

    #[test]
    fn a_cluster_that_stops_without_a_fault_or_after_one_is_a_violation() {
        assert!(verdict(&[], 3, &[1, 2, 3], 0..31).is_violated());
        assert!(verdict(&[band(5, 7, "kill-all")], 3, &[1, 2, 3], 5..31).is_violated());
    }

    #[test]
    fn only_reachable_nodes_of_a_connected_majority_must_accept_writes() {
        for fault in ["partition n1 | n2 n3", "partition c1 | n1", "kill n1", "pause n1"] {
            let bands = [band(5, 20, fault)];
            assert!(verdict(&bands, 3, &[1], 5..21).is_ok(), "{fault}");
            assert!(verdict(&bands, 3, &[2], 5..21).is_violated(), "{fault}");
        }

        let no_majority = [band(5, 20, "kill n3"), band(5, 20, "one-way n1 -> n2")];
        assert!(verdict(&no_majority, 3, &[1, 2, 3], 5..21).is_ok());
    }

    #[test]
    fn the_other_nodes_must_accept_writes_while_one_is_stuck() {
        for fault in ["fsync-hang n1", "mtu n1 1200"] {
            let mut bands = vec![band(5, 20, fault)];
            assert!(verdict(&bands, 3, &[1], 5..21).is_ok(), "{fault}");
            assert!(verdict(&bands, 3, &[1, 2, 3], 5..21).is_violated(), "{fault}");

            bands.push(band(5, 20, "kill n3"));
            assert!(verdict(&bands, 3, &[1, 2, 3], 5..21).is_ok(), "{fault}");
        }
    }

    #[test]
    fn a_node_that_cannot_log_must_accept_writes() {
        let bands = [band(5, 20, "stderr-block n1"), band(6, 20, "transfer n1")];
        assert!(verdict(&bands, 3, &[1], 6..21).is_violated());
    }

    #[test]
    fn a_chain_connects_a_majority_over_several_hops() {
        let bands = [band(5, 20, "kill n7"), band(5, 20, "ring")];
        assert!(verdict(&bands, 7, &[7], 5..21).is_ok());
        assert!(verdict(&bands, 7, &[1, 7], 5..21).is_violated());
    }

    #[test]
    fn the_time_restarts_when_a_fault_starts_or_ends() {
        let bands = [band(5, 12, "partition n1 | n2"), band(12, 19, "partition n1 | n3")];
        assert!(verdict(&bands, 3, &[1], 5..26).is_ok());
    }

    #[test]
    fn periods_with_other_kinds_of_faults_are_not_judged() {
        for fault in ["loss n1 30%", "slow n1 8kB/s", "fsync-slow n1 900ms", "rate n1 50%"] {
            let bands = [band(5, 20, fault)];
            assert!(verdict(&bands, 3, &[1, 2, 3], 5..21).is_ok(), "{fault}");
            assert!(verdict(&bands, 3, &[1, 2, 3], 5..31).is_violated(), "{fault}");
        }
    }

    #[test]
    fn a_node_that_may_have_to_be_replaced_no_longer_counts() {
        for fault in ["wipe n1", "flip n1 3", "leave n1", "disk-full n1"] {
            let mut bands = vec![band(2, 4, fault)];
            assert!(verdict(&bands, 3, &[1], 2..31).is_ok(), "{fault}");
            assert!(verdict(&bands, 3, &[2], 2..31).is_violated(), "{fault}");

            bands.push(band(5, 20, "kill n3"));
            assert!(verdict(&bands, 3, &[1, 2, 3], 5..21).is_ok(), "{fault}");
        }
    }

    #[test]
    fn a_history_without_writes_is_inconclusive() {
        let gaps = find_gaps::<u64, ()>(&[], &[], 3);
        assert!(matches!(check(&gaps, GRACE_US), Verdict::Unknown(_)));
    }
}
