use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use super::Bounds;
use crate::types::{Event, EventKind, EventType, ZnodePath, Zxid};

/// The id of a connection that watches paths, as long as it exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatcherId(u32);

/// Bits of a packed word that hold the mode.
const MODE_BITS: u32 = 2;
/// The greatest watcher or slot that fits into a word with a mode.
const INDEX_MAX: u32 = u32::MAX >> MODE_BITS;

/// The watches of all connections that follow ZooKeeper's rules. Most of them fire once. A watch costs 4 bytes at its path and
/// about 8 at its connection, whatever the length of the path.
///
/// Two parts have to agree, and only `link` and `unlink` change them: the audience of a path, a sorted list of (watcher, mode),
/// and the keys of a watcher, a set of (path, mode). A path without an audience has no slot.
#[derive(Default)]
pub struct Watches {
    watches_max: usize,
    watches_per_line_max: usize,
    slots: Vec<Slot>,
    free: Vec<u32>,
    by_path: HashMap<ZnodePath, u32>,
    watchers: HashMap<WatcherId, Watcher>,
    latest: u32,
    watches: usize,
    recursive: usize,
    /// Buffers for the watchers of an event, reused for the next one.
    notified: Vec<WatcherId>,
    notified_before: Vec<WatcherId>,
}

#[derive(Default)]
struct Watcher {
    /// A slot and a mode packed into each word.
    keys: HashSet<u32>,
    /// The bytes of the paths, each as often as it is watched.
    path_bytes: usize,
}

struct Slot {
    path: ZnodePath,
    /// A watcher and a mode packed into each word, ascending.
    audience: Vec<u32>,
}

fn pack(index: u32, mode: WatchMode) -> u32 {
    index << MODE_BITS | mode as u32
}

fn unpack(word: u32) -> (u32, WatchMode) {
    (word >> MODE_BITS, WATCH_MODES[(word & (WATCH_MODES.len() as u32 - 1)) as usize])
}

impl Watches {
    /// Returns a table without connections.
    pub fn new(bounds: Bounds) -> Watches {
        let Bounds { watches_max, watches_per_line_max, .. } = bounds;
        Watches { watches_max, watches_per_line_max, ..Watches::default() }
    }

    /// Adds a connection without watches. `None` if there are 2^30 already.
    pub fn enter(&mut self) -> Option<WatcherId> {
        if self.watchers.len() >= INDEX_MAX as usize {
            return None;
        }
        // Ids are reused after 2^30 connections, except those still in use.
        loop {
            self.latest = if self.latest >= INDEX_MAX { 1 } else { self.latest + 1 };
            let id = WatcherId(self.latest);
            if let Entry::Vacant(place) = self.watchers.entry(id) {
                place.insert(Watcher::default());
                return Some(id);
            }
        }
    }

    /// Removes at most `max` watches of a closed connection, and then the connection. Returns whether that was all. Cost: O(max ·
    /// log audience), and moving the audiences in memory.
    pub fn leave(&mut self, id: WatcherId, max: usize) -> bool {
        let Some(watcher) = self.watchers.get(&id) else { return true };
        let some: Vec<u32> = watcher.keys.iter().take(max).copied().collect();
        for key in &some {
            let (slot, mode) = unpack(*key);
            self.unlink(id, slot, mode);
        }
        let is_all = self.watchers.get(&id).is_none_or(|watcher| watcher.keys.is_empty());
        if is_all {
            self.watchers.remove(&id);
        }
        is_all
    }

