//! Encodes the body of a watch stream: snapshots, and the changes that the client may see.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use serde::Serialize;

use roost_cluster::node::{Delivery, Node, ResetReason, Subscription};
use roost_core::api::Stat;
use roost_core::limits::STREAM_SILENCE_MS_MAX;
use roost_core::policy::{Kind, kind_path};
use roost_core::registry::is_etcd_path;
use roost_core::tree::{Tree, permits};
use roost_core::types::{AclId, Code, Event, EventKind, Perms, SessionId, ZnodePath, Zxid};
use roost_core::watch::{Filter, Message, WatchKind};

use super::event_ids::IdStyle;
use super::events::{EventSource, append_fmt, append_json, write_progress, write_reset};
use crate::http::dto::EncodedData;
use crate::http::long_reads::{PendingResponse, TooSlow};
use crate::services::discovery::OtherLayouts;
use crate::services::discovery::access::may_watch;
use crate::services::discovery::delta::is_layout_policy;

/// The watches and identities of a subscriber, which determine what its stream contains.
#[derive(Clone)]
pub(crate) struct Viewer {
    pub(crate) filters: Vec<Filter>,
    /// Set if the client subscribes to a service. Its only filter is then the native folder.
    pub(crate) other_layouts: Option<Arc<OtherLayouts>>,
    pub(crate) authority: Arc<[AclId]>,
    /// The session that the client has sent with its request, or [`SessionId::NONE`].
    pub(crate) session: SessionId,
    /// Changes of permissions up to this zxid have been taken into account.
    pub(crate) permissions_checked: Zxid,
    /// The [fingerprint](Tree::rules_fingerprint) of the rules that have applied to everything that
    /// a subscriber of a service knows. `None` if they may have changed.
    pub(crate) rules: Option<u64>,
    /// The zxid from which the client has resumed, unless it has had a snapshot since.
    pub(crate) resumed_from: Option<Zxid>,
}

/// What a subscriber's current permissions mean for a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Review {
    /// The delivery can be sent.
    Deliver,
    /// Znodes were hidden or revealed. No change reports that, so the client needs a snapshot.
    Reset,
    /// A new request for the same watches would be denied.
    Deny,
}

/// Returns whether a layout has changed within `messages`, or between them and `tree`. A stream
/// that is catching up would otherwise interpret old changes by the layouts of a later state.
fn has_layout_changed(messages: &[Message], tree: &Tree) -> bool {
    let Some(first) = messages.first() else { return false };
    let is_later = |zxid: Zxid| zxid >= first.change.zxid();
    let is_modified = |policy: &ZnodePath| {
        tree.get(policy.as_str()).is_some_and(|znode| is_later(znode.stat().mzxid))
    };

    let folder = tree.get(&kind_path(Kind::Layout));
    folder.is_some_and(|folder| is_later(folder.stat().pzxid) || folder.children().any(is_modified))
        || messages.iter().any(|it| it.events().any(|(_, event)| is_layout_policy(&event.path)))
}

impl Viewer {
    /// Returns whether changes include znode data. They do unless every watch is a plain `children`
    /// watch.
    fn includes_data(&self) -> bool {
        self.filters.iter().any(|filter| filter.kind != WatchKind::Children)
    }

