use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use super::Bounds;
use crate::types::{Event, EventKind, EventType, ZnodePath, Zxid};

/// Identifies a connection in [`Watches`] for as long as the connection exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatcherId(u32);

/// The number of low bits in a packed word that hold the mode.
const MODE_BITS: u32 = 2;
/// The largest watcher id or slot index that fits into a packed word.
const INDEX_MAX: u32 = u32::MAX >> MODE_BITS;

/// The ZooKeeper-style watches of all connections, most of which fire only once.
///
/// A watch takes 4 bytes in its path's entry and about 8 in its connection's, regardless of the
/// length of the path. It is stored twice: in the path's audience, a sorted list of (watcher,
/// mode), and in the watcher's keys, a set of (slot, mode). Only `link`, `unlink` and `collect`
/// modify these, and they keep both in sync. A path without an audience has no slot.
#[derive(Default)]
pub struct Watches {
    watches_max: usize,
    watches_per_line_max: usize,
    slots: Vec<Slot>,

    /// The indexes of unused slots.
    free_slots: Vec<u32>,
    by_path: HashMap<ZnodePath, u32>,
    watchers: HashMap<WatcherId, Watcher>,

    /// The most recently assigned watcher id.
    last_id: u32,

    /// The total number of watches.
    watches: usize,

    /// The number of recursive watches.
    recursive: usize,
    /// The sorted watchers to notify of the current event. The buffer is reused across events.
    notified: Vec<WatcherId>,

    /// The sorted watchers that have already been notified of the current event.
    notified_before: Vec<WatcherId>,
}

#[derive(Default)]
struct Watcher {
    /// The connection's watches, each a slot index and a mode packed into one word.
    keys: HashSet<u32>,
    /// The total length of the watched paths, counting each path once per watch.
    path_bytes: usize,
}

struct Slot {
    path: ZnodePath,
    /// The watches on `path` in ascending order, each a watcher id and a mode packed into one word.
    audience: Vec<u32>,
}

fn pack(index: u32, mode: WatchMode) -> u32 {
    index << MODE_BITS | mode as u32
}

fn unpack(word: u32) -> (u32, WatchMode) {
    (word >> MODE_BITS, WATCH_MODES[(word & (WATCH_MODES.len() as u32 - 1)) as usize])
}

impl Watches {
    /// Creates an empty table with the limits in `bounds`.
    pub fn new(bounds: Bounds) -> Watches {
        let Bounds { watches_max, watches_per_line_max, .. } = bounds;
        Watches { watches_max, watches_per_line_max, ..Watches::default() }
    }

    /// Registers a connection and returns its id. Returns `None` if there are already 2^30
    /// connections.
    pub fn register(&mut self) -> Option<WatcherId> {
        if self.watchers.len() >= INDEX_MAX as usize {
            return None;
        }

        // Ids wrap around after 2^30 connections, so skip those that are still in use.
        loop {
            self.last_id = if self.last_id >= INDEX_MAX { 1 } else { self.last_id + 1 };
            let id = WatcherId(self.last_id);
            if let Entry::Vacant(entry) = self.watchers.entry(id) {
                entry.insert(Watcher::default());
                return Some(id);
            }
        }
    }

    /// Removes up to `max` watches of a closed connection, and the connection itself once it has
    /// none left. Returns whether the connection is gone.
    ///
    /// Takes O(`max` · log audience), plus the cost of shifting the audiences in memory.
    pub fn unregister(&mut self, id: WatcherId, max: usize) -> bool {
        let Some(watcher) = self.watchers.get(&id) else { return true };
        let keys: Vec<u32> = watcher.keys.iter().take(max).copied().collect();
        for key in &keys {
            let (slot, mode) = unpack(*key);
            self.unlink(id, slot, mode);
        }

        let is_done = self.watchers.get(&id).is_none_or(|watcher| watcher.keys.is_empty());
        if is_done {
            self.watchers.remove(&id);
        }
        is_done
    }

