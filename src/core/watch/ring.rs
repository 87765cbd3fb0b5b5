use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::{AffectedService, ServiceName};
use crate::codec;
use crate::limits::RING_OVERSIZED_MS_MAX;
use crate::types::{Event, Stat, Zxid, hash};

/// The index key of a change that can affect any service.
const ANY_SERVICE: u64 = 0;

/// This node's recent changes, in zxid order.
///
/// The ring holds every change after [`Ring::floor`] up to [`Ring::last`]. Transactions without
/// events have no entry. When a bound is exceeded, the oldest changes are evicted, except for the
/// newest one, which subscribers have yet to take. See [`Ring::oversized`].
#[derive(Debug)]
pub struct Ring {
    changes: VecDeque<Arc<Change>>,
    /// The zxids of `changes`. A search of the changes themselves would miss the CPU's cache at
    /// each step.
    zxids: VecDeque<Zxid>,
    /// The zxids of `changes`, by the hash of each service that they affect.
    by_service: BTreeSet<(u64, Zxid)>,
    bytes: usize,
    floor: Zxid,
    last: Zxid,
    /// See [`Ring::is_full`].
    is_full: bool,
    /// See [`Ring::restored_permission_change`].
    restored_permission_change: Zxid,
    txns_max: usize,
    bytes_max: usize,
}

impl Ring {
    /// Creates an empty ring that starts after `floor` and keeps at most `txns_max` changes and
    /// about `bytes_max` bytes.
    pub(super) fn new(floor: Zxid, txns_max: usize, bytes_max: usize) -> Ring {
        Ring {
            changes: VecDeque::new(),
            zxids: VecDeque::new(),
            by_service: BTreeSet::new(),
            bytes: 0,
            floor,
            last: floor,
            is_full: false,
            restored_permission_change: Zxid(0),
            txns_max,
            bytes_max,
        }
    }

    /// Returns the zxid after which the ring has all changes.
    pub fn floor(&self) -> Zxid {
        self.floor
    }

    /// Returns the zxid of the latest transaction, whether or not it had events.
    pub fn last(&self) -> Zxid {
        self.last
    }

    /// Returns whether a bound has been reached, so that earlier changes would not fit.
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// Returns the zxid of the last change to permissions among the
    /// [restored](super::Hub::prepend) transactions. The tree has no record of what that change
    /// has hidden or revealed, so a subscriber cannot resume from an earlier position.
    pub fn restored_permission_change(&self) -> Zxid {
        self.restored_permission_change
    }

    /// Returns the approximate memory usage of the changes in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Iterates over the changes after `zxid`, oldest first. Returns `None` if some of them have
    /// been evicted. Finding the first one takes O(log changes).
    pub fn since(&self, zxid: Zxid) -> Option<impl DoubleEndedIterator<Item = &Arc<Change>>> {
        if zxid < self.floor {
            return None;
        }
        let start = self.zxids.partition_point(|other| *other <= zxid);
        Some(self.changes.range(start..))
    }

    /// Returns the retained changes after `zxid` that may affect one of `services`, oldest first.
    /// Takes O(log changes) for each service and each result.
    pub fn affecting(&self, services: &[ServiceName], zxid: Zxid) -> Vec<Arc<Change>> {
        let keys = services.iter().map(hash).chain([ANY_SERVICE]);
        let found = keys.flat_map(|key| self.by_service.range((key, zxid)..=(key, Zxid(u64::MAX))));
        let later: BTreeSet<Zxid> = found.map(|(_, at)| *at).filter(|at| *at > zxid).collect();
        later.into_iter().filter_map(|at| self.get(at).cloned()).collect()
    }

    /// Returns the change for `zxid`, or `None` if that transaction had no events or has been
    /// evicted. Takes O(log changes).
    pub fn get(&self, zxid: Zxid) -> Option<&Arc<Change>> {
        self.changes.get(self.zxids.binary_search(&zxid).ok()?)
    }

