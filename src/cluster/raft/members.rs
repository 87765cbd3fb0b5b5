//! Membership queries, membership changes and leadership transfers.
//!
//! A change to the voter set is committed by a quorum of the new voters. openraft cannot roll back
//! a change that fails to reach this quorum, so the cluster would reject writes until enough nodes
//! came back. Three rules prevent that:
//!
//! - A change is only proposed if a quorum of both the current and the future voters has just
//!   responded to this leader and has its entire log.
//! - Each log entry adds or removes a single voter. Every quorum before the change overlaps every
//!   quorum after it, so there is no joint configuration for the cluster to get stuck in. See
//!   section 4.1 of the Raft thesis. The only exception is [`Consensus::promote_together`].
//! - A node only becomes a voter, or the leader, once it has caught up. Until then it could not
//!   acknowledge anything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::entry::EntryPayload;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, Membership, Precondition, RaftMetrics, ServerState};

use roost_core::types::{Error, Member, NodeId};

use super::consensus::{Consensus, from_raft_error, is_established_leader};
use super::roster::{MembershipChange, Roster, describe_pending_change, quorum_error};
use super::snapshot::NO_NODE;
use super::typ::{LogId, TypeConfig, Vote};
use super::wire::VoteMessage;

/// How long a node that is catching up may be unresponsive before it counts as down. It may be busy
/// installing a large snapshot.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one round of catching up may take, unless the node is gaining. A node whose disk hangs
/// keeps responding.
const CATCH_UP_ROUND_TIMEOUT_MS: u64 = 120_000;
/// The maximum number of catch-up rounds for a new voter. See section 4.2.1 of the Raft thesis.
const CATCH_UP_ROUNDS_MAX: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(200);

type Metrics = RaftMetrics<TypeConfig>;

/// Returns whether `node` responded to the leader between the metrics `before` and `now`.
fn has_responded(before: &Metrics, now: &Metrics, node: NodeId) -> bool {
    let last_ack = |metrics: &Metrics| metrics.heartbeat.as_ref()?.get(&node).copied()?;
    node == now.id || last_ack(now).is_some() && last_ack(now) != last_ack(before)
}

/// Returns whether `node` has now replicated everything that was in the leader's log at `before`.
fn has_caught_up(before: &Metrics, now: &Metrics, node: NodeId) -> bool {
    let matched =
        |metrics: &Metrics| metrics.replication.as_ref()?.get(&node)?.as_ref().map(|id| id.index);
    node == now.id || matched(now) >= before.last_log_index
}

/// Returns whether a membership change only failed because it raced with another change, so that it
/// can be retried.
fn is_conflict(err: &RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> bool {
    let RaftError::APIError(err) = err else { return false };
    matches!(
        err,
        ClientWriteError::PreconditionFailed(_)
            | ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_)
                    | ChangeMembershipError::UncommittedLeaderLog(_)
            )
    )
}

impl Consensus {
    /// Changes the membership if this node is the leader. Returns once the change is committed and
    /// any new node has caught up.
    ///
    /// If the change removes this node, it transfers leadership instead and returns `NoLeader`, so
    /// that the caller retries on the new leader.
    pub async fn change(&self, change: &MembershipChange) -> Result<(), Error> {
        self.commit_change(change).await?;
        match change {
            MembershipChange::AddLearner(member) => self.catch_up(member.node).await,
            _ => Ok(()),
        }
    }

