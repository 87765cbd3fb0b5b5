//! The recent changes that make up a delta. They are also indexed by age, so that expiring some of
//! them does not take a pass over all the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::limits::{EUREKA_DELTA_MS, EUREKA_NEW_MAX, EUREKA_NEW_MS};
use super::page::{Action, EurekaInstance};

/// The name of an application, and an instance ID.
pub(super) type DeltaKey = (Arc<str>, Arc<str>);
/// Changes by their time, oldest first.
type AgeIndex = BTreeSet<(Instant, DeltaKey)>;

/// An entry of the delta.
pub(super) struct DeltaChange {
    pub(super) at: Instant,
    pub(super) action: Action,
    pub(super) instance: Arc<EurekaInstance>,
    /// Whether no client can have an earlier version of the instance. A delta may omit such a
    /// change: a client that misses it has fewer instances than the hash code says, and fetches the
    /// full list.
    pub(super) is_new: bool,
    /// The value of the read counter when the change happened.
    pub(super) reads: u64,
}

/// The latest change to each instance.
#[derive(Default)]
pub(super) struct DeltaChanges {
    by_instance: BTreeMap<DeltaKey, DeltaChange>,
    /// The changes to new instances, which can have a shorter lifetime than the others.
    new_by_age: AgeIndex,
    others_by_age: AgeIndex,
}

impl DeltaChanges {
    pub(super) fn by_instance(&self) -> &BTreeMap<DeltaKey, DeltaChange> {
        &self.by_instance
    }

    /// Adds a change, which replaces any earlier change to the same instance.
    pub(super) fn insert(&mut self, key: DeltaKey, change: DeltaChange) {
        if let Some(earlier) = self.by_instance.remove(&key) {
            self.index_for(&earlier).remove(&(earlier.at, key.clone()));
        }

        self.index_for(&change).insert((change.at, key.clone()));
        self.by_instance.insert(key, change);
    }

    fn index_for(&mut self, change: &DeltaChange) -> &mut AgeIndex {
        if change.is_new { &mut self.new_by_age } else { &mut self.others_by_age }
    }

    /// Drops the expired changes. New instances expire sooner if there are many. Returns when to
    /// do this again, or `None` if no changes are left.
    pub(super) fn expire(&mut self, now: Instant) -> Option<Instant> {
        let has_many_new = self.new_by_age.len() > EUREKA_NEW_MAX;
        let new_lifetime_ms = if has_many_new { EUREKA_NEW_MS } else { EUREKA_DELTA_MS };
        let indexes =
            [(&mut self.new_by_age, new_lifetime_ms), (&mut self.others_by_age, EUREKA_DELTA_MS)];

        let mut due = Vec::new();
        for (index, lifetime_ms) in indexes {
            let lifetime = Duration::from_millis(lifetime_ms);
            while let Some((at, key)) = index.first()
                && *at + lifetime <= now
            {
                self.by_instance.remove(key);
                index.pop_first();
            }

            // Wait for twice the lifetime, so that changes are pruned in batches.
            due.extend(index.first().map(|(at, _)| *at + 2 * lifetime));
        }
        due.into_iter().min()
    }
}
