use std::collections::BTreeMap;
use std::sync::Arc;

use super::subscriber::{Mailbox, MessageSource, Subscriber, drain_mailbox};
use super::table::{LookupScope, Table};
use super::{
    Bounds, Change, Delay, DelayQueue, HubMetrics, Message, Moment, Ring, Selection, Start,
    SubscriberId, Taken, Timing, UnreadChanges, Wait, Wake, Watched,
};
use crate::limits;
use crate::types::{Error, Event, SessionId, Zxid};

/// How long a client should wait before retrying when the hub is full.
const RETRY_AFTER_MS: u64 = 1_000;

/// The subscribers of one node and their pending messages. See the documentation of the `watch`
/// module.
pub struct Hub {
    bounds: Bounds,
    ring: Ring,
    table: Table,
    subscribers: BTreeMap<SubscriberId, Subscriber>,
    delays: DelayQueue<SubscriberId>,
    last_id: u64,
    counters: HubMetrics,
}

impl Hub {
    /// Creates an empty hub for a node whose state is at the zxid `last`.
    pub fn new(last: Zxid, bounds: Bounds) -> Hub {
        Hub {
            ring: Ring::new(last, bounds.ring_txns_max, bounds.ring_bytes_max),
            bounds,
            table: Table::default(),
            subscribers: BTreeMap::new(),
            delays: DelayQueue::default(),
            last_id: 0,
            counters: HubMetrics::default(),
        }
    }

    /// Returns the ring of recent changes.
    pub fn ring(&self) -> &Ring {
        &self.ring
    }

    /// Extends the ring backwards, as far as its bounds allow, with changes from before the node's
    /// snapshot. Does nothing if that would leave a gap.
    ///
    /// `changes` must be all changes after the first zxid of `span` and up to the second, oldest
    /// first. Permissions must not have changed in that span after `last_permission_change`.
    pub fn prepend(
        &mut self,
        span: (Zxid, Zxid),
        changes: Vec<Change>,
        last_permission_change: Zxid,
    ) {
        self.ring.prepend(span, changes, last_permission_change);
    }

    /// Evicts an [oversized](Ring::oversized) change once subscribers have had time to take it.
    /// Returns the change, so that the caller can free it without holding a lock.
    pub fn evict_oversized(&mut self, now_ms: u64) -> Option<Arc<Change>> {
        self.ring.evict_oversized(now_ms)
    }

    /// Returns the hub's current metrics.
    pub fn counters(&self) -> HubMetrics {
        HubMetrics {
            subscriptions: self.subscribers.len(),
            held: self.delays.count(),
            ring_bytes: self.ring.bytes(),
            ..self.counters
        }
    }

    /// Adds a subscriber that has already received everything up to `since`, from this node or
    /// another one. If `since` is `None`, the subscriber starts with a snapshot. `turn` selects its
    /// wave. Takes O(filters).
    ///
    /// The caller must call [`Hub::take`] next, without waiting to be woken. Fails with `Refused`
    /// if `watched` is empty or too long, and with `Busy` if the node has too many subscribers or
    /// filters.
    pub fn subscribe(
        &mut self,
        mut watched: Vec<Watched>,
        since: Option<Zxid>,
        turn: u64,
        wake: Wake,
    ) -> Result<(SubscriberId, Start), Error> {
        self.admit(watched.len())?;

        watched.sort_unstable();
        watched.dedup();

        self.last_id += 1;
        let id = SubscriberId(self.last_id);
        self.table.insert(id, &watched);
        self.counters.filters += watched.len();

        let (upto, (source, start)) = match since {
            None => (self.ring.last(), (MessageSource::Lost, Start::Reset)),
            Some(zxid) => (zxid, self.starting_point(zxid)),
        };
        let mut subscriber = Subscriber {
            id,
            watched,
            turn,
            joined: self.ring.last(),
            upto,
            source,
            positions: Vec::new(),
            signalled: false,
            delay: Delay::default(),
            address: Box::default(),
            session: SessionId::NONE,
            wake,
        };

        // The caller takes whatever is already available, so do not wake it for that.
        subscriber.signalled = !subscriber.is_drained();
        self.subscribers.insert(id, subscriber);
        Ok((id, start))
    }

    /// Makes a subscriber a log reader of the services that it watches now. It must call
    /// [`Hub::take_unread`] before each [`Hub::take`].
    pub fn read_logs(&mut self, id: SubscriberId) {
        if let Some(subscriber) = self.subscribers.get(&id) {
            self.table.move_to_logs(id, &subscriber.watched);
        }
    }

    /// Adds `additions` to what a subscriber watches from now on. Returns the number of
    /// [slots](Watched::slots) that the new entries take up. Fails like [`Hub::subscribe`].
    pub fn watch(&mut self, id: SubscriberId, mut additions: Vec<Watched>) -> Result<usize, Error> {
        let existing = self.subscriber(id).map_or(&[][..], |subscriber| &subscriber.watched);
        additions.retain(|target| existing.binary_search(target).is_err());
        additions.sort_unstable();
        additions.dedup();
        self.admit_filters(existing.len() + additions.len(), additions.len())?;

        let Some(subscriber) = self.subscribers.get_mut(&id) else { return Ok(0) };
        for target in &additions {
            let index = subscriber.watched.partition_point(|other| other < target);
            subscriber.watched.insert(index, target.clone());
            self.table.insert(id, std::slice::from_ref(target));
        }

        self.counters.filters += additions.len();
        Ok(additions.iter().map(Watched::slots).sum())
    }

