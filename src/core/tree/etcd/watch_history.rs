//! A replicated summary of past changes, for etcd watches that resume from an old revision.
//!
//! Each node keeps its latest transactions in memory, but that history is bounded, and a restart
//! shortens it. A watch that needs more catches up from the current state and the list of deleted
//! keys. The tables in this file record what those two sources cannot:
//!
//! | table | name of an entry | revision of an entry |
//! |---|---|---|
//! | `ReplacedValues` | a key | when the newest value that no longer exists was written |
//! | `RemovedInstances` | a service and a path | when the instance left the service |
//! | `ForgottenDeletions` | a directory or a service | its newest deletion that is no longer listed |
//!
//! Each table is complete after the revision that is stored under the empty name. A full table
//! evicts its older half. The tables are part of snapshots and of the digest.
//!
//! `permissions/past.rs` keeps two more tables of this form, `Purges` and `DeletedAcls`, and
//! `consul/former_locks.rs` keeps `DeletedLocks`.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::num::Wrapping;
use std::ops::Bound;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::limits::{WATCH_HISTORY_BYTES_MAX, WATCH_HISTORY_ENTRIES_MAX};
use crate::registry::{Category, Layouts, parse_mapping};
use crate::tree::store::digest::RecordHash;
use crate::tree::{Tree, Znode};
use crate::types::{Data, Feature, ZnodePath, Zxid, ensure};

/// The entry name under which a table stores the revision after which it is complete.
const START: &[u8] = b"";
/// Terminates the service name within an entry name. This byte never occurs in UTF-8.
const SERVICE_END: u8 = 0xff;
/// The prefix for the name of a Dubbo application that no longer offers a service. It cannot be
/// confused with a path, which starts with `/`.
pub(in crate::tree) const APPLICATION_MARK: &str = "@";
/// The prefix of every value that the `endpoints` package of etcd's Go client writes.
const GO_ENDPOINT: &[u8] = br#"{"Op":0,"Addr":"#;

/// Identifies one of the tables. The order of the variants is part of the snapshot format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::tree) enum HistoryKind {
    ReplacedValues,
    RemovedInstances,
    ForgottenDeletions,
    Purges,
    DeletedAcls,
    DeletedLocks,
}

use HistoryKind::{
    DeletedAcls, DeletedLocks, ForgottenDeletions, Purges, RemovedInstances, ReplacedValues,
};

const KINDS: [HistoryKind; 6] =
    [ReplacedValues, RemovedInstances, ForgottenDeletions, Purges, DeletedAcls, DeletedLocks];

#[derive(Clone, Default)]
struct HistoryTable {
    revisions: OrdMap<Data, Zxid>,
    name_bytes: usize,
}

impl HistoryTable {
    fn is_over_limit(&self) -> bool {
        self.revisions.len() > WATCH_HISTORY_ENTRIES_MAX
            || self.name_bytes > WATCH_HISTORY_BYTES_MAX
    }

    /// Returns the oldest entries that must be evicted to leave the table at most half full.
    fn older_half(&self) -> Vec<(Data, Zxid)> {
        let mut entries: Vec<(Data, Zxid)> = self
            .revisions
            .iter()
            .filter(|(name, _)| !name.is_empty())
            .map(|(name, zxid)| (name.clone(), *zxid))
            .collect();
        entries.sort_by_key(|(_, zxid)| Reverse(*zxid));

        let mut kept = 0;
        let mut kept_bytes = 0;
        for (name, _) in &entries {
            kept_bytes += name.len();
            if kept == WATCH_HISTORY_ENTRIES_MAX / 2 || kept_bytes > WATCH_HISTORY_BYTES_MAX / 2 {
                break;
            }
            kept += 1;
        }
        entries.split_off(kept)
    }
}

/// The history tables. They are empty before [`Feature::WatchHistory`]. Cloning is O(1).
#[derive(Clone, Default)]
pub(in crate::tree) struct WatchHistory {
    tables: [HistoryTable; KINDS.len()],
    /// The sum of the hashes of all entries.
    rolling_hash: RecordHash,
}

impl WatchHistory {
    /// Returns the total size of the names in all tables.
    pub(in crate::tree) fn bytes(&self) -> usize {
        self.tables.iter().map(|table| table.name_bytes).sum()
    }

    /// Returns the revision of an entry.
    pub(in crate::tree) fn get(&self, kind: HistoryKind, name: &[u8]) -> Option<Zxid> {
        self.tables[kind as usize].revisions.get(name).copied()
    }

