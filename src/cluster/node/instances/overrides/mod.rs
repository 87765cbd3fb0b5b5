//! Applies overrides and drains.
//!
//! [`run`] writes whatever [`roost_core::overrides`] finds missing or obsolete, and records in the
//! audit log what overrides in `observe` mode would change. [`drain`] marks an instance as
//! draining, and removes it at a deadline. [`orphans`] removes the overrides that end with their
//! instance.
//!
//! On a large cluster, planning takes longer than a tick, so it runs on its own thread. On the
//! [`housekeeping`](crate::node::housekeeping) thread it would delay the next tick, and a late tick
//! resets all session timeouts.

pub(crate) mod drain;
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

        let znodes = tree.subtree(&policy.pattern.prefix).take(OVERRIDDEN_SEEN_MAX);
        let selected = znodes.filter(|(path, znode)| {
            let claimed = || tree.selected_claim(path, znode, &policy.pattern);
            policy.pattern.matches(path.as_str())
                && is_visible(&tree, path.as_str())
                && claimed().is_some_and(|claim| overrides.target.selects(path.as_str(), &claim))
        });
        selected.map(|(path, _)| path.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use roost_core::identity::superuser;
    use roost_core::policy::{Kind, policy_path};
    use roost_core::types::{Op, Reply};

    use super::*;
    use crate::node::Request;
    use crate::node::testing::create;

    async fn submit_as_super(node: &Node, op: Op) -> Reply {
        let request = Request::new(SessionId::NONE, vec![superuser()], op);
        node.submit(request).await.unwrap().result.unwrap()
    }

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

    #[tokio::test(flavor = "multi_thread")]
    async fn slow_planning_does_not_delay_session_expiry() {
        let node = Node::in_memory().await;
        let instance = r#"{"host":"10.0.0.5","port":80}"#;
        // These overrides examine every instance but select none.
        let overriding =
            r#"{"set_by":"a","reason":"b","pattern":"/i/*","weight":0,"ip":"10.0.0.9"}"#;
        let folders = ["/i", "/roost", "/roost/policies", "/roost/policies/overrides"];
        let mut ops: Vec<Op> = folders.map(|path| create(path, "")).into();
        ops.extend((0..2_000).map(|n| create(&format!("/i/{n}"), instance)));
        let overrides = (0..40).map(|n| policy_path(Kind::Overrides, &format!("o{n}")));
        ops.extend(overrides.map(|path| create(&path, overriding)));
        for ops in ops.chunks(500) {
            submit_as_super(&node, Op::Multi(ops.to_vec())).await;
        }

        let open = Op::OpenSession { timeout_ms: 1_000, password: [0; 16], owner: None };
        let Reply::Session { session, .. } = submit_as_super(&node, open).await else { panic!() };

        // Each write triggers another planning run.
        let expiry = async {
            while node.local().session(session).is_some() {
                let path = ZnodePath::parse("/i").unwrap();
                submit_as_super(&node, Op::SetData { path, data: None, version: None }).await;
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), expiry)
            .await
            .expect("the expiry finishes in time");

        node.stop().await;
    }
}
