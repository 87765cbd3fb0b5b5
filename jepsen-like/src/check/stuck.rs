//! Checks how a cluster treats a node that keeps running and sending heartbeats, but is stuck or
//! slow.
//!
//! [`progress`](super::progress) checks that the other nodes accept writes. The rules here are:
//!
//! 1. [`check_readiness`]: a stuck node stops reporting that it is ready.
//! 2. [`check_leaders`]: leadership settles.
//! 3. [`check_sessions`]: a client that can reach the healthy nodes keeps its session.
//!
//! The rules rely on a healthy majority, so they only apply to a fault that overlaps with no other
//! fault, except for leadership transfers.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{Verdict, format_time};
use crate::fault::FaultSpan;
use crate::schedule::{Fault, NodeRef, Party};

/// The shortest session timeout at which roost guarantees that a client can change nodes in time.
pub const SESSION_TIMEOUT_US_MIN: u64 = 3_000_000;
/// A node is slow if its links have at least this delay in each direction, or at least this loss.
const SLOW_DELAY_MS_MIN: u64 = 150;
const SLOW_LOSS_PERCENT_MIN: u8 = 30;
/// How often the leader may change during a fault: once because of the fault, and once more because
/// an overloaded machine causes elections.
const LEADER_CHANGES_MAX: usize = 2;

/// What a node reported about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSample {
    /// The node that was polled.
    pub node: u8,
    /// When the readiness check ended.
    pub at_us: u64,
    /// Whether the node passed its readiness check.
    pub is_ready: bool,
    /// The node's term, if it claimed to be the leader.
    pub leads: Option<u64>,
}

/// A session that expired although its client kept sending heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostSession {
    /// The client's site.
    pub site: u8,
    /// When the last acknowledged heartbeat was sent.
    pub renewed_us: u64,
    /// When the client learned that the session had expired.
    pub expired_us: u64,
}

/// How a fault impairs a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    /// The node cannot sync or cannot replicate.
    Stuck(u8),
    /// One node's links are slow.
    Slow,
    /// Nodes cannot log, which must not affect them.
    CannotLog,
}

impl Condition {
    fn from_fault(fault: &Fault) -> Option<Condition> {
        let slow_parties = match fault {
            Fault::StderrBlock(_) => return Some(Condition::CannotLog),
            Fault::Delay { parties, ms, .. } if *ms >= SLOW_DELAY_MS_MIN => parties,
            Fault::Loss { parties, percent } if *percent >= SLOW_LOSS_PERCENT_MIN => parties,
            _ => return fault.stuck_node().map(Condition::Stuck),
        };
        match slow_parties[..] {
            [Party::Node(NodeRef::Number(_))] => Some(Condition::Slow),
            _ => None,
        }
    }
}

/// A fault to which the rules apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Impairment {
    fault: String,
    condition: Condition,
    period_us: Range<u64>,
}

/// The verdict of a rule, and the worst value that it measured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Measured {
    /// Whether the rule held.
    pub verdict: Verdict,
    /// The worst value, or `None` if the rule applied to no fault.
    pub worst: Option<u64>,
}

fn period_us(band: &FaultSpan) -> Range<u64> {
    band.from_ms * 1_000..band.until_ms * 1_000
}

/// Returns the faults that are active during `period`, except for leadership transfers.
fn faults_during<'a>(bands: &'a [FaultSpan], period: &Range<u64>) -> Vec<&'a FaultSpan> {
    let mut faults = Vec::new();
    for band in bands {
        let active = period_us(band);
        let is_transfer = matches!(band.fault.parse(), Ok(Fault::Transfer(_)));
        if active.start < period.end && period.start < active.end && !is_transfer {
            faults.push(band);
        }
    }
    faults
}

