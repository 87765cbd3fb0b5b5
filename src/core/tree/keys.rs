//! The index of etcd keys and of the latest deleted ones, and reads of their present and past state.

use std::mem;
use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::apply::OpClient;
use super::digest::{self, RecordHash};
use super::key_txn::{Room, key_value};
use super::{Lifetime, Tree, Znode};
use crate::identity::permits;
use crate::limits::{DELETED_KEYS_BYTES_MAX, DELETED_KEYS_MAX};
use crate::traffic::{EFFECTS, Effect};
use crate::types::{
    AclId, Code, Data, Event, EventKind, Feature, KEYS, KeyChange, KeyQuery, KeyRange, KeyRequest,
    KeyTxn, KeysDone, Perms, SessionId, Stat, Wanted, ZnodePath, Zxid,
};

/// The keys, and the latest deleted ones.
#[derive(Clone, Default)]
pub(super) struct KeyIndex {
    /// In byte order, each with the path of its znode.
    present: OrdMap<Data, ZnodePath>,
    /// By the transaction that deleted them. The list is complete after the transaction of the first entry, which has no key at first.
    deleted: OrdSet<(Zxid, Data)>,
    deleted_bytes: usize,
    /// The transaction that deleted each of them last.
    last_deleted: OrdMap<Data, Zxid>,
    /// The keys in `present` that ranges leave out. Derived from their [`KeyState`].
    hidden: OrdSet<Data>,
}

impl KeyIndex {
    pub(super) fn within(&self, range: &KeyRange) -> impl Iterator<Item = (&Data, &ZnodePath)> {
        range.bounds().into_iter().flat_map(move |bounds| self.present.range::<_, [u8]>(bounds))
    }

    /// Yields the keys that a query can see.
    pub(super) fn visible_to<'a>(
        &'a self,
        query: &'a KeyQuery,
    ) -> impl Iterator<Item = (&'a Data, &'a ZnodePath)> {
        let hides = !self.hidden.is_empty() && query.hides_instances();
        self.within(&query.range).filter(move |(key, _)| !hides || !self.hidden.contains(*key))
    }

    pub(super) fn is_hidden(&self, key: &Data) -> bool {
        self.hidden.contains(key)
    }

    pub(super) fn set_hidden(&mut self, key: Data, is_hidden: bool) {
        if is_hidden {
            self.hidden.insert(key);
        } else if self.hidden.contains(&key) {
            self.hidden.remove(&key);
        }
    }

    /// Returns the transaction after which the list of deleted keys is complete. `None` before [`Feature::Keys`].
    fn complete_after(&self) -> Option<Zxid> {
        self.deleted.get_min().map(|(zxid, _)| *zxid)
    }

    /// Adds a deleted key, and forgets the oldest ones beyond the limits. Returns the change of the sum of hashes.
    pub(super) fn add_deleted(&mut self, zxid: Zxid, key: Data) -> RecordHash {
        let (mut change, bytes) = (digest::of_deleted_key(zxid, &key), key.len());
        self.last_deleted.insert(key.clone(), zxid);
        if self.deleted.insert((zxid, key)).is_some() {
            // The same transaction has created and deleted it again.
            return RecordHash::default();
        }
        self.deleted_bytes += bytes;
        while self.deleted.len() > DELETED_KEYS_MAX || self.deleted_bytes > DELETED_KEYS_BYTES_MAX {
            let Some((zxid, key)) = self.deleted.remove_min() else { break };
            change -= digest::of_deleted_key(zxid, &key);
            self.deleted_bytes -= key.len();
            if self.last_deleted.get(&key) == Some(&zxid) {
                self.last_deleted.remove(&key);
            }
        }
        change
    }

    /// Yields the deleted keys from there on, oldest first.
    pub(super) fn deleted(
        &self,
        from: Bound<(Zxid, Data)>,
    ) -> impl DoubleEndedIterator<Item = &(Zxid, Data)> {
        self.deleted.range((from, Bound::Unbounded))
    }
}

