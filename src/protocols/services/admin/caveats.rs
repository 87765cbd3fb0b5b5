//! What a drain cannot know or has not achieved, in words for the operator.

use roost_cluster::node::{Node, PollingApi, UnconnectedConsumers};
use roost_core::api::DrainDelay;
use roost_core::registry::{PERSISTENT, Protocol};
use roost_core::system::{BY_HEARTBEAT_FIELD, RUN_ID_FIELD};
use roost_core::tree::Tree;
use roost_core::types::{Feature, ZnodePath};

use crate::services::registration::{declared_registration, is_drained};

const ENDS_WITH_REGISTRATION: &str = "roost cannot tell whether this client has restarted, so the \
    drain ends if it registers again";
const ENDS_AT_DEADLINE: &str = "roost cannot tell whether this client has restarted, so it gets \
    traffic if it registers again after the deadline: stop it before then";
const OUTLASTS_RESTART: &str = "roost cannot tell whether this client has restarted, so it gets \
    traffic if it registers again after the deadline. If it stops without deregistering, wait for \
    the deadline or run `roost drain --end` before you start it";

/// Returns what to expect if roost cannot tell a restart of the provider at `path` from a repeated
/// registration.
pub(super) fn restart_caveat(tree: &Tree, path: &ZnodePath) -> Option<String> {
    let Some(owner) = tree.get(path.as_str())?.ephemeral_owner() else {
        // Without a lease, a restarted process repeats the same put.
        return path.key().is_some().then(|| OUTLASTS_RESTART.to_owned());
    };

    // A lease or a ZooKeeper session belongs to one run of a process.
    let session = tree.session(owner)?;
    if path.key().is_some() || session.owner().is_some() {
        return None;
    }

    let registration = declared_registration(tree, path)?;
    if registration.more.contains_key(RUN_ID_FIELD) && tree.has(Feature::RunIds) {
        return None;
    }

    let caveat = match Protocol::detect(path.name(), &registration.metadata) {
        Protocol::Roost => ENDS_AT_DEADLINE,
        Protocol::Consul => OUTLASTS_RESTART,
        Protocol::Nacos if path.name().ends_with(PERSISTENT) => OUTLASTS_RESTART,
        Protocol::Nacos if registration.more.contains_key(BY_HEARTBEAT_FIELD) => ENDS_AT_DEADLINE,
        // A gRPC client is recognized by its connection.
        Protocol::Nacos if registration.removed_after_ms.is_none() => return None,
        Protocol::Nacos | Protocol::Eureka => ENDS_WITH_REGISTRATION,
    };
    Some(caveat.to_owned())
}

/// Returns a caveat if the instance at `path` is back in service, although it was just drained.
pub(super) fn ended_caveat(tree: &Tree, path: &ZnodePath) -> Option<String> {
    let is_back = tree.get(path.as_str()).is_some() && !is_drained(tree, path);
    is_back.then(|| {
        format!("{path} is no longer drained: it has registered again, or the drain was cancelled")
    })
}

/// Returns the caveat for consumers that poll through `api`.
pub(super) fn polling_caveat(api: PollingApi) -> String {
    let (clients, pause) = match api {
        PollingApi::Dns => ("DNS clients", "their lookup interval plus dns.ttl_s"),
        PollingApi::Eureka => ("Eureka clients", "their registryFetchIntervalSeconds"),
        PollingApi::NacosHttp => ("Nacos HTTP clients", "their polling interval"),
    };
    format!(
        "{clients} poll this service and cannot confirm a drain: keep the instance running for {pause}"
    )
}

/// Adds the time that subscribers may need to reconnect to the `delay` of their framework, which
/// only starts after that.
pub(super) fn with_reconnect_delay(
    node: &Node,
    delay: Option<DrainDelay>,
    unconnected: &UnconnectedConsumers,
) -> Option<DrainDelay> {
    let Some((id, ms)) = unconnected.reconnecting.iter().max_by_key(|(_, ms)| **ms) else {
        return delay;
    };

    let is_member = node.cluster().local_status().members.iter().any(|it| it.member.node == *id);
    let event = if is_member { "an outage" } else { "the removal" };
    let mut total = DrainDelay {
        cause: format!("consumers that are reconnecting after {event} of node {id}"),
        remaining_ms: *ms,
    };
    if let Some(DrainDelay { cause, remaining_ms }) = delay {
        total.cause += &format!(", and {cause}");
        total.remaining_ms += remaining_ms;
    }
    Some(total)
}
