//! Operator changes to a single instance that arrive through another registry's protocol: Consul's
//! maintenance mode, Eureka's status and metadata, and Nacos's `PUT`.
//!
//! They are stored as overrides, like those of `roost override`, so they take precedence over the
//! values that the provider registers.
//!
//! An instance has at most one such override for its status, and one for its weight and metadata.
//! Both apply to all of its registrations, regardless of protocol (see [`Scope`]). When
//! another instance registers at the same address, they are narrowed to the earlier registrations.
//!
//! If an instance ends without deregistering, the leader removes these overrides. It recognizes
//! them by their names (`src/core/overrides/orphans.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Map, Value, json};
use tokio::time::timeout;

use roost_cluster::node::Node;
use roost_core::access::Right;
use roost_core::checkup::{format_command, shell_word};
use roost_core::identity::client_display_name;
use roost_core::policy::{self, Kind, Mode, Overrides, Policy, PolicySpec, Target, VALUES_SUFFIX};
use roost_core::registry::{
    CheckedService, Instance, LayoutKind, Protocol, STATUS_DEFAULT, WEIGHT_DEFAULT,
    is_protocol_specific_key, native_list_path, parse_instance,
};
use roost_core::system::{Patched, pointer_to};
use roost_core::tree::{Lifetime, Tree, permits};
use roost_core::types::{
    Code, CreateMode, Data, Op, Perms, SessionId, ZnodePath, bare_host, escape_name, map_of,
    normalize_host,
};

use super::listed::check_no_wildcard;
use crate::services::registration::{NewRegistration, declared_registration};
use crate::services::{Caller, ServiceError, registration, write};

/// How long to wait for an override to take effect on the instance.
const APPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a weight and metadata override outlives a deregistered instance, in ms, in case it
/// comes back. Nacos does the same.
const VALUES_RETENTION_MS: u64 = 60_000;
/// What is appended to the reason of a [paused](StatusChange::Pause) override.
const PAUSED_SUFFIX: &str = ", and paused while the instance is down";

/// The name and target of an override for a single instance.
struct Scope {
    name: String,
    pattern: String,
    /// The instance's `host:port` or ID, if `pattern` matches more than just this instance.
    address: Option<String>,
}

impl Scope {
    /// Creates a scope that covers only the registration at `path`.
    fn for_path(path: &ZnodePath) -> Scope {
        let name = escape_name(path.as_str()).to_string();

        // A pattern cannot escape `*`, so such an ID is selected separately.
        if path.name().contains('*') {
            let pattern = format!("{}/*", path.parent_str().unwrap_or_default());
            return Scope { name, pattern, address: Some(path.name().to_owned()) };
        }
        Scope { name, pattern: path.to_string(), address: None }
    }

    /// Creates a scope that covers the address in `data` within the service of `path`. Returns
    /// `None` unless `path` is a registration in the native layout that has a port.
    fn for_address(tree: &Tree, path: &ZnodePath, data: Option<&[u8]>) -> Option<Scope> {
        let service = path.parent()?.parent()?;
        if tree.layouts().list_at(path.parent_str()?)?.layout != LayoutKind::Roost {
            return None;
        }

        let claim = tree.layouts().claim(path.as_str(), data)?;
        let (host, port) = claim.addresses.first()?;
        let address = format!("{host}:{}", port.filter(|port| *port != 0)?);
        let name = escape_name(&format!("{service}/{address}")).to_string();
        Some(Scope { name, pattern: format!("{service}/**"), address: Some(address) })
    }

    /// Creates the scope for the instance at `path`.
    ///
    /// This is normally its address. If other registrations share both the address and the
    /// protocol, as containers on different machines can, it is just this registration. It stays so
    /// while it has an override from that time, which would take precedence.
    fn for_instance(node: &Node, tree: &Tree, path: &ZnodePath) -> Scope {
        let own = Scope::for_path(path);
        let data = tree.get(path.as_str()).and_then(|znode| znode.bytes());
        let Some(scope) = Scope::for_address(tree, path, data).filter(|_| !own.is_used(tree))
        else {
            return own;
        };

        let protocols = scope.registered_protocols(node, tree);
        let distinct: BTreeSet<&Protocol> = protocols.iter().collect();
        if distinct.len() == protocols.len() { scope } else { own }
    }