    /// Returns the revision after which a table is complete.
    pub(in crate::tree) fn start(&self, kind: HistoryKind) -> Option<Zxid> {
        self.get(kind, START)
    }

    pub(in crate::tree) fn is_empty(&self, kind: HistoryKind) -> bool {
        self.tables[kind as usize].revisions.is_empty()
    }

    /// Returns the greatest revision among the entries whose names are prefixes of `name`, which
    /// includes the start of the table.
    pub(in crate::tree) fn newest_prefix(
        &self,
        kind: HistoryKind,
        mut name: &[u8],
    ) -> Option<Zxid> {
        let revisions = &self.tables[kind as usize].revisions;
        let mut newest = None;

        // Every remaining prefix of `name` is also a prefix of the entry that precedes `name`.
        while let Some((entry, zxid)) = revisions.get_prev(name) {
            let common = entry.iter().zip(name).take_while(|(a, b)| a == b).count();
            if common < entry.len() {
                name = &name[..common];
                continue;
            }

            newest = newest.max(Some(*zxid));
            let Some(shorter) = common.checked_sub(1) else { break };
            name = &name[..shorter];
        }
        newest
    }

    /// Iterates over the entries of a table in name order, starting at `first`.
    pub(in crate::tree) fn entries_from<'a>(
        &'a self,
        kind: HistoryKind,
        first: Bound<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a Data, &'a Zxid)> {
        self.tables[kind as usize].revisions.range::<_, [u8]>((first, Bound::Unbounded))
    }

    /// Returns the entry that follows `previous` in snapshot order, or the first entry if
    /// `previous` is `None`.
    pub(in crate::tree) fn next_entry(
        &self,
        previous: Option<(HistoryKind, &Data)>,
    ) -> Option<(HistoryKind, Data, Zxid)> {
        KINDS.into_iter().find_map(|kind| {
            let first = match previous {
                Some((previous_kind, _)) if kind < previous_kind => return None,
                Some((previous_kind, name)) if kind == previous_kind => Bound::Excluded(&name[..]),
                _ => Bound::Unbounded,
            };
            let (name, zxid) = self.entries_from(kind, first).next()?;
            Some((kind, name.clone(), *zxid))
        })
    }

    /// Iterates over the hashes of all entries.
    pub(in crate::tree) fn hashes(&self) -> impl Iterator<Item = RecordHash> {
        KINDS.into_iter().flat_map(|kind| {
            let entries = self.entries_from(kind, Bound::Unbounded);
            entries.map(move |(name, zxid)| hash_entry(kind, name, *zxid))
        })
    }

    pub(in crate::tree) fn rolling_hash(&self) -> RecordHash {
        self.rolling_hash
    }

    /// Raises the revision of an entry to `zxid`, and evicts entries if the table is full.
    pub(in crate::tree) fn record(&mut self, kind: HistoryKind, name: Data, zxid: Zxid) {
        let start = self.start(kind);
        let recorded = self.get(kind, &name);
        if name.is_empty() || start.max(recorded) >= Some(zxid) {
            return;
        }

        self.insert(kind, name, zxid);
        if self.tables[kind as usize].is_over_limit() {
            self.evict(kind);
        }
        debug_assert!(
            !self.tables[kind as usize].is_over_limit(),
            "eviction must bring {kind:?} within its limits"
        );
    }

    /// Removes all entries of one table.
    pub(in crate::tree) fn clear(&mut self, kind: HistoryKind) {
        for (name, zxid) in std::mem::take(&mut self.tables[kind as usize]).revisions {
            self.rolling_hash -= hash_entry(kind, &name, zxid);
        }
    }

    /// Evicts the older half of a table. This takes O(n log n), but happens only once per n / 2 new
    /// entries.
    fn evict(&mut self, kind: HistoryKind) {
        for (name, zxid) in self.tables[kind as usize].older_half() {
            let table = &mut self.tables[kind as usize];
            table.revisions.remove(&name);
            table.name_bytes -= name.len();
            self.rolling_hash -= hash_entry(kind, &name, zxid);

            if kind == RemovedInstances {
                // Churn in one service must not invalidate the idle watches of all others.
                let service = name.split(|byte| *byte == SERVICE_END).next().unwrap_or_default();
                let name = forgotten_service_name(service);
                self.record(ForgottenDeletions, Data::new(&name), zxid);
            } else if self.start(kind) < Some(zxid) {
                self.insert(kind, Data::new(START), zxid);
            }
        }
    }

    /// Sets the revision of an entry, and updates the table's size and the rolling hash.
    fn insert(&mut self, kind: HistoryKind, name: Data, zxid: Zxid) {
        let table = &mut self.tables[kind as usize];
        self.rolling_hash += hash_entry(kind, &name, zxid);
        match table.revisions.insert(name.clone(), zxid) {
            Some(previous) => self.rolling_hash -= hash_entry(kind, &name, previous),
            None => table.name_bytes += name.len(),
        }
    }
}

