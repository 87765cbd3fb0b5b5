//! Restores deleted znodes, overwritten values and replaced policies, from the node's journal or
//! from a client's backup.
//!
//! | file | task |
//! |---|---|
//! | `plan` | decides what changes, for whole keys |
//! | `overwrites` | looks up the values that a transaction overwrote |
//! | `admission` | leaves out what the admission policies deny |
//! | `counters` | prevents sequence numbers from being reused |
//! | `ephemerals` | decides which ephemeral znodes go back to their sessions |
//! | `transactions` | turns a plan into as few transactions as possible |
//!
//! A restore must not weaken a lock. Everything that is not restored is reported.

mod admission;
mod counters;
mod ephemerals;
mod overwrites;
mod plan;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};

use roost_cluster::node::{Consistency, DeletedZnode, Deletion, Node, restore_intent};
use roost_core::access::Right;
use roost_core::api::{NotRestored, Undone};
use roost_core::policy;
use roost_core::registry::sequence_number;
use roost_core::tree::{Tree, permits};
use roost_core::types::{
    Code, CreateMode, Feature, Op, Perms, Reply, SessionId, ZnodePath, Zxid, is_consul_path,
};

use crate::services::{Caller, ServiceError, write};
use counters::Counters;
pub(crate) use ephemerals::deleted_znode_role;
use ephemerals::{EphemeralRules, reason_to_deny};
pub(crate) use overwrites::{Overwrites, may_read_edit};
use plan::RestorePlan;
pub(crate) use plan::item_path;
use transactions::{ItemWrites, RestoreTxn, split_into_batches};

/// The maximum number of plans when other clients change the same znodes concurrently.
const PLANS_MAX: usize = 6;

const COUNTER_NEEDS_UPGRADE: &str = "its sequence counter cannot be restored until every member runs roost 0.6.0 or later, so \
     sequence numbers will be reused";
const NUMBER_NEEDS_UPGRADE: &str =
    "its sequence number would be reused: retry once every member runs roost 0.6.0 or later";

/// What to restore.
#[derive(Default)]
pub(crate) struct RestoreRequest {
    pub(crate) znodes: Vec<DeletedZnode>,
    /// The former sequence counter of each folder.
    pub(crate) counters: BTreeMap<ZnodePath, u32>,
    /// The deletion that removed the znodes, or `None` if they come from a backup.
    pub(crate) deletion: Option<Deletion>,
    /// The values to revert.
    pub(crate) overwrites: Overwrites,
    /// Whether the znodes from a backup also replace the data of existing ones.
    pub(crate) resets_values: bool,
    /// What is known in advance to be missing from `znodes`.
    pub(crate) omissions: Vec<NotRestored>,
    pub(crate) dry_run: bool,
}

impl RestoreRequest {
    /// Drops everything that is outside the subtree at `root`, unless it `belongs_to_root`. Missing
    /// ancestors remain as empty folders, because their access control lists protect the subtree.
    ///
    /// Fails if `root` is only a part of a key that the request restores.
    pub(crate) fn restrict_to(
        &mut self,
        tree: &Tree,
        root: &ZnodePath,
        belongs_to_root: impl Fn(&ZnodePath) -> bool,
    ) -> Result<(), ServiceError> {
        let item = item_path(root);
        let changed = self.overwrites.changes().map(|change| change.path());
        let mut paths = self.znodes.iter().map(|znode| &znode.path).chain(changed);
        if item != *root && paths.any(|path| *path == item) {
            let message = format!("{root} is only a part of a key: use the path {item}");
            return Err(ServiceError::bad_arguments(message));
        }
        drop(paths);

        let is_inside = |znode: &DeletedZnode| {
            root.contains(znode.path.as_str()) || belongs_to_root(&znode.path)
        };
        let needs_ancestors = self.znodes.iter().any(is_inside);
        let mut ancestors = BTreeSet::new();
        self.znodes.retain_mut(|znode| {
            if is_inside(znode) {
                return true;
            }

            let is_missing_ancestor =
                znode.path.contains(root.as_str()) && tree.get(znode.path.as_str()).is_none();
            znode.data = None;
            needs_ancestors
                && is_missing_ancestor
                && znode.session.is_none()
                && ancestors.insert(znode.path.clone())
        });

        // The number in the name of `root` must not be issued again.
        ancestors.extend(sequence_number(root.name()).and_then(|_| root.parent()));
        self.counters.retain(|path, _| root.contains(path.as_str()) || ancestors.contains(path));
        self.overwrites.retain_under(root);
        Ok(())
    }

