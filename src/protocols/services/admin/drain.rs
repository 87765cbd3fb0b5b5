//! Drains instances: they stop receiving new traffic, their consumers are notified, and then they
//! are removed.
//!
//! This module also warns when a drain leaves a service without traffic, and cancels drains before
//! their deadline.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;

use roost_cluster::node::{
    self, ActiveDrain, Consistency, DrainProgress, DrainRequest, Node, UnconnectedConsumers,
    find_drain, on_behalf,
};
use roost_core::access::Right;
use roost_core::api::{Deregistration, Drain, DrainDelay, DrainMany, DrainedMany, NotDrained};
use roost_core::identity::client_display_name;
use roost_core::limits::{DRAIN_MS_MAX, POLL_ANSWERED_MS_MAX, POLL_WAIT_MS_MAX, REASON_BYTES_MAX};
use roost_core::overrides::leftover_interface_drains;
use roost_core::sites::imported_message;
use roost_core::tree::Tree;
use roost_core::types::{Code, Op, ZnodePath, Zxid};

use super::caveats::{ended_caveat, polling_caveat, restart_caveat, with_reconnect_delay};
use super::deregister::select_registrations;
use super::frameworks::{FrameworkConsumers, UnreachableConsumers};
use super::harm::{unserved_service, unserved_services};
use super::hidden::{
    is_hidden, is_placeholder, placeholder, resolve_placeholder, shown_path, visible_ancestor,
};
use super::site_drain::{site_progress, unreachable_sites};
use crate::services::incidents::OverviewCache;
use crate::services::{Caller, ServiceError, write};

/// The bounds of the interval between checks of a drain's progress, in microseconds.
const POLL_INTERVAL_US_MIN: u64 = 50_000;
const POLL_INTERVAL_US_MAX: u64 = 500_000;

/// What is known about the consumers of a draining instance.
#[derive(Default)]
pub(crate) struct ConsumerStatus {
    pub(crate) progress: DrainProgress,
    pub(crate) delay: Option<DrainDelay>,
    pub(crate) unreachable: UnreachableConsumers,
    pub(crate) caveats: Vec<String>,
}

/// Drains an instance, which is listed as `draining` with a weight of 0 and removed at the
/// deadline.
///
/// Waits until all subscribers have been notified and their framework's delay is over, or until the
/// requested wait time has passed.
pub(crate) async fn drain(
    node: &Node,
    caller: &Caller,
    path: ZnodePath,
    body: Drain,
) -> Result<(Zxid, ConsumerStatus), ServiceError> {
    let deadline_ms = body.deadline_ms;
    let until_deadline = deadline_ms.clamp(1, POLL_WAIT_MS_MAX);
    let wait_ms = check_range("wait_ms", body.wait_ms.unwrap_or(until_deadline), POLL_WAIT_MS_MAX)?;
    let wait_ms = match body.wait.to_ascii_lowercase().as_str() {
        "all_subscribers" => wait_ms.min(deadline_ms),
        "none" => 0,
        _ => {
            let message = format!("wait is {:?}: expected all_subscribers or none", body.wait);
            return Err(ServiceError::bad_request(message));
        }
    };

    let frameworks = FrameworkConsumers::new(&node.local(), &path);
    let unreachable = frameworks.find_unreachable(node).await;

    let zxid = start_drain(node, caller, path.clone(), deadline_ms, body.reason).await?;
    let Some(current) = node.instances().draining(&path) else {
        // A copy of the request can arrive after the drain is over, with nobody left to wait for.
        let caveats = ended_caveat(&node.local(), &path).into_iter().collect();
        return Ok((zxid, ConsumerStatus { caveats, ..ConsumerStatus::default() }));
    };

    let draining = ActiveDrain { zxid, ..current };
    let mut status = wait_for_status(node, &draining, &frameworks, 0, wait_ms).await;
    status.unreachable = unreachable;
    status.unreachable.consumers.extend(unreachable_sites(node, &draining).await);
    Ok((zxid, status))
}