fn hash_entry(kind: HistoryKind, name: &[u8], zxid: Zxid) -> RecordHash {
    let fields = [u64::from_le_bytes(*b"watching"), kind as u64, zxid.0];
    let seed = xxh3_64(fields.map(u64::to_le_bytes).as_flattened());
    Wrapping(xxh3_64_with_seed(name, seed))
}

/// Returns the name of an entry in `RemovedInstances`. `member` is a path or an application.
pub(in crate::tree) fn removal_name(service: &str, member: &str) -> Vec<u8> {
    [service.as_bytes(), &[SERVICE_END], member.as_bytes()].concat()
}

/// Returns the name of a service in `ForgottenDeletions`.
pub(in crate::tree) fn forgotten_service_name(service: &[u8]) -> Vec<u8> {
    [b"s", service].concat()
}

/// Returns the name of a directory of keys in `ForgottenDeletions`.
pub(in crate::tree) fn forgotten_directory_name(directory: &[u8]) -> Vec<u8> {
    [b"k", directory].concat()
}

/// Returns the prefix of `key` up to and including its last slash.
pub(in crate::tree) fn directory_of(key: &[u8]) -> &[u8] {
    let end = key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
    &key[..end]
}

impl Tree {
    /// Starts the tables when the feature becomes active.
    pub(in crate::tree) fn start_watch_history(&mut self) {
        if !self.has(Feature::WatchHistory) || self.watch_history.start(ReplacedValues).is_some() {
            return;
        }

        let deletions_start = self.deleted_keys_start().unwrap_or(self.zxid());
        self.watch_history.insert(ReplacedValues, Data::new(START), self.zxid());
        self.watch_history.insert(RemovedInstances, Data::new(START), self.zxid());
        self.watch_history.insert(ForgottenDeletions, Data::new(START), deletions_start);
    }

    /// Clears the tables, so that no watch can resume from an earlier revision.
    pub(in crate::tree) fn reset_watch_history(&mut self) {
        self.watch_history = WatchHistory::default();
        self.start_watch_history();
    }

    /// Returns the same state with empty tables, so that a test can measure everything else.
    #[cfg(any(test, feature = "testing"))]
    pub fn without_watch_history(&self) -> Tree {
        let mut tree = self.clone();
        tree.reset_watch_history();
        tree
    }

    /// Returns the revision after which the list of deleted keys is complete.
    pub(in crate::tree) fn deleted_keys_start(&self) -> Option<Zxid> {
        self.keys.deleted(Bound::Unbounded).next().map(|(zxid, _)| *zxid)
    }

    /// Adds an entry from a snapshot. Fails if the entry is invalid or out of order.
    pub(in crate::tree) fn load_history(
        &mut self,
        kind: HistoryKind,
        name: Data,
        zxid: Zxid,
    ) -> Result<(), String> {
        let is_last = self.watch_history.next_entry(Some((kind, &name))).is_none();
        let is_new = self.watch_history.get(kind, &name).is_none();
        ensure!(
            self.has(Feature::WatchHistory) && is_last && is_new && zxid <= self.zxid(),
            "the watch history entry of zxid {zxid} is out of range or out of order"
        );

        self.watch_history.insert(kind, name, zxid);
        let table = &self.watch_history.tables[kind as usize];
        ensure!(!table.is_over_limit(), "the watch history exceeds its limit");
        Ok(())
    }