    /// Returns the newest change if it exceeds the size limit on its own. The ring holds such a
    /// change only to deliver it, so it must not be stored or shared.
    pub fn oversized(&self) -> Option<&Arc<Change>> {
        self.changes.back().filter(|_| self.bytes > self.bytes_max)
    }

    /// See [`Hub::evict_oversized`](super::Hub::evict_oversized).
    pub(super) fn evict_oversized(&mut self, now_ms: u64) -> Option<Arc<Change>> {
        if now_ms.saturating_sub(self.oversized()?.published_ms) < RING_OVERSIZED_MS_MAX {
            return None;
        }
        self.evict_oldest()
    }

    fn evict_oldest(&mut self) -> Option<Arc<Change>> {
        let oldest = self.changes.pop_front()?;
        self.zxids.pop_front();
        for entry in oldest.index_entries() {
            self.by_service.remove(&entry);
        }

        self.bytes -= oldest.bytes();
        self.floor = oldest.zxid();
        self.is_full = true;
        Some(oldest)
    }

    /// Records a transaction without events.
    pub(super) fn advance(&mut self, zxid: Zxid) {
        debug_assert!(zxid > self.last, "{zxid} does not follow {}", self.last);
        self.last = zxid;
    }

    /// Adds a transaction with events, and evicts old ones if a bound is exceeded.
    pub(super) fn push(&mut self, change: Arc<Change>) {
        self.advance(change.zxid());
        self.bytes += change.bytes();
        self.zxids.push_back(change.zxid());
        self.by_service.extend(change.index_entries());
        self.changes.push_back(change);

        while self.changes.len() > 1
            && (self.changes.len() > self.txns_max || self.bytes > self.bytes_max)
        {
            self.evict_oldest();
        }
        debug_assert!(self.floor < self.last, "a change is not evicted as it is added");
    }

    /// See [`Hub::prepend`](super::Hub::prepend).
    pub(super) fn prepend(
        &mut self,
        (after, upto): (Zxid, Zxid),
        changes: Vec<Change>,
        last_permission_change: Zxid,
    ) {
        let old_floor = self.floor;
        if self.is_full || after >= old_floor || upto < old_floor {
            return;
        }

        self.floor = after;
        self.restored_permission_change =
            self.restored_permission_change.max(last_permission_change.min(old_floor));

        for change in changes.into_iter().rev().filter(|change| change.zxid() <= old_floor) {
            let bytes = self.bytes + change.bytes();
            if self.changes.len() >= self.txns_max || bytes > self.bytes_max {
                self.floor = change.zxid();
                self.is_full = true;
                return;
            }
            self.bytes = bytes;
            self.zxids.push_front(change.zxid());
            self.by_service.extend(change.index_entries());
            self.changes.push_front(Arc::new(change));
        }
    }

    /// Clears the ring after the node has installed a snapshot of the state at `floor`, because the
    /// changes leading up to it are unknown.
    pub(super) fn reset(&mut self, floor: Zxid) {
        *self = Ring::new(floor, self.txns_max, self.bytes_max);
    }
}

/// The estimated memory usage of an event, excluding its path and data. It covers the event, its
/// cache slot, and the fixed part of its JSON encoding (the field names and the eleven numbers of
/// the stat).
const EVENT_BYTES: usize = 512;

/// The events of one applied transaction, shared by all subscribers.
#[derive(Debug)]
pub struct Change {
    pub(super) zxid: Zxid,
    pub(super) events: Vec<Event>,
    /// The service that each event affects. Empty if no event affects a service.
    pub(super) services: Vec<Option<AffectedService>>,
    /// The indexes of the events that affect a service, sorted by that service.
    pub(super) by_service: Box<[usize]>,
    /// See [`Change::affecting_any_service`].
    pub(super) affects_any_service: bool,
    /// See [`Change::routine`].
    pub(super) is_routine: bool,
    /// A lazily filled cache of each event's encoding for znode streams.
    pub(super) encoded: OnceLock<Box<[OnceLock<Bytes>]>>,
    /// When this node published the change.
    pub(super) published_ms: u64,
    /// Whether every event is spread over waves.
    pub(super) is_spread: bool,
}