    /// Returns whether the scope has an override of the status, or of the weight and metadata.
    fn is_used(&self, tree: &Tree) -> bool {
        let exists =
            |name: &str| override_path(name).is_ok_and(|path| tree.get(path.as_str()).is_some());
        exists(&self.name) || exists(&format!("{}{VALUES_SUFFIX}", self.name))
    }

    /// Returns the protocols of the native-layout registrations that have the scope's address.
    fn registered_protocols(&self, node: &Node, tree: &Tree) -> Vec<Protocol> {
        self.registrations(node, tree).into_iter().map(|(.., protocol)| protocol).collect()
    }

    /// Returns the native-layout registrations that have the scope's address.
    fn registrations(&self, node: &Node, tree: &Tree) -> Vec<(ZnodePath, Instance, Protocol)> {
        let Some(wanted) = &self.address else { return Vec::new() };
        let service = self.pattern.strip_suffix("/**").unwrap_or(&self.pattern);
        let list = native_list_path(service);

        let candidates = node.instances().candidates(tree, service, wanted);
        let in_list = candidates.iter().filter(|path| path.parent_str() == Some(list.as_str()));
        let registrations = in_list.filter_map(|path| {
            let (instance, protocol) = read_registration(tree, path)?;
            let address =
                format!("{}:{}", normalize_host(bare_host(&instance.host)), instance.port);
            (address == *wanted).then(|| (path.clone(), instance, protocol))
        });
        registrations.collect()
    }

    /// Makes the `fields` of an override, which must be a JSON object, select this scope.
    fn select_in(&self, fields: &mut Value) {
        fields["pattern"] = json!(self.pattern);
        if let Some(address) = &self.address {
            fields["instance"] = json!(address);
        }
    }

    /// Converts the scope to the one for the weight and metadata override.
    fn into_values_scope(mut self) -> Scope {
        self.name += VALUES_SUFFIX;
        self
    }
}

/// Parses the instance at `path`, and returns it with the protocol through which it was registered.
fn read_registration(tree: &Tree, path: &ZnodePath) -> Option<(Instance, Protocol)> {
    let list = tree.layouts().list_at(path.parent_str()?)?;
    let parsed = parse_instance(&list, path.name(), tree.get(path.as_str())?.bytes()).ok()?;
    let protocol = Protocol::detect(path.name(), &parsed.metadata);
    Some((parsed, protocol))
}

/// Overrides an instance's status with `status`, a pair of the new status and a reason. If `status`
/// is `None`, removes all overrides of its status. Returns once the change is visible.
///
/// Fails as [`registration::check_registered`] does, or if an override to be removed also applies
/// to other instances.
pub(crate) async fn set_status(
    node: &Node,
    caller: &Caller,
    path: &ZnodePath,
    status: Option<(&str, &str)>,
) -> Result<(), ServiceError> {
    registration::check_registered(node, caller, path, Some(status.is_some()), |_| true).await?;
    let Some((status, reason)) = status else { return clear_status(node, caller, path).await };

    let scope = Scope::for_instance(node, &node.local(), path);
    check_permission(node, caller, path, &scope.name)?;
    check_no_wildcard(path.parent_str().unwrap_or_default())?;

    let set_by = client_display_name(&caller.authority);
    let fields = json!({ "status": status, "reason": reason, "set_by": set_by });
    write_override(node, &caller.on_behalf(), &scope, fields).await?;

    let expected: BTreeMap<String, Value> = map_of([("/status".to_owned(), json!(status))]);
    wait_for_patch(node, path, |patched| is_applied(patched, &scope.name, &expected)).await;
    Ok(())
}

