//! The queue of transactions that this node's clients have submitted and that this node has not
//! applied yet, in sequence order.
//!
//! Invariants:
//!
//! - The sequence numbers in the queue are contiguous.
//! - `cursor`, the next sequence number to send, lies between the front and the end of the queue.
//! - Slots are removed only from the front, once their transaction has been applied. A
//!   transaction that has lost its [`Validity`] becomes a no-op with the same sequence number.
//!
//! The writes of a client that exceeds its share wait outside the queue, and have no sequence
//! number yet (see [`flows`](crate::node::fairness::flows)). They count towards the limits of the
//! outbox.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use tokio::sync::oneshot;

use roost_core::batch;
use roost_core::limits::{OUTBOX_BYTES_MAX, OUTBOX_TXNS_MAX, TXN_BYTES_MAX};
use roost_core::types::{Error, Op, SessionId, Txn};
use roost_core::watch::WatcherId;
use roost_net::process::memory_budget;

use crate::node::TxnResult;
use crate::node::apply::subscribers::channels::ChannelTable;
use crate::node::apply::validity::Validity;
use crate::node::capacity::space::SpaceClaim;
use crate::node::fairness::flows::{Charge, Flow, FlowTable};
use crate::node::time::MonotonicTime;

/// A pending write takes this multiple of its size, for its copies in the request, the op, the
/// queue and the log entry.
const COPIES_PER_WRITE: usize = 4;
/// A node with little memory queues fewer of the transactions that are larger than this, in bytes.
const SMALL_TXN_BYTES_MAX: usize = 1 << 10;

/// The error for a write that the outbox cannot take now.
pub(crate) const QUEUE_FULL: Error =
    Error::Busy { what: "the node's write queue", retry_after_ms: 100 };

struct Slot {
    encoded: Bytes,
    waiter: Waiter,
    validity: Validity,
    /// How much the transaction can add to the state, in bytes.
    growth: u64,
    /// `None` for roost's own writes, which never wait.
    charge: Option<Charge>,
}

impl Slot {
    /// Replaces the transaction with a no-op. An earlier copy may be in the log already, so the
    /// outcome is unknown.
    fn withdraw(&mut self) {
        let origin = batch::origin(&self.encoded);
        tracing::debug!(seq = origin.seq, "withdrawing a write that is too late");

        // With the idempotency key, a retry would get the result of the no-op.
        let no_op = Txn { origin, ..Txn::new(SessionId::NONE, Vec::new(), Op::NOOP) };
        self.encoded = batch::encode_txn(&no_op).into();
        self.waiter = Waiter::Nobody;
        self.validity = Validity::Always;
    }
}

/// A transaction that has no sequence number yet.
struct UnnumberedWrite {
    encoded: Vec<u8>,
    waiter: Waiter,
    validity: Validity,
    growth: u64,
}

/// The recipient of a transaction's result.
pub(crate) enum Waiter {
    /// A caller that waits for this one result.
    Once(oneshot::Sender<TxnResult>),
    /// A connection that receives all of its results in order.
    Channel(WatcherId),
    /// The result is not needed.
    Nobody,
}

impl Waiter {
    fn is_cancelled(&self) -> bool {
        matches!(self, Waiter::Once(waiter) if waiter.is_closed())
    }

    /// Delivers `result`. `None` means that the outcome is unknown.
    fn complete(self, result: Option<TxnResult>, channels: &mut ChannelTable) {
        match (self, result) {
            // The client may have disconnected. The write has taken effect regardless.
            (Waiter::Once(waiter), Some(result)) => drop(waiter.send(result)),
            // Dropping the sender signals the unknown outcome.
            (Waiter::Once(_), None) | (Waiter::Nobody, _) => {}
            (Waiter::Channel(channel), result) => channels.push_response(channel, result),
        }
    }
}

/// The queue of pending transactions.
pub(super) struct Queue {
    slots: VecDeque<Slot>,
    flows: FlowTable<UnnumberedWrite>,
    /// The number of writes that wait in `flows`.
    waiting: usize,

    /// The sequence number of the first slot.
    front_seq: u64,