    /// Returns the ops that restore the znodes that belong to no session, for a simulation.
    pub(crate) fn into_persistent_ops(self, tree: &Tree, caller: &Caller) -> Vec<Op> {
        let plan = RestorePlan::new(tree, &caller.authority, &self);
        let (writes, _) = group_writes(plan, &[]);
        writes.combine(tree, &Counters::new(self.counters, &self.znodes, &[])).ops
    }
}

/// Returns whether `znode` needs to be restored: for a policy, whether its data differs, and for
/// any other znode, whether it does not exist.
fn is_missing(tree: &Tree, znode: &DeletedZnode) -> bool {
    let current = tree.get(znode.path.as_str());
    match policy::parse_path(znode.path.as_str()) {
        Some(_) => current.and_then(|current| current.data()) != znode.data.as_ref(),
        None => current.is_none(),
    }
}

/// Returns how many of `znodes`, which belong to `deletion`, an undo would create or change.
pub(crate) fn count_restorable(
    node: &Node,
    tree: &Tree,
    deletion: &Deletion,
    znodes: &[&DeletedZnode],
) -> usize {
    let request = RestoreRequest {
        znodes: znodes.iter().map(|znode| (*znode).clone()).collect(),
        deletion: Some(deletion.clone()),
        ..RestoreRequest::default()
    };
    let mut plan = RestorePlan::new(tree, &[], &request);
    let rules = EphemeralRules::new(node, Some(deletion));
    plan.creations.retain(|znode| rules.reason_to_skip(tree, znode).is_none());
    plan.drop_empty_key_folders();

    let known = deletion.counters().map(|(path, next)| (path.clone(), next)).collect();
    let lagging = Counters::new(known, &[], &[]).find_lagging(tree, &[]);
    let needs_counter = |znode: &&&DeletedZnode| {
        tree.has(Feature::RestoredCounters)
            && !is_missing(tree, znode)
            && !plan.updates.contains_key(&znode.path)
            && lagging.binary_search(&znode.path).is_ok()
    };
    plan.creations.len() + plan.updates.len() + znodes.iter().filter(needs_counter).count()
}

/// Creates the znodes that do not exist, reverts values, restores former policies, and raises
/// sequence counters. Blocks that the undone deletion created are lifted. The operation is
/// idempotent.
///
/// Everything that belongs to no session changes in one transaction, unless it is too large for
/// that. Ephemeral znodes follow, in one transaction for each session.
///
/// # Errors
///
/// Fails only if nothing was changed. Later errors are reported for each znode.
pub(crate) async fn restore(
    node: &Node,
    caller: &Caller,
    mut request: RestoreRequest,
) -> Result<Undone, ServiceError> {
    if request.overwrites.is_partly_hidden() {
        let message = "the change also overwrote values that you may not read: to undo only a part \
             of it, name that key or path";
        return Err(ServiceError::with_message(Code::NoAuth, message));
    }

    let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;

    // Sorting by path puts parents before their children.
    request.znodes.sort_by(|a, b| a.path.cmp(&b.path));
    request.znodes.dedup_by(|a, b| a.path == b.path);

    let (history, _) = node.monitoring().deletions();
    let undone = request.deletion.as_ref().map_or(u64::MAX, Deletion::zxid);
    let later = history.iter().take_while(|deletion| deletion.zxid() > undone).count();

    let mut caller = caller.clone();
    caller.authority.push(restore_intent());
    let mut restorer = Restorer {
        node,
        caller,
        deletion: request.deletion.as_ref(),
        later_deletions: &history[..later],
        counters: Counters::new(request.counters.clone(), &request.znodes, &history),
        response: Undone {
            restored: Vec::new(),
            refused: Vec::new(),
            counters: Vec::new(),
            dry_run: request.dry_run,
            zxid: tree.zxid().0,
        },
    };

    let ephemerals = restorer.restore_persistent(&request).await?;
    if request.dry_run {
        restorer.record_restored(&ephemerals, tree.zxid());
    } else {
        restorer.restore_ephemerals(ephemerals).await?;
    }

    Ok(finish_response(restorer.response, &request))
}

