//! Restores deleted znodes and replaced policies, from the node's journal or from a client's
//! backup.
//!
//! A restore must not weaken a lock: `counters` prevents sequence numbers from being reused, and
//! `ephemerals` decides which ephemeral znodes may be restored. Everything that is not restored is
//! reported. `overwrites` reverts changes to values that still exist.

mod counters;
mod ephemerals;
mod overwrites;

use std::collections::{BTreeMap, BTreeSet};

use roost_cluster::node::{Consistency, DeletedZnode, Deletion, Node};
use roost_core::access::Right;
use roost_core::api::{NotRestored, Undone};
use roost_core::limits::{RESTORED_AT_ONCE_MAX, RESTORED_BYTES_MAX};
use roost_core::policy;
use roost_core::tree::{Tree, permits};
use roost_core::types::{CreateMode, Feature, Op, Perms, SessionId, ZnodePath, Zxid};

use crate::services::{Caller, ServiceError, write};
use counters::Counters;
pub(crate) use ephemerals::deleted_znode_role;
use ephemerals::{EphemeralRules, reason_to_deny};
pub(crate) use overwrites::{Overwrites, may_read_edit};

const COUNTER_NEEDS_UPGRADE: &str = "its sequence counter cannot be restored until every member runs roost 0.6.0 or later, so \
     sequence numbers will be reused";
const NUMBER_NEEDS_UPGRADE: &str =
    "its sequence number would be reused: retry once every member runs roost 0.6.0 or later";

/// What to restore.
pub(crate) struct RestoreRequest {
    pub(crate) znodes: Vec<DeletedZnode>,
    /// The former sequence counter of each folder.
    pub(crate) counters: BTreeMap<ZnodePath, u32>,
    /// The deletion that removed the znodes, or `None` if they come from a backup.
    pub(crate) deletion: Option<Deletion>,
    pub(crate) dry_run: bool,
}

impl RestoreRequest {
    /// Returns the ops that restore the znodes that belong to no session, for a simulation.
    pub(crate) fn into_persistent_ops(self, tree: &Tree) -> Vec<Op> {
        let mut znodes = self.znodes;
        znodes.retain(|znode| znode.session.is_none());
        znodes.sort_by(|a, b| a.path.cmp(&b.path));
        create_ops(tree, &znodes, &Counters::new(self.counters, &znodes, &[]))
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
    let rules = EphemeralRules::new(node, Some(deletion));
    let known = deletion.counters().map(|(path, next)| (path.clone(), next)).collect();
    let lagging = Counters::new(known, &[], &[]).find_lagging(tree, &[]);

    let is_restorable = |znode: &DeletedZnode| {
        if is_missing(tree, znode) {
            rules.reason_to_skip(tree, znode).is_none()
        } else {
            tree.has(Feature::RestoredCounters) && lagging.binary_search(&znode.path).is_ok()
        }
    };
    znodes.iter().filter(|znode| is_restorable(znode)).count()
}

/// Creates the znodes that do not exist, parents first, restores former policies, and raises
/// sequence counters. Blocks that the undone deletion created are lifted. The operation is
/// idempotent.
///
/// # Errors
///
/// Fails only if nothing was changed. Later errors are reported for each znode.
pub(crate) async fn restore(
    node: &Node,
    caller: &Caller,
    request: RestoreRequest,
) -> Result<Undone, ServiceError> {
    let RestoreRequest { mut znodes, counters, deletion, dry_run } = request;
    let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;

    // Sorting by path puts parents before their children.
    znodes.sort_by(|a, b| a.path.cmp(&b.path));
    znodes.dedup_by(|a, b| a.path == b.path);

    let (history, _) = node.monitoring().deletions();
    let mut restorer = Restorer {
        node,
        caller: caller.for_next_request(),
        deletion: deletion.as_ref(),
        counters: Counters::new(counters, &znodes, &history),
        response: Undone {
            restored: Vec::new(),
            refused: Vec::new(),
            counters: Vec::new(),
            dry_run,
            zxid: tree.zxid().0,
        },
    };

    let mut znodes = restorer.select_znodes(&tree, znodes);
    let folders = restorer.select_counters(&tree, &mut znodes);
    if dry_run {
        restorer.record_restored(&znodes, tree.zxid());
        restorer.response.counters = folders.iter().map(ZnodePath::to_string).collect();
    } else {
        restorer.raise_counters(&folders).await?;
        restorer.create_all(znodes).await?;
    }

    restorer.response.restored.sort();
    Ok(restorer.response)
}

/// One restore in progress.
struct Restorer<'a> {
    node: &'a Node,
    caller: Caller,
    deletion: Option<&'a Deletion>,
    counters: Counters,
    response: Undone,
}