    /// Stops a subscriber from watching `target`. Returns whether it was watching it.
    pub fn unwatch(&mut self, id: SubscriberId, target: &Watched) -> bool {
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return false };
        let Ok(index) = subscriber.watched.binary_search(target) else { return false };

        if let Watched::Service(service) = target
            && let Some(log) = self.table.logs.get_mut(service)
        {
            log.skip(service, subscriber);
        }
        subscriber.watched.remove(index);
        self.table.remove(id, std::slice::from_ref(target));
        self.counters.filters -= 1;
        true
    }

    /// Repositions a subscriber after a snapshot of the state at `snapshot_zxid`, so that it
    /// receives exactly the later changes. The caller must call [`Hub::take`] next.
    ///
    /// Returns `Reset` if the snapshot is older than the ring, and `None` if the subscriber does
    /// not exist.
    pub fn restart(&mut self, id: SubscriberId, snapshot_zxid: Zxid) -> Option<Start> {
        let (source, start) = self.starting_point(snapshot_zxid);
        let subscriber = self.subscribers.get_mut(&id)?;

        self.counters.pending -= subscriber.pending();
        self.table.read_to_end(subscriber);
        subscriber.upto = snapshot_zxid;
        subscriber.source = source;
        subscriber.signalled = !subscriber.is_drained();
        self.delays.release(id, &mut subscriber.delay);
        Some(start)
    }

    /// Removes a subscriber. Returns the zxid at which it subscribed, and the zxid up to which it
    /// had received everything.
    pub fn unsubscribe(&mut self, id: SubscriberId) -> Option<(Zxid, Zxid)> {
        let mut subscriber = self.subscribers.remove(&id)?;
        self.delays.release(id, &mut subscriber.delay);
        self.table.read_to_end(&mut subscriber);
        self.table.remove(id, &subscriber.watched);
        self.counters.filters -= subscriber.watched.len();
        self.counters.pending -= subscriber.pending();
        Some((subscriber.joined, subscriber.upto))
    }

    /// Delivers an applied transaction, whose state must already be published. Wakes the
    /// subscribers that watch it, or delays their messages. Returns the number of those
    /// subscribers.
    ///
    /// Must be called for every transaction, in order. A repeated zxid is ignored. Takes O(events ·
    /// depth + matching subscribers), not counting the log readers that are already behind.
    pub fn publish(&mut self, change: Change, timing: &Timing<'_>) -> usize {
        let zxid = change.zxid();
        let event_count = change.events().len();
        if zxid <= self.ring.last() {
            debug_assert!(event_count == 0, "{zxid} was published before: {change:?}");
            return 0;
        }
        if event_count == 0 {
            self.ring.advance(zxid);
            return 0;
        }

        let log_readers = self.append_to_logs(&change, timing);
        let (selected, unselected) = if change.is_routine {
            (self.table.select(&change, LookupScope::WithoutLogReaders, |_| true), log_readers)
        } else {
            (self.table.select(&change, LookupScope::All, |_| true), 0)
        };

        let is_spread = !timing.waves.is_empty() && timing.waves.iter().all(Option::is_some);
        let published_ms = timing.at.now_ms;
        self.ring.push(Arc::new(Change { published_ms, is_spread, ..change }));
        self.counters.published += 1;

        let audience = selected.len() + unselected;
        for (id, selection) in selected {
            self.deliver(id, zxid, selection, event_count, timing);
        }
        audience
    }

    /// Delays a subscriber that has just resumed until its wave, provided that all the changes it
    /// missed are spread over waves and none is older than one round. The age limit lets a
    /// subscriber make progress even if it keeps reconnecting between its waves.
    ///
    /// Returns whether the subscriber is delayed, in which case the caller must wait to be woken.
    /// Takes O([`limits::NOTIFY_RESUMED_SEEN_MAX`] · depth · log subscribers).
    pub fn defer(&mut self, id: SubscriberId, wait: Wait, now_ms: u64) -> bool {
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return false };
        let MessageSource::Behind = subscriber.source else { return false };
        let Some(missed) = self.ring.since(subscriber.upto) else { return false };

        // Find the oldest missed change that matches, looking at a bounded number of events.
        let mut events = 0;
        let mut oldest_ms = None;
        for change in missed {
            events += change.events().len();
            if events > limits::NOTIFY_RESUMED_SEEN_MAX {
                return false;
            }
            if (0..change.events().len()).any(|event| self.table.is_subscribed(id, change, event)) {
                if !change.is_spread {
                    return false;
                }
                oldest_ms.get_or_insert(change.published_ms);
            }
        }

        let Some(oldest_ms) = oldest_ms else { return false };
        let until_ms = (now_ms + wait.turn_ms).min(oldest_ms + wait.round_ms);
        subscriber.signalled = !self.delays.delay(id, &mut subscriber.delay, until_ms, now_ms);
        !subscriber.signalled
    }

    /// Discards a subscriber's messages, so that it needs a snapshot instead.
    pub fn skip(&mut self, id: SubscriberId) {
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return };
        self.counters.pending -= subscriber.pending();
        subscriber.source = MessageSource::Lost;
    }

    /// Calls the waker of every subscriber, without releasing delayed messages. Takes
    /// O(subscribers).
    pub fn interrupt_all(&self) {
        for subscriber in self.subscribers.values() {
            (subscriber.wake)();
        }
    }

    /// Returns whether a subscriber has to be woken before it may call [`Hub::take`], because it
    /// has no messages or they are delayed.
    pub fn is_waiting(&self, id: SubscriberId) -> bool {
        self.subscriber(id).is_some_and(|subscriber| !subscriber.signalled)
    }

    /// Returns whether any subscriber watches exactly `target`. Takes O(1).
    pub fn is_watched(&self, target: &Watched) -> bool {
        self.table.contains(target)
    }

    /// Counts the subscribers that watch something that satisfies `predicate`. Takes O(filters).
    pub fn watching(&self, mut predicate: impl FnMut(&Watched) -> bool) -> usize {
        let is_match = |subscriber: &&Subscriber| subscriber.watched.iter().any(&mut predicate);
        self.subscribers.values().filter(is_match).count()
    }

    /// Wakes the subscribers whose delay ends at or before `until_ms`.
    pub fn release_until(&mut self, until_ms: u64, at: Moment) {
        for id in self.delays.due(until_ms) {
            let Some(subscriber) = self.subscribers.get_mut(&id) else { continue };
            self.delays.delivered(id, &mut subscriber.delay, at);
            subscriber.wake();
        }
    }

    /// Returns when the next delay ends, or `None` if no subscriber is delayed.
    pub fn next_due_ms(&self) -> Option<u64> {
        self.delays.next_ms()
    }

    /// Returns the zxid up to which a subscriber has received everything, or `None` if the
    /// subscriber does not exist. The value never decreases.
    pub fn upto(&mut self, id: SubscriberId) -> Option<Zxid> {
        let subscriber = self.subscribers.get_mut(&id)?;
        // Store the position, because it could not be recomputed once a delayed message is in the
        // mailbox.
        subscriber.upto = position_after(subscriber, &[], self.ring.last());
        Some(subscriber.upto)
    }

    /// Like [`Hub::upto`], but does not store the position, so a later result can be lower.
    pub fn peek_upto(&self, id: SubscriberId) -> Option<Zxid> {
        Some(position_after(self.subscribers.get(&id)?, &[], self.ring.last()))
    }

    /// Returns the subscribers that watch one of the events of `change` that satisfy `is_wanted`.
    /// Costs as much as [`Hub::publish`].
    pub fn subscribers_of(
        &self,
        change: &Change,
        is_wanted: &dyn Fn(&Event) -> bool,
    ) -> Vec<SubscriberId> {
        self.table
            .select(change, LookupScope::All, is_wanted)
            .into_iter()
            .map(|(id, _)| id)
            .collect()
    }

    /// Returns the subscriber `id`, if it exists.
    pub fn subscriber(&self, id: SubscriberId) -> Option<&Subscriber> {
        self.subscribers.get(&id)
    }

    /// Records the address of a subscriber's client.
    pub fn set_address(&mut self, id: SubscriberId, address: &str) {
        if let Some(subscriber) = self.subscribers.get_mut(&id) {
            subscriber.address = Box::from(address);
        }
    }

    /// Records the session of a subscriber's client.
    pub fn set_session(&mut self, id: SubscriberId, session: SessionId) {
        if let Some(subscriber) = self.subscribers.get_mut(&id) {
            subscriber.session = session;
        }
    }

    /// Moves a log reader to the end of its logs, and returns the changes that it had not read. If
    /// the ring has dropped one of them, returns nothing, and the reader is lost.
    pub fn take_unread(&mut self, id: SubscriberId) -> Vec<UnreadChanges> {
        let Some(reader) = self.subscribers.get_mut(&id) else { return Vec::new() };
        let unread = self.table.read_to_end(reader);
        if unread.iter().any(|changes| changes.first <= self.ring.floor()) {
            overflow(reader, &mut self.counters);
        }
        if matches!(reader.source, MessageSource::Lost) {
            return Vec::new();
        }

        // A change that is not routine is also in the mailbox, and is counted there.
        let count: usize = unread.iter().map(|changes| changes.count).sum();
        self.counters.delivered += count.saturating_sub(reader.pending()) as u64;
        unread
    }

    /// Takes up to `messages_max` messages for a subscriber. If neither `lost` nor `more` is set in
    /// the result, the subscriber is up to date and will be woken for the next message.
    ///
    /// Takes O(messages · log ring), or scans one bounded step of the ring while the subscriber is
    /// catching up.
    pub fn take(&mut self, id: SubscriberId, messages_max: usize) -> Option<Taken> {
        let subscriber = self.subscribers.get_mut(&id)?;
        let pending = subscriber.pending();
        let was_lost = matches!(subscriber.source, MessageSource::Lost);

        let messages = match &mut subscriber.source {
            MessageSource::Lost => None,
            MessageSource::Live(mailbox) => drain_mailbox(mailbox, &self.ring, messages_max),
            MessageSource::Behind => catch_up(
                subscriber,
                &self.ring,
                &self.table,
                messages_max,
                self.bounds.resume_events_per_step,
            ),
        };

        match &messages {
            Some(messages) => {
                subscriber.upto = position_after(subscriber, messages, self.ring.last());
                self.counters.delivered += messages.len() as u64;
            }
            None => subscriber.source = MessageSource::Lost,
        }

        let lost = messages.is_none();
        self.counters.overflows += u64::from(lost && !was_lost);

        // `pending` still holds the length that the mailbox had on entry.
        self.counters.pending -= pending - subscriber.pending();

        // If anything is left, the subscriber must call again without being woken.
        subscriber.signalled = !subscriber.is_drained();
        self.delays.release(id, &mut subscriber.delay);
        let more = subscriber.signalled && !lost;
        Some(Taken { messages: messages.unwrap_or_default(), lost, more, upto: subscriber.upto })
    }

    /// Resets the hub after the node has installed a snapshot of the state at `zxid`. All
    /// subscribers become lost, except those that have already seen that state on another node.
    pub fn reset_all(&mut self, zxid: Zxid) {
        self.ring.reset(zxid);
        self.counters.pending = 0;

        for (id, subscriber) in &mut self.subscribers {
            let is_up_to_date = subscriber.upto >= zxid && subscriber.is_drained();
            if !is_up_to_date {
                self.delays.release(*id, &mut subscriber.delay);
                subscriber.source = MessageSource::Lost;
                subscriber.wake();
            }
        }
    }

    /// Checks the limits for a new subscriber with `filters` filters.
    fn admit(&self, filters: usize) -> Result<(), Error> {
        if filters == 0 {
            return Err(Error::Refused("a subscription needs at least one path".to_owned()));
        }
        if self.subscribers.len() >= self.bounds.subscriptions_max {
            return Err(busy("the subscription table"));
        }
        self.admit_filters(filters, filters)
    }

    /// Checks the limits for a subscriber that will have `filters` filters, of which `new` are
    /// being added.
    fn admit_filters(&self, filters: usize, new: usize) -> Result<(), Error> {
        let filters_max = self.bounds.filters_per_subscription_max;
        if filters > filters_max {
            return Err(Error::Refused(format!(
                "cannot subscribe to {filters} paths: the limit is {filters_max}, so use \
                     several subscriptions"
            )));
        }

        if self.counters.filters + new > self.bounds.filters_max {
            return Err(busy("the watched path table"));
        }
        Ok(())
    }

    /// Returns the message source and the kind of start for a subscriber that has received
    /// everything up to `upto`.
    fn starting_point(&self, upto: Zxid) -> (MessageSource, Start) {
        if upto < self.ring.floor().max(self.ring.restored_permission_change()) {
            (MessageSource::Lost, Start::Reset)
        } else if upto < self.ring.last() {
            (MessageSource::Behind, Start::Resumed)
        } else if upto == self.ring.last() {
            (MessageSource::Live(Mailbox::new()), Start::Resumed)
        } else {
            (MessageSource::Live(Mailbox::new()), Start::Ahead)
        }
    }

    /// Appends `change` to the logs of its services, and wakes their readers now or after a delay.
    /// Returns the number of those readers. Each counts once, because it gets one delivery for all
    /// of its services.
    fn append_to_logs(&mut self, change: &Change, timing: &Timing<'_>) -> usize {
        let (zxid, event_count) = (change.zxid(), change.events().len());
        // A delta must not grow without bound either.
        let limit = self.bounds.mailbox_messages_max;
        let by_service = self.table.logged_events(change);
        let audience = self.table.count_log_readers(by_service.keys().copied());

        for (service, events) in by_service {
            let Some(log) = self.table.logs.get_mut(service) else { continue };
            let selection = Selection::new(events, event_count);

            for id in log.append(zxid, timing, limit) {
                let reader = self.subscribers.get_mut(&id).filter(|reader| reader.upto < zxid);
                let Some(reader) = reader else { continue };

                let backlog = log.mark_unread(service, reader);
                if backlog > limit {
                    log.skip(service, reader);
                    overflow(reader, &mut self.counters);
                }
                let events = (&selection, event_count);
                schedule(&mut self.delays, reader, events, timing, backlog * 2 > limit);
            }
        }
        audience
    }

    /// Adds the newest change to a subscriber's mailbox, and wakes the subscriber now or after a
    /// delay. A subscriber that is catching up has no mailbox, and will find the change in the
    /// ring.
    fn deliver(
        &mut self,
        id: SubscriberId,
        zxid: Zxid,
        selection: Selection,
        event_count: usize,
        timing: &Timing<'_>,
    ) {
        let limit = self.mailbox_limit();
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return };
        if zxid <= subscriber.upto {
            return;
        }

        // The mailbox overflows if it is full, or if the ring has dropped the change that its
        // oldest message refers to.
        let pending = subscriber.pending();
        let is_stale = subscriber.oldest().is_some_and(|oldest| oldest <= self.ring.floor());
        let overflows = is_stale || pending >= limit;

        // The subscriber cannot take anything before this function has returned.
        let is_filling_up = overflows || (pending + 1) * 2 > limit;
        schedule(&mut self.delays, subscriber, (&selection, event_count), timing, is_filling_up);

        if overflows {
            overflow(subscriber, &mut self.counters);
        } else if let MessageSource::Live(mailbox) = &mut subscriber.source {
            debug_assert!(
                mailbox.back().is_none_or(|(newest, _)| *newest < zxid),
                "a mailbox must be in zxid order"
            );
            mailbox.push_back((zxid, selection));
            self.counters.pending += 1;
        }
    }

    /// Returns the current capacity of a mailbox. Once the total limit is reached, each subscriber
    /// gets only an equal share of it.
    fn mailbox_limit(&self) -> usize {
        let Bounds { mailbox_messages_max, mailbox_messages_total_max, .. } = self.bounds;
        if self.counters.pending < mailbox_messages_total_max {
            return mailbox_messages_max;
        }
        (mailbox_messages_total_max / self.bounds.subscriptions_max).clamp(1, mailbox_messages_max)
    }
}