    /// Sets a watch. Does nothing if the watch already exists or the connection is unknown. Fails
    /// if the node or the connection has reached its limit.
    pub fn add(
        &mut self,
        id: WatcherId,
        path: &ZnodePath,
        mode: WatchMode,
    ) -> Result<(), WatchesFull> {
        let Some(watch_count) = self.watchers.get(&id).map(|watcher| watcher.keys.len()) else {
            return Ok(());
        };
        if self.has(id, path.as_str(), mode) {
            return Ok(());
        }
        if self.watches >= self.watches_max || watch_count >= self.watches_per_line_max {
            return Err(WatchesFull);
        }

        let slot = self.get_or_insert_slot(path);
        self.link(id, slot, mode);
        Ok(())
    }

    /// Removes a watch. Returns whether it existed.
    pub fn remove(&mut self, id: WatcherId, path: &str, mode: WatchMode) -> bool {
        match self.by_path.get(path) {
            Some(slot) => self.unlink(id, *slot, mode),
            None => false,
        }
    }

    /// Returns whether the given watch is set.
    pub fn has(&self, id: WatcherId, path: &str, mode: WatchMode) -> bool {
        let Some(slot) = self.by_path.get(path) else { return false };
        self.watchers.get(&id).is_some_and(|watcher| watcher.keys.contains(&pack(*slot, mode)))
    }

    /// Fires the watches that match `event`, calling `notify` at most once per connection and
    /// notification. Follows `DataTree` and `WatchManager` in ZooKeeper 3.9.
    ///
    /// Recursive watches on `hidden_from` and its ancestors do not fire. Takes O(depth + audience).
    pub fn fire(
        &mut self,
        event: &Event,
        hidden_from: Option<&str>,
        notify: impl FnMut(WatcherId, EventType, &ZnodePath, AclSource),
    ) {
        self.fire_for(Recipients::All, event, hidden_from, notify);
    }

    /// Like [`Watches::fire`], but only for `recipients`. The one-shot watches of other connections
    /// stay set.
    pub fn fire_for(
        &mut self,
        recipients: Recipients,
        event: &Event,
        hidden_from: Option<&str>,
        mut notify: impl FnMut(WatcherId, EventType, &ZnodePath, AclSource),
    ) {
        let path = &event.path;
        let kind = match event.kind {
            EventKind::Created => EventType::NodeCreated,
            EventKind::Deleted => EventType::NodeDeleted,
            EventKind::DataChanged => EventType::NodeDataChanged,
        };

        // Data, persistent and recursive watches see every event.
        self.notified_before.clear();
        self.collect(recipients, path.as_str(), |mode| mode != WatchMode::Child, WatchMode::Data);
        self.add_recursive(recipients, path, hidden_from.map_or(0, str::len));
        self.dispatch(kind, path, AclSource::Own, &mut notify);

        // A deletion also fires the child watches of the znode itself, but a connection that has
        // just been notified must not be notified twice.
        if event.kind == EventKind::Deleted {
            std::mem::swap(&mut self.notified, &mut self.notified_before);
            self.collect_child_watchers(recipients, path.as_str());
            self.dispatch(kind, path, AclSource::Own, &mut notify);
            self.notified_before.clear();
        }

        if event.kind != EventKind::DataChanged {
            self.fire_parent(recipients, path, &mut notify);
        }
    }

    /// Like [`Watches::fire`], for a znode that appears in or disappears from its parent's list
    /// while it continues to exist. The watches on the znode itself do not fire.
    pub fn fire_listed(
        &mut self,
        event: &Event,
        hidden_from: Option<&str>,
        notify: impl FnMut(WatcherId, EventType, &ZnodePath, AclSource),
    ) {
        self.fire_listed_for(Recipients::All, event, hidden_from, notify);
    }

