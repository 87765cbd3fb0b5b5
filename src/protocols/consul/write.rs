//! The write endpoints: service and check registration, TTL updates and maintenance mode.
//!
//! Each instance has its own session, which TTL updates renew. An update that changes nothing
//! causes no write.

use std::net::IpAddr;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{FromRequest, Request};
use axum::http::StatusCode;
use serde_json::Value;

use roost_cluster::node::{Consistency, Happened};
use roost_core::access::Right;
use roost_core::api::Registration;
use roost_core::identity::Network;
use roost_core::registry::{CheckStatus, CheckedService, HealthCheck, OUT_OF_SERVICE};
use roost_core::types::{Code, Feature, Zxid, escape_name};
use roost_net::text::{strip_bom, syntax_error};

use super::ConsulServer;
use super::definition::{
    CheckContext, ServiceDefinition, parse_added_check, parse_check_service_id,
};
use super::host_names::add_host_name;
use super::limits::CONSUL_BODY_BYTES_MAX;
use super::query_options::parse_bool;
use super::registrations::{ConsulRegistration, IdKind, find_previous, require};
use super::request::ConsulRequest;
use super::response::ConsulError;
use crate::http_server::{BODY_TIMED_OUT, BodyBudget, BodyError, try_read_body};
use crate::services;

/// A request body of at most `BYTES_MAX` bytes. It counts against the memory limit for bodies until
/// it is dropped.
pub(super) struct RawBody<const BYTES_MAX: usize> {
    pub(super) bytes: Bytes,
    budget: BodyBudget,
}

impl<const BYTES_MAX: usize> FromRequest<Arc<ConsulServer>> for RawBody<BYTES_MAX> {
    type Rejection = ConsulError;

    async fn from_request(
        mut request: Request,
        server: &Arc<ConsulServer>,
    ) -> Result<RawBody<BYTES_MAX>, ConsulError> {
        let label = "the request size in bytes";
        let budget = BodyBudget::new(request.extensions().get());
        request.extensions_mut().insert(budget.clone());

        match try_read_body(request, &server.bodies, label, BYTES_MAX).await {
            Ok(bytes) => Ok(RawBody { bytes, budget }),
            // Unlike 400, this status tells clients that they can retry.
            Err(BodyError::TimedOut) => {
                Err(ConsulError::new(StatusCode::REQUEST_TIMEOUT, BODY_TIMED_OUT))
            }
            Err(BodyError::Rejected(err)) => Err(err.into()),
        }
    }
}

impl<const BYTES_MAX: usize> RawBody<BYTES_MAX> {
    /// Parses the body as JSON, once there is memory for that.
    pub(super) async fn json(&self, server: &ConsulServer) -> Result<Value, ConsulError> {
        self.budget.reserve_json(&server.node, &self.bytes).await?;
        parse_json(&self.bytes)
    }
}

/// A JSON request body. It counts against the memory limit for bodies until it is dropped.
pub(super) struct JsonBody {
    pub(super) body: Value,
    pub(super) _budget: BodyBudget,
}

impl FromRequest<Arc<ConsulServer>> for JsonBody {
    type Rejection = ConsulError;

    async fn from_request(
        request: Request,
        server: &Arc<ConsulServer>,
    ) -> Result<JsonBody, ConsulError> {
        let raw = RawBody::<CONSUL_BODY_BYTES_MAX>::from_request(request, server).await?;
        let body = raw.json(server).await?;
        Ok(JsonBody { body, _budget: raw.budget })
    }
}

/// Parses a request body as JSON. The error says where the syntax is wrong.
fn parse_json(body: &[u8]) -> Result<Value, ConsulError> {
    // Invalid UTF-16 is left for the JSON parser to reject.
    let decoded = strip_bom(body);
    let json = decoded.as_deref().unwrap_or(body);
    serde_json::from_slice::<Value>(json).map_err(|err| {
        let reason = syntax_error(&err, json, err.line(), err.column());
        ConsulError::bad_request(format!("Request decode failed: {reason}"))
    })
}

