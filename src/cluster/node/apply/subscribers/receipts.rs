//! Tracks the streams that do not count as notified as soon as they have taken a change.
//!
//! Some clients need time to put a change into effect, for example because they reload a proxy.
//! Such a client labels its stream with a receipt ID, and counts as notified of a change only once
//! it has sent a receipt for it.
//!
//! The node itself can need time too, because a large list waits for a turn before it is encoded.
//! A stream of lists therefore reports when it has sent what it has taken.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use roost_core::types::Zxid;
use roost_core::watch::SubscriberId;

/// The zxid after which a stream has taken changes that it has not sent yet. It is atomic, so that
/// reporting a sent list does not take the subscriber lock a second time.
pub(crate) struct UnsentChanges(AtomicU64);

impl UnsentChanges {
    const NONE: u64 = u64::MAX;

    /// Records that the stream has taken the changes after `zxid`.
    pub(super) fn add_after(&self, zxid: Zxid) {
        self.0.fetch_min(zxid.0, Relaxed);
    }

    pub(crate) fn clear(&self) {
        self.0.store(UnsentChanges::NONE, Relaxed);
    }
}

/// What this node's streams have yet to confirm. There is at most one entry per subscription.
#[derive(Default)]
pub(super) struct Receipts {
    /// The receipt ID of each stream, and the zxid of its latest receipt.
    streams: HashMap<SubscriberId, (u64, Zxid)>,
    /// The same streams by receipt ID. While a client reconnects, it can have two.
    by_id: BTreeSet<(u64, SubscriberId)>,
    unsent: HashMap<SubscriberId, Arc<UnsentChanges>>,
}

impl Receipts {
    /// Expects receipts with `id` from `stream`, for the changes after `since`.
    pub(super) fn expect(&mut self, stream: SubscriberId, id: u64, since: Zxid) {
        self.remove_receipt_id(stream);
        self.streams.insert(stream, (id, since));
        self.by_id.insert((id, stream));
    }

    /// Expects `stream` to report its unsent changes through the result.
    pub(super) fn track_unsent(&mut self, stream: SubscriberId) -> Arc<UnsentChanges> {
        let none = || Arc::new(UnsentChanges(AtomicU64::new(UnsentChanges::NONE)));
        self.unsent.entry(stream).or_insert_with(none).clone()
    }

    pub(super) fn remove(&mut self, stream: SubscriberId) {
        self.unsent.remove(&stream);
        self.remove_receipt_id(stream);
    }

    fn remove_receipt_id(&mut self, stream: SubscriberId) {
        if let Some((id, _)) = self.streams.remove(&stream) {
            self.by_id.remove(&(id, stream));
        }
    }

    /// Records a receipt for the changes up to `zxid`. Returns whether a stream has that `id`.
    pub(super) fn record(&mut self, id: u64, zxid: Zxid) -> bool {
        let mut is_known = false;
        for (_, stream) in self.by_id.range((id, SubscriberId(0))..=(id, SubscriberId(u64::MAX))) {
            if let Some((_, latest)) = self.streams.get_mut(stream) {
                *latest = zxid.max(*latest);
                is_known = true;
            }
        }
        is_known
    }

    /// Returns the receipt ID of `stream`, if it has one.
    pub(super) fn id(&self, stream: SubscriberId) -> Option<u64> {
        self.streams.get(&stream).map(|(id, _)| *id)
    }

    /// Returns the zxid up to which `stream` has sent everything, if it has taken everything up to
    /// `taken`.
    pub(super) fn sent_upto(&self, stream: SubscriberId, taken: Zxid) -> Zxid {
        self.unsent.get(&stream).map_or(taken, |unsent| taken.min(Zxid(unsent.0.load(Relaxed))))
    }

    /// Like [`Receipts::sent_upto`], but also waits for the client's receipt, if it sends any.
    pub(super) fn notified_upto(&self, stream: SubscriberId, taken: Zxid) -> Zxid {
        let sent = self.sent_upto(stream, taken);
        self.streams.get(&stream).map_or(sent, |(_, latest)| sent.min(*latest))
    }
}