    /// Checks `delivery` against the permissions in `tree`, which is the node's current state.
    pub(crate) fn review(&mut self, delivery: &Delivery, tree: &Tree) -> Review {
        if let Delivery::Snapshot { tree, .. } = delivery {
            self.start_from_snapshot(tree);
        }
        self.check_rules(tree);

        // A layout decides which znodes are instances.
        if self.other_layouts.is_some()
            && let Delivery::Messages { messages, .. } = delivery
            && (has_layout_changed(messages, tree) || self.may_miss_removal(messages, tree))
        {
            return Review::Reset;
        }

        // A watched znode can also be created with a list that hides it, and an etcd key comes
        // under the rules of a service when it becomes a registration.
        let is_hidden = |(_, event): (usize, &Event)| {
            let authority = &self.authority[..];
            (event.kind == EventKind::Created && !permits(&event.acl, authority, Perms::READ))
                || (is_etcd_path(event.path.as_str()) && !tree.discloses(&event.path, authority))
        };
        let may_be_denied = match delivery {
            Delivery::Snapshot { .. } => true,
            Delivery::Messages { messages, .. } => {
                messages.iter().any(|message| message.events().any(is_hidden))
            }
            Delivery::Idle { .. } => false,
        };
        if !may_be_denied && tree.last_permission_change() <= self.permissions_checked {
            return Review::Deliver;
        }

        let checked = std::mem::replace(&mut self.permissions_checked, tree.zxid());
        if !self.is_permitted(tree) {
            Review::Deny
        } else if self.has_readability_changed(tree, checked) {
            Review::Reset
        } else {
            Review::Deliver
        }
    }

    /// Records that `snapshot` replaces everything that the client knows.
    fn start_from_snapshot(&mut self, snapshot: &Tree) {
        self.permissions_checked = snapshot.zxid();
        self.resumed_from = None;
        if self.other_layouts.is_some() {
            self.rules = Some(snapshot.rules_fingerprint(&self.authority));
        }
    }

    /// Forgets [`Viewer::rules`] if the client has different ones in `tree`. Call this for every
    /// state by which its events are judged.
    fn check_rules(&mut self, tree: &Tree) {
        if tree.last_rule_change() > self.permissions_checked {
            self.rules.take_if(|rules| *rules != tree.rules_fingerprint(&self.authority));
        }
    }

    /// Returns whether `messages` remove an instance in another layout that the client may know
    /// from before it lost its grant. Once the list is gone too, `tree` has no trace of that.
    fn may_miss_removal(&self, messages: &[Message], tree: &Tree) -> bool {
        let Some(other_layouts) = &self.other_layouts else { return false };
        let mut events = messages.iter().flat_map(Message::events);
        self.rules.is_none() && events.any(|(_, event)| other_layouts.is_denied_change(tree, event))
    }

    /// Returns whether grants, policies and access control lists allow all of the client's watches.
    fn is_permitted(&self, tree: &Tree) -> bool {
        self.filters.iter().all(|filter| {
            let path = filter.path.as_str();
            may_watch(tree, &self.authority, path, filter.kind)
                && tree.readable(path, &self.authority).err() != Some(Code::NoAuth)
        })
    }

    /// Returns whether a change to an access control list after `since` has hidden a watched znode
    /// from the client, or revealed one.
    pub(crate) fn has_readability_changed(&self, tree: &Tree, since: Zxid) -> bool {
        if let Some(other_layouts) = &self.other_layouts
            && other_layouts.has_readability_changed(tree, since, self.resumed_from)
        {
            return true;
        }

        tree.has_readability_changed(since, &self.authority, |path| {
            self.filters.iter().any(|filter| match filter.kind {
                WatchKind::Data => filter.path == *path,
                WatchKind::Children | WatchKind::ChildrenData => {
                    filter.path == *path || path.parent_str() == Some(filter.path.as_str())
                }
                WatchKind::Subtree => filter.path.contains(path.as_str()),
            })
        })
    }

    /// Returns whether the client may receive an event that matches its watches. It must be allowed
    /// to read the znode. If it receives the event only as a watcher of the parent's children, it
    /// must also be allowed to read the parent, whose ACL may have changed since it subscribed.
    fn may_see(&self, event: &Event) -> bool {
        let may_read = |acl| permits(acl, &self.authority, Perms::READ);
        let path = event.path.as_str();
        let parent = event.path.parent_str();
        may_read(&event.acl)
            && (may_read(&event.parent_acl)
                || self.filters.iter().any(|filter| match filter.kind {
                    WatchKind::Subtree => filter.path.contains(path),
                    _ => filter.path.as_str() == path || parent.is_none(),
                }))
    }

