//! Sends openraft's messages to other nodes, and delivers theirs to the local Raft node.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, Stream, StreamExt};
use openraft::entry::EntryPayload;
use openraft::errors::{RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use roost_core::limits::{APPENDS_IN_FLIGHT_BYTES_MAX, APPENDS_IN_FLIGHT_MAX};
use roost_core::types::{Member, NodeId};

use super::consensus::{Consensus, quorum_ack_age_ms};
use super::progress::ProgressTracker;
use super::slow_disk::ElectionBackoff;
use super::snapshot::SnapshotData;
use super::transfer;
use super::typ::{LogId, Raft, Snapshot, SnapshotMeta, TypeConfig, Vote};
use super::wire::{self, AppendResponse, VoteMessage, Wire};
use crate::peer::{CallKind, Peer, PeerError};
use crate::timing::Timing;

/// How long a follower may take to persist entries. With openraft's default of one heartbeat
/// interval, a slow disk would never acknowledge anything. The time in which entries are still
/// moving over a slow link does not count.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);

type Rpc<T> = Result<T, RPCError<TypeConfig>>;

/// Creates a connection to a member, given its id and address.
pub type Dial = Arc<dyn Fn(NodeId, &str) -> Peer + Send + Sync>;

pub(super) struct Network {
    dial: Dial,
    /// The local Raft node, set once it has started.
    raft: Arc<OnceLock<Raft>>,
    timing: Timing,
    backoff: ElectionBackoff,
    /// Whether this node, as a leader that gives way, sends no heartbeats. See `heartbeat`.
    is_quiet: Arc<AtomicBool>,
    control: Arc<ControlConnections>,
    progress: Arc<ProgressTracker>,
}

impl Network {
    pub(super) fn new(
        dial: Dial,
        raft: Arc<OnceLock<Raft>>,
        timing: Timing,
        backoff: ElectionBackoff,
        is_quiet: Arc<AtomicBool>,
        progress: Arc<ProgressTracker>,
    ) -> Network {
        let control = Arc::new(ControlConnections { dial: dial.clone(), peers: Mutex::default() });
        Network { dial, raft, timing, backoff, is_quiet, control, progress }
    }

    pub(super) fn control(&self) -> Arc<ControlConnections> {
        self.control.clone()
    }

    fn link(&self, target: NodeId, peer: Peer, member: &Member) -> Link {
        Link {
            target,
            addr: member.peer_addr.clone(),
            peer,
            raft: self.raft.clone(),
            control: self.control.clone(),
            progress: self.progress.clone(),
            is_quiet: self.is_quiet.clone(),
            vote_timeout: self.timing.vote,
            backoff: self.backoff.clone(),
            repeat_interval: None,
        }
    }
}

/// The connection to each member that carries votes, transfers and heartbeats, with the member's
/// address.
///
/// openraft creates a new [`Link`] for each vote. Opening a connection takes up to four round
/// trips, which on a slow network is longer than a candidate waits for a vote, or a voter for the
/// winner's first heartbeat. These connections therefore outlive their links.
pub(super) struct ControlConnections {
    dial: Dial,
    peers: Mutex<BTreeMap<NodeId, (Peer, String)>>,
}

impl ControlConnections {
    /// Returns the connection to `target` at `addr`. One that has failed is replaced, so that its
    /// backoff does not delay an election.
    fn get(&self, target: NodeId, addr: &str) -> Peer {
        let mut peers = self.peers.lock();
        if let Some((peer, known_addr)) = peers.get(&target)
            && known_addr == addr
            && peer.has_connection()
        {
            return peer.clone();
        }

        let peer = (self.dial)(target, addr);
        peers.insert(target, (peer.clone(), addr.to_owned()));
        peer
    }
}

/// An append request, preceded by the milliseconds since a quorum last acknowledged its sender. The
/// age tells a follower that is partitioned together with its leader that its state is stale.
type AppendMessage = (Option<u64>, AppendEntriesRequest<TypeConfig>);

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: NodeId, member: &Member) -> Link {
        self.link(target, (self.dial)(target, &member.peer_addr), member)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, member: &Member) -> Link {
        let peer = self.control.get(target, &member.peer_addr);
        Link { repeat_interval: Some(self.timing.heartbeat), ..self.link(target, peer, member) }
    }
}

