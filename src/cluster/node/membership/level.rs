//! Tracks the version that each member runs, and raises the feature level accordingly.
//!
//! The leader asks every member, voter or learner, for the highest feature level that it supports.
//! Once all of them support a higher level than the active one, the leader proposes to raise it. A
//! member that is down, or that runs the first version and so does not understand the request,
//! holds the level back. The same responses also reveal the clock skew between members.
//!
//! A new cluster starts at the level that the first poll finds, so that its first clients already
//! get the newest rules. It never starts below level 6, even if a member is down, because all
//! members were asked for that level before the cluster was created.
//!
//! No node can join between the poll and the proposal, and a node that joins later must support the
//! active level.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{MutexGuard, oneshot};

use roost_core::types::{
    Error, FEATURE_LEVEL_MAX, Feature, FeatureLevel, Member, MemberInfo, NodeId, Op, Requirement,
    SessionId, Txn,
};

use super::members::PEER_REQUEST_TIMEOUT;
use super::own::new_member_error;
use crate::node::apply::outbox::Waiter;
use crate::node::time::MonotonicTime;
use crate::node::writing::propose::leading_term;
use crate::node::{Node, NodeCluster};
use crate::peer::{CallKind, Peer, PeerError};

/// The interval between polls of the members, in milliseconds.
const POLL_INTERVAL_MS: u64 = 1_000;
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a request waits for the leader to poll all members and raise the level.
const RAISE_TIMEOUT: Duration = Duration::from_secs(5);

/// What a node reports about itself. It is encoded as JSON, so that later versions can add fields.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct NodeFacts {
    version: String,
    feature_level: FeatureLevel,
    wall_ms: u64,
    /// The versions of the members, if this node is the leader.
    members: BTreeMap<NodeId, MemberInfo>,
}

/// The versions that the members run, as last polled by this node while it was the leader.
#[derive(Default)]
pub(crate) struct MemberVersions {
    known: Mutex<BTreeMap<NodeId, MemberInfo>>,
    /// Held while the level is being raised or a node is joining, so that the two exclude each
    /// other.
    level_lock: tokio::sync::Mutex<()>,
}

/// Polls the members while this node is the leader: immediately in a new term, and periodically
/// after that.
pub(crate) async fn run(node: Node, interval: Duration) {
    let mut last_term = None;
    let mut next_poll = MonotonicTime::ZERO;
    loop {
        tokio::time::sleep(interval).await;

        let now = node.monotonic_time();
        let term = leading_term(&node);
        if term == last_term && now < next_poll {
            continue;
        }

        (last_term, next_poll) = (term, now + POLL_INTERVAL_MS);
        match term {
            Some(term) => poll_members(&node, term).await,
            None => node.inner.cluster.versions.known.lock().clear(),
        }
    }
}

/// Polls the version of every member, and raises the feature level if all of them support a higher
/// one.
async fn poll_members(node: &Node, term: u64) {
    // Keep nodes from joining between the poll and the raise.
    let _level_guard = node.inner.cluster.versions.level_lock.lock().await;

    let members = node.consensus().status().members;
    let queries = members.iter().map(|status| async {
        let id = status.member.node;
        if id == node.id() {
            return (id, Some(own_info()));
        }
        let peer = node.inner.peers.peer(id);
        let response = async { query_version(node, &peer?).await };
        (id, response.await.ok().flatten())
    });
    let versions = join_all(queries).await;

    // A member whose version is unknown counts as level 0, and so prevents a raise.
    let supported_by_all =
        versions.iter().map(|(_, info)| info.as_ref().map_or(0, |info| info.feature_level)).min();
    *node.inner.cluster.versions.known.lock() =
        versions.into_iter().filter_map(|(id, info)| Some((id, info?))).collect();

    let level = supported_by_all.unwrap_or(0).min(FEATURE_LEVEL_MAX);
    #[cfg(any(test, feature = "testing"))]
    let level = level.min(crate::node::testing::FEATURE_LEVEL_LIMIT.get());

    if let Some(mode) = node.cluster().pending_mode(&node.local())
        && let Some(level) = Requirement::for_level(level.max(Feature::Modes.level()))
    {
        tracing::info!(%mode, "initializing the new cluster");
        commit(node, Op::Initialize { level, mode }).await;
    }

    if level > node.local().feature_level()
        && let Some(to) = Requirement::for_level(level)
    {
        tracing::info!(level, "raising the feature level: every member supports it");
        commit(node, Op::RaiseLevel { to, term }).await;
    }
}