/// Returns what a drain of the instance at `path` would wait for, and whom it could not reach.
pub(crate) async fn preview_drain(node: &Node, path: &ZnodePath) -> ConsumerStatus {
    let frameworks = FrameworkConsumers::new(&node.local(), path);
    let unreachable = frameworks.find_unreachable(node).await;
    let unconnected = node.watching().unconnected(path.parent_str().unwrap_or_default()).await;
    let delay = with_reconnect_delay(node, frameworks.delay_after(0), &unconnected);
    ConsumerStatus { delay, unreachable, ..ConsumerStatus::default() }
}

/// Waits like [`drain`] for a drain that has already started, for `wait_ms` at most.
pub(crate) async fn wait_for_consumers(
    node: &Node,
    draining: &ActiveDrain,
    wait_ms: u64,
) -> ConsumerStatus {
    let (frameworks, age_ms) = {
        let tree = node.local();
        let record = find_drain(&tree, &draining.path).map(|(record, _)| record);
        let created_ms = record.and_then(|record| Some(tree.get(record.as_str())?.stat().ctime_ms));
        let age_ms = created_ms.map_or(0, |ms| node.wall_ms().saturating_sub(ms));
        (FrameworkConsumers::new(&tree, &draining.path), age_ms)
    };

    let mut status = wait_for_status(node, draining, &frameworks, age_ms, wait_ms).await;
    status.unreachable = frameworks.find_unreachable(node).await;
    status.unreachable.consumers.extend(unreachable_sites(node, draining).await);
    status
}

/// Waits for the subscribers and then for their framework, in a drain that started `age_ms` ago.
/// The caller fills in the unreachable consumers.
async fn wait_for_status(
    node: &Node,
    draining: &ActiveDrain,
    frameworks: &FrameworkConsumers,
    age_ms: u64,
    wait_ms: u64,
) -> ConsumerStatus {
    let started_us = node.now_micros();
    // The deadline may remove the registration during the wait.
    let restart = restart_caveat(&node.local(), &draining.path);

    // The time that consumers need to be notified does not count towards their delay.
    let (progress, unconnected) = wait_until_notified(node, draining, age_ms, wait_ms).await;
    let delay = frameworks.wait(node, age_ms, (started_us, wait_ms)).await;
    let delay = with_reconnect_delay(node, delay, &unconnected);

    let polling = unconnected.polling.into_iter().filter(|api| !frameworks.waits_for(*api));
    let mut caveats: Vec<String> = polling.map(polling_caveat).collect();
    caveats.extend(ended_caveat(&node.local(), &draining.path).or(restart));
    ConsumerStatus { progress, delay, caveats, ..ConsumerStatus::default() }
}

/// Starts a drain like [`drain`], without waiting for subscribers, and returns its zxid.
pub(super) async fn start_drain(
    node: &Node,
    caller: &Caller,
    path: ZnodePath,
    deadline_ms: u64,
    reason: Option<String>,
) -> Result<Zxid, ServiceError> {
    let deadline_ms = check_range("deadline_ms", deadline_ms, DRAIN_MS_MAX)?;
    let reason = reason.unwrap_or_else(|| "leaving".to_owned());
    if reason.len() > REASON_BYTES_MAX {
        let message =
            format!("reason is {} bytes long: the limit is {REASON_BYTES_MAX}", reason.len());
        return Err(ServiceError::bad_arguments(message));
    }

    caller.check_may_change()?;
    let leaving = DrainRequest {
        path,
        session: caller.session,
        authority: caller.authority.clone(),
        deadline_ms,
        set_by: client_display_name(&caller.authority),
        reason,
    };

    let key = |attempt| caller.key_for(attempt);
    let result = match node.instances().drain_with_keys(&leaving, key).await? {
        Ok(draining) => Ok(draining.zxid),
        Err(code) => write::earlier_success(node, caller).map(|(_, zxid)| zxid).ok_or(code),
    };
    result.map_err(|code| match code {
        Code::NoAuth => deny_drain(node, caller, &leaving.path),
        code => match node.local().get(leaving.path.as_str()).and_then(|znode| znode.site()) {
            Some(site) => {
                ServiceError::with_message(Code::NoAuth, imported_message(&leaving.path, site))
            }
            None => ServiceError::with_message(code, describe_failure(code, &leaving.path)),
        },
    })
}

