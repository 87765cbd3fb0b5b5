use std::hash::{BuildHasher, RandomState};

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::types::ZnodePath;

/// A persistent map keyed by path. Cloning is O(1), and other operations are O(log n). Every
/// transaction uses it.
///
/// The map is a search tree keyed by the hash of the path, so lookups compare integers instead of
/// strings. Its nodes are fuller than those of a hash trie, which needs 2.5 times as much memory
/// for 100,000 paths. Each table has a random seed, so clients cannot choose paths that collide.
/// Collisions are resolved by linear probing.
#[derive(Clone, Debug)]
pub(in crate::tree) struct PathTable<V> {
    /// The entries by slot. A path's slot is its hash, or the next free number if that slot is
    /// taken.
    slots: OrdMap<u64, (ZnodePath, V)>,

    /// The hash function. Tests replace it to force collisions.
    hash: fn(&[u8], u64) -> u64,
    seed: u64,
}

impl<V> Default for PathTable<V> {
    fn default() -> PathTable<V> {
        let seed = RandomState::new().hash_one(0);
        PathTable { slots: OrdMap::new(), hash: xxh3_64_with_seed, seed }
    }
}

impl<V: Clone + PartialEq> PartialEq for PathTable<V> {
    /// Compares the entries, regardless of their slots and the seeds.
    fn eq(&self, other: &PathTable<V>) -> bool {
        self.len() == other.len()
            && self.slots.values().all(|(path, value)| other.get(path.as_str()) == Some(value))
    }
}

impl<V: Clone + Eq> Eq for PathTable<V> {}

impl<V: Clone> PathTable<V> {
    pub(in crate::tree) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(in crate::tree) fn contains_key(&self, path: &str) -> bool {
        self.get(path).is_some()
    }

    pub(in crate::tree) fn get(&self, path: &str) -> Option<&V> {
        self.get_key_value(path).map(|(_, value)| value)
    }

    /// Like [`PathTable::get`], but also returns the stored path, so that the caller can share it.
    pub(in crate::tree) fn get_key_value(&self, path: &str) -> Option<(&ZnodePath, &V)> {
        self.find(path).ok().map(|(_, stored_path, value)| (stored_path, value))
    }

    /// Like [`PathTable::get`], but returns a mutable reference.
    pub(in crate::tree) fn get_mut(&mut self, path: &str) -> Option<&mut V> {
        self.get_key_value_mut(path).map(|(_, value)| value)
    }

    /// Like [`PathTable::get_key_value`], but returns a mutable reference to the value.
    pub(in crate::tree) fn get_key_value_mut(
        &mut self,
        path: &str,
    ) -> Option<(&ZnodePath, &mut V)> {
        let (slot, ..) = self.find(path).ok()?;
        self.slots.get_mut(&slot).map(|(stored_path, value)| (&*stored_path, value))
    }

    /// Inserts a value and returns the previous one, if any.
    pub(in crate::tree) fn insert(&mut self, path: ZnodePath, value: V) -> Option<V> {
        let slot = match self.find(path.as_str()) {
            Ok((slot, ..)) | Err(slot) => slot,
        };
        self.slots.insert(slot, (path, value)).map(|(_, previous)| previous)
    }

    /// Inserts many entries with new, distinct paths. Going through their slots in order avoids a
    /// cache miss at each level of the map.
    pub(in crate::tree) fn insert_all(&mut self, entries: Vec<(ZnodePath, V)>) {
        let with_hash = |entry: (ZnodePath, V)| (self.first_slot(entry.0.as_str()), entry);
        let mut entries: Vec<_> = entries.into_iter().map(with_hash).collect();
        entries.sort_unstable_by_key(|(slot, _)| *slot);

        let mut insert = |(slot, entry)| {
            // After a collision, the displaced entry moves to the next free slot.
            if let Some((path, value)) = self.slots.insert(slot, entry) {
                self.insert(path, value);
            }
        };

        // Ascending keys leave every node of the map half empty. A second pass with every third
        // entry fills them to three quarters.
        let mut second_pass = Vec::with_capacity(entries.len() / 3);
        for (index, entry) in entries.into_iter().enumerate() {
            if index % 3 == 2 {
                second_pass.push(entry);
            } else {
                insert(entry);
            }
        }
        second_pass.into_iter().for_each(insert);
    }

    pub(in crate::tree) fn remove(&mut self, path: &str) -> Option<V> {
        let (mut slot, ..) = self.find(path).ok()?;
        let (_, removed) = self.slots.remove(&slot)?;

        // The following entries may have been displaced by the removed one. Reinsert them, so that
        // the gap does not end their probe sequence.
        slot = slot.wrapping_add(1);
        while self.slots.contains_key(&slot) {
            let (path, value) = self.slots.remove(&slot)?;
            self.insert(path, value);
            slot = slot.wrapping_add(1);
        }

        debug_assert!(!self.contains_key(path), "{path} must have had only one slot");
        Some(removed)
    }

