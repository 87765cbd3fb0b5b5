//! Applies overrides and drains.
//!
//! [`run`] writes whatever [`roost_core::overrides`] finds missing or obsolete, and records in the
//! audit log what overrides in `observe` mode would change. [`drain`] marks an instance as
//! draining, and removes it at a deadline. [`drain_queries`] asks the members whether its consumers
//! know. [`orphans`] removes the overrides that end with their instance.
//!
//! On a large cluster, planning takes longer than a tick, so it runs on its own thread. On the
//! [`housekeeping`](crate::node::housekeeping) thread it would delay the next tick, and a late tick
//! resets all session timeouts.

pub(crate) mod drain;
pub(crate) mod drain_queries;
mod orphans;

use std::collections::BTreeSet;
use std::time::Duration;

use roost_core::limits::{EFFECTS_PER_LOOK_MAX, OVERRIDDEN_SEEN_MAX};
use roost_core::overrides;
use roost_core::policy::{Policy, PolicySpec};
use roost_core::tree::Tree;
use roost_core::types::{SessionId, ZnodePath, Zxid};

use crate::blocking;
use crate::node::writing::propose::{Concern, Proposer, confirmed_term, leading_term};
use crate::node::{Node, NodeInstances};
use orphans::Orphans;

/// The minimum interval between two runs.
const EFFECTS_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a run, as a multiple of the run's duration. This limits planning to a tenth of a
/// core, even in the largest cluster, unless there is a backlog of changes to write.
const PAUSE_FACTOR: u32 = 10;

/// Chooses the pause between two runs from the time that planning takes.
#[derive(Default)]
struct PlanningPace {
    previous: Duration,
}

impl PlanningPace {
    /// Returns the pause after a run that lasted `took` and planned `op_count` changes.
    ///
    /// A single slow run is usually a stall of the whole process, and must not delay the next
    /// override by ten times that stall. Planning is slow only if two runs in a row are.
    fn pause_after(&mut self, took: Duration, op_count: usize) -> Duration {
        let typical = took.min(self.previous);
        self.previous = took;

        // A plan that has reached the limit is incomplete. An operator may be waiting for the rest,
        // as in an evacuation, so planning may then use half a core.
        let factor = if op_count >= EFFECTS_PER_LOOK_MAX { 1 } else { PAUSE_FACTOR };
        EFFECTS_INTERVAL.max(typical * factor)
    }
}

/// Reconciles the tree with the overrides. Acts only while this node is the leader and has a
/// quorum, and only after the tree has changed or while an override is waiting to be removed.
pub(crate) async fn run(node: Node) {
    let mut planned_zxid = Zxid(0);
    let mut observed = BTreeSet::new();
    let mut orphans = Orphans::default();
    let clock = node.inner.applier.clock.clone();
    let mut pause = EFFECTS_INTERVAL;
    let mut pace = PlanningPace::default();

    loop {
        tokio::time::sleep(pause).await;
        pause = EFFECTS_INTERVAL;

        // Until the previous plan has been applied, a new one would repeat parts of it.
        let Some(proposer) = Proposer::new(&node, Concern::Overrides) else { continue };
        let term = confirmed_term(&node);
        let root = node.local();
        if term.is_none() || !overrides::is_needed(&root) {
            orphans = Orphans::default();
            continue;
        }
        if root.zxid() == planned_zxid && orphans.is_empty() {
            continue;
        }

        let tree = root.clone();
        let planner = node.clone();
        let started_us = clock.now_micros();
        let planning = blocking::run(move || {
            planner.instances().with_index(|index| {
                let mut ops = overrides::plan_with_index(&tree, index);
                ops.extend(overrides::plan_config_center(&tree));
                let orphaned = overrides::find_orphans(&tree, index);
                (overrides::observed_with_index(&tree, index), orphaned, ops)
            })
        });
        let Ok((now_observed, now_orphaned, mut ops)) = planning.await else { return };
        let took = Duration::from_micros(clock.now_micros().saturating_sub(started_us));
        pause = pace.pause_after(took, ops.len());

        if leading_term(&node) != term {
            // The new leader does its own planning. If that is this node again, the next iteration
            // does.
            continue;
        }
        planned_zxid = root.zxid();

        for observation in now_observed.difference(&observed) {
            let action = ("override", observation.path.as_str());
            let reason = "the override would change this instance".to_owned();
            node.access().record_observed_denial(
                SessionId::NONE,
                action,
                &observation.policy,
                reason,
            );
        }
        observed = now_observed;

        ops.extend(orphans.update(now_orphaned, clock.now_ms()));
        for op in ops {
            // Write as `super`, because a client that may set overrides need not have write
            // permission on the instances.
            proposer.propose_as_super(op);
        }
    }
}

