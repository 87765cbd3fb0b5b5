//! Every point at which the other parts of the tree join a transaction.
//!
//! `apply.rs`, `create.rs`, `sessions.rs` and the store implement ZooKeeper. They call the
//! registry, etcd, Consul and sites only through this file. Its sections are:
//!
//! 1. The ops that belong to those parts.
//! 2. Checks and preparations for a client's write. The tree's own writes skip them.
//! 3. What follows every change to a znode, whoever makes it.
//! 4. The return and the end of a session.
//! 5. A new feature level.
//! 6. The five passes at the end of each transaction.
//!
//! The order of the calls decides which error a request gets, and the order of its events. Changing
//! it needs a new feature level.
//!
//! A few general rules have a case for one of the parts, and keep it:
//!
//! - the size limit for data ([`Tree::data_bytes_max`]);
//! - the removal of empty containers ([`Tree::remove_unless_guarding`]);
//! - the [guards](super::Guard);
//! - the state of a new key and the last use of a folder, which the store keeps in each znode.

use super::apply::OpClient;
use super::create::PendingZnode;
use super::discovery::health::{check_not_health_folder, check_not_health_record};
use super::discovery::overriding::Incarnation;
use super::sites::imports::check_not_imported;
use super::{Lifetime, Tree, Znode};
use crate::registry::{CheckedService, is_health_path};
use crate::types::{
    Acl, AclList, Code, Data, Feature, Op, Reply, SessionId, Silence, ZnodePath, Zxid,
};

// 1. The ops of the other parts.
impl Tree {
    /// Executes `op` if it belongs to one of the parts and needs a transaction of its own. Returns
    /// `None` otherwise.
    pub(super) fn execute_for_part(
        &mut self,
        client: OpClient<'_>,
        op: &Op,
    ) -> Option<Result<Reply, Code>> {
        Some(match op {
            Op::SetHealth { path, czxid, works, .. } => self.set_health(path, *czxid, *works),
            Op::SetDead { instances, dead, .. } => {
                self.set_dead(instances, *dead);
                Ok(Reply::Checked)
            }
            Op::Keys(txn) => self.apply_key_txn(client, txn),
            Op::Grant { lease, timeout_ms, password } => self.grant(*lease, *timeout_ms, *password),
            Op::ConsulKeys(operations) => self.apply_consul_keys(client, operations),
            Op::OpenConsulSession { id, settings, timeout_ms, password } => {
                self.open_consul_session(client, id, settings, &[], *timeout_ms, *password)
            }
            Op::OpenTiedConsulSession { id, settings, ties, timeout_ms, password } => {
                self.open_consul_session(client, id, settings, ties, *timeout_ms, *password)
            }
            Op::ApplyOverrides { path } if self.has(Feature::OverridesInWrites) => {
                self.apply_overrides(path);
                Ok(Reply::Checked)
            }
            Op::RemoveFolders { roots, selected_at } if self.has(Feature::RemovableFolders) => {
                Ok(self.remove_folders(roots, *selected_at))
            }
            Op::Import { site, changes, .. } if self.has(Feature::Sites) => {
                self.import(site, changes);
                Ok(Reply::Checked)
            }
            Op::Initialize { level, mode } => {
                self.initialize(level.level(), *mode);
                Ok(Reply::Checked)
            }
            Op::SetMode { mode } if self.has(Feature::Modes) => self.set_mode(client, *mode),
            Op::PurgeHistory { root, prefixes } if self.has(Feature::GuardedHistory) => {
                self.purge_history(client, root, prefixes)
            }
            _ => return None,
        })
    }

    /// Executes an op of one of the parts that is allowed in a multi, and fails with `BadArguments`
    /// for any other op.
    pub(super) fn change_znode_for_part(
        &mut self,
        client: OpClient<'_>,
        op: &Op,
    ) -> Result<Reply, Code> {
        match op {
            Op::Deregister { candidates } => self.deregister(client, candidates),
            _ => Err(Code::BadArguments),
        }
    }
}