impl Change {
    /// Creates a change from the events of one transaction, in the order in which they were
    /// applied.
    pub fn new(zxid: Zxid, events: Vec<Event>) -> Change {
        Change {
            zxid,
            events,
            services: Vec::new(),
            by_service: Box::default(),
            affects_any_service: false,
            is_routine: false,
            encoded: OnceLock::new(),
            published_ms: 0,
            is_spread: false,
        }
    }

    /// Attaches, for each event, the service whose instances it may change.
    pub fn with_services(self, services: Vec<Option<AffectedService>>) -> Change {
        let mut indexes = Vec::from_iter((0..services.len()).filter(|it| services[*it].is_some()));
        if indexes.is_empty() {
            return self;
        }

        indexes.sort_by_key(|index| services[*index].as_ref().map(|it| &it.service));
        Change { services, by_service: indexes.into(), ..self }
    }

    /// Makes [`Ring::affecting`] return the change for every service.
    pub fn affecting_any_service(self) -> Change {
        Change { affects_any_service: true, ..self }
    }

    /// Declares that the [log readers](super::Hub::read_logs) of the affected services need not
    /// examine the events, and so get no message.
    pub fn routine(self) -> Change {
        Change { is_routine: true, ..self }
    }

    /// Returns the transaction's zxid.
    pub fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// Returns the events in the order in which they were applied.
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// Returns the service that the event at `index` affects, if any.
    pub fn affected_service(&self, index: usize) -> Option<&AffectedService> {
        self.services.get(index)?.as_ref()
    }

    /// Iterates over the events that affect `service`, in order. Takes O(log events + results),
    /// which matters when a session with thousands of services ends.
    pub fn events_of(&self, service: &ServiceName) -> impl Iterator<Item = &Event> {
        let service_at = |index: &usize| self.affected_service(*index).map(|it| &it.service);
        let start = self.by_service.partition_point(|index| service_at(index) < Some(service));

        let rest = self.by_service[start..].iter();
        let indexes = rest.take_while(move |index| service_at(index) == Some(service));
        indexes.map(|index| &self.events[*index])
    }

    /// Iterates over the change's entries in the ring's index of services.
    fn index_entries(&self) -> impl Iterator<Item = (u64, Zxid)> {
        let keys = self.services.iter().flatten().map(|affected| hash(&affected.service));
        keys.chain(self.affects_any_service.then_some(ANY_SERVICE)).map(|key| (key, self.zxid))
    }

    /// Returns the cached encoding of the event at `index`. `encode` runs only for the first
    /// caller, so it must not depend on the subscriber.
    pub fn encoded(&self, index: usize, encode: impl FnOnce(Zxid, &Event) -> Bytes) -> Bytes {
        let slots = || self.events.iter().map(|_| OnceLock::new()).collect();
        let slot = &self.encoded.get_or_init(slots)[index];
        slot.get_or_init(|| encode(self.zxid, &self.events[index])).clone()
    }

    /// Estimates the memory usage of the change. The estimate allows for base64 data in the cached
    /// encoding, so it is rarely too low. Takes O(events).
    pub fn bytes(&self) -> usize {
        let mut total = 0;
        for event in &self.events {
            let data_bytes = event.data.as_ref().map_or(0, |data| data.len());
            let encoded_bytes = data_bytes.div_ceil(3) * 8;

            // Events share their ACLs in memory, but not once they are stored.
            let fixed_bytes = EVENT_BYTES.max(codec::encoded_len(&event.acl));
            total += fixed_bytes + 4 * event.path.as_str().len() + data_bytes + encoded_bytes;

            if let Some((former_data, _)) = event.former.as_deref() {
                total += size_of::<Stat>() + former_data.as_ref().map_or(0, |data| data.len());
            }
        }
        total
    }
}

