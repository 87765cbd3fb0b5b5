//! Creates or restores a cluster, reports its status, and executes membership changes on the
//! leader.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use roost_core::batch;
use roost_core::codec;
use roost_core::limits::PEER_PAYLOAD_BYTES_MAX;
use roost_core::tree::Tree;
use roost_core::types::{
    CatchUp, ClusterId, ClusterMode, ClusterStatus, Error, FEATURE_LEVEL_MAX, Feature, Member,
    MemberStatus, NodeId, Op, Origin, SessionId, Txn, Zxid,
};

use super::addresses::{self, Addresses};
use super::own::invite;
use super::{catch_up, level, mode};
use crate::blocking;
use crate::node::health::links;
use crate::node::journal::sharing;
use crate::node::{Node, NodeCluster};
use crate::peer::CallKind;
use crate::raft::{MembershipChange, ReplicationReport};

/// The timeout for an invitation, or for a request that the leader can serve immediately.
pub(crate) const PEER_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for another member to report that its disk is empty.
const EMPTY_CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// The message for a node that has never belonged to a cluster.
const UNINITIALIZED: &str = "this node belongs to no cluster yet: run `roost init` to create one, `roost restore` to \
     create one from a backup, or `roost join` to join one";
/// The minimum time that a status request waits for the leader to prove that it can commit.
const CONFIRM_TIMEOUT_MIN: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The low 32 bits of the id of a cluster created by version 0.2.0 or later. Older ids end in
/// random bits. This tells every node which defaults apply, starting with the very first
/// transaction.
pub(super) const CLUSTER_ID_SUFFIX: u32 = 0x0200_c1d5;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum LeaderRequest {
    Members,
    AddLearner(Member),
    Promote(NodeId),
    Remove(NodeId),
    Transfer(NodeId),
    SetAddresses(Addresses),
}

/// The members after the request.
type LeaderResponse = Result<Vec<MemberStatus>, LeaderFailure>;

/// Why a [`LeaderRequest`] failed. Nodes send this to each other, so the order of the fields must
/// not change.
#[derive(Serialize, Deserialize)]
struct LeaderFailure {
    /// Whether to send the request again to the next leader.
    should_retry: bool,
    reason: String,
}

