//! Registration for protocols whose clients have no concept of a session: Consul, Eureka and Nacos.
//!
//! Each instance gets a dedicated session, which the protocol keeps alive on the client's behalf.
//! The session is also resumed after a restore
//! ([`NodeSessions::resume`](roost_cluster::node::NodeSessions::resume)).
//!
//! Every function first checks that the client may register at the path, so a rejected request
//! changes nothing. Registering again replaces the values that the provider registered, but
//! preserves check results and operator overrides ([`admin`]).

use roost_cluster::node::{Consistency, Node};
use roost_core::access::Right;
use roost_core::api::Registration;
use roost_core::registry::{
    CheckRequest, CheckStatus, CheckedService, Health, HealthCheck, PERSISTENT, Protocol, STARTING,
    STATUS_DEFAULT,
};
use roost_core::tree::Tree;
use roost_core::types::{Code, Feature, Op, SessionId, ZnodePath, Zxid};

use super::drained::{drained_session, end_drain_on_restart};
use super::in_session::{
    declared_registration, owner_of, provider_path, register_in_session, set_timeout,
    unchanged_incarnation,
};
use super::transaction::{IsNewer, NewRegistration};
use crate::services::admin::{SessionFilter, close_other_sessions};
use crate::services::{Caller, ServiceError, admin, write};

/// The maximum number of attempts to register when other requests concurrently modify the same
/// instance.
const ATTEMPTS_MAX: usize = 4;

/// Checks that the caller has the `register` permission on `path`.
fn check_register_permission(
    node: &Node,
    caller: &Caller,
    path: &ZnodePath,
) -> Result<(), ServiceError> {
    let authority = &caller.authority;
    let path = path.as_str();
    Ok(node.access().permit_at(SessionId::NONE, authority, path, Right::Register)?)
}

/// Checks that the caller may register the instance and change its status. If it lacks both
/// permissions, the error names both.
///
/// `is_set` is false when the request only clears the status, which requires just the `register`
/// permission.
fn check_status_permission(
    node: &Node,
    caller: &Caller,
    path: &ZnodePath,
    is_set: bool,
) -> Result<(), ServiceError> {
    let registering = check_register_permission(node, caller, path);
    if registering.is_ok() && !is_set {
        return Ok(());
    }

    let authority = &caller.authority;
    let target = path.as_str();
    let steering = node.access().permit_at(SessionId::NONE, authority, target, Right::Steer);
    match (registering, steering.map_err(ServiceError::from)) {
        (Err(register_err), Err(steer_err)) => {
            Err(register_err.append_message(&format!("; {}", steer_err.into_message())))
        }
        (registering, steering) => registering.and(steering),
    }
}

/// Registers an instance that expires after `timeout_ms` without a heartbeat, or replaces its
/// registration, and returns its path. An unchanged registration causes no write.
pub(crate) async fn register(
    node: &Node,
    caller: &Caller,
    registration: Registration,
    timeout_ms: u32,
) -> Result<ZnodePath, ServiceError> {
    Box::pin(register_instance(node, caller, registration, timeout_ms, false, None)).await
}

/// Like [`register`], for a client whose requests can overtake each other. If the stored
/// registration `is_newer`, it stays, and the request only counts as a heartbeat.
pub(crate) async fn register_in_order(
    node: &Node,
    caller: &Caller,
    registration: Registration,
    timeout_ms: u32,
    is_newer: IsNewer,
) -> Result<ZnodePath, ServiceError> {
    Box::pin(register_instance(node, caller, registration, timeout_ms, false, Some(is_newer))).await
}

/// Like [`register`], for a client that repeats its registrations whenever it reconnects. A drained
/// provider stays drained, so the protocol must [`remove`] it when its process exits.
pub(crate) async fn register_connected(
    node: &Node,
    caller: &Caller,
    registration: Registration,
    timeout_ms: u32,
) -> Result<ZnodePath, ServiceError> {
    Box::pin(register_instance(node, caller, registration, timeout_ms, true, None)).await
}

/// The steps of a registration. The [parent module](super) says which of them can be repeated.
async fn register_instance(
    node: &Node,
    caller: &Caller,
    registration: Registration,
    timeout_ms: u32,
    is_connected: bool,
    is_newer: Option<IsNewer>,
) -> Result<ZnodePath, ServiceError> {
    let mut request = validate(node, caller, registration, timeout_ms, is_connected).await?;
    request.entry.is_newer = is_newer;

    // The local state may still have a registration that has ended, so confirm it.
    if request.entry.is_outdated(&node.local())
        && request.entry.is_outdated(&node.read(Consistency::Linearizable, Zxid(0)).await?.tree)
        && renew(node, caller, &request.entry.path).await?
    {
        return Ok(request.entry.path);
    }

    // Do this first, or the deadline could remove the new registration.
    if request.may_be_restart && request.current_session(&node.local()).is_some() {
        end_drain_on_restart(node, caller, &request.entry).await?;
    }

    let mut attempts = 1;
    while let Err(err) = try_register(node, caller.for_next_request(), &request).await {
        if request.entry.is_outdated(&node.local()) {
            break;
        }
        if attempts == ATTEMPTS_MAX || !request.has_lost_race(&node.local(), &err) {
            return Err(err);
        }
        attempts += 1;
    }

    // Registering shows that the provider is alive, even if it was considered dead or unhealthy.
    revive(node, &request.entry.path, false).await?;
    Ok(request.entry.path)
}