/// Wakes `subscriber` now or after a delay, for a `selection` out of `event_count` events.
///
/// The pacing window ends early if the subscriber's backlog `is_filling_up`. The wait for a wave
/// does not, because the subscriber gets the latest state in its wave anyway.
fn schedule(
    delays: &mut DelayQueue<SubscriberId>,
    subscriber: &mut Subscriber,
    (selection, event_count): (&Selection, usize),
    timing: &Timing<'_>,
    is_filling_up: bool,
) {
    if subscriber.signalled {
        return;
    }

    let window_ms = if is_filling_up { 0 } else { timing.window_ms };
    let timing = Timing { window_ms, ..*timing };
    let Subscriber { id, delay, turn, .. } = subscriber;
    let due_ms = timing.selection_due_ms(delay, *turn, selection, event_count);

    if !delays.delay(*id, delay, due_ms, timing.at.now_ms) {
        delays.delivered(*id, delay, timing.at);
        subscriber.wake();
    }
}

/// Makes a live subscriber lost, because it has fallen too far behind.
fn overflow(subscriber: &mut Subscriber, counters: &mut HubMetrics) {
    if let MessageSource::Live(mailbox) = &subscriber.source {
        counters.pending -= mailbox.len();
        counters.overflows += 1;
        subscriber.source = MessageSource::Lost;
    }
}