/// A connection to a member. openraft uses one each for replication, heartbeats and snapshots, and
/// replaces them when the member's address changes.
pub(super) struct Link {
    target: NodeId,
    addr: String,
    peer: Peer,
    raft: Arc<OnceLock<Raft>>,
    control: Arc<ControlConnections>,
    progress: Arc<ProgressTracker>,
    is_quiet: Arc<AtomicBool>,
    vote_timeout: Duration,
    backoff: ElectionBackoff,
    /// How often an unanswered heartbeat is repeated. Only set on the link for heartbeats.
    repeat_interval: Option<Duration>,
}

impl Link {
    /// Sends a vote, a pre-vote or a transfer, on the connection that also carries the heartbeats.
    async fn call_control<A: Wire>(
        &self,
        kind: CallKind,
        rpc: &impl Wire,
        timeout: Duration,
    ) -> Rpc<A> {
        let peer = self.control.get(self.target, &self.addr);
        let response = peer.call(kind, wire::encode(rpc), timeout).await.map_err(unreachable)?;
        decode_response(&response)
    }

    /// Sends a heartbeat, and repeats it every `interval` until the response arrives.
    ///
    /// openraft sends the next heartbeat only after that response. Without the repeats, a distant
    /// follower would suspect the leader once per round trip. Their responses are ignored.
    async fn send_heartbeat(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
        interval: Duration,
    ) -> Rpc<AppendResult<TypeConfig>> {
        // On a slow link, a heartbeat follows the previous response immediately. Let openraft
        // record that response first, or the age in this one would be too high by a round trip.
        tokio::task::yield_now().await;
        self.check_not_quiet()?;

        // A repeat has no age, because its commit index is outdated and must not make the
        // follower's state look fresh.
        let repeat: AppendMessage = (None, rpc.clone());
        let mut response = pin!(self.begin_append(rpc).await);

        loop {
            if let Ok(response) = tokio::time::timeout(interval, &mut response).await {
                self.progress.record_heartbeat(self.target, response.is_ok());
                return response;
            }
            self.check_not_quiet()?;

            self.peer.check_links();
            drop(self.peer.begin(CallKind::Append, wire::encode(&repeat), interval).await);
        }
    }

    fn check_not_quiet(&self) -> Rpc<()> {
        if self.is_quiet.load(Relaxed) {
            return Err(Unreachable::from_string("this leader is giving way").into());
        }
        Ok(())
    }

    fn append_message(&self, rpc: AppendEntriesRequest<TypeConfig>) -> AppendMessage {
        (self.raft.get().and_then(quorum_ack_age_ms), rpc)
    }

    /// Queues an append request and returns a future for the response.
    async fn begin_append(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
    ) -> impl Future<Output = Rpc<AppendResult<TypeConfig>>> + use<> {
        let previous = rpc.prev_log_id;
        let last = rpc.last_log_id();
        let message = wire::encode(&self.append_message(rpc));
        let sent = self.peer.begin(CallKind::Append, message, APPEND_TIMEOUT).await;

        async move {
            let response = sent.map_err(unreachable)?.await.map_err(unreachable)?;
            let response: AppendResponse = decode_response(&response)?;
            response.into_result(previous, last).map_err(|err| Unreachable::from_string(err).into())
        }
    }

    /// Queues a request of a pipeline once its entries fit into `window`. Returns a future for the
    /// response, if the request needs one.
    async fn begin_pipelined(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
        is_first: bool,
        window: Arc<Semaphore>,
    ) -> Option<BoxFuture<'static, Rpc<AppendResult<TypeConfig>>>> {
        // Such a request only carries the commit index, and its response would repeat the one
        // before it. If it is lost, the next heartbeat carries the index too.
        if rpc.entries.is_empty() && !is_first {
            let message = wire::encode(&self.append_message(rpc));
            self.peer.send_one_way(CallKind::Append, message, APPEND_TIMEOUT).await;
            return None;
        }

