//! Bounds what a client may store with only the `follow` permission.
//!
//! A real consumer creates a few folders for each service, and one small entry. The folders of
//! services that have instances, or that a grant names, are limited in number. All other names are
//! the client's choice. Such *speculative* znodes may only use the first half of a quota and of the
//! state, so that the providers keep the rest.

use roost_core::access::Right;
use roost_core::identity::is_super;
use roost_core::limits::{CONSUMER_ENTRIES_BYTES_MAX, CONSUMER_ENTRY_BYTES_MAX};
use roost_core::tree::Tree;
use roost_core::types::{AclId, Error, Op, SessionId, Txn, ZnodePath};

use super::space::StateLimit;
use crate::node::access::permit::missing_permission;

/// The least that an entry counts as, in bytes.
const ENTRY_BYTES_MIN: usize = 1 << 10;
/// The least that a znode adds to the state, in bytes.
const ZNODE_GROWTH_MIN: u64 = 512;

/// A znode that only a consumer's permission lets the client write.
pub(super) struct ConsumerWrite {
    path: ZnodePath,
    data_bytes: usize,
    is_entry: bool,
}

/// Returns the parts of an admitted `request` that rely on `follow` alone.
pub(super) fn find_writes(tree: &Tree, request: &Txn) -> Vec<ConsumerWrite> {
    let authority = &request.authority;
    if !tree.access().are_logins_required() || is_super(authority) {
        return Vec::new();
    }

    let writes = request.op.parts().iter().filter_map(|op| {
        let (path, data) = match op {
            Op::Create { parent, name, data, mode, .. } => {
                let number = if mode.is_sequential() { "9999999999" } else { "" };
                let path = parent.child(&format!("{name}{number}")).ok();
                // The client has to learn that a znode exists already, even if space is short.
                (path.filter(|path| tree.get(path.as_str()).is_none())?, data)
            }
            Op::SetData { path, data, .. } | Op::SetOwn { path, data } => (path.clone(), data),
            _ => return None,
        };

        // Rule out most writes before evaluating the grants a second time.
        let is_entry = tree.ephemeral_right(path.as_str()) == Right::Follow;
        if !is_entry && !tree.is_service_folder(&path) {
            return None;
        }
        missing_permission(tree, authority, op, false)?;
        Some(ConsumerWrite { path, data_bytes: data.as_deref().map_or(0, <[u8]>::len), is_entry })
    });
    writes.collect()
}

/// Checks that there is space for the `writes` of `request`, which add `growth` bytes to the state.
/// Returns how much this node's pending writes may add, because they may need the same space.
pub(super) fn check_writes(
    tree: &Tree,
    limit: &StateLimit,
    request: &Txn,
    writes: &[ConsumerWrite],
    growth: u64,
) -> Result<u64, Error> {
    let mut pending_growth_max = u64::MAX;

    for write in writes {
        let folder = if write.is_entry {
            check_entry(tree, request.session, write, writes)?;
            write.path.parent().expect("an entry is in a list")
        } else {
            write.path.clone()
        };
        if growth == 0
            || is_beside_instances(tree, &folder)
            || !has_chosen_name(tree, &request.authority, &folder)
        {
            continue;
        }

        let in_state = (limit.bytes_max / 2).checked_sub(tree.state_bytes() + growth);
        // An entry under a hard quota needs a quota of its own list, which bounds it.
        let in_quotas =
            if write.is_entry { Some(u64::MAX) } else { left_in_quotas(tree, &folder, writes) };
        let Some((in_state, in_quotas)) = in_state.zip(in_quotas) else {
            return Err(Error::NoSpace(format!(
                "{folder} belongs to no service with instances, and half of its quota or of the \
                 cluster's space is in use: start a provider first, or grant `register`"
            )));
        };
        pending_growth_max = pending_growth_max.min(in_state.min(in_quotas) / limit.members);
    }
    Ok(pending_growth_max)
}

/// Checks the size of `entry`, and of all that its session would have in the same list.
fn check_entry(
    tree: &Tree,
    session: SessionId,
    entry: &ConsumerWrite,
    writes: &[ConsumerWrite],
) -> Result<(), Error> {
    let size = |path: &ZnodePath, data_bytes| ENTRY_BYTES_MIN.max(path.as_str().len() + data_bytes);
    let is_in_list = |path: &ZnodePath| path.parent_str() == entry.path.parent_str();

    let stored = tree.ephemerals(session).filter(|path| is_in_list(path) && **path != entry.path);
    let stored = stored.filter_map(|path| Some(size(path, tree.get(path.as_str())?.data_len())));
    let written = writes.iter().filter(|write| is_in_list(&write.path));
    let total: usize = stored.chain(written.map(|write| size(&write.path, write.data_bytes))).sum();

    if size(&entry.path, entry.data_bytes) > CONSUMER_ENTRY_BYTES_MAX
        || total > CONSUMER_ENTRIES_BYTES_MAX
    {
        return Err(Error::NoSpace(format!(
            "with only `follow`, a consumer's entry may take {CONSUMER_ENTRY_BYTES_MAX} bytes, and \
             all entries of its session in one list {CONSUMER_ENTRIES_BYTES_MAX}: store less, or \
             grant `register`"
        )));
    }
    Ok(())
}

/// Returns whether `folder` is a list next to, or among, the instances of its service.
fn is_beside_instances(tree: &Tree, folder: &ZnodePath) -> bool {
    let layouts = tree.layouts();
    let Some(list) = layouts.list_at(folder.as_str()) else { return false };

    tree.services().lists(list.namespace, &list.service).iter().any(|other| {
        other.self_and_ancestors().take(2).any(|path| Some(path) == folder.parent_str())
            && layouts.list_at(other.as_str()).is_some_and(|it| it.category.is_instances())
            && tree.services().list(other.as_str()).is_some_and(|it| it.entries > 0)
    })
}

/// Returns whether the client could have given `folder`, or one of its parents, any other name.
fn has_chosen_name(tree: &Tree, authority: &[AclId], folder: &ZnodePath) -> bool {
    // No grant can name a znode that ends in `*`, so only a wildcard covers it.
    let renamed = folder.self_and_ancestors().map(|path| ZnodePath::parse(&format!("{path}*")));
    renamed.flatten().any(|other| {
        tree.is_service_folder(&other)
            && tree.access().may_traverse(authority, other.as_str(), Right::Follow)
    })
}

/// Returns how much the state may grow after `writes` without filling more than half of a hard
/// quota above `folder`, or `None` if they already do.
fn left_in_quotas(tree: &Tree, folder: &ZnodePath, writes: &[ConsumerWrite]) -> Option<u64> {
    let mut left = u64::MAX;

    for root in folder.self_and_ancestors().flat_map(ZnodePath::parse) {
        let Some(quota) = tree.quota(&root) else { continue };

        if let Some(max) = quota.limits.znodes_hard {
            let znodes = (max / 2).checked_sub(quota.znodes + writes.len() as u64)?;
            left = left.min(znodes.saturating_mul(ZNODE_GROWTH_MIN));
        }
        if let Some(max) = quota.limits.bytes_hard {
            let bytes: usize = writes.iter().map(|write| write.data_bytes).sum();
            if bytes > 0 {
                left = left.min((max / 2).checked_sub(quota.bytes + bytes as u64)?);
            }
        }
    }
    Some(left)
}