fn finish_response(mut response: Undone, request: &RestoreRequest) -> Undone {
    response.restored.sort();
    response.restored.dedup();
    response.refused.extend(request.omissions.iter().cloned());
    response
}

/// Splits a plan into the writes that belong to no session, and the ephemeral znodes. The counters
/// of `folders` are raised too.
fn group_writes(plan: RestorePlan, folders: &[ZnodePath]) -> (ItemWrites, Vec<DeletedZnode>) {
    let mut writes = ItemWrites::default();
    for folder in folders {
        writes.item(folder).raises_counter = true;
    }
    for (path, ops) in plan.updates {
        writes.item(&path).updates = ops;
    }

    let mut ephemerals = Vec::new();
    for znode in plan.creations {
        if znode.session.is_none() {
            writes.item(&znode.path).creations.push(znode);
        } else {
            ephemerals.push(znode);
        }
    }
    (writes, ephemerals)
}

/// One restore in progress.
struct Restorer<'a> {
    node: &'a Node,
    caller: Caller,
    deletion: Option<&'a Deletion>,
    /// The deletions after `deletion`, newest first.
    later_deletions: &'a [Deletion],
    counters: Counters,
    response: Undone,
}

impl Restorer<'_> {
    /// Restores everything that belongs to no session, and returns the ephemeral znodes to restore.
    async fn restore_persistent(
        &mut self,
        request: &RestoreRequest,
    ) -> Result<Vec<DeletedZnode>, ServiceError> {
        let mut plans = 0;
        loop {
            plans += 1;
            let error = match self.plan_and_apply(request, plans).await {
                Ok(ephemerals) => return Ok(ephemerals),
                Err(error) => error,
            };

            let conflicts = [Code::NoNode, Code::NodeExists, Code::BadVersion];
            if plans < PLANS_MAX && conflicts.into_iter().any(|code| error.has_code(code)) {
                continue;
            }
            if !self.has_changed_something() {
                return Err(error.without_index());
            }

            let root = ZnodePath::common_ancestor(request.znodes.iter().map(|znode| &znode.path));
            let message =
                format!("the restore was interrupted, so repeat it: {}", error.into_message());
            self.fail(&ZnodePath::parse(root)?, &message);
            return Ok(Vec::new());
        }
    }

    /// Makes and applies the plan with the given `number`, which starts at 1.
    async fn plan_and_apply(
        &mut self,
        request: &RestoreRequest,
        number: usize,
    ) -> Result<Vec<DeletedZnode>, ServiceError> {
        let caller = self.caller.planned_at(&self.node.local());
        let (txns, ephemerals) = self.plan(request)?;

        let is_atomic = txns.len() == 1 && ephemerals.is_empty();
        let is_empty = txns.is_empty() && ephemerals.is_empty();
        if !request.dry_run && !is_atomic && !is_empty {
            write::begin_steps(self.node, &caller).await?;
        }

        for RestoreTxn { ops, restored, counters } in txns {
            let mut writer = if is_atomic && number == 1 {
                caller.clone()
            } else {
                caller.for_step(format!("{number} {} {}", restored.concat(), counters.concat()))
            };
            if is_atomic {
                let mut response = Undone { zxid: 0, ..self.response.clone() };
                response.restored.extend_from_slice(&restored);
                response.counters.extend_from_slice(&counters);
                writer = writer.with_response(&finish_response(response, request));
            }

            if !request.dry_run {
                let op = write::combine_ops(ops);
                let (reply, zxid) = write::submit(self.node, writer, op).await?;
                if matches!(reply, Reply::Removed { .. }) {
                    // An interrupted copy has used the key to begin its steps, so plan again.
                    return Err(ServiceError::from_code(Code::BadVersion));
                }
                self.response.zxid = zxid.0;
            }
            self.response.restored.extend(restored);
            self.response.counters.extend(counters);
        }
        Ok(ephemerals)
    }

    /// Plans `request` against this node's state, and reports what the plan leaves out. Fails
    /// unless the caller may make all of its changes.
    fn plan(
        &mut self,
        request: &RestoreRequest,
    ) -> Result<(Vec<RestoreTxn>, Vec<DeletedZnode>), ServiceError> {
        let tree = self.node.local();
        let mut plan = RestorePlan::new(&tree, &self.caller.authority, request);
        let has_conflict = plan.has_conflict();
        self.response.refused = std::mem::take(&mut plan.refused);
        if has_conflict {
            return Ok((Vec::new(), Vec::new()));
        }

        self.select_ephemerals(&tree, &mut plan.creations);
        self.select_admitted(&tree, &mut plan);
        let folders = self.select_counters(&tree, &mut plan.creations);
        plan.drop_empty_key_folders();
        plan.keep_later_restrictions(&tree, self.later_deletions);

        let Caller { session, authority, .. } = &self.caller;
        let (writes, ephemerals) = group_writes(plan, &folders);
        let txns = writes.to_txns(&tree, authority, &self.counters, request.dry_run)?;
        for txn in &txns {
            let op = Op::Multi(txn.ops.clone());
            self.node.access().permit(*session, authority, &op)?;
            self.node.access().check_policies(authority, &op)?;
        }
        Ok((txns, ephemerals))
    }

    /// Removes and reports the ephemeral znodes that cannot go back to their sessions.
    fn select_ephemerals(&mut self, tree: &Tree, znodes: &mut Vec<DeletedZnode>) {
        let rules = EphemeralRules::new(self.node, self.deletion);
        znodes.retain(|znode| {
            if let Some(reason) = rules.reason_to_skip(tree, znode) {
                self.skip(&znode.path, &reason);
            } else if let Some(reason) = reason_to_deny(tree, &self.caller, znode, self.deletion) {
                self.fail(&znode.path, &reason);
            } else {
                return true;
            }
            false
        });
    }

    /// Returns the existing folders whose counter has to be raised. Where a counter cannot be
    /// raised, removes the numbered children from `znodes`, because new ones would collide with
    /// them.
    fn select_counters(&mut self, tree: &Tree, znodes: &mut Vec<DeletedZnode>) -> Vec<ZnodePath> {
        let mut folders = Vec::new();
        let mut stuck: BTreeMap<ZnodePath, &str> = BTreeMap::new();

        if tree.has(Feature::RestoredCounters) {
            // Missing folders get their counter when they are created.
            let lagging = self.counters.find_lagging(tree, &[]);
            for path in lagging {
                let Some(folder) = tree.get(path.as_str()) else { continue };
                let authority = &self.caller.authority;

                // An ephemeral znode cannot have children, so its counter does not matter.
                if folder.ephemeral_owner().is_some() {
                    continue;
                }

                if permits(folder.acl(), authority, Perms::CREATE)
                    && tree.may(authority, path.as_str(), Right::Write)
                {
                    folders.push(path);
                } else {
                    self.skip(&path, "you may not restore its sequence counter");
                    stuck.insert(path, "you may not restore its parent's sequence counter");
                }
            }
        } else {
            // At this feature level, a counter only advances when children are created. Report the
            // folders for which the restored children are not enough.
            for path in self.counters.find_lagging(tree, znodes) {
                self.skip(&path, COUNTER_NEEDS_UPGRADE);
                stuck.insert(path, NUMBER_NEEDS_UPGRADE);
            }
        }

        znodes.retain(|znode| {
            let reason = znode.path.parent().and_then(|parent| stuck.get(&parent));
            match reason {
                Some(reason) if self.counters.has_numbered(&znode.path) => {
                    self.fail(&znode.path, reason);
                    false
                }
                _ => true,
            }
        });
        folders
    }

    async fn restore_ephemerals(&mut self, znodes: Vec<DeletedZnode>) -> Result<(), ServiceError> {
        let mut by_session: BTreeMap<SessionId, Vec<DeletedZnode>> = BTreeMap::new();
        for znode in znodes {
            by_session.entry(znode.session).or_default().push(znode);
        }

        let size = |znode: &DeletedZnode| {
            znode.path.as_str().len() + znode.data.as_ref().map_or(0, |data| data.len())
        };
        let mut error: Option<ServiceError> = None;
        for (session, znodes) in &by_session {
            for batch in split_into_batches(znodes, size) {
                if error.is_none() {
                    error = self.give_back(*session, batch).await.err();
                }

                let Some(error) = &error else { continue };
                if !self.has_changed_something() {
                    return Err(error.clone());
                }
                for znode in batch {
                    self.fail(&znode.path, &error.details().message);
                }
            }
        }
        Ok(())
    }

    fn has_changed_something(&self) -> bool {
        !self.response.restored.is_empty() || !self.response.counters.is_empty()
    }

    fn record_restored(&mut self, znodes: &[DeletedZnode], zxid: Zxid) {
        self.response.zxid = self.response.zxid.max(zxid.0);
        self.response.restored.extend(znodes.iter().map(|znode| znode.path.to_string()));
    }

    /// Reports a znode that is skipped on purpose.
    fn skip(&mut self, path: &ZnodePath, reason: &str) {
        let message = reason.to_owned();
        self.response.refused.push(NotRestored { path: path.to_string(), message, failed: false });
    }

    /// Reports a znode that should have been restored but was not.
    fn fail(&mut self, path: &ZnodePath, reason: &str) {
        let message = reason.to_owned();
        self.response.refused.push(NotRestored { path: path.to_string(), message, failed: true });
    }
}

