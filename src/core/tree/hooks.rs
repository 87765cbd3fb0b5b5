//! Every point at which the other parts of the tree join a transaction.

use super::{Tree, Znode};
use crate::registry::{CheckedService, is_health_path};
use crate::types::ZnodePath;

impl Tree {
    /// Runs after any znode was created.
    pub(super) fn after_create(&mut self, path: &ZnodePath, znode: &Znode) {
        self.registry.count_record(path, 1);
        self.withdrawals.count_record(path, 1);
        self.after_change(path, None, Some(znode));
    }

    /// Runs after any znode was deleted.
    pub(super) fn after_delete(&mut self, path: &ZnodePath, znode: &Znode) {
        self.registry.count_record(path, -1);
        self.withdrawals.count_record(path, -1);
        self.after_change(path, Some(znode), None);
        self.record_deleted_acl(path, znode);
        self.record_deleted_lock(path, znode);
    }

    /// Updates all derived state after a znode was created, changed or deleted. This is cheap for
    /// most znodes.
    pub(super) fn after_change(
        &mut self,
        path: &ZnodePath,
        before: Option<&Znode>,
        after: Option<&Znode>,
    ) {
        self.update_provider_count(path, before, after);

        self.update_quota_usage(path, self.quota_usage(before), self.quota_usage(after));

        self.on_quota_change(path);
        self.on_policy_change(path);
        self.on_access_change(path);
        self.record_indirect_change(path);
        self.update_service_index(path, before, after);
        self.consul.update(self.store.zxid(), path, before, after);
        self.update_etcd_indexes(path, before, after);
        self.on_health_record_change(path, before, after);
    }

    /// Returns whether the event for new data at `path` must include the data that it replaced.
    pub(super) fn needs_former_data(&self, path: &ZnodePath) -> bool {
        // Subscribers need to know if a check has changed, or if an entry has become an instance.
        let is_compared = if path.parent_str().is_some_and(|list| list.ends_with("/providers")) {
            CheckedService::is_candidate_name(path.name())
        } else {
            self.layouts().entry_at(path).is_some()
        };
        path.key().is_some() || is_compared || is_health_path(path.as_str())
    }
}