/// Explains why the instance at `path` could not be drained.
fn describe_failure(code: Code, path: &ZnodePath) -> String {
    match code {
        Code::NoNode => format!("nothing is registered at {path}"),
        Code::Unimplemented => format!(
            "cannot drain {path}, because its layout has no draining status: remove it with \
                 POST /v1/deregister (roost deregister --instance), and keep the instance \
                 running until its consumers have stopped calling it"
        ),
        Code::BadArguments => format!("{path} is not an instance registration"),
        code => code.to_string(),
    }
}

/// Waits until all subscribers have been notified of a drain, or for `wait_ms` at most, and returns
/// the progress. A node counts as unknown while its subscribers may be reconnecting.
async fn wait_until_notified(
    node: &Node,
    draining: &ActiveDrain,
    age_ms: u64,
    wait_ms: u64,
) -> (DrainProgress, UnconnectedConsumers) {
    let started_us = node.now_micros();
    let deadline_us = started_us + wait_ms.min(POLL_ANSWERED_MS_MAX) * 1_000;
    let remaining_us = || deadline_us.saturating_sub(node.now_micros());

    loop {
        if remaining_us() == 0 || !node.instances().has_lagging_consumers(draining) {
            let (progress, unconnected) = check_progress(node, draining).await;
            let is_complete = progress.lagging == 0 && progress.unknown.is_empty();
            if is_complete || remaining_us() == 0 {
                return (progress, unconnected);
            }
        }

        // Thousands of drains that kept the shortest interval would take the CPU from the
        // subscribers that they are waiting for. The interval follows the age of the drain, so that
        // a client's next request does not start with the shortest one again.
        let age_us = age_ms * 1_000 + node.now_micros().saturating_sub(started_us);
        let interval_us = (age_us / 2).clamp(POLL_INTERVAL_US_MIN, POLL_INTERVAL_US_MAX);
        tokio::time::sleep(Duration::from_micros(interval_us.min(remaining_us()))).await;
    }
}

/// Asks the members and the linked sites how far a drain has got.
async fn check_progress(
    node: &Node,
    draining: &ActiveDrain,
) -> (DrainProgress, UnconnectedConsumers) {
    let (mut progress, unconnected) = node.instances().drain_consumers(draining).await;
    progress.unknown.extend(unconnected.reconnecting.keys().chain(&unconnected.unknown));
    progress.unknown.sort_unstable();
    progress.unknown.dedup();

    let sites = site_progress(node, draining).await;
    progress.lagging += sites.iter().map(|(_, progress)| progress.lagging()).sum::<u64>();
    (progress, unconnected)
}

/// Checks that the request field `name` is between 1 and `max`.
fn check_range(name: &str, value: u64, max: u64) -> Result<u64, ServiceError> {
    if (1..=max).contains(&value) {
        return Ok(value);
    }
    Err(ServiceError::bad_arguments(format!("{name} is {value}: it must be between 1 and {max}")))
}

/// The number of drains that are started concurrently.
const CONCURRENT_DRAINS: usize = 16;

const HIDDEN_INSTANCES: &str = "the request selects instances that you may neither read nor \
     drain: log in as a user that their access control list allows";