fn busy(what: &'static str) -> Error {
    Error::Busy { what, retry_after_ms: RETRY_AFTER_MS }
}

/// Scans the next part of the ring for changes that `subscriber` has missed, and makes it live on
/// reaching the end. Returns `None` if the ring has dropped some of them.
fn catch_up(
    subscriber: &mut Subscriber,
    ring: &Ring,
    table: &Table,
    messages_max: usize,
    events_max: usize,
) -> Option<Vec<Message>> {
    let mut messages = Vec::new();
    let mut events = 0;

    for change in ring.since(subscriber.upto)? {
        if messages.len() >= messages_max || events >= events_max {
            return Some(messages);
        }

        events += change.events().len();
        subscriber.upto = change.zxid();

        let all_indexes = (0u32..).zip(change.events()).map(|(index, _)| index);
        let indexes: Vec<u32> = all_indexes
            .filter(|index| table.is_subscribed(subscriber.id, change, *index as usize))
            .collect();
        if !indexes.is_empty() {
            let which = Selection::new(indexes, change.events().len());
            messages.push(Message { change: change.clone(), which });
        }
    }

    subscriber.source = MessageSource::Live(Mailbox::new());
    Some(messages)
}

/// Returns the zxid up to which `subscriber` has received everything once `messages` are delivered.
/// `last` is the newest zxid in the ring.
fn position_after(subscriber: &Subscriber, messages: &[Message], last: Zxid) -> Zxid {
    if subscriber.is_drained() {
        return subscriber.upto.max(last);
    }
    let newest = messages.last().map_or(subscriber.upto, |message| message.change.zxid());
    subscriber.upto.max(newest)
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::types::EventKind::{self, Created, DataChanged};
    use crate::types::{Stat, ZnodePath};
    use crate::watch::{Filter, WatchKind, Waves};

    pub(in crate::watch) fn event(kind: EventKind, path: &str) -> Event {
        let path = ZnodePath::parse(path).unwrap();
        Event {
            kind,
            path,
            data: None,
            stat: Stat::default(),
            acl: Arc::from([]),
            parent_acl: Arc::from([]),
            is_silent: false,
            former: None,
            key_states: None,
        }
    }

    pub(in crate::watch) fn filter(kind: WatchKind, path: &str) -> Filter {
        Filter { path: ZnodePath::parse(path).unwrap(), kind }
    }

    const SMALL: Bounds = Bounds {
        ring_txns_max: 8,
        ring_bytes_max: usize::MAX,
        mailbox_messages_max: 3,
        mailbox_messages_total_max: 1000,
        filters_per_subscription_max: 2,
        filters_max: 5,
        subscriptions_max: 3,
        resume_events_per_step: 2,
        watches_max: 0,
        watches_per_line_max: 0,
    };

    /// A timing without any delay.
    const NOW: Timing<'_> = Timing { at: moment(0), window_ms: 0, waves: &[] };

    const fn moment(now_ms: u64) -> Moment {
        Moment { now_ms, cluster_ms: 0 }
    }

    /// Returns a waker and a counter of its calls.
    fn waker() -> (Wake, Arc<AtomicUsize>) {
        let calls = Arc::new(AtomicUsize::new(0));
        let counted = calls.clone();
        let wake = move || {
            counted.fetch_add(1, Ordering::Relaxed);
        };
        (Box::new(wake), calls)
    }

    fn subscribe(hub: &mut Hub, path: &str, since: Option<Zxid>) -> (SubscriberId, Start) {
        hub.subscribe(vec![filter(WatchKind::Subtree, path).into()], since, 0, waker().0).unwrap()
    }

    fn publish(hub: &mut Hub, zxids: std::ops::RangeInclusive<u64>) {
        for zxid in zxids {
            hub.publish(Change::new(Zxid(zxid), vec![event(DataChanged, "/a")]), &NOW);
        }
    }

    /// Takes up to `max` messages. Returns their zxids, followed by `lost`, `more` and `upto`.
    fn take(hub: &mut Hub, id: SubscriberId, max: usize) -> (Vec<u64>, bool, bool, u64) {
        let taken = hub.take(id, max).unwrap();
        let zxids = taken.messages.iter().map(|message| message.change.zxid().0).collect();
        (zxids, taken.lost, taken.more, taken.upto.0)
    }

    #[test]
    fn a_new_subscriber_needs_a_snapshot_and_then_gets_later_changes() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        publish(&mut hub, 1..=1);
        let (id, start) = subscribe(&mut hub, "/a", None);
        assert_eq!((start, take(&mut hub, id, 9)), (Start::Reset, (vec![], true, false, 1)));

        publish(&mut hub, 2..=4);
        let snapshot_at = Zxid(3);
        assert_eq!(hub.restart(id, snapshot_at), Some(Start::Resumed));
        assert_eq!(take(&mut hub, id, 9), (vec![4], false, false, 4));

        publish(&mut hub, 5..=5);
        assert_eq!(take(&mut hub, id, 9), (vec![5], false, false, 5));
    }

    #[test]
    fn a_resumed_subscriber_gets_exactly_what_it_missed_in_steps() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        publish(&mut hub, 1..=3);
        hub.publish(Change::new(Zxid(4), vec![event(DataChanged, "/other")]), &NOW);
        publish(&mut hub, 5..=6);

        let (id, start) = subscribe(&mut hub, "/a", Some(Zxid(1)));
        assert_eq!((start, take(&mut hub, id, 9)), (Start::Resumed, (vec![2, 3], false, true, 3)));

        publish(&mut hub, 7..=7);
        assert_eq!(
            take(&mut hub, id, 9),
            (vec![5], false, true, 5),
            "4 was examined, 5 was delivered"
        );
        assert_eq!(take(&mut hub, id, 1), (vec![6], false, true, 6));
        assert_eq!(take(&mut hub, id, 1), (vec![7], false, false, 7));

        publish(&mut hub, 8..=8);
        assert_eq!(take(&mut hub, id, 1), (vec![8], false, false, 8));
    }

    #[test]
    fn a_subscriber_from_before_the_ring_needs_a_snapshot() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        publish(&mut hub, 1..=10);
        assert_eq!(hub.ring().floor(), Zxid(2));
        assert_eq!(subscribe(&mut hub, "/a", Some(Zxid(1))).1, Start::Reset);

        let (id, start) = subscribe(&mut hub, "/a", Some(Zxid(2)));
        assert_eq!(start, Start::Resumed);

        publish(&mut hub, 11..=11);
        assert_eq!(take(&mut hub, id, 9), (vec![], true, false, 2), "overtaken while behind");
        assert_eq!(hub.restart(id, Zxid(2)), Some(Start::Reset), "an old snapshot does not help");
        assert_eq!(hub.counters().overflows, 1);
    }

    #[test]
    fn a_client_that_is_ahead_of_the_node_gets_no_duplicates() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        let (id, start) = subscribe(&mut hub, "/a", Some(Zxid(2)));
        assert_eq!(start, Start::Ahead);

        publish(&mut hub, 1..=2);
        assert_eq!(take(&mut hub, id, 9), (vec![], false, false, 2));
        publish(&mut hub, 3..=3);
        assert_eq!(take(&mut hub, id, 9), (vec![3], false, false, 3));
    }

    #[test]
    fn a_subscriber_can_add_and_remove_filters() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        let (first, _) = subscribe(&mut hub, "/a", Some(Zxid(0)));
        let (_, _) = subscribe(&mut hub, "/b", Some(Zxid(0)));

        let more = Watched::from(filter(WatchKind::Data, "/b"));
        assert_eq!(hub.watch(first, vec![more.clone(), more.clone()]).unwrap(), 1);
        assert_eq!(hub.watch(first, vec![more.clone()]).unwrap(), 0, "the watch already exists");
        let third = filter(WatchKind::Data, "/c").into();
        assert!(matches!(hub.watch(first, vec![third]), Err(Error::Refused(_))));

        hub.publish(Change::new(Zxid(1), vec![event(DataChanged, "/b")]), &NOW);
        assert_eq!(take(&mut hub, first, 9), (vec![1], false, false, 1));

        assert!(hub.unwatch(first, &more) && !hub.unwatch(first, &more));
        hub.publish(Change::new(Zxid(2), vec![event(DataChanged, "/b")]), &NOW);
        assert_eq!(take(&mut hub, first, 9), (vec![], false, false, 2));
        assert_eq!((hub.counters().filters, hub.unsubscribe(first)), (2, Some((Zxid(0), Zxid(2)))));
    }

    #[test]
    fn an_overflowing_mailbox_turns_into_a_restart_without_a_gap() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        let (id, _) = subscribe(&mut hub, "/a", Some(Zxid(0)));
        publish(&mut hub, 1..=4);
        assert_eq!((hub.counters().overflows, hub.counters().pending), (1, 0));
        assert_eq!(take(&mut hub, id, 9), (vec![], true, false, 0));

        publish(&mut hub, 5..=6);
        assert_eq!(take(&mut hub, id, 9), (vec![], true, false, 0), "lost until the restart");
        assert_eq!(hub.restart(id, Zxid(5)), Some(Start::Resumed));
        assert_eq!(take(&mut hub, id, 9), (vec![6], false, false, 6));
    }

    #[test]
    fn a_message_that_the_ring_has_dropped_makes_its_subscriber_lost() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        let (reader, _) = subscribe(&mut hub, "/b", Some(Zxid(0)));
        let (writer, _) = subscribe(&mut hub, "/b", Some(Zxid(0)));
        hub.publish(Change::new(Zxid(1), vec![event(Created, "/b")]), &NOW);
        publish(&mut hub, 2..=9);

        assert_eq!(take(&mut hub, reader, 9), (vec![], true, false, 0), "detected on take");

        hub.publish(Change::new(Zxid(10), vec![event(DataChanged, "/b")]), &NOW);
        assert_eq!(hub.counters().pending, 0, "detected on write");
        assert_eq!(take(&mut hub, writer, 9), (vec![], true, false, 0));
        assert_eq!(hub.counters().overflows, 2);
    }

    #[test]
    fn mailboxes_above_their_share_overflow_at_the_total_limit() {
        let bounds = Bounds { mailbox_messages_total_max: 3, ..SMALL };
        let mut hub = Hub::new(Zxid(0), bounds);
        let (slow, _) = subscribe(&mut hub, "/a", Some(Zxid(0)));
        let (quick, _) = subscribe(&mut hub, "/a", Some(Zxid(0)));

        publish(&mut hub, 1..=1);
        take(&mut hub, quick, 9);
        publish(&mut hub, 2..=2);
        take(&mut hub, quick, 9);
        publish(&mut hub, 3..=4);

        assert_eq!(take(&mut hub, slow, 9), (vec![], true, false, 0));
        assert_eq!(take(&mut hub, quick, 9), (vec![3, 4], false, false, 4));
    }

    #[test]
    fn a_subscriber_is_woken_once_until_it_has_taken_everything() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        let (wake, calls) = waker();
        let filters = vec![filter(WatchKind::Data, "/a").into()];
        let (id, _) = hub.subscribe(filters, Some(Zxid(0)), 0, wake).unwrap();
        let woken = || calls.load(Ordering::Relaxed);

        hub.publish(Change::new(Zxid(1), vec![event(Created, "/elsewhere")]), &NOW);
        assert_eq!(woken(), 0);

        publish(&mut hub, 2..=3);
        assert_eq!(woken(), 1);
        assert_eq!(take(&mut hub, id, 1), (vec![2], false, true, 2));

        publish(&mut hub, 4..=4);
        assert_eq!(woken(), 1, "it knows that there is more");

        take(&mut hub, id, 9);
        publish(&mut hub, 5..=5);
        assert_eq!(woken(), 2);

        take(&mut hub, id, 9);
        hub.reset_all(Zxid(9));
        assert_eq!(woken(), 3);
    }

    #[test]
    fn upto_never_goes_back_while_a_message_is_delayed() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        let (id, _) = subscribe(&mut hub, "/a", Some(Zxid(0)));
        let at = |now_ms| Timing { at: moment(now_ms), window_ms: 100, ..NOW };

        hub.publish(Change::new(Zxid(1), vec![event(DataChanged, "/a")]), &at(10));
        assert_eq!(take(&mut hub, id, 9).0, [1]);
        hub.publish(Change::new(Zxid(7), vec![event(DataChanged, "/elsewhere")]), &at(15));
        assert_eq!(hub.upto(id), Some(Zxid(7)), "the changes affect only other subscribers");

        hub.publish(Change::new(Zxid(8), vec![event(DataChanged, "/a")]), &at(20));
        assert_eq!((hub.counters().held, hub.upto(id)), (1, Some(Zxid(7))));
        assert_eq!(take(&mut hub, id, 9), (vec![8], false, false, 8));
    }

    #[test]
    fn a_paced_subscriber_is_woken_after_the_window_or_at_half_capacity() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        let (wake, calls) = waker();
        let filters = vec![filter(WatchKind::Data, "/a").into()];
        let (id, _) = hub.subscribe(filters, Some(Zxid(0)), 0, wake).unwrap();
        let woken = || calls.load(Ordering::Relaxed);
        let change = || vec![event(DataChanged, "/a")];
        let at = |now_ms| Timing { at: moment(now_ms), window_ms: 100, ..NOW };

        hub.publish(Change::new(Zxid(1), change()), &at(10));
        assert_eq!((woken(), take(&mut hub, id, 9).0), (1, vec![1]), "the first delivery");

        hub.publish(Change::new(Zxid(2), change()), &at(20));
        assert_eq!((woken(), hub.next_due_ms(), hub.counters().held), (1, Some(110), 1));
        assert_eq!(hub.upto(id), Some(Zxid(1)), "pending changes do not count as delivered");

        hub.release_until(109, moment(109));
        assert_eq!(woken(), 1);
        hub.release_until(110, moment(110));
        assert_eq!((woken(), hub.counters().held, take(&mut hub, id, 9).0), (2, 0, vec![2]));

        hub.publish(Change::new(Zxid(3), change()), &at(120));
        assert_eq!(woken(), 2);
        hub.publish(Change::new(Zxid(4), change()), &at(130));
        assert_eq!((woken(), hub.counters().held), (3, 0), "two are waiting, out of at most three");
        assert_eq!(take(&mut hub, id, 9).0, [3, 4]);
    }

    /// The timing for an event that is spread over waves.
    const SPREAD: Timing<'_> =
        Timing { waves: &[Some(Waves { count: 6, interval_ms: 10 })], ..NOW };
    /// The wait for a resuming subscriber.
    const WAIT: Wait = Wait { turn_ms: 50, round_ms: 60 };

    #[test]
    fn only_an_urgent_event_cuts_short_the_wait_for_a_wave() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        let (wake, calls) = waker();
        let filters = vec![filter(WatchKind::Data, "/a").into()];
        let (id, _) = hub.subscribe(filters, Some(Zxid(0)), 5, wake).unwrap();
        let woken = || calls.load(Ordering::Relaxed);
        let change = |hub: &mut Hub, zxid, timing: &Timing<'_>| {
            hub.publish(Change::new(Zxid(zxid), vec![event(DataChanged, "/a")]), timing);
            (woken(), hub.next_due_ms(), hub.counters().overflows)
        };

        let windowed = Timing { window_ms: 1_000, ..SPREAD };
        for zxid in 1..=20 {
            // The ring eventually drops some of these changes too.
            let overflows = u64::from(zxid > 3);
            assert_eq!(change(&mut hub, zxid, &windowed), (0, Some(50), overflows), "{zxid}");
        }
        assert_eq!((hub.counters().held, hub.counters().pending), (1, 0));
        assert_eq!(hub.upto(id), Some(Zxid(0)), "lost changes do not count as delivered");

        hub.release_until(50, Moment { now_ms: 50, cluster_ms: 50 });
        assert_eq!((woken(), take(&mut hub, id, 9)), (1, (vec![], true, false, 0)));
        assert_eq!(hub.restart(id, Zxid(20)), Some(Start::Resumed));

        // The subscriber's wave is still active, but it has already had its one delivery in this
        // round.
        let at = Moment { now_ms: 52, cluster_ms: 52 };
        let next = Timing { at, ..SPREAD };
        let urgent = Timing { at, ..NOW };
        for zxid in 21..=24 {
            assert_eq!(change(&mut hub, zxid, &next).0, 1);
        }
        assert_eq!((hub.counters().overflows, hub.counters().held), (2, 1));

        assert_eq!(
            change(&mut hub, 25, &urgent),
            (2, None, 2),
            "woken immediately because it is lost"
        );
        assert_eq!(take(&mut hub, id, 9), (vec![], true, false, 20));
    }

    #[test]
    fn a_resumed_subscriber_is_deferred_only_for_changes_with_waves() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        let change = |path| vec![event(DataChanged, path)];
        hub.publish(Change::new(Zxid(1), change("/a")), &NOW);
        hub.publish(Change::new(Zxid(2), change("/a")), &SPREAD);
        hub.publish(Change::new(Zxid(3), change("/elsewhere")), &NOW);

        let (id, _) = subscribe(&mut hub, "/a", Some(Zxid(1)));
        assert!(hub.defer(id, WAIT, 0) && hub.upto(id) == Some(Zxid(1)));

        hub.publish(Change::new(Zxid(4), change("/a")), &NOW);
        assert_eq!(hub.counters().held, 0, "changes that need no wave do not wait for one");
        assert_eq!(take(&mut hub, id, 9), (vec![2], false, true, 3));
        assert_eq!(take(&mut hub, id, 9), (vec![4], false, false, 4));

        let (id, _) = subscribe(&mut hub, "/a", Some(Zxid(1)));
        assert!(!hub.defer(id, WAIT, 0) && hub.counters().held == 0);
        hub.skip(id);
        assert_eq!(take(&mut hub, id, 9), (vec![], true, false, 1), "lost until it has a snapshot");
    }

    #[test]
    fn a_resumed_subscriber_is_deferred_for_at_most_one_round() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        let at = |now_ms| Timing { at: moment(now_ms), ..SPREAD };
        hub.publish(Change::new(Zxid(1), vec![event(DataChanged, "/elsewhere")]), &at(10));
        let (id, _) = subscribe(&mut hub, "/a", Some(Zxid(0)));
        assert!(!hub.defer(id, WAIT, 20), "no change affects it");
        hub.unsubscribe(id);

        hub.publish(Change::new(Zxid(2), vec![event(DataChanged, "/a")]), &at(30));
        for (now_ms, until_ms) in [(35, Some(85)), (60, Some(90)), (89, Some(90)), (90, None)] {
            let (id, _) = subscribe(&mut hub, "/a", Some(Zxid(0)));
            let is_held = hub.defer(id, WAIT, now_ms);
            assert_eq!((is_held, hub.next_due_ms()), (until_ms.is_some(), until_ms));
            hub.unsubscribe(id);
        }
    }

    #[test]
    fn a_transaction_without_events_wakes_nobody_but_moves_the_bookmark() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        let (id, _) = subscribe(&mut hub, "/a", Some(Zxid(0)));
        hub.publish(Change::new(Zxid(7), vec![]), &NOW);
        hub.publish(Change::new(Zxid(3), vec![]), &NOW);
        assert_eq!((take(&mut hub, id, 9), hub.ring().bytes()), ((vec![], false, false, 7), 0));
    }

    #[test]
    fn installing_a_snapshot_resets_all_subscribers_that_are_not_ahead() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        let (waiting, _) = subscribe(&mut hub, "/a", Some(Zxid(0)));
        publish(&mut hub, 1..=2);
        let (ahead, _) = subscribe(&mut hub, "/a", Some(Zxid(60)));

        hub.reset_all(Zxid(50));
        assert_eq!((hub.ring().last(), hub.counters().pending), (Zxid(50), 0));
        assert_eq!(take(&mut hub, waiting, 9), (vec![], true, false, 0));
        publish(&mut hub, 60..=61);
        assert_eq!(take(&mut hub, ahead, 9), (vec![61], false, false, 61));
    }

    #[test]
    fn limits_are_enforced_and_unsubscribing_frees_capacity() {
        let mut hub = Hub::new(Zxid(0), SMALL);
        let try_filters = |hub: &mut Hub, count: usize| {
            let filters =
                (0..count).map(|i| filter(WatchKind::Data, &format!("/{i}")).into()).collect();
            hub.subscribe(filters, None, 0, waker().0).map(|(id, _)| id)
        };
        assert!(matches!(try_filters(&mut hub, 0), Err(Error::Refused(_))));
        assert!(matches!(try_filters(&mut hub, 3), Err(Error::Refused(_))));

        let is_busy = |result, name: &str| match result {
            Err(Error::Busy { what, .. }) => what.contains(name),
            _ => false,
        };
        let first = try_filters(&mut hub, 2).unwrap();
        try_filters(&mut hub, 2).unwrap();
        assert!(is_busy(try_filters(&mut hub, 2), "watched path table"));
        try_filters(&mut hub, 1).unwrap();
        assert!(is_busy(try_filters(&mut hub, 1), "subscription table"));

        hub.unsubscribe(first);
        assert_eq!((hub.counters().subscriptions, hub.counters().filters), (2, 3));
        assert!(try_filters(&mut hub, 1).is_ok());
        assert!(hub.take(first, 1).is_none() && hub.restart(first, Zxid(0)).is_none());
    }
}
