//! The version of the program that each member runs, and the feature level that follows from it.
//!
//! The leader asks every member, voter or learner, which feature levels its program knows. When all know a higher level than
//! the one in force, the leader proposes to raise it. A member that is down or runs the first version, which does not know the
//! question, keeps the level as it is. The same answers show how far the members' clocks are apart.
//!
//! No node can join between the question and the proposal, and a node that joins later must know the level in force.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{MutexGuard, oneshot};

use crate::node::apply::outbox::Waiter;
use crate::node::writing::propose::leading_term;
use crate::node::{Node, NodeCluster, Request};
use crate::peer::{CallKind, Peer, PeerError};
use crate::types::{
    Error, FEATURE_LEVEL_MAX, Feature, FeatureLevel, Member, NodeId, Op, Program, Requirement,
    SessionId,
};

/// Time between two requests to the same member, ms.
const ASK_INTERVAL_MS: u64 = 1_000;
const ASK_PATIENCE: Duration = Duration::from_secs(1);

/// The time limit for asking all members and raising the level.
const RAISE_PATIENCE: Duration = Duration::from_secs(5);

/// What a node reports about itself. It is JSON, so later versions can add fields.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct NodeFacts {
    version: String,
    feature_level: FeatureLevel,
    wall_ms: u64,
    /// What a leader knows about the members.
    members: BTreeMap<NodeId, Program>,
}

#[derive(Default)]
pub(crate) struct Programs {
    known: Mutex<BTreeMap<NodeId, Program>>,
    /// Held while the level is raised or a node joins.
    settling: tokio::sync::Mutex<()>,
}

pub(crate) async fn run(node: Node, interval: Duration) {
    let (mut led, mut next_ms) = (None, 0);
    loop {
        tokio::time::sleep(interval).await;
        let now_ms = node.now_ms();
        let term = leading_term(&node);
        if term == led && now_ms < next_ms {
            continue;
        }
        (led, next_ms) = (term, now_ms + ASK_INTERVAL_MS);
        match term {
            Some(term) => look(&node, term).await,
            None => node.inner.cluster.programs.known.lock().clear(),
        }
    }
}

async fn look(node: &Node, term: u64) {
    let _nobody_joins = node.inner.cluster.programs.settling.lock().await;
    let members = node.consensus().status().members;
    let asking = members.iter().map(|status| async {
        let id = status.member.node;
        if id == node.id() {
            return (id, Some(own_program()));
        }
        let peer = node.inner.peers.peer(id);
        let asked = async { ask(node, &peer?).await };
        (id, asked.await.ok().flatten())
    });
    let programs = join_all(asking).await;
    let known_by_all =
        programs.iter().map(|(_, program)| program.as_ref().map_or(0, |it| it.feature_level)).min();
    *node.inner.cluster.programs.known.lock() =
        programs.into_iter().filter_map(|(id, program)| Some((id, program?))).collect();
    let level = known_by_all.unwrap_or(0).min(FEATURE_LEVEL_MAX);
    if level > node.local().feature_level()
        && let Some(to) = Requirement::of(level)
    {
        tracing::info!(level, "raising the feature level: every member supports it");
        raise(node, to, term).await;
    }
}

async fn raise(node: &Node, to: Requirement, term: u64) {
    let mut request = Request::new(SessionId::NONE, Vec::new(), Op::RaiseLevel { to, term });
    let (waiter, applied) = oneshot::channel();
    if node.enqueue(&mut request, Waiter::Once(waiter)).is_ok() {
        // Without an answer, the node is stopping.
        let _ = applied.await;
    }
}

fn own_program() -> Program {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    Program { version, feature_level: FEATURE_LEVEL_MAX, clock_ahead_ms: 0 }
}

/// Returns the numbers of a version, so that versions can be compared.
fn numbers(version: &str) -> Vec<u64> {
    let core = version.split(['-', '+']).next().unwrap_or_default();
    core.split('.').map(|number| number.parse().unwrap_or(0)).collect()
}

/// Asks a node for its program. `None` if its version does not know the request.
async fn ask(node: &Node, peer: &Peer) -> Result<Option<Program>, PeerError> {
    let ahead_ms = compare_clocks(node);
    let about = question(peer).await?;
    Ok(about.map(|NodeFacts { version, feature_level, wall_ms, .. }| Program {
        version,
        feature_level,
        clock_ahead_ms: ahead_ms(wall_ms),
    }))
}

/// Compares this node's clock with that of a node that it now asks for the time. The result returns how far that one is ahead, ms.
pub(crate) fn compare_clocks(node: &Node) -> impl FnOnce(u64) -> i64 {
    let clock = node.inner.applier.clock.clone();
    let (asked_ms, began_us) = (clock.wall_ms(), clock.now_micros());
    move |answered_ms| {
        // The answer was probably created halfway.
        let half_ms = clock.now_micros().saturating_sub(began_us) / 2_000;
        answered_ms.wrapping_sub(asked_ms.saturating_add(half_ms)) as i64
    }
}