    /// Returns what `event` means to this client, or `None` if it means nothing. A client that
    /// watches a list does not see the providers that are hidden from it.
    fn kind_of(&self, event: &Event, tree: &Tree) -> Option<EventKind> {
        let in_listing = event.kind_in_listing();
        if in_listing == Some(event.kind) {
            return in_listing;
        }

        let watches_list = self.filters.iter().any(|filter| is_listing_of(filter, &event.path));
        if !watches_list || tree.may_compete_with(&event.path, self.session) {
            return Some(event.kind);
        }
        in_listing
    }

    /// Returns what translates `event`, if it is outside the native folder of the client's service.
    fn translator_of(&self, event: &Event) -> Option<&OtherLayouts> {
        let is_native = |folder: &Filter| {
            is_listing_of(folder, &event.path)
                || (folder.path == event.path && event.kind != EventKind::DataChanged)
        };
        self.other_layouts.as_deref().filter(|_| !self.filters.iter().any(is_native))
    }

    /// Removes the replayed events that the client may not see from a `delivery` of `subscription`.
    pub(crate) fn screen(&self, subscription: &mut Subscription, delivery: Delivery) -> Delivery {
        subscription.screen_delivery(delivery, &self.authority, |tree, event| {
            let kind = match self.translator_of(event) {
                Some(other_layouts) => other_layouts.translate(tree, event).map(|it| it.kind),
                None => self.kind_of(event, tree),
            };
            kind == Some(EventKind::Deleted)
        })
    }

    /// Encodes `event`, which is at `index` in `message`, or returns `None` if the client does not
    /// get it.
    fn encode(&self, message: &Message, index: usize, event: &Event, tree: &Tree) -> Option<Bytes> {
        if let Some(other_layouts) = self.translator_of(event) {
            let event = other_layouts.translate(tree, event).filter(|event| self.may_see(event))?;
            return Some(encode_event(&event));
        }

        let kind = self.kind_of(event, tree).filter(|_| self.may_see(event))?;
        Some(if kind == event.kind {
            message.change.encoded(index, |_, event| encode_event(event))
        } else {
            encode_event(&Event { kind, ..event.clone() })
        })
    }

    /// Appends the events in `message` that the client may see, as one JSON change. Returns
    /// `false`, and leaves `out` unchanged, if there are none. `tree` is the node's current state.
    pub(crate) fn write_change(&self, message: &Message, tree: &Tree, out: &mut Vec<u8>) -> bool {
        let start = out.len();
        let with_data = self.includes_data();
        append_fmt(out, format_args!("{{\"zxid\":{},\"changes\":[", message.change.zxid()));

        let mut has_events = false;
        for (index, event) in message.events() {
            let Some(encoded) = self.encode(message, index, event, tree) else {
                continue;
            };
            if has_events {
                out.push(b',');
            }
            has_events = true;
            write_encoded(&encoded, with_data, out);
        }

        out.extend_from_slice(b"]}");
        if !has_events {
            out.truncate(start);
        }
        has_events
    }
}

/// Returns whether `filter` reports the znode at `path` as a descendant of the watched one.
fn is_listing_of(filter: &Filter, path: &ZnodePath) -> bool {
    let parent = path.parent_str();
    match filter.kind {
        WatchKind::Data => false,
        WatchKind::Children | WatchKind::ChildrenData => parent == Some(filter.path.as_str()),
        WatchKind::Subtree => parent.is_some_and(|parent| filter.path.contains(parent)),
    }
}

#[derive(Serialize)]
struct EventHead<'a> {
    kind: &'static str,
    path: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    stat: Option<Stat>,
}

/// Encodes an event once for all subscribers, as a JSON object without its closing brace. The first
/// line has everything except the data. The optional second line has the data fields, for the
/// subscribers that receive them.
fn encode_event(event: &Event) -> Bytes {
    let kind = match event.kind {
        EventKind::Created => "created",
        EventKind::Deleted => "deleted",
        EventKind::DataChanged => "changed",
    };
    let exists = event.kind != EventKind::Deleted;
    let stat = exists.then(|| Stat::from(&event.stat));

    let mut out = Vec::new();
    append_json(&mut out, &EventHead { kind, path: event.path.as_str(), stat });
    out.pop(); // Remove the closing brace.

    // Splice in the data object: drop its closing brace, and turn its opening brace into a comma.
    if exists {
        let start = out.len();
        out.push(b'\n');
        append_json(&mut out, &EncodedData::new(event.data.as_ref()));
        out.pop();
        out[start + 1] = b',';
    }
    Bytes::from(out)
}

