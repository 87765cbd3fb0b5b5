//! A watch on a key range, and the conversion of its changes to etcd events.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use prost::Message;

use roost_cluster::blocking::work_on;
use roost_cluster::node::{Delivery, Node, Subscription, may_subscribe, reach_of};
use roost_core::tree::{Tree, permits};
use roost_core::types::{
    AclId, Data, EventKind, Feature, KeyChange, KeyRange, Perms, SessionId, ZnodePath, Zxid,
};
use roost_core::watch::{Message as Delivered, Selection, WatchKind, Watched};

use super::calls::EtcdClient;
use super::catch_up::Gap;
use super::error::{node_error_status, service_error_status};
use super::kv::{into_bytes, key_value};
use super::limits::ETCD_CATCH_UP_TXNS_MAX;
use super::messages::{Event, KeyValue, WatchCreateRequest};
use super::revision;
use crate::http_server::grpc::Status;

/// `Event.EventType` and `WatchCreateRequest.FilterType`, which have the same order.
pub(super) const PUT: i32 = 0;
pub(super) const DELETE: i32 = 1;

/// The result of polling a watch.
pub(super) enum WatchUpdate {
    /// New events. With them, the watch is current up to the zxid.
    Events(Vec<Event>, Zxid),
    /// There were no events up to the zxid.
    Idle(Zxid),
    /// Events up to this zxid are no longer available.
    Compacted(Zxid),
    /// The client is no longer permitted to watch the range.
    Denied,
}

/// A watch on stored keys, backed by a subscription to the tree.
pub(super) struct KeyWatch {
    node: Node,
    authority: Vec<AclId>,
    request: WatchCreateRequest,
    range: KeyRange,
    /// The znode whose subtree contains every key of the range.
    root: ZnodePath,
    subscription: Subscription,
    /// The watch has reported all events up to this zxid.
    upto: Zxid,
    /// Changes of permissions up to this zxid have been taken into account.
    permissions_checked: Zxid,
    /// Whether the subscription has delivered anything yet.
    has_started: bool,
    /// The latest deletion of a hidden key, which the client already considered deleted.
    unreported_deletion: Option<(Zxid, Data)>,
}

impl KeyWatch {
    /// Creates a watch that continues after `upto`. Fails if the key is too long, if the client may
    /// not watch the range, or if the client or the node has too many watches.
    pub(super) fn new(
        client: &EtcdClient,
        request: WatchCreateRequest,
        range: KeyRange,
        upto: Zxid,
    ) -> Result<KeyWatch, Status> {
        let node = client.node().clone();
        let authority = client.authority.clone();
        let root = range.subtree_root();
        let watched = Watched::keys(&range);
        let root = root.map_err(|err| service_error_status(err.into()))?;
        let watched = watched.map_err(|err| service_error_status(err.into()))?;

        let path = root.as_str();
        let reach = reach_of(watch_kind(&range));
        let access = node.access();

        // The client needs the permission to subscribe, and the policies must also admit the
        // subscription.
        access
            .permit_subscription(SessionId::NONE, &authority, path, reach)
            .map_err(node_error_status)?;
        access.admit_key_range(SessionId::NONE, &authority, &range).map_err(node_error_status)?;

        let subscription = node.subscribe(watched, Some(upto), client.caller().turn());
        let subscription =
            subscription.and_then(|sub| sub.with_client(&authority)).map_err(node_error_status)?;
        Ok(KeyWatch {
            permissions_checked: node.local().zxid(),
            node,
            authority,
            request,
            range,
            root,
            subscription: subscription.with_every_change().with_permission_changes(),
            upto,
            has_started: false,
            unreported_deletion: None,
        })
    }

    /// Waits for changes. Returns `None` if the node stops. Cancel safe.
    pub(super) async fn next(&mut self, wait: Duration) -> Option<WatchUpdate> {
        // Waiting here instead of at the creation lets the stream's other watches continue.
        if !self.has_started {
            self.node.watching().wait_for_changes_after(Some(self.upto)).await;
        }

        let delivery = self.subscription.next(wait).await?;
        let tree = self.node.local();
        if !self.is_permitted(&tree) {
            return Some(WatchUpdate::Denied);
        }

        // No event can say that a key has been hidden or revealed. After a compaction, the client
        // reads the range again.
        let checked = std::mem::replace(&mut self.permissions_checked, tree.zxid());
        let is_in_range =
            |path: &ZnodePath| path.key().is_some_and(|key| self.range.contains(&key));
        if tree.has_readability_changed(checked, &self.authority, is_in_range) {
            return Some(WatchUpdate::Compacted(tree.last_permission_change()));
        }

        let update = match delivery {
            Delivery::Messages { messages, upto, .. } => match self.screen(messages) {
                Ok(messages) => WatchUpdate::Events(self.collect_events(&messages, &tree), upto),
                Err(unavailable) => WatchUpdate::Compacted(unavailable),
            },
            Delivery::Idle { upto } => WatchUpdate::Idle(upto),
            Delivery::Snapshot { tree, .. } => self.catch_up(&tree),
        };

        self.has_started = true;
        if let WatchUpdate::Events(_, upto) | WatchUpdate::Idle(upto) = &update {
            self.upto = self.upto.max(*upto);
        }
        Some(update)
    }