impl NodeCluster<'_> {
    /// Creates a cluster in protective mode with `members` as its voters, and returns its id. The
    /// list must include this node.
    ///
    /// Fails with `Refused` if a member is unreachable or already belongs to a cluster. Calling
    /// this again completes a partially created cluster.
    pub async fn init(self, members: Vec<Member>) -> Result<ClusterId, Error> {
        self.init_with_mode(members, ClusterMode::Protective).await
    }

    /// Like [`Self::init`], for a cluster in `mode`. Strict mode is refused if a member runs a
    /// version that has no modes.
    pub async fn init_with_mode(
        self,
        members: Vec<Member>,
        mode: ClusterMode,
    ) -> Result<ClusterId, Error> {
        let node = self.node.clone();
        // Erasing the type keeps the callers' futures within the compiler's recursion limit.
        let creating: BoxFuture<'static, _> =
            Box::pin(async move { node.cluster().create_cluster(members, mode).await });
        self.node.run_detached(creating).await?
    }

    async fn create_cluster(
        self,
        members: Vec<Member>,
        mode: ClusterMode,
    ) -> Result<ClusterId, Error> {
        if let Some(warning) = self.node.inner.cluster.membership.survivors_warning() {
            return Err(Error::Refused(warning));
        }

        let cluster_id = self.enroll_members(&members, CLUSTER_ID_SUFFIX, Some(mode)).await?;
        let members = members.into_iter().map(|member| (member.node, member)).collect();
        self.node.inner.consensus.initialize(members).await?;
        Ok(cluster_id)
    }

    /// Assigns a new cluster id that ends in `id_suffix` to all `members`, none of which may have
    /// any state yet. `mode` is `None` for a cluster that gets its mode from a backup.
    async fn enroll_members(
        self,
        members: &[Member],
        id_suffix: u32,
        mode: Option<ClusterMode>,
    ) -> Result<ClusterId, Error> {
        check_members(members)?;
        if !members.iter().any(|member| member.node == self.node.id()) {
            return Err(Error::Refused(format!(
                "this is node {}, which must be one of the members: add it to the list",
                self.node.id()
            )));
        }
        if self.node.inner.consensus.is_initialized().await? {
            return Err(Error::Refused(
                "this node already belongs to a running cluster: run `roost join` on the new \
                 nodes instead"
                    .into(),
            ));
        }
        if let Some(weakness) = self.node.inner.cluster.membership.secret().weakness() {
            return Err(Error::Refused(format!(
                "cluster.{weakness}: replace it with the output of `openssl rand -hex 32` in \
                     the configuration of every node, restart the nodes, and retry"
            )));
        }

        let member_addrs: Vec<_> = members.iter().flat_map(addresses::member_addresses).collect();
        let probed =
            addresses::probe_addresses(self.node, self.node.cluster_id(), &member_addrs).await;
        probed.map_err(Error::Refused)?;

        let initial_mode = match mode {
            Some(mode) => self.negotiate_mode(members, mode).await?,
            None => None,
        };

        // The id is random, except for `id_suffix` and the marker of the mode.
        let generate_id = || {
            let id = self.random_cluster_id(id_suffix);
            initial_mode.map_or(id, |initial| mode::mark_id(id, initial))
        };

        // Reuse the id from an earlier attempt that did not finish.
        let cluster_id = self.node.cluster_id().unwrap_or_else(generate_id);
        let earlier_mode = mode::initial_mode(cluster_id).unwrap_or_default();
        if mode.is_some_and(|mode| mode != earlier_mode) {
            return Err(Error::Refused(format!(
                "an earlier attempt has begun to create this cluster in {earlier_mode} mode: \
                 complete it in that mode, and then change the mode with `roost mode`"
            )));
        }
        self.node.inner.cluster.membership.adopt(cluster_id).await.map_err(Error::Refused)?;

        for member in members.iter().filter(|member| member.node != self.node.id()) {
            invite(&self.node.inner.peers, cluster_id, member).await?;
        }
        Ok(cluster_id)
    }

    /// Returns a random cluster id that ends in `suffix`.
    pub(super) fn random_cluster_id(self, suffix: u32) -> ClusterId {
        let random =
            ClusterId::from(self.node.random()) << 64 | ClusterId::from(self.node.random());
        random >> u32::BITS << u32::BITS | ClusterId::from(suffix)
    }

    /// Returns the mode that the first transaction of a new cluster sets. Returns `None` if one of
    /// the `members` has no modes, in which case the cluster starts like one of that version.
    async fn negotiate_mode(
        self,
        members: &[Member],
        mode: ClusterMode,
    ) -> Result<Option<ClusterMode>, Error> {
        for member in members.iter().filter(|member| member.node != self.node.id()) {
            if level::supported_level(self.node, member).await? >= Feature::Modes.level() {
                continue;
            }
            if mode.is_strict() {
                return Err(Error::Refused(format!(
                    "strict mode requires roost 0.7.0 on every member: node {} at {} runs an \
                     older version",
                    member.node, member.peer_addr
                )));
            }
            return Ok(None);
        }
        Ok(Some(mode))
    }

    /// Creates a cluster with `members` as its voters from `tree`, a backup of the cluster
    /// `before`. The list must include this node.
    ///
    /// Returns the id of the new cluster once the state is durable on this node, from where it
    /// replicates to the others. Fails like [`Self::init`], and with `Refused` if a node's version
    /// cannot read the state.
    pub async fn restore(
        self,
        tree: Tree,
        before: Option<ClusterId>,
        members: Vec<Member>,
    ) -> Result<ClusterId, Error> {
        self.restore_with_bump(tree, before, members, None).await
    }

    /// Like [`Self::restore`], with a [chosen jump](Tree::restored_with_bump) of the zxid.
    pub async fn restore_with_bump(
        self,
        tree: Tree,
        before: Option<ClusterId>,
        members: Vec<Member>,
        bump_zxid: Option<u64>,
    ) -> Result<ClusterId, Error> {
        let node = self.node.clone();
        let restoring = async move {
            node.cluster().create_cluster_from_backup(tree, before, members, bump_zxid).await
        };
        self.node.run_detached(restoring).await?
    }

    async fn create_cluster_from_backup(
        self,
        tree: Tree,
        before: Option<ClusterId>,
        members: Vec<Member>,
        bump_zxid: Option<u64>,
    ) -> Result<ClusterId, Error> {
        for member in members.iter().filter(|member| member.node != self.node.id()) {
            // Older versions do not support restored sessions that wait for their clients.
            level::check_supports_level(self.node, member, FEATURE_LEVEL_MAX)
                .await
                .map_err(Error::Refused)?;
        }

        // Two different initial states would diverge forever, so only one node may restore, and
        // only one restore may run at a time.
        let mut was_attempted = self.node.inner.cluster.restoring.try_lock().map_err(|_| {
            Error::Refused(
                "this node is restoring another backup: wait for that restore to finish".to_owned(),
            )
        })?;
        if self.node.cluster_id().is_some() && !*was_attempted {
            let reason = "another node has invited this node to a cluster that has not started yet: \
                          rerun the command on that node, or empty the data directories of all \
                          nodes and restart them";
            return Err(Error::Refused(reason.to_owned()));
        }
        *was_attempted = true;

        let cluster_id = self.enroll_members(&members, id_suffix_after(before), None).await?;
        let zxid = self.install_restored_state(tree, members, bump_zxid).await?;
        tracing::info!(%zxid, cluster = %format!("{cluster_id:032x}"), "creating a new cluster from a backup");
        Ok(cluster_id)
    }

    /// Stores `tree` as the first state of a cluster of `members`, and returns its new zxid.
    pub(super) async fn install_restored_state(
        self,
        tree: Tree,
        members: Vec<Member>,
        bump_zxid: Option<u64>,
    ) -> Result<Zxid, Error> {
        let now_us = self.node.inner.applier.clock.wall_ms().saturating_mul(1_000);
        let node = self.node.clone();
        let restored = blocking::run(move || {
            tree.restored_with_bump(now_us, bump_zxid, || node.random_bytes())
        });
        let tree = restored.await.map_err(|reason| Error::Io(reason.to_string()))?;
        let zxid = tree.zxid();

        let members = members.into_iter().map(|member| (member.node, member)).collect();
        let storing =
            self.node.inner.consensus.bootstrap_from(&self.node.inner.snapshots, tree, members);
        storing.await.map_err(|reason| {
            Error::Io(format!(
                "cannot store the restored state (check node.data_dir on node {}, then \
                     retry): {reason}",
                self.node.id()
            ))
        })?;

        if self.node.local().zxid() < zxid {
            let reason = "the cluster has since started with a different state";
            return Err(Error::Refused(reason.to_owned()));
        }
        Ok(zxid)
    }

    /// Returns the cluster status, including the leader's view of each member if the leader
    /// responds.
    pub async fn status(self) -> Result<ClusterStatus, Error> {
        let mut status = self.node.inner.consensus.status();
        let members_request =
            self.request_from_leader(&LeaderRequest::Members, PEER_REQUEST_TIMEOUT);
        let (members, programs, replication) = futures::join!(
            members_request,
            self.member_versions(),
            self.fetch_replication_report()
        );

        status.obstacle = self.write_obstacle(members.as_deref(), replication).await;
        if let Ok(members) = members {
            status.members = members;
        }
        Ok(self.with_local_state(ClusterStatus { programs, ..status }))
    }

    /// Returns the status as this node knows it, without waiting. Other nodes may already know that
    /// the leader is gone.
    pub fn known_status(self) -> ClusterStatus {
        let obstacle = self.node.check_ready().err().map(|err| self.node.describe_unready(err));
        let status = self.local_status();
        self.with_local_state(ClusterStatus { obstacle, ..status })
    }

    /// Fills in the fields of `status` that come from the local state.
    fn with_local_state(self, status: ClusterStatus) -> ClusterStatus {
        let tree = self.node.local();
        ClusterStatus {
            cluster_id: self.node.cluster_id(),
            // The index reported by consensus can lag behind the tree that is described here.
            applied: self.node.applied(),
            feature_level: tree.feature_level(),
            zxid: tree.zxid(),
            digest: tree.digest(),
            ..status
        }
    }

    /// Returns why writes through this node would fail, if they would: no quorum confirms the
    /// leader, the quorum needs a member that is catching up, or this node is missing entries of
    /// the leader's log.
    async fn write_obstacle(
        self,
        members: Result<&[MemberStatus], &Error>,
        mut replication: ReplicationReport,
    ) -> Option<String> {
        if self.node.cluster_id().is_none() {
            let warning = || self.node.inner.cluster.membership.survivors_warning();
            return Some(self.join_obstacle().or_else(warning).unwrap_or(UNINITIALIZED.into()));
        }
        if let Some(stuck) = self.node.inner.watchdog.stuck_work() {
            let has_withdrawn = self.node.withdrawn_stage().is_some();
            let others = if has_withdrawn { ". Its clients are sent to healthy nodes" } else { "" };
            return Some(format!("node {}, which was asked, is {stuck}{others}", self.node.id()));
        }
        let Some(leader) = self.node.leadership().leader else {
            return Some("there is no leader".to_owned() + &self.empty_members_advice().await);
        };

        let voters = self.node.consensus().voters();
        if let Ok(members) = members
            && self.node.check_ready().is_ok()
        {
            if self.confirm_commits(members).await.is_some() {
                return catch_up::describe_wait(&replication, &voters, false);
            }

            // The report is from before the wait, when a member that had just died still counted.
            replication = self.fetch_replication_report().await;
        }

        if let Some(wait) = catch_up::describe_wait(&replication, &voters, true) {
            return Some(wait);
        }
        if let Some(own) = replication.catching_up.iter().find(|it| it.node == self.node.id()) {
            return Some(CatchUp::describe_wait(&[own]));
        }

        if self.only_hears_leader() {
            return Some(format!(
                "this node hears from the leader, node {leader}, but cannot reach it: `roost \
                 doctor` shows the broken link"
            ));
        }

        let empty = self.empty_members_advice().await;
        Some(format!("the last leader, node {leader}, cannot reach a quorum{empty}"))
    }

    /// Confirms that everything the leader has replicated to `members` gets committed, and is
    /// applied on this node.
    async fn confirm_commits(self, members: &[MemberStatus]) -> Option<()> {
        let last_matched = members.iter().filter_map(|status| status.matched).max();
        let barrier = &self.node.inner.barrier;

        // On a follower, each step takes up to two round trips. It has a timeout of its own, so
        // that a slow cluster is not mistaken for one that has stopped.
        let limit = CONFIRM_TIMEOUT_MIN.max(self.node.consensus().lease() * 3 / 2);
        let mut index = timeout(limit, barrier.read_index()).await.ok()?.ok()?;
        let committing = async {
            while Some(index) < last_matched {
                tokio::time::sleep(POLL_INTERVAL).await;
                index = barrier.read_index().await.ok()?;
            }
            Some(())
        };
        timeout(limit, committing).await.ok()??;

        // A new leader may return an index that is not committed yet.
        timeout(limit, self.node.inner.applier.wait_until_applied(index)).await.ok()?.ok()
    }

    /// Returns a suffix for a status message that names the members with empty disks and says what
    /// to do. The string is empty if there are none.
    async fn empty_members_advice(self) -> String {
        if self.is_automatic() {
            return self.join_obstacle().map(|reason| format!("; {reason}")).unwrap_or_default();
        }

        let members = self.local_status().members.into_iter().map(|status| status.member.node);
        let others = members.filter(|id| *id != self.node.id());
        let queries = join_all(others.map(async |id| {
            let response = self
                .node
                .inner
                .peers
                .call(id, CallKind::Standing, Bytes::new(), EMPTY_CHECK_TIMEOUT)
                .await;
            let is_empty = response.is_err_and(|err| err.is_no_cluster());
            is_empty.then(|| format!("node {id}"))
        }));

        let empty: Vec<String> = queries.await.into_iter().flatten().collect();
        if empty.is_empty() {
            String::new()
        } else {
            format!(
                ". These members are running with empty disks: {}. This node still has the \
                     data, so do not run `roost init` anywhere. If a majority of the disks were \
                     lost, stop this node, save its data with `roost backup --offline DATA_DIR \
                     FILE`, and create a new cluster with `roost restore FILE` (docs/operations/BACKUP.md)",
                empty.join(", ")
            )
        }
    }

    /// Returns the status without contacting other nodes. See
    /// [`Consensus::status`](crate::raft::Consensus::status) for what it omits.
    pub fn local_status(self) -> ClusterStatus {
        self.node.inner.consensus.status()
    }

    /// Sends `request` to the leader, or handles it locally if this node is the leader.
    pub(super) async fn request_from_leader(
        self,
        request: &LeaderRequest,
        timeout: Duration,
    ) -> Result<Vec<MemberStatus>, Error> {
        if self.node.cluster_id().is_none() {
            return Err(Error::NotInitialized);
        }
        let leader = self.node.leadership().leader.ok_or(Error::NoLeader)?;

        let response: LeaderResponse = if leader == self.node.id() {
            execute_request(self.node, request).await
        } else {
            let result =
                self.node.inner.peers.query(leader, CallKind::Status, request, timeout).await;
            result.map_err(|err| Error::Io(format!("the leader, node {leader}: {err}")))?
        };
        response.map_err(
            |LeaderFailure { should_retry, reason }| {
                if should_retry { Error::NoLeader } else { Error::Refused(reason) }
            },
        )
    }

    /// Returns whether this node is a voter, or `None` if it is not a member of any cluster.
    pub fn is_voter(self) -> Option<bool> {
        let members = self.local_status().members;
        members.iter().find(|status| status.member.node == self.node.id()).map(|own| own.voter)
    }

    /// Transfers leadership to another node if this node is the leader. Waits for at most one
    /// election timeout.
    pub async fn hand_over(self) {
        self.node.inner.consensus.hand_over().await;
    }
}