impl Restorer<'_> {
    /// Returns the znodes to create. The others are reported, unless they are already in their
    /// former state.
    fn select_znodes(&mut self, tree: &Tree, znodes: Vec<DeletedZnode>) -> Vec<DeletedZnode> {
        let rules = EphemeralRules::new(self.node, self.deletion);

        let mut selected = Vec::new();
        for znode in znodes {
            // A policy is replaced only by its predecessor, never by what a client sends.
            let may_replace =
                self.deletion.is_some() && policy::parse_path(znode.path.as_str()).is_some();
            if let Some(current) = tree.get(znode.path.as_str()).filter(|_| !may_replace) {
                // Only compare for an undo. Comparing with data from a client would let it guess
                // data that it may not read.
                let former = znode.data.as_deref().unwrap_or_default();
                if self.deletion.is_some() && current.bytes().unwrap_or_default() != former {
                    self.skip(
                        &znode.path,
                        "it has been recreated with different data, which was kept",
                    );
                }
                continue;
            }
            if !is_missing(tree, &znode) {
                continue;
            }

            if let Some(reason) = rules.reason_to_skip(tree, &znode) {
                self.skip(&znode.path, &reason);
            } else if let Some(reason) = reason_to_deny(tree, &self.caller, &znode, self.deletion) {
                self.fail(&znode.path, &reason);
            } else {
                selected.push(znode);
            }
        }
        selected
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

    async fn raise_counters(&mut self, folders: &[ZnodePath]) -> Result<(), ServiceError> {
        for batch in folders.chunks(RESTORED_AT_ONCE_MAX) {
            let plan = |tree: &Tree| {
                let existing = batch.iter().filter(|path| tree.get(path.as_str()).is_some());
                Ok(existing.filter_map(|path| self.counters.raise_op(tree, path)).collect())
            };

            self.response.zxid = write::change(self.node, &self.caller, plan).await?.0;
            self.response.counters.extend(batch.iter().map(ZnodePath::to_string));
        }
        Ok(())
    }

    async fn create_all(&mut self, znodes: Vec<DeletedZnode>) -> Result<(), ServiceError> {
        // Znodes without a session sort first, which matters because ephemeral znodes can be their
        // children.
        let mut by_session: BTreeMap<SessionId, Vec<DeletedZnode>> = BTreeMap::new();
        for znode in znodes {
            by_session.entry(znode.session).or_default().push(znode);
        }

        let mut error: Option<ServiceError> = None;
        for (session, znodes) in &by_session {
            for batch in split_into_batches(znodes) {
                if error.is_none() {
                    let result = match *session {
                        SessionId::NONE => self.create(batch).await,
                        session => self.give_back(session, batch).await,
                    };
                    error = result.err();
                }

                let Some(error) = &error else { continue };
                if self.response.restored.is_empty() && self.response.counters.is_empty() {
                    return Err(error.clone());
                }
                for znode in batch {
                    self.fail(&znode.path, &error.details().message);
                }
            }
        }
        Ok(())
    }

    /// Creates znodes that belong to no session.
    async fn create(&mut self, znodes: &[DeletedZnode]) -> Result<(), ServiceError> {
        let plan = |tree: &Tree| Ok(create_ops(tree, znodes, &self.counters));
        let zxid = write::change(self.node, &self.caller, plan).await?;

        self.record_restored(znodes, zxid);
        Ok(())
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

/// Splits znodes into batches that each fit into one transaction.
fn split_into_batches(znodes: &[DeletedZnode]) -> Vec<&[DeletedZnode]> {
    let mut batches = Vec::new();
    let mut start = 0;
    let mut batch_bytes = 0;

    for (index, znode) in znodes.iter().enumerate() {
        let bytes = znode.path.as_str().len() + znode.data.as_ref().map_or(0, |data| data.len());
        let is_full =
            index - start == RESTORED_AT_ONCE_MAX || batch_bytes + bytes > RESTORED_BYTES_MAX;
        if is_full && index > start {
            batches.push(&znodes[start..index]);
            start = index;
            batch_bytes = 0;
        }
        batch_bytes += bytes;
    }

    if start < znodes.len() {
        batches.push(&znodes[start..]);
    }
    batches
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
        // etcd key directories are deleted when they become empty.
        let is_key = znode.path.key().is_some();
        let mode = if is_key { CreateMode::Container } else { CreateMode::Persistent };
        for path in missing {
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