/// Returns whether the override `name` exists, and was set for `reason`.
pub(crate) fn has_override_reason(tree: &Tree, name: &str, reason: &str) -> bool {
    tree.policies().get(Kind::Overrides, name).is_some_and(|policy| policy.reason == reason)
}

async fn clear_status(node: &Node, caller: &Caller, path: &ZnodePath) -> Result<(), ServiceError> {
    let tree = node.local();
    let mut names = status_overrides(&tree, path)?;
    let own_name = Scope::for_instance(node, &tree, path).name;

    // A paused override has no effect now, but would come back.
    let own = tree.policies().get(Kind::Overrides, &own_name);
    if own.is_some_and(|policy| policy.mode == Mode::Off && policy.reason.ends_with(PAUSED_SUFFIX))
    {
        names.push(own_name.clone());
    }

    // The registry deletes the override that this module created. Deleting any other requires the
    // caller's own permissions.
    for name in &names {
        if *name == own_name {
            check_permission(node, caller, path, name)?;
            delete_override(node, &caller.on_behalf(), name).await?;
        } else {
            delete_override(node, caller, name).await?;
        }
    }

    wait_for_patch(node, path, |patched| !patched.by.values().any(|by| names.contains(by))).await;
    Ok(())
}

/// Overrides an instance's `weight`, if given, and the metadata in `labels`. Earlier overrides of
/// other keys are kept. Returns once the change is visible.
///
/// Fails as [`registration::check_registered`] does.
pub(crate) async fn set_values(
    node: &Node,
    caller: &Caller,
    path: &ZnodePath,
    weight: Option<u32>,
    labels: BTreeMap<String, String>,
) -> Result<(), ServiceError> {
    registration::check_registered(node, caller, path, None, |_| true).await?;

    let tree = node.local();
    let scope = Scope::for_instance(node, &tree, path).into_values_scope();
    let name = &scope.name;
    let not_registered =
        || ServiceError::with_message(Code::NoNode, "the instance is not registered");
    let registered = declared_registration(&tree, path).ok_or_else(not_registered)?;

    // Merge the new values into the existing override.
    let existing = tree.policies().get(Kind::Overrides, name).map(|policy| &policy.terms);
    let (old_weight, mut merged) = match existing {
        Some(PolicySpec::Overrides(Overrides { weight, labels, .. })) => (*weight, labels.clone()),
        _ => (None, BTreeMap::new()),
    };
    let weight = weight.or(old_weight);
    merged.extend(labels);

    // Drop values that equal the registered ones, so that the provider can still change them later.
    let weight = weight.filter(|weight| *weight != registered.weight.unwrap_or(WEIGHT_DEFAULT));
    merged.retain(|key, value| {
        registered.metadata.get(key) != Some(value) && !is_protocol_specific_key(key)
    });

    // The caller's permissions were checked above, so change the override with the registry's own
    // rights.
    let registry = caller.on_behalf();

    // Nothing is left to override. Delete the override, and wait until none of its values apply.
    if weight.is_none() && merged.is_empty() {
        delete_override(node, &registry, name).await?;
        wait_for_patch(node, path, |patched| !patched.by.values().any(|by| by == name)).await;
        return Ok(());
    }

    // The values to wait for, keyed by their JSON pointers in the instance's data.
    let mut expected: BTreeMap<String, Value> =
        map_of(merged.iter().map(|(key, value)| (pointer_to("/metadata", key), json!(value))));
    let set_by = client_display_name(&caller.authority);
    let reason = "set by a client of the registry";
    let mut fields = json!({ "labels": merged, "reason": reason, "set_by": set_by });
    if let Some(weight) = weight {
        fields["weight"] = json!(weight);
        expected.insert("/weight".to_owned(), json!(weight));
    }

    check_no_wildcard(path.parent_str().unwrap_or_default())?;
    write_override(node, &registry, &scope, fields).await?;
    wait_for_patch(node, path, |patched| is_applied(patched, name, &expected)).await;
    Ok(())
}

