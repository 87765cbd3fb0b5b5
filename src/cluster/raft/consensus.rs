//! The handle to Raft: proposes entries, confirms reads, and reports terms, indexes and members.
//!
//! Its methods fail with:
//!
//! - `NoLeader` if this node is not the leader, or is not sure. The request may still have been
//!   executed.
//! - `Stopping` if Raft has stopped on this node.
//! - `Refused`, with a reason, if the request is invalid.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::Instant;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::impls::OneshotResponder;
use openraft::{RaftMetrics, ReadPolicy, ServerState, SnapshotPolicy};
use parking_lot::Mutex;

use roost_core::types::{ClusterStatus, Error, Member, MemberStatus, NodeId};
use roost_net::clock::Clock;
use roost_net::threads::spawn;

use super::failover::{self, LeaderWatch};
use super::heartbeat;
use super::log_store::LogStore;
use super::network::{ControlConnections, Dial, Network};
use super::progress::{self, ProgressTracker};
use super::roster::describe_pending_change;
use super::snapshot::Snapshots;
use super::state_machine::StateMachine;
use super::typ::{EncodedBatch, LogId, Raft, TypeConfig};
use crate::ordered_watch;
use crate::storage::LogOffsets;
use crate::timing::Timing;

/// Raft timing and log retention settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The heartbeat interval, in milliseconds.
    pub heartbeat_ms: u64,
    /// The minimum delay between a failed election and the next, in milliseconds. Each follower
    /// picks a random delay.
    pub election_ms_min: u64,
    /// The maximum delay between elections, in milliseconds. This is also the length of the leader
    /// lease.
    pub election_ms_max: u64,
    /// The number of entries to keep after a snapshot covers them, so that slightly lagging
    /// followers can catch up from the log.
    pub log_entries_kept: u64,
    /// Whether a restarted leader campaigns immediately. Only tests set this.
    pub restore_leader: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            heartbeat_ms: 100,
            election_ms_min: 400,
            election_ms_max: 800,
            log_entries_kept: 2_000,
            restore_leader: false,
        }
    }
}

impl Options {
    pub(crate) fn timing(&self) -> Timing {
        Timing::new(self.heartbeat_ms, self.election_ms_min, self.election_ms_max)
    }
}

/// This node's view of the current leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The current term.
    pub term: u64,
    /// The leader of that term, once known.
    pub leader: Option<NodeId>,
}

/// A time at which a quorum acknowledged the leader, with the commit index from that leader's
/// message.
#[derive(Clone, Copy)]
struct AcknowledgedCommit {
    at_ms: u64,
    commit: u64,
}

/// Tracks how stale this node's state may be.
#[derive(Default)]
struct LeaderContact {
    /// When a quorum last acknowledged a leader that this node was following.
    leader_acked_at_ms: Option<u64>,
    /// Cleared once this node has applied its commit index.
    pending: Option<AcknowledgedCommit>,
    /// The latest `pending` time whose commit index this node has applied.
    fresh_at_ms: Option<u64>,
}

/// See [`Consensus::quorum_ack_age_ms`].
pub(super) fn quorum_ack_age_ms(raft: &Raft) -> Option<u64> {
    // A sole voter is its own quorum. It receives no acknowledgements, so openraft's timestamp does
    // not advance while it is idle.
    let node = raft.node_id();
    let is_sole_voter = || {
        // `voter_ids` would copy the whole membership, and this runs for every round of reads.
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let configs = metrics.membership_config.membership().get_joint_config();
        configs.iter().flatten().all(|voter| voter == node)
    };
    if raft.is_leader() && is_sole_voter() {
        return Some(0);
    }

    let metrics = raft.data_metrics();
    let metrics = metrics.borrow_watched();
    metrics.last_quorum_acked.as_ref().map(|acked_at| acked_at.elapsed().as_millis() as u64)
}

