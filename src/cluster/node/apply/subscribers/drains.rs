//! Tracks, for each drain, which of this node's consumers have not been notified of it yet.

use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};

use roost_core::limits::{DRAIN_CONSUMERS_MAX, DRAINS_MAX, SMALL_DRAINS_MAX, SUBSCRIPTIONS_MAX};
use roost_core::registry::{NativePath, is_health_path};
use roost_core::system::Drain;
use roost_core::tree::Tree;
use roost_core::types::{Event, EventKind, ZnodePath, Zxid};
use roost_core::watch::{Change, Hub, SubscriberId, WatcherId};

use super::channels::ChannelTable;
use super::notify::one_time_watch_paths;
use super::receipts::Receipts;

/// How many of one node's consumers know of a drain. Nodes send this to each other, so the order of
/// the fields must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalDrainProgress {
    pub(crate) notified: u64,
    pub(crate) lagging: u64,
}

/// The delivery progress of one drain.
struct PendingConsumers {
    /// The path and creation zxid of the drained instance.
    instance: (ZnodePath, Zxid),
    /// The transaction that started the drain.
    zxid: Zxid,

    /// How many streams and channels were to be notified. Their sets keep that capacity.
    audience: usize,
    /// How many consumers have received the change.
    notified: u64,
    streams: HashSet<SubscriberId>,
    channels: HashSet<WatcherId>,
    /// The receipt IDs of the clients that still owe a receipt. They stay here if their streams
    /// end, because what they have configured keeps sending requests.
    receipts: HashSet<u64>,
}

/// The drains that this node tracks. Protected by the subscriber lock.
#[derive(Default)]
pub(super) struct Drains {
    /// The drains, numbered in the order in which they started.
    waiting: BTreeMap<u64, PendingConsumers>,
    /// The keys of `waiting`, by the path and creation zxid of the drained instance.
    numbers: BTreeMap<(ZnodePath, Zxid), u64>,
    /// The sum of the drains' audiences.
    audience: usize,
}

impl Drains {
    /// Records which consumers must be notified of the drains that `change` starts, and forgets the
    /// drains that it ends.
    ///
    /// Call this after the channels have received their notifications, but before the change is
    /// published to `hub`. Cost without a drain: O(events).
    pub(super) fn track(
        &mut self,
        change: &Change,
        tree: &Tree,
        hub: &Hub,
        channels: &ChannelTable,
        curator_by_default: bool,
    ) {
        let zxid = change.zxid();
        let events = change.events();

        for event in events.iter().filter(|event| event.kind == EventKind::Deleted) {
            // The drain has ended, unless the same transaction renews it. A later drain of the same
            // instance is tracked separately.
            let Some(path) = Drain::target_path(&event.path) else { continue };
            let is_renewed =
                |other: &Event| other.kind == EventKind::Created && other.path == event.path;
            if events.iter().any(is_renewed) {
                continue;
            }

            let incarnations = (path.clone(), Zxid(0))..=(path, Zxid(u64::MAX));
            let ended = Vec::from_iter(self.numbers.range(incarnations).map(|(_, number)| *number));
            for number in ended {
                self.forget(number);
            }
        }

        for event in events.iter().filter(|event| event.kind == EventKind::Created) {
            let Some(path) = Drain::target_path(&event.path) else { continue };
            let drain = event.data.as_deref().and_then(Drain::read);
            let Some(czxid) = drain.map(|drain| Zxid(drain.czxid)) else { continue };
            let key = (path, czxid);
            if self.numbers.contains_key(&key) {
                // Only the drain's deadline has changed.
                continue;
            }

            while self.is_full()
                && let Some(oldest) = self.waiting.keys().next()
            {
                self.forget(*oldest);
            }

            // Service streams learn about changes other than an instance's data through its health
            // record.
            let mut streams = hub.subscribers_of(change, &|event| {
                !is_system_path(&event.path) || is_health_path(event.path.as_str())
            });

            // A one-time watch does not fire again while its notification is delayed, but that
            // pending notification will inform the client too.
            let mut affected: HashSet<ZnodePath> = HashSet::new();
            for event in events.iter().filter(|event| !is_system_path(&event.path)) {
                let in_view = tree.client_event(event, curator_by_default).also;
                affected.extend(in_view.iter().chain([event]).flat_map(one_time_watch_paths));
            }

            // A Curator consumer that lags behind may still have a provider that has left the view.
            let services: HashSet<&str> = events
                .iter()
                .filter_map(|event| NativePath::parse(event.path.as_str()))
                .map(|native| native.service)
                .collect();

            let mut notified = channels.channels_with_notices(
                zxid,
                |path| !is_system_path(path),
                |path| affected.contains(path) || services.contains(path.as_str()),
            );

            // The candidates in an election keep seeing each other, so they do not notice a drain.
            if tree.is_textbook_provider(&key.0) {
                let competes = |session| tree.may_compete_with(&key.0, session);
                streams.retain(|id| hub.subscriber(*id).is_none_or(|it| !competes(it.session)));
                for (id, _) in channels.sessions().filter(|(_, session)| competes(*session)) {
                    notified.remove(&id);
                }
            }

            let number = self.waiting.last_key_value().map_or(0, |(newest, _)| newest + 1);
            self.numbers.insert(key.clone(), number);
            let audience = streams.len() + notified.len();
            self.audience += audience;
            let pending = PendingConsumers {
                instance: key,
                zxid,
                audience,
                notified: 0,
                streams: streams.into_iter().collect(),
                channels: notified,
                receipts: HashSet::new(),
            };
            self.waiting.insert(number, pending);
        }

        debug_assert_eq!(
            self.numbers.len(),
            self.waiting.len(),
            "every tracked drain has exactly one number"
        );
    }