/// A valid registration that the caller is permitted to make.
struct ValidatedRequest {
    entry: NewRegistration,
    protocol: Protocol,
    /// The negotiated session timeout.
    timeout_ms: u32,
    /// Whether the client repeats its registrations whenever it reconnects.
    is_connected: bool,
    /// Whether the request can mean that the provider has restarted, which ends a drain.
    may_be_restart: bool,
}

impl ValidatedRequest {
    /// Returns the instance's dedicated session, if it is registered through the same protocol.
    fn current_session(&self, tree: &Tree) -> Option<SessionId> {
        let path = &self.entry.path;
        let owner = tree.own_session(path.as_str())?;
        let existing = declared_registration(tree, path)?;
        (Protocol::detect(path.name(), &existing.metadata) == self.protocol).then_some(owner)
    }

    /// Returns whether `err` means that another request has just removed or registered the same
    /// instance, so that another attempt may succeed.
    fn has_lost_race(&self, tree: &Tree, err: &ServiceError) -> bool {
        err.has_code(Code::SessionExpired)
            || err.has_code(Code::NodeExists) && self.current_session(tree).is_some()
    }
}

/// Checks the registration's fields, the caller's permission and the feature level. Writes nothing.
async fn validate(
    node: &Node,
    caller: &Caller,
    mut registration: Registration,
    timeout_ms: u32,
    is_connected: bool,
) -> Result<ValidatedRequest, ServiceError> {
    let id = registration.id.as_deref().unwrap_or_default();
    let protocol = Protocol::detect(id, &registration.metadata);

    // An earlier version's leader would keep a Nacos provider that restarts as unhealthy drained
    // for good.
    let status = registration.status.as_deref().unwrap_or(STATUS_DEFAULT);
    let is_warm_up = protocol == Protocol::Nacos
        && status == STARTING
        && !node.local().has(Feature::WarmUpsInDrains);

    // Consul clients repeat their registrations routinely, and a Eureka client that is shutting
    // down registers once more to report that. So can a Nacos client.
    let may_be_restart = !is_connected
        && matches!(protocol, Protocol::Eureka | Protocol::Nacos)
        && !id.ends_with(PERSISTENT)
        && (status == STATUS_DEFAULT || is_warm_up);

    let checked = CheckedService::from_metadata(&registration.metadata);
    if let Some(checked) = &checked {
        let declared_status = registration.status.as_deref().unwrap_or(STATUS_DEFAULT);

        // Before `Feature::StatusOfProgram`, the stored status also reflects the results of the
        // checks.
        registration.status = Some(node.local().stored_status(checked, declared_status).to_owned());
    }

    let entry = NewRegistration::for_provider(node, registration).await?;
    check_register_permission(node, caller, &entry.path)?;
    if let Some(checked) = &checked {
        check_feature_level(node, checked).await?;
    }

    let timeout_ms = node.sessions().negotiate_timeout_ms(timeout_ms);
    Ok(ValidatedRequest { entry, protocol, timeout_ms, is_connected, may_be_restart })
}

/// Makes one attempt to register, reusing the instance's session if it has one.
async fn try_register(
    node: &Node,
    mut caller: Caller,
    request: &ValidatedRequest,
) -> Result<(), ServiceError> {
    let ValidatedRequest { ref entry, timeout_ms, is_connected, .. } = *request;
    let tree = node.local();
    caller.session = request
        .current_session(&tree)
        .or_else(|| drained_session(&tree, &entry.path).filter(|_| is_connected))
        .unwrap_or(SessionId::NONE);
    let old_timeout_ms = tree.session(caller.session).map(|record| record.timeout_ms());

    // This is a new registration, so keep or discard the overrides that an earlier one left behind.
    if owner_of(&tree, &entry.path).is_none() {
        admin::instance_overrides(&tree, &entry.path, Some(&entry.data))
            .before_register(node, &caller, entry)
            .await;
    }

    // If nothing has changed, the request is just a heartbeat.
    let is_unchanged = old_timeout_ms == Some(timeout_ms)
        && unchanged_incarnation(&tree, caller.session, entry).is_some()
        && node.sessions().renew(caller.session).await?;
    if is_unchanged {
        node.access().record_client(caller.session, &caller.authority);
        return Ok(());
    }

    if old_timeout_ms.is_some_and(|old_timeout_ms| old_timeout_ms != timeout_ms) {
        set_timeout(node, &caller, timeout_ms).await?;
    }
    register_in_session(node, &mut caller, entry, None, timeout_ms).await?;
    node.sessions().touch(caller.session);
    Ok(())
}

