//! Group commit on the leader: combines all waiting transactions into one Raft entry as soon as
//! that entry may be proposed.
//!
//! There is no timer. An idle leader proposes a single transaction immediately. While an entry is
//! in flight, the next one is proposed once it is full or about as large as recent entries. Under
//! load, two entries of similar size are thus in flight, one being written while the other is
//! acknowledged, and as many transactions as possible share the cost of an entry (a commit on each
//! node and two round trips). [`BATCHES_IN_FLIGHT_MAX`] is the upper limit.
//!
//! Transactions arrive in lanes: one for each origin's stream, and one for this node. Order is
//! preserved within a lane. If an entry is rejected, its lanes are broken, and nothing more is
//! taken from them. Each origin then opens a new lane and resends whatever has not been applied.
//! The tree ignores anything that a broken lane still has in flight, because it is out of sequence.
//!
//! All lanes feed one queue, in order of arrival. A write that waits there therefore cannot undo
//! one that was sent later, and a slow disk delays the clients of all nodes alike. That order only
//! holds within a term, so a chunk from an earlier term breaks its lane. So does an outage in which
//! the queue stands still, because only an origin knows which of its writes are still wanted.
//!
//! The queue never makes a lane wait, since others could then overtake it. It holds one lane for
//! each origin, which `OUTBOX_TXNS_MAX` and `OUTBOX_BYTES_MAX` bound.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use roost_core::batch;
use roost_core::limits::{
    BATCH_BYTES_MAX, BATCH_TXNS_MAX, BATCHES_IN_FLIGHT_MAX, LANE_WAIT_MS_MAX,
};
use roost_core::types::NodeId;

use crate::node::time::MonotonicTime;
use crate::node::{Inner, Node};

/// The leader's queue, and the lanes that feed it.
#[derive(Default)]
pub(crate) struct Lanes {
    /// The latest lane of each origin.
    latest: Mutex<BTreeMap<NodeId, CancellationToken>>,
    pending: Mutex<Pending>,
    grew: Notify,
}

impl Lanes {
    /// Opens a lane for `origin`, and breaks its previous one. That may still hold writes that the
    /// new lane withdraws, and a mixture of the two could leave a hole in a session's writes.
    pub(crate) fn open(&self, origin: NodeId) -> CancellationToken {
        let lane = CancellationToken::new();
        if let Some(previous) = self.latest.lock().insert(origin, lane.clone()) {
            previous.cancel();
        }
        self.pending.lock().discard_broken();
        lane
    }

    pub(crate) fn push(&self, chunk: Chunk) {
        self.pending.lock().add(chunk);
        self.grew.notify_one();
    }

    fn break_all(&self) {
        for lane in self.latest.lock().values() {
            lane.cancel();
        }
    }
}

/// Where and when a chunk was received.
#[derive(Clone)]
pub(crate) struct ChunkSource {
    /// Cancelled if any of the lane's transactions may have been lost.
    pub(crate) lane: CancellationToken,
    pub(crate) term: u64,
    pub(crate) received_at: MonotonicTime,
}

/// Consecutive transactions from one lane.
pub(crate) struct Chunk {
    pub(crate) source: ChunkSource,
    pub(crate) txns: Vec<Bytes>,
}

/// Batches the incoming chunks and proposes them.
pub(crate) async fn run(node: Node) {
    let Inner { applier, consensus, lanes, .. } = &*node.inner;
    let mut in_flight = JoinSet::new();
    let mut typical_txns: usize = 0;
    let mut proposed_at = MonotonicTime::ZERO;

    loop {
        // While an entry is in flight, wait until the next one is full or about as large as recent
        // ones.
        let is_ready = match (in_flight.len(), &*lanes.pending.lock()) {
            (0, pending) => !pending.is_empty(),
            (BATCHES_IN_FLIGHT_MAX.., _) => false,
            (_, pending) => pending.txns >= typical_txns || pending.fills_batch(),
        };
        if !is_ready {
            tokio::select! {
                biased;
                _ = in_flight.join_next(), if !in_flight.is_empty() => {}
                () = lanes.grew.notified(), if in_flight.len() < BATCHES_IN_FLIGHT_MAX => {}
            }
            continue;
        }

        let (txns, sources) = lanes.pending.lock().take_batch();
        if txns.is_empty() {
            continue;
        }

        // Let the typical size decay slowly, so that one small entry does not make the following
        // ones small too.
        typical_txns = txns.len().max(typical_txns - typical_txns.div_ceil(8));

        let bytes = txns.iter().map(Bytes::len).sum();
        node.inner.capacity.disk.wait_to_append(bytes).await;

        let now = node.monotonic_time();
        if now.ms_since(proposed_at.max(sources[0].received_at)) >= LANE_WAIT_MS_MAX {
            lanes.break_all();
            continue;
        }

        let term = node.leadership().term;
        if sources.iter().any(|source| source.term != term) {
            break_lanes(&sources);
            continue;
        }
        proposed_at = now;

        let encoded = batch::encode(node.batch_time(), &txns);
        applier.counters.proposals.lock().record_size(encoded.len() as u64);
        let (applier, started_us) = (applier.clone(), applier.clock.now_micros());

        debug_assert!(
            in_flight.len() < BATCHES_IN_FLIGHT_MAX,
            "an entry is proposed only while the number in flight is below the limit"
        );
        tracing::debug!(writes = txns.len(), bytes = encoded.len(), "proposing a log entry");
        let outcome = consensus.propose(encoded).await;
        in_flight.spawn(async move {
            if outcome.await.is_ok() {
                let took_us = applier.clock.now_micros().saturating_sub(started_us);
                applier.counters.proposals.lock().record_duration(took_us);
            } else {
                // The entry may have been lost.
                break_lanes(&sources);
            }
        });
    }
}