/// The overrides that are tied to an instance's lifetime, and end with its last registration.
pub(crate) struct InstanceOverrides(Vec<Scope>);

/// Finds the existing overrides of the instance registered at `path` with `data`. Overrides created
/// with `roost override` are not included, because they also apply to later registrations.
pub(crate) fn instance_overrides(
    tree: &Tree,
    path: &ZnodePath,
    data: Option<&[u8]>,
) -> InstanceOverrides {
    let scopes = [Some(Scope::for_path(path)), Scope::for_address(tree, path, data)].into_iter();
    InstanceOverrides(scopes.flatten().filter(|scope| scope.is_used(tree)).collect())
}

/// What an instance's own report does to the override that has set its status to `up`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StatusChange {
    /// Turns the override off.
    Pause,
    /// Turns a paused override on again.
    Resume,
    /// Deletes a paused override.
    End,
}

impl StatusChange {
    /// Returns the op that makes this change to the override `name`, if that sets the status to
    /// `up` for `reason`.
    fn op(self, tree: &Tree, name: &str, reason: &str) -> Option<Op> {
        let policy = tree.policies().get(Kind::Overrides, name)?;
        let PolicySpec::Overrides(terms) = &policy.terms else { return None };
        let paused_reason = format!("{reason}{PAUSED_SUFFIX}");
        let expected = if self == StatusChange::Pause { reason } else { &paused_reason };
        if policy.reason != expected || terms.status.as_deref() != Some(STATUS_DEFAULT) {
            return None;
        }

        // The version protects another status that is set in the meantime.
        let path = override_path(name).ok()?;
        let znode = tree.get(path.as_str())?;
        let version = Some(znode.stat().version);
        let (mode, reason) = match self {
            StatusChange::Pause => (Mode::Off, &*paused_reason),
            StatusChange::Resume => (Mode::Enforce, reason),
            StatusChange::End => return Some(Op::Delete { path, version }),
        };

        let mut fields: Map<String, Value> = serde_json::from_slice(znode.bytes()?).ok()?;
        fields.insert("mode".to_owned(), mode.name().into());
        fields.insert("reason".to_owned(), reason.into());
        let data = Some(Data::new(Value::Object(fields).to_string().as_bytes()));
        Some(Op::SetData { path, data, version })
    }
}

impl InstanceOverrides {
    /// Applies `change` to the override that has set the instance at `path` to `up` for `reason`,
    /// provided that the instance's data `is_current`. The caller needs no permission on overrides.
    /// Returns once the change is visible.
    pub(crate) async fn change_up_override(
        self,
        node: &Node,
        caller: &Caller,
        path: &ZnodePath,
        (change, reason): (StatusChange, &str),
        is_current: impl Fn(&[u8]) -> bool,
    ) -> Result<(), ServiceError> {
        for Scope { name, .. } in self.0 {
            let ops = |tree: &Tree| {
                let op = change.op(tree, &name, reason)?;
                let znode = tree.get(path.as_str())?;

                // A resumed override would outrank one that has taken the instance out since.
                let is_blocked =
                    change == StatusChange::Resume && has_later_status(tree, path, &name);
                let check = Op::Check { path: path.clone(), version: Some(znode.stat().version) };
                (!is_blocked && is_current(znode.bytes()?)).then(|| vec![check, op])
            };
            if ops(&node.local()).is_none() {
                continue;
            }

            let plan = |tree: &Tree| Ok(ops(tree).unwrap_or_else(|| vec![Op::NOOP]));
            write::change(node, &caller.on_behalf(), plan).await?;

            let is_done = |patched: &Patched| match change {
                StatusChange::Resume => patched.by.contains_key("/status"),
                StatusChange::Pause | StatusChange::End => patched.by.get("/status") != Some(&name),
            };
            wait_for_patch(node, path, is_done).await;
        }
        Ok(())
    }

