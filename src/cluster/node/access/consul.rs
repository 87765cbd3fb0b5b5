//! The permissions that operations on Consul's keys and sessions require.

use roost_core::access::Right;
use roost_core::tree::Tree;
use roost_core::types::{AclId, CONSUL_SESSIONS, ConsulOperation, Op, ZnodePath};

/// Returns the path and the permission that `op` requires but the client lacks, if `op` is about
/// Consul's keys or sessions.
///
/// For a prefix, the client only needs the permission somewhere in its folder. The tree checks each
/// key, because only it knows which keys exist when the operation runs.
pub(super) fn missing_consul_permission(
    root: &Tree,
    authority: &[AclId],
    op: &Op,
) -> Option<(String, Right)> {
    let access = root.access();
    match op {
        Op::OpenConsulSession { id, .. } | Op::OpenTiedConsulSession { id, .. } => {
            let is_met = access.may(authority, &format!("{CONSUL_SESSIONS}/{id}"), Right::Register);
            (!is_met).then(|| (CONSUL_SESSIONS.to_owned(), Right::Register))
        }
        Op::ConsulKeys(operations) => {
            operations.iter().find_map(|ConsulOperation { key, verb }| {
                let right = if verb.is_write() { Right::Write } else { Right::Read };

                // A key that is too long cannot exist, and the tree rejects it.
                if verb.takes_prefix() {
                    let folder = ZnodePath::consul_folder(key).ok()?.to_string();
                    (!access.may_traverse(authority, &folder, right)).then_some((folder, right))
                } else {
                    let path = ZnodePath::from_consul_key(key).ok()?.to_string();
                    (!access.may(authority, &path, right)).then_some((path, right))
                }
            })
        }
        _ => None,
    }
}

/// Returns the values that `operations` write, as znode ops that admission policies can judge.
pub(super) fn consul_writes(operations: &[ConsulOperation]) -> impl Iterator<Item = Op> {
    operations.iter().filter_map(|ConsulOperation { key, verb }| {
        let data = Some(verb.value()?.clone());
        Some(Op::SetData { path: ZnodePath::from_consul_key(key).ok()?, data, version: None })
    })
}
