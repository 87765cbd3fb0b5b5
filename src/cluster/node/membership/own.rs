//! This node's own membership: its stored identity, invitations, and leader changes.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use roost_core::codec;
use roost_core::limits::PEER_PAYLOAD_BYTES_MAX;
use roost_core::types::{ClusterId, Error, Member, NodeId, ensure};
use roost_net::clock::Clock;

use super::identity::{Identity, Relation, Start, Starts};
use super::members::{CLUSTER_ID_SUFFIX, PEER_REQUEST_TIMEOUT};
use crate::node::Node;
use crate::node::peers::Peers;
use crate::node::time::MonotonicTime;
use crate::peer::{self, CallKind, Hello, PeerError, Secret};
use crate::raft;
use crate::storage::{LogRecord, WalHandle, Write};

/// How long a member counts as running after its last call, in milliseconds. Members call each
/// other every second.
const SURVIVOR_TIMEOUT_MS: u64 = 3_000;

/// Members that treat this node as one of their own although it has no cluster, each with its
/// cluster id and the time of its last call.
///
/// Such calls mean that this node has lost its disk while they still have the data. Creating a
/// cluster here would start a second, empty registry next to theirs.
#[derive(Default)]
struct Survivors(Mutex<BTreeMap<NodeId, (ClusterId, MonotonicTime)>>);

impl Survivors {
    fn record(&self, from: NodeId, cluster: ClusterId, now: MonotonicTime) {
        self.0.lock().insert(from, (cluster, now));
    }

    /// Returns a warning for the operator of the empty `node`, if any member has called recently.
    fn warning(&self, node: NodeId, now: MonotonicTime) -> Option<String> {
        let mut known = self.0.lock();
        known.retain(|_, (_, called_at)| now.ms_since(*called_at) <= SURVIVOR_TIMEOUT_MS);
        let cluster = known.values().next()?.0;

        let nodes: Vec<String> = known.keys().map(ToString::to_string).collect();
        let (noun, have) = if nodes.len() == 1 { ("node", "has") } else { ("nodes", "have") };
        let nodes = nodes.join(", ");
        Some(format!(
            "node {node} has an empty disk, but {noun} {nodes} still {have} the data of its \
                 former cluster {cluster:032x}. Do not run `roost init`. If that cluster still \
                 has a quorum, replace node {node} under a new id (docs/operations/OPERATIONS.md). \
                 Otherwise stop {noun} {nodes}, save the data there with `roost backup --offline \
                 DATA_DIR FILE`, and create a new cluster with `roost restore FILE` \
                 (docs/operations/BACKUP.md)"
        ))
    }
}

/// The cluster to join, and the id that the invited node is expected to have.
type Invitation = (ClusterId, NodeId);

/// This node's identity record, and how long it has known the current leader.
pub(crate) struct Membership {
    identity: Mutex<Identity>,
    /// Serializes updates of the identity record. `true` once the record has a new node id, after
    /// which this process must not overwrite it.
    store_lock: tokio::sync::Mutex<bool>,
    peer_identity: peer::NodeIdentity,
    wal: WalHandle,
    clock: Clock,
    /// When the known leader last changed.
    changed_at: Mutex<MonotonicTime>,
    survivors: Survivors,
}