/// Returns the ops that create the missing znodes and their missing parents, with their counters.
fn create_ops(tree: &Tree, znodes: &[DeletedZnode], counters: &Counters) -> Vec<Op> {
    let mut ops = Vec::new();
    let mut created = BTreeSet::new();
    for znode in znodes.iter().filter(|znode| is_missing(tree, znode)) {
        if tree.get(znode.path.as_str()).is_some() {
            ops.push(Op::Delete { path: znode.path.clone(), version: None });
        }

        // A policy without data did not exist before, so deleting it is enough.
        if znode.data.is_none() && policy::parse_path(znode.path.as_str()).is_some() {
            continue;
        }

        // Create the missing ancestors, from the top down.
        let ancestors = znode.path.self_and_ancestors().skip(1);
        let missing =
            ancestors.take_while(|path| tree.get(path).is_none() && !created.contains(*path));
        let mut missing: Vec<&str> = missing.collect();
        missing.reverse();
        for path in missing {
            // The folders of keys are deleted when they become empty.
            let is_key_folder = znode.path.key().is_some() || is_consul_path(path);
            let mode = if is_key_folder { CreateMode::Container } else { CreateMode::Persistent };
            created.insert(path);
            if let Ok(path) = ZnodePath::parse(path) {
                ops.push(tree.create_op(&path, None, mode));
            }
        }

        // Lift the block on the znode, if there is one.
        let is_ephemeral = !znode.session.is_none();
        let block = tree.tombstone_of(&znode.path, znode.data.as_ref(), is_ephemeral, &[]);
        if let Some(block) = block.filter(|block| created.insert(block.as_str())) {
            ops.push(Op::Delete { path: block.clone(), version: None });
        }

        created.insert(znode.path.as_str());
        ops.push(Op::Create {
            parent: znode.path.parent().unwrap_or_else(ZnodePath::root),
            name: znode.path.name().to_owned(),
            data: znode.data.clone(),
            acl: znode.acl.to_vec(),
            mode: znode.mode,
        });
    }

    // Raise the counters in the same transaction, so that no client ever gets a number from a
    // recreated folder's initial counter.
    for path in created.into_iter().filter_map(|path| ZnodePath::parse(path).ok()) {
        ops.extend(counters.raise_op(tree, &path));
    }
    ops
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::testing::{path, put, with_session};

    use super::*;

    #[test]
    fn missing_parents_are_created_once_and_what_exists_is_left_alone() {
        let (mut tree, _) = with_session();
        put(&mut tree, SessionId::NONE, "/a/there", "new");

        let lost = |target: &str| DeletedZnode {
            path: path(target),
            data: None,
            acl: [].into(),
            mode: CreateMode::Persistent,
            session: SessionId::NONE,
        };
        let all = ["/a/b/c/1", "/a/b/c/2", "/a/there"].map(lost);

        let created: Vec<String> = create_ops(&tree, &all, &Counters::default())
            .iter()
            .map(|op| match op {
                Op::Create { parent, name, .. } => format!("{parent}/{name}"),
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(created, ["/a/b", "/a/b/c", "/a/b/c/1", "/a/b/c/2"]);
    }
}