/// Returns whether the node is the leader and has applied an entry from its own term. Only then
/// does it know everything that earlier leaders committed.
pub(super) fn is_established_leader(metrics: &RaftMetrics<TypeConfig>) -> bool {
    let applied = metrics.last_applied.as_ref().map(|id| id.committed_leader_id().term);
    metrics.state.is_leader() && applied == Some(metrics.current_term)
}

/// A handle to a running Raft node. Clones refer to the same node.
#[derive(Clone)]
pub struct Consensus {
    pub(super) raft: Raft,
    pub(super) leader_watch: Arc<LeaderWatch>,
    pub(super) clock: Clock,
    pub(crate) timing: Timing,
    pub(super) control: Arc<ControlConnections>,
    pub(super) progress: Arc<ProgressTracker>,
    pub(super) log_entries_kept: u64,
    /// Neither of these keeps the store open after Raft has stopped.
    pub(super) log_offsets: LogOffsets,
    pub(super) snapshots: Weak<Snapshots>,
    leadership: ordered_watch::Receiver<Leadership>,
    contact: Arc<Mutex<LeaderContact>>,
}

impl Consensus {
    /// Starts Raft on a recovered store. Returns once the state has been rebuilt from the snapshot
    /// and the committed log.
    pub async fn start(
        node: NodeId,
        options: &Options,
        clock: Clock,
        log: LogStore,
        state_machine: StateMachine,
        dial: Dial,
    ) -> Result<Consensus, Error> {
        let starting = Consensus::start_passive(node, options, clock, log, state_machine, dial);
        let consensus = starting.await?;
        consensus.set_may_campaign(true);
        Ok(consensus)
    }

    /// Like [`Consensus::start`], but the node does not campaign until
    /// [`Consensus::set_may_campaign`] allows it. Forbidding it after the start would be too late,
    /// because a sole voter elects itself immediately.
    pub(crate) async fn start_passive(
        node: NodeId,
        options: &Options,
        clock: Clock,
        log: LogStore,
        state_machine: StateMachine,
        dial: Dial,
    ) -> Result<Consensus, Error> {
        let config = openraft::Config {
            cluster_name: "roost".into(),
            heartbeat_interval: heartbeat::fallback_interval_ms(options),
            election_timeout_min: options.election_ms_min,
            election_timeout_max: options.election_ms_max,
            enable_elect: false,
            enable_pre_vote: Some(true),
            enable_leader_restore: Some(options.restore_leader),
            max_payload_entries: 2048,
            // `progress` purges the log.
            max_in_snapshot_log_to_keep: u64::MAX,
            snapshot_policy: SnapshotPolicy::Never,
            install_snapshot_timeout: 60_000,
            ..openraft::Config::default()
        };
        let config =
            config.validate().map_err(|err| Error::Refused(format!("raft timing: {err}")))?;

        let timing = options.timing();
        let started = Arc::default();
        let is_quiet = Arc::default();
        let backoff = log.backoff.clone();
        let log_offsets = log.offsets();
        let snapshots = Arc::downgrade(state_machine.snapshots());
        let progress = Arc::new(ProgressTracker::new(clock.clone(), timing.stale_ms));
        let network = Network::new(
            dial.clone(),
            Arc::clone(&started),
            timing,
            backoff,
            Arc::clone(&is_quiet),
            progress.clone(),
        );
        let control = network.control();
        let raft = Raft::new(node, Arc::new(config), network, log, state_machine)
            .await
            .map_err(start_error)?;
        // Give the network its handle to Raft. The reference cycle is broken by `shutdown`, which
        // stops the core that owns the network.
        drop(started.set(raft.clone()));

        // Until the core task has run once, the metrics claim that the node is in no cluster. This
        // call waits for the task.
        raft.is_initialized().await.map_err(start_error)?;

        let leadership = watch_leadership(&raft);
        let leader_watch = Arc::new(LeaderWatch::new(options, clock.clone()));
        let consensus = Consensus {
            raft,
            leader_watch,
            clock,
            timing,
            control,
            progress,
            log_entries_kept: options.log_entries_kept,
            log_offsets,
            snapshots,
            leadership,
            contact: Arc::default(),
        };
        spawn(failover::run(consensus.clone(), dial));
        spawn(heartbeat::run(consensus.clone(), is_quiet));
        spawn(progress::run(consensus.clone()));
        Ok(consensus)
    }

