//! Gives overwritten values their previous contents back.
//!
//! The values that one transaction overwrote are reverted together or not at all, because they may
//! depend on each other, as the content and the format of a Nacos entry do. A newer value is never
//! lost: if one of them has changed again, nothing is reverted.

use std::collections::BTreeMap;

use roost_cluster::node::{Consistency, Edit, Node};
use roost_core::access::Right;
use roost_core::api::{NotRestored, Undone};
use roost_core::identity::permits;
use roost_core::policy::{self, Reach};
use roost_core::tree::Tree;
use roost_core::types::{AclId, Code, EventKind, Op, Perms, ZnodePath, Zxid};

use crate::services::discovery::view::may_subscribe_to_list;
use crate::services::{Caller, ServiceError, write};

/// The name of the child in which a Nacos entry or a Consul key stores its attributes.
const DETAILS: &str = "details";

/// Returns whether a client may see an edit and its values.
///
/// Both the znode's ACL at the time and its current one must allow that, so that restricting an ACL
/// also hides the earlier values.
pub(crate) fn may_read_edit(tree: &Tree, authority: &[AclId], edit: &Edit) -> bool {
    let path = edit.path.as_str();
    let list =
        edit.path.parent().filter(|parent| tree.layouts().list_at(parent.as_str()).is_some());

    tree.may(authority, path, Right::Read)
        && permits(&edit.acl, authority, Perms::READ)
        && tree.get(path).is_none_or(|znode| permits(znode.acl(), authority, Perms::READ))
        && policy::may_subscribe(tree.policies(), path, Reach::Znode, authority)
        && list.is_none_or(|list| may_subscribe_to_list(tree, authority, &list))
}

/// The values that one transaction created or overwrote.
pub(crate) struct Overwrites {
    /// The first and the last edit of each znode.
    edits: BTreeMap<ZnodePath, (Edit, Edit)>,
}

impl Overwrites {
    /// Looks up the transaction `zxid`. Returns `None` if this node remembers no value that it
    /// wrote and that the caller may read.
    pub(crate) fn find(node: &Node, caller: &Caller, zxid: u64) -> Option<Overwrites> {
        let is_wanted = |edit: &Edit| {
            edit.zxid == zxid && edit.kind != EventKind::Deleted && !is_consul_details(&edit.path)
        };
        let (newest_first, _) = node.monitoring().find_edits(is_wanted, usize::MAX);

        let tree = node.local();
        let mut edits: BTreeMap<ZnodePath, (Edit, Edit)> = BTreeMap::new();
        for edit in newest_first {
            if may_read_edit(&tree, &caller.authority, &edit) {
                let known = edits.entry(edit.path.clone());
                let (first, _) = known.or_insert_with(|| (edit.clone(), edit.clone()));
                *first = edit;
            }
        }
        (!edits.is_empty()).then_some(Overwrites { edits })
    }

    /// Returns whether the transaction only created znodes, so that there is nothing to revert.
    pub(crate) fn are_all_new(&self) -> bool {
        self.edits.values().all(|(first, _)| first.kind == EventKind::Created)
    }

    /// Writes the previous values back. The operation is idempotent, and needs the same permissions
    /// as any other write to these znodes.
    pub(crate) async fn revert(
        &self,
        node: &Node,
        caller: &Caller,
        dry_run: bool,
    ) -> Result<Undone, ServiceError> {
        let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
        let mut response = Undone {
            restored: Vec::new(),
            refused: self.created_znodes(),
            counters: Vec::new(),
            dry_run,
            zxid: tree.zxid().0,
        };

        let ops = match self.plan(&tree) {
            Ok(ops) => ops,
            Err(conflict) => {
                response.refused.push(conflict);
                return Ok(response);
            }
        };
        for op in &ops {
            node.access().permit(caller.session, &caller.authority, op)?;
            if let Op::SetData { path, .. } = op {
                response.restored.push(path.to_string());
            }
        }

        if !dry_run && !ops.is_empty() {
            // Plan from the latest state, in case another client has written in the meantime.
            let plan = |tree: &Tree| {
                self.plan(tree).map_err(|NotRestored { path, message, .. }| {
                    ServiceError::with_message(Code::BadVersion, format!("{path}: {message}"))
                })
            };
            response.zxid = write::change(node, &caller.for_next_request(), plan).await?.0;
        }
        Ok(response)
    }

    /// Reports the znodes that the transaction created. Undo never deletes values, so they stay.
    fn created_znodes(&self) -> Vec<NotRestored> {
        let is_creation = |(first, _): &&(Edit, Edit)| {
            first.kind == EventKind::Created && first.path.name() != DETAILS
        };
        let only_created = self.are_all_new();

        let report = |(first, _): &(Edit, Edit)| NotRestored {
            path: first.path.to_string(),
            message: "this change created it, so it has no previous value: delete it instead"
                .to_owned(),
            failed: only_created,
        };
        self.edits.values().filter(is_creation).map(report).collect()
    }

    /// Returns the ops that revert the values, or the first znode that prevents it.
    pub(crate) fn plan(&self, tree: &Tree) -> Result<Vec<Op>, NotRestored> {
        let mut ops = Vec::new();
        for (path, (first, last)) in &self.edits {
            if first.kind == EventKind::Created {
                ops.extend(self.remove_new_attributes(tree, last));
                continue;
            }

            let conflict = |message: &str| NotRestored {
                path: path.to_string(),
                message: message.to_owned(),
                failed: true,
            };
            let Some(znode) = tree.get(path.as_str()) else {
                return Err(conflict("it has been deleted since: undo that deletion first"));
            };
            if !first.has_previous {
                return Err(conflict("this node has no record of its previous value"));
            }
            if znode.data() == first.previous.as_ref() {
                continue;
            }
            if znode.data() != last.data.as_ref() {
                return Err(conflict("it has been changed again since: undo that change first"));
            }
            if znode.ephemeral_owner().is_some() || is_held_lock(tree, path) {
                return Err(conflict(
                    "a session holds it now, so only that client should change it",
                ));
            }

            let version = Some(znode.stat().version);
            ops.push(Op::SetData { path: path.clone(), data: first.previous.clone(), version });
        }
        Ok(ops)
    }

    /// If the transaction gave an existing Nacos entry its first attributes, returns the op that
    /// deletes them. A format or an encryption key would not match the previous content.
    fn remove_new_attributes(&self, tree: &Tree, created: &Edit) -> Option<Op> {
        let (entry, _) = self.edits.get(&created.path.parent()?)?;
        let znode = tree.get(created.path.as_str())?;

        let is_attributes = created.path.name() == DETAILS && entry.kind != EventKind::Created;
        let delete = Op::Delete { path: created.path.clone(), version: Some(znode.stat().version) };
        (is_attributes && znode.data() == created.data.as_ref()).then_some(delete)
    }
}

/// Returns whether `path` holds the flags and the lock index of a Consul key. They are never
/// reverted, because clients rely on the lock index to only ever increase.
fn is_consul_details(path: &ZnodePath) -> bool {
    path.name() == DETAILS && path.parent().is_some_and(|key| key.consul_key().is_some())
}

/// Returns whether `path` is a Consul key that a session has acquired. Its value usually names the
/// holder, so an older value would send clients to a former leader.
fn is_held_lock(tree: &Tree, path: &ZnodePath) -> bool {
    path.consul_key().is_some() && tree.get(&format!("{path}/held")).is_some()
}