/// Checks that every node in the cluster supports instances with these checks.
async fn check_feature_level(node: &Node, checked: &CheckedService) -> Result<(), ServiceError> {
    let has_request = |check: &HealthCheck| check.request != CheckRequest::default();

    let message = if !node.cluster().wait_for_feature(Feature::InstancesOutlivePrograms).await {
        "instances with checks cannot be registered until all nodes run roost 0.3.0 or later"
    } else if checked.checks.iter().any(has_request)
        && !node.cluster().wait_for_feature(Feature::ChecksWithRequests).await
    {
        "checks cannot use Method, Header or Body until all nodes run roost 0.4.0 or later"
    } else {
        return Ok(());
    };
    Err(ServiceError::not_ready(message.to_owned()))
}

/// Applies `change` to an instance's checks, leaving the rest of its registration untouched, and
/// returns the result. `change` also gets the cluster time in milliseconds. A change that has no
/// effect causes no write.
pub(crate) async fn change_checks(
    node: &Node,
    caller: &Caller,
    path: &ZnodePath,
    change: impl Fn(&mut CheckedService, u64),
) -> Result<CheckedService, ServiceError> {
    check_register_permission(node, caller, path)?;

    let not_registered =
        || ServiceError::with_message(Code::NoNode, "the instance is not registered");
    let apply_change = |tree: &Tree, cluster_ms: u64| {
        let change = |checked: &mut CheckedService| change(checked, cluster_ms);
        tree.change_checks(path, change).ok_or_else(not_registered)
    };

    // Whether anything changes does not depend on the time, so that of the last write will do.
    let (checked, op) = {
        let tree = node.local();
        apply_change(&tree, tree.cluster_ms())?
    };
    if op.is_some() {
        check_feature_level(node, &checked).await?;
        let cluster_ms = node.leader_cluster_ms().await?;

        // Plan the write against the latest state, because another request may be changing a
        // different check concurrently.
        let plan = |tree: &Tree| Ok(vec![apply_change(tree, cluster_ms)?.1.unwrap_or(Op::NOOP)]);
        write::change(node, &caller.on_behalf(), plan).await?;
    }

    // The session timeout depends on the checks' TTLs, so it may have to change as well.
    let tree = node.local();
    let timeout_ms = node.sessions().negotiate_timeout_ms(checked.timeout_ms());
    if let Some(session) = tree.own_session(path.as_str())
        && tree.session(session).is_some_and(|record| record.timeout_ms() != timeout_ms)
    {
        set_timeout(node, &Caller { session, ..caller.for_next_request() }, timeout_ms).await?;
    }

    Ok(checked)
}

/// Records the `result` that a provider reports for its check `id`.
pub(crate) async fn report(
    node: &Node,
    caller: &Caller,
    path: &ZnodePath,
    id: &str,
    result: (CheckStatus, &str),
) -> Result<(), ServiceError> {
    let report = |checked: &mut CheckedService, cluster_ms| checked.report(id, result, cluster_ms);
    let checked = change_checks(node, caller, path, report).await?;

    let is_passing = checked.worst_status() != CheckStatus::Critical;
    if let Some(session) = node.local().own_session(path.as_str()) {
        node.access().record_client(session, &caller.authority);
        // A critical report is not a heartbeat. The session is left to time out, so that the
        // instance is removed on schedule.
        if is_passing {
            node.sessions().touch(session);
        }
    }

    revive(node, path, is_passing).await
}

/// Records a heartbeat from an instance's provider.
///
/// Returns `false` if the provider must register again, because the instance is not registered or
/// was restored from a backup with a different timeout. Fails if the caller lacks permission, or if
/// this node cannot tell.
pub(crate) async fn renew(
    node: &Node,
    caller: &Caller,
    path: &ZnodePath,
) -> Result<bool, ServiceError> {
    check_register_permission(node, caller, path)?;

    let mut session = node.local().own_session(path.as_str());
    if session.is_none() || node.check_ready().is_err() {
        // Confirm with a linearizable read. The instance may have just registered through another
        // node, and reporting it as unknown would make the client register again.
        let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
        session = tree.own_session(path.as_str());
    }

    let Some(session) = session.filter(|session| !is_awaiting_client(&node.local(), *session))
    else {
        return Ok(false);
    };

    node.sessions().touch_soon(session, &caller.authority);
    revive(node, path, false).await?;
    Ok(true)
}

