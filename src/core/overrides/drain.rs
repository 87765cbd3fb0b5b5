//! Reads drain records, and finds those that are no longer needed.

use super::config_center::drain_rules;
use super::configurators::is_same_provider;
use super::effects::{InstanceLocation, locate_instance};
use crate::limits::ABSENT_RUN_MS_MAX;
use crate::system::{DRAINS, Drain};
use crate::tree::{Lifetime, Tree};
use crate::types::{CreateMode, Op, SessionId, ZnodePath};

/// Returns whether the instance of a drain that started at `path` is still registered.
pub fn is_registered(tree: &Tree, path: &ZnodePath, drain: &Drain) -> bool {
    matches!(locate_instance(tree, path, drain), InstanceLocation::At(..))
}

/// Returns the target and the contents of a drain record.
pub fn read_drain(tree: &Tree, record: &ZnodePath) -> Option<(ZnodePath, Drain)> {
    Some((Drain::target_path(record)?, Drain::read(tree.get(record.as_str())?.data()?)?))
}

/// Returns the session of the process that was registered at `path`, if a drain has removed that
/// registration and the process may still be running.
pub fn drained_session(tree: &Tree, path: &ZnodePath) -> Option<SessionId> {
    if tree.get(path.as_str()).is_some() {
        return None;
    }

    let record = tree.get(Drain::record_path(path).ok()?.as_str())?;
    let drain = Drain::read(record.bytes().filter(|data| Drain::is_lasting(data))?)?;
    drain.session.parse().ok().filter(|session| tree.session(*session).is_some())
}

/// Returns the record and the target of each drain that has removed an interface of the Dubbo
/// application at `path`. Their rules select providers by address, so they also keep traffic away
/// from the application. Cost: O(drains).
pub fn leftover_interface_drains(tree: &Tree, path: &ZnodePath) -> Vec<(ZnodePath, ZnodePath)> {
    let interfaces = drain_rules(tree, path).interfaces;
    let is_interface_provider = |path: &ZnodePath| {
        let interface = path.parent().and_then(|list| list.parent());
        interface.is_some_and(|interface| interfaces.contains(&interface))
    };
    if interfaces.is_empty() || is_interface_provider(path) {
        return Vec::new();
    }

    let data = tree.get(path.as_str()).and_then(|znode| znode.bytes());
    let own_addresses = tree.layouts().read_claim(path.as_str(), data).addresses;
    let has_own_address = |target: &ZnodePath| {
        let addresses = tree.layouts().read_claim(target.as_str(), None).addresses;
        addresses.iter().any(|address| own_addresses.contains(address))
    };

    let leftover = |record: &ZnodePath| {
        let (target, drain) = read_drain(tree, record)?;
        let is_leftover = drain.is_overdue
            && is_interface_provider(&target)
            && has_own_address(&target)
            && !is_registered(tree, &target, &drain);
        is_leftover.then(|| (record.clone(), target))
    };
    tree.get(DRAINS).into_iter().flat_map(|parent| parent.children()).filter_map(leftover).collect()
}

/// Returns whether the Dubbo provider that was drained at `path` has been restarted.
///
/// After a crash, the old session lingers while the new process registers a different URL. Rules
/// select providers by address, so the drain's rule would disable the new process too.
pub(super) fn has_successor(tree: &Tree, path: &ZnodePath, drain: &Drain) -> bool {
    let Ok(session) = drain.session.parse::<SessionId>() else { return false };
    let Some((without_query, _)) = path.as_str().split_once("%3F") else { return false };
    let Some(list) = path.parent_str().and_then(|list| tree.get(list)) else { return false };

    let is_newer = |other: &ZnodePath| {
        tree.get(other.as_str()).is_some_and(|znode| {
            znode.stat().czxid.0 > drain.czxid && znode.ephemeral_owner() != Some(session)
        })
    };
    list.children_after(without_query)
        .take_while(|other| other.as_str().starts_with(without_query))
        .any(|other| is_newer(other) && is_same_provider(path, other))
}

/// Yields the ops that delete overdue drains that are no longer needed, or give them a TTL.
pub(super) fn cleanup_ops(tree: &Tree) -> impl Iterator<Item = Op> {
    let records = tree.get(DRAINS).into_iter().flat_map(|parent| parent.children());
    records.filter_map(|record| cleanup_op(tree, record))
}

fn cleanup_op(tree: &Tree, record: &ZnodePath) -> Option<Op> {
    let znode = tree.get(record.as_str())?;
    let (target, drain) = read_drain(tree, record).filter(|(_, drain)| drain.is_overdue)?;
    let is_persistent = znode.lifetime() == Lifetime::Persistent;
    let has_session = drain.session.parse().is_ok_and(|session| tree.session(session).is_some());
    let has_registration = is_registered(tree, &target, &drain);

    // Matching on the zxid ensures that this cannot delete a drain that starts in the meantime.
    let delete = Op::Deregister { candidates: vec![(record.clone(), znode.stat().czxid)] };

    if tree.drained_run(&target).is_none() {
        let is_lasting = target.key().is_some() || znode.bytes().is_some_and(Drain::is_lasting);
        let is_needed = if is_lasting { has_session } else { has_registration };
        return (is_persistent && !is_needed).then_some(delete);
    }

    // Another run has taken the place of the drained one.
    if !has_registration && tree.get(target.as_str()).is_some() {
        return Some(delete);
    }

    // A run without a session may have exited, or may merely be paused or unhealthy. Its record has
    // a TTL for as long as that is unknown.
    let mode = match (has_session || has_registration, is_persistent) {
        (true, false) => CreateMode::Persistent,
        (false, true) => CreateMode::Ttl(ABSENT_RUN_MS_MAX),
        _ => return None,
    };
    let unless_cancelled = Op::Check { path: record.clone(), version: None };
    let create = tree.create_op(record, znode.data().cloned(), mode);
    Some(Op::Multi(vec![unless_cancelled, delete, create]))
}