/// Appends an event encoded by `encode_event`, with or without its data, and closes the object.
fn write_encoded(encoded: &[u8], with_data: bool, out: &mut Vec<u8>) {
    let lines = encoded.splitn(2, |byte| *byte == b'\n').take(if with_data { 2 } else { 1 });
    for line in lines {
        out.extend_from_slice(line);
    }
    out.push(b'}');
}

/// The event source of a watch stream. The subscription bounds the number of events that can queue
/// up for a slow client.
pub(crate) struct WatchEvents {
    subscription: Subscription,
    node: Node,
    viewer: Viewer,
    /// Changes that were taken from the subscription, but not written yet.
    pending: VecDeque<Message>,
    /// The zxid up to which the client will be complete once `pending` has been written.
    upto: Zxid,
    /// The snapshot being written, if any, and its zxid. It takes priority over everything else.
    snapshot: Option<(Zxid, PendingResponse<SnapshotEncoder>)>,
    ids: IdStyle,
    /// How long to wait for the next delivery before reporting progress.
    progress_after: Duration,
}

const PROGRESS_INTERVAL: Duration = Duration::from_millis(STREAM_SILENCE_MS_MAX);

impl WatchEvents {
    /// Creates an event source whose first event comes within `keep_alive`. Until then, a client
    /// that resumes does not know whether it has missed anything.
    pub(crate) fn new(
        subscription: Subscription,
        viewer: Viewer,
        node: Node,
        keep_alive: Duration,
        ids: IdStyle,
    ) -> WatchEvents {
        WatchEvents {
            subscription,
            node,
            viewer,
            pending: VecDeque::new(),
            upto: Zxid(0),
            snapshot: None,
            ids,
            progress_after: keep_alive.min(PROGRESS_INTERVAL),
        }
    }
}

impl EventSource for WatchEvents {
    async fn write(&mut self, out: &mut Vec<u8>) -> bool {
        if let Some((zxid, snapshot)) = &mut self.snapshot {
            match snapshot.write(|text| text.write(out)) {
                Ok(true) => {}
                Ok(false) => {
                    out.extend_from_slice(b"\n\n");
                    self.ids.end_event(out, *zxid);
                    self.snapshot = None;
                }
                // The client discards the incomplete event, reconnects, and receives a new
                // snapshot.
                Err(TooSlow) => return false,
            }
        } else if self.pending.is_empty() {
            let Some(delivery) = self.subscription.next(self.progress_after).await else {
                return false;
            };
            self.progress_after = PROGRESS_INTERVAL;

            let delivery = self.viewer.screen(&mut self.subscription, delivery);
            match self.viewer.review(&delivery, &self.node.local()) {
                Review::Deliver => self.handle_delivery(delivery, out),
                Review::Reset => self.subscription.reset(ResetReason::Skipped),
                // The client learns the reason when it reconnects.
                Review::Deny => return false,
            }
        } else {
            self.write_pending(out);
        }
        true
    }
}

impl WatchEvents {
    fn handle_delivery(&mut self, delivery: Delivery, out: &mut Vec<u8>) {
        match delivery {
            Delivery::Snapshot { tree, reset } => {
                let zxid = tree.zxid();
                if let Some(reason) = reset {
                    write_reset(out, zxid, reason);
                }
                self.ids.begin_event(out, zxid);
                out.extend_from_slice(b"event: snapshot\ndata: ");

                let encoder = SnapshotEncoder::begin(tree, self.viewer.clone(), out);
                self.snapshot = Some((zxid, PendingResponse::new(encoder)));
            }
            Delivery::Messages { messages, upto, .. } => {
                self.pending = messages.into();
                self.upto = upto;
                if self.pending.is_empty() {
                    write_progress(out, upto, self.ids);
                }
            }
            Delivery::Idle { upto } => write_progress(out, upto, self.ids),
        }
    }

