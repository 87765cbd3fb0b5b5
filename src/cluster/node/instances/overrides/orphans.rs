//! Decides when to remove the overrides whose instances are gone.

use std::collections::BTreeMap;

use roost_core::limits::ORPHANS_PER_RUN_MAX;
use roost_core::overrides::OrphanedOverride;
use roost_core::types::Op;

/// How long an override must have been without its instance before it is removed, in ms.
///
/// After a clean deregistration, the client's node deletes the overrides or gives them a TTL in
/// separate writes. The leader must not get ahead of those.
const GRACE_MS: u64 = 2_000;

/// The overrides that the leader has found without their instances, and since when.
#[derive(Default)]
pub(super) struct Orphans {
    since_ms: BTreeMap<OrphanedOverride, u64>,
}

impl Orphans {
    pub(super) fn is_empty(&self) -> bool {
        self.since_ms.is_empty()
    }

    /// Replaces the known orphans with `found`, and returns the ops that remove those whose grace
    /// period has passed.
    pub(super) fn update(&mut self, found: Vec<OrphanedOverride>, now_ms: u64) -> Vec<Op> {
        let known = std::mem::take(&mut self.since_ms);
        let mut removals = Vec::new();

        for orphan in found {
            let since_ms = known.get(&orphan).copied().unwrap_or(now_ms);
            if now_ms >= since_ms + GRACE_MS && removals.len() < ORPHANS_PER_RUN_MAX {
                removals.push(orphan.removal_op());
            }
            self.since_ms.insert(orphan, since_ms);
        }
        removals
    }
}
