//! The index of existing and recently deleted etcd keys, and reads of their current and past state.

use std::num::Wrapping;
use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use xxhash_rust::xxh3::xxh3_64;

use super::candidates::CandidateIndex;
use super::txn::{KeyBudget, key_value};
use crate::identity::permits;
use crate::limits::{DELETED_KEYS_BYTES_MAX, DELETED_KEYS_MAX};
use crate::tree::apply::OpClient;
use crate::tree::store::digest::{RecordHash, hash_fields};
use crate::tree::{Lifetime, Tree, Znode, legacy};
use crate::types::{
    AclId, Code, Data, Event, EventKind, Feature, KEYS, KeyChange, KeyProjection, KeyQuery,
    KeyRange, KeyRequest, KeyState, KeyTxn, KeyTxnReply, Perms, SessionId, Stat, ZnodePath, Zxid,
    ensure,
};

/// An index of the existing keys and the most recently deleted ones.
#[derive(Clone, Default)]
pub(in crate::tree) struct KeyIndex {
    /// The existing keys in byte order, each with the path of its znode.
    present: OrdMap<Data, ZnodePath>,
    /// The deleted keys, ordered by the zxid of their deletion. All deletions after the zxid of the
    /// first entry are listed. Initially, the first entry is a marker with an empty key.
    deleted: OrdSet<(Zxid, Data)>,

    /// The total length of the keys in `deleted`.
    deleted_bytes: usize,
    /// The sum of the hashes of `deleted`.
    rolling_hash: RecordHash,
    /// The zxid of the latest deletion of each key in `deleted`.
    last_deleted: OrdMap<Data, Zxid>,
    /// The keys in `present` that ranges leave out. Derived from their `KeyState`.
    hidden: OrdSet<Data>,
    pub(super) candidates: CandidateIndex,
}

impl KeyIndex {
    /// Iterates over the existing keys in `range`, including hidden ones.
    pub(super) fn within(
        &self,
        range: &KeyRange,
    ) -> impl DoubleEndedIterator<Item = (&Data, &ZnodePath)> {
        range.bounds().into_iter().flat_map(move |bounds| self.present.range::<_, [u8]>(bounds))
    }

    /// Iterates over the keys that `query` can see.
    pub(super) fn visible_to<'a>(
        &'a self,
        query: &'a KeyQuery,
    ) -> impl DoubleEndedIterator<Item = (&'a Data, &'a ZnodePath)> {
        let hides = !self.hidden.is_empty() && query.hides_instances();
        self.within(&query.range).filter(move |(key, _)| !hides || !self.hidden.contains(*key))
    }

    pub(super) fn is_hidden(&self, key: &Data) -> bool {
        self.hidden.contains(key)
    }

    fn set_hidden(&mut self, key: Data, is_hidden: bool) {
        if is_hidden {
            self.hidden.insert(key);
        } else if self.hidden.contains(&key) {
            self.hidden.remove(&key);
        }
    }

    /// Returns the zxid after which all deletions are known, or `None` before [`Feature::Keys`].
    fn complete_after(&self) -> Option<Zxid> {
        self.deleted.get_min().map(|(zxid, _)| *zxid)
    }

    /// Records a deleted key and evicts the oldest deletions if a limit is exceeded.
    fn add_deleted(&mut self, zxid: Zxid, key: Data) {
        let hash = hash_deleted_key(zxid, &key);
        let bytes = key.len();

        self.last_deleted.insert(key.clone(), zxid);
        if self.deleted.insert((zxid, key)).is_some() {
            // The same transaction has already deleted this key once, and recreated it in between.
            return;
        }
        self.rolling_hash += hash;
        self.deleted_bytes += bytes;

        while self.deleted.len() > DELETED_KEYS_MAX || self.deleted_bytes > DELETED_KEYS_BYTES_MAX {
            let Some((zxid, key)) = self.deleted.remove_min() else { break };
            self.rolling_hash -= hash_deleted_key(zxid, &key);
            self.deleted_bytes -= key.len();
            if self.last_deleted.get(&key) == Some(&zxid) {
                self.last_deleted.remove(&key);
            }
        }

        debug_assert!(
            self.last_deleted.len() <= self.deleted.len(),
            "`last_deleted` must only index entries of `deleted`"
        );
    }

    /// Iterates over the deleted keys starting at `from`, oldest first.
    pub(in crate::tree) fn deleted(
        &self,
        from: Bound<(Zxid, Data)>,
    ) -> impl DoubleEndedIterator<Item = &(Zxid, Data)> {
        self.deleted.range((from, Bound::Unbounded))
    }

    /// Returns the total length of the deleted keys.
    pub(in crate::tree) fn deleted_bytes(&self) -> usize {
        self.deleted_bytes
    }

    pub(in crate::tree) fn rolling_hash(&self) -> RecordHash {
        self.rolling_hash
    }

    /// Recomputes the sum of the hashes, ignoring the cached one.
    pub(in crate::tree) fn recomputed_hash(&self) -> RecordHash {
        self.deleted.iter().map(|(zxid, key)| hash_deleted_key(*zxid, key)).sum()
    }
}