    /// Returns whether the grants and the policies still allow this watch.
    fn is_permitted(&self, tree: &Tree) -> bool {
        let path = self.root.as_str();
        let denial = tree.key_range_denial(path, &self.range, &self.authority);
        may_subscribe(tree.access(), &self.authority, path, reach_of(watch_kind(&self.range)))
            && denial.is_none_or(|denial| !denial.is_enforced)
    }

    /// See [`Subscription::screen_replayed`].
    fn screen(&self, messages: Vec<Delivered>) -> Result<Vec<Delivered>, Zxid> {
        self.subscription.screen_replayed(
            messages,
            &self.authority,
            self.request.prev_kv,
            |event| event.path.key().is_some_and(|key| self.range.contains(&key)),
            // The client never gets a key that was created within the replay and is private now.
            |_, event| {
                event.stat.czxid <= self.upto
                    && event.key_before(&self.range).is_some()
                    && event.key_after(&self.range).is_none()
                    && !self.request.filters.contains(&DELETE)
            },
        )
    }

    /// Recovers after the subscription has skipped to `tree`, because the client reads too slowly
    /// or resumes from an old revision.
    fn catch_up(&mut self, tree: &Tree) -> WatchUpdate {
        if self.subscription.rewind(self.upto) {
            return WatchUpdate::Idle(self.upto);
        }

        // Most watches that resume from an old revision have simply been idle.
        let last_changes = tree.missed_key_changes(&self.range, self.upto, &self.authority);
        if last_changes.as_ref().is_some_and(Vec::is_empty) {
            self.subscription.rewind(tree.zxid());
            return WatchUpdate::Events(Vec::new(), tree.zxid());
        }

        let (gap_end, retained) = self.node.watching().retained_changes(self.upto, tree.zxid());
        let Some(last_changes) = last_changes else { return WatchUpdate::Compacted(gap_end) };
        let gap = Gap {
            tree,
            range: &self.range,
            authority: &self.authority,
            after: self.upto,
            end: gap_end,
        };
        let missed = work_on(retained.len(), || gap.changes(last_changes, &retained));
        let Some(missed) = missed.filter(|missed| self.can_resume_with(&gap, missed)) else {
            return WatchUpdate::Compacted(gap_end);
        };

        // Take some of the retained changes now. The oldest ones are about to be evicted, so a
        // subscription that continued at the end of the gap would be lost again immediately.
        let mut upto = tree.zxid();
        if retained.len() > ETCD_CATCH_UP_TXNS_MAX {
            upto = retained[ETCD_CATCH_UP_TXNS_MAX - 1].zxid();
        }
        let messages: Vec<Delivered> = retained
            .into_iter()
            .take(ETCD_CATCH_UP_TXNS_MAX)
            .map(|change| Delivered { change, which: Selection::All })
            .collect();
        let messages = match self.screen(messages) {
            Ok(messages) => messages,
            Err(unavailable) => return WatchUpdate::Compacted(unavailable),
        };
        self.subscription.rewind(upto);

        let mut events: Vec<Event> = missed.into_iter().map(change_event).collect();
        events.extend(self.collect_events(&messages, tree));
        WatchUpdate::Events(events, upto)
    }

    /// Returns whether the reconstructed `missed` changes are an acceptable substitute for the full
    /// history of `gap`.
    fn can_resume_with(&self, gap: &Gap<'_>, missed: &[KeyChange]) -> bool {
        if self.request.prev_kv {
            return Gap::has_only_creations(missed);
        }

        // Until all members are upgraded, the tree cannot tell which values were replaced. A
        // rolling upgrade must not cancel the watches that it moves between nodes.
        let is_upgrading = !self.has_started && !gap.tree.has(Feature::WatchHistory);
        is_upgrading || !gap.may_lose_values(missed)
    }

    /// Returns the unreported deletion of a hidden key if that deletion would prevent a client at
    /// `position` from resuming.
    pub(super) fn refresh_position(&self, position: Zxid) -> Option<Event> {
        let (zxid, key) = self.unreported_deletion.clone()?;
        if zxid <= position || self.node.local().knows_key_deletions(&self.range, position) {
            return None;
        }
        Some(change_event(KeyChange { zxid, key, now: None }))
    }