/// Drains all selected instances. Each is drained separately, because some layouts cannot represent
/// a draining instance. `namespace` applies to `body.services`.
pub(crate) async fn drain_many(
    node: &Node,
    caller: Caller,
    namespace: &str,
    body: DrainMany,
) -> Result<DrainedMany, ServiceError> {
    let DrainMany { instances, ip, selector, services, pattern, deadline_ms, reason, dry_run } =
        body;
    let selectors = [instances.is_some(), ip.is_some(), selector.is_some()];
    if selectors.iter().filter(|is_set| **is_set).count() != 1 {
        return Err(ServiceError::bad_arguments(
            "specify exactly one of instances, ip or selector",
        ));
    }

    let is_named_by_caller = instances.is_some();
    let paths = match instances {
        Some(paths) => {
            paths.iter().map(|path| ZnodePath::parse(path)).collect::<Result<Vec<_>, _>>()?
        }
        None => {
            // Select the same registrations as a deregistration would.
            let selection =
                Deregistration { ip, selector, services, pattern, ..Deregistration::default() };
            select_registrations(node, &caller, namespace, selection).await?
        }
    };

    let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
    // Check permissions up front, so that a dry run does not reveal more than the real request.
    let (paths, denied): (Vec<_>, Vec<_>) =
        paths.into_iter().partition(|path| may_drain(&tree, &caller, path));

    // The name of a Dubbo provider is its whole URL, so only a folder stands for hidden instances.
    let (denied, hidden): (Vec<_>, Vec<_>) =
        denied.into_iter().partition(|path| is_named_by_caller || may_see(&tree, &caller, path));
    let hiding_folders: BTreeSet<ZnodePath> =
        hidden.iter().map(|path| visible_ancestor(&tree, &caller.authority, path)).collect();

    // Fail only if every instance is denied. Otherwise, the denied ones are listed in the response.
    if paths.is_empty() {
        if let Some(path) = denied.first() {
            return Err(deny_drain(node, &caller, path));
        }
        if !hidden.is_empty() {
            return Err(ServiceError::with_message(Code::NoAuth, HIDDEN_INSTANCES));
        }
    }

    let show = |tree: &Tree, path: &ZnodePath| {
        if is_named_by_caller {
            path.to_string()
        } else {
            shown_path(tree, &caller.authority, path)
        }
    };
    let not_drained = |path: &ZnodePath, cause: ServiceError| {
        let shown = show(&tree, path);
        let message = cause.into_message().replace(path.as_str(), &shown);
        NotDrained { path: shown, message }
    };
    let refused = denied.iter().map(|path| not_drained(path, deny_drain(node, &caller, path)));
    let refused = refused.chain(hiding_folders.iter().map(|folder| NotDrained {
        path: folder.to_string(),
        message: HIDDEN_INSTANCES.to_owned(),
    }));
    let mut response = DrainedMany {
        instances: Vec::new(),
        refused: refused.collect(),
        unserved: unserved_services(&tree, &paths),
        dry_run,
        zxid: tree.zxid().0,
    };
    if dry_run {
        response.instances = paths.iter().map(|path| show(&tree, path)).collect();
        return Ok(response);
    }

    if !paths.is_empty() {
        caller.check_may_change()?;
    }

    write::begin_steps(node, &caller).await?;
    for batch in paths.chunks(CONCURRENT_DRAINS) {
        let steps: Vec<Caller> = batch.iter().map(|path| caller.for_step(path)).collect();
        let mut drains = Vec::new();
        for (path, step) in batch.iter().zip(&steps) {
            drains.push(start_drain(node, step, path.clone(), deadline_ms, reason.clone()));
        }

        for (path, drained) in batch.iter().zip(join_all(drains).await) {
            match drained {
                Ok(zxid) => {
                    response.zxid = response.zxid.max(zxid.0);

                    // Only the latest state has the drain, whose number is part of a placeholder.
                    let is_hidden =
                        !is_named_by_caller && is_hidden(&tree, &caller.authority, path);
                    response.instances.push(if is_hidden {
                        placeholder(&node.local(), &caller.authority, path)
                    } else {
                        path.to_string()
                    });
                }
                Err(err) => response.refused.push(not_drained(path, err)),
            }
        }
    }
    Ok(response)
}

fn may_see(tree: &Tree, caller: &Caller, path: &ZnodePath) -> bool {
    let authority = &caller.authority;
    tree.is_discoverable(path, authority)
        && tree.readable(path.as_str(), authority).is_ok()
        && tree.discloses(path, authority)
}

/// Returns the instance that the placeholder `path` stands for, if the caller may drain it.
pub(crate) fn find_hidden_drain(
    tree: &Tree,
    caller: &Caller,
    path: &ZnodePath,
) -> Option<ZnodePath> {
    resolve_placeholder(tree, path).filter(|instance| may_drain(tree, caller, instance))
}