    /// Returns the current term and leader.
    pub fn current_leadership(&self) -> Leadership {
        *self.leadership.borrow()
    }

    /// Returns the leader lease: how long a leader may go without heartbeats before it is replaced.
    pub fn lease(&self) -> Duration {
        self.leader_watch.lease
    }

    /// Returns a receiver that tracks the current term and leader.
    pub fn leadership(&self) -> ordered_watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Appends `batch` to the log if this node is the leader. Batches are ordered as these calls
    /// return.
    ///
    /// The returned future completes when this node has applied the batch, or fails when the batch
    /// may have been lost.
    pub async fn propose(&self, batch: Bytes) -> impl Future<Output = Result<(), Error>> + use<> {
        let (responder, outcome) = OneshotResponder::new_pair();
        // If Raft has stopped, this drops the responder, which is reported as `Stopping` below.
        drop(self.raft.client_write_ff(EncodedBatch(batch), Some(responder)).await);

        async move {
            match outcome.await {
                Ok(Ok(_applied)) => Ok(()),
                Ok(Err(err)) => Err(from_write_error(&err)),
                Err(_) => Err(Error::Stopping),
            }
        }
    }

    /// Returns the leader's commit index, after confirming its leadership with a quorum. Reads are
    /// linearizable on any node that has applied the log up to this index. See section 6.4 of the
    /// Raft thesis.
    pub async fn read_index(&self) -> Result<u64, Error> {
        // Followers ask for a read index to find out whether a silent leader is still there.
        if self.has_resigned() {
            return Err(Error::NoLeader);
        }

        match self.raft.get_read_log_id(ReadPolicy::ReadIndex).await {
            Ok((read, _)) => Ok(read.index()),
            Err(RaftError::APIError(_)) => Err(Error::NoLeader),
            Err(RaftError::Fatal(_)) => Err(Error::Stopping),
        }
    }

    /// Records a message from a leader that a quorum acknowledged `age_ms` ago. `commit` is the
    /// leader's commit index, if this node's log matches the leader's.
    pub(super) fn record_leader_contact(&self, age_ms: u64, commit: Option<u64>) {
        let at_ms = self.clock.now_ms().saturating_sub(age_ms);
        let mut contact = self.contact.lock();
        contact.leader_acked_at_ms = contact.leader_acked_at_ms.max(Some(at_ms));
        self.update_freshness(&mut contact);

        // Do not replace a pending commit index. On a lagging node, it would keep moving out of
        // reach.
        if let Some(commit) = commit.filter(|_| contact.pending.is_none()) {
            contact.pending = Some(AcknowledgedCommit { at_ms, commit });
            self.update_freshness(&mut contact);
        }
    }

    /// Advances `fresh_at_ms` if the pending commit index has been applied.
    fn update_freshness(&self, contact: &mut LeaderContact) {
        if let Some(AcknowledgedCommit { at_ms, commit }) = contact.pending
            && self.last_applied().map(|id| id.index) >= Some(commit)
        {
            contact.fresh_at_ms = contact.fresh_at_ms.max(Some(at_ms));
            contact.pending = None;
            debug_assert!(
                contact.fresh_at_ms <= contact.leader_acked_at_ms,
                "the state cannot be fresher than the last contact with a leader"
            );
        }
    }

    /// Returns an upper bound on the staleness of this node's state, in milliseconds.
    ///
    /// This is the time since a quorum acknowledged either this node as leader, or the leader whose
    /// commit index this node has applied. Returns `None` if neither has happened.
    pub fn age_ms(&self) -> Option<u64> {
        if is_established_leader(&self.raft.metrics().borrow_watched()) {
            return self.quorum_ack_age_ms();
        }

        let mut contact = self.contact.lock();
        self.update_freshness(&mut contact);
        contact.fresh_at_ms.map(|at_ms| self.clock.now_ms().saturating_sub(at_ms))
    }

