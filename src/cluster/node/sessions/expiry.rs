//! Expires sessions that have timed out. The leader gathers what it knows about each client and
//! proposes `Expire`, and the tree makes the decision (see
//! [`roost_core::policy::verdict::decide_expiry`]).
//!
//! `src/cluster/node/apply/deadlines/postponing.rs` lists everything that can postpone an expiry.

use std::sync::atomic::Ordering::Relaxed;

use roost_core::tree::{ExpiryDecision, Tree};
use roost_core::types::{Error, Op, SessionId};

use super::protection;
use crate::node::instances::health::has_probe_policy;
use crate::node::instances::health::liveness_checks::LivenessCheck;
use crate::node::time::MonotonicTime;
use crate::node::writing::propose::{Concern, Proposer};
use crate::node::{Node, NodeSessions};
use crate::peer::CallKind;

/// Proposes to expire the sessions that have timed out, as the leader of `leading_term`.
pub(crate) fn expire_sessions(node: &Node, now: MonotonicTime, leading_term: Option<u64>) {
    let Some(term) = leading_term else { return };
    let deadlines = &node.inner.applier.deadlines;
    let expired = deadlines.take_expired(now);
    if expired.is_empty() {
        return;
    }

    let root = node.local();
    let cluster_time = node.cluster_time();
    let mut expiring = Vec::new();
    let mut proposers = Vec::new();
    for session in expired {
        // A session keeps timing out until its expiry has been applied.
        let Some(proposer) = Proposer::new(node, Concern::Expiry(session)) else { continue };
        let Some(record) = root.session(session) else {
            deadlines.forget(session);
            continue;
        };

        if deadlines.extend_for_lock(&root, session, now) {
            continue;
        }

        if needs_probe(node, &root, session) {
            node.inner.instances.liveness_checks.request([LivenessCheck::Session(session)]);
            deadlines.wait_for_probe(session, now);
            continue;
        }

        let silence = deadlines.classify_silence(&root, session);
        let fate = root.fate(session, silence, cluster_time.as_cluster_ms());
        match fate {
            ExpiryDecision::Lives => {
                deadlines.renew_without_heartbeat(session, record.timeout_ms(), now);
            }
            ExpiryDecision::Stays(for_ms) => deadlines.keep_until(session, now + for_ms),
            fate => {
                expiring.push((session, record.owner(), silence, fate));
                proposers.push(proposer);
            }
        }
    }

    protection::log_timeouts(&root, &expiring);
    for ((session, unless_moved_from, silence, _), proposer) in expiring.into_iter().zip(proposers)
    {
        // The owner protects a session that reattaches elsewhere before this is applied. The term
        // protects one that the next leader has renewed.
        proposer.propose(Op::Expire { session, unless_moved_from, why: silence, term: Some(term) });
    }
}

/// Returns whether a policy requires a probe of the session's provider whose result is still
/// unknown. The leader waits for it only once.
fn needs_probe(node: &Node, tree: &Tree, session: SessionId) -> bool {
    node.inner.instances.prober.is_some()
        && has_probe_policy(tree, session)
        && !node.inner.applier.deadlines.is_probed_or_held(session)
        && !tree.must_end_on_time(session)
}

/// Requests probes of the providers whose heartbeats are late, and the revival of dead providers
/// that have sent one.
pub(crate) fn request_liveness_checks(node: &Node, now: MonotonicTime) {
    let checks = &node.inner.instances.liveness_checks;
    let has_providers = checks.has_providers.load(Relaxed);
    let sessions = node.inner.applier.deadlines.take_sessions_to_check(has_providers, now);

    let late = sessions.late.into_iter().map(LivenessCheck::Late);
    checks.request(sessions.returned.into_iter().map(LivenessCheck::Returned).chain(late));
}

impl NodeSessions<'_> {
    /// Returns when each session will expire without a heartbeat, earliest first, in milliseconds
    /// on this node's monotonic clock. The list is empty unless this node is the leader. Cost:
    /// O(sessions).
    pub fn deadlines(self) -> Vec<(u64, SessionId)> {
        if !self.node.is_leading() {
            return Vec::new();
        }
        self.node.inner.applier.deadlines.list()
    }

    /// Returns how long `session` will live without another heartbeat, in milliseconds. Fails with
    /// `NoLeader` if the leader does not respond.
    pub async fn remaining_ms(self, session: SessionId) -> Result<u64, Error> {
        self.node
            .query_leader(CallKind::TimeLeft, &session, |node, session| {
                local_remaining_ms(node, *session)
            })
            .await
    }
}

