//! Starts drains, reports their progress, and cancels them before their deadline.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::{IntoParams, ToSchema};

use roost_cluster::node::DrainProgress;
use roost_core::api::{Done, Drain, DrainMany, DrainReport, Drained, DrainedMany};
use roost_core::limits::POLL_WAIT_MS_MAX;
use roost_core::tree::Tree;
use roost_core::types::{Code, ZnodePath, Zxid};

use super::{ServiceUrl, split_namespace};
use crate::http::request::{extract, read};
use crate::http::{
    BodyRequest, Caller, HttpResult, HttpServer, Json, PathParam, QueryRequest, ServiceError,
    answer, retries,
};
use crate::services::admin::{self, ConsumerStatus};
use crate::services::discovery::view::may_read_list;

/// A request to drain one registration, in any layout.
// This type only feeds the OpenAPI document. The handler parses its two parts separately.
#[derive(Serialize, ToSchema)]
pub(crate) struct DrainInstance {
    /// The znode path of the registration.
    instance: String,
    #[serde(flatten)]
    drain: Drain,
}

/// Builds the report for the instance at `path`, which the client knows as `shown`.
fn report_response(
    server: &HttpServer,
    tree: &Tree,
    (path, shown): (&ZnodePath, &ZnodePath),
    zxid: Zxid,
    status: ConsumerStatus,
) -> HttpResult {
    let ConsumerStatus { progress, delay, unreachable, caveats } = status;
    let DrainProgress { notified, lagging, unknown } = progress;
    let caveats = caveats.iter().map(|it| it.replace(path.as_str(), shown.as_str())).collect();
    let progress = Drained {
        path: shown.to_string(),
        notified: notified.saturating_sub(unreachable.connections),
        lagging,
        unknown,
        warning: admin::drain_warning(tree, &server.0.overviews, path),
        zxid: zxid.0,
    };
    answer::ok(zxid, &DrainReport { progress, delay, unreachable: unreachable.consumers, caveats })
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DrainParams {
    /// Do not drain anything. Only return the `warning`, `delay` and `unreachable` that the drain
    /// would have.
    dry_run: Option<bool>,
}

async fn start_drain(
    server: &HttpServer,
    params: &DrainParams,
    caller: &Caller,
    path: ZnodePath,
    body: Drain,
) -> HttpResult {
    if params.dry_run == Some(true) {
        let view = server.latest().await?;
        read::get_readable(&view, path.as_str(), caller)?;
        admin::check_may_drain(server.node(), &view.tree, caller, &path)?;

        let status = admin::preview_drain(server.node(), &path).await;
        return report_response(server, &view.tree, (&path, &path), view.tree.zxid(), status);
    }

    let (zxid, status) = admin::drain(server.node(), caller, path.clone(), body).await?;
    report_response(server, &server.node().local(), (&path, &path), zxid, status)
}

/// Drains an instance.
///
/// The instance is listed as `draining` with weight 0, and is removed at the deadline.
#[utoipa::path(post, path = "/v1/services/{name}/providers/{id}/drain", tag = "services",
    params(DrainParams),
    request_body = Drain,
    responses((status = 200, description = "How many subscribers have been notified", body = DrainReport)))]
pub(crate) async fn drain_provider(
    PathParam(url): PathParam<ServiceUrl>,
    QueryRequest { server, caller, params }: QueryRequest<DrainParams>,
    Json(body): Json<Drain>,
) -> HttpResult {
    let path = url.find_provider(&server, &caller).await?;
    start_drain(&server, &params, &caller, path, body).await
}

/// Drains an instance in any layout, identified by the path of its registration.
#[utoipa::path(post, path = "/v1/drain", tag = "services", params(DrainParams), request_body = DrainInstance,
    responses((status = 200, description = "How many subscribers have been notified", body = DrainReport)))]
pub(crate) async fn drain_instance(
    QueryRequest { server, caller, params }: QueryRequest<DrainParams>,
    Json(mut body): Json<Map<String, Value>>,
) -> HttpResult {
    let Some(Value::String(instance)) = body.remove("instance") else {
        let message = "missing field instance: expected the path of a registration";
        return Err(ServiceError::bad_request(message));
    };
    let body = extract::deserialize_body(Value::Object(body))?;
    start_drain(&server, &params, &caller, ZnodePath::parse(&instance)?, body).await
}