/// The non-empty subset of a change's events that a subscriber receives. Cloning is O(1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// All events. This is the usual case, because most transactions have only one.
    All,
    /// The events with these indexes, in ascending order. Subscribers with the same filters share
    /// the list.
    Only(Arc<[u32]>),
}

impl Selection {
    /// Creates a selection of `indexes` out of `event_count` events. `indexes` must be ascending
    /// and free of duplicates.
    pub(super) fn new(indexes: Vec<u32>, event_count: usize) -> Selection {
        debug_assert!(!indexes.is_empty(), "a selection must contain at least one event");
        if indexes.len() == event_count { Selection::All } else { Selection::Only(indexes.into()) }
    }
}

/// The part of a transaction that one subscriber receives.
#[derive(Clone, Debug)]
pub struct Message {
    /// The whole transaction.
    pub change: Arc<Change>,
    /// The events of `change` that match the subscriber's filters.
    pub which: Selection,
}

impl Message {
    /// Iterates over the selected events in order, each with its index in the change.
    pub fn events(&self) -> impl Iterator<Item = (usize, &Event)> {
        let (all, only): (_, &[u32]) = match &self.which {
            Selection::All => (0..self.change.events.len(), &[]),
            Selection::Only(indexes) => (0..0, indexes),
        };
        let indexes = all.chain(only.iter().map(|index| *index as usize));
        indexes.map(|index| (index, &self.change.events[index]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    use crate::types::EventKind::{Created, Deleted};
    use crate::watch::hub::tests::event;

    fn change(zxid: u64) -> Arc<Change> {
        Arc::new(Change::new(Zxid(zxid), vec![event(Created, "/a")]))
    }

    fn zxids(ring: &Ring, since: u64) -> Result<Vec<u64>, u64> {
        let changes = ring.since(Zxid(since)).ok_or(ring.floor().0)?;
        Ok(changes.map(|change| change.zxid().0).collect())
    }

    #[test]
    fn since_yields_later_changes_and_fails_below_the_floor() {
        let mut ring = Ring::new(Zxid(10), 3, usize::MAX);
        assert_eq!((zxids(&ring, 10), zxids(&ring, 9)), (Ok(vec![]), Err(10)));

        ring.push(change(12));
        ring.advance(Zxid(13));
        ring.push(change(15));
        assert_eq!(zxids(&ring, 10), Ok(vec![12, 15]));
        assert_eq!(zxids(&ring, 12), Ok(vec![15]));
        assert_eq!(zxids(&ring, 13), Ok(vec![15]));
        assert_eq!(zxids(&ring, 99), Ok(vec![]));
        assert_eq!(ring.last(), Zxid(15));
    }

    #[test]
    fn the_floor_is_the_last_evicted_change() {
        let mut ring = Ring::new(Zxid(0), 2, usize::MAX);
        for zxid in 1..=4 {
            ring.push(change(zxid));
        }

        assert_eq!((ring.floor(), ring.changes.len()), (Zxid(2), 2));
        assert_eq!((zxids(&ring, 2), zxids(&ring, 1)), (Ok(vec![3, 4]), Err(2)));
        assert!(ring.get(Zxid(2)).is_none() && ring.get(Zxid(3)).is_some());
    }

    #[test]
    fn the_size_limit_evicts_the_oldest_changes_at_once_and_the_newest_later() {
        let change_bytes = change(1).bytes();
        let mut ring = Ring::new(Zxid(0), 100, 2 * change_bytes);
        for zxid in 1..=3 {
            ring.push(change(zxid));
        }
        assert_eq!((ring.floor(), ring.bytes()), (Zxid(1), 2 * change_bytes));

        let large = (0..9).map(|_| event(Created, "/a")).collect();
        ring.push(Arc::new(Change::new(Zxid(4), large)));
        assert_eq!((zxids(&ring, 3), ring.bytes()), (Ok(vec![4]), 9 * change_bytes));

        assert!(ring.evict_oversized(RING_OVERSIZED_MS_MAX - 1).is_none());
        assert!(ring.evict_oversized(RING_OVERSIZED_MS_MAX).is_some());
        assert_eq!((zxids(&ring, 3), ring.bytes()), (Err(4), 0));
    }

    #[test]
    fn a_reset_ring_begins_at_the_snapshot() {
        let mut ring = Ring::new(Zxid(0), 9, usize::MAX);
        ring.push(change(1));
        ring.reset(Zxid(50));
        assert_eq!((zxids(&ring, 49), zxids(&ring, 50)), (Err(50), Ok(vec![])));
        assert_eq!((ring.changes.is_empty(), ring.bytes(), ring.last()), (true, 0, Zxid(50)));
    }

    #[test]
    fn an_event_is_encoded_once_and_shared() {
        let change = Change::new(Zxid(7), vec![event(Created, "/a"), event(Deleted, "/b")]);
        let calls = Cell::new(0);
        let encode = |zxid: Zxid, event: &Event| {
            calls.set(calls.get() + 1);
            Bytes::from(format!("{zxid} {}", event.path))
        };

        let first = change.encoded(1, encode);
        let again = change.encoded(1, encode);
        assert_eq!((&first[..], calls.get()), (&b"7 /b"[..], 1));
        assert_eq!(first.as_ptr(), again.as_ptr(), "the same bytes, not a copy");
        assert_eq!(&change.encoded(0, encode)[..], b"7 /a");
    }

    #[test]
    fn a_message_yields_only_its_events_with_their_indexes() {
        let events = vec![event(Created, "/a"), event(Created, "/b"), event(Created, "/c")];
        let change = Arc::new(Change::new(Zxid(1), events));
        let indexes = |which| {
            let message = Message { change: change.clone(), which };
            message
                .events()
                .map(|(index, event)| (index, event.path.to_string()))
                .collect::<Vec<_>>()
        };

        assert_eq!(
            indexes(Selection::new(vec![0, 2], 3)),
            [(0, "/a".to_owned()), (2, "/c".to_owned())]
        );
        assert_eq!(indexes(Selection::new(vec![0, 1, 2], 3)).len(), 3);
        assert_eq!(Selection::new(vec![0, 1, 2], 3), Selection::All);
    }

    #[test]
    fn the_index_has_exactly_the_retained_changes_of_each_service() {
        let [web, db] = ["web", "db"].map(|name| ServiceName::new("", name));
        let of = |zxid, service: &ServiceName| {
            let affected = AffectedService { service: service.clone(), is_list: false };
            Change::new(Zxid(zxid), vec![event(Created, "/a")]).with_services(vec![Some(affected)])
        };
        let layout = Change::new(Zxid(5), vec![event(Deleted, "/roost/policies/layout/ours")]);

        let mut ring = Ring::new(Zxid(2), 5, usize::MAX);
        for change in [of(3, &db), of(4, &web), layout.affecting_any_service()] {
            ring.push(Arc::new(change));
        }
        ring.prepend((Zxid(0), Zxid(2)), vec![of(1, &web), of(2, &db)], Zxid(0));

        let found = |services: &[ServiceName], since| {
            Vec::from_iter(ring.affecting(services, Zxid(since)).iter().map(|it| it.zxid().0))
        };
        assert_eq!(found(std::slice::from_ref(&web), 0), [1, 4, 5]);
        assert_eq!(found(&[web, db], 1), [2, 3, 4, 5]);

        for zxid in 6..=10 {
            ring.push(change(zxid));
        }
        assert!(ring.by_service.is_empty());
    }
}