/// Hashes the record of a deleted key.
fn hash_deleted_key(zxid: Zxid, key: &[u8]) -> RecordHash {
    Wrapping(hash_fields([7, zxid.0, xxh3_64(key)]))
}

impl Tree {
    /// Updates the indexes and the watch history after the znode at `path` changed from `before` to
    /// `after`, where `None` means that it does not exist.
    pub(in crate::tree) fn update_etcd_indexes(
        &mut self,
        path: &ZnodePath,
        before: Option<&Znode>,
        after: Option<&Znode>,
    ) {
        self.keys.candidates.update(path, before, after);

        if let Some(before) = before {
            self.record_replacement(path, before, after);
        }
        if before.is_some() != after.is_some() {
            // Recording a deletion may evict the oldest deleted keys. Note them beforehand, so that
            // the watch history can record which ones were lost.
            let oldest = if after.is_none() { self.oldest_deleted_keys(path) } else { Vec::new() };
            self.update_key_index(path, after.is_some());
            self.record_forgotten_keys(oldest);
        }
    }

    /// Updates the key index after the znode at `path` was created or deleted. Returns quickly if
    /// the znode is not a key.
    fn update_key_index(&mut self, path: &ZnodePath, exists: bool) {
        let Some(key) = path.key() else { return };
        if exists {
            self.keys.present.insert(key, path.clone());
            return;
        }

        self.keys.present.remove(&key);
        self.keys.set_hidden(key.clone(), false);
        if self.has(Feature::Keys) {
            self.keys.add_deleted(self.zxid(), key);
        }
    }

    /// Changes the state of a key that this transaction has written, and amends the event of that
    /// write.
    pub(in crate::tree) fn set_key_state(&mut self, path: &ZnodePath, state: KeyState) {
        if self.replace_key_state(path, state)
            && let Some(key) = path.key()
        {
            self.keys.set_hidden(key, state.is_hidden());
        }
    }

    /// Starts tracking deleted keys once the feature is active.
    pub(in crate::tree) fn begin_deleted_keys(&mut self) {
        if self.has(Feature::Keys) && self.keys.complete_after().is_none() {
            self.keys.add_deleted(self.zxid(), Data::new(&[]));
        }
    }

    /// Restarts the list of deleted keys, so that a watch can no longer resume from any earlier
    /// revision.
    pub(in crate::tree) fn reset_deleted_keys(&mut self) {
        self.keys.deleted = OrdSet::new();
        self.keys.rolling_hash = RecordHash::default();
        self.keys.deleted_bytes = 0;
        self.keys.last_deleted = OrdMap::new();

        self.begin_deleted_keys();
    }

    /// Adds a deleted key from a snapshot. Fails if it is out of range or out of order.
    pub(in crate::tree) fn load_deleted_key(
        &mut self,
        zxid: Zxid,
        key: Data,
    ) -> Result<(), String> {
        let last = self.keys.deleted(Bound::Unbounded).next_back();
        let is_next = last.is_none_or(|last| *last < (zxid, key.clone()));
        ensure!(
            is_next && zxid <= self.zxid(),
            "the deleted key of zxid {zxid} is out of range or out of order"
        );

        self.keys.add_deleted(zxid, key);
        Ok(())
    }

    /// Rebuilds the key index after a snapshot was loaded. Takes O(znodes under [`KEYS`]).
    pub(in crate::tree) fn rebuild_key_index(&mut self) {
        let paths = self.descendants(KEYS).map(|(path, _)| path);
        self.keys.present = paths.filter_map(|path| Some((path.key()?, path.clone()))).collect();

        let is_hidden = |path: &ZnodePath| {
            self.get(path.as_str()).is_some_and(|znode| znode.key_state().is_hidden())
        };
        let hidden = self.keys.present.iter().filter(|(_, path)| is_hidden(path));
        self.keys.hidden = hidden.map(|(key, _)| key.clone()).collect();

        let mut candidates = CandidateIndex::default();
        for path in self.keys.present.values() {
            candidates.update(path, None, self.get(path.as_str()).map(Arc::as_ref));
        }
        self.keys.candidates = candidates;
    }

    /// Runs a read-only transaction against this state, leaving out [hidden](Tree::hides_key) keys.
    ///
    /// Fails like [`Op::Keys`](crate::types::Op::Keys), except that a single range request may
    /// cover any number of keys.
    pub fn read_keys(&self, txn: &KeyTxn, authority: &[AclId]) -> Result<KeyTxnReply, Code> {
        let client = OpClient::new(SessionId::NONE, authority);
        let mut view = self.clone();
        let mut budget = KeyBudget::FOR_TXN;

        let KeyTxn { conditions, then, otherwise } = txn;
        if let ([], [KeyRequest::Range(query)], []) = (&conditions[..], &then[..], &otherwise[..]) {
            budget = KeyBudget::FOR_RANGE;
            for key in legacy::keys_hidden_by_overrides(self, &query.range) {
                view.keys.set_hidden(key, true);
            }
        }

        view.run_key_txn(Some(self), client, txn, &mut budget)
    }

