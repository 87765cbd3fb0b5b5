//! The transactions that this node has submitted and not applied yet.
//!
//! A write is [pushed](Outbox::push), [taken](Outbox::next_chunk) by the task that sends it to the
//! leader, and removed once it has been [applied](Outbox::on_applied). Until then, a
//! [rewind](Outbox::rewind) has it sent again. `queue` is the data structure, and this file adds
//! its lock and wakes the sending task.

mod queue;

use std::ops::Range;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use roost_core::limits::{CHUNK_BYTES_MAX, CHUNK_TXNS_MAX};
use roost_core::types::{Error, SessionId};
use roost_net::clock::Clock;

use super::subscribers::channels::ChannelTable;
use super::validity::Validity;
use crate::node::TxnResult;
use crate::node::capacity::space::SpaceClaim;
use crate::node::fairness::flows::{Charge, Flow};
use crate::node::time::MonotonicTime;
use queue::Queue;

pub(crate) use queue::{QUEUE_FULL, Waiter, encode};

/// The owner of the pending transactions and of their lock.
///
/// The methods that respond to clients need the [`ChannelTable`], which is only available under the
/// lock of the subscribers. That lock is therefore always taken first.
pub(crate) struct Outbox {
    queue: Mutex<Queue>,
    /// Notified when there are new transactions to send.
    grew: Notify,
    /// Notified when the queue has been rewound, after a gap in this node's transactions or a
    /// snapshot install.
    rewound: Notify,
}

impl Outbox {
    pub(crate) fn new() -> Outbox {
        Outbox { queue: Mutex::new(Queue::new()), grew: Notify::new(), rewound: Notify::new() }
    }

    /// Accepts an encoded transaction, and wakes the sending task. See [`Queue::push`] for the
    /// result.
    pub(crate) fn push(
        &self,
        encoded: Vec<u8>,
        waiter: Waiter,
        validity: Validity,
        claim: SpaceClaim,
        charge: Option<Charge>,
    ) -> Result<Option<u64>, Error> {
        let seq = self.queue.lock().push(encoded, waiter, validity, claim, charge)?;
        self.grew.notify_one();
        Ok(seq)
    }

    /// Returns whether a channel of `flow`, whose latest write was `last_seq`, has to hold back its
    /// next one.
    pub(crate) fn must_hold_back(&self, flow: &Flow, last_seq: u64) -> bool {
        self.queue.lock().must_hold_back(flow, last_seq)
    }

    /// Waits for unsent transactions. Returns the next chunk of them for the leader of `term`, with
    /// the sequence number of the first.
    pub(crate) async fn next_chunk(&self, clock: &Clock, term: u64) -> (u64, Vec<Bytes>) {
        loop {
            let (first_seq, chunk) = {
                let now = MonotonicTime::now(clock);
                let mut queue = self.queue.lock();
                (
                    queue.next_unsent_seq(),
                    queue.take_unsent(now, term, CHUNK_TXNS_MAX, CHUNK_BYTES_MAX),
                )
            };
            if !chunk.is_empty() {
                return (first_seq, chunk);
            }

            self.grew.notified().await;
            // Yield, so that other clients can add their writes to this chunk.
            tokio::task::yield_now().await;
        }
    }

    /// Makes the next chunk start at the first transaction that has not been applied.
    pub(crate) fn rewind(&self) {
        self.queue.lock().rewind();
    }

    /// Waits until a gap or a snapshot has rewound the outbox. The sending task must then start
    /// over.
    pub(crate) async fn wait_until_rewound(&self) {
        self.rewound.notified().await;
    }

    /// Delivers the `results` of applied transactions, each with its sequence number, and rewinds
    /// if the tree reported `gaps`. `window` is the new size of the write window.
    pub(crate) fn on_applied(
        &self,
        results: Vec<(u64, TxnResult)>,
        gaps: Vec<u64>,
        window: usize,
        channels: &mut ChannelTable,
    ) {
        let mut queue = self.queue.lock();
        queue.set_window(window);

        for (seq, result) in results {
            queue.on_applied(seq, result, channels);
        }

        // Writes that were waiting for their turn may have moved up.
        if queue.has_unsent() {
            self.grew.notify_one();
        }

        for seq in gaps {
            if queue.on_gap(seq) {
                self.rewound.notify_one();
            }
        }
    }

    /// Completes the transactions up to `last_seq`, which an installed snapshot contains, and has
    /// the later ones sent again. See [`Queue::on_snapshot`] for their results.
    pub(crate) fn on_snapshot(
        &self,
        last_seq: u64,
        stored_result: impl Fn(SessionId, &str) -> Option<TxnResult>,
        channels: &mut ChannelTable,
    ) {
        self.queue.lock().on_snapshot(last_seq, stored_result, channels);
        self.rewound.notify_one();
    }

    /// Completes every transaction with an unknown outcome.
    pub(crate) fn clear(&self, channels: &mut ChannelTable) {
        self.queue.lock().clear(channels);
    }

    /// Returns the sequence numbers of the pending transactions. All lower ones have been applied.
    pub(crate) fn seqs(&self) -> Range<u64> {
        self.queue.lock().seqs()
    }

    /// Returns the number of pending transactions, including those that wait for their turn.
    pub(crate) fn len(&self) -> usize {
        self.queue.lock().len()
    }

    /// Returns since when the oldest caller has been waiting, if there is any.
    pub(crate) fn awaited_since(&self) -> Option<MonotonicTime> {
        self.queue.lock().awaited_since()
    }
}