/// Returns the suffix for the id of a cluster that replaces the cluster `before`. The old suffix is
/// kept, because it selects the defaults that the clients are used to.
pub(super) fn id_suffix_after(before: Option<ClusterId>) -> u32 {
    before.map_or(CLUSTER_ID_SUFFIX, |id| id as u32)
}

/// Handles a `LeaderRequest` from another node. A change runs to completion even if the caller
/// disconnects.
pub(crate) async fn serve(node: &Node, payload: &[u8]) -> Result<Bytes, String> {
    let request: LeaderRequest = codec::decode(payload, PEER_PAYLOAD_BYTES_MAX)?;
    let leader = node.clone();
    let response = match request {
        LeaderRequest::Members => execute_request(node, &request).await,
        change => {
            let changing = async move { execute_request(&leader, &change).await };
            node.run_detached(changing).await.map_err(|err| err.to_string())?
        }
    };
    Ok(codec::encode(&response).into())
}

async fn execute_request(node: &Node, request: &LeaderRequest) -> LeaderResponse {
    let result = match request {
        LeaderRequest::Members if node.is_leading() => Ok(()),
        LeaderRequest::Members => Err(Error::NoLeader),
        LeaderRequest::AddLearner(member) => add_learner(node, member).await,
        LeaderRequest::Promote(id) => {
            node.inner.consensus.change(&MembershipChange::Promote(*id)).await
        }
        LeaderRequest::Remove(id) => remove(node, *id).await,
        LeaderRequest::Transfer(id) => node.inner.consensus.transfer(*id).await,
        LeaderRequest::SetAddresses(update) => addresses::change(node, update).await,
    };

    match result {
        Ok(()) => Ok(node.inner.consensus.status().members),
        Err(err) => {
            Err(LeaderFailure { should_retry: err == Error::NoLeader, reason: err.to_string() })
        }
    }
}