    /// Returns whether a range leaves out the key at `path`, because its instance must not be
    /// called.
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

    /// Like [`Tree::read_keys`], but against the state before the events in `undone`, which must be
    /// ordered newest first.
    pub fn read_past_keys<'a>(
        &self,
        txn: &KeyTxn,
        authority: &[AclId],
        undone: impl Iterator<Item = &'a Event>,
    ) -> Result<KeyTxnReply, Code> {
        let mut past = self.clone();
        // The index describes the current keys, and queries do not need it.
        past.keys.candidates = CandidateIndex::default();

        for event in undone {
            let Some(key) = event.path.key() else { continue };

            // Find the key's data and stat from before the event, if it existed then.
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
            // Restore only the fields that key queries read.
            let Stat { czxid, mzxid, version, .. } = *stat;
            let data = data.clone();
            let acl = Arc::clone(&event.acl);
            let state = event.key_transition().before;
            let key_state = Some(Arc::new(state));
            let znode =
                Znode { data, acl, czxid, mzxid, version, lifetime, key_state, ..Znode::default() };

            past.keys.set_hidden(key.clone(), state.is_hidden());
            past.store.show_past_znode(event.path.clone(), znode);
            past.keys.present.insert(key, event.path.clone());
        }

        past.read_keys(txn, authority)
    }

    /// Returns the last change to each key in `range` after the zxid `after`, in zxid order.
    ///
    /// Intermediate changes are left out, as are keys that the client may not read or discover.
    /// Returns `None` if some deletions since `after` are no longer known. Takes O(existing and
    /// deleted keys in the range).
    pub fn key_changes(
        &self,
        range: &KeyRange,
        after: Zxid,
        authority: &[AclId],
    ) -> Option<Vec<KeyChange>> {
        self.keys.complete_after().filter(|known| *known <= after)?;

        let last_deleted = &self.keys.last_deleted;
        let deleted = range
            .bounds()
            .into_iter()
            .flat_map(move |bounds| last_deleted.range::<_, [u8]>(bounds));
        let mut changes: Vec<KeyChange> = Vec::new();
        for (key, zxid) in deleted.filter(|(_, zxid)| **zxid > after) {
            // The transaction that deleted the key may also have recreated it. The put then
            // replaces the deletion, but only for a client that gets it.
            let is_replaced = self.get_key(key).is_some_and(|(_, znode)| {
                znode.czxid == *zxid && permits(&znode.acl, authority, Perms::READ)
            });
            if is_replaced {
                continue;
            }

            // The deleted key's own ACL is gone. At least keep its name from clients that may not
            // list its directory.
            if ZnodePath::from_key(key).is_ok_and(|path| self.is_discoverable(&path, authority)) {
                changes.push(KeyChange { zxid: *zxid, key: key.clone(), now: None });
            }
        }

        for (key, path) in self.keys.within(range) {
            let znode = self.get(path.as_str()).filter(|znode| znode.mzxid > after);
            if let Some(znode) = znode.filter(|znode| permits(&znode.acl, authority, Perms::READ)) {
                let is_visible = !self.hides_key(range, path);
                let now = is_visible.then(|| key_value(key, znode, KeyProjection::Values));

                // To this client, a hidden key was deleted at the moment it was hidden. Later
                // writes to it are not reported.
                let hidden_at = znode.key_state().hidden_at.filter(|_| !is_visible);
                let zxid = hidden_at.unwrap_or(znode.mzxid);
                if zxid > after {
                    changes.push(KeyChange { zxid, key: key.clone(), now });
                }
            }
        }

        changes.sort_by(|a, b| (a.zxid, &a.key).cmp(&(b.zxid, &b.key)));
        Some(changes)
    }

    /// Iterates over the keys in `range` in byte order, including hidden ones.
    pub fn keys_in(&self, range: KeyRange) -> impl Iterator<Item = &Data> {
        let keys = self.keys.present.range::<_, Data>(range.key.clone()..).map(|(key, _)| key);
        keys.take_while(move |key| range.contains(key))
    }

    /// Counts the keys in `range`, stopping at `max`.
    pub fn count_keys(&self, range: &KeyRange, max: usize) -> usize {
        self.keys.within(range).take(max).count()
    }

    /// Returns the path and znode of `key`, if it exists.
    pub(in crate::tree) fn get_key(&self, key: &[u8]) -> Option<(&ZnodePath, &Arc<Znode>)> {
        let path = self.keys.present.get(key)?;
        Some((path, self.get(path.as_str())?))
    }
}