impl Membership {
    pub(crate) fn new(
        identity: Identity,
        peer_identity: peer::NodeIdentity,
        wal: WalHandle,
        clock: Clock,
    ) -> Arc<Membership> {
        Arc::new(Membership {
            identity: Mutex::new(identity),
            store_lock: Default::default(),
            peer_identity,
            wal,
            changed_at: Mutex::new(MonotonicTime::now(&clock)),
            clock,
            survivors: Default::default(),
        })
    }

    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        Some(self.identity.lock().cluster_id).filter(|id| *id != 0)
    }

    pub(crate) fn secret(&self) -> &Secret {
        self.peer_identity.secret()
    }

    /// Records a call that only a fellow member would make. If this node has no cluster, that means
    /// it has lost its disk.
    pub(crate) fn record_member_call(&self, caller: &Hello) {
        if caller.cluster != 0 && self.cluster_id().is_none() {
            let now = MonotonicTime::now(&self.clock);
            self.survivors.record(caller.from, caller.cluster, now);
        }
    }

    /// Returns a warning for an operator who is about to create a cluster here while members of the
    /// old one are still running.
    pub(super) fn survivors_warning(&self) -> Option<String> {
        let node = self.identity.lock().node;
        self.survivors.warning(node, MonotonicTime::now(&self.clock))
    }

    /// Returns whether Curator consumers see the providers in roost's native layout when no policy
    /// says otherwise. A cluster that an older version created keeps the behaviour that its clients
    /// are used to.
    pub(crate) fn shows_to_curator(&self) -> bool {
        self.cluster_id().is_some_and(|id| id as u32 == CLUSTER_ID_SUFFIX)
    }

    /// Watches the leadership, recording when it last changed and how long each election took. Also
    /// keeps the Curator default in sync with the cluster id.
    pub(super) async fn track_leadership(self: Arc<Self>, node: Node) {
        let clock = &self.clock;
        let applier = &node.inner.applier;
        let mut leadership = node.consensus().leadership();
        let mut previous_leader = None;
        let mut leaderless_since_us = None;
        let sync_curator_default =
            || applier.subscribers.set_curator_default(self.shows_to_curator());
        sync_curator_default();

        while leadership.changed().await.is_ok() {
            sync_curator_default();

            let (leader, now_us) = (leadership.borrow().leader, clock.now_micros());
            if leader.is_none() {
                // Failed elections start new terms too, so keep the earliest time.
                leaderless_since_us = leaderless_since_us.or(Some(now_us));
            } else if leader != previous_leader {
                let election_us =
                    leaderless_since_us.take().map_or(0, |since_us| now_us - since_us);
                applier.counters.elections.lock().record_duration(election_us);
            }

            // A failed election does not count as a leader change.
            if leader.is_some() || previous_leader.is_some() {
                *self.changed_at.lock() = MonotonicTime::now(clock);
            }
            previous_leader = leader;
        }
    }

    /// Returns how long the known leader, or the absence of one, has been unchanged, in
    /// milliseconds.
    pub(crate) fn unchanged_ms(&self) -> u64 {
        MonotonicTime::now(&self.clock).ms_since(*self.changed_at.lock())
    }

    /// Durably records that this node belongs to `cluster_id`. Fails if it already belongs to
    /// another cluster.
    pub(super) async fn adopt(&self, cluster_id: ClusterId) -> Result<(), String> {
        self.update_identity(|identity| match identity.cluster_id {
            own if own == cluster_id => Ok(false),
            0 => {
                identity.cluster_id = cluster_id;
                Ok(true)
            }
            own => Err(format!(
                "node {} already belongs to cluster {own:032x}: to move it, empty its data directory first",
                identity.node
            )),
        })
        .await?;

        self.peer_identity.set_cluster(cluster_id);
        Ok(())
    }

    /// Applies `change` to the identity record, and waits until the result is durable. `change`
    /// returns whether it modified anything.
    async fn update_identity(
        &self,
        change: impl FnOnce(&mut Identity) -> Result<bool, String>,
    ) -> Result<(), String> {
        let has_new_id = self.store_lock.lock().await;
        ensure!(!*has_new_id, "this node is restarting with a new id");
        let mut identity = self.identity.lock().clone();
        if !change(&mut identity)? {
            return Ok(());
        }

        self.store(&identity).await?;
        *self.identity.lock() = identity;
        Ok(())
    }

    /// Durably stores the id and the cluster that this node has from its next start on. Fails if it
    /// already belongs to a cluster.
    pub(super) async fn assign_id(
        &self,
        node: NodeId,
        cluster: Option<ClusterId>,
    ) -> Result<(), String> {
        let mut has_new_id = self.store_lock.lock().await;
        ensure!(!*has_new_id, "this node is restarting with a new id");
        ensure!(self.cluster_id().is_none(), "this node already belongs to a cluster");

        let current = self.identity.lock().clone();
        self.store(&Identity { node, cluster_id: cluster.unwrap_or(0), ..current }).await?;
        *has_new_id = true;
        Ok(())
    }

    async fn store(&self, identity: &Identity) -> Result<(), String> {
        let write = Write::Put(LogRecord::Identity, identity.encode().into());
        let stored = raft::write_durably(&self.wal, write).await;
        stored.map_err(|err| match err.kind() {
            // The log has been closed.
            io::ErrorKind::BrokenPipe => "this node is stopping".to_owned(),
            _ => format!("cannot write to the data directory: {err}"),
        })
    }

    pub(super) fn starts(&self) -> Starts {
        self.identity.lock().starts.clone()
    }

    /// Returns the latest start of `member` that this node has accepted, and the location of that
    /// process.
    pub(super) fn latest_start(&self, member: NodeId) -> Option<(Start, String)> {
        self.identity.lock().members.get(&member).cloned()
    }

    /// Durably records the current start in `starts` as the latest of `member`. Fails if a
    /// different copy of its data directory has been accepted in the meantime.
    pub(super) async fn accept_start(
        &self,
        member: NodeId,
        starts: &Starts,
        location: String,
    ) -> Result<(), String> {
        self.update_identity(|identity| {
            let relation = identity.members.get(&member).map(|(known, _)| starts.relation(*known));
            match relation {
                Some(Relation::Current) => return Ok(false),
                Some(Relation::Foreign) => {
                    return Err(format!(
                        "node {member} was started from another copy of its data directory"
                    ));
                }
                Some(Relation::Earlier) | None => {}
            }

            identity.members.insert(member, (starts.current(), location));
            Ok(true)
        })
        .await
    }

    /// Durably marks the data directory as unusable, for this process and all later ones.
    pub(super) async fn retire(&self, reason: &str) -> Result<(), String> {
        self.update_identity(|identity| {
            identity.retired = Some(reason.to_owned());
            Ok(true)
        })
        .await
    }

    /// Checks that the process with `mark` is the latest accepted start of `member`. A member with
    /// no known start passes, because it either runs an older version or has only just been added.
    ///
    /// This also fails after every ordinary restart, until the new process has registered, and
    /// consensus logs the error. Only a claim can tell a copy apart, and it logs its own warning.
    pub(crate) fn check_start(&self, member: NodeId, mark: Option<u64>) -> Result<(), String> {
        match self.latest_start(member) {
            Some((latest, _)) if Some(latest.mark) != mark => Err(format!(
                "this start of node {member} is not confirmed, which is normal just after a restart"
            )),
            _ => Ok(()),
        }
    }

    /// Handles [`invite`] on the invited node.
    pub(crate) async fn serve_join(&self, from: NodeId, payload: &[u8]) -> Result<Bytes, String> {
        let (cluster_id, node): Invitation = codec::decode(payload, PEER_PAYLOAD_BYTES_MAX)?;
        let own = self.identity.lock().node;
        ensure!(node == own, "this is node {own}, not node {node}: correct the id or the address");

        self.adopt(cluster_id).await?;
        tracing::info!(from, cluster = %format!("{cluster_id:032x}"), "this node has joined the cluster");
        Ok(Bytes::new())
    }
}