    /// Cleans up after a deregistration. If no registration of the instance is left, its status
    /// override is deleted, and its weight and metadata override is kept for a while in case it
    /// comes back.
    pub(crate) async fn after_deregister(self, node: &Node, caller: &Caller) {
        for scope in self.0 {
            if scope.registered_protocols(node, &node.local()).is_empty() {
                discard(node, caller, &scope.name).await;
                set_lifetime(
                    node,
                    caller,
                    &scope.into_values_scope().name,
                    CreateMode::Ttl(VALUES_RETENTION_MS),
                )
                .await;
            }
        }
    }

    /// Prepares for a new registration. An override that was kept for the instance's return becomes
    /// permanent again, and overrides left behind by an expired instance are deleted. Those of
    /// another instance at the same address stop covering that address.
    pub(crate) async fn before_register(self, node: &Node, caller: &Caller, new: &NewRegistration) {
        for scope in self.0 {
            let tree = node.local();
            let existing = scope.registrations(node, &tree);
            if existing.iter().any(|(_, other, protocol)| is_sibling(&tree, new, other, *protocol))
            {
                let paths: Vec<ZnodePath> = existing.into_iter().map(|(path, ..)| path).collect();
                let plan = |tree: &Tree| narrow_ops(tree, &scope, &paths);
                let narrowed = write::change(node, &caller.on_behalf(), plan).await;
                log_failure(&scope.name, narrowed.map(drop));
                continue;
            }
            if !existing.is_empty() {
                continue;
            }

            discard(node, caller, &scope.name).await;
            let name = scope.into_values_scope().name;
            let znode = override_path(&name).ok().and_then(|path| tree.get(path.as_str()));
            if znode.is_some_and(|znode| matches!(znode.lifetime(), Lifetime::Ttl { .. })) {
                set_lifetime(node, caller, &name, CreateMode::Persistent).await;
            } else {
                discard(node, caller, &name).await;
            }
        }
    }
}

/// Returns whether `new` is a different instance than `other`, which has the same address and was
/// registered through `protocol`.
fn is_sibling(tree: &Tree, new: &NewRegistration, other: &Instance, protocol: Protocol) -> bool {
    let list = new.path.parent_str().and_then(|list| tree.layouts().list_at(list));
    let parsed = list.and_then(|list| parse_instance(&list, &new.id, Some(&new.data)).ok());
    let Some(instance) = parsed else { return false };

    // A Consul instance gets another path if its host registers it from another address.
    let consul_id = |it: &Instance| CheckedService::from_metadata(&it.metadata).map(|it| it.id);
    let has_same_id = consul_id(&instance).is_some_and(|id| consul_id(other) == Some(id));
    Protocol::detect(&new.id, &instance.metadata) == protocol && !has_same_id
}

/// Returns the ops that replace the overrides of the address in `scope` with overrides of the
/// registrations at `paths`.
fn narrow_ops(tree: &Tree, scope: &Scope, paths: &[ZnodePath]) -> Result<Vec<Op>, ServiceError> {
    let mut ops = Vec::new();
    for suffix in ["", VALUES_SUFFIX] {
        let wide = override_path(&format!("{}{suffix}", scope.name))?;
        let Some(znode) = tree.get(wide.as_str()) else { continue };
        let data = znode.bytes().unwrap_or_default();
        let Ok(mut terms) = serde_json::from_slice::<Map<String, Value>>(data) else { continue };
        terms.remove("instance");

        for narrow in paths.iter().map(Scope::for_path) {
            // An override that the registration has already takes precedence.
            let target = override_path(&format!("{}{suffix}", narrow.name))?;
            if tree.get(target.as_str()).is_some() {
                continue;
            }

            let mut fields = Value::Object(terms.clone());
            narrow.select_in(&mut fields);
            let data = Data::new(fields.to_string().as_bytes());
            ops.push(tree.create_op(&target, Some(data), CreateMode::Persistent));
        }
        ops.push(Op::Delete { path: wide, version: Some(znode.stat().version) });
    }
    Ok(ops)
}

