//! The znodes under a persistent instance, which a deregistration has to delete first.

use std::collections::BTreeMap;

use roost_core::access::Right;
use roost_core::identity::permits;
use roost_core::limits::DEREGISTER_ZNODES_MAX;
use roost_core::tree::Tree;
use roost_core::types::{AclId, Op, Perms, ZnodePath, Zxid};

/// Returns why a client with `authority` cannot delete the znodes under the registration at
/// `path`, or `None` if it can or there are none.
pub(super) fn find_obstacle(
    tree: &Tree,
    authority: &[AclId],
    path: &ZnodePath,
) -> Option<&'static str> {
    let registration = tree.get(path.as_str()).filter(|znode| znode.num_children() > 0)?;
    if !tree.is_instance(path, registration) {
        return Some("it has children, and may be a folder instead of an instance");
    }

    for (index, (descendant, znode)) in tree.descendants(path.as_str()).enumerate() {
        // The permission to register does not extend to other data.
        let parent = descendant.parent_str().and_then(|parent| tree.get(parent));
        let may_delete = parent
            .is_some_and(|parent| permits(parent.acl(), authority, Perms::DELETE))
            && tree.may(authority, descendant.as_str(), Right::Write);

        if !may_delete {
            return Some("you may not delete the znodes under it");
        }
        if znode.ephemeral_owner().is_some() {
            return Some("an ephemeral znode under it may be a lock");
        }
        if index == DEREGISTER_ZNODES_MAX {
            return Some("there are too many znodes under it");
        }
    }
    None
}

/// Returns the ops that delete the znodes under those `candidates` that have no
/// [obstacle](find_obstacle). The ops skip any znode that is recreated in the meantime.
pub(super) fn deletion_ops(
    tree: &Tree,
    authority: &[AclId],
    candidates: &[(ZnodePath, Zxid)],
) -> Vec<Op> {
    let removable =
        candidates.iter().filter(|(path, _)| find_obstacle(tree, authority, path).is_none());

    let mut by_depth: BTreeMap<usize, Vec<_>> = BTreeMap::new();
    for (path, znode) in removable.flat_map(|(path, _)| tree.descendants(path.as_str())) {
        let depth = path.as_str().matches('/').count();
        by_depth.entry(depth).or_default().push((path.clone(), znode.stat().czxid));
    }

    // One op deletes only leaves, so start with the deepest znodes.
    by_depth.into_values().rev().map(|candidates| Op::Deregister { candidates }).collect()
}