/// Proposes `op`, and waits until it has been applied.
async fn commit(node: &Node, op: Op) {
    let mut request = Txn::new(SessionId::NONE, Vec::new(), op);
    let (waiter, applied) = oneshot::channel();
    if node.enqueue(&mut request, Waiter::Once(waiter), node.leadership().term).is_ok() {
        // The sender is dropped only if the outcome is unknown, for example because the node is
        // stopping.
        let _ = applied.await;
    }
}

fn own_info() -> MemberInfo {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    MemberInfo { version, feature_level: FEATURE_LEVEL_MAX, clock_ahead_ms: 0 }
}

/// Parses the numeric components of `version`, for comparison.
fn version_numbers(version: &str) -> Vec<u64> {
    let core = version.split(['-', '+']).next().unwrap_or_default();
    core.split('.').map(|number| number.parse().unwrap_or(0)).collect()
}

/// Asks `peer` for its version. Returns `None` if that version does not understand the request.
async fn query_version(node: &Node, peer: &Peer) -> Result<Option<MemberInfo>, PeerError> {
    let ahead_ms = measure_clock_skew(node);
    let about = query_facts(peer, QUERY_TIMEOUT).await?;
    Ok(about.map(|NodeFacts { version, feature_level, wall_ms, .. }| MemberInfo {
        version,
        feature_level,
        clock_ahead_ms: ahead_ms(wall_ms),
    }))
}

/// Starts measuring another node's clock skew. Call this just before sending the request. The
/// returned closure takes the wall-clock time from the response, and returns how far ahead the
/// remote clock is, in milliseconds.
pub(crate) fn measure_clock_skew(node: &Node) -> impl FnOnce(u64) -> i64 {
    let clock = node.inner.applier.clock.clone();
    let sent_ms = clock.wall_ms();
    let sent_us = clock.now_micros();
    move |remote_ms| {
        // Assume that the response was created halfway through the round trip.
        let half_rtt_ms = clock.now_micros().saturating_sub(sent_us) / 2_000;
        remote_ms.wrapping_sub(sent_ms.saturating_add(half_rtt_ms)) as i64
    }
}

/// Sends an `About` request. Returns `None` if the peer does not understand it.
async fn query_facts(peer: &Peer, timeout: Duration) -> Result<Option<NodeFacts>, PeerError> {
    match peer.call(CallKind::About, Bytes::new(), timeout).await {
        Ok(response) => serde_json::from_slice(&response)
            .map(Some)
            .map_err(|err| PeerError::Failed(format!("cannot decode its response: {err}"))),
        Err(PeerError::Failed(_)) => Ok(None),
        Err(err) => Err(err),
    }
}

/// Handles an `About` request. A node without a cluster responds too, because it is queried before
/// it joins.
pub(crate) fn serve_about(node: &Node) -> Result<Bytes, String> {
    let MemberInfo { version, feature_level, .. } = own_info();
    let (wall_ms, members) = (node.wall_ms(), node.inner.cluster.versions.known.lock().clone());
    let about = NodeFacts { version, feature_level, wall_ms, members };
    serde_json::to_vec(&about).map(Bytes::from).map_err(|err| err.to_string())
}