    /// Waits until this node is the leader and has applied everything that earlier leaders
    /// committed.
    #[cfg(any(test, feature = "testing"))]
    pub async fn wait_until_established_leader(&self) {
        let mut metrics = self.raft.metrics();
        while !is_established_leader(&metrics.borrow_watched()) {
            metrics.changed().await.expect("consensus runs");
        }
    }

    /// Returns the milliseconds since a quorum last acknowledged this node as leader, or a leader
    /// that this node has heard from. Returns `None` if neither has happened.
    ///
    /// Unlike [`age_ms`](Consensus::age_ms), this does not depend on how much of the log this node
    /// has applied.
    pub fn leader_age_ms(&self) -> Option<u64> {
        if self.raft.is_leader() {
            return self.quorum_ack_age_ms();
        }
        let led_at_ms = self.contact.lock().leader_acked_at_ms;
        led_at_ms.map(|at_ms| self.clock.now_ms().saturating_sub(at_ms))
    }

    /// Returns the milliseconds since a quorum last acknowledged this node as leader, or `None` if
    /// it is not the leader.
    pub fn quorum_ack_age_ms(&self) -> Option<u64> {
        quorum_ack_age_ms(&self.raft)
    }

    fn last_applied(&self) -> Option<LogId> {
        self.raft.data_metrics().borrow_watched().last_applied
    }

    /// Returns the index of the last entry in this node's log, whether or not it is on disk.
    pub(crate) fn last_log_index(&self) -> Option<u64> {
        self.raft.data_metrics().borrow_watched().last_log.map(|id| id.index)
    }

    /// Returns the index of the last entry that this node knows to be committed.
    pub(crate) fn committed_index(&self) -> Option<u64> {
        self.committed_id().map(|id| id.index)
    }

    pub(super) fn committed_id(&self) -> Option<LogId> {
        self.raft.data_metrics().borrow_watched().local_committed
    }

    /// Returns the index of the last entry that is on this node's disk.
    fn synced_index(&self) -> Option<u64> {
        Some(self.raft.watch_log_progress().get()?.last_log_id?.index)
    }

    /// Returns whether this node, as the leader, has entries that are not committed yet, or else
    /// whether it lacks entries that are.
    pub(crate) fn awaits_replication(&self) -> bool {
        if self.raft.is_leader() {
            return self.last_log_index() > self.committed_index();
        }
        let leader_commit = self.contact.lock().pending.map(|pending| pending.commit);
        leader_commit > self.last_log_index()
    }

