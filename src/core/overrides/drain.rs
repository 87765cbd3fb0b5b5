//! Reads drain records, and finds those that are no longer needed.

use super::effects::{InstanceLocation, locate_instance};
use crate::system::{DRAINS, Drain};
use crate::tree::{Lifetime, Tree};
use crate::types::{Op, ZnodePath};

/// Returns whether the instance of a drain that started at `path` is still registered.
pub fn is_registered(tree: &Tree, path: &ZnodePath, drain: &Drain) -> bool {
    matches!(locate_instance(tree, path, drain), InstanceLocation::At(..))
}

/// Returns the target and the contents of a drain record.
pub fn read_drain(tree: &Tree, record: &ZnodePath) -> Option<(ZnodePath, Drain)> {
    Some((Drain::target_path(record)?, Drain::read(tree.get(record.as_str())?.data()?)?))
}

/// Yields the ops that delete overdue drains that are no longer needed. Their records have no TTL.
pub(super) fn cleanup_ops(tree: &Tree) -> impl Iterator<Item = Op> {
    let records = tree.get(DRAINS).into_iter().flat_map(|parent| parent.children());

    records.filter_map(|record| {
        let znode =
            tree.get(record.as_str()).filter(|znode| znode.lifetime() == Lifetime::Persistent)?;
        let (target, drain) = read_drain(tree, record).filter(|(_, drain)| drain.is_overdue)?;

        let is_needed = if target.key().is_some() {
            drain.session.parse().is_ok_and(|lease| tree.session(lease).is_some())
        } else {
            is_registered(tree, &target, &drain)
        };

        if is_needed {
            return None;
        }

        // Matching on the zxid ensures that this cannot delete a drain that starts in the meantime.
        Some(Op::Deregister { candidates: vec![(record.clone(), znode.stat().czxid)] })
    })
}