    /// The sequence number of the next transaction to send.
    cursor: u64,
    /// Lower sequence numbers were sent before the last [`Queue::rewind`], so gap reports about
    /// them are stale.
    sent_before_rewind: u64,

    /// The total size of the encoded transactions.
    bytes: usize,
    /// The total size up to which large transactions are accepted.
    large_bytes_max: usize,
    /// The total growth of the transactions.
    growth: u64,
}

impl Queue {
    pub(super) fn new() -> Queue {
        let budget = memory_budget(OUTBOX_BYTES_MAX * COPIES_PER_WRITE) / COPIES_PER_WRITE;
        Queue {
            slots: VecDeque::new(),
            flows: FlowTable::new(),
            waiting: 0,
            front_seq: 1,
            cursor: 1,
            sent_before_rewind: 0,
            bytes: 0,
            large_bytes_max: budget.max(TXN_BYTES_MAX),
            growth: 0,
        }
    }

    /// Accepts an encoded transaction, whose result will go to `waiter`. Returns its sequence
    /// number, or `None` if it waits for its turn. Fails with `Busy` if the queue or the client's
    /// share of it is full, or if the queued transactions may use up the space that `claim` needs.
    pub(super) fn push(
        &mut self,
        encoded: Vec<u8>,
        waiter: Waiter,
        validity: Validity,
        claim: SpaceClaim,
        charge: Option<Charge>,
    ) -> Result<Option<u64>, Error> {
        let is_small = encoded.len() <= SMALL_TXN_BYTES_MAX;
        let bytes_max = if is_small { OUTBOX_BYTES_MAX } else { self.large_bytes_max };
        let free_txns = OUTBOX_TXNS_MAX.checked_sub(self.len() + 1);
        let free_bytes = bytes_max.checked_sub(self.bytes + encoded.len());
        let has_room = free_txns.zip(free_bytes).is_some_and(|(txns, bytes)| {
            charge.as_ref().is_none_or(|charge| self.flows.has_room(charge, txns, bytes))
        });
        let lacks_space = claim.growth > 0 && self.growth > claim.pending_growth_max;
        if lacks_space || !has_room {
            return Err(QUEUE_FULL);
        }

        self.bytes += encoded.len();
        self.growth += claim.growth;
        let write = UnnumberedWrite { encoded, waiter, validity, growth: claim.growth };

        match charge {
            Some(charge) if !charge.flow.is_channel && self.flows.must_wait(&charge.flow) => {
                self.waiting += 1;
                self.flows.enqueue(charge, write);
                Ok(None)
            }
            charge => {
                if let Some(charge) = &charge {
                    self.flows.admit(charge);
                }
                Ok(Some(self.append(write, charge)))
            }
        }
    }

    /// Gives `write` the next sequence number, and returns that.
    fn append(&mut self, write: UnnumberedWrite, charge: Option<Charge>) -> u64 {
        let UnnumberedWrite { mut encoded, waiter, validity, growth } = write;
        let seq = self.seqs().end;
        batch::set_seq(&mut encoded, seq);
        tracing::debug!(seq, bytes = encoded.len(), "queued a write for the leader");

        self.slots.push_back(Slot { encoded: encoded.into(), waiter, validity, growth, charge });
        seq
    }

    /// Returns whether a channel of `flow`, whose latest write was `last_seq`, has to hold back its
    /// next one. A channel may always have one write, so that a busy session cannot starve a quiet
    /// one behind the same proxy.
    pub(super) fn must_hold_back(&self, flow: &Flow, last_seq: u64) -> bool {
        last_seq >= self.front_seq && self.flows.must_wait(flow)
    }

    pub(super) fn set_window(&mut self, window: usize) {
        self.flows.window = window;
    }

    /// Passes the share of a finished write on to the waiting writes of the same flow.
    fn release(&mut self, finished: &Charge) {
        self.flows.release(finished);

        while let Some((charge, write)) = self.flows.next(&finished.flow) {
            self.waiting -= 1;

            // A cancelled request may have been cleaned up after, by a write that did not wait.
            if write.waiter.is_cancelled() {
                self.flows.release(&charge);
                self.bytes -= write.encoded.len();
                self.growth -= write.growth;
            } else {
                self.append(write, Some(charge));
            }
        }
    }