/// Recreates the override `name` with a different lifetime, if it exists.
async fn set_lifetime(node: &Node, caller: &Caller, name: &str, mode: CreateMode) {
    let Ok(path) = override_path(name) else { return };
    if node.local().get(path.as_str()).is_none() {
        return;
    }

    let plan = |tree: &Tree| {
        let Some(znode) = tree.get(path.as_str()) else { return Ok(vec![Op::NOOP]) };
        let data = Data::new(znode.bytes().unwrap_or_default());

        // Do not write these values over newer ones.
        let check = Op::Check { path: path.clone(), version: Some(znode.stat().version) };
        Ok([vec![check], tree.replace_ops(&path, data, mode)].concat())
    };
    log_failure(name, write::change(node, &caller.on_behalf(), plan).await.map(drop));
}

/// Deletes the override `name` if it exists. Failures are only logged.
async fn discard(node: &Node, caller: &Caller, name: &str) {
    let exists = override_path(name).is_ok_and(|path| node.local().get(path.as_str()).is_some());
    if exists {
        // The registry deletes the override itself, so the client needs no permission on overrides.
        log_failure(name, delete_override(node, &caller.on_behalf(), name).await);
    }
}

fn log_failure(name: &str, result: Result<(), ServiceError>) {
    if let Err(err) = result {
        let why = err.into_message();
        tracing::debug!(name, why, "cannot renew or remove an instance's override");
    }
}

/// Checks that the caller may steer the instance, and that the ACLs allow it to write the override
/// `name`.
///
/// The registry then writes the override on the caller's behalf, because its pattern covers the
/// whole service.
fn check_permission(
    node: &Node,
    caller: &Caller,
    path: &ZnodePath,
    name: &str,
) -> Result<(), ServiceError> {
    let authority = &caller.authority;
    let target = override_path(name)?;
    let tree = node.local();
    node.access().permit_at(SessionId::NONE, authority, path.as_str(), Right::Steer)?;

    // Check the override's own ACL if it exists, and otherwise that of its closest ancestor.
    let nearest = target.self_and_ancestors().find_map(|path| Some((path, tree.get(path)?)));
    let is_permitted = nearest.is_none_or(|(path, znode)| {
        let perms = if path == target.as_str() { Perms::WRITE } else { Perms::CREATE };
        permits(znode.acl(), authority, perms)
    });
    if is_permitted { Ok(()) } else { Err(ServiceError::from_code(Code::NoAuth)) }
}

fn override_path(name: &str) -> Result<ZnodePath, ServiceError> {
    Ok(ZnodePath::parse(&policy::policy_path(Kind::Overrides, name))?)
}

/// Creates or replaces the override for `scope`, with the kind-specific `fields`.
async fn write_override(
    node: &Node,
    caller: &Caller,
    scope: &Scope,
    mut fields: Value,
) -> Result<(), ServiceError> {
    fields["set_at_ms"] = json!(node.wall_ms());
    scope.select_in(&mut fields);

    let data = fields.to_string().into_bytes();
    Policy::parse(Kind::Overrides, &data)
        .map_err(|err| ServiceError::bad_arguments(err.to_string()))?;

    let path = override_path(&scope.name)?;
    write::change(node, caller, |tree| Ok(tree.put_ops(&path, Data::new(&data)))).await.map(drop)
}

/// Deletes the override `name`. A missing override is not an error.
async fn delete_override(node: &Node, caller: &Caller, name: &str) -> Result<(), ServiceError> {
    let op = Op::Delete { path: override_path(name)?, version: None };
    match write::submit(node, caller.for_next_request(), op).await {
        Err(err) if !err.has_code(Code::NoNode) => Err(err),
        _ => Ok(()),
    }
}

