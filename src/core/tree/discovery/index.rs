//! The registry's own state, all of which is derived from the znodes.

use super::record_counts::RecordCounts;
use super::services::Services;
use crate::tree::Tree;
use crate::tree::store::path_table::PathTable;
use crate::types::{ZnodePath, Zxid};

/// The indexes of the registry. Only this folder can change them.
#[derive(Clone, Default)]
pub(in crate::tree) struct RegistryIndex {
    /// The lists of all services.
    pub(super) services: Services,
    /// The number of providers among the children of each path that has any.
    pub(super) providers: PathTable<u64>,
    pub(super) record_counts: RecordCounts,
    /// See [`Tree::last_indirect_change`]. Replicas may differ in this field.
    pub(super) last_indirect_change: Zxid,
}

impl RegistryIndex {
    /// Counts the znode at `path`, which was created (1) or deleted (-1), if it is a drain, an
    /// effect or a health record.
    pub(in crate::tree) fn count_record(&mut self, path: &ZnodePath, delta: isize) {
        if let Some(count) = self.record_counts.counter_for(path) {
            *count = count.saturating_add_signed(delta);
        }
    }

    /// Returns whether any child of `list` is a provider that is not gone.
    pub(in crate::tree) fn has_providers(&self, list: &str) -> bool {
        self.providers.contains_key(list)
    }
}

impl Tree {
    /// Counts the records after a snapshot was loaded. Health records are only looked up if they
    /// have been counted, so this must come before anything else is rebuilt.
    pub(in crate::tree) fn recount_records(&mut self) {
        self.registry.record_counts = RecordCounts::from_tree(self);
    }

    /// Builds the other indexes after a snapshot was loaded. They depend on the policies.
    pub(in crate::tree) fn rebuild_registry_index(&mut self) {
        self.recount_providers();
        self.registry.services = self.scan_services();
        self.registry.last_indirect_change = self.zxid();
    }
}