    fn first_slot(&self, path: &str) -> u64 {
        (self.hash)(path.as_bytes(), self.seed)
    }

    /// Returns the slot and entry of `path`, or else the free slot in which to insert it.
    fn find(&self, path: &str) -> Result<(u64, &ZnodePath, &V), u64> {
        let mut slot = self.first_slot(path);
        loop {
            match self.slots.get(&slot) {
                Some((stored_path, value)) if stored_path.as_str() == path => {
                    return Ok((slot, stored_path, value));
                }
                Some(_) => slot = slot.wrapping_add(1),
                None => return Err(slot),
            }
        }
    }
}

impl<V: Clone + PartialEq> PathTable<V> {
    /// Iterates over the paths whose entries differ between this table and `earlier`, an older
    /// clone of it. Returns `None` if the tables do not share a history. Takes O(differences · log
    /// n).
    pub(in crate::tree) fn changed_since<'a>(
        &'a self,
        earlier: &'a PathTable<V>,
    ) -> Option<impl Iterator<Item = &'a ZnodePath>> {
        if self.seed != earlier.seed {
            return None;
        }

        let differences = earlier.slots.diff(&self.slots);
        let paths = differences.flat_map(|difference| match difference {
            DiffItem::Add(_, (path, _)) | DiffItem::Remove(_, (path, _)) => [Some(path), None],
            // A different path may have taken the slot of a removed one.
            DiffItem::Update { old: (_, (old, _)), new: (_, (new, _)) } => {
                [Some(new), Some(old).filter(|old| *old != new)]
            }
        });
        Some(paths.flatten())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::PathTable;
    use crate::types::ZnodePath;

    /// Applies the same pseudo-random operations to `table` and to a `BTreeMap`, and compares them
    /// after each step.
    fn compare(mut table: PathTable<u32>) {
        let empty = table.clone();
        let mut earlier = table.clone();
        let mut before = BTreeMap::new();
        let mut expected = BTreeMap::new();
        let mut state = 1u32;

        for step in 0..2_000 {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let path = ZnodePath::parse(&format!("/{}", (state >> 16) % 12)).unwrap();
            let text = path.as_str();
            match state >> 30 {
                0 | 1 => assert_eq!(table.insert(path.clone(), step), expected.insert(path, step)),
                2 => assert_eq!(table.remove(text), expected.remove(&path)),
                _ => assert_eq!(
                    table.get_mut(text).map(|value| std::mem::replace(value, step)),
                    expected.get_mut(&path).map(|value| std::mem::replace(value, step)),
                ),
            }

            assert_eq!(table.len(), expected.len());
            for n in 0..12 {
                let path = ZnodePath::parse(&format!("/{n}")).unwrap();
                assert_eq!(table.get_key_value(path.as_str()), expected.get_key_value(&path));
            }

            if step % 7 == 0 {
                let found: BTreeSet<&ZnodePath> = table.changed_since(&earlier).unwrap().collect();
                let all = before.keys().chain(expected.keys());
                let mut changed = all.filter(|path| before.get(*path) != expected.get(*path));
                assert!(changed.all(|path| found.contains(path)));
                (earlier, before) = (table.clone(), expected.clone());
            }
        }

        assert!(
            table.changed_since(&PathTable::default()).is_none(),
            "the table has a different history"
        );
        assert_eq!(empty.len(), 0, "an earlier clone is unchanged");
    }

    #[test]
    fn a_table_is_a_map() {
        compare(PathTable::default());
    }

    #[test]
    fn colliding_paths_are_kept_apart() {
        // Map twelve paths to three hashes at the top of the range, so that probing wraps around
        // to 0.
        let hash = |path: &[u8], _| u64::MAX - u64::from(path[path.len() - 1] % 3);
        compare(PathTable { hash, ..PathTable::default() });
    }

    #[test]
    fn a_bulk_insertion_keeps_colliding_paths() {
        let hash = |path: &[u8], _| u64::MAX - u64::from(path[path.len() - 1] % 3);
        let mut table = PathTable { hash, ..PathTable::default() };
        let entry = |n: u32| (ZnodePath::parse(&format!("/{n}")).unwrap(), n);
        table.insert_all((0..50).map(entry).collect());

        assert_eq!(table.len(), 50);
        for n in 0..50 {
            assert_eq!(table.remove(&format!("/{n}")), Some(n));
        }
    }

    #[test]
    fn tables_with_the_same_entries_are_equal() {
        let path = |n: u32| ZnodePath::parse(&format!("/{n}")).unwrap();
        let [mut left, mut right] = [(); 2].map(|()| PathTable::default());
        for n in 0..50 {
            left.insert(path(n), n);
            right.insert(path(49 - n), 49 - n);
        }

        assert_eq!(left, right);
        right.insert(path(7), 8);
        assert_ne!(left, right);
        right.remove("/7");
        assert_ne!(left, right);
    }
}