/// Returns the names of the overrides that set the status of the instance at `path`. Fails if one
/// of them also applies to other instances.
fn status_overrides(tree: &Tree, path: &ZnodePath) -> Result<Vec<String>, ServiceError> {
    let data = tree.get(path.as_str()).and_then(|znode| znode.data());
    let Some(claim) = tree.layouts().claim(path.as_str(), data.map(|data| &data[..])) else {
        return Ok(Vec::new());
    };

    let mut names = Vec::new();
    for (name, policy) in tree.policies().matching(Kind::Overrides, path.as_str()) {
        let PolicySpec::Overrides(overrides) = &policy.terms else { continue };
        let sets_status = policy.mode == Mode::Enforce
            && overrides.status.is_some()
            && overrides.target.selects(path.as_str(), &claim);
        if !sets_status {
            continue;
        }

        let is_single = policy.pattern.as_str() == path.as_str()
            || matches!(overrides.target, Target::Instance(_) | Target::Address(_, Some(_)));
        if !is_single {
            let command = format_command("override rm", &[shell_word(name)], "");
            let message = format!(
                "this status comes from override {name}, which applies to several instances: \
                     remove it with `{command}`"
            );
            return Err(ServiceError::bad_arguments(message));
        }
        names.push(name.to_string());
    }
    Ok(names)
}

/// Returns whether there is any override. Takes O(1).
pub(crate) fn has_overrides(tree: &Tree) -> bool {
    !tree.policies().has_none(Kind::Overrides)
}

/// Returns whether the status of the instance at `path` comes from an override that has been
/// written after the override `name` was created. An operator who created `name` meant to outrank
/// older ones.
fn has_later_status(tree: &Tree, path: &ZnodePath, name: &str) -> bool {
    let stat = |name: &str| Some(tree.get(override_path(name).ok()?.as_str())?.stat());
    let data = tree.get(path.as_str()).and_then(|znode| znode.bytes());
    let Some((claim, own)) = tree.layouts().claim(path.as_str(), data).zip(stat(name)) else {
        return false;
    };

    let mut policies = tree.policies().matching(Kind::Overrides, path.as_str());
    policies.any(|(other, policy)| {
        let PolicySpec::Overrides(overrides) = &policy.terms else { return false };
        policy.mode == Mode::Enforce
            && overrides.status.is_some()
            && overrides.target.selects(path.as_str(), &claim)
            && stat(other).is_none_or(|other| other.mzxid > own.czxid)
    })
}

/// Returns whether each `expected` value of the override `name` has been applied, or is superseded
/// by an override with higher precedence.
fn is_applied(patched: &Patched, name: &str, expected: &BTreeMap<String, Value>) -> bool {
    expected.iter().all(|(pointer, value)| {
        let by = patched.by.get(pointer);
        by.is_some_and(|by| by != name || patched.shown.get(pointer) == Some(value))
    })
}

/// Waits until the leader has patched the instance's data so that `is_done` holds, or until the
/// timeout. Returns immediately for layouts that expose overrides elsewhere.
async fn wait_for_patch(node: &Node, path: &ZnodePath, is_done: impl Fn(&Patched) -> bool) {
    let list = path.parent_str().unwrap_or_default();
    let is_roost =
        node.local().layouts().list_at(list).is_some_and(|list| list.layout == LayoutKind::Roost);

    let mut zxids = node.watching().zxids();
    let wait = async {
        while is_roost && !is_done(&node.local().patched(path)) {
            if zxids.next().await.is_none() {
                return;
            }
        }
    };

    if timeout(APPLY_TIMEOUT, wait).await.is_err() {
        tracing::debug!(%path, "the leader has not applied the override yet");
    }
}

#[cfg(test)]
mod tests {
    use super::{Scope, ZnodePath};

    #[test]
    fn an_id_is_never_a_wildcard() {
        for id in ["*", "**", "a*b"] {
            let path = ZnodePath::parse(&format!("/services/web/providers/{id}")).unwrap();
            let scope = Scope::for_path(&path);
            assert_eq!(scope.pattern, "/services/web/providers/*");
            assert_eq!(scope.address.as_deref(), Some(id));
        }
    }
}