        let bytes = batch_bytes(&rpc).min(APPENDS_IN_FLIGHT_BYTES_MAX) as u32;
        let permit = window.acquire_many_owned(bytes).await.expect("nobody closes it");
        let response = self.begin_append(rpc).await;
        Some(Box::pin(async move {
            let _permit = permit;
            response.await
        }))
    }

    /// Pipelines append requests and yields the responses in order. The stream ends at the first
    /// failure, because openraft resends the later requests.
    ///
    /// An interruption counts as a failure, which makes openraft release the entries.
    fn pipeline_appends(
        &self,
        input: BoxStream<'static, AppendEntriesRequest<TypeConfig>>,
    ) -> BoxStream<'_, Rpc<AppendResult<TypeConfig>>> {
        let window = Arc::new(Semaphore::new(APPENDS_IN_FLIGHT_BYTES_MAX));
        let sent = input.enumerate().filter_map(move |(position, rpc)| {
            self.begin_pipelined(rpc, position == 0, window.clone())
        });
        let responses = sent.buffered(APPENDS_IN_FLIGHT_MAX).boxed();

        let interrupted = self.progress.wait_for_interruption(self.target).boxed();

        let until_failure =
            stream::unfold(Some((responses, interrupted)), move |state| async move {
                let (mut responses, mut interrupted) = state?;
                let response = tokio::select! {
                    biased;
                    () = &mut interrupted => {
                        // The entries that are still queued would only compete with the snapshot.
                        self.peer.disconnect();
                        Err(Unreachable::from_string("the member is too far behind").into())
                    }
                    response = responses.next() => response?,
                };

                let is_success = matches!(response, Ok(Ok(_)));
                Some((response, is_success.then_some((responses, interrupted))))
            });
        until_failure.boxed()
    }
}

/// Returns the total size of the batches in `rpc`.
fn batch_bytes(rpc: &AppendEntriesRequest<TypeConfig>) -> usize {
    let sizes = rpc.entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Normal(batch) => batch.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    });
    sizes.sum()
}

/// Returns whether `rpc` names an entry of a later term at an index that is already `committed`.
///
/// Raft rules that out, unless the leader was elected by old copies of the disks. Following it
/// would overwrite what may be the last copy of acknowledged writes.
fn contradicts_commit(rpc: &AppendEntriesRequest<TypeConfig>, committed: Option<LogId>) -> bool {
    let Some(committed) = committed else { return false };
    let entries = rpc.entries.iter().map(|entry| entry.log_id);
    let mut ids = entries.chain(rpc.prev_log_id).chain(rpc.leader_commit);
    ids.any(|id| id.index <= committed.index && id > committed)
}

fn decode_response<A: Wire>(response: &Bytes) -> Rpc<A> {
    wire::decode(response).map_err(|reason| Unreachable::from_string(reason).into())
}

/// Reports every failure as unreachable, which makes openraft back off before it retries.
fn unreachable(err: PeerError) -> RPCError<TypeConfig> {
    Unreachable::from_string(err).into()
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<AppendResult<TypeConfig>> {
        self.begin_append(rpc).await.await
    }

    /// Keeps many requests in flight. Later entries and the commit index, which the follower's
    /// clients are waiting for, then do not have to wait until the follower has synced earlier
    /// entries.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let link = &*self;
        let responses = match link.repeat_interval {
            Some(interval) => input.then(move |rpc| link.send_heartbeat(rpc, interval)).boxed(),
            None => link.pipeline_appends(input.boxed()),
        };
        Box::pin(async move { Ok(responses) })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        self.call_control(CallKind::Vote, &VoteMessage::from(rpc), self.vote_timeout).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        // Every election that this node starts by itself begins here.
        if self.backoff.is_active(self.vote_timeout) {
            let reason = "the last election may still be waiting for slow disks";
            return Err(Unreachable::from_string(reason).into());
        }
        self.call_control(CallKind::PreVote, &VoteMessage::from(rpc), option.hard_ttl()).await
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        self.call_control(CallKind::TransferLeader, &rpc, option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sent = transfer::send(&self.peer, self.target, &self.progress, vote, snapshot);
        let response: Bytes = tokio::select! {
            biased;
            closed = cancel => return Err(closed.into()),
            response = sent => response.map_err(|reason| StreamingError::Unreachable(Unreachable::from_string(reason)))?,
        };
        wire::decode(&response)
            .map_err(|reason| StreamingError::Unreachable(Unreachable::from_string(reason)))
    }
}

impl Consensus {
    /// Calls `member` on the connection that carries the heartbeats, and waits for up to a lease.
    /// Both the request and the response must fit into one small packet.
    pub(crate) async fn call_beside_heartbeats(
        &self,
        member: NodeId,
        kind: CallKind,
        request: Bytes,
    ) -> Result<Bytes, PeerError> {
        let not_a_member = || PeerError::Unreachable(format!("node {member} is not a member"));
        let addr = self.member(member).ok_or_else(not_a_member)?.peer_addr;
        self.control.get(member, &addr).call(kind, request, self.lease()).await
    }