async fn question(peer: &Peer) -> Result<Option<NodeFacts>, PeerError> {
    match peer.call(CallKind::About, Bytes::new(), ASK_PATIENCE).await {
        Ok(answer) => serde_json::from_slice(&answer)
            .map(Some)
            .map_err(|why| PeerError::Failed(format!("cannot decode its answer: {why}"))),
        Err(PeerError::Failed(_)) => Ok(None),
        Err(why) => Err(why),
    }
}

/// Answers the request. Nodes without a cluster answer too, because they are asked before they join.
pub(crate) fn serve_about(node: &Node) -> Result<Bytes, String> {
    let Program { version, feature_level, .. } = own_program();
    let (wall_ms, members) = (node.wall_ms(), node.inner.cluster.programs.known.lock().clone());
    let about = NodeFacts { version, feature_level, wall_ms, members };
    serde_json::to_vec(&about).map(Bytes::from).map_err(|why| why.to_string())
}

/// Checks on the leader that a node supports the current feature level, so that it may join. The level stays until the result is dropped.
pub(crate) async fn admit<'a>(
    node: &'a Node,
    member: &Member,
) -> Result<MutexGuard<'a, ()>, Error> {
    let settled = node.inner.cluster.programs.settling.lock().await;
    // Earlier leaders may have raised it in entries that are not applied yet.
    let index = node.consensus().read_index().await?;
    node.inner.applier.reached(index).await?;
    knows(node, member, node.local().feature_level()).await.map_err(Error::Refused)?;
    Ok(settled)
}

/// Checks that the program of another node supports this level.
pub(crate) async fn knows(node: &Node, member: &Member, level: FeatureLevel) -> Result<(), String> {
    let Some(needed) = Requirement::of(level) else { return Ok(()) };
    let Member { node: id, peer_addr, .. } = member;
    let asked = question(&node.inner.peers.dial(*id, peer_addr, None)).await;
    let about = asked.map_err(|why| format!("node {id} at {peer_addr}: {why}"))?;
    if about.is_some_and(|about| about.feature_level >= needed.level()) {
        return Ok(());
    }
    Err(format!(
        "node {id} at {peer_addr} runs a version of roost that does not know feature level {}, which is in force in this cluster: run roost {} or later there",
        needed.level(),
        needed.version()
    ))
}

/// Returns the members that do not know a feature, in words. None if there is no leader, who asks them.
fn lacking(
    feature: Feature,
    members: &[NodeId],
    programs: &BTreeMap<NodeId, Program>,
) -> Vec<String> {
    let members = members.iter().filter(|_| !programs.is_empty());
    let lacking = members.filter_map(|id| match programs.get(id) {
        Some(program) if program.feature_level >= feature.level() => None,
        Some(program) => Some(format!("node {id} runs {}", program.version)),
        None => Some(format!("node {id} does not answer")),
    });
    lacking.collect()
}