/// Makes the origins of some chunks resend whatever they have not applied yet.
fn break_lanes(sources: &[ChunkSource]) {
    for source in sources {
        source.lane.cancel();
    }
}

/// The transactions that have been received but not proposed yet, in order.
#[derive(Default)]
struct Pending {
    chunks: VecDeque<Chunk>,
    txns: usize,
    bytes: usize,
}

impl Pending {
    fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    fn fills_batch(&self) -> bool {
        self.txns >= BATCH_TXNS_MAX || self.bytes >= BATCH_BYTES_MAX
    }

    fn discard_broken(&mut self) {
        for chunk in std::mem::take(self).chunks {
            self.add(chunk);
        }
    }

    fn add(&mut self, chunk: Chunk) {
        if chunk.source.lane.is_cancelled() {
            return;
        }
        self.txns += chunk.txns.len();
        self.bytes += chunk.txns.iter().map(Bytes::len).sum::<usize>();
        self.chunks.push_back(chunk);
    }

    /// Takes the transactions for one entry from the front, and returns them with their sources.
    /// The first one is taken whatever its size. Transactions of broken lanes are discarded.
    fn take_batch(&mut self) -> (Vec<Bytes>, Vec<ChunkSource>) {
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut sources = Vec::new();

        while let Some(chunk) = self.chunks.front_mut() {
            let is_broken = chunk.source.lane.is_cancelled();
            let fits =
                |bytes: usize, txn: &Bytes| bytes == 0 || bytes + txn.len() <= BATCH_BYTES_MAX;

            let mut taken = 0;
            for txn in &chunk.txns {
                if !is_broken && (batch.len() == BATCH_TXNS_MAX || !fits(bytes, txn)) {
                    break;
                }
                self.txns -= 1;
                self.bytes -= txn.len();
                taken += 1;
                if !is_broken {
                    bytes += txn.len();
                    batch.push(txn.clone());
                }
            }

            if taken > 0 && !is_broken {
                sources.push(chunk.source.clone());
            }

            // The entry is full. Leave the rest of this chunk for the next one.
            if taken < chunk.txns.len() {
                chunk.txns.drain(..taken);
                break;
            }
            self.chunks.pop_front();
        }

        debug_assert!(
            !self.chunks.is_empty() || (self.txns == 0 && self.bytes == 0),
            "the counters cover exactly the pending transactions"
        );
        (batch, sources)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(lane: &CancellationToken, sizes: &[usize]) -> Chunk {
        Chunk {
            source: ChunkSource { lane: lane.clone(), term: 1, received_at: MonotonicTime::ZERO },
            txns: sizes.iter().map(|size| Bytes::from(vec![0; *size])).collect(),
        }
    }

    #[test]
    fn a_batch_stops_at_its_bounds_and_the_rest_follows_in_order() {
        let lane = CancellationToken::new();
        let mut pending = Pending::default();
        pending.add(chunk(&lane, &vec![1; BATCH_TXNS_MAX - 1]));
        pending.add(chunk(&lane, &[2, 3, 4]));

        assert_eq!(pending.take_batch().0.len(), BATCH_TXNS_MAX);
        let rest: Vec<usize> = pending.take_batch().0.iter().map(Bytes::len).collect();
        assert_eq!(rest, [3, 4]);
        assert!(pending.is_empty() && pending.txns == 0 && pending.bytes == 0);
    }

    #[test]
    fn a_transaction_larger_than_a_batch_goes_alone() {
        let lane = CancellationToken::new();
        let mut pending = Pending::default();
        pending.add(chunk(&lane, &[1, BATCH_BYTES_MAX + 1, 1]));
        let sizes: Vec<usize> = (0..3).map(|_| pending.take_batch().0.len()).collect();
        assert_eq!(sizes, [1, 1, 1]);
    }

    #[test]
    fn nothing_is_taken_from_a_broken_lane() {
        let origins = Lanes::default();
        let broken = origins.open(1);
        let intact = origins.open(2);
        let mut pending = Pending::default();
        pending.add(chunk(&broken, &[1, 1]));
        pending.add(chunk(&intact, &[7]));
        // A new lane breaks the previous one of the same origin.
        origins.open(1);
        pending.add(chunk(&broken, &[1]));

        let (txns, lanes) = pending.take_batch();
        assert_eq!((txns.len(), txns[0].len(), lanes.len()), (1, 7, 1));
        assert!(pending.is_empty() && pending.txns == 0 && pending.bytes == 0);
    }
}
