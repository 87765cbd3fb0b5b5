//! Tracks which znodes in the target are copies.
//!
//! A mirror only deletes znodes that it has copied, even if their originals were deleted while it
//! was not running. It therefore stores a hash of each copied path. The hashes are split into a
//! fixed number of buckets, and each bucket is stored in one znode in the target.
//!
//! A hash does not say where its copy is. The buckets therefore also hold a *mark* for each
//! ephemeral copy, and for each znode that has had one below it. Versions before 0.14.0 add no
//! marks, and take one for the hash of a persistent copy that they never come across.

use std::collections::BTreeMap;

use sha1::{Digest, Sha1};

use roost_core::types::ensure;

/// The number of buckets. A 1 MB bucket holds 125,000 hashes, so this is enough for 32 million
/// znodes.
pub(super) const BUCKETS: usize = 256;
/// The format version, which is the first byte of a stored bucket.
const FORMAT: u8 = 1;
/// The bit in a stored hash that is set if the original is ephemeral.
const EPHEMERAL: u64 = 1;
/// The number of leading zero bits in a mark. Too few hashes have as many to affect a count.
const MARK_ZEROS: u32 = 24;

/// The set of copied znodes. It maps the hash of each relative path to whether the original is
/// ephemeral.
#[derive(Debug)]
pub(super) struct Copies {
    buckets: Vec<BTreeMap<u64, bool>>,

    /// For each bucket, whether it has changed since it was last stored.
    dirty: Vec<bool>,
}

impl Default for Copies {
    fn default() -> Copies {
        Copies { buckets: vec![BTreeMap::new(); BUCKETS], dirty: vec![false; BUCKETS] }
    }
}

/// Returns the bucket index and the hash of a relative path.
fn hash(relative: &str) -> (usize, u64) {
    let hash = Sha1::digest(relative.as_bytes());
    let first = hash.first_chunk().expect("it has 20 bytes");
    (usize::from(hash[19]), u64::from_be_bytes(*first) & !EPHEMERAL)
}

/// Returns the bucket index and the mark of a relative path.
fn mark(relative: &str) -> (usize, u64) {
    let (bucket, hash) = hash(relative);
    (bucket, mark_of_hash(hash))
}

/// Returns the mark that belongs to `hash`. Both are in the same bucket.
fn mark_of_hash(hash: u64) -> u64 {
    (hash >> MARK_ZEROS) & !EPHEMERAL
}

impl Copies {
    /// Returns whether the original of the copy at `relative` is ephemeral, or `None` if there is
    /// no copy.
    pub(super) fn get(&self, relative: &str) -> Option<bool> {
        self.entry(hash(relative))
    }

    fn entry(&self, (bucket, hash): (usize, u64)) -> Option<bool> {
        self.buckets[bucket].get(&hash).copied()
    }

    pub(super) fn insert(&mut self, relative: &str, is_ephemeral: bool) {
        if is_ephemeral {
            self.set_entry(mark(relative), false);
            for (end, _) in relative.match_indices('/') {
                self.set_entry(mark(&relative[..end]), false);
            }
        }
        self.set_entry(hash(relative), is_ephemeral);
    }

    fn set_entry(&mut self, (bucket, hash): (usize, u64), is_ephemeral: bool) {
        if self.buckets[bucket].insert(hash, is_ephemeral) != Some(is_ephemeral) {
            self.dirty[bucket] = true;
        }
    }

    pub(super) fn remove(&mut self, relative: &str) {
        for (bucket, hash) in [hash(relative), mark(relative)] {
            if self.buckets[bucket].remove(&hash).is_some() {
                self.dirty[bucket] = true;
            }
        }
    }

    /// Returns whether there may be a marked copy of an ephemeral znode at or below `relative`.
    pub(super) fn may_hold_ephemerals(&self, relative: &str) -> bool {
        self.entry(mark(relative)).is_some()
    }

    /// Returns whether an older version has recorded an ephemeral copy, which may then be anywhere.
    pub(super) fn has_unmarked_ephemerals(&self) -> bool {
        self.buckets.iter().any(|bucket| {
            let mut ephemerals = bucket.iter().filter(|(_, is_ephemeral)| **is_ephemeral);
            ephemerals.any(|(hash, _)| !bucket.contains_key(&mark_of_hash(*hash)))
        })
    }