impl Tree {
    /// Updates the index after the znode at a path was created or deleted. Cost: very little if it is no key.
    pub(super) fn follow_key(&mut self, path: &ZnodePath, exists: bool) {
        let Some(key) = path.key() else { return };
        if exists {
            self.keys.present.insert(key, path.clone());
            return;
        }
        self.keys.present.remove(&key);
        self.keys.set_hidden(key.clone(), false);
        if self.has(Feature::Keys) {
            self.rolling += self.keys.add_deleted(self.zxid, key);
        }
    }

    /// Begins the list of deleted keys when the feature becomes active.
    pub(super) fn begin_deleted_keys(&mut self) {
        if self.has(Feature::Keys) && self.keys.complete_after().is_none() {
            self.rolling += self.keys.add_deleted(self.zxid, Data::new(&[]));
        }
    }

    /// Begins the list again, so that all earlier positions of watches are too old.
    pub(super) fn forget_deleted_keys(&mut self) {
        for (zxid, key) in mem::take(&mut self.keys.deleted) {
            self.rolling -= digest::of_deleted_key(zxid, &key);
        }
        (self.keys.deleted_bytes, self.keys.last_deleted) = Default::default();
        self.begin_deleted_keys();
    }

    /// Finds all keys, after a tree was loaded. Cost: O(znodes below [`KEYS`]).
    pub(super) fn find_keys(&mut self) {
        let below = self.descendants(KEYS).map(|(path, _)| path);
        self.keys.present = below.filter_map(|path| Some((path.key()?, path.clone()))).collect();

        let is_hidden = |path: &ZnodePath| {
            self.get(path.as_str()).is_some_and(|znode| znode.key_state().is_hidden())
        };
        let hidden = self.keys.present.iter().filter(|(_, path)| is_hidden(path));
        self.keys.hidden = hidden.map(|(key, _)| key.clone()).collect();
    }

    /// Returns the result of a transaction that only reads, on this state. Refusals as for [`Op::Keys`](crate::types::Op::Keys), but a single range may have any
    /// number of keys. It leaves out [hidden](Tree::hides_key) keys.
    pub fn read_keys(&self, txn: &KeyTxn, authority: &[AclId]) -> Result<KeysDone, Code> {
        let client = OpClient::new(SessionId::NONE, authority);
        let (mut seen, mut room) = (self.clone(), Room::OF_TXN);
        let KeyTxn { conditions, then, otherwise } = txn;
        if let ([], [KeyRequest::Range(query)], []) = (&conditions[..], &then[..], &otherwise[..]) {
            room = Room::OF_RANGE;
            for key in self.keys_hidden_by_notes(&query.range) {
                seen.keys.set_hidden(key, true);
            }
        }
        seen.run_keys(Some(self), client, txn, &mut room)
    }

    /// Returns whether a range leaves out the key at `path`, because its instance must not be called.
    pub fn hides_key(&self, range: &KeyRange, path: &ZnodePath) -> bool {
        if !range.hides_instances() {
            return false;
        }

        if self.has(Feature::HiddenKeys) {
            self.get(path.as_str()).is_some_and(|znode| znode.key_state().is_hidden())
        } else {
            self.is_key_taken_out(path)
        }
    }

    /// Finds the hidden keys in a range before [`Feature::HiddenKeys`], when only the notes about
    /// overrides identify them.
    fn keys_hidden_by_notes(&self, range: &KeyRange) -> Vec<Data> {
        if self.has(Feature::HiddenKeys) || !range.hides_instances() || !self.has_effects() {
            return Vec::new();
        }

        let first = range.top().and_then(|top| Effect::note_of(&top));
        let (Some(notes), Ok(first)) = (self.get(EFFECTS), first) else { return Vec::new() };
        let notes = notes.children_after(first.as_str());
        let notes = notes.take_while(|note| note.as_str().starts_with(first.as_str()));
        let paths = notes.filter_map(Effect::target_of);
        paths.filter(|path| self.hides_key(range, path)).filter_map(|path| path.key()).collect()
    }