    /// Converts `messages` to the events that are in the range and that the client may read.
    fn collect_events(&mut self, messages: &[Delivered], tree: &Tree) -> Vec<Event> {
        let mut events = Vec::new();
        for message in messages {
            let zxid = message.change.zxid();
            // As in etcd, `prev_kv` is the value before the transaction, even if the transaction
            // has changed the key twice.
            let mut before_txn = BTreeMap::new();

            for (_, event) in message.events() {
                let Some(key) = event.path.key() else { continue };
                if !self.range.contains(&key) || !permits(&event.acl, &self.authority, Perms::READ)
                {
                    continue;
                }

                let before = event.key_before(&self.range);
                let mut after = event.key_after(&self.range);
                if before.is_none() && after.is_none() {
                    if event.kind == EventKind::Deleted {
                        self.unreported_deletion = Some((zxid, key));
                    }
                    continue;
                }
                // Until all members are upgraded, events do not say whether their key is hidden.
                if !tree.has(Feature::HiddenKeys) && tree.hides_key(&self.range, &event.path) {
                    after = None;
                }

                let mut prev_kv = None;
                if self.request.prev_kv {
                    let previous = before_txn.entry(&event.path).or_insert_with(|| before.clone());
                    prev_kv = before.and(previous.clone()).map(key_value);
                }
                events.push(Event { prev_kv, ..change_event(KeyChange { zxid, key, now: after }) });
            }
        }
        events
    }
}

/// Returns the kind of subscription that a watch on `range` needs on its root znode.
fn watch_kind(range: &KeyRange) -> WatchKind {
    if range.end.is_empty() { WatchKind::Data } else { WatchKind::Subtree }
}

fn change_event(change: KeyChange) -> Event {
    match change.now {
        Some(stored) => Event { r#type: PUT, kv: Some(key_value(stored)), prev_kv: None },
        None => delete_event(change.zxid, into_bytes(change.key)),
    }
}

pub(super) fn delete_event(zxid: Zxid, key: ::bytes::Bytes) -> Event {
    let kv = KeyValue { key, mod_revision: revision(zxid), ..KeyValue::default() };
    Event { r#type: DELETE, kv: Some(kv), prev_kv: None }
}

/// Returns the revision of an event.
pub(super) fn event_zxid(event: &Event) -> Zxid {
    Zxid(event.kv.as_ref().map_or(0, |kv| kv.mod_revision.unsigned_abs()))
}

/// Splits events into responses of about `bytes_max` bytes, each with its `fragment` flag. The
/// events of one transaction stay together unless the client accepts fragments.
pub(super) fn split_events(
    events: Vec<Event>,
    bytes_max: usize,
    accepts_fragments: bool,
) -> Vec<(Vec<Event>, bool)> {
    let mut responses = Vec::new();
    let mut current = Vec::new();
    let mut bytes = 0;
    for event in events {
        let continues_txn = current.last().map(event_zxid) == Some(event_zxid(&event));
        if bytes >= bytes_max && (!continues_txn || accepts_fragments) {
            responses.push((take(&mut current), continues_txn));
            bytes = 0;
        }
        bytes += event.encoded_len();
        current.push(event);
    }

    if !current.is_empty() {
        responses.push((current, false));
    }
    responses
}

#[cfg(test)]
mod tests {
    use ::bytes::Bytes;

    use super::*;

    #[test]
    fn transaction_is_split_only_if_the_client_accepts_fragments() {
        let event = |mod_revision| {
            let value = Bytes::from_static(&[b'x'; 10]);
            let kv = KeyValue { mod_revision, value, ..KeyValue::default() };
            Event { kv: Some(kv), ..Event::default() }
        };
        let sizes = |accepts_fragments| {
            let responses =
                split_events([1, 1, 2, 2, 3].map(event).to_vec(), 30, accepts_fragments);
            responses
                .into_iter()
                .map(|(events, is_fragment)| (events.len(), is_fragment))
                .collect::<Vec<_>>()
        };

        assert_eq!(sizes(false), [(2, false), (2, false), (1, false)]);
        assert_eq!(sizes(true), [(2, false), (2, false), (1, false)]);

        let fragments = split_events(vec![event(1); 3], 10, true);
        assert_eq!(
            fragments.iter().map(|(_, is_fragment)| *is_fragment).collect::<Vec<_>>(),
            [true, true, false]
        );
        assert!(split_events(Vec::new(), 1, false).is_empty());
    }
}