    pub(super) fn next_unsent_seq(&self) -> u64 {
        self.cursor
    }

    /// Returns since when the oldest caller has been waiting, if there is any.
    pub(super) fn awaited_since(&self) -> Option<MonotonicTime> {
        self.slots.iter().find_map(|slot| match slot.validity {
            Validity::WhileAwaited(since) if !slot.waiter.is_cancelled() => Some(since),
            _ => None,
        })
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.cursor < self.seqs().end
    }

    /// Returns the next unsent transactions and advances the cursor past them. Takes at most
    /// `txns_max` and `bytes_max`, except that the first transaction is taken whatever its size.
    ///
    /// They are meant for the leader of `term`. Those that are no longer valid become no-ops.
    pub(super) fn take_unsent(
        &mut self,
        now: MonotonicTime,
        term: u64,
        txns_max: usize,
        bytes_max: usize,
    ) -> Vec<Bytes> {
        debug_assert!(self.cursor >= self.front_seq, "the cursor is never before the front");
        let from = (self.cursor - self.front_seq) as usize;
        debug_assert!(from <= self.slots.len(), "the cursor is never past the end");

        let mut bytes = 0;
        let mut taken = Vec::new();
        for slot in self.slots.range_mut(from..).take(txns_max) {
            if !slot.validity.holds(now, term, !slot.waiter.is_cancelled()) {
                self.bytes -= slot.encoded.len();
                slot.withdraw();
                self.bytes += slot.encoded.len();
            }

            bytes += slot.encoded.len();
            if bytes > bytes_max && !taken.is_empty() {
                break;
            }
            taken.push(slot.encoded.clone());
        }

        self.cursor += taken.len() as u64;
        taken
    }

    /// Moves the cursor back to the front, so that every unapplied transaction is sent again.
    pub(super) fn rewind(&mut self) {
        self.sent_before_rewind = self.cursor;
        self.cursor = self.front_seq;
    }

    /// Handles a report that transaction `seq` reached the tree ahead of an earlier one. Rewinds
    /// the queue and returns `true`, unless the report predates the last rewind.
    pub(super) fn on_gap(&mut self, seq: u64) -> bool {
        let is_current = seq >= self.sent_before_rewind;
        if is_current {
            self.rewind();
        }
        is_current
    }

    /// Removes the applied transaction `seq` from the front, and delivers its `result`.
    pub(super) fn on_applied(&mut self, seq: u64, result: TxnResult, channels: &mut ChannelTable) {
        if seq < self.front_seq {
            // The queue was cleared for shutdown, but its transactions can still be applied.
            return;
        }

        assert_eq!(seq, self.front_seq, "the tree applies an origin's transactions in order");
        if let Some(slot) = self.pop() {
            slot.waiter.complete(Some(result), channels);
        }
    }

    /// Handles the installation of a snapshot that contains every transaction up to `last_seq`.
    ///
    /// Their results are lost. A transaction with an idempotency key gets its `stored_result`, and
    /// the others complete with an unknown outcome. Later transactions are sent again.
    pub(super) fn on_snapshot(
        &mut self,
        last_seq: u64,
        stored_result: impl Fn(SessionId, &str) -> Option<TxnResult>,
        channels: &mut ChannelTable,
    ) {
        while self.front_seq <= last_seq {
            let Some(slot) = self.pop() else { break };
            let txn = batch::decode_txn(&slot.encoded).ok();
            let result = txn.and_then(|txn| stored_result(txn.session, &txn.idempotency_key?));
            slot.waiter.complete(result, channels);
        }

        self.rewind();
    }

    fn pop(&mut self) -> Option<Slot> {
        let slot = self.slots.pop_front()?;
        self.bytes -= slot.encoded.len();
        self.growth -= slot.growth;
        self.front_seq += 1;
        self.cursor = self.cursor.max(self.front_seq);
        if let Some(charge) = &slot.charge {
            self.release(charge);
        }

        debug_assert_eq!(
            self.slots.is_empty(),
            self.bytes == 0,
            "the byte count covers exactly the queued transactions"
        );
        Some(slot)
    }