    /// Like [`Tree::read_keys`], on the state before these events. The latest one comes first.
    pub fn read_past_keys<'a>(
        &self,
        txn: &KeyTxn,
        authority: &[AclId],
        undone: impl Iterator<Item = &'a Event>,
    ) -> Result<KeysDone, Code> {
        let mut past = self.clone();
        for event in undone {
            let Some(key) = event.path.key() else { continue };
            let (data, stat) = match (event.kind, event.former.as_deref()) {
                (EventKind::Deleted, _) => (&event.data, &event.stat),
                (EventKind::DataChanged, Some((data, stat))) => (data, stat),
                (EventKind::Created | EventKind::DataChanged, _) => {
                    past.keys.present.remove(&key);
                    continue;
                }
            };
            let lifetime = match stat.ephemeral_owner {
                SessionId::NONE => Lifetime::Persistent,
                owner => Lifetime::Ephemeral(owner),
            };
            // Only what queries of keys need.
            let Stat { czxid, mzxid, version, .. } = *stat;
            let (data, acl) = (data.clone(), Arc::clone(&event.acl));
            let state = event.key_transition().before;
            let key_state = Some(Arc::new(state));
            let znode =
                Znode { data, acl, czxid, mzxid, version, lifetime, key_state, ..Znode::default() };

            past.keys.set_hidden(key.clone(), state.is_hidden());
            past.nodes.insert(event.path.clone(), Arc::new(znode));
            past.keys.present.insert(key, event.path.clone());
        }
        past.read_keys(txn, authority)
    }

    /// Returns the last change of each key in a range after a transaction, in the order of the transactions. Only the changes in between are
    /// missing, and keys that the client may not read or find. `None` if not all deletions since then are known. Cost: O(keys in the range, and
    /// deleted ones).
    pub fn key_changes(
        &self,
        range: &KeyRange,
        after: Zxid,
        authority: &[AclId],
    ) -> Option<Vec<KeyChange>> {
        self.keys.complete_after().filter(|known| *known <= after)?;
        let deleted = &self.keys.last_deleted;
        let deleted = range.bounds().into_iter().flat_map(move |it| deleted.range::<_, [u8]>(it));
        let mut changes: Vec<KeyChange> = Vec::new();
        for (key, zxid) in deleted.filter(|(_, zxid)| **zxid > after) {
            // The same transaction can have created it again.
            let is_back = self.key(key).is_some_and(|(_, znode)| znode.czxid == *zxid);
            // Nobody knows who could read it, but who may not list its directory must not learn its name.
            let is_found = || ZnodePath::of_key(key).is_ok_and(|it| self.is_found(&it, authority));
            if !is_back && is_found() {
                changes.push(KeyChange { zxid: *zxid, key: key.clone(), now: None });
            }
        }
        for (key, path) in self.keys.within(range) {
            let znode = self.get(path.as_str()).filter(|znode| znode.mzxid > after);
            if let Some(znode) = znode.filter(|it| permits(&it.acl, authority, Perms::READ)) {
                let is_seen = !self.hides_key(range, path);
                let now = is_seen.then(|| key_value(key, znode, Wanted::Values));

                // For this client, a hidden key was deleted when it was hidden. It never hears of
                // later writes.
                let hidden_at = znode.key_state().hidden_at.filter(|_| !is_seen);
                let zxid = hidden_at.unwrap_or(znode.mzxid);
                if zxid > after {
                    changes.push(KeyChange { zxid, key: key.clone(), now });
                }
            }
        }
        changes.sort_by(|a, b| (a.zxid, &a.key).cmp(&(b.zxid, &b.key)));
        Some(changes)
    }

    /// Returns the number of keys in a range, at most `max`.
    pub fn count_keys(&self, range: &KeyRange, max: usize) -> usize {
        self.keys.within(range).take(max).count()
    }

    pub(super) fn key(&self, key: &[u8]) -> Option<(&ZnodePath, &Arc<Znode>)> {
        let path = self.keys.present.get(key)?;
        Some((path, self.get(path.as_str())?))
    }
}