/// Returns the faults in `bands` to which the rules apply.
pub fn find_impairments(bands: &[FaultSpan], nodes: u8) -> Vec<Impairment> {
    // In a smaller cluster, the other nodes are not a majority.
    if nodes < 3 {
        return Vec::new();
    }

    let mut impairments = Vec::new();
    for band in bands {
        let period_us = period_us(band);
        if let Ok(fault) = band.fault.parse()
            && let Some(condition) = Condition::from_fault(&fault)
            && faults_during(bands, &period_us).len() == 1
        {
            impairments.push(Impairment { fault: band.fault.clone(), condition, period_us });
        }
    }
    impairments
}

/// Checks that no node reports being ready once it has been stuck for `limit_us`. Measures for how
/// long a stuck node did so, in µs.
pub fn check_readiness(
    impairments: &[Impairment],
    samples: &[NodeSample],
    limit_us: u64,
) -> Measured {
    let mut violations = Vec::new();
    let mut worst = None;

    for Impairment { fault, condition, period_us } in impairments {
        let Condition::Stuck(node) = *condition else { continue };
        let ready = samples.iter().filter(|sample| sample.node == node && sample.is_ready);
        let last_us = ready.map(|sample| sample.at_us).filter(|at| period_us.contains(at)).max();
        let ready_us = last_us.map_or(0, |last_us| last_us - period_us.start);

        worst = worst.max(Some(ready_us));
        if ready_us > limit_us {
            violations.push(format!(
                "node {node} was still ready {} after `{fault}` started at {}",
                format_time(ready_us),
                format_time(period_us.start)
            ));
        }
    }

    Measured { verdict: Verdict::from_violations(violations), worst }
}

/// Returns when each new leader was first seen, and its node. A claim in an old term is ignored,
/// because a stuck node may not know that it has been replaced.
fn leader_changes(samples: &[NodeSample]) -> Vec<(u64, u8)> {
    let mut changes = Vec::new();
    let mut current: Option<(u64, u8)> = None;

    for sample in samples {
        let Some(term) = sample.leads else { continue };
        if let Some((current_term, leader)) = current {
            if term <= current_term {
                continue;
            }
            if sample.node != leader {
                changes.push((sample.at_us, sample.node));
            }
        }
        current = Some((term, sample.node));
    }
    changes
}

/// Checks that the leader rarely changes during a fault, and that a stuck node does not get the
/// leadership back. Measures the number of changes. `samples` must be ordered by time.
pub fn check_leaders(impairments: &[Impairment], samples: &[NodeSample]) -> Measured {
    let changes = leader_changes(samples);
    let mut violations = Vec::new();
    let mut worst = None;

    for Impairment { fault, condition, period_us } in impairments {
        let during = changes.iter().filter(|(at_us, _)| period_us.contains(at_us));
        let leaders: Vec<u8> = during.map(|(_, node)| *node).collect();
        let has_returned = match condition {
            Condition::Stuck(node) => leaders.iter().skip(1).any(|leader| leader == node),
            Condition::Slow | Condition::CannotLog => false,
        };

        worst = worst.max(Some(leaders.len() as u64));
        if has_returned || leaders.len() > LEADER_CHANGES_MAX {
            violations.push(format!(
                "leadership went to the nodes {leaders:?} in turn after `{fault}` started at {}",
                format_time(period_us.start)
            ));
        }
    }

    Measured { verdict: Verdict::from_violations(violations), worst }
}

/// Checks that no session was lost, unless a fault in `bands` to which the rules do not apply may
/// have kept its heartbeats from the leader.
pub fn check_sessions(
    impairments: &[Impairment],
    bands: &[FaultSpan],
    lost: &[LostSession],
) -> Verdict {
    let is_impairment = |band: &&FaultSpan| {
        impairments.iter().any(|impairment| impairment.period_us == period_us(band))
    };

    let mut violations = Vec::new();
    for LostSession { site, renewed_us, expired_us } in lost {
        if faults_during(bands, &(*renewed_us..*expired_us)).iter().all(is_impairment) {
            violations.push(format!(
                "the session of site {site} had expired by {}, after an acknowledged heartbeat \
                 at {}",
                format_time(*expired_us),
                format_time(*renewed_us)
            ));
        }
    }
    Verdict::from_violations(violations)
}