    /// Returns the sequence numbers of the queued transactions. All lower ones have been applied.
    pub(super) fn seqs(&self) -> Range<u64> {
        self.front_seq..self.front_seq + self.slots.len() as u64
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len() + self.waiting
    }

    /// Empties the queue, completing every transaction with an unknown outcome.
    pub(super) fn clear(&mut self, channels: &mut ChannelTable) {
        while let Some(slot) = self.pop() {
            slot.waiter.complete(None, channels);
        }
    }
}

/// Encodes a transaction for the queue. Rejects one that could not be decoded, because it would
/// halt every node once it reached the log.
pub(crate) fn encode(txn: &Txn) -> Result<Vec<u8>, Error> {
    let is_multi = |op: &Op| matches!(op, Op::Multi(_));
    if let Op::Multi(ops) = &txn.op
        && let Some(index) = ops.iter().position(is_multi)
    {
        let reason = "a multi cannot contain another multi".to_owned();
        return Err(Error::Invalid { why: reason, multi_index: Some(index as u32) });
    }

    if let Op::Keys(keys) = &txn.op
        && let Err(err) = keys.check()
    {
        let reason = format!("the key transaction is invalid: {err:?}");
        return Err(Error::Invalid { why: reason, multi_index: None });
    }

    let encoded = batch::encode_txn(txn);
    if encoded.len() > roost_core::limits::TXN_BYTES_MAX {
        return Err(Error::TooLarge {
            what: "the write, in bytes,",
            limit: roost_core::limits::TXN_BYTES_MAX as u64,
        });
    }
    Ok(encoded)
}

#[cfg(test)]
mod tests {
    use roost_core::identity::ClientId;
    use roost_core::limits::WRITE_WINDOW_MAX;
    use roost_core::types::{Origin, Reply, ZnodePath, Zxid};
    use roost_core::watch::Bounds;

    use super::*;

    const NOW: MonotonicTime = MonotonicTime::ZERO;

    /// Queues a transaction and returns the receiver for its result.
    fn push(outbox: &mut Queue) -> Result<oneshot::Receiver<TxnResult>, Error> {
        let (waiter, receiver) = oneshot::channel();
        outbox
            .push(
                encoded(),
                Waiter::Once(waiter),
                Validity::WhileAwaited(NOW),
                SpaceClaim::default(),
                None,
            )
            .map(|_| receiver)
    }

    fn txn(op: Op) -> Txn {
        Txn {
            origin: Origin { node: 1, incarnation: 1, seq: 0 },
            ..Txn::new(SessionId::NONE, Vec::new(), op)
        }
    }

    fn check() -> Op {
        Op::Check { path: ZnodePath::root(), version: None }
    }

    fn encoded() -> Vec<u8> {
        encode(&txn(check())).unwrap()
    }

    #[test]
    fn undecodable_transactions_are_rejected() {
        let multi = Op::Multi(vec![check(), check()]);
        assert!(batch::decode_txn(&encode(&txn(multi.clone())).unwrap()).is_ok());

        let nested = txn(Op::Multi(vec![check(), multi]));
        assert!(batch::decode_txn(&batch::encode_txn(&nested)).is_err());
        assert!(matches!(encode(&nested), Err(Error::Invalid { multi_index: Some(1), .. })));

        let data = Some(roost_core::types::Data::new(&vec![0; roost_core::limits::TXN_BYTES_MAX]));
        let large = Op::SetData { path: ZnodePath::root(), data, version: None };
        assert!(matches!(encode(&txn(large)), Err(Error::TooLarge { .. })));
    }

    fn seqs(taken: &[Bytes]) -> Vec<u64> {
        taken.iter().map(|txn| batch::decode_txn(txn).unwrap().origin.seq).collect()
    }

    fn result_at(zxid: u64) -> TxnResult {
        TxnResult { zxid: Zxid(zxid), result: Ok(Reply::Checked) }
    }