    /// Writes pending changes until the chunk is full.
    fn write_pending(&mut self, out: &mut Vec<u8>) {
        let tree = self.node.local();
        self.viewer.check_rules(&tree);

        while out.len() < CHUNK_BYTES {
            let Some(message) = self.pending.pop_front() else { break };
            let start = out.len();
            let zxid = message.change.zxid();

            self.ids.begin_event(out, zxid);
            out.extend_from_slice(b"event: change\ndata: ");
            if self.viewer.write_change(&message, &tree, out) {
                out.extend_from_slice(b"\n\n");
                self.ids.end_event(out, zxid);
            } else {
                out.truncate(start);
            }
        }

        if out.is_empty() {
            // None of the changes was visible, so just tell the client how far it has got.
            write_progress(out, self.upto, self.ids);
        }
    }
}

/// The size at which a chunk is sent: large enough to be efficient, and small enough to encode
/// quickly.
const CHUNK_BYTES: usize = 64 << 10;

/// Encodes a snapshot of the watched znodes as JSON. It works chunk by chunk, so that even a large
/// subtree needs little memory and does not block a thread. Znodes that the client may not read are
/// omitted.
pub(crate) struct SnapshotEncoder {
    tree: Arc<Tree>,
    authority: Arc<[AclId]>,
    session: SessionId,
    /// The watches that remain to be written. The first one may be in progress.
    filters: VecDeque<Filter>,
    other_layouts: Option<Arc<OtherLayouts>>,
    /// The lists of `other_layouts`, whose instances follow the znodes of the only watch.
    other_lists: Vec<ZnodePath>,
    /// The position within the first watch, or `None` if it has not been started.
    position: Option<Position>,
}

/// How far the znodes of one watch have been encoded.
struct Position {
    /// The last znode that was visited.
    last: Option<ZnodePath>,
    /// Whether any znode has been written, so that the next one needs a comma.
    has_written: bool,
}

#[derive(Serialize)]
struct ItemBody<'a> {
    path: &'a str,
    #[serde(flatten)]
    text: Option<EncodedData<'a>>,
    stat: Stat,
}

impl SnapshotEncoder {
    /// Appends the start of the snapshot to `out`, and returns the encoder for the rest.
    pub(crate) fn begin(tree: Arc<Tree>, viewer: Viewer, out: &mut Vec<u8>) -> SnapshotEncoder {
        let Viewer { filters, other_layouts, authority, session, .. } = viewer;
        let other_lists = other_layouts.as_ref().map_or_else(Vec::new, |it| it.lists(&tree));

        append_fmt(out, format_args!("{{\"zxid\":{},\"watches\":[", tree.zxid()));
        SnapshotEncoder {
            tree,
            authority,
            session,
            filters: filters.into(),
            other_layouts,
            other_lists,
            position: None,
        }
    }

    /// Appends the next chunk to `out`. Returns whether more chunks follow.
    pub(crate) fn write(&mut self, out: &mut Vec<u8>) -> bool {
        let end = out.len() + CHUNK_BYTES;
        while out.len() < end {
            let Some(Filter { path, kind }) = self.filters.front() else {
                out.extend_from_slice(b"]}");
                return false;
            };

            let Some(Position { last, has_written }) = self.position.take() else {
                // Start the next watch.
                let exists = self.tree.get(path.as_str()).is_some() || self.has_other_entries();
                append_fmt(out, format_args!("{{\"kind\":\"{}\",\"path\":", kind.name()));
                append_json(out, path.as_str());
                append_fmt(out, format_args!(",\"exists\":{exists},\"znodes\":["));
                self.position = Some(Position { last: None, has_written: false });
                continue;
            };

            // Continue the current watch after the last path visited, or close it if no znodes are
            // left.
            if let Some(path) = self.next_path(last.as_ref()) {
                let is_written = self.write_znode(&path, !has_written, out);
                self.position =
                    Some(Position { last: Some(path), has_written: has_written || is_written });
            } else {
                self.filters.pop_front();
                append_fmt(
                    out,
                    format_args!("]}}{}", if self.filters.is_empty() { "" } else { "," }),
                );
            }
        }
        true
    }

