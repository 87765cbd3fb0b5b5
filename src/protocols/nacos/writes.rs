//! Registrations and updates of instances. Each instance has its own session, which the client is
//! unaware of.

use roost_cluster::node::{Consistency, Node};
use roost_core::registry::{CheckedService, OUT_OF_SERVICE, STARTING, STATUS_DEFAULT};
use roost_core::tree::Tree;
use roost_core::types::{Feature, Op, ZnodePath, Zxid};

use super::instance::{BeatTimeouts, InstanceParams, strip_ordinal};
use super::name::ServiceName;
use super::{NacosServer, increment};
use crate::services::registration::{
    drained_paths, has_started_healthy, is_drained, mark_by_heartbeat, mark_healthy_start,
    mark_repeated_warm_up, register_connected, renew_drained,
};
use crate::services::{self, Caller, ServiceError, write};

/// The field that marks an instance that has registered as disabled, and that an update has
/// enabled since.
const ENABLED_FIELD: &str = "roost_enabled_by_update";

/// How a client keeps its instance alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Liveness {
    /// By staying connected.
    Connection {
        /// How long the instance outlives the connection.
        timeout_ms: u32,
        /// Whether the connection has no instance in the service yet, as after a reconnect.
        is_first: bool,
    },
    /// By sending heartbeats.
    Heartbeats,
    /// By sending heartbeats, one of which has also registered the instance.
    OnlyHeartbeats,
}

/// Returns the path at which an instance is registered, or would be. The cluster is ignored when
/// matching an existing instance, because clients do not always send it.
pub(super) fn instance_path(
    tree: &Tree,
    name: &ServiceName,
    instance: &InstanceParams,
) -> Result<ZnodePath, ServiceError> {
    let (exact, [prefix, suffix]) = (instance.path(name)?, instance.name_affixes(name));

    let directory =
        tree.get(name.directory.as_str()).filter(|_| tree.get(exact.as_str()).is_none());
    let existing = directory.and_then(|directory| {
        let start = format!("{}/{prefix}", name.directory);
        let mut candidates =
            directory.children_after(&start).take_while(|path| path.name().starts_with(&prefix));
        candidates.find(|path| path.name().ends_with(&suffix))
    });
    Ok(existing.cloned().unwrap_or(exact))
}

/// Returns the paths of all registrations at the address of `instance`: the one from
/// [`instance_path`], followed by the others from the same batch.
pub(super) fn paths_at_address(
    tree: &Tree,
    name: &ServiceName,
    instance: &InstanceParams,
) -> Result<Vec<ZnodePath>, ServiceError> {
    let [prefix, suffix] = instance.name_affixes(name);
    let start = format!("{}/{prefix}", name.directory);
    let directory = tree.get(name.directory.as_str()).into_iter();
    let candidates = directory
        .flat_map(|directory| directory.children_after(&start))
        .take_while(|path| path.name().starts_with(&prefix));
    let others = candidates
        .filter(|path| strip_ordinal(path.name()).is_some_and(|base| base.ends_with(&suffix)));

    Ok(std::iter::once(instance_path(tree, name, instance)?).chain(others.cloned()).collect())
}

/// Records an HTTP heartbeat, and returns `false` if the provider must register again.
///
/// As in Nacos, a heartbeat makes an instance healthy even if it has registered as unhealthy, which
/// is the default of the Go client.
pub(super) async fn renew(
    node: &Node,
    caller: &Caller,
    name: &ServiceName,
    instance: &InstanceParams,
) -> Result<bool, ServiceError> {
    let path = instance_path(&node.local(), name, instance)?;
    if !services::renew(node, caller, &path).await? {
        return Ok(renew_if_drained(node, caller, name, instance));
    }

    let tree = node.local();
    if instance.is_ephemeral
        && let Some(op) = startup_op(&tree, &path)
        && let Some(session) = tree.own_session(path.as_str())
    {
        // Writing in the instance's session keeps the op away from a successor at the same path.
        let owner = Caller { session, ..caller.on_behalf().planned_at(&tree) };

        // The instance is renewed even if this fails, and the next heartbeat tries again.
        drop(Box::pin(write::submit(node, owner, op)).await);
    }
    Ok(true)
}

/// Returns the op that marks the instance at `path` as up, if it is starting and no override or
/// drain decides its status.
fn startup_op(tree: &Tree, path: &ZnodePath) -> Option<Op> {
    let mut registered = tree.registered(path)?;
    if registered["status"] != STARTING || tree.patched(path).shown.contains_key("/status") {
        return None;
    }

    registered["status"] = STATUS_DEFAULT.into();
    tree.update_registered_op(path, &registered)
}

