//! Sends this node's outbox to the leader: over a single stream, or directly to the local batcher
//! if this node is the leader.
//!
//! Whenever something may have been lost (a new leader or term, a broken lane, a closed stream, or
//! a gap in the sequence), sending restarts from the first transaction that this node has not
//! applied. The tree ignores those that it has already applied.

use std::convert::Infallible;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use roost_core::batch;
use roost_core::limits::PEER_SILENCE_MS_MAX;
use roost_core::types::NodeId;

use super::batcher::{Chunk, ChunkSource};
use crate::node::apply::applier::Applier;
use crate::node::time::MonotonicTime;
use crate::node::{Inner, Node, NodeCluster};
use crate::peer::{CallKind, StreamReceiver, StreamSender};
use crate::raft::Leadership;

/// The delay before the same leader is tried again after a rejection. A new leader rejects writes
/// until a quorum has confirmed it.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// The delay before closing a stream that carries a transaction that this node cannot decode.
const UNKNOWN_TXN_DELAY: Duration = Duration::from_secs(1);

/// Forwards the outbox to whichever node is the leader.
///
/// Nothing is sent until the node participates. If its disk had lost the latest incarnation, its
/// transactions would reuse the sequence numbers of earlier ones.
pub(crate) async fn run(node: Node) {
    let Inner { applier, consensus, peers, .. } = &*node.inner;
    let mut leadership = consensus.leadership();
    node.cluster().wait_until_participating().await;

    loop {
        let Leadership { leader, term } = *leadership.borrow_and_update();
        let sending = async {
            match leader {
                None => std::future::pending().await,
                Some(leader) if leader == applier.node => send_to_local_batcher(&node, term).await,
                Some(leader) => {
                    let round_trips = &node.inner.health.round_trips;
                    round_trips.record_connecting(node.monotonic_time());
                    let opening = async { peers.peer(leader)?.open_stream(CallKind::Submit).await };
                    match opening.await {
                        Ok((sender, receiver)) => {
                            round_trips.record_connected();
                            send_to_remote_leader(applier, term, sender, receiver).await
                        }
                        Err(why) => {
                            tracing::debug!(leader, %why, "cannot forward writes to the leader: retrying")
                        }
                    }
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        };

        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { return },
            () = sending => {}
        }
    }
}

/// Passes transactions to the local batcher until the lane breaks or there is a gap.
async fn send_to_local_batcher(node: &Node, term: u64) {
    let lane = node.inner.lanes.open(node.id());
    let send = |txns| {
        let source = ChunkSource { lane: lane.clone(), term, received_at: node.monotonic_time() };
        node.inner.lanes.push(Chunk { source, txns });
        std::future::ready(Ok::<(), Infallible>(()))
    };
    send_until(&node.inner.applier, term, lane.cancelled(), send).await;
}

/// Sends transactions over a stream until it closes or there is a gap. The leader never responds.
/// It only closes the stream.
async fn send_to_remote_leader(
    applier: &Applier,
    term: u64,
    sender: StreamSender,
    mut receiver: StreamReceiver,
) {
    let send = |txns: Vec<Bytes>| sender.send(encode_chunk(&txns));
    send_until(applier, term, receiver.next(), send).await;
}

/// Rewinds the outbox and passes its chunks to `send`, until that fails, `closed` resolves, or the
/// outbox is rewound again.
async fn send_until<E, S: Future<Output = Result<(), E>>>(
    applier: &Applier,
    term: u64,
    closed: impl Future,
    send: impl Fn(Vec<Bytes>) -> S,
) {
    // If this process has just resumed from a pause, it has yet to notice which clients have left.
    let now = MonotonicTime::now(&applier.clock);
    let awaited_since = applier.outbox.awaited_since();
    if awaited_since.is_some_and(|since| now.ms_since(since) >= PEER_SILENCE_MS_MAX) {
        tokio::time::sleep(NodeCluster::FAILOVER_CONFIRMATION).await;
    }

    let sending = async { while send(next_chunk(applier, term).await).await.is_ok() {} };
    applier.outbox.rewind();
    tokio::select! {
        biased;
        _ = closed => {}
        () = applier.outbox.wait_until_rewound() => {}
        () = sending => {}
    }
}

/// Waits for unsent transactions, and returns the next chunk of them.
async fn next_chunk(applier: &Applier, term: u64) -> Vec<Bytes> {
    let (first_seq, chunk) = applier.outbox.next_chunk(&applier.clock, term).await;
    applier.write_window.lock().on_sent(first_seq, applier.clock.now_micros());
    chunk
}

/// Feeds a stream of writes from another node into a lane of the leader's batcher. Returns, and
/// thereby closes the stream, if the lane breaks, the other node disconnects or the input is
/// invalid.
///
/// Transactions that this node cannot decode never enter the log, where they would halt every node
/// of this version. They stay in the sender's outbox until a node that understands them becomes the
/// leader.
pub(crate) async fn receive(node: &Node, origin: NodeId, mut receiver: StreamReceiver) {
    let lane = node.inner.lanes.open(origin);
    let feeding = async {
        while let Some(Ok(payload)) = receiver.next().await {
            let Some((txns, is_complete)) = decode_known(payload) else { return };
            let term = node.leadership().term;
            let source =
                ChunkSource { lane: lane.clone(), term, received_at: node.monotonic_time() };
            node.inner.lanes.push(Chunk { source, txns });

            if !is_complete {
                tracing::warn!(
                    "rejected writes from a node that runs a newer version of roost: upgrade \
                         this node"
                );
                // Slow down the other node, which will immediately send the same transactions
                // again.
                tokio::time::sleep(UNKNOWN_TXN_DELAY).await;
                return;
            }
        }
    };

    tokio::select! {
        biased;
        () = lane.cancelled() => {}
        () = feeding => {}
    }
}

/// Encodes transactions for the stream, each prefixed with its length as a little-endian `u32`.
fn encode_chunk(txns: &[Bytes]) -> Bytes {
    let mut out = BytesMut::with_capacity(txns.iter().map(|txn| 4 + txn.len()).sum());
    for txn in txns {
        out.put_u32_le(txn.len() as u32);
        out.put_slice(txn);
    }
    out.freeze()
}

/// Returns the transactions of a chunk up to the first one that this node cannot decode, and
/// whether that is all of them. Returns `None` if the chunk is malformed.
fn decode_known(payload: Bytes) -> Option<(Vec<Bytes>, bool)> {
    let mut txns = decode_chunk(payload)?;
    let unknown = txns.iter().position(|txn| batch::decode_txn(txn).is_err());
    txns.truncate(unknown.unwrap_or(txns.len()));
    Some((txns, unknown.is_none()))
}

fn decode_chunk(mut payload: Bytes) -> Option<Vec<Bytes>> {
    let mut txns = Vec::new();
    while !payload.is_empty() {
        if payload.len() < 4 {
            return None;
        }
        let length = payload.get_u32_le() as usize;
        if length > payload.len() || length > roost_core::limits::TXN_BYTES_MAX {
            return None;
        }
        txns.push(payload.split_to(length));
    }
    Some(txns)
}

#[cfg(test)]
mod tests {
    use roost_core::types::{Op, SessionId, Txn};

    use super::*;

    #[test]
    fn chunk_is_cut_at_the_first_unknown_transaction() {
        let known =
            Bytes::from(batch::encode_txn(&Txn::new(SessionId::NONE, Vec::new(), Op::NOOP)));
        let newer = Bytes::from([&known[..], &[0]].concat());
        let read = |txns: &[Bytes]| decode_known(encode_chunk(txns)).unwrap();
        assert_eq!(read(&[known.clone(), newer, known.clone()]), (vec![known.clone()], false));
        assert_eq!(read(&[known.clone(), known.clone()]), (vec![known.clone(), known], true));
    }

    #[test]
    fn chunk_round_trips_and_malformed_input_is_rejected() {
        let txns = vec![Bytes::from_static(b"one"), Bytes::new(), Bytes::from_static(b"three")];
        let encoded = encode_chunk(&txns);
        assert_eq!(decode_chunk(encoded.clone()), Some(txns));
        assert_eq!(decode_chunk(encoded.slice(..encoded.len() - 1)), None);
        assert_eq!(decode_chunk(Bytes::from_static(&[1, 0])), None);
        assert_eq!(decode_chunk(Bytes::from_static(&[255, 255, 255, 255, 0])), None);
    }
}
