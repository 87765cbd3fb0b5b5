//! Overrides and drains: the leader changes the tree so that all consumers see them, whichever framework they use.
//!
//! | file | task |
//! |---|---|
//! | `selected` | finds the instances that overrides select, in the order of precedence |
//! | `effects` | plans what to change in the tree, and what to take back |
//! | `configurators` | rules for Dubbo's consumers, as znodes beside the providers |
//! | `config_center` | the same rules in Dubbo's configuration centre |
//! | `drain` | marks an instance as draining, and removes it at a deadline |
//!
//! [`crate::policy`] has the fields of an override, [`crate::traffic`] the notes about effects and drains. [`run`] writes whatever
//! [`effects::plan`] finds missing or left over, and records in the audit what overrides in `observe` mode would change.
//!
//! Planning takes longer than a tick on a large cluster, so it runs on a thread of its own. On the thread of
//! [`housekeeping`](crate::node::housekeeping) it would delay the next tick, and a late tick restarts all timeouts.

mod config_center;
mod configurators;
pub(crate) mod drain;
pub(crate) mod effects;
mod selected;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::blocking;
use crate::node::Node;
use crate::node::writing::propose::{confirmed_term, leading_term, propose_as_super};
use crate::types::{SessionId, Zxid};

/// How often the leader applies overrides, at most.
const EFFECTS_INTERVAL: Duration = Duration::from_millis(500);
/// After each run the leader pauses for this many times its duration, so that the largest cluster costs a tenth of a core.
const EFFECTS_REST: u32 = 10;

/// Chooses the pause between two runs from the time that planning takes.
#[derive(Default)]
struct PlanningPace {
    previous: Duration,
}

impl PlanningPace {
    /// Returns the pause after a run that took this long.
    ///
    /// A single slow run is usually a stall of the whole process, and must not delay the next
    /// override by ten times that stall. Planning is slow only if two runs in a row are.
    fn pause_after(&mut self, took: Duration) -> Duration {
        let typical = took.min(self.previous);
        self.previous = took;

        EFFECTS_INTERVAL.max(typical * EFFECTS_REST)
    }
}

/// Runs forever. It acts only while this node leads with a quorum, and only after the tree has changed.
pub(crate) async fn run(node: Node) {
    let (mut seen, mut observed) = (Zxid(0), BTreeSet::new());
    let (clock, mut pause) = (node.inner.applier.clock.clone(), EFFECTS_INTERVAL);
    let mut pace = PlanningPace::default();
    loop {
        tokio::time::sleep(pause).await;
        pause = EFFECTS_INTERVAL;
        let (term, root) = (confirmed_term(&node), node.local());
        if term.is_none() || root.zxid() == seen || !effects::is_needed(&root) {
            continue;
        }
        let (of, begun_us) = (root.clone(), clock.now_micros());
        let looking = blocking::run(move || {
            let ops = effects::plan(&of).into_iter().chain(config_center::plan(&of));
            (effects::observed(&of), ops.collect::<Vec<_>>())
        });
        let Ok((now_observed, ops)) = looking.await else { return };
        let took = Duration::from_micros(clock.now_micros().saturating_sub(begun_us));
        pause = pace.pause_after(took);
        if leading_term(&node) != term {
            // The new leader does this itself. If it is this node again, the loop continues.
            continue;
        }
        seen = root.zxid();
        for one in now_observed.difference(&observed) {
            let did = ("override", one.path.as_str());
            let why = "the override would change this instance".to_owned();
            node.access().note_observed(SessionId::NONE, did, &one.policy, why);
        }
        observed = now_observed;
        for op in ops {
            // A client that may set overrides need not have write permission for the instances.
            propose_as_super(&node, op);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::superuser;
    use crate::node::Request;
    use crate::node::testing::create;
    use crate::policy::{Kind, path_of};
    use crate::types::{Op, Reply, ZnodePath};

    async fn done(node: &Node, op: Op) -> Reply {
        let request = Request::new(SessionId::NONE, vec![superuser()], op);
        node.submit(request).await.unwrap().result.unwrap()
    }

    #[test]
    fn one_stall_does_not_delay_the_next_override() {
        let mut pace = PlanningPace::default();
        let mut pause_ms = |took_ms| pace.pause_after(Duration::from_millis(took_ms)).as_millis();

        assert_eq!([1, 2_000, 1].map(&mut pause_ms), [500; 3]);
        assert_eq!([300, 300].map(&mut pause_ms), [500, 3_000]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn sessions_end_on_time_however_long_the_leader_looks_after_overrides() {
        let node = Node::in_memory().await;
        let instance = r#"{"host":"10.0.0.5","port":80}"#;
        // Examine everything, and select nothing.
        let overriding =
            r#"{"set_by":"a","reason":"b","pattern":"/i/*","weight":0,"ip":"10.0.0.9"}"#;
        let folders = ["/i", "/roost", "/roost/policies", "/roost/policies/overrides"];
        let mut ops: Vec<Op> = folders.map(|path| create(path, "")).into();
        ops.extend((0..2_000).map(|n| create(&format!("/i/{n}"), instance)));
        let overrides = (0..40).map(|n| path_of(Kind::Overrides, &format!("o{n}")));
        ops.extend(overrides.map(|path| create(&path, overriding)));
        for ops in ops.chunks(500) {
            done(&node, Op::Multi(ops.to_vec())).await;
        }
        let open = Op::OpenSession { timeout_ms: 1_000, password: [0; 16], owner: None };
        let Reply::Session { session, .. } = done(&node, open).await else { panic!() };
        // Each write makes the leader run again.
        let ending = async {
            while node.local().session(session).is_some() {
                let path = ZnodePath::parse("/i").unwrap();
                done(&node, Op::SetData { path, data: None, version: None }).await;
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), ending).await.expect("it ends");
        node.stop().await;
    }
}
