//! The cases in which creating a znode has to know about the service registry.

use roost_core::access::Right;
use roost_core::tree::{Tree, permits};
use roost_core::types::{AclId, Code, CreateMode, Op, Perms, ZnodePath};

use crate::http::ServiceError;

/// Names the block in the error of a `create` that `roost deregister --block` has prevented. The
/// tree reports that with the same code as a denial by an ACL.
pub(super) fn explain_block(
    tree: &Tree,
    authority: &[AclId],
    create: &Op,
    err: ServiceError,
) -> ServiceError {
    let Op::Create { parent, name, data, mode, .. } = create else { return err };
    let Ok(path) = parent.child(name) else { return err };

    // A client that would be rejected anyway must not learn which addresses are blocked.
    let is_otherwise_allowed = || {
        let folder = parent.self_and_ancestors().find_map(|ancestor| tree.get(ancestor));
        folder.is_some_and(|folder| permits(folder.acl(), authority, Perms::CREATE))
            && tree.may(authority, path.as_str(), Right::for_ephemeral(path.as_str()))
    };

    if err.has_code(Code::NoAuth)
        && is_otherwise_allowed()
        && let Some(block) = tree.tombstone_of(&path, data.as_ref(), mode.is_ephemeral(), authority)
        && tree.acls_permit_since(block, tree.zxid(), authority)
    {
        return err.with_message_for(Code::NoAuth, || {
            format!("{path} is blocked: wait for the block {block} to expire, or delete it")
        });
    }
    err
}

/// Returns the ops that create the missing ancestors up to `parent`, followed by `create`.
pub(super) fn with_parents(tree: &Tree, parent: &ZnodePath, create: &Op) -> Vec<Op> {
    // The copy of a Kubernetes endpoint is created like any other registration: it inherits the ACL
    // of a private namespace, and its folders can be removed once the service is abandoned.
    if let Op::Create { name, data, acl, mode: CreateMode::Persistent, .. } = create
        && acl.is_empty()
        && let Ok(path) = parent.child(name)
        && tree.layouts().is_endpoint_copy(path.as_str(), data.as_deref())
    {
        let mut ops = tree.create_missing_list_ops([parent]);
        ops.push(tree.create_op(&path, data.clone(), CreateMode::Persistent));
        return ops;
    }

    let mut ops = tree.create_missing_ops([parent]);
    ops.push(create.clone());
    ops
}