    /// Returns the voters of the latest membership in this node's log.
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.raft.voter_ids().collect()
    }

    /// Returns the voters and learners of the membership that [`Consensus::status`] reports.
    pub(crate) fn member_ids(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.nodes().map(|(id, _)| *id).collect()
    }

    /// Returns the term of the last entry that this node applied.
    pub fn applied_term(&self) -> Option<u64> {
        self.last_applied().map(|id| id.committed_leader_id().term)
    }

    /// Returns the addresses of `node`, if it is in the membership that this node knows.
    pub fn member(&self, node: NodeId) -> Option<Member> {
        let metrics = self.raft.server_metrics();
        metrics.borrow_watched().membership_config.get_node(&node).cloned()
    }

    /// Returns the peer address of every member that this node knows.
    pub(crate) fn peer_addresses(&self) -> BTreeMap<NodeId, String> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.nodes();
        members.map(|(node, member)| (*node, member.peer_addr.clone())).collect()
    }

    /// Returns this node's view of the cluster. Only the leader knows `matched` and `lag`. Fields
    /// that do not come from Raft keep their defaults.
    pub fn status(&self) -> ClusterStatus {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();

        let members = membership
            .nodes()
            .map(|(node, member)| {
                let matched = match &metrics.replication {
                    // The followers can commit entries that the leader's own disk does not have.
                    Some(_) if *node == metrics.id => self.synced_index(),
                    Some(replication) => replication.get(node).and_then(|id| id.map(|id| id.index)),
                    None => None,
                };
                let lag = matched
                    .map(|matched| metrics.last_log_index.unwrap_or(0).saturating_sub(matched));
                MemberStatus { member: member.clone(), voter: voters.contains(node), matched, lag }
            })
            .collect();

        ClusterStatus {
            node: metrics.id,
            leader: metrics.current_leader,
            term: metrics.current_term,
            state: match metrics.state {
                _ if metrics.running_state.is_err() => "stopped",
                ServerState::Leader => "leader",
                ServerState::Follower => "follower",
                ServerState::Candidate => "candidate",
                ServerState::Learner => "learner",
                ServerState::Shutdown => "stopped",
            },
            members,
            change: describe_pending_change(
                &metrics.membership_config,
                &metrics.committed_membership_config,
            ),
            last_log: metrics.last_log_index,
            committed: metrics.local_committed.map(|id| id.index),
            applied: metrics.last_applied.map(|id| id.index),
            snapshot: metrics.snapshot.map(|id| id.index),
            purged: metrics.purged.map(|id| id.index),
            ..ClusterStatus::default()
        }
    }

    /// Returns whether this node has ever been part of a cluster.
    pub async fn is_initialized(&self) -> Result<bool, Error> {
        self.raft.is_initialized().await.map_err(|_| Error::Stopping)
    }

    /// Bootstraps a cluster with `members` as its voters. Call this once, on one of them.
    pub async fn initialize(&self, members: BTreeMap<NodeId, Member>) -> Result<(), Error> {
        match self.raft.initialize(members).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(err)) => Err(Error::Refused(err.to_string())),
            Err(RaftError::Fatal(_)) => Err(Error::Stopping),
        }
    }

    /// Starts writing a snapshot in the background.
    pub async fn snapshot(&self) -> Result<(), Error> {
        self.raft.trigger().snapshot().await.map_err(|_| Error::Stopping)
    }

    /// Stops Raft on this node and waits until it has stopped.
    pub async fn shutdown(&self) {
        // Ignore the error: after a fatal error, the tasks have already exited.
        let _ = self.raft.shutdown().await;
    }

    /// Returns the fatal error that stopped Raft, if any.
    pub fn fatal_error(&self) -> Option<String> {
        self.raft.metrics().borrow_watched().running_state.as_ref().err().map(ToString::to_string)
    }
}

fn start_error(err: impl fmt::Display) -> Error {
    Error::Io(format!("cannot start consensus: {err}"))
}

fn from_write_error(err: &ClientWriteError<TypeConfig>) -> Error {
    match err {
        ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_) => {
            Error::NoLeader
        }
        other => Error::Refused(other.to_string()),
    }
}

pub(super) fn from_raft_error(err: &RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Error {
    match err {
        RaftError::APIError(err) => from_write_error(err),
        RaftError::Fatal(_) => Error::Stopping,
    }
}

/// Spawns a task that mirrors the term and leader from openraft's metrics into the returned
/// channel.
fn watch_leadership(raft: &Raft) -> ordered_watch::Receiver<Leadership> {
    let mut metrics = raft.server_metrics();
    let read = |metrics: &openraft::metrics::RaftServerMetrics<TypeConfig>| Leadership {
        term: metrics.vote.leader_id.term,
        leader: metrics.current_leader,
    };
    let (sender, leadership) = ordered_watch::channel(read(&metrics.borrow_watched()));

    spawn(async move {
        while metrics.changed().await.is_ok() {
            let current = read(&metrics.borrow_watched());
            sender.send_if_modified(|old| std::mem::replace(old, current) != current);
        }
    });
    leadership
}