fn may_drain(tree: &Tree, caller: &Caller, path: &ZnodePath) -> bool {
    node::may_drain_in_session(tree, caller.session, &caller.authority, path)
}

/// Checks that the caller may drain the instance at `path`.
pub(crate) fn check_may_drain(
    node: &Node,
    tree: &Tree,
    caller: &Caller,
    path: &ZnodePath,
) -> Result<(), ServiceError> {
    if may_drain(tree, caller, path) { Ok(()) } else { Err(deny_drain(node, caller, path)) }
}

/// Returns the error for a caller that may not drain the instance at `path`. A missing permission
/// is recorded in the audit log, as it is for a deregistration.
fn deny_drain(node: &Node, caller: &Caller, path: &ZnodePath) -> ServiceError {
    let tree = node.local();

    // If `register` is not enough because of an ACL, `steer` would be.
    let has_register = tree.may(&caller.authority, path.as_str(), Right::Register);
    let right = if has_register { Right::Steer } else { Right::Register };

    match node.access().permit_at(caller.session, &caller.authority, path.as_str(), right) {
        Err(error) => error.into(),
        // The caller has the permission, so an ACL is the cause.
        Ok(()) => ServiceError::not_permitted(&tree, &caller.authority, path.as_str(), right),
    }
}

/// Returns a warning if the instance at `path` is the last one of its service that receives
/// traffic.
pub(crate) fn drain_warning(
    tree: &Tree,
    overviews: &OverviewCache,
    path: &ZnodePath,
) -> Option<String> {
    unserved_service(tree, overviews, path).map(|service| no_traffic_warning(&service))
}

/// Formats the warning for a service that is left without traffic.
pub(crate) fn no_traffic_warning(service: &str) -> String {
    format!("no other instance of {service} is receiving traffic")
}

/// Cancels a drain before its deadline. The instance stays registered, and receives traffic again
/// within a second.
///
/// Fails with `no_node` if the instance is not draining, and with `no_auth` if the caller may not
/// drain it.
pub(crate) async fn end_drain(
    node: &Node,
    caller: Caller,
    path: &ZnodePath,
) -> Result<Zxid, ServiceError> {
    node.read(Consistency::Linearizable, Zxid(0)).await?;

    // The permission to drain does not cover writing system records, so the registry deletes them
    // on the caller's behalf. The leader then reverts the drain's effects.
    let mut registry = caller.clone();
    registry.authority.push(on_behalf());
    write::change(node, &registry, |tree| end_drain_ops(node, tree, &caller, path)).await
}

/// Returns the ops that delete the records of the drain at `path`.
fn end_drain_ops(
    node: &Node,
    tree: &Tree,
    caller: &Caller,
    path: &ZnodePath,
) -> Result<Vec<Op>, ServiceError> {
    let not_draining =
        || ServiceError::with_message(Code::NoNode, format!("{path} is not draining"));

    // A placeholder that stands for no drain has no access control list to check.
    let hidden = find_hidden_drain(tree, caller, path);
    if hidden.is_none() && is_placeholder(tree, path) {
        return Err(not_draining());
    }

    // Neither has a folder that was removed after its last instance.
    let path = hidden.as_ref().unwrap_or(path);
    let is_folder_gone = path.parent_str().is_some_and(|folder| tree.get(folder).is_none());
    let has_grant = || tree.may(&caller.authority, path.as_str(), Right::Register);
    if is_folder_gone && has_grant() && find_drain(tree, path).is_none() {
        return Err(not_draining());
    }
    check_may_drain(node, tree, caller, path)?;

    let (record, _) = find_drain(tree, path).ok_or_else(not_draining)?;
    let mut records = BTreeSet::from([record]);

    // These drains have no registration left through which the caller could cancel them.
    for (leftover, target) in leftover_interface_drains(tree, path) {
        check_may_drain(node, tree, caller, &target)?;
        records.insert(leftover);
    }
    Ok(records.into_iter().map(|path| Op::Delete { path, version: None }).collect())
}