async fn add_learner(node: &Node, member: &Member) -> Result<(), Error> {
    // An existing member has been invited already. Inviting it again could let a different node
    // take its place.
    let _level_guard;
    if node.inner.consensus.member(member.node).is_none() {
        if node.local().origin_last(member.node).is_some() {
            // The node's disk may have been wiped. It would then have forgotten its votes, and its
            // writes would be mistaken for duplicates.
            return Err(Error::Refused(format!(
                "node id {} was used in this cluster before: choose another node.id",
                member.node
            )));
        }

        let cluster_id = node.cluster_id().ok_or(Error::NoLeader)?;
        _level_guard = level::admit(node, member).await?;
        addresses::check_new(node, member).await.map_err(Error::Refused)?;
        invite(&node.inner.peers, cluster_id, member).await?;
    }

    node.inner.consensus.change(&MembershipChange::AddLearner(member.clone())).await
}

pub(super) async fn remove(node: &Node, id: NodeId) -> Result<(), Error> {
    let change = MembershipChange::Remove(id);
    // Check first, so that a rejected change does not mark the member's id as used.
    node.inner.consensus.check(&change).await?;
    links::check_not_needed_as_relay(node, id)?;
    sharing::progress::wait_before_removal(node, id).await;

    // The change needs a quorum that has stored this entry, which rules out a disk that hangs.
    mark_id_used(node, id).await?;
    node.inner.consensus.change(&change).await
}