    /// Sets a watch, unless it exists or the connection does not. Error: the node or the connection has reached its limit.
    pub fn add(
        &mut self,
        id: WatcherId,
        path: &ZnodePath,
        mode: WatchMode,
    ) -> Result<(), WatchesFull> {
        let Some(own) = self.watchers.get(&id).map(|it| it.keys.len()) else { return Ok(()) };
        if self.has(id, path.as_str(), mode) {
            return Ok(());
        }
        if self.watches >= self.watches_max || own >= self.watches_per_line_max {
            return Err(WatchesFull);
        }
        let slot = self.slot(path);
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

    /// Returns whether a watch exists.
    pub fn has(&self, id: WatcherId, path: &str, mode: WatchMode) -> bool {
        let Some(slot) = self.by_path.get(path) else { return false };
        self.watchers.get(&id).is_some_and(|it| it.keys.contains(&pack(*slot, mode)))
    }

    /// Fires the watches that match an event, and calls `tell` for each connection, at most once per table. Recursive watches on
    /// `hidden_from` and its ancestors do not fire. Cost: O(depth + audience). Source: ZooKeeper `DataTree` and `WatchManager` of 3.9.
    pub fn fire(
        &mut self,
        event: &Event,
        hidden_from: Option<&str>,
        tell: impl FnMut(WatcherId, EventType, &ZnodePath, Whose),
    ) {
        self.fire_for(Recipients::All, event, hidden_from, tell);
    }

    /// Like [`Watches::fire`], for some connections. The one-time watches of the others stay set.
    pub fn fire_for(
        &mut self,
        recipients: Recipients,
        event: &Event,
        hidden_from: Option<&str>,
        mut tell: impl FnMut(WatcherId, EventType, &ZnodePath, Whose),
    ) {
        let path = &event.path;
        let kind = match event.kind {
            EventKind::Created => EventType::NodeCreated,
            EventKind::Deleted => EventType::NodeDeleted,
            EventKind::DataChanged => EventType::NodeDataChanged,
        };
        self.notified_before.clear();
        self.collect(recipients, path.as_str(), |mode| mode != WatchMode::Child, WatchMode::Data);
        self.add_recursive(recipients, path, hidden_from.map_or(0, str::len));
        self.pass_on(kind, path, Whose::Own, &mut tell);
        if event.kind == EventKind::Deleted {
            std::mem::swap(&mut self.notified, &mut self.notified_before);
            self.fire_child(recipients, path.as_str());
            self.pass_on(kind, path, Whose::Own, &mut tell);
            self.notified_before.clear();
        }
        if event.kind != EventKind::DataChanged {
            self.fire_parent(recipients, path, &mut tell);
        }
    }

    /// Like [`Watches::fire`] for a znode that appears in its list or disappears from it although it exists all the time: its own watches
    /// do not fire.
    pub fn fire_listed(
        &mut self,
        event: &Event,
        hidden_from: Option<&str>,
        tell: impl FnMut(WatcherId, EventType, &ZnodePath, Whose),
    ) {
        self.fire_listed_for(Recipients::All, event, hidden_from, tell);
    }

    /// Like [`Watches::fire_listed`], for some connections.
    pub fn fire_listed_for(
        &mut self,
        recipients: Recipients,
        event: &Event,
        hidden_from: Option<&str>,
        mut tell: impl FnMut(WatcherId, EventType, &ZnodePath, Whose),
    ) {
        self.notified_before.clear();
        self.notified.clear();
        self.add_recursive(recipients, &event.path, hidden_from.map_or(0, str::len));
        let kind = match event.kind {
            EventKind::Deleted => EventType::NodeDeleted,
            _ => EventType::NodeCreated,
        };
        self.pass_on(kind, &event.path, Whose::Own, &mut tell);
        self.fire_parent(recipients, &event.path, &mut tell);
    }

    fn fire_parent(
        &mut self,
        recipients: Recipients,
        path: &ZnodePath,
        tell: &mut impl FnMut(WatcherId, EventType, &ZnodePath, Whose),
    ) {
        let Some(parent) = path.parent_str() else { return };
        let Some(slot) = self.by_path.get(parent) else { return };
        let parent = self.slots[*slot as usize].path.clone();
        self.fire_child(recipients, parent.as_str());
        self.pass_on(EventType::NodeChildrenChanged, &parent, Whose::Parents, tell);
    }

    /// Notifies the watchers in `notified`, except watchers already notified of the same event.
    fn pass_on(
        &mut self,
        kind: EventType,
        path: &ZnodePath,
        whose: Whose,
        tell: &mut impl FnMut(WatcherId, EventType, &ZnodePath, Whose),
    ) {
        for id in &self.notified {
            if self.notified_before.binary_search(id).is_err() {
                tell(*id, kind, path, whose);
            }
        }
    }

    /// Adds the recursive watchers of the ancestors of a znode to `notified`, if their path has more than `hidden` bytes.
    fn add_recursive(&mut self, recipients: Recipients, path: &ZnodePath, hidden: usize) {
        if self.recursive == 0 {
            return;
        }
        for ancestor in path.self_and_ancestors().skip(1).take_while(|it| it.len() > hidden) {
            let Some(slot) = self.by_path.get(ancestor) else { continue };
            let words = self.slots[*slot as usize].audience.iter().map(|word| unpack(*word));
            let recursive = words.filter(|(_, mode)| *mode == WatchMode::Recursive);
            let ids = recursive.map(|(id, _)| WatcherId(id));
            self.notified.extend(ids.filter(|id| recipients.include(*id)));
        }
        self.notified.sort_unstable();
        self.notified.dedup();
    }

    /// Collects the watchers of a znode's children and removes one-time watches.
    fn fire_child(&mut self, recipients: Recipients, path: &str) {
        let wanted = |mode| matches!(mode, WatchMode::Child | WatchMode::Persistent);
        self.collect(recipients, path, wanted, WatchMode::Child);
    }

    /// Puts the watchers of this path with a wanted mode into `notified`, in ascending order, and removes one-time watches.
    fn collect(
        &mut self,
        recipients: Recipients,
        path: &str,
        wanted: impl Fn(WatchMode) -> bool,
        once: WatchMode,
    ) {
        self.notified.clear();
        let Some(slot) = self.by_path.get(path).copied() else { return };
        let Slot { audience, path } = &mut self.slots[slot as usize];
        let (notified, watchers, watches) =
            (&mut self.notified, &mut self.watchers, &mut self.watches);
        audience.retain(|word| {
            let (index, mode) = unpack(*word);
            let id = WatcherId(index);
            if !recipients.include(id) {
                return true;
            }

            if wanted(mode) && notified.last() != Some(&id) {
                notified.push(id);
            }
            let stays = mode != once;
            if !stays {
                *watches -= 1;
                if let Some(watcher) = watchers.get_mut(&id) {
                    watcher.keys.remove(&pack(slot, mode));
                    watcher.path_bytes -= path.as_str().len();
                    // After nearly all watches of a connection have fired, most of their memory is released.
                    if watcher.keys.capacity() > 64.max(watcher.keys.len() * 8) {
                        watcher.keys.shrink_to(watcher.keys.len() * 2);
                    }
                }
            }
            stays
        });
        self.release_if_empty(slot);
    }

    fn slot(&mut self, path: &ZnodePath) -> u32 {
        if let Some(slot) = self.by_path.get(path) {
            return *slot;
        }
        let fresh = Slot { path: path.clone(), audience: Vec::new() };
        let slot = match self.free.pop() {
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
        if let Err(at) = audience.binary_search(&word) {
            audience.insert(at, word);
        }
        self.watches += 1;
        self.recursive += usize::from(mode == WatchMode::Recursive);
    }

    fn unlink(&mut self, id: WatcherId, slot: u32, mode: WatchMode) -> bool {
        let Some(watcher) = self.watchers.get_mut(&id) else { return false };
        if !watcher.keys.remove(&pack(slot, mode)) {
            return false;
        }
        let Slot { audience, path } = &mut self.slots[slot as usize];
        watcher.path_bytes -= path.as_str().len();
        if let Ok(at) = audience.binary_search(&pack(id.0, mode)) {
            audience.remove(at);
        }
        self.watches -= 1;
        self.recursive -= usize::from(mode == WatchMode::Recursive);
        self.release_if_empty(slot);
        true
    }

    fn release_if_empty(&mut self, slot: u32) {
        let Slot { path, audience } = &mut self.slots[slot as usize];
        if audience.is_empty() {
            *audience = Vec::new();
            let path = std::mem::replace(path, ZnodePath::root());
            self.by_path.remove(&path);
            self.free.push(slot);
        }
    }

    /// Returns the bytes of the paths that a connection watches, each as often as it is watched.
    pub fn path_bytes(&self, id: WatcherId) -> usize {
        self.watchers.get(&id).map_or(0, |watcher| watcher.path_bytes)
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

    /// Returns the number of connections with watches. Cost: O(connections).
    pub fn watching(&self) -> usize {
        self.watchers.values().filter(|it| !it.keys.is_empty()).count()
    }

    /// Returns how many connections watch a path for which `is_wanted` is true. Cost: O(paths + the audiences of those).
    pub fn watching_any(&self, is_wanted: impl Fn(&str) -> bool) -> usize {
        let slots = self.by_path.iter().filter(|(path, _)| is_wanted(path.as_str()));
        let words = slots.flat_map(|(_, slot)| &self.slots[*slot as usize].audience);
        words.map(|word| unpack(*word).0).collect::<HashSet<u32>>().len()
    }

    /// Returns the connections that would be notified of a new child ([`WatchMode::Child`]) or of new data ([`WatchMode::Data`]).
    pub fn following(&self, path: &str, what: WatchMode) -> Vec<WatcherId> {
        let mut found = Vec::new();
        let mut at = path;
        loop {
            let slot = self.by_path.get(at).map(|slot| &self.slots[*slot as usize]);
            let words = slot.into_iter().flat_map(|slot| slot.audience.iter());
            found.extend(words.filter_map(|word| {
                let (index, mode) = unpack(*word);
                let hears = match mode {
                    WatchMode::Recursive => true,
                    WatchMode::Persistent => at == path,
                    once => once == what && at == path,
                };
                hears.then_some(WatcherId(index))
            }));
            match at.rsplit_once('/') {
                Some(("", "")) | None => {
                    found.sort_unstable();
                    found.dedup();
                    return found;
                }
                Some(("", _)) => at = "/",
                Some((parent, _)) => at = parent,
            }
        }
    }

    /// Returns the watched paths of one connection in order, each once. Cost: O(watches of it · log).
    pub fn paths_of(&self, id: WatcherId) -> Vec<&ZnodePath> {
        let keys = self.watchers.get(&id).into_iter().flat_map(|it| &it.keys);
        let mut paths: Vec<_> = keys.map(|key| &self.slots[unpack(*key).0 as usize].path).collect();
        paths.sort_unstable();
        paths.dedup();
        paths
    }
}

/// How a connection watches a path. A connection can use several modes for one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WatchMode {
    /// Once: the znode is created or deleted, or its data changes. Source: ZooKeeper `exists`, `getData`.
    Data = 0,
    /// Once: its list of children changes, or it is deleted. Source: ZooKeeper `getChildren`.
    Child = 1,
    /// Both of the above, until removed.
    Persistent = 2,
    /// Like `Data`, for the znode and everything below it, until removed.
    Recursive = 3,
}

/// All modes.
pub const WATCH_MODES: [WatchMode; 4] =
    [WatchMode::Data, WatchMode::Child, WatchMode::Persistent, WatchMode::Recursive];

/// A watch that fired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// The transaction that fired it.
    pub zxid: Zxid,
    /// The kind of change.
    pub kind: EventType,
    /// The path.
    pub path: ZnodePath,
}

/// The connections whose watches an event fires.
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
    fn include(self, id: WatcherId) -> bool {
        match self {
            Recipients::All => true,
            Recipients::Only(only) => id == only,
            Recipients::Except(excluded) => id != excluded,
        }
    }
}

/// A watch could not be set: the node or the connection has reached its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchesFull;

/// The access control list that decides whether a client gets a notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whose {
    /// The list of the event's znode.
    Own,
    /// The list of its parent.
    Parents,
}