// 2. A client's write.
impl Tree {
    /// Fails if no client may modify or delete the znode at `path`.
    pub(super) fn check_writable(path: &ZnodePath) -> Result<(), Code> {
        check_not_health_record(path)
    }

    /// Fails if no client may create a child of `parent`.
    pub(super) fn check_writable_parent(parent: &ZnodePath) -> Result<(), Code> {
        check_not_health_folder(parent)
    }

    /// Returns whether `pending` may take the place of `existing`. A local registration takes
    /// precedence over a failover instance, and a restarted provider replaces its predecessor.
    pub(super) fn may_replace(&self, existing: &Znode, pending: &PendingZnode<'_>) -> bool {
        let is_failover_instance = existing.site().is_some() && existing.num_children() == 0;
        let is_restart = |owner| self.is_restarted(pending.path, existing, pending.data, owner);

        is_failover_instance || pending.owner().is_some_and(is_restart)
    }

    /// Fails if `pending` must not be created, although ZooKeeper would allow it.
    pub(super) fn check_create(&self, pending: &PendingZnode<'_>) -> Result<(), Code> {
        self.check_tombstones(pending)
    }

    /// Turns the znode that `pending` replaces into the new one. Returns `None` if it has to be
    /// deleted and created again instead.
    pub(super) fn replace_in_place(
        &mut self,
        pending: &PendingZnode<'_>,
        rules: &[Acl],
    ) -> Option<Result<Reply, Code>> {
        let existing = self.get(pending.path.as_str())?;
        if !self.is_updated_in_place(existing, pending) {
            return None;
        }
        Some(self.take_over_key(pending, rules.to_vec()))
    }

    /// Runs before `parent` gets a sequential child whose name starts with `prefix`.
    pub(super) fn before_sequential_create(&mut self, parent: &ZnodePath, prefix: &str) {
        self.make_folder_permanent(parent);
        self.keep_container_for_kazoo(parent, prefix);
    }

    /// Returns the data to store for `pending`. Its overrides are already applied, so that no
    /// client sees the znode without them.
    pub(super) fn before_create(
        &mut self,
        pending: &PendingZnode<'_>,
        data: Option<Data>,
    ) -> Option<Data> {
        let incarnation =
            Incarnation { path: pending.path, czxid: self.zxid(), owner: pending.owner() };
        self.end_drain_on_restart(incarnation, data.as_deref());
        self.override_written_data(incarnation, data, pending.client.session)
    }

    /// Fails if `data` must not be written, although ZooKeeper would allow it.
    pub(super) fn check_set_data(
        &self,
        client: OpClient<'_>,
        path: &ZnodePath,
        data: Option<&Data>,
        lifetime: Option<Lifetime>,
    ) -> Result<(), Code> {
        if self.find_update_tombstone(client, path, data, lifetime).is_some() {
            return Err(Code::NoAuth);
        }
        Ok(())
    }

    /// Like [`Tree::before_create`], for an existing znode with the given `czxid` and `owner`.
    pub(super) fn before_set_data(
        &mut self,
        client: OpClient<'_>,
        path: &ZnodePath,
        czxid: Zxid,
        owner: Option<SessionId>,
        data: Option<Data>,
    ) -> Option<Data> {
        let incarnation = Incarnation { path, czxid, owner };
        let data = self.override_written_data(incarnation, data, client.session);
        self.record_repair(path, data.as_deref());
        data
    }

    /// Runs after [`Op::SetOwn`].
    pub(super) fn after_write_by_owner(&mut self, path: &ZnodePath) {
        // The write came from the instance's own provider, so the provider is alive.
        self.mark_alive(path);
    }

    /// Fails if the access control list of `znode` must stay as it is.
    pub(super) fn check_set_acl(znode: &Znode) -> Result<(), Code> {
        if znode.site().is_some() {
            // The list marks the znode as imported, so not even the superuser may change it.
            return Err(Code::NoAuth);
        }
        Ok(())
    }

    /// Runs after [`Op::SetAcl`].
    pub(super) fn after_set_acl(&mut self, path: &ZnodePath) {
        self.sync_health_acl(path);
    }