/// Checks that `member` supports the active feature level, and so may join. Runs on the leader. The
/// level cannot be raised until the returned guard is dropped.
pub(crate) async fn admit<'a>(
    node: &'a Node,
    member: &Member,
) -> Result<MutexGuard<'a, ()>, Error> {
    node.cluster().wait_until_initialized().await?;
    let guard = node.inner.cluster.versions.level_lock.lock().await;

    // A previous leader may have raised the level in an entry that is not applied yet.
    let index = node.consensus().read_index().await?;
    node.inner.applier.wait_until_applied(index).await?;

    check_supports_level(node, member, node.local().feature_level())
        .await
        .map_err(Error::Refused)?;
    Ok(guard)
}

/// Returns the highest feature level that a prospective `member` supports.
pub(super) async fn supported_level(node: &Node, member: &Member) -> Result<FeatureLevel, Error> {
    let peer = node.inner.peers.dial(member.node, &member.peer_addr);
    let facts = query_facts(&peer, PEER_REQUEST_TIMEOUT).await;
    let facts = facts.map_err(|err| new_member_error(member, &err))?;
    Ok(facts.map_or(0, |facts| facts.feature_level))
}

/// Checks that the version running on `member` supports `level`.
pub(crate) async fn check_supports_level(
    node: &Node,
    member: &Member,
    level: FeatureLevel,
) -> Result<(), String> {
    let Some(needed) = Requirement::for_level(level) else { return Ok(()) };
    let Member { node: id, peer_addr, .. } = member;

    let response = query_facts(&node.inner.peers.dial(*id, peer_addr), QUERY_TIMEOUT).await;
    let about = response.map_err(|err| format!("node {id} at {peer_addr}: {err}"))?;
    if about.is_some_and(|about| about.feature_level >= needed.level()) {
        return Ok(());
    }

    Err(format!(
        "node {id} at {peer_addr} runs a version of roost that does not support this \
             cluster's feature level {}: run roost {} or later on that node",
        needed.level(),
        needed.version()
    ))
}

/// Describes each member that does not support `feature`. Returns nothing if `programs` is empty,
/// which means that no leader has polled them.
fn describe_unsupported(
    feature: Feature,
    members: &[NodeId],
    versions: &BTreeMap<NodeId, MemberInfo>,
) -> Vec<String> {
    if versions.is_empty() {
        return Vec::new();
    }

    let lacking = members.iter().filter_map(|id| match versions.get(id) {
        Some(info) if info.feature_level >= feature.level() => None,
        Some(info) => Some(format!("node {id} runs {}", info.version)),
        None => Some(format!("node {id} is not responding")),
    });
    lacking.collect()
}