    fn has_other_entries(&self) -> bool {
        let state = |list: &ZnodePath| self.tree.services().list(list.as_str());
        self.other_lists.iter().filter_map(state).any(|state| state.entries > 0)
    }

    /// Returns the index in `other_lists` of the parent of `path`.
    fn other_list_of(&self, path: &ZnodePath) -> Option<usize> {
        self.other_lists.iter().position(|list| path.parent_str() == Some(list.as_str()))
    }

    /// Returns the znode that follows `after` in the current watch, or else in `other_lists`.
    fn next_path(&self, after: Option<&ZnodePath>) -> Option<ZnodePath> {
        let (next, later_lists) = match after.and_then(|path| self.other_list_of(path)) {
            Some(index) => {
                let list = self.tree.get(self.other_lists[index].as_str())?;
                (
                    list.children_after(after?.as_str()).next().cloned(),
                    &self.other_lists[index + 1..],
                )
            }
            None => (self.next_watched_path(after), &self.other_lists[..]),
        };

        let first_child =
            |list: &ZnodePath| self.tree.get(list.as_str())?.children().next().cloned();
        next.or_else(|| later_lists.iter().find_map(first_child))
    }

    /// Returns the znode that follows `after` in the current watch. Takes O(depth · log n) time.
    fn next_watched_path(&self, after: Option<&ZnodePath>) -> Option<ZnodePath> {
        let filter = self.filters.front()?;
        let root = filter.path.as_str();
        match (filter.kind, after) {
            (WatchKind::Data | WatchKind::Subtree, None) => Some(filter.path.clone()),
            (WatchKind::Data, Some(_)) => None,
            (WatchKind::Children | WatchKind::ChildrenData, None) => {
                let parent = self.tree.get(root)?;
                let may_list = permits(parent.acl(), &self.authority, Perms::READ);
                parent.children().next().filter(|_| may_list).cloned()
            }
            (WatchKind::Children | WatchKind::ChildrenData, Some(after)) => {
                self.tree.get(root)?.children_after(after.as_str()).next().cloned()
            }
            (WatchKind::Subtree, Some(after)) => {
                self.tree.descendants_after(root, after).next().map(|(path, _)| path.clone())
            }
        }
    }

    /// Appends the znode at `path` if it exists and the client may read it. Returns whether it was
    /// written.
    fn write_znode(&self, path: &ZnodePath, is_first: bool, out: &mut Vec<u8>) -> bool {
        let Some(znode) = self.tree.get(path.as_str()) else { return false };
        if !permits(znode.acl(), &self.authority, Perms::READ)
            || self.tree.hides_record(path.as_str(), &self.authority)
        {
            return false;
        }

        let Some(filter) = self.filters.front() else { return false };
        if znode.key_state().is_hidden()
            && is_listing_of(filter, path)
            && self.tree.is_unlisted_for(path, self.session)
        {
            return false;
        }

        let mut stat = match filter.kind {
            WatchKind::Subtree => self.tree.stat_in_listing(path, znode, self.session),
            _ => znode.stat(),
        };

        let mut translated = None;
        if let Some(other_layouts) = &self.other_layouts
            && !is_listing_of(filter, path)
        {
            let is_hidden = znode.key_state().is_hidden();
            translated = other_layouts.native_data(&self.tree, path, znode.entry(path), is_hidden);
            let Some(data) = &translated else { return false };
            stat.data_length = data.len() as u32;
        }

        let with_data = filter.kind != WatchKind::Children;
        let text = with_data.then(|| EncodedData::new(translated.as_ref().or(znode.data())));
        if !is_first {
            out.push(b',');
        }
        append_json(out, &ItemBody { path: path.as_str(), text, stat: Stat::from(&stat) });
        true
    }
}