    /// Fails if `client` must not delete `znode`, although ZooKeeper would allow it.
    pub(super) fn check_delete(znode: &Znode, client: OpClient<'_>) -> Result<(), Code> {
        check_not_imported(znode, client)
    }

    /// Runs once a deletion has passed all checks.
    pub(super) fn before_delete(&mut self, client: OpClient<'_>, path: &ZnodePath) {
        self.record_drained_deletion(path, client.session);
    }
}

// 3. Every change to a znode. None of this emits or reads events.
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

    /// Runs after the access control list of any znode was replaced.
    pub(super) fn after_acl_change(&mut self, path: &ZnodePath, before: AclList, after: AclList) {
        self.record_acl_change(path, before, after);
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

// 4. Sessions.
impl Tree {
    /// Runs after a client has resumed `session`.
    pub(super) fn after_attach(&mut self, session: SessionId) {
        self.clear_suspect(session);
        self.revive(session);
    }

    /// Returns for how many milliseconds a session that has timed out is held, or `None` if it
    /// ends.
    pub(super) fn before_expiry(
        &mut self,
        session: SessionId,
        reason: Silence,
    ) -> Result<Option<u64>, Code> {
        self.hold_or_count_loss(session, reason)
    }

    /// Runs while a session that is being closed still has its ephemeral znodes.
    pub(super) fn before_session_end(&mut self, session: SessionId) {
        self.end_consul_locks(session);
    }

    /// Returns the ephemeral znodes of `session` in the order in which its end deletes them. That
    /// is path order, or key order for an etcd lease.
    pub(super) fn ephemerals_to_delete(&self, session: SessionId) -> Vec<ZnodePath> {
        let mut paths: Vec<ZnodePath> = self.ephemerals(session).cloned().collect();
        if session.is_lease() {
            paths.sort_by_cached_key(ZnodePath::key);
        }
        paths
    }

    /// Runs once a session and its ephemeral znodes are gone.
    pub(super) fn after_session_end(&mut self, session: SessionId) {
        self.clear_suspect(session);
    }
}

// 5. A new feature level.
impl Tree {
    /// Runs after a transaction has raised the feature level.
    pub(super) fn after_level_raise(&mut self) {
        let layouts = self.layouts().clone();
        self.update_for_level();

        if layouts.has_textbook_details != self.layouts().has_textbook_details {
            self.restamp_textbook_providers(&layouts);
        }
    }

    /// Updates everything that depends on the feature level: the layouts, the provider counts, the
    /// usage of quotas, the deleted and hidden keys, and the watch history.
    pub(super) fn update_for_level(&mut self) {
        let before = self.layouts().clone();
        self.rebuild_policies();
        if before != *self.layouts() {
            self.on_layouts_change(&before);
        }

        self.recount_providers();
        self.recount_quotas();
        self.begin_deleted_keys();
        self.start_watch_history();
        self.begin_hiding_keys();
        self.start_result_horizon();
    }
}

// 6. The end of each transaction.
impl Tree {
    /// Applies the consequences of an op at the same zxid, so that no client sees a change without
    /// them.
    ///
    /// Each of the five passes runs once. It finds its work in the events so far, and adds events
    /// of its own, so it has to come after the passes that can give it work.
    pub(super) fn after_op(&mut self) {
        // Revive the dead instances that a changed policy no longer probes. This depends only on
        // the op, and the later passes read the health that it sets.
        self.reconcile_liveness();

        // Close the Consul sessions whose checks have failed. That deletes znodes, which the
        // remaining passes must treat like any other deletion.
        self.reconcile_session_ties();

        // Delete the health records of deleted znodes, and update those that a suspect session or a
        // Dubbo rule affects. No session is closed after this point.
        self.reconcile_health();

        // Apply overrides to the etcd keys that were written, and to the remaining instances whose
        // drain has started or ended. Other registrations get their overrides as part of the write,
        // so that its event already has the final data.
        self.reconcile_overrides();

        // Hide etcd keys or show them again. This is the last pass, because it decides by the
        // health records and effect records that the others have written.
        self.reconcile_hidden_keys();

        // The events are now complete, and only their readers change.
        self.restrict_record_events();
    }
}