    /// Like [`Consensus::change`], but does not wait for a new learner to catch up.
    pub(crate) async fn commit_change(&self, change: &MembershipChange) -> Result<(), Error> {
        loop {
            let (current, log_id) = self.wait_for_stable_membership().await?;
            let next = current.with_change(change).map_err(Error::Refused)?;

            // Wait even if the node is a voter already, in which case `next` is `None`.
            if let MembershipChange::Promote(node) = change {
                self.catch_up(*node).await?;
            }
            let Some(next) = next else { break };

            let unresponsive = self.confirm_quorum(&current, &next).await?;
            if *change == MembershipChange::Remove(self.id()) {
                return Err(self.hand_over_before_removal(&next, &unresponsive).await);
            }

            // The precondition fails if another change got in first. Start over in that case.
            let membership = Membership::new(vec![next.voters], next.members)
                .map_err(|err| Error::Refused(err.to_string()))?;
            let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: log_id };
            let appending =
                self.raft.append_membership(membership, EntryPayload::Blank, [unchanged]);
            match Box::pin(appending).await {
                Ok(_) => break,
                Err(err) if is_conflict(&err) => {}
                Err(err) => return Err(from_raft_error(&err)),
            }
        }
        Ok(())
    }

    /// Promotes `learners` in one change, through a joint configuration, once they have caught up.
    /// This is how a single voter grows without ever depending on one new node.
    pub(crate) async fn promote_together(&self, learners: &[NodeId]) -> Result<(), Error> {
        self.wait_for_stable_membership().await?;
        for learner in learners {
            self.catch_up(*learner).await?;
        }

        let change = ChangeMembers::AddVoterIds(learners.iter().copied().collect());
        let changed = Box::pin(self.raft.change_membership(change, true)).await;
        changed.map(drop).map_err(|err| from_raft_error(&err))
    }

    /// Checks whether [`Consensus::change`] would succeed, without changing anything.
    pub async fn check(&self, change: &MembershipChange) -> Result<(), Error> {
        let (current, _) = self.wait_for_stable_membership().await?;
        match current.with_change(change).map_err(Error::Refused)? {
            Some(next) => self.confirm_quorum(&current, &next).await.map(drop),
            None => Ok(()),
        }
    }

    /// Transfers leadership to the voter `node` and waits until it is the leader. An error message
    /// names the current leader.
    ///
    /// openraft rejects writes during a transfer, so one is only started if `node` is able to take
    /// over.
    pub async fn transfer(&self, node: NodeId) -> Result<(), Error> {
        let mut leadership = self.leadership();
        let before = *leadership.borrow();
        if before.leader != Some(self.id()) {
            return Err(Error::NoLeader);
        }
        if node == self.id() {
            return Ok(());
        }

        let reject = |reason: &str| {
            let message = format!("node {node} {reason}: node {} is still the leader", self.id());
            Err(Error::Refused(message))
        };
        if !self.raft.voter_ids().any(|voter| voter == node) {
            return reject("is not a voter of this cluster");
        }

        // Wait until the node is responsive and has the entire log.
        let start = self.metrics();
        let mut has_responded_yet = false;
        let ready = self.wait_for_metrics(self.voter_timeout(), |now| {
            has_responded_yet = has_responded(&start, now, node);
            (has_responded_yet && has_caught_up(&start, now, node)).then_some(())
        });
        if ready.await?.is_none() {
            return reject(if has_responded_yet {
                "has not caught up with the log yet"
            } else {
                "is not responding"
            });
        }

        let electing = async {
            loop {
                // The node ignores the request until it has the last writes, so keep repeating it.
                // If the node fails now, the others elect a different leader.
                self.raft.trigger().transfer_leader(node).await.map_err(|_| Error::Stopping)?;
                let elected =
                    leadership.wait_for(|now| now.term > before.term && now.leader.is_some());
                if let Ok(elected) = tokio::time::timeout(RETRY_DELAY / 4, elected).await {
                    return elected.map_err(|_| Error::Stopping);
                }
            }
        };

        let elected = tokio::time::timeout(self.voter_timeout() * 4, electing).await;
        let leader = self.current_leadership().leader;
        match (elected, leader) {
            (Ok(Err(err)), _) => Err(err),
            (Ok(Ok(())), Some(leader)) if leader == node => Ok(()),
            (Ok(Ok(())), Some(leader)) => {
                let message = format!("node {node} did not become the leader: node {leader} did");
                Err(Error::Refused(message))
            }
            _ => Err(Error::Refused(format!(
                "node {node} did not become the leader, and no other node has yet: see `roost status`"
            ))),
        }
    }

    /// Completes joint configurations that earlier leaders left behind, whenever this node is the
    /// leader. Runs until Raft stops.
    pub async fn finish_changes(self) {
        let mut metrics = self.raft.server_metrics();
        loop {
            let is_stuck_in_joint = {
                let now = metrics.borrow_and_update();
                now.state == ServerState::Leader
                    && now.membership_config.get_joint_config().len() > 1
                    && now.membership_config == now.committed_membership_config
            };
            if !is_stuck_in_joint {
                match metrics.changed().await {
                    Ok(()) => continue,
                    Err(_) => return,
                }
            }

            // An empty change makes openraft leave the joint configuration.
            let no_change = ChangeMembers::AddVoterIds(BTreeSet::new());
            match self.raft.change_membership(no_change, false).await {
                Ok(_) => tracing::info!("finished an interrupted membership change"),
                Err(RaftError::Fatal(_)) => return,
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Sets whether this node may campaign.
    pub fn set_may_campaign(&self, allowed: bool) {
        self.leader_watch.may_campaign.store(allowed, Ordering::Relaxed);
        self.raft.runtime_config().elect(allowed);
    }

    /// Returns this node's current term.
    pub fn term(&self) -> u64 {
        self.raft.server_metrics().borrow_watched().vote.leader_id.term
    }

    /// Returns the term of the last entry in this node's log.
    pub(crate) fn last_log_term(&self) -> Option<u64> {
        let last = self.raft.data_metrics().borrow_watched().last_log;
        last.map(|id| id.committed_leader_id().term)
    }

    /// Prevents this node from voting in any term up to and including `term`, because an earlier
    /// incarnation may already have voted in them. The node still follows the leaders of those
    /// terms. Returns once this is durable.
    ///
    /// Fails if the node has accepted another vote or leader in the meantime. The call can then be
    /// repeated.
    pub async fn abstain(&self, term: u64) -> Result<(), Error> {
        if term <= self.term() {
            return Ok(());
        }

        // Vote for a nonexistent node whose log is longer than any other. A follower renews its
        // leader's lease when it starts, and only a transfer overrides that lease.
        let last_log_id = Some(LogId::new_term_index(term, u64::MAX));
        let vote = Vote::new(term, NO_NODE);
        let message = VoteMessage { vote, last_log_id, is_transfer: true };
        let response = self.handle_vote(message).await.map_err(|_| Error::Stopping)?;

        if !response.vote_granted {
            let reason = format!("cannot abstain from term {term}: this node's vote has changed");
            return Err(Error::Refused(reason));
        }
        Ok(())
    }

    /// Returns the log index of the last membership that this node knows to be committed, and
    /// whether `node` is a member. A node that is being added or removed counts as a member.
    pub fn membership_of(&self, node: NodeId) -> (Option<u64>, bool) {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let committed = &metrics.committed_membership_config;
        let effective = &metrics.membership_config;
        let is_member =
            [committed, effective].iter().any(|config| config.get_node(&node).is_some());
        (committed.log_id().map(|id| id.index), is_member)
    }

    /// Returns the highest committed index that each member has on disk, as far as this leader
    /// knows. Empty if this node is not the leader.
    ///
    /// Uncommitted entries do not count, because a later leader may truncate them.
    pub fn durable_indexes(&self) -> Vec<(NodeId, u64)> {
        let metrics = self.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let (Some(committed), Some(replication)) = (&metrics.local_committed, &metrics.replication)
        else {
            return Vec::new();
        };

        let own_id = *self.raft.node_id();
        // Use the leader's flushed index, because it can commit an entry before its own disk has
        // it.
        let own = self.raft.watch_log_progress().get().and_then(|progress| progress.last_log_id);
        let others = replication.iter().filter(|(node, _)| **node != own_id);
        let matched = others.map(|(node, matched)| (*node, *matched)).chain([(own_id, own)]);
        matched.filter_map(|(node, id)| Some((node, id?.index.min(committed.index)))).collect()
    }

    /// Returns the log index of the latest membership in this node's log, committed or not, and
    /// whether it includes this node.
    pub fn own_membership(&self) -> (Option<u64>, bool) {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let last = &metrics.membership_config;
        (last.log_id().map(|id| id.index), last.get_node(self.raft.node_id()).is_some())
    }

    /// Updates a member's addresses, once the previous change is complete and a quorum responds.
    pub async fn set_addresses(&self, member: Member) -> Result<(), Error> {
        let (current, _) = self.wait_for_stable_membership().await?;
        self.confirm_quorum(&current, &current).await?;

        // openraft rejects the change until a new leader has committed its first entry.
        let is_established = |now: &Metrics| is_established_leader(now).then_some(());
        self.wait_for_metrics(self.voter_timeout(), is_established).await?;

        let change = ChangeMembers::SetNodes(BTreeMap::from([(member.node, member)]));
        Box::pin(self.raft.change_membership(change, true))
            .await
            .map(drop)
            .map_err(|err| from_raft_error(&err))
    }

    fn id(&self) -> NodeId {
        *self.raft.node_id()
    }

    fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Returns how long a voter may take to respond before it counts as down.
    fn voter_timeout(&self) -> Duration {
        self.leader_watch.lease * 3
    }

    /// Waits until `check` returns `Some` for the leader's metrics. Returns `None` if `limit`
    /// elapses first, and fails if this node is not the leader.
    async fn wait_for_metrics<T>(
        &self,
        limit: Duration,
        mut check: impl FnMut(&Metrics) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let mut metrics = self.raft.metrics();
        let waiting = async {
            loop {
                let found = {
                    let now = metrics.borrow_and_update();
                    if now.state != ServerState::Leader {
                        return Err(Error::NoLeader);
                    }
                    check(&now)
                };
                match found {
                    Some(found) => return Ok(found),
                    None => metrics.changed().await.map_err(|_| Error::Stopping)?,
                }
            }
        };

        tokio::time::timeout(limit, waiting).await.ok().transpose()
    }

    /// Waits until the previous membership change is complete. Returns the membership and its log
    /// id.
    pub(super) async fn wait_for_stable_membership(
        &self,
    ) -> Result<(Roster, Option<LogId>), Error> {
        let settled = self.wait_for_metrics(self.voter_timeout(), |now| {
            let effective = &now.membership_config;
            let committed = &now.committed_membership_config;
            let is_settled = describe_pending_change(effective, committed).is_none();
            is_settled.then(|| (Roster::from_stored(effective), *effective.log_id()))
        });

        settled.await?.ok_or_else(|| {
            let now = self.metrics();
            let description =
                describe_pending_change(&now.membership_config, &now.committed_membership_config);
            let description = description.unwrap_or_else(|| "the membership is changing".into());
            Error::Refused(format!(
                "an earlier membership change is still in progress: {description}"
            ))
        })
    }

    /// Waits until the responsive, caught-up voters form a quorum in both `current` and `next`.
    /// Returns the remaining voters.
    pub(super) async fn confirm_quorum(
        &self,
        current: &Roster,
        next: &Roster,
    ) -> Result<BTreeSet<NodeId>, Error> {
        let start = self.metrics();
        let voters: BTreeSet<NodeId> = current.voters.union(&next.voters).copied().collect();
        let mut unresponsive = voters.clone();

        let waiting = self.wait_for_metrics(self.voter_timeout(), |now| {
            let is_ready = |node: &NodeId| {
                has_responded(&start, now, *node) && has_caught_up(&start, now, *node)
            };
            unresponsive = voters.iter().copied().filter(|node| !is_ready(node)).collect();
            quorum_error(current, next, &unresponsive).is_none().then_some(())
        });
        waiting.await?;

        match quorum_error(current, next, &unresponsive) {
            Some(reason) => Err(Error::Refused(reason)),
            None => Ok(unresponsive),
        }
    }

    /// Waits for up to `limit` until `nodes` have stored all that is in the log now. Returns those
    /// that have not.
    pub(crate) async fn wait_for_replication(
        &self,
        mut nodes: BTreeSet<NodeId>,
        limit: Duration,
    ) -> Result<BTreeSet<NodeId>, Error> {
        let start = self.metrics();
        let waiting = self.wait_for_metrics(limit, |now| {
            nodes.retain(|node| !has_caught_up(&start, now, *node));
            nodes.is_empty().then_some(())
        });
        waiting.await?;
        Ok(nodes)
    }

    /// Waits until `node` has caught up.
    ///
    /// Each round waits until the node has the log as of the start of that round. The node has
    /// caught up once a round takes less than the minimum election timeout.
    async fn catch_up(&self, node: NodeId) -> Result<(), Error> {
        for _ in 0..CATCH_UP_ROUNDS_MAX {
            let start = self.metrics();
            let start_ms = self.clock.now_ms();

            // Wait for one response at a time, so that the timeout only applies to silence and not
            // to a slow transfer.
            loop {
                let before = self.metrics();
                let progress = self.wait_for_metrics(CATCH_UP_TIMEOUT, |now| {
                    has_responded(&before, now, node).then(|| has_caught_up(&start, now, node))
                });
                match progress.await? {
                    Some(true) => break,
                    Some(false) if self.clock.now_ms() - start_ms < CATCH_UP_ROUND_TIMEOUT_MS => {}
                    Some(false) if self.is_gaining(node) => {}
                    Some(false) => {
                        return Err(Error::Refused(format!(
                            "node {node} responds, but has not caught up yet: see `roost doctor`, \
                             and try again"
                        )));
                    }
                    None => {
                        return Err(Error::Refused(format!(
                            "node {node} is a member but is not responding: start it. If its \
                                 disk was lost, remove it and let it join under a new id"
                        )));
                    }
                }
            }

            let elapsed = Duration::from_millis(self.clock.now_ms() - start_ms);
            if elapsed < self.leader_watch.election_min {
                return Ok(());
            }
        }

        Err(Error::Refused(format!(
            "node {node} cannot catch up because the log is growing too fast: try again when \
                 there are fewer writes"
        )))
    }

    fn is_gaining(&self, node: NodeId) -> bool {
        let members = self.replication_report().unwrap_or_default().catching_up;
        members.iter().any(|member| member.node == node && member.is_gaining == Some(true))
    }

    /// Transfers leadership to a responsive voter in `next`, which can then remove this node.
    /// Returns the error for the caller.
    async fn hand_over_before_removal(
        &self,
        next: &Roster,
        unresponsive: &BTreeSet<NodeId>,
    ) -> Error {
        let successor =
            next.voters.difference(unresponsive).next().expect("a majority of them has answered");
        debug_assert_ne!(
            *successor,
            self.id(),
            "a leader that is being removed cannot succeed itself"
        );

        match self.transfer(*successor).await {
            Err(err) if self.current_leadership().leader == Some(self.id()) => err,
            _ => Error::NoLeader,
        }
    }
}

#[cfg(test)]
impl Consensus {
    /// Leaves the cluster in a joint configuration, like a leader of an earlier version that failed
    /// in the middle of a change.
    pub(crate) async fn enter_joint_config(&self) {
        let now = self.metrics();
        let Roster { voters, members } = Roster::from_stored(&now.membership_config);
        let joint = Membership::new(vec![voters.clone(), voters], members).unwrap();
        self.raft.append_membership(joint, EntryPayload::Blank, []).await.unwrap();
    }
}
