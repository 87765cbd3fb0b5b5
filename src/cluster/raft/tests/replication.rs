//! Tests of replication when messages are late or inconsistent, or a follower is busy.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use openraft::RaftMetrics;
use openraft::raft::{AppendEntriesRequest, VoteResponse};
use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::TypeConfigExt;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use roost_core::batch;
use roost_core::types::{Member, NodeId, TxnTime};

use super::start::{identity, start, start_passive};
use super::{Store, create_entry, encode_append, heartbeat, log_id};
use crate::peer::{
    CallKind, Handler, Hello, MemoryLinks, Net, StreamReceiver, StreamSender, serve,
};
use crate::raft::wire::{self, AppendResponse, VoteMessage};
use crate::raft::{Consensus, TypeConfig};
use crate::storage::{MemoryDisk, MemoryDisks};

fn empty_store() -> Store {
    Store::in_memory(&MemoryDisk::new(), &MemoryDisks::new())
}

#[tokio::test]
async fn a_commit_index_of_a_later_term_does_not_commit_the_entries_of_a_deposed_leader() {
    for (commit_term, expected) in [(1, Some(log_id(1, 0))), (2, None)] {
        let follower = start(empty_store()).await;
        let rpc = AppendEntriesRequest {
            entries: vec![create_entry(0, 1)],
            leader_commit: Some(log_id(commit_term, 0)),
            ..heartbeat(1, 2)
        };
        follower.serve_append(&encode_append(rpc)).await.unwrap();

        let committed = follower.raft.with_raft_state(|state| state.local_committed().copied());
        assert_eq!(committed.await.unwrap(), expected, "term {commit_term}");
        follower.shutdown().await;
    }
}

#[tokio::test]
async fn a_follower_acknowledges_heartbeats_while_it_installs_a_snapshot() {
    let mut source = empty_store();
    source.apply(vec![create_entry(0, 1)]).await;
    let built = source.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();

    let follower = start(empty_store()).await;
    let message = encode_append(heartbeat(1, 2));
    follower.serve_append(&message).await.unwrap();

    // Block the state machine, so that the installation cannot finish.
    let (resume, resumed) = oneshot::channel::<()>();
    let mut blocking = pin!(follower.raft.with_state_machine(|_| resumed.boxed()));
    assert!((&mut blocking).now_or_never().is_none());
    let mut installing = pin!(follower.install(heartbeat(1, 2).vote, built.meta, built.snapshot));
    assert!((&mut installing).now_or_never().is_none());
    follower.raft.wait(None).log_index(Some(0), "the snapshot is accepted").await.unwrap();

    let mut unaided = pin!(follower.raft.append_entries(heartbeat(1, 2)));
    assert!((&mut unaided).now_or_never().is_none());
    let response = tokio::time::timeout(Duration::from_secs(60), follower.serve_append(&message));
    assert_eq!(response.await.unwrap(), Ok(wire::encode(&AppendResponse::Success)));
    assert!(unaided.now_or_never().is_none(), "openraft responds: remove `acknowledge_heartbeat`");

    resume.send(()).unwrap();
    installing.await.unwrap();
    follower.shutdown().await;
}

/// The index of the first write. It follows the membership and the leader's blank entry.
const FIRST_WRITE: u64 = 2;

/// A follower that agrees to everything. From [`FIRST_WRITE`] on, it holds back each response until
/// the test releases it.
struct SlowFollower {
    held: mpsc::UnboundedSender<oneshot::Sender<()>>,
}

impl SlowFollower {
    /// Starts the follower. The channel yields one sender for each response, which releases it.
    async fn spawn(
        links: &MemoryLinks,
        node: NodeId,
    ) -> mpsc::UnboundedReceiver<oneshot::Sender<()>> {
        let addr = member(node).peer_addr;
        let acceptor = links.at(&addr).listen(&addr).await.unwrap();
        let (held, responses) = mpsc::unbounded_channel();

        let follower = Arc::new(SlowFollower { held });
        tokio::spawn(serve(acceptor, identity(node), follower, CancellationToken::new()));
        responses
    }
}

impl Handler for SlowFollower {
    fn call(
        &self,
        _: &Hello,
        kind: CallKind,
        payload: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        if kind == CallKind::Vote {
            let message: VoteMessage = wire::decode(&payload).unwrap();
            let granted = VoteResponse::<TypeConfig>::new(message.vote, None, true);
            return ready(Ok(wire::encode(&granted))).boxed();
        }

        let (_, rpc): (Option<u64>, AppendEntriesRequest<TypeConfig>) =
            wire::decode(&payload).unwrap();
        let success = Ok(wire::encode(&AppendResponse::Success));
        if rpc.last_log_id() < Some(log_id(1, FIRST_WRITE)) {
            return ready(success).boxed();
        }

        let (release, released) = oneshot::channel();
        self.held.send(release).unwrap();
        released.map(move |_| success).boxed()
    }

    fn stream(
        &self,
        _: &Hello,
        _: CallKind,
        _: StreamSender,
        _: StreamReceiver,
    ) -> BoxFuture<'static, ()> {
        unreachable!("the leader has no snapshot to send")
    }
}

fn member(node: NodeId) -> Member {
    Member { node, peer_addr: format!("{node}:1"), ..Member::default() }
}

/// Waits until `leader` knows that `node` has the log up to `index`, and returns its metrics.
async fn wait_until_stored(
    leader: &Consensus,
    node: NodeId,
    index: u64,
) -> RaftMetrics<TypeConfig> {
    let is_stored = |metrics: &RaftMetrics<TypeConfig>| {
        metrics.replication.as_ref().is_some_and(|all| all[&node] >= Some(log_id(1, index)))
    };
    leader.raft.wait(None).metrics(is_stored, "the entry is stored").await.unwrap()
}

/// If a response counted for a later request, one that a partition delayed could confirm a deposed
/// leader, whose clients would then read stale state.
#[tokio::test]
async fn a_stale_response_does_not_confirm_the_leader() {
    let links = MemoryLinks::default();
    let mut second = SlowFollower::spawn(&links, 2).await;
    let mut third = SlowFollower::spawn(&links, 3).await;
    let leader = start_passive(empty_store(), &links).await;
    leader.initialize([1, 2, 3].map(|node| (node, member(node))).into()).await.unwrap();
    wait_until_stored(&leader, 2, FIRST_WRITE - 1).await;

    let writing = leader.propose(batch::encode(TxnTime::default(), &[])).await;
    let stale_response = second.recv().await.unwrap();
    let responded_at = TypeConfig::now();

    // Node 3 commits the write. The request that tells node 2 so ends with the same entry.
    third.recv().await.unwrap().send(()).unwrap();
    writing.await.unwrap();
    let _later_response = second.recv().await.unwrap();

    stale_response.send(()).unwrap();
    let metrics = wait_until_stored(&leader, 2, FIRST_WRITE).await;
    let confirmed_at = metrics.heartbeat.unwrap()[&2].unwrap();
    assert!(*confirmed_at <= responded_at);
    leader.shutdown().await;
}