/// Returns whether the registration at `path` has [`ENABLED_FIELD`].
fn is_enabled_by_update(tree: &Tree, path: &ZnodePath) -> bool {
    tree.registered(path).is_some_and(|json| json[ENABLED_FIELD] == true)
}

/// Records a heartbeat for an instance that a drain has removed, and returns whether there is one.
/// The cluster is ignored, as in [`instance_path`].
fn renew_if_drained(
    node: &Node,
    caller: &Caller,
    name: &ServiceName,
    instance: &InstanceParams,
) -> bool {
    let [prefix, suffix] = instance.name_affixes(name);
    let Ok(prefix) = name.directory.child(&prefix) else { return false };

    drained_paths(&node.local(), &prefix)
        .into_iter()
        .any(|path| path.name().ends_with(&suffix) && renew_drained(node, caller, &path))
}

/// Registers an instance, or replaces its registration. Returns its path.
pub(super) async fn register(
    server: &NacosServer,
    caller: &Caller,
    name: &ServiceName,
    instance: InstanceParams,
    liveness: Liveness,
) -> Result<ZnodePath, ServiceError> {
    let node = server.node();
    let tree = server.node().local();
    let BeatTimeouts { unhealthy_ms, grace_ms } = instance.timeouts();
    let is_ephemeral = instance.is_ephemeral;

    // Reuse the path of an existing registration, which may differ in the cluster.
    let path = instance_path(&tree, name, &instance)?;
    let mut registration = instance.into_registration(name)?;
    registration.id = Some(path.name().to_owned());
    if liveness == Liveness::OnlyHeartbeats {
        mark_by_heartbeat(&mut registration);
    }

    let mut keeps_drain = is_ephemeral && matches!(liveness, Liveness::Connection { .. });
    match (registration.status.as_deref(), liveness) {
        // A client repeats its original registration when it reconnects, which must not undo an
        // update.
        (Some(OUT_OF_SERVICE), Liveness::Connection { is_first: true, .. })
            if is_ephemeral && is_enabled_by_update(&tree, &path) =>
        {
            registration.status = Some(STATUS_DEFAULT.to_owned());
            registration.more.insert(ENABLED_FIELD.to_owned(), true.into());
        }

        // A drained provider that registers as unhealthy is leaving, and stays drained. If it may
        // also start that way, it may have restarted instead, so its drain ends at the deadline.
        (Some(STARTING), Liveness::Heartbeats) if is_drained(&tree, &path) => {
            if has_started_healthy(&tree, &path) {
                mark_healthy_start(&mut registration);
                keeps_drain = true;
            } else {
                mark_repeated_warm_up(&mut registration);
            }
        }

        // An earlier version would drop the mark, so every repeated registration would be a write.
        (None | Some(STATUS_DEFAULT | OUT_OF_SERVICE), Liveness::Heartbeats)
            if is_ephemeral && tree.has(Feature::WarmUpsInDrains) =>
        {
            mark_healthy_start(&mut registration);
        }
        _ => {}
    }

    let timeout_ms = match liveness {
        // A persistent instance depends on its health check instead of its client. Registering it
        // again keeps the check's latest result.
        _ if !is_ephemeral => {
            let mut checked =
                CheckedService::from_metadata(&registration.metadata).unwrap_or_default();
            let previous =
                tree.checked(&path).map(|(_, previous, _)| previous.checks).unwrap_or_default();
            checked.inherit_results(&previous, true, tree.cluster_ms());
            checked.store(&mut registration.metadata);
            checked.timeout_ms()
        }
        Liveness::Connection { timeout_ms, .. } => timeout_ms,
        Liveness::Heartbeats | Liveness::OnlyHeartbeats
            if node.cluster().wait_for_feature(Feature::InstancesOutlivePrograms).await =>
        {
            registration.removed_after_ms = Some(grace_ms);
            u32::try_from(unhealthy_ms).unwrap_or(u32::MAX)
        }
        // During a rolling upgrade, the instance stays healthy until it is removed.
        Liveness::Heartbeats | Liveness::OnlyHeartbeats => {
            u32::try_from(unhealthy_ms + grace_ms).unwrap_or(u32::MAX)
        }
    };

    let path = if keeps_drain {
        register_connected(node, caller, registration, timeout_ms).await?
    } else {
        services::register(node, caller, registration, timeout_ms).await?
    };
    increment(&server.0.counters.registrations);
    Ok(path)
}