    /// Like [`Watches::fire_listed`], but only for `recipients`.
    pub fn fire_listed_for(
        &mut self,
        recipients: Recipients,
        event: &Event,
        hidden_from: Option<&str>,
        mut notify: impl FnMut(WatcherId, EventType, &ZnodePath, AclSource),
    ) {
        self.notified_before.clear();
        self.notified.clear();
        self.add_recursive(recipients, &event.path, hidden_from.map_or(0, str::len));

        let kind = match event.kind {
            EventKind::Deleted => EventType::NodeDeleted,
            _ => EventType::NodeCreated,
        };
        self.dispatch(kind, &event.path, AclSource::Own, &mut notify);
        self.fire_parent(recipients, &event.path, &mut notify);
    }

    /// Fires the child watches on the parent of `path`.
    fn fire_parent(
        &mut self,
        recipients: Recipients,
        path: &ZnodePath,
        notify: &mut impl FnMut(WatcherId, EventType, &ZnodePath, AclSource),
    ) {
        let Some(parent) = path.parent_str() else { return };
        let Some(slot) = self.by_path.get(parent) else { return };
        let parent = self.slots[*slot as usize].path.clone();

        self.collect_child_watchers(recipients, parent.as_str());
        self.dispatch(EventType::NodeChildrenChanged, &parent, AclSource::Parents, notify);
    }

    /// Calls `notify` for each watcher in `notified` that is not in `notified_before`.
    fn dispatch(
        &mut self,
        kind: EventType,
        path: &ZnodePath,
        acl_source: AclSource,
        notify: &mut impl FnMut(WatcherId, EventType, &ZnodePath, AclSource),
    ) {
        for id in &self.notified {
            if self.notified_before.binary_search(id).is_err() {
                notify(*id, kind, path, acl_source);
            }
        }
    }

    /// Adds the recursive watchers on the ancestors of `path` to `notified`. Skips ancestors whose
    /// path is at most `hidden_len` bytes long.
    fn add_recursive(&mut self, recipients: Recipients, path: &ZnodePath, hidden_len: usize) {
        if self.recursive == 0 {
            return;
        }

        for ancestor in
            path.self_and_ancestors().skip(1).take_while(|ancestor| ancestor.len() > hidden_len)
        {
            let Some(slot) = self.by_path.get(ancestor) else { continue };
            let words = self.slots[*slot as usize].audience.iter().map(|word| unpack(*word));
            let recursive = words.filter(|(_, mode)| *mode == WatchMode::Recursive);
            let ids = recursive.map(|(id, _)| WatcherId(id));
            self.notified.extend(ids.filter(|id| recipients.includes(*id)));
        }

        self.notified.sort_unstable();
        self.notified.dedup();
    }

    /// Collects the watchers of the children of `path`, and removes their one-shot watches.
    fn collect_child_watchers(&mut self, recipients: Recipients, path: &str) {
        let wanted = |mode| matches!(mode, WatchMode::Child | WatchMode::Persistent);
        self.collect(recipients, path, wanted, WatchMode::Child);
    }

    /// Fills `notified`, in ascending order, with the watchers of `path` whose mode satisfies
    /// `wanted`. Removes the watches with the mode `one_shot`.
    fn collect(
        &mut self,
        recipients: Recipients,
        path: &str,
        wanted: impl Fn(WatchMode) -> bool,
        one_shot: WatchMode,
    ) {
        self.notified.clear();
        let Some(slot) = self.by_path.get(path).copied() else { return };

        let Slot { audience, path } = &mut self.slots[slot as usize];
        let notified = &mut self.notified;
        let watchers = &mut self.watchers;
        let watches = &mut self.watches;
        audience.retain(|word| {
            let (index, mode) = unpack(*word);
            let id = WatcherId(index);
            if !recipients.includes(id) {
                return true;
            }

            // The audience is sorted by watcher, so checking the last id is enough to avoid
            // duplicates.
            if wanted(mode) && notified.last() != Some(&id) {
                notified.push(id);
            }
            if mode != one_shot {
                return true;
            }

            *watches -= 1;
            if let Some(watcher) = watchers.get_mut(&id) {
                watcher.keys.remove(&pack(slot, mode));
                watcher.path_bytes -= path.as_str().len();

                // Release memory once nearly all of a connection's watches have fired.
                if watcher.keys.capacity() > 64.max(watcher.keys.len() * 8) {
                    watcher.keys.shrink_to(watcher.keys.len() * 2);
                }
            }
            false
        });

        self.release_if_empty(slot);
    }