/// Returns whether `session` was restored from a backup and its client has not come back yet.
fn is_awaiting_client(tree: &Tree, session: SessionId) -> bool {
    tree.session(session).is_some_and(|record| record.awaited_since().is_some())
}

/// Returns the session of the instance at `path`, if `tree` alone shows that the caller may renew
/// it.
pub(crate) fn renewable(tree: &Tree, caller: &Caller, path: &str) -> Option<SessionId> {
    let session = tree.own_session(path)?;
    let may_renew = tree.may(&caller.authority, path, Right::Register);
    (may_renew && !is_awaiting_client(tree, session)).then_some(session)
}

/// Looks up an instance by service and ID, and returns its path. See [`check_registered`] for the
/// other parameters and the errors.
pub(crate) async fn find(
    node: &Node,
    caller: &Caller,
    (service, id): (&str, &str),
    sets_status: Option<bool>,
    is_match: impl Fn(&[u8]) -> bool,
) -> Result<ZnodePath, ServiceError> {
    let path = provider_path(&node.local(), "", service, id)?;
    check_registered(node, caller, &path, sets_status, is_match).await?;
    Ok(path)
}

/// Checks that an instance is registered at `path`, consulting the local state first and then the
/// latest one. `is_match` decides from the registration's data whether it is the instance that the
/// client means.
///
/// `sets_status` is `Some(true)` if the request sets the instance's status, `Some(false)` if it
/// clears it, and `None` otherwise. Fails if the client lacks the permissions for that, or with
/// `no_node` if there is no such instance.
pub(crate) async fn check_registered(
    node: &Node,
    caller: &Caller,
    path: &ZnodePath,
    sets_status: Option<bool>,
    is_match: impl Fn(&[u8]) -> bool,
) -> Result<(), ServiceError> {
    match sets_status {
        Some(is_set) => check_status_permission(node, caller, path, is_set)?,
        None => check_register_permission(node, caller, path)?,
    }

    let is_registered_in = |tree: &Tree| {
        let data = tree.get(path.as_str()).and_then(|znode| znode.bytes());
        tree.own_session(path.as_str()).is_some() && data.is_some_and(&is_match)
    };
    if is_registered_in(&node.local())
        || is_registered_in(&node.read(Consistency::Linearizable, Zxid(0)).await?.tree)
    {
        return Ok(());
    }
    Err(ServiceError::with_message(Code::NoNode, "the instance is not registered"))
}

/// Marks an instance's provider as recovered if it was considered dead or unhealthy.
///
/// The session is renewed first, because the leader must see the heartbeat before the instance
/// becomes healthy again. An unhealthy instance with checks only recovers through a passing report
/// (`is_report`).
async fn revive(node: &Node, path: &ZnodePath, is_report: bool) -> Result<(), ServiceError> {
    let tree = node.local();
    let Some(znode) = tree.get(path.as_str()) else { return Ok(()) };
    let czxid = znode.stat().czxid;

    let has_checks =
        || tree.checked(path).is_some_and(|(_, checked, _)| !checked.checks.is_empty());
    let is_back = match tree.health(path, czxid).0 {
        Health::Gone => true,
        Health::Unhealthy => is_report || !has_checks(),
        Health::Healthy | Health::Suspect => false,
    };

    if is_back
        && let Some(session) = tree.own_session(path.as_str())
        && node.sessions().renew(session).await?
    {
        node.instances().record_recovery(path, czxid).await?;
    }
    Ok(())
}

/// Removes the instances at `paths`, ignoring those that do not exist.
pub(crate) async fn remove(
    node: &Node,
    caller: &Caller,
    paths: &[ZnodePath],
) -> Result<(), ServiceError> {
    for path in paths {
        check_register_permission(node, caller, path)?;
    }

    let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
    let existing = paths.iter().filter_map(|path| {
        let session = tree.own_session(path.as_str()).or_else(|| drained_session(&tree, path))?;
        Some((path, session))
    });
    let (paths, sessions): (Vec<&ZnodePath>, Vec<SessionId>) = existing.unzip();
    let cleanups = paths.into_iter().map(|path| {
        let data = tree.get(path.as_str()).and_then(|znode| znode.bytes());
        admin::instance_overrides(&tree, path, data)
    });
    let cleanups: Vec<_> = cleanups.collect();

    close_other_sessions(node, &caller.for_next_request(), &sessions, SessionFilter::All).await?;
    for cleanup in cleanups {
        cleanup.after_deregister(node, caller).await;
    }
    Ok(())
}
