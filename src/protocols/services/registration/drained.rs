//! Keeps providers drained after the deadline has removed their registration.
//!
//! Eureka and Nacos libraries register again as soon as they learn of the removal. The instance's
//! session therefore stays open without a znode, and the provider's heartbeats keep renewing it as
//! if nothing had happened. The drain ends with that session.
//!
//! roost's own libraries learn of a drain from their heartbeats, and do not register again. If they
//! miss it or lose their session, their run ID keeps the new registration drained.

use roost_cluster::node::{Node, find_drain, on_behalf};
use roost_core::access::Right;
use roost_core::api::Registration;
use roost_core::overrides;
use roost_core::system::{
    BY_HEARTBEAT_FIELD, DRAINS, Drain, RUN_ID_FIELD, STARTS_HEALTHY_FIELD, WARMS_UP_AGAIN_FIELD,
    read_run_id,
};
use roost_core::tree::Tree;
use roost_core::types::{Code, Op, SessionId, ZnodePath};

use super::in_session::owner_of;
use super::transaction::NewRegistration;
use crate::services::{Caller, ServiceError, write};

/// Stores the ID of the provider's run with its `registration`, so that a drain can follow it.
pub(crate) fn set_run_id(registration: &mut Registration, run_id: &str) {
    registration.more.insert(RUN_ID_FIELD.to_owned(), run_id.into());
}

/// Marks a `registration` that a heartbeat has caused, so that its drain ends at the deadline.
pub(crate) fn mark_by_heartbeat(registration: &mut Registration) {
    registration.more.insert(BY_HEARTBEAT_FIELD.to_owned(), true.into());
}

/// Marks the `registration` of a provider that needs no heartbeat to become healthy.
pub(crate) fn mark_healthy_start(registration: &mut Registration) {
    registration.more.insert(STARTS_HEALTHY_FIELD.to_owned(), true.into());
}

/// Marks the `registration` with which any other provider has become unhealthy during its drain.
pub(crate) fn mark_repeated_warm_up(registration: &mut Registration) {
    registration.more.insert(WARMS_UP_AGAIN_FIELD.to_owned(), true.into());
}

/// Returns whether the provider at `path` has had a [healthy start](mark_healthy_start). After the
/// deadline of its drain, only the drain's record knows that.
pub(crate) fn has_started_healthy(tree: &Tree, path: &ZnodePath) -> bool {
    let has_mark = |path: &ZnodePath| {
        tree.registered(path).is_some_and(|json| json[STARTS_HEALTHY_FIELD] == true)
    };
    has_mark(path) || Drain::record_path(path).is_ok_and(|record| has_mark(&record))
}

/// Returns the paths that start with `prefix` and have a drain, before or after its deadline.
pub(crate) fn drained_paths(tree: &Tree, prefix: &ZnodePath) -> Vec<ZnodePath> {
    let Some((drains, start)) = tree.get(DRAINS).zip(Drain::record_path(prefix).ok()) else {
        return Vec::new();
    };

    drains
        .children_after(start.as_str())
        .take_while(|record| record.as_str().starts_with(start.as_str()))
        .filter_map(Drain::target_path)
        .collect()
}

/// Returns the session of the provider whose registration at `path` a drain has removed.
pub(crate) fn drained_session(tree: &Tree, path: &ZnodePath) -> Option<SessionId> {
    // The caller needs no token for the session, so it must not be that of a ZooKeeper client.
    let is_dedicated = |session: &SessionId| {
        let record = tree.session(*session);
        record.is_some_and(|record| record.owner().is_none() && record.num_ephemerals() == 0)
    };
    overrides::drained_session(tree, path).filter(is_dedicated)
}

/// Returns whether the provider at `path` is drained, before or after the deadline.
pub(crate) fn is_drained(tree: &Tree, path: &ZnodePath) -> bool {
    let is_registered = |(_, drain)| overrides::is_registered(tree, path, &drain);
    find_drain(tree, path).is_some_and(is_registered) || drained_session(tree, path).is_some()
}

/// Ends the drain of the instance that `entry` replaces, unless both have the same run ID.
///
/// Eureka and Nacos libraries that send heartbeats register when they start, and when a heartbeat
/// is rejected. A drain rejects none, so this registration is taken for a restart.
pub(super) async fn end_drain_on_restart(
    node: &Node,
    caller: &Caller,
    entry: &NewRegistration,
) -> Result<(), ServiceError> {
    let tree = node.local();
    let Some((record, _)) = find_drain(&tree, &entry.path) else { return Ok(()) };

    let run_id = read_run_id(&entry.data);
    let registered = tree.get(entry.path.as_str()).and_then(|znode| read_run_id(znode.bytes()?));
    if run_id.is_some() && run_id == registered {
        return Ok(());
    }

    let mut caller = caller.for_next_request().with_reason(Some("the instance has restarted"))?;
    caller.authority.push(on_behalf());
    match write::submit(node, caller, Op::Delete { path: record, version: None }).await {
        Err(err) if !err.has_code(Code::NoNode) => Err(err),
        _ => Ok(()),
    }
}

/// Records a heartbeat for an instance that is not registered. Returns whether a drain has removed
/// it, in which case the provider must not be told to register again.
pub(crate) fn renew_drained(node: &Node, caller: &Caller, path: &ZnodePath) -> bool {
    let tree = node.local();
    let may_renew = tree.may(&caller.authority, path.as_str(), Right::Register);
    let Some(session) = drained_session(&tree, path).filter(|_| may_renew) else { return false };

    node.sessions().touch_soon(session, &caller.authority);
    true
}

/// Returns how many of the registrations of `session` are draining. Cost: O(1) while there are no
/// drains, and otherwise O(drains) or O(the session's znodes), whichever is less.
pub(crate) fn count_draining(tree: &Tree, session: SessionId) -> usize {
    let Some((drains, owner)) = tree.get(DRAINS).zip(tree.session(session)) else { return 0 };
    let is_draining = |record: &ZnodePath| {
        overrides::read_drain(tree, record).is_some_and(|(path, drain)| {
            let is_own =
                drain.session == session.to_string() || owner_of(tree, &path) == Some(session);
            is_own && overrides::is_registered(tree, &path, &drain)
        })
    };

    if drains.num_children() <= owner.num_ephemerals() {
        return drains.children().filter(|record| is_draining(record)).count();
    }
    let records = tree.ephemerals(session).filter_map(|path| Drain::record_path(path).ok());
    records.filter(is_draining).count()
}
