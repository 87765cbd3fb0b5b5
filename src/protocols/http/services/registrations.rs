//! Registration and deregistration. Instances and consumers manage their own registrations, and
//! operators can remove those of any session.

use std::collections::{BTreeMap, BTreeSet};

use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::{IntoParams, ToSchema};

use roost_core::api::{Deregistered, Deregistration, Done, Registered, Registration};
use roost_core::registry::Consumer;
use roost_core::types::{Code, ZnodePath, Zxid};

use super::run_id::RunId;
use super::{ServiceUrl, check_fields, split_namespace};
use crate::http::{
    BodyRequest, Caller, HttpResult, HttpServer, IfMatch, IfNoneMatch, PathParam, QueryRequest,
    ServiceError, answer, retries,
};
use crate::services::registration::{
    EntryOutcome, NewRegistration, RegistrationResult, register_all,
};
use crate::services::{admin, registration, write};

#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct Register {
    /// The instances to register. Each must specify its `service`.
    providers: Vec<Registration>,
}

#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct RegisterConsumer {
    /// Arbitrary information about the consumer.
    #[serde(default)]
    metadata: BTreeMap<String, String>,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AllRegistered)]
pub(crate) struct AllRegisteredBody<'a> {
    /// One entry per instance, in request order.
    providers: Vec<OneRegistered<'a>>,
    /// The zxid of the transaction that registered the instances.
    zxid: u64,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct OneRegistered<'a> {
    /// The service name.
    service: &'a str,
    /// The instance ID.
    id: &'a str,
    /// The path of the instance's znode.
    path: &'a str,
    /// Whether the registration is new. False if the session had already registered the instance.
    created: bool,
    /// The zxid of the transaction that created the registration. A different value means a
    /// different registration.
    incarnation: u64,
}

async fn register_one(
    server: &HttpServer,
    caller: &Caller,
    entry: NewRegistration,
    create_only: bool,
) -> HttpResult {
    let entries = [entry.require_new(create_only)];
    let registered = register_all(server.node(), caller, &entries, None).await;
    let registered = if create_only {
        registered.map_err(|err| err.for_create_only(&entries[0].path))
    } else {
        registered
    };

    let RegistrationResult { entries: outcomes, zxid, .. } = registered?;
    let EntryOutcome { is_created, incarnation } =
        outcomes.first().copied().ok_or_else(|| write::idempotency_key_mismatch(zxid))?;
    let status = if is_created { StatusCode::CREATED } else { StatusCode::OK };
    let [NewRegistration { service: name, id, path, .. }] = entries;
    let body = Registered { name, id, path: path.to_string(), incarnation, zxid: zxid.0 };
    Ok(answer::json_at(status, zxid, &body))
}

/// The hint for a client that sends `If-Match` with a registration request.
const IF_MATCH_HINT: &str = "only the session that owns a registration can replace it";

/// Registers an instance. If the session has already registered it, its data is replaced.
#[utoipa::path(post, path = "/v1/services/{name}/providers", tag = "services",
    params(("If-None-Match" = Option<String>, Header, description = "`*`: succeed only if no instance has this ID"),
        ("Roost-Run-Id" = Option<String>, Header, description = "A random string that is new for each start of the process. A drain lasts until it changes"),
        ("Roost-Session" = String, Header, description = "The session that owns the registration")),
    request_body = Registration,
    responses((status = 201, description = "The instance was registered", body = Registered),
        (status = 200, description = "The registration's data was replaced", body = Registered)))]
pub(crate) async fn register_provider(
    PathParam(url): PathParam<ServiceUrl>,
    if_match: IfMatch,
    if_none_match: IfNoneMatch,
    run_id: RunId,
    BodyRequest { server, caller, body }: BodyRequest<Registration>,
) -> HttpResult {
    if_match.ensure_absent(IF_MATCH_HINT)?;
    let create_only = if_none_match.is_create_only()?;

    check_fields(&server, &body).await?;
    let registration = run_id.add_to(url.apply_to(body)?);
    let entry = NewRegistration::for_provider(server.node(), registration).await?;
    register_one(&server, &caller, entry, create_only).await
}

/// Registers a consumer. If the session has already registered it, its data is replaced.
#[utoipa::path(put, path = "/v1/services/{name}/consumers/{id}", tag = "services",
    params(("id" = String, Path, description = "The consumer ID, unique within the service"),
        ("If-None-Match" = Option<String>, Header, description = "`*`: succeed only if no consumer has this ID"),
        ("Roost-Session" = String, Header, description = "The session that owns the registration")),
    request_body = RegisterConsumer,
    responses((status = 201, description = "The consumer was registered", body = Registered),
        (status = 200, description = "The registration's data was replaced", body = Registered)))]
pub(crate) async fn register_consumer(
    PathParam(url): PathParam<ServiceUrl>,
    if_match: IfMatch,
    if_none_match: IfNoneMatch,
    BodyRequest { server, caller, body }: BodyRequest<RegisterConsumer>,
) -> HttpResult {
    if_match.ensure_absent(IF_MATCH_HINT)?;
    let create_only = if_none_match.is_create_only()?;

    let path = url.consumer_path()?;
    let consumer = Consumer { metadata: body.metadata };
    let entry = NewRegistration::for_consumer(url.name, path, &consumer)?;
    register_one(&server, &caller, entry, create_only).await
}