    fn is_full(&self) -> bool {
        let drains = self.waiting.len();
        drains >= SMALL_DRAINS_MAX || (drains >= DRAINS_MAX && self.audience >= DRAIN_CONSUMERS_MAX)
    }

    fn forget(&mut self, number: u64) {
        if let Some(drain) = self.waiting.remove(&number) {
            self.numbers.remove(&drain.instance);
            self.audience -= drain.audience;
        }
    }

    /// Makes the drains that started at `zxid` wait for the receipts of the streams that send them,
    /// instead of for the delivery.
    pub(super) fn await_receipts(&mut self, zxid: Zxid, receipts: &Receipts) {
        for waiting in self.waiting.values_mut().rev().take_while(|it| it.zxid == zxid) {
            waiting.receipts.extend(waiting.streams.iter().filter_map(|id| receipts.id(*id)));
            waiting.streams.retain(|id| receipts.id(*id).is_none());
        }
    }

    /// Makes the drains in `lists` that started after `since` wait for a receipt with `id`. Its
    /// client has just connected, and may have been away when they started. Cost: O(drains).
    pub(super) fn await_late_receipt(&mut self, id: u64, since: Zxid, lists: &HashSet<&str>) {
        for waiting in self.waiting.values_mut().rev().take_while(|it| it.zxid > since) {
            let (path, _) = &waiting.instance;
            let is_subscribed = path.parent_str().is_some_and(|list| lists.contains(list));
            if is_subscribed && waiting.receipts.len() < SUBSCRIPTIONS_MAX {
                waiting.receipts.insert(id);
            }
        }
    }

    /// Handles a receipt with `id` for the changes up to `zxid`. Cost: O(drains).
    pub(super) fn on_receipt(&mut self, id: u64, zxid: Zxid) {
        for waiting in self.waiting.values_mut() {
            if waiting.zxid <= zxid && waiting.receipts.remove(&id) {
                waiting.notified += 1;
            }
        }
    }

    /// Handles the departure of a subscriber that subscribed at `joined` and has received
    /// everything up to `upto`. It counts as notified of the drains in that range, which matters
    /// for polling clients. Cost: O(drains since `joined`).
    pub(super) fn on_unsubscribe(&mut self, id: SubscriberId, joined: Zxid, upto: Zxid) {
        for waiting in self.waiting.values_mut().rev().take_while(|it| it.zxid > joined) {
            let was_notified = waiting.zxid <= upto && waiting.streams.remove(&id);
            waiting.notified += u64::from(was_notified);
        }
    }

    /// Returns how many consumers have been notified of a drain and how many have not, or `None` if
    /// this node is not tracking it.
    pub(super) fn progress(
        &mut self,
        path: &ZnodePath,
        czxid: Zxid,
        hub: &Hub,
        channels: &ChannelTable,
        receipts: &Receipts,
    ) -> Option<LocalDrainProgress> {
        let waiting = self.waiting.get_mut(self.numbers.get(&(path.clone(), czxid))?)?;
        let zxid = waiting.zxid;

        // A consumer that has disconnected no longer needs to be notified.
        let mut is_pending = |is_notified: Option<bool>| {
            waiting.notified += u64::from(is_notified == Some(true));
            is_notified == Some(false)
        };
        let has_sent = |id| Some(receipts.sent_upto(id, hub.subscriber(id)?.upto) >= zxid);
        waiting.streams.retain(|id| is_pending(has_sent(*id)));
        waiting.channels.retain(|id| is_pending(channels.has_taken(*id, zxid)));

        let lagging = waiting.streams.len() + waiting.channels.len() + waiting.receipts.len();
        Some(LocalDrainProgress { notified: waiting.notified, lagging: lagging as u64 })
    }
}

/// Returns whether `path` is one of roost's system znodes.
fn is_system_path(path: &ZnodePath) -> bool {
    path.as_str().starts_with("/roost/")
}

#[cfg(test)]
mod tests {
    use roost_core::types::{Data, Stat};
    use roost_core::watch::Bounds;

    use super::*;
    use crate::node::testing::path;

    #[test]
    fn more_drains_are_tracked_if_they_have_few_consumers() {
        let (tree, hub) = (Tree::new(), Hub::new(Zxid(0), Bounds::default()));
        let channels = ChannelTable::new(Bounds::default());
        let instance = |number: usize| path(&format!("/services/web/providers/{number}"));
        let start = |drains: &mut Drains, number: usize| {
            let record = br#"{"czxid":1,"set_by":"a","reason":"b","expires_at_ms":0}"#;
            let event = Event {
                kind: EventKind::Created,
                path: Drain::record_path(&instance(number)).unwrap(),
                data: Some(Data::new(record)),
                stat: Stat::default(),
                acl: [].into(),
                parent_acl: [].into(),
                is_silent: false,
                former: None,
                key_states: None,
            };
            drains.track(
                &Change::new(Zxid(number as u64 + 2), vec![event]),
                &tree,
                &hub,
                &channels,
                false,
            );
        };
        let is_tracked = |drains: &mut Drains, number| {
            let receipts = Receipts::default();
            drains.progress(&instance(number), Zxid(1), &hub, &channels, &receipts).is_some()
        };

        let mut drains = Drains::default();
        (0..=DRAINS_MAX).for_each(|number| start(&mut drains, number));
        assert!(is_tracked(&mut drains, 0));

        drains.audience = DRAIN_CONSUMERS_MAX;
        start(&mut drains, DRAINS_MAX + 1);
        assert!(!is_tracked(&mut drains, 1) && is_tracked(&mut drains, 2));
    }
}