    /// Handles an `AppendMessage` call from the leader.
    ///
    /// The request has been handed to Raft by the time this returns, so pipelined requests stay in
    /// order. Otherwise the leader would have to resend them.
    pub fn serve_append(&self, payload: &Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let (age_ms, rpc): AppendMessage = match wire::decode(payload) {
            Ok(message) => message,
            Err(reason) => return std::future::ready(Err(reason.to_string())).boxed(),
        };
        if contradicts_commit(&rpc, self.committed_id()) {
            let reason = "the leader's log contradicts entries that this node has committed: see \
                docs/operations/MEMBERSHIP.md#two-clusters-with-one-id";
            return std::future::ready(Err(reason.to_owned())).boxed();
        }
        self.record_heartbeat(rpc.vote.leader_id.term);

        let consensus = self.clone();
        let serving = async move {
            // A new leader's commit index may be stale until it has committed an entry in its own
            // term.
            let term = rpc.vote.leader_id.term;
            let commit = rpc.leader_commit.filter(|id| id.committed_leader_id().term == term);

            let is_heartbeat = rpc.entries.is_empty();
            let acknowledging = consensus.acknowledge_heartbeat(rpc.vote, rpc.prev_log_id);
            let response = tokio::select! {
                biased;
                result = consensus.raft.append_entries(rpc) => {
                    AppendResponse::from_result(result.map_err(|err| err.to_string())?)
                }
                () = acknowledging, if is_heartbeat => AppendResponse::Success,
            };

            if let Some(age_ms) = age_ms
                && !matches!(response, AppendResponse::HigherVote(_))
            {
                let commit = commit.filter(|_| response == AppendResponse::Success);
                consensus.record_leader_contact(age_ms, commit.map(|id| id.index));
            }
            Ok(wire::encode(&response))
        };

        // Poll once now, which hands the request to Raft. `unconstrained` keeps that poll from
        // yielding when the connection's task has used up its cooperative budget.
        let mut serving = tokio::task::unconstrained(serving).boxed();
        match (&mut serving).now_or_never() {
            Some(response) => std::future::ready(response).boxed(),
            None => serving,
        }
    }

    /// Handles a `Vote`, `PreVote` or `TransferLeader` call.
    pub async fn serve(&self, kind: CallKind, payload: Bytes) -> Result<Bytes, String> {
        match kind {
            CallKind::Vote | CallKind::PreVote => {
                let message: VoteMessage = wire::decode(&payload)?;
                let response = match kind {
                    CallKind::Vote => self.handle_vote(message).await,
                    _ => {
                        self.delay_pre_vote().await;
                        self.raft
                            .pre_vote(VoteRequest::new(message.vote, message.last_log_id))
                            .await
                    }
                };
                response.map(|response| wire::encode(&response)).map_err(|err| err.to_string())
            }
            CallKind::TransferLeader => {
                let rpc: TransferLeaderRequest<TypeConfig> = wire::decode(&payload)?;
                let response =
                    self.raft.handle_transfer_leader(rpc).await.map_err(|err| err.to_string())?;
                Ok(wire::encode(&response))
            }
            other => Err(format!("{other:?} is not a Raft message")),
        }
    }

    /// Asks this node for its vote.
    ///
    /// openraft lets a transfer override only the lease of the leader that authorized it. The
    /// message does not name that leader, so the one that this node follows is assumed. If it was
    /// really an earlier leader, the candidate's term is too low to get the vote anyway.
    pub(super) async fn handle_vote(
        &self,
        message: VoteMessage,
    ) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
        let mut request = VoteRequest::new(message.vote, message.last_log_id);
        if message.is_transfer {
            // Ask Raft itself, because its metrics can lag behind a vote that it has accepted.
            let current = self.raft.with_raft_state(|state| *state.vote_ref()).await?;
            request.leadership_transfer_from = Some(current);
        }

        self.raft.vote(request).await
    }

    /// Installs a snapshot from the leader and returns the encoded response.
    pub(super) async fn install(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        data: SnapshotData,
    ) -> Result<Bytes, String> {
        let snapshot = openraft::storage::Snapshot { meta, snapshot: data };
        let response =
            self.raft.install_full_snapshot(vote, snapshot).await.map_err(|err| err.to_string())?;
        Ok(wire::encode(&response))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::log_id;

    #[test]
    fn an_append_must_not_replace_a_committed_entry() {
        for (term, index, expected) in [(2, 9, false), (1, 5, false), (3, 10, false), (3, 9, true)]
        {
            let rpc = AppendEntriesRequest {
                vote: Vote::new_committed(3, 1),
                prev_log_id: Some(log_id(term, index)),
                entries: Vec::new(),
                leader_commit: None,
            };

            assert_eq!(contradicts_commit(&rpc, Some(log_id(2, 9))), expected, "{term}, {index}");
        }
    }
}