/// Registers several instances atomically: either all succeed, or none does.
#[utoipa::path(post, path = "/v1/register", tag = "services",
    params(("If-None-Match" = Option<String>, Header, description = "`*`: succeed only if none of the instances exists"),
        ("Roost-Run-Id" = Option<String>, Header, description = "A random string that is new for each start of the process. A drain lasts until it changes"),
        ("Roost-Session" = String, Header, description = "The session that owns the registrations")),
    request_body = Register,
    responses((status = 200, description = "All instances were registered", body = AllRegisteredBody)))]
pub(crate) async fn register(
    if_none_match: IfNoneMatch,
    run_id: RunId,
    BodyRequest { server, caller, body }: BodyRequest<Register>,
) -> HttpResult {
    let create_only = if_none_match.has_wildcard();

    let mut entries = Vec::with_capacity(body.providers.len());
    let mut paths = BTreeSet::new();
    for (index, registration) in body.providers.into_iter().enumerate() {
        check_fields(&server, &registration).await.map_err(|err| err.with_index(index))?;
        let entry = NewRegistration::for_provider(server.node(), run_id.add_to(registration)).await;
        let entry = entry.map_err(|err| err.with_index(index))?;
        if !paths.insert(entry.path.clone()) {
            let message = format!("{} appears twice in this request", entry.path);
            return Err(ServiceError::bad_arguments(message).with_index(index));
        }
        entries.push(entry.require_new(create_only));
    }
    if entries.is_empty() {
        return Err(ServiceError::bad_arguments("providers must not be empty"));
    }

    let registered = register_all(server.node(), &caller, &entries, None).await;
    let RegistrationResult { entries: outcomes, zxid, .. } = registered.map_err(|err| {
        let index = err.details().multi_index.unwrap_or(0) as usize;
        match entries.get(index) {
            Some(entry) if create_only && err.has_code(Code::NodeExists) => {
                err.for_create_only(&entry.path).with_index(index)
            }
            _ => err,
        }
    })?;

    let providers = entries.iter().zip(outcomes).map(|(entry, outcome)| OneRegistered {
        service: &entry.service,
        id: &entry.id,
        path: entry.path.as_str(),
        created: outcome.is_created,
        incarnation: outcome.incarnation,
    });
    answer::ok(zxid, &AllRegisteredBody { providers: providers.collect(), zxid: zxid.0 })
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DeregisterParams {
    /// Remove the registration even if it belongs to another session.
    #[serde(default)]
    force: bool,
}

/// Deregisters an instance.
#[utoipa::path(delete, path = "/v1/services/{name}/providers/{id}", tag = "services",
    params(DeregisterParams),
    responses((status = 200, description = "The registration was removed", body = Done)))]
pub(crate) async fn deregister_provider(
    PathParam(url): PathParam<ServiceUrl>,
    request: QueryRequest<DeregisterParams>,
    if_match: IfMatch,
) -> HttpResult {
    let path = url.find_provider(&request.server, &request.caller).await?;
    deregister_one(request, &if_match, path).await
}

/// Deregisters a consumer.
#[utoipa::path(delete, path = "/v1/services/{name}/consumers/{id}", tag = "services",
    params(DeregisterParams),
    responses((status = 200, description = "The registration was removed", body = Done)))]
pub(crate) async fn deregister_consumer(
    PathParam(url): PathParam<ServiceUrl>,
    request: QueryRequest<DeregisterParams>,
    if_match: IfMatch,
) -> HttpResult {
    deregister_one(request, &if_match, url.consumer_path()?).await
}

async fn deregister_one(
    QueryRequest { server, caller, params }: QueryRequest<DeregisterParams>,
    if_match: &IfMatch,
    path: ZnodePath,
) -> HttpResult {
    if_match.ensure_absent(IF_MATCH_HINT)?;
    answer::done(registration::deregister(server.node(), caller, path, params.force).await?)
}

/// A selection of registrations to remove.
// This type only feeds the OpenAPI document.
#[derive(Serialize, ToSchema)]
pub(crate) struct DeregisterInNamespace {
    /// The namespace of `services`. Default: the default namespace.
    namespace: Option<String>,
    #[serde(flatten)]
    selection: Deregistration,
}

/// Removes several registrations in one transaction: either the session's own, or a selection from
/// any session.
#[utoipa::path(post, path = "/v1/deregister", tag = "services", request_body = DeregisterInNamespace,
    responses((status = 200, description = "The registrations were removed", body = Deregistered)))]
pub(crate) async fn deregister(
    BodyRequest { server, caller, body }: BodyRequest<Map<String, Value>>,
) -> HttpResult {
    let (namespace, body) = split_namespace::<Deregistration>(body)?;
    let is_own = body.providers.is_some();
    let deregistered = admin::deregister_many(server.node(), caller, &namespace, body).await?;

    let respond = if is_own || deregistered.dry_run { answer::ok } else { retries::stored };
    respond(Zxid(deregistered.zxid), &deregistered)
}