    /// Records that the znode at `path` was changed, or deleted if `after` is `None`.
    pub(super) fn record_replacement(
        &mut self,
        path: &ZnodePath,
        before: &Znode,
        after: Option<&Znode>,
    ) {
        if !self.has(Feature::WatchHistory) {
            return;
        }

        // Setting the state of a key that this transaction has just written replaces nothing.
        let is_same_write =
            after.is_some_and(|after| after.mzxid == before.mzxid && after.data == before.data);
        if let Some(key) = path.key()
            && !is_same_write
            && !self.is_discovery_record(path, before)
        {
            self.watch_history.record(ReplacedValues, key, before.mzxid);
        }

        // An instance leaves its service when its znode is deleted, or is changed so that it no
        // longer counts as an entry.
        if let Some((list, _)) = self.layouts().entry_at(path)
            && list.namespace.is_empty()
            && list.category.is_instances()
            && !after.is_some_and(|after| self.is_entry(list.layout, path.name(), after))
            && self.is_entry(list.layout, path.name(), before)
        {
            let name = removal_name(&list.service, path.as_str());
            self.watch_history.record(RemovedInstances, Data::new(&name), self.zxid());
        }

        if path.parent_str() == Some("/dubbo/mapping") {
            self.record_unmapped_applications(path, before, after);
        }
    }

    /// Returns whether a key holds the address of an instance. Consumers of such keys need only
    /// the current set of addresses, so a watch may skip values that were replaced.
    pub(in crate::tree) fn is_discovery_record(&self, path: &ZnodePath, znode: &Znode) -> bool {
        znode.bytes().is_some_and(|value| value.starts_with(GO_ENDPOINT))
            || self.is_instance(path, znode)
    }

    /// Records the applications that Dubbo's mapping of a service no longer lists.
    fn record_unmapped_applications(
        &mut self,
        path: &ZnodePath,
        before: &Znode,
        after: Option<&Znode>,
    ) {
        let list = self.layouts().list_at(path.as_str());
        let Some(list) = list.filter(|list| list.category == Category::Mapping) else { return };
        let service = list.service.into_owned();

        let remaining = parse_mapping(after.and_then(Znode::bytes).unwrap_or_default());
        for application in parse_mapping(before.bytes().unwrap_or_default()) {
            if !remaining.contains(&application) {
                let name = removal_name(&service, &format!("{APPLICATION_MARK}{application}"));
                self.watch_history.record(RemovedInstances, Data::new(&name), self.zxid());
            }
        }
    }

    /// Records the instances that a layout change moves out of their services. Must be called while
    /// the service index still reflects the layouts in `before`.
    pub(in crate::tree) fn record_layout_change(&mut self, before: &Layouts) {
        if !self.has(Feature::WatchHistory) {
            return;
        }

        let mut names = BTreeSet::new();
        for path in self.services().named("", "", "").flat_map(|(_, lists)| lists.iter()) {
            let old_list = before.list_at(path.as_str());
            let new_list = self.layouts().list_at(path.as_str());
            let Some(znode) = self.get(path.as_str()).filter(|_| old_list != new_list) else {
                continue;
            };

            // Also record the entries under the new service name, so that its watches see the
            // change.
            let lists = old_list.into_iter().chain(new_list);
            for list in lists.filter(|list| list.category.is_instances()) {
                let entries = znode.children().filter(|child| list.layout.is_entry(child.name()));
                names.extend(entries.map(|entry| removal_name(&list.service, entry.as_str())));
            }
        }

        for name in names {
            self.watch_history.record(RemovedInstances, Data::new(&name), self.zxid());
        }
    }

    /// Returns the entries that the list of deleted keys may evict when the key at `path` is added.
    /// Pass them to [`Tree::record_forgotten_keys`] after adding the key.
    pub(super) fn oldest_deleted_keys(&self, path: &ZnodePath) -> Vec<(Zxid, Data)> {
        let mut oldest = Vec::new();
        let Some(key) = path.key().filter(|_| self.has(Feature::WatchHistory)) else {
            return oldest;
        };

        let mut bytes = 0;
        for (zxid, deleted) in self.keys.deleted(Bound::Unbounded) {
            oldest.push((*zxid, deleted.clone()));
            bytes += deleted.len();
            if bytes >= key.len() {
                break;
            }
        }
        oldest
    }

    /// Records the directories of those `candidates` that the list of deleted keys has evicted.
    pub(super) fn record_forgotten_keys(&mut self, candidates: Vec<(Zxid, Data)>) {
        for candidate in candidates {
            let oldest = self.keys.deleted(Bound::Unbounded).next();
            if oldest.is_some_and(|oldest| *oldest <= candidate) {
                break;
            }

            let (zxid, key) = candidate;
            let name = forgotten_directory_name(directory_of(&key));
            self.watch_history.record(ForgottenDeletions, Data::new(&name), zxid);
        }
    }
}