    /// Returns the index of the slot for `path`, allocating one if necessary.
    fn get_or_insert_slot(&mut self, path: &ZnodePath) -> u32 {
        if let Some(slot) = self.by_path.get(path) {
            return *slot;
        }

        let fresh = Slot { path: path.clone(), audience: Vec::new() };
        let slot = match self.free_slots.pop() {
            Some(slot) => {
                self.slots[slot as usize] = fresh;
                slot
            }
            None => {
                self.slots.push(fresh);
                self.slots.len() as u32 - 1
            }
        };

        self.by_path.insert(path.clone(), slot);
        slot
    }

    fn link(&mut self, id: WatcherId, slot: u32, mode: WatchMode) {
        let Some(watcher) = self.watchers.get_mut(&id) else { return };
        let Slot { audience, path } = &mut self.slots[slot as usize];
        watcher.keys.insert(pack(slot, mode));
        watcher.path_bytes += path.as_str().len();

        let word = pack(id.0, mode);
        if let Err(index) = audience.binary_search(&word) {
            audience.insert(index, word);
        }

        self.watches += 1;
        self.recursive += usize::from(mode == WatchMode::Recursive);
    }

    /// Removes a watch from both indexes. Returns whether it existed.
    fn unlink(&mut self, id: WatcherId, slot: u32, mode: WatchMode) -> bool {
        let Some(watcher) = self.watchers.get_mut(&id) else { return false };
        if !watcher.keys.remove(&pack(slot, mode)) {
            return false;
        }

        let Slot { audience, path } = &mut self.slots[slot as usize];
        watcher.path_bytes -= path.as_str().len();
        if let Ok(index) = audience.binary_search(&pack(id.0, mode)) {
            audience.remove(index);
        }

        self.watches -= 1;
        self.recursive -= usize::from(mode == WatchMode::Recursive);
        self.release_if_empty(slot);
        true
    }

    /// Frees `slot` if its audience is empty.
    fn release_if_empty(&mut self, slot: u32) {
        let Slot { path, audience } = &mut self.slots[slot as usize];
        if audience.is_empty() {
            *audience = Vec::new();
            let path = std::mem::replace(path, ZnodePath::root());
            self.by_path.remove(&path);
            self.free_slots.push(slot);
        }
    }

    /// Returns the total length of the paths that a connection watches, counting each path once per
    /// watch.
    pub fn path_bytes(&self, id: WatcherId) -> usize {
        self.watchers.get(&id).map_or(0, |watcher| watcher.path_bytes)
    }

    /// Returns the number of watches that `id` has.
    pub fn len_of(&self, id: WatcherId) -> usize {
        self.watchers.get(&id).map_or(0, |watcher| watcher.keys.len())
    }

    /// Returns the number of watches.
    pub fn len(&self) -> usize {
        self.watches
    }

    /// Returns whether there are no watches.
    pub fn is_empty(&self) -> bool {
        self.watches == 0
    }

    /// Returns the number of watched paths.
    pub fn paths(&self) -> usize {
        self.by_path.len()
    }

    /// Returns the number of connections that have at least one watch. Takes O(connections).
    pub fn watching(&self) -> usize {
        self.watchers.values().filter(|watcher| !watcher.keys.is_empty()).count()
    }