#[cfg(test)]
mod tests {
    use super::super::registry::tests::{SECOND, band};
    use super::{
        Impairment, LostSession, NodeSample, check_leaders, check_readiness, check_sessions,
        find_impairments,
    };

    /// Returns the impairments of a run in which `fault` lasts from second 5 to second 40.
    fn impaired_by(fault: &str) -> Vec<Impairment> {
        find_impairments(&[band(5, 40, fault)], 3)
    }

    #[test]
    fn the_rules_apply_only_while_the_other_nodes_are_a_healthy_majority() {
        let hang = band(5, 20, "fsync-hang n1");
        assert_eq!(find_impairments(&[hang.clone(), band(6, 8, "transfer n2")], 3).len(), 1);
        assert_eq!(find_impairments(&[hang.clone(), band(20, 25, "kill n2")], 3).len(), 1);

        assert_eq!(find_impairments(&[hang.clone(), band(19, 25, "kill n2")], 3), []);
        assert_eq!(find_impairments(&[hang], 2), []);
        for fault in ["loss n1 29%", "loss n1 n2 30%", "delay n1 149ms jitter 0ms", "pause n1"] {
            assert_eq!(impaired_by(fault), [], "{fault}");
        }
    }

    #[test]
    fn a_stuck_node_must_become_unready_and_stay_so() {
        let check = |fault: &str, node: u8, ready_seconds: &[u64]| {
            let sample = |second: u64| NodeSample {
                node,
                at_us: second * SECOND,
                is_ready: ready_seconds.contains(&second),
                leads: None,
            };
            let samples: Vec<_> = (0..45).map(sample).collect();
            check_readiness(&impaired_by(fault), &samples, 8 * SECOND)
        };

        for fault in ["fsync-hang n1", "mtu n1 1200"] {
            let in_time = check(fault, 1, &[4, 13, 41]);
            assert!(in_time.verdict.is_ok());
            assert_eq!(in_time.worst, Some(8 * SECOND));

            assert!(check(fault, 1, &[4, 14]).verdict.is_violated());
            assert!(check(fault, 1, &[4, 30]).verdict.is_violated());
            assert!(check(fault, 2, &[30]).verdict.is_ok());
        }
        assert_eq!(check("stderr-block n1", 1, &[30]).worst, None);
    }

    #[test]
    fn leadership_must_settle_on_a_healthy_node() {
        // Each claim is a node and its term. The first one precedes the fault.
        let is_ok = |claims: &[(u8, u64)]| {
            let sample = |(index, &(node, term)): (usize, &(u8, u64))| NodeSample {
                node,
                at_us: index as u64 * 6 * SECOND,
                is_ready: true,
                leads: Some(term),
            };
            let samples: Vec<_> = claims.iter().enumerate().map(sample).collect();
            check_leaders(&impaired_by("fsync-hang n1"), &samples).verdict.is_ok()
        };

        assert!(is_ok(&[(1, 1), (2, 2), (3, 3)]));
        assert!(is_ok(&[(1, 1), (2, 2), (1, 1), (2, 2), (1, 1)]), "node 1 claims an old term");
        assert!(!is_ok(&[(1, 1), (2, 2), (1, 3)]));
        assert!(!is_ok(&[(1, 1), (2, 2), (3, 3), (2, 4)]));
    }

    #[test]
    fn only_another_kind_of_fault_excuses_a_lost_session() {
        let bands = [band(5, 15, "mtu n1 1200"), band(20, 30, "partition c2 | rest")];
        let check = |renewed_s: u64, expired_s: u64| {
            let lost = LostSession {
                site: 2,
                renewed_us: renewed_s * SECOND,
                expired_us: expired_s * SECOND,
            };
            check_sessions(&find_impairments(&bands, 3), &bands, &[lost])
        };

        assert!(check(6, 10).is_violated());
        assert!(check(15, 19).is_violated());
        assert!(check(19, 31).is_ok());
    }
}