/// Returns the remaining lifetime of `session`, or `None` if this node is not the leader.
pub(crate) fn local_remaining_ms(node: &Node, session: SessionId) -> Option<u64> {
    node.inner.applier.deadlines.remaining_ms(session).filter(|_| node.is_leading())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use roost_core::types::{CreateMode, Data, Reply};
    use roost_net::testing::PollDeadline;

    use super::*;
    use crate::node::testing::path;

    const WEB: &str = "/services/web/providers";
    const TIMEOUT_MS: u32 = 5_000;

    async fn create_znode(
        node: &Node,
        session: SessionId,
        znode: &str,
        data: &str,
        mode: CreateMode,
    ) {
        let znode = path(znode);
        let data = Some(Data::new(data.as_bytes()));
        let parent = znode.parent().unwrap();
        let name = znode.name().to_owned();
        node.submit_ok(session, Op::Create { parent, name, data, acl: Vec::new(), mode }).await;
    }

    /// Returns a node that has been healthy for longer than the sessions' timeout.
    async fn healthy_node() -> Node {
        let node = Node::in_memory().await;
        for parent in ["/services", "/services/web", WEB] {
            create_znode(&node, SessionId::NONE, parent, "", CreateMode::Persistent).await;
        }
        node.advance_time(u64::from(TIMEOUT_MS) + 1_000).await;
        node
    }

    async fn register(node: &Node, port: u16) -> SessionId {
        let open = Op::OpenSession { timeout_ms: TIMEOUT_MS, password: [0; 16], owner: None };
        let Reply::Session { session, .. } = node.submit_ok(SessionId::NONE, open).await else {
            panic!("expected it to open")
        };

        let data = format!(r#"{{"host":"10.0.0.5","port":{port}}}"#);
        create_znode(node, session, &format!("{WEB}/{port}"), &data, CreateMode::Ephemeral).await;
        session
    }

    /// Closes a client's connection, and waits until the leader knows about it.
    async fn disconnect(node: &Node, session: SessionId) {
        node.sessions().on_client_disconnect(session, None);
        let is_known = || node.inner.applier.deadlines.has_lost_connection(session);
        let deadline = PollDeadline::start();
        while !is_known() {
            deadline.check();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    fn providers(node: &Node) -> usize {
        node.local().get(WEB).unwrap().num_children()
    }

    #[tokio::test]
    async fn crash_looping_provider_leaves_no_dead_instances() {
        let node = healthy_node().await;
        for port in 1..=4 {
            let session = register(&node, port).await;
            disconnect(&node, session).await;
        }
        assert_eq!(providers(&node), 4, "no instance has reached its heartbeat timeout");

        node.advance_time(u64::from(TIMEOUT_MS) + 2_000).await;
        assert_eq!((providers(&node), node.local().suspect_count()), (0, 0));
        node.stop().await;
    }

    #[tokio::test]
    async fn restarted_provider_replaces_its_dead_registration_without_a_departure() {
        let node = healthy_node().await;
        register(&node, 1).await;

        let instance = path(&format!("{WEB}/1"));
        let czxid = node.local().get(instance.as_str()).unwrap().stat().czxid;
        let instances = vec![(instance, czxid, None)];
        let term = node.leadership().term;
        node.submit_ok(SessionId::NONE, Op::SetDead { instances, dead: true, term }).await;

        register(&node, 1).await;
        let history =
            node.monitoring().history().0.into_iter().rev().map(|entry| entry.what.name());
        assert_eq!(history.collect::<Vec<_>>(), ["registered", "died", "registered"]);
        node.stop().await;
    }

    #[tokio::test]
    async fn providers_that_lose_their_connections_together_are_protected() {
        let node = healthy_node().await;
        let mut sessions = Vec::new();
        for port in 1..=4 {
            sessions.push(register(&node, port).await);
        }

        for session in sessions {
            disconnect(&node, session).await;
        }

        node.advance_time(u64::from(TIMEOUT_MS) + 2_000).await;
        assert_eq!((providers(&node), node.local().suspect_count()), (2, 2));
        node.stop().await;
    }
}