/// Permanently marks `id` as used in the replicated state, as any write through that node would.
///
/// This proposes a no-op transaction with the node as its origin. The transaction uses incarnation
/// 0, which precedes the node's first start, so it cannot collide with real ones. If the id is
/// marked already, the tree ignores it as a duplicate.
pub(super) async fn mark_id_used(node: &Node, id: NodeId) -> Result<(), Error> {
    let txn = Txn {
        origin: Origin { node: id, incarnation: 0, seq: 1 },
        ..Txn::new(SessionId::NONE, Vec::new(), Op::NOOP)
    };
    let time = node.batch_time();
    let batch = batch::encode(time, &[batch::encode_txn(&txn).into()]);
    node.inner.consensus.propose(batch).await.await
}

/// Checks that the members have valid and distinct ids and addresses.
pub(super) fn check_members(members: &[Member]) -> Result<(), Error> {
    let reject = |reason: String| Err(Error::Refused(reason));
    let mut seen = BTreeSet::new();
    for member in members {
        if !(1..=255).contains(&member.node) {
            return reject(format!(
                "node id {} is out of range: it must be between 1 and 255",
                member.node
            ));
        }
        if !seen.insert(member.node) {
            return reject(format!("node {} is listed twice", member.node));
        }
    }

    let member_addrs: Vec<_> = members.iter().flat_map(addresses::member_addresses).collect();
    addresses::validate_addresses(&member_addrs, &[]).map_err(Error::Refused)
}