/// Applies an operator's update of an instance's weight, metadata or `enabled` flag, as sent by
/// Spring's `serviceregistry` endpoint. Omitted values stay unchanged. Except for `enabled=true`,
/// the update is stored as an override of what the provider registers.
pub(super) async fn update(
    node: &Node,
    caller: &Caller,
    name: &ServiceName,
    instance: InstanceParams,
) -> Result<(), ServiceError> {
    let tree = node.read(Consistency::Linearizable, Zxid(0)).await?.tree;
    let weight = instance.registry_weight();

    for path in paths_at_address(&tree, name, &instance)? {
        // Set the status first, so that a client that may not change it changes nothing at all.
        if let Some(is_enabled) = instance.is_enabled {
            set_enabled(node, caller, &path, is_enabled).await?;
        }
        services::set_values(node, caller, &path, weight, instance.metadata.clone()).await?;
    }
    Ok(())
}

/// Enables or disables the instance at `path`. Only disabling creates an override.
async fn set_enabled(
    node: &Node,
    caller: &Caller,
    path: &ZnodePath,
    is_enabled: bool,
) -> Result<(), ServiceError> {
    if !is_enabled {
        let disabled = (OUT_OF_SERVICE, "disabled by a client of Nacos");
        return services::set_status(node, caller, path, Some(disabled)).await;
    }

    services::set_status(node, caller, path, None).await?;

    // An instance that has registered as disabled is enabled in its own registration. An override
    // would outrank both what the provider registers later and the overrides of its service.
    let tree = node.local();
    let Some(session) = enabling_op(&tree, path).and(tree.own_session(path.as_str())) else {
        return Ok(());
    };

    // Writing in the instance's session keeps the op away from a successor at the same path.
    let owner = Caller { session, ..caller.on_behalf() };
    let plan = |tree: &Tree| {
        let is_same = tree.own_session(path.as_str()) == Some(session);
        Ok(vec![enabling_op(tree, path).filter(|_| is_same).unwrap_or(Op::NOOP)])
    };
    write::change(node, &owner, plan).await.map(drop)
}

/// Returns the op that marks the instance at `path` as up, if it has registered as disabled.
fn enabling_op(tree: &Tree, path: &ZnodePath) -> Option<Op> {
    let mut registered = tree.registered(path).filter(|json| json["status"] == OUT_OF_SERVICE)?;
    registered["status"] = STATUS_DEFAULT.into();
    registered[ENABLED_FIELD] = true.into();
    tree.update_registered_op(path, &registered)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tokio_util::sync::CancellationToken;

    use roost_cluster::node::testing::put;
    use roost_core::access::{GRANTS, LOGINS, USER_SCHEME, USERS};
    use roost_core::tree::Tree;
    use roost_core::types::{AclId, Code, SessionId};

    use super::*;

    #[tokio::test]
    async fn client_that_may_not_remove_an_override_changes_nothing() {
        let mut tree = Tree::new();
        let mut put = |path: &str, data: Value| {
            put(&mut tree, SessionId::NONE, path, &data.to_string());
        };
        put(&format!("{USERS}/ann"), json!({}));
        for (may, pattern) in [("register", "/services/**"), ("steer", "/services/shop/**")] {
            let grant = json!({"may": may, "pattern": pattern, "to": ["user:ann"]});
            put(&format!("{GRANTS}/{may}"), grant);
        }
        put(LOGINS, json!({"required": true}));

        // An operator has overridden one instance, with a pattern that is wider than the client's
        // permission.
        let policy = json!({"set_by": "a", "reason": "b", "pattern": "/services/**", "ip": "10.0.0.7:80", "status": "draining"});
        put("/roost/policies/overrides/x", policy);

        let server = NacosServer::new(Node::with_tree(tree).await, CancellationToken::new());
        let authority = vec![AclId { scheme: USER_SCHEME.to_owned(), id: "ann".to_owned() }];
        let caller = Caller::new(authority);
        let name = ServiceName::new("", "", "shop").unwrap();
        let with_weight = |weight: u32| {
            let fields = json!({"ip": "10.0.0.7", "port": 80, "weight": weight, "enabled": true});
            InstanceParams::parse(fields.as_object().unwrap()).unwrap()
        };

        let path =
            register(&server, &caller, &name, with_weight(1), Liveness::Heartbeats).await.unwrap();
        let err = update(server.node(), &caller, &name, with_weight(2)).await.unwrap_err();
        assert!(err.has_code(Code::NoAuth), "{err:?}");
        let data = server.node().local().registered(&path).unwrap();
        assert_eq!(data["weight"], 100);
        server.node().stop().await;
    }
}