    /// Counts the connections that watch a path that satisfies `is_wanted`. Takes O(paths + the
    /// audiences of the matching paths).
    pub fn watching_any(&self, is_wanted: impl Fn(&str) -> bool) -> usize {
        let slots = self.by_path.iter().filter(|(path, _)| is_wanted(path.as_str()));
        let words = slots.flat_map(|(_, slot)| &self.slots[*slot as usize].audience);
        words.map(|word| unpack(*word).0).collect::<HashSet<u32>>().len()
    }

    /// Returns whether any connection has a watch on exactly `path`. Takes O(1).
    pub fn is_watched(&self, path: &str) -> bool {
        self.by_path.contains_key(path)
    }

    /// Returns the connections that would be notified if `path` got a new child (when `change` is
    /// [`WatchMode::Child`]) or new data (when it is [`WatchMode::Data`]).
    pub fn watchers_of(&self, path: &str, change: WatchMode) -> Vec<WatcherId> {
        let mut watchers = Vec::new();

        // Walk from `path` up to the root, because recursive watches on ancestors match too.
        let mut current = path;
        loop {
            if let Some(slot) = self.by_path.get(current) {
                for word in &self.slots[*slot as usize].audience {
                    let (index, mode) = unpack(*word);
                    let is_match = match mode {
                        WatchMode::Recursive => true,
                        WatchMode::Persistent => current == path,
                        one_shot => one_shot == change && current == path,
                    };
                    if is_match {
                        watchers.push(WatcherId(index));
                    }
                }
            }

            current = match current.rsplit_once('/') {
                Some(("", "")) | None => break,
                Some(("", _)) => "/",
                Some((parent, _)) => parent,
            };
        }

        watchers.sort_unstable();
        watchers.dedup();
        watchers
    }

    /// Returns the sorted, deduplicated paths that a connection watches. Takes O(n log n) in the
    /// number of its watches.
    pub fn paths_of(&self, id: WatcherId) -> Vec<&ZnodePath> {
        let keys = self.watchers.get(&id).into_iter().flat_map(|watcher| &watcher.keys);
        let mut paths: Vec<_> = keys.map(|key| &self.slots[unpack(*key).0 as usize].path).collect();
        paths.sort_unstable();
        paths.dedup();
        paths
    }
}

/// How a connection watches a path. A connection can use several modes for one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WatchMode {
    /// Fires once when the znode is created or deleted, or its data changes. Set by ZooKeeper's
    /// `exists` and `getData`.
    Data = 0,
    /// Fires once when the znode's list of children changes, or the znode is deleted. Set by
    /// ZooKeeper's `getChildren`.
    Child = 1,
    /// Fires for the events of both `Data` and `Child`, until it is removed.
    Persistent = 2,
    /// Fires like `Data` for the znode and all of its descendants, until it is removed.
    Recursive = 3,
}

/// All watch modes, indexed by their numeric value.
pub const WATCH_MODES: [WatchMode; 4] =
    [WatchMode::Data, WatchMode::Child, WatchMode::Persistent, WatchMode::Recursive];

/// The notification that a fired watch sends to its client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchNotification {
    /// The transaction that fired the watch.
    pub zxid: Zxid,
    /// The kind of change.
    pub kind: EventType,
    /// The path that the notification is about.
    pub path: ZnodePath,
}

/// Selects the connections whose watches an event fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recipients {
    /// Every connection.
    All,
    /// Only this connection.
    Only(WatcherId),
    /// Every connection but this one.
    Except(WatcherId),
}

impl Recipients {
    fn includes(self, id: WatcherId) -> bool {
        match self {
            Recipients::All => true,
            Recipients::Only(only) => id == only,
            Recipients::Except(excluded) => id != excluded,
        }
    }
}

/// The error returned when a watch cannot be set because the node or the connection has reached its
/// limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchesFull;

/// Which access control list decides whether a client receives a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclSource {
    /// The list of the event's znode.
    Own,
    /// The list of the znode's parent.
    Parents,
}