impl NodeCluster<'_> {
    /// Waits briefly for `feature` to become active, and returns whether it did. The leader of a
    /// new cluster needs some time to poll all members.
    pub async fn wait_for_feature(self, feature: Feature) -> bool {
        let mut progress = self.node.inner.applier.progress();
        let waiting = progress.wait_for(|_| self.node.local().has(feature));
        tokio::time::timeout(RAISE_TIMEOUT, waiting).await.is_ok_and(|outcome| outcome.is_ok())
    }

    /// Waits until `feature` is active. Fails with `Refused`, listing the members that do not
    /// support it, or with `NoLeader`.
    pub async fn require(self, feature: Feature) -> Result<(), Error> {
        if self.node.local().has(feature) {
            return Ok(());
        }

        let supports_feature = |info: &MemberInfo| info.feature_level >= feature.level();
        let all_support = self.member_versions().await.values().all(supports_feature);
        if all_support && self.wait_for_feature(feature).await {
            return Ok(());
        }

        let versions = self.member_versions().await;
        let members = self.node.consensus().status().members.into_iter();
        let members: Vec<NodeId> = members.map(|status| status.member.node).collect();
        let unsupported = describe_unsupported(feature, &members, &versions);
        match Requirement::for_level(feature.level()) {
            Some(needed) if !unsupported.is_empty() => Err(Error::Refused(format!(
                "this feature requires roost {} on every member: {}",
                needed.version(),
                unsupported.join(", ")
            ))),
            _ => Err(Error::NoLeader),
        }
    }

    /// Returns whether any member runs a newer version than this node, as during a rolling upgrade.
    pub async fn has_newer_member(self) -> bool {
        let own = version_numbers(env!("CARGO_PKG_VERSION"));
        self.member_versions().await.values().any(|info| version_numbers(&info.version) > own)
    }

    /// Returns the members that do not respond to the leader. The list is empty if that is unknown.
    pub async fn unresponsive_members(self) -> Vec<NodeId> {
        let versions = self.member_versions().await;
        let members = self.local_status().members.into_iter().map(|status| status.member.node);
        // The leader always knows its own version, so an empty map means that there is no
        // information.
        members.filter(|node| !versions.is_empty() && !versions.contains_key(node)).collect()
    }

    /// Returns the members' versions as known to the leader. The map is empty if the leader does
    /// not respond.
    pub(crate) async fn member_versions(self) -> BTreeMap<NodeId, MemberInfo> {
        match self.node.leadership().leader {
            Some(leader) if leader == self.node.id() => {
                self.node.inner.cluster.versions.known.lock().clone()
            }
            Some(leader) => match self.node.inner.peers.peer(leader) {
                Ok(peer) => {
                    query_facts(&peer, QUERY_TIMEOUT)
                        .await
                        .ok()
                        .flatten()
                        .unwrap_or_default()
                        .members
                }
                Err(_) => BTreeMap::new(),
            },
            None => BTreeMap::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt;
    use futures::future::BoxFuture;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::node::testing::create;
    use crate::peer::{
        Handler, Hello, MemoryLinks, Net, NodeIdentity, Secret, StreamReceiver, StreamSender, serve,
    };

    const TWO_DAYS_MS: i64 = 2 * 24 * 3_600_000;

    fn member(node: NodeId) -> Member {
        let peer_addr = format!("{node}:1");
        let http_addr = format!("{node}:2");
        Member { node, peer_addr, http_addr, zk_addr: None }
    }

    /// Waits until the node's state has reached the feature `level`.
    async fn wait_for_level(node: &Node, level: FeatureLevel) {
        let mut progress = node.inner.applier.progress();
        let waiting = progress.wait_for(|_| node.local().feature_level() == level);
        tokio::time::timeout(Duration::from_secs(60), waiting)
            .await
            .expect("the level is reached in time")
            .unwrap();
    }

    /// Creates a znode and returns its ctime.
    async fn created_ms(node: &Node, path: &str) -> u64 {
        node.submit_ok(SessionId::NONE, create(path, "")).await;
        node.local().get(path).unwrap().stat().ctime_ms
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn timestamps_follow_a_corrected_clock_and_status_reports_skew() {
        let links = MemoryLinks::default();
        let nodes = [Node::lone_at(&links, 1).await, Node::lone_at(&links, 2).await];
        nodes[0].cluster().init(vec![member(1), member(2)]).await.unwrap();
        for node in &nodes {
            wait_for_level(node, FEATURE_LEVEL_MAX).await;
        }

        // Timestamps go back when the wall clocks are corrected.
        for node in &nodes {
            node.inner.applier.clock.jump_wall(TWO_DAYS_MS);
        }
        let before_ms = created_ms(&nodes[0], "/before").await;
        for node in &nodes {
            node.inner.applier.clock.jump_wall(-TWO_DAYS_MS);
        }
        let after_ms = created_ms(&nodes[0], "/after").await;
        assert!(after_ms + TWO_DAYS_MS as u64 / 2 < before_ms, "{after_ms} after {before_ms}");

        // Every node reports the skew of a follower's clock.
        let follower =
            nodes.iter().find(|node| node.leadership().leader != Some(node.id())).unwrap();
        follower.inner.applier.clock.jump_wall(TWO_DAYS_MS);
        for node in &nodes {
            let is_reported = async {
                loop {
                    let versions = node.cluster().status().await.unwrap().programs;
                    let ahead_ms =
                        versions.get(&follower.id()).map_or(0, |info| info.clock_ahead_ms);
                    if (ahead_ms - TWO_DAYS_MS).abs() < 60_000 {
                        return;
                    }
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(60), is_reported)
                .await
                .expect("it is reported");
        }

        for node in nodes {
            node.stop().await;
        }
    }

    #[tokio::test]
    async fn new_cluster_activates_features_within_the_timeout() {
        let node = Node::lone_at(&MemoryLinks::default(), 1).await;
        node.cluster().init(vec![member(1)]).await.unwrap();
        assert!(node.cluster().wait_for_feature(Feature::Users).await);
        node.stop().await;
    }

    #[test]
    fn error_names_the_members_that_lack_a_feature() {
        let info = |version: &str, feature_level| {
            let version = version.to_owned();
            MemberInfo { version, feature_level, clock_ahead_ms: 0 }
        };
        let known = BTreeMap::from([(1, info("0.5.0", 4)), (2, info("0.4.0", 3))]);
        let lacking = |known| describe_unsupported(Feature::Keys, &[1, 2, 3], known);
        assert_eq!(lacking(&known), ["node 2 runs 0.4.0", "node 3 is not responding"]);
        assert!(lacking(&BTreeMap::new()).is_empty());
    }

    #[test]
    fn versions_are_compared_by_their_numbers() {
        assert!(version_numbers("0.10.0") > version_numbers("0.9.3"));
        assert!(version_numbers("1.0.0") > version_numbers("0.10.0"));
        assert!(version_numbers("0.2.0-dev+1") <= version_numbers("0.2.0"));
    }

    /// A stub of a node that runs the first version.
    struct FirstVersionNode;

    impl Handler for FirstVersionNode {
        fn call(
            &self,
            _: &Hello,
            kind: CallKind,
            _: Bytes,
        ) -> BoxFuture<'static, Result<Bytes, String>> {
            assert_eq!(kind, CallKind::About, "no other request is sent to it");
            let number = kind.number();
            std::future::ready(Err(format!("no call of kind {number} is known here"))).boxed()
        }

        fn stream(
            &self,
            _: &Hello,
            _: CallKind,
            _: StreamSender,
            _: StreamReceiver,
        ) -> BoxFuture<'static, ()> {
            std::future::ready(()).boxed()
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn node_without_the_active_level_cannot_join() {
        let links = MemoryLinks::default();
        let node = Node::lone_at(&links, 1).await;
        node.cluster().init(vec![member(1)]).await.unwrap();
        wait_for_level(&node, FEATURE_LEVEL_MAX).await;

        let acceptor = links.at("2:1").listen("2:1").await.unwrap();
        let identity = NodeIdentity::new(2, 0, Secret::new(b"a secret of tests"));
        let stop = CancellationToken::new();
        tokio::spawn(serve(acceptor, identity, Arc::new(FirstVersionNode), stop.clone()));

        let Err(Error::Refused(reason)) = node.cluster().add_learner(member(2)).await else {
            panic!()
        };
        assert!(
            reason.contains("node 2 at 2:1") && reason.contains("run roost 0.14.0"),
            "{reason}"
        );

        // The cluster is open, so only a client on a member's machine gets the detailed reason.
        for (client, sees_reason) in [("10.0.0.9", false), ("1", true)] {
            let result = node.cluster().add_learner_for(client, member(2)).await;
            let Err(Error::Refused(reason)) = result else { panic!("{result:?}") };
            assert_eq!(reason.contains("run roost"), sees_reason, "{client}: {reason}");
        }

        stop.cancel();
        node.stop().await;
    }
}
