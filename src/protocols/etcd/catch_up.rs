//! Reconstructs what a watch has missed before the oldest transaction that this node retains.
//!
//! Only the last put and the last deletion of each key can be reconstructed. That is the complete
//! history if the key changed once, and it is all that the consumers of an instance need. In every
//! other case, the watch must be canceled as compacted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use roost_core::tree::{Replay, Tree, permits};
use roost_core::types::{AclId, Data, EventKind, KeyChange, KeyRange, Perms, Zxid};
use roost_core::watch::Change;

/// The revisions between the position of a watch and the retained transactions.
pub(super) struct Gap<'a> {
    /// The current state, which includes the gap and the retained transactions.
    pub(super) tree: &'a Tree,
    pub(super) range: &'a KeyRange,
    pub(super) authority: &'a [AclId],
    /// The watch has delivered all events up to this zxid.
    pub(super) after: Zxid,
    /// The last zxid of the gap.
    pub(super) end: Zxid,
}

impl Gap<'_> {
    /// Returns the last put and the last deletion of each key within the gap, oldest first.
    /// `last_changes` holds the same information up to the current state, so it also covers the
    /// `retained` transactions.
    ///
    /// Returns `None` if one of the values is [unavailable](Replay::Unavailable).
    pub(super) fn changes(
        &self,
        mut last_changes: Vec<KeyChange>,
        retained: &[Arc<Change>],
    ) -> Option<Vec<KeyChange>> {
        // A key's first retained event shows its state at the end of the gap.
        let mut first_events = BTreeMap::new();
        let mut deleted_later = BTreeSet::new();
        let events = retained
            .iter()
            .flat_map(|change| change.events().iter().map(|event| (change.zxid(), event)));
        for (zxid, event) in events {
            let Some(key) = event.path.key().filter(|key| self.range.contains(key)) else {
                continue;
            };
            if event.kind == EventKind::Deleted {
                deleted_later.insert(key.clone());
            }
            first_events.entry(key).or_insert((zxid, event));
        }

        last_changes.retain(|change| change.zxid <= self.end);
        let mut changes = self.last_deletions(&deleted_later);
        changes.append(&mut last_changes);

        for (key, (replaced_at, event)) in first_events {
            // Hiding does not apply to a single-key range, so this yields the stored key. A key
            // that became hidden during the gap counts as deleted.
            let Some(stored) = event.key_before(&KeyRange::single(key.clone())) else { continue };
            let now = event.key_before(self.range);
            let hidden_at = event.key_transition().before.hidden_at.filter(|_| now.is_none());
            let zxid = hidden_at.unwrap_or(stored.modified);
            if zxid <= self.after {
                continue;
            }

            // A deletion reveals no value, so a private successor does not prevent it.
            let removes_known_key = now.is_none()
                && event.stat.czxid <= self.after
                && permits(&event.acl, self.authority, Perms::READ);

            match self.tree.replay((replaced_at, event), true, self.authority) {
                Replay::Deliver => changes.push(KeyChange { zxid, key, now }),
                Replay::Skip if removes_known_key => changes.push(KeyChange { zxid, key, now }),
                Replay::Skip => {}
                Replay::Unavailable => return None,
            }
        }

        // The sort is stable, so a deletion stays ahead of a put in the same transaction.
        changes.sort_by(|a, b| (a.zxid, &a.key).cmp(&(b.zxid, &b.key)));
        Some(changes)
    }

    /// Returns the last deletion of each of `keys` within the gap.
    fn last_deletions(&self, keys: &BTreeSet<Data>) -> Vec<KeyChange> {
        if keys.is_empty() {
            return Vec::new();
        }

        let mut last = BTreeMap::new();
        let Gap { tree, range, authority, after, end } = *self;
        for deletion in tree.key_deletions_between(range, after, end, authority) {
            if keys.contains(&deletion.key) {
                last.insert(deletion.key.clone(), deletion);
            }
        }
        last.into_values().collect()
    }

    /// Returns whether `changes` may omit a put of a key that is not an instance.
    pub(super) fn may_lose_values(&self, changes: &[KeyChange]) -> bool {
        // Creations can be skipped: if one follows a deletion, that deletion is checked separately.
        changes
            .iter()
            .filter(|change| !is_creation(change))
            .any(|change| self.tree.may_have_lost_value(&change.key, self.after))
    }

    /// Returns whether every change creates a key. Creations are the only events without a
    /// `prev_kv`.
    pub(super) fn has_only_creations(changes: &[KeyChange]) -> bool {
        changes.iter().all(is_creation)
    }
}

fn is_creation(change: &KeyChange) -> bool {
    change.now.as_ref().is_some_and(|stored| stored.created == stored.modified)
}