impl NodeInstances<'_> {
    /// Returns the instances that the override `policy` selects, limited to those for which
    /// `is_visible` holds.
    pub fn overridden(
        self,
        policy: &Policy,
        is_visible: impl Fn(&Tree, &str) -> bool,
    ) -> Vec<ZnodePath> {
        let PolicySpec::Overrides(overrides) = &policy.terms else { return Vec::new() };
        let tree = self.node.local();

        let znodes = tree.pattern_candidates(&policy.pattern).take(OVERRIDDEN_SEEN_MAX);
        let selected = znodes.filter(|(path, znode)| {
            let claimed = || tree.selected_claim(path, znode, &policy.pattern);
            policy.pattern.matches_in(tree.layouts(), path.as_str())
                && is_visible(&tree, path.as_str())
                && claimed().is_some_and(|claim| {
                    overrides.selects(&policy.pattern, path.as_str(), &claim, true)
                })
        });
        selected.map(|(path, _)| path.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use roost_core::policy::{Kind, policy_path};
    use roost_core::types::{Op, Reply};

    use super::*;
    use crate::node::testing::{path, put};

    #[test]
    fn one_stall_does_not_delay_the_next_override() {
        let mut pace = PlanningPace::default();
        let mut pause_ms =
            |took_ms| pace.pause_after(Duration::from_millis(took_ms), 0).as_millis();

        assert_eq!([1, 2_000, 1].map(&mut pause_ms), [500; 3]);
        assert_eq!([300, 300].map(&mut pause_ms), [500, 3_000]);
    }

    #[test]
    fn an_incomplete_plan_is_continued_sooner() {
        let took = Duration::from_secs(1);
        let mut pace = PlanningPace { previous: took };

        assert_eq!(pace.pause_after(took, EFFECTS_PER_LOOK_MAX), took);
        assert_eq!(pace.pause_after(took, EFFECTS_PER_LOOK_MAX - 1), took * PAUSE_FACTOR);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_planning_does_not_delay_session_expiry() {
        const INSTANCE: &str = "/services/web/providers/a";
        const PLANNING_TIME: Duration = Duration::from_secs(10);
        /// The session's timeout of 1 s, and two ticks.
        const EXPIRY_TIME: Duration = Duration::from_millis(1_200);

        let mut tree = Tree::new();
        let policy = r#"{"set_by":"a","reason":"b","pattern":"/services/web/**","weight":0}"#;
        put(&mut tree, SessionId::NONE, INSTANCE, r#"{"host":"10.0.0.5","port":80}"#);
        put(&mut tree, SessionId::NONE, &policy_path(Kind::Overrides, "o"), policy);
        let node = Node::with_commit_time(tree, None, Arc::new(|| Duration::ZERO)).await;
        let is_overridden = || !node.local().patched(&path(INSTANCE)).shown.is_empty();

        // Let a slow planning run begin.
        blocking::simulate(Box::new(|| PLANNING_TIME));
        tokio::time::sleep(2 * EFFECTS_INTERVAL).await;
        blocking::simulate(Box::new(|| Duration::ZERO));

        let open = Op::OpenSession { timeout_ms: 1_000, password: [0; 16], owner: None };
        let Reply::Session { session, .. } = node.submit_ok(SessionId::NONE, open).await else {
            panic!()
        };
        tokio::time::sleep(EXPIRY_TIME).await;
        assert!(node.local().session(session).is_none(), "the session expires on time");
        assert!(!is_overridden(), "planning is still in progress");

        tokio::time::sleep(PLANNING_TIME).await;
        assert!(is_overridden());
        node.stop().await;
    }
}