/// Returns the progress of a drain.
#[utoipa::path(get, path = "/v1/services/{name}/providers/{id}/drain", tag = "services",
    responses((status = 200, description = "How many subscribers have been notified", body = DrainReport)))]
pub(crate) async fn get_drain(
    server: HttpServer,
    PathParam(url): PathParam<ServiceUrl>,
    caller: Caller,
) -> HttpResult {
    let path = url.find_provider(&server, &caller).await?;
    await_progress(&server, &caller, &path, 0).await
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ProgressParams {
    /// The znode path of the registration.
    instance: String,
    /// How long to wait for all subscribers to be notified, up to 60,000 ms. The node responds
    /// after at most 50,000 ms.
    wait_ms: Option<u64>,
}

/// Returns the progress of a drain, for an instance in any layout.
#[utoipa::path(get, path = "/v1/drain", tag = "services", params(ProgressParams),
    responses((status = 200, description = "How many subscribers have been notified", body = DrainReport)))]
pub(crate) async fn get_drain_of(
    QueryRequest { server, caller, params }: QueryRequest<ProgressParams>,
) -> HttpResult {
    let wait_ms = read::in_range("wait_ms", params.wait_ms.unwrap_or(0), 0..=POLL_WAIT_MS_MAX)?;
    await_progress(&server, &caller, &ZnodePath::parse(&params.instance)?, wait_ms).await
}

async fn await_progress(
    server: &HttpServer,
    caller: &Caller,
    path: &ZnodePath,
    wait_ms: u64,
) -> HttpResult {
    let (draining, is_hidden) = {
        let view = server.latest().await?;

        // Check the parent, because a draining Dubbo provider may have moved to another path.
        let may_read =
            path.parent().is_some_and(|list| may_read_list(&view.tree, &caller.authority, &list));
        if !may_read && !admin::is_placeholder(&view.tree, path) {
            read::get_readable(&view, path.parent_str().unwrap_or(path.as_str()), caller)?;
        }

        let hidden = admin::find_hidden_drain(&view.tree, caller, path);
        let draining = server.node().instances().draining(hidden.as_ref().unwrap_or(path));
        let draining = draining.ok_or_else(|| {
            let message = format!("{path} is not draining");
            ServiceError::with_message(Code::NoNode, message).with_zxid(view.tree.zxid())
        })?;
        (draining, hidden.is_some())
    };

    // The view has been dropped, so it does not pin an old tree in memory while the client waits.
    let status = admin::wait_for_consumers(server.node(), &draining, wait_ms).await;
    let shown = if is_hidden { path } else { &draining.path };
    report_response(server, &server.node().local(), (&draining.path, shown), draining.zxid, status)
}

/// A selection of instances to drain together.
// This type only feeds the OpenAPI document.
#[derive(Serialize, ToSchema)]
pub(crate) struct DrainInNamespace {
    /// The namespace of `services`. Default: the default namespace.
    namespace: Option<String>,
    #[serde(flatten)]
    selection: DrainMany,
}

/// Drains all selected instances, in any layout.
#[utoipa::path(post, path = "/v1/drains", tag = "services", request_body = DrainInNamespace,
    responses((status = 200, description = "The instances that are draining, and those that were rejected", body = DrainedMany)))]
pub(crate) async fn drain_many(
    BodyRequest { server, caller, body }: BodyRequest<Map<String, Value>>,
) -> HttpResult {
    let (namespace, body) = split_namespace(body)?;
    let drained = admin::drain_many(server.node(), caller, &namespace, body).await?;
    let respond = if drained.dry_run { answer::ok } else { retries::stored };
    respond(Zxid(drained.zxid), &drained)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct EndDrainParams {
    /// The znode path of the registration.
    instance: String,
    /// The reason, recorded in the audit log.
    reason: Option<String>,
}

/// Cancels a drain before its deadline. The instance stays registered, and receives traffic again
/// within a second.
#[utoipa::path(delete, path = "/v1/drains", tag = "services", params(EndDrainParams),
    responses((status = 200, description = "The drain was cancelled", body = Done)))]
pub(crate) async fn end_drain(
    QueryRequest { server, caller, params }: QueryRequest<EndDrainParams>,
) -> HttpResult {
    let path = ZnodePath::parse(&params.instance)?;
    let caller = caller.with_reason(params.reason.as_deref())?;
    let zxid = admin::end_drain(server.node(), caller, &path).await?;
    answer::done(zxid)
}