impl NodeCluster<'_> {
    /// Returns whether a feature is active. Waits a while if it is not, because the leader of a new cluster needs some time to
    /// ask all members.
    pub async fn comes_into_force(self, feature: Feature) -> bool {
        let mut progress = self.node.inner.applier.progress();
        let waiting = progress.wait_for(|_| self.node.local().has(feature));
        tokio::time::timeout(RAISE_PATIENCE, waiting).await.is_ok_and(|outcome| outcome.is_ok())
    }

    /// Waits until a feature is active. Error: `Refused`, with the members that do not know it.
    pub async fn require(self, feature: Feature) -> Result<(), Error> {
        if self.node.local().has(feature) {
            return Ok(());
        }
        let is_known = |program: &Program| program.feature_level >= feature.level();
        let may_come = self.programs().await.values().all(is_known);
        if may_come && self.comes_into_force(feature).await {
            return Ok(());
        }
        let programs = self.programs().await;
        let members = self.node.consensus().status().members.into_iter();
        let members: Vec<NodeId> = members.map(|status| status.member.node).collect();
        let older = lacking(feature, &members, &programs);
        match Requirement::of(feature.level()) {
            Some(needed) if !older.is_empty() => Err(Error::Refused(format!(
                "this needs roost {} on every member: {}",
                needed.version(),
                older.join(", ")
            ))),
            _ => Err(Error::NoLeader),
        }
    }

    /// Returns whether a member runs a later version than this node, as during a rolling upgrade.
    pub async fn has_later_member(self) -> bool {
        let own = numbers(env!("CARGO_PKG_VERSION"));
        self.programs().await.values().any(|program| numbers(&program.version) > own)
    }

    /// Returns the members that do not answer the leader. Empty if that is unknown.
    pub async fn silent_members(self) -> Vec<NodeId> {
        let programs = self.programs().await;
        let members = self.local_status().members.into_iter().map(|status| status.member.node);
        // The leader always knows its own program.
        members.filter(|node| !programs.is_empty() && !programs.contains_key(node)).collect()
    }

    /// Returns what the leader knows about the members' programs. Empty if it does not answer.
    pub(crate) async fn programs(self) -> BTreeMap<NodeId, Program> {
        match self.node.leadership().leader {
            Some(leader) if leader == self.node.id() => {
                self.node.inner.cluster.programs.known.lock().clone()
            }
            Some(leader) => match self.node.inner.peers.peer(leader) {
                Ok(peer) => question(&peer).await.ok().flatten().unwrap_or_default().members,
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
        let (peer_addr, http_addr) = (format!("{node}:1"), format!("{node}:2"));
        Member { node, peer_addr, http_addr, zk_addr: None }
    }

    /// Waits until a node's state has this level.
    async fn level(node: &Node, level: FeatureLevel) {
        let mut progress = node.inner.applier.progress();
        let waiting = progress.wait_for(|_| node.local().feature_level() == level);
        tokio::time::timeout(Duration::from_secs(60), waiting).await.expect("the level").unwrap();
    }

    /// Creates a znode and returns its ctime.
    async fn created_ms(node: &Node, path: &str) -> u64 {
        node.done(SessionId::NONE, create(path, "")).await;
        node.local().get(path).unwrap().stat().ctime_ms
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn timestamps_follow_a_clock_that_is_corrected_and_status_tells_whose_is_wrong() {
        let links = MemoryLinks::default();
        let nodes = [Node::lone_at(&links, 1).await, Node::lone_at(&links, 2).await];
        nodes[0].cluster().init(vec![member(1), member(2)]).await.unwrap();
        for node in &nodes {
            level(node, FEATURE_LEVEL_MAX).await;
        }
        for node in &nodes {
            node.inner.applier.clock.jump_wall(TWO_DAYS_MS);
        }
        let before_ms = created_ms(&nodes[0], "/before").await;
        for node in &nodes {
            node.inner.applier.clock.jump_wall(-TWO_DAYS_MS);
        }
        let after_ms = created_ms(&nodes[0], "/after").await;
        assert!(after_ms + TWO_DAYS_MS as u64 / 2 < before_ms, "{after_ms} after {before_ms}");

        let follower = nodes.iter().find(|it| it.leadership().leader != Some(it.id())).unwrap();
        follower.inner.applier.clock.jump_wall(TWO_DAYS_MS);
        for node in &nodes {
            let is_reported = async {
                loop {
                    let programs = node.cluster().status().await.unwrap().programs;
                    let ahead_ms = programs.get(&follower.id()).map_or(0, |it| it.clock_ahead_ms);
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
    async fn who_needs_a_feature_of_a_new_cluster_waits_until_it_is_in_force() {
        let node = Node::lone_at(&MemoryLinks::default(), 1).await;
        node.cluster().init(vec![member(1)]).await.unwrap();
        assert!(node.cluster().comes_into_force(Feature::Users).await);
        node.stop().await;
    }

    #[test]
    fn a_refusal_names_the_members_that_do_not_know_a_feature() {
        let program = |version: &str, feature_level| {
            let version = version.to_owned();
            Program { version, feature_level, clock_ahead_ms: 0 }
        };
        let known = BTreeMap::from([(1, program("0.5.0", 4)), (2, program("0.4.0", 3))]);
        let lacking = |known| lacking(Feature::Keys, &[1, 2, 3], known);
        assert_eq!(lacking(&known), ["node 2 runs 0.4.0", "node 3 does not answer"]);
        assert!(lacking(&BTreeMap::new()).is_empty());
    }

    #[test]
    fn versions_are_compared_by_their_numbers() {
        assert!(numbers("0.10.0") > numbers("0.9.3"));
        assert!(numbers("1.0.0") > numbers("0.10.0"));
        assert!(numbers("0.2.0-dev+1") <= numbers("0.2.0"));
    }

    /// A simplified node of the first version.
    struct First;

    impl Handler for First {
        fn call(
            &self,
            _: &Hello,
            kind: CallKind,
            _: Bytes,
        ) -> BoxFuture<'static, Result<Bytes, String>> {
            assert_eq!(kind, CallKind::About, "nothing else is asked of it");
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
    async fn who_does_not_know_the_level_in_force_is_not_let_in() {
        let links = MemoryLinks::default();
        let node = Node::lone_at(&links, 1).await;
        node.cluster().init(vec![member(1)]).await.unwrap();
        level(&node, FEATURE_LEVEL_MAX).await;
        let acceptor = links.at("2:1").listen("2:1").await.unwrap();
        let identity = NodeIdentity::new(2, 0, Secret::new(b"a secret of tests"));
        let stop = CancellationToken::new();
        tokio::spawn(serve(acceptor, identity, Arc::new(First), stop.clone()));
        let Err(Error::Refused(why)) = node.cluster().add_learner(member(2)).await else {
            panic!()
        };
        assert!(why.contains("node 2 at 2:1") && why.contains("run roost 0.6.0"), "{why}");
        // The cluster is open, so only clients on the machine of a member learn what answers there.
        for (client, learns) in [("10.0.0.9", false), ("1", true)] {
            let refused = node.cluster().add_learner_for(client, member(2)).await;
            let Err(Error::Refused(why)) = refused else { panic!("{refused:?}") };
            assert_eq!(why.contains("run roost"), learns, "{client}: {why}");
        }
        stop.cancel();
        node.stop().await;
    }
}