    /// Returns whether any copy has an ephemeral original.
    pub(super) fn has_ephemerals(&self) -> bool {
        self.buckets.iter().flat_map(BTreeMap::values).any(|is_ephemeral| *is_ephemeral)
    }

    /// Returns the number of copies.
    pub(super) fn len(&self) -> usize {
        let marks = ..=u64::MAX >> MARK_ZEROS;
        self.buckets.iter().map(|bucket| bucket.len() - bucket.range(marks).count()).sum()
    }

    /// Returns the index and encoding of every bucket that has changed since the last call.
    pub(super) fn take_dirty(&mut self) -> Vec<(usize, Vec<u8>)> {
        let mut changed = Vec::new();
        for (index, bucket) in self.buckets.iter().enumerate() {
            if std::mem::take(&mut self.dirty[index]) {
                let mut bytes = vec![FORMAT];
                for (hash, is_ephemeral) in bucket {
                    bytes.extend((hash | u64::from(*is_ephemeral)).to_be_bytes());
                }
                changed.push((index, bytes));
            }
        }
        changed
    }

    /// Marks `buckets` as dirty again, because storing them failed.
    pub(super) fn mark_dirty(&mut self, buckets: impl IntoIterator<Item = usize>) {
        for index in buckets {
            self.dirty[index] = true;
        }
    }

    /// Loads a stored bucket. Fails if it is corrupt or was written by a newer version.
    pub(super) fn load(&mut self, index: usize, bytes: &[u8]) -> Result<(), String> {
        let Some((&format, hashes)) = bytes.split_first() else { return Ok(()) };
        let (hashes, rest) = hashes.as_chunks::<8>();
        let is_valid = format == FORMAT && rest.is_empty() && index < BUCKETS;
        ensure!(is_valid, "it is corrupt, or was written by a newer version of roost");

        let hashes = hashes.iter().map(|hash| u64::from_be_bytes(*hash));
        // The hashes are sorted, so `collect` bulk-builds a map that is half the size of one built
        // by inserting.
        self.buckets[index] =
            hashes.map(|hash| (hash & !EPHEMERAL, hash & EPHEMERAL != 0)).collect();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_round_trip_and_only_changes_are_stored() {
        let mut known = Copies::default();
        for index in 0..1_000 {
            known.insert(&format!("/a/{index}"), index % 2 == 0);
        }
        known.remove("/a/7");

        let mut loaded = Copies::default();
        for (index, bytes) in known.take_dirty() {
            loaded.load(index, &bytes).unwrap();
        }
        assert!(known.take_dirty().is_empty());
        assert_eq!((loaded.len(), loaded.get("/a/7"), loaded.get("/b")), (999, None, None));
        assert_eq!((loaded.get("/a/8"), loaded.get("/a/9")), (Some(true), Some(false)));

        // An unchanged entry causes no write.
        known.insert("/a/8", true);
        assert!(known.take_dirty().is_empty());
        known.insert("/a/8", false);
        assert_eq!(known.take_dirty().len(), 1);

        assert!(loaded.load(0, &[2]).is_err() && loaded.load(0, &[1, 2]).is_err());
    }

    #[test]
    fn an_ephemeral_copy_may_be_anywhere_only_if_an_older_version_has_recorded_it() {
        let mut known = Copies::default();
        known.insert("/settings", false);
        known.insert("/locks/a/1", true);
        for relative in ["", "/locks", "/locks/a", "/locks/a/1"] {
            assert!(known.may_hold_ephemerals(relative), "{relative}");
        }
        assert!(!known.may_hold_ephemerals("/settings") && !known.has_unmarked_ephemerals());

        // An older version continues the record, and then this one does.
        known.set_entry(hash("/settings/lock"), true);
        assert!(known.has_unmarked_ephemerals());
        known.insert("/settings/lock", true);
        assert!(known.may_hold_ephemerals("/settings") && !known.has_unmarked_ephemerals());
    }
}