/// Calls `parse` with the context that check definitions in this request are validated against.
async fn with_check_context<T>(
    request: &ConsulRequest,
    parse: impl FnOnce(&CheckContext<'_>) -> T,
) -> T {
    let node = &request.server.node;
    let client = request.client_ip;

    // The client's own address may be probed even if it is outside the configured networks.
    let may_probe_client = node.instances().may_probe_address(client, client).await;
    let may_probe = |ip: IpAddr| {
        let network = Network::parse(&ip.to_string());
        may_probe_client && ip == client
            || network.is_some_and(|network| node.instances().may_probe(&[network]))
    };

    let ttl_ms_max = node.sessions().negotiate_timeout_ms(u32::MAX);
    let resolves_names = node.local().has(Feature::ResolvedChecks);
    parse(&CheckContext {
        client,
        node: &request.node_name,
        may_probe: &may_probe,
        resolves_names,
        ttl_ms_max,
    })
}

/// Handles `PUT /v1/agent/service/register`. When a host re-registers an instance, the checks keep
/// their current results.
pub(super) async fn register(
    request: ConsulRequest,
    JsonBody { body, _budget: _room }: JsonBody,
) -> Result<StatusCode, ConsulError> {
    let node = &request.server.node;
    let definition =
        with_check_context(&request, |context| ServiceDefinition::parse(body, context)).await;
    let mut definition = definition
        .map_err(|reason| ConsulError::bad_request(format!("Invalid service: {reason}")))?;
    Box::pin(add_host_name(&request, &mut definition)).await;

    // Carry the check results over from an earlier registration.
    let existing = find_previous(&request, &definition).await?;
    let replace_checks = match request.options.param("replace-existing-checks") {
        Some(value) => {
            parse_bool("replace-existing-checks", value).map_err(ConsulError::bad_request)?
        }
        None => false,
    };
    let known: Vec<_> = existing.iter().flat_map(|it| it.own_checks()).cloned().collect();

    // Only a TTL check can count as failing from its registration on, and so needs the exact time.
    let has_ttl = definition.service.has_ttl();
    let cluster_ms =
        if has_ttl { node.leader_cluster_ms().await? } else { node.local().cluster_ms() };
    definition.service.inherit_results(&known, replace_checks, cluster_ms);

    store_instance(&request, definition, existing.as_ref()).await?;
    Ok(StatusCode::OK)
}

/// Registers an instance in place of the `previous` one with its ID.
pub(super) async fn store_instance(
    request: &ConsulRequest,
    definition: ServiceDefinition,
    previous: Option<&ConsulRegistration>,
) -> Result<(), ConsulError> {
    let node = &request.server.node;
    let ServiceDefinition { name, host, port, weight, meta: mut metadata, service } = definition;
    service.store(&mut metadata);

    let id = Some(CheckedService::znode_name(&service.id, &escape_name(&service.node).to_string()));
    let registration = Registration {
        service: Some(name),
        id,
        host,
        port,
        weight,
        metadata,
        ..Registration::default()
    };
    let path =
        services::register(node, &request.caller, registration, service.timeout_ms()).await?;

    // The same ID may have been registered under another service name or from another address.
    if let Some(previous) = previous.filter(|previous| previous.path != path) {
        services::remove(node, &request.caller, std::slice::from_ref(&previous.path)).await?;
    }
    Ok(())
}

/// Handles `PUT /v1/agent/service/deregister/{id}`.
pub(super) async fn deregister(request: ConsulRequest) -> Result<StatusCode, ConsulError> {
    match require(&request, IdKind::Service, &request.path_param).await {
        Ok(registration) => {
            services::remove(&request.server.node, &request.caller, &[registration.path]).await?;
        }
        Err(error) if error.status == StatusCode::NOT_FOUND && was_removed(&request) => {}
        Err(error) => return Err(error),
    }
    Ok(StatusCode::OK)
}

/// Returns whether a drain or an operator has removed the instance that `request` names. Its
/// application does not know that, and would log an error each time that it is deployed.
fn was_removed(request: &ConsulRequest) -> bool {
    let node = &request.server.node;
    let host = escape_name(&request.node_name).to_string();
    let name = CheckedService::znode_name(&request.path_param, &host);

    node.monitoring().recent_departure(&name).is_some_and(|departure| {
        departure.what == Happened::Removed
            && node.local().may(&request.caller.authority, departure.path.as_str(), Right::Register)
    })
}

/// Handles `PUT /v1/agent/service/maintenance/{id}`. Maintenance mode is implemented as a status
/// override.
pub(super) async fn maintenance(request: ConsulRequest) -> Result<StatusCode, ConsulError> {
    let enable = request.options.param("enable").filter(|value| !value.is_empty());
    let enable = enable.ok_or_else(|| ConsulError::bad_request("Missing value for enable"))?;
    let enable = parse_bool("enable", enable).map_err(ConsulError::bad_request)?;

    // The override that this request undoes may have been set through another node.
    if !enable {
        request.server.node.read(Consistency::Linearizable, Zxid(0)).await?;
    }

    let registration = require(&request, IdKind::Service, &request.path_param).await?;
    let reason = request.options.param("reason").filter(|reason| !reason.is_empty());
    let status = enable.then_some((OUT_OF_SERVICE, reason.unwrap_or("maintenance mode")));
    services::set_status(&request.server.node, &request.caller, &registration.path, status).await?;
    Ok(StatusCode::OK)
}

/// Handles `PUT /v1/agent/check/register`, which adds a check to an existing instance.
pub(super) async fn register_check(
    request: ConsulRequest,
    JsonBody { body, _budget: _room }: JsonBody,
) -> Result<StatusCode, ConsulError> {
    let invalid = |reason: String| ConsulError::bad_request(format!("Invalid check: {reason}"));
    let id = parse_check_service_id(body.clone()).map_err(invalid)?;
    let registration = require(&request, IdKind::Service, &id).await?;
    let check = with_check_context(&request, |context| {
        parse_added_check(body, &registration.host, context)
    })
    .await;
    let node = &request.server.node;
    let check = check.map_err(invalid)?;

    let add = |record: &mut CheckedService, cluster_ms| record.add(check.clone(), cluster_ms);
    services::change_checks(node, &request.caller, &registration.path, add).await?;
    Ok(StatusCode::OK)
}

/// Handles `PUT /v1/agent/check/deregister/{id}`.
pub(super) async fn deregister_check(request: ConsulRequest) -> Result<StatusCode, ConsulError> {
    let registration = require(&request, IdKind::Check, &request.path_param).await?;
    let remove = |record: &mut CheckedService, _| {
        record.checks.retain(|check| check.id != request.path_param)
    };
    services::change_checks(&request.server.node, &request.caller, &registration.path, remove)
        .await?;
    Ok(StatusCode::OK)
}

/// Handles the `pass`, `warn` and `fail` endpoints of a TTL check. The output is in `?note`.
pub(super) async fn set_check_status(
    request: ConsulRequest,
    status: CheckStatus,
) -> Result<StatusCode, ConsulError> {
    let output = request.options.param("note").unwrap_or_default();
    update_ttl(&request, status, output).await
}

/// Handles `PUT /v1/agent/check/update/{id}`, which has the status and output in its body.
pub(super) async fn update_check(
    request: ConsulRequest,
    JsonBody { body, _budget: _room }: JsonBody,
) -> Result<StatusCode, ConsulError> {
    let field = |name: &str| {
        let lower = name.to_ascii_lowercase();
        body.get(name).or_else(|| body.get(lower)).and_then(Value::as_str).unwrap_or_default()
    };

    let status = CheckStatus::parse(field("Status"));
    let status = status.ok_or_else(|| {
        ConsulError::bad_request(format!("Invalid check status: {:?}", field("Status")))
    })?;
    update_ttl(&request, status, field("Output")).await
}

/// Records a result for the TTL check whose ID is in the URL. Fails if the check has no TTL.
async fn update_ttl(
    request: &ConsulRequest,
    status: CheckStatus,
    output: &str,
) -> Result<StatusCode, ConsulError> {
    let node = &request.server.node;
    let id = request.path_param.as_str();
    let registration = require(request, IdKind::Check, id).await?;
    if !registration.record.checks.iter().any(|check| check.id == id && check.ttl_ms.is_some()) {
        let message = format!("CheckID {id:?} does not have associated TTL");
        return Err(ConsulError::new(StatusCode::INTERNAL_SERVER_ERROR, message));
    }

    let result = (status, HealthCheck::truncate_output(output));
    let mut outcome = services::report(node, &request.caller, &registration.path, id, result).await;
    if outcome.as_ref().is_err_and(|err| err.has_code(Code::QuotaExceeded)) {
        // The status decides who gets traffic, so record it even if its output does not fit.
        let caller = request.caller.for_next_request();
        outcome = services::report(node, &caller, &registration.path, id, (status, "")).await;
    }
    outcome?;
    Ok(StatusCode::OK)
}