#[cfg(test)]
mod tests {
    use roost_net::testing::PollDeadline;

    use super::*;
    use crate::peer::MemoryLinks;

    #[tokio::test]
    async fn restore_replicates_the_state_and_keeps_the_id_suffix() {
        let links = MemoryLinks::default();
        let nodes = [Node::lone_at(&links, 1).await, Node::lone_at(&links, 2).await];
        let members = || {
            let member = |node: NodeId| {
                let peer_addr = format!("{node}:1");
                let http_addr = format!("{node}:2");
                Member { node, peer_addr, http_addr, zk_addr: None }
            };
            vec![member(1), member(2)]
        };
        let filter = || {
            let path = roost_core::types::ZnodePath::root();
            vec![roost_core::watch::Filter { path, kind: roost_core::watch::WatchKind::Subtree }]
        };
        assert!(nodes[1].subscribe(filter(), None, 0).is_err(), "the node has no state to serve");

        // The backup comes from a cluster that an older version created.
        let before = 0x1234_5678_9abc_def0_u128 << 64 | 0x77;
        let id = nodes[0].cluster().restore(Tree::new(), Some(before), members()).await.unwrap();
        assert!(id != before && id as u32 == 0x77, "{id:x}");

        let zxid = nodes[0].local().zxid();
        assert!(zxid.0 >= 1_700_000_000_000_000, "{zxid}");
        let deadline = PollDeadline::start();
        while nodes[1].local().zxid() < zxid {
            deadline.check();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(nodes.each_ref().map(Node::cluster_id), [Some(id); 2]);
        assert!(nodes[1].subscribe(filter(), None, 0).is_ok());

        // Neither node accepts a second restore.
        let invited = nodes[1].cluster().restore(Tree::new(), None, members()).await;
        assert!(matches!(invited, Err(Error::Refused(_))), "{invited:?}");
        let again = nodes[0].cluster().restore(Tree::new(), None, members()).await;
        assert!(matches!(again, Err(Error::Refused(why)) if why.contains("running cluster")));

        for node in nodes {
            node.stop().await;
        }
    }
}