    #[test]
    fn numbers_are_contiguous_and_sent_once_in_order() {
        let mut outbox = Queue::new();
        let _receivers: Vec<_> = (0..5).map(|_| push(&mut outbox).unwrap()).collect();

        assert_eq!(seqs(&outbox.take_unsent(NOW, 1, 2, usize::MAX)), [1, 2]);
        assert_eq!(
            seqs(&outbox.take_unsent(NOW, 1, 9, 1)),
            [3],
            "one entry is sent even if it exceeds the limit"
        );
        assert_eq!(seqs(&outbox.take_unsent(NOW, 1, 9, usize::MAX)), [4, 5]);
        assert!(outbox.take_unsent(NOW, 1, 9, usize::MAX).is_empty());
    }

    #[test]
    fn a_withdrawn_write_keeps_only_its_origin_and_its_outcome_is_unknown() {
        let mut outbox = Queue::new();
        let origin = Origin { node: 2, incarnation: 3, seq: 1 };
        let keyed = Txn { origin, idempotency_key: Some("k".into()), ..txn(check()) };
        let (waiter, mut receiver) = oneshot::channel();
        let encoded = encode(&keyed).unwrap();
        outbox
            .push(encoded, Waiter::Once(waiter), Validity::InTerm(1), SpaceClaim::default(), None)
            .unwrap();

        for (term, expected) in [(1, keyed), (2, Txn { origin, ..txn(Op::NOOP) })] {
            outbox.rewind();
            let taken = outbox.take_unsent(NOW + 60_000, term, 9, usize::MAX);
            assert_eq!(batch::decode_txn(&taken[0]), Ok(expected));
        }

        apply(&mut outbox, 1);
        assert_eq!(receiver.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert_eq!((outbox.len(), outbox.bytes), (0, 0));
    }

    #[test]
    fn results_after_clear_are_dropped() {
        let mut outbox = Queue::new();
        let mut channels = ChannelTable::new(Bounds::default());
        let mut receivers: Vec<_> = (0..2).map(|_| push(&mut outbox).unwrap()).collect();

        outbox.clear(&mut channels);
        outbox.on_applied(1, result_at(10), &mut channels);
        outbox.on_applied(2, result_at(11), &mut channels);
        assert!(receivers.iter_mut().all(|receiver| receiver.try_recv().is_err()));
    }

    #[test]
    fn rewind_resends_unapplied_transactions() {
        let mut outbox = Queue::new();
        let mut receivers: Vec<_> = (0..4).map(|_| push(&mut outbox).unwrap()).collect();
        outbox.take_unsent(NOW, 1, 9, usize::MAX);

        outbox.on_applied(1, result_at(10), &mut ChannelTable::new(Bounds::default()));
        outbox.rewind();

        assert_eq!(seqs(&outbox.take_unsent(NOW, 1, 9, usize::MAX)), [2, 3, 4]);
        assert_eq!(receivers[0].try_recv().unwrap().zxid, Zxid(10));
        assert!(receivers[1].try_recv().is_err());
    }

    #[test]
    fn each_gap_is_acted_on_once() {
        let mut outbox = Queue::new();
        let _receivers: Vec<_> = (0..4).map(|_| push(&mut outbox).unwrap()).collect();
        outbox.take_unsent(NOW, 1, 9, usize::MAX);
        assert!(outbox.on_gap(3));

        outbox.take_unsent(NOW, 1, 9, usize::MAX);
        assert!(!outbox.on_gap(4), "4 was sent before the rewind that 3 caused");

        let _later = push(&mut outbox).unwrap();
        outbox.take_unsent(NOW, 1, 9, usize::MAX);
        assert!(outbox.on_gap(5));
    }

    #[test]
    fn snapshot_completes_skipped_transactions_and_resends_the_rest() {
        let mut outbox = Queue::new();
        let (waiter, mut keyed) = oneshot::channel();
        let with_key = Txn { idempotency_key: Some("k".into()), ..txn(check()) };
        outbox
            .push(
                encode(&with_key).unwrap(),
                Waiter::Once(waiter),
                Validity::WhileAwaited(NOW),
                SpaceClaim::default(),
                None,
            )
            .unwrap();
        let mut unkeyed = push(&mut outbox).unwrap();
        let mut later = push(&mut outbox).unwrap();
        outbox.take_unsent(NOW, 1, 9, usize::MAX);

        let stored_result =
            |session: SessionId, key: &str| (session.is_none() && key == "k").then(|| result_at(7));
        outbox.on_snapshot(2, stored_result, &mut ChannelTable::new(Bounds::default()));

        assert_eq!(keyed.try_recv().unwrap().zxid, Zxid(7));
        assert!(matches!(unkeyed.try_recv(), Err(oneshot::error::TryRecvError::Closed)));
        assert!(matches!(later.try_recv(), Err(oneshot::error::TryRecvError::Empty)));
        assert_eq!(seqs(&outbox.take_unsent(NOW, 1, 9, usize::MAX)), [3]);
    }

    fn flow(name: &str) -> Flow {
        Flow { client: ClientId::User(name.into()), is_channel: false }
    }

    fn push_as(outbox: &mut Queue, name: &str) -> Result<oneshot::Receiver<TxnResult>, Error> {
        let (waiter, receiver) = oneshot::channel();
        let charge = Charge { flow: flow(name), cost: 1, bytes: encoded().len() };
        let pushed = outbox.push(
            encoded(),
            Waiter::Once(waiter),
            Validity::WhileAwaited(NOW),
            SpaceClaim::default(),
            Some(charge),
        );
        pushed.map(|_| receiver)
    }

    /// Applies up to `count` transactions, each with its sequence number as the zxid.
    fn apply(outbox: &mut Queue, count: usize) {
        let mut channels = ChannelTable::new(Bounds::default());
        for _ in 0..count {
            let Some(seq) = outbox.seqs().next() else { break };
            outbox.on_applied(seq, result_at(seq), &mut channels);
        }
    }

    #[test]
    fn a_client_that_floods_the_queue_is_overtaken_and_keeps_its_order() {
        let mut outbox = Queue::new();
        let mut heavy: Vec<_> = std::iter::from_fn(|| push_as(&mut outbox, "heavy").ok()).collect();
        assert_eq!(heavy.len(), OUTBOX_TXNS_MAX / 4 * 3);

        let mut overtaking = [push_as(&mut outbox, "light").unwrap(), push(&mut outbox).unwrap()];
        apply(&mut outbox, WRITE_WINDOW_MAX + 2);
        assert!(overtaking.iter_mut().all(|receiver| receiver.try_recv().is_ok()));

        apply(&mut outbox, usize::MAX);
        assert!(heavy.iter_mut().map(|receiver| receiver.try_recv().unwrap().zxid).is_sorted());
        assert_eq!((outbox.len(), outbox.bytes), (0, 0));
    }

    #[test]
    fn two_busy_clients_get_equal_shares_of_the_window() {
        let mut outbox = Queue::new();
        outbox.set_window(100);
        let mut receivers = [("first", 5_000), ("second", 1_000)].map(|(name, count)| {
            (0..count).map(|_| push_as(&mut outbox, name).unwrap()).collect::<Vec<_>>()
        });

        apply(&mut outbox, 1_050);
        let applied = receivers
            .each_mut()
            .map(|all| all.iter_mut().filter_map(|receiver| receiver.try_recv().ok()).count());
        assert_eq!(applied, [550, 500]);
    }

    #[test]
    fn a_waiting_write_is_dropped_with_its_request() {
        let mut outbox = Queue::new();
        outbox.set_window(100);
        let mut receivers: Vec<_> = (0..300).map(|_| push_as(&mut outbox, "a").unwrap()).collect();
        let mut last = receivers.pop().unwrap();
        drop(receivers);

        apply(&mut outbox, usize::MAX);
        assert_eq!(last.try_recv().unwrap().zxid, Zxid(101));
        assert_eq!((outbox.len(), outbox.bytes), (0, 0));
    }

    #[test]
    fn full_queue_rejects_writes_and_keeps_its_contents() {
        let mut outbox = Queue::new();
        let receivers: Vec<_> = (0..OUTBOX_TXNS_MAX).map(|_| push(&mut outbox).unwrap()).collect();
        assert!(matches!(push(&mut outbox), Err(Error::Busy { .. })));
        assert_eq!(outbox.len(), receivers.len());
    }
}