/// Invites `member` to join the cluster. This is idempotent.
pub(super) async fn invite(
    peers: &Peers,
    cluster_id: ClusterId,
    member: &Member,
) -> Result<(), Error> {
    let payload = codec::encode::<Invitation>(&(cluster_id, member.node)).into();
    let response = peers
        .dial(member.node, &member.peer_addr)
        .call(CallKind::Join, payload, PEER_REQUEST_TIMEOUT)
        .await;

    response.map(drop).map_err(|err| new_member_error(member, &err))
}

/// Describes a failed call to a node that is about to become a member.
pub(super) fn new_member_error(member: &Member, err: &PeerError) -> Error {
    // A client port with TLS does not respond, because it is waiting for a handshake that never
    // comes.
    let advice = match err {
        PeerError::Timeout => ": check that this is the node's peer address (peer.listen)",
        _ => "",
    };
    Error::Refused(format!("node {} at {}: {err}{advice}", member.node, member.peer_addr))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::monotonic;

    #[tokio::test]
    async fn a_node_that_is_stopping_does_not_complain_about_its_disk() {
        let node = Node::in_memory().await;
        node.stop().await;
        let stored = node.inner.cluster.membership.retire("it was removed").await;
        assert_eq!(stored, Err("this node is stopping".to_owned()));
    }

    #[test]
    fn survivor_is_reported_while_it_keeps_calling() {
        let survivors = Survivors::default();
        assert_eq!(survivors.warning(1, monotonic(0)), None);

        survivors.record(3, 7, monotonic(1_000));
        let warning = survivors.warning(1, monotonic(2_000)).unwrap();
        assert!(warning.contains("node 3 still has the data of its former cluster"), "{warning}");
        assert_eq!(
            survivors.warning(1, monotonic(1_001) + SURVIVOR_TIMEOUT_MS),
            None,
            "it was stopped"
        );
    }
}
