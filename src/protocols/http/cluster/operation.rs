use axum::http::{HeaderMap, HeaderValue};
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::{IntoParams, ToSchema};

use roost_core::access::Right;
use roost_core::api::{NodeStatus, Sites};
use roost_core::types::{AclId, Error, Zxid, map_of};

use super::format_cluster_id;
use crate::http::console::is_browser;
use crate::http::metrics::NodeVitals;
use crate::http::{Caller, HttpResult, HttpServer, PathParam, QueryRequest, ServiceError, answer};

/// Returns the digest of this node's state.
#[utoipa::path(get, path = "/v1/digest", tag = "cluster",
    responses((status = 200, description = "The digest", body = NodeStatus)))]
pub(crate) async fn get_digest(server: HttpServer) -> HttpResult {
    let mut body = server.node().monitoring().own_status();
    let addresses = server.0.extras.addresses.iter();
    body.serves = map_of(addresses.map(|(name, addr)| ((*name).to_owned(), addr.to_string())));
    answer::ok(Zxid(body.state.zxid), &body)
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Health {
    /// Always `ok`.
    #[schema(value_type = String)]
    status: &'static str,
    /// The stage at which the node is stuck, if it is. A node that is only degraded stays ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    stuck: Option<String>,
    zxid: u64,
}

fn healthy_response(server: &HttpServer) -> HttpResult {
    let zxid = server.node().local().zxid();
    let stuck = server.node().stuck().map(|stuck| stuck.to_string());
    answer::ok(zxid, &Health { status: "ok", stuck, zxid: zxid.0 })
}

/// Liveness check: succeeds unless the node has been stuck for two minutes, for a cause on its own
/// machine, and the other voters are healthy. It never fails for lack of a quorum.
#[utoipa::path(get, path = "/healthz", tag = "operation",
    responses((status = 200, description = "The process is alive", body = Health)))]
pub(crate) async fn healthz(server: HttpServer) -> HttpResult {
    let health = server.node().check_health();
    health.map_err(|stuck| ServiceError::not_ready(format!("this node is {stuck}")))?;
    healthy_response(&server)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ReadyParams {
    /// Require only that the node can serve stale reads. A node that was ready then stays ready
    /// when the cluster loses quorum.
    #[serde(default)]
    stale: bool,
}

/// Readiness check: succeeds if the node can reach a leader and has caught up.
#[utoipa::path(get, path = "/readyz", tag = "operation", params(ReadyParams),
    responses((status = 200, description = "The node is ready", body = Health)))]
pub(crate) async fn readyz(
    QueryRequest { server, params, .. }: QueryRequest<ReadyParams>,
) -> HttpResult {
    if server.stop().is_cancelled() {
        return Err(Error::Stopping.into());
    }

    let node = server.node();
    let readiness = if params.stale { node.stale_read_readiness() } else { node.check_ready() };
    readiness.map_err(|err| ServiceError::not_ready(node.describe_unready(err)))?;
    healthy_response(&server)
}

/// Returns this node's metrics for Prometheus.
#[utoipa::path(get, path = "/metrics", tag = "operation",
    responses((status = 200, description = "OpenMetrics text", body = String,
        content_type = "application/openmetrics-text")))]
pub(crate) async fn metrics(server: HttpServer, caller: Caller) -> HttpResult {
    let node = server.node();
    // Prometheus polls, so it counts as a client that mandatory authentication would cut off.
    node.access().record_poll(&caller.authority);

    let (losing, outages) = server.losses_and_outages(&caller).await;
    let cluster = node.cluster_id().map(format_cluster_id);
    let cluster = cluster.as_deref().zip(node.cluster().is_voter());
    let gauges = node.monitoring().gauges().into_iter().chain(server.gauges()).collect();

    let services = (&losing[..], &outages);
    let problems = node.monitoring().problems();
    let sites = match node.read_stale() {
        Ok(view) => crate::http::sites::describe(node, &view).await,
        Err(_) => Sites::default(),
    };
    let vitals = NodeVitals {
        id: node.id(),
        broken_links: &node.cluster().broken_links(),
        catching_up: &node.cluster().catching_up(),
        stage_waits_ms: &node.stage_waits_ms(),
    };
    let page = server.0.meters.render(gauges, services, &problems, cluster, vitals, &sites);
    let content_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    Ok(answer::with_content_type(HeaderValue::from_static(content_type), page))
}

/// Lists the supported ZooKeeper AdminServer commands. As with ZooKeeper, browsers get a page of
/// links.
#[utoipa::path(get, path = "/commands", tag = "operation",
    responses((status = 200, description = "The command names", body = serde_json::Value)))]
pub(crate) async fn commands(server: HttpServer, headers: HeaderMap) -> HttpResult {
    if is_browser(&headers) {
        let commands = server.0.extras.commands.iter();
        let names = commands
            .flat_map(|admin| admin.commands().into_iter().filter(|name| !admin.is_change(name)));
        let links = names.map(|name| format!("<a href=\"/commands/{name}\">{name}</a>\n<br/>\n"));
        let content_type = HeaderValue::from_static("text/html; charset=utf-8");
        return Ok(answer::with_content_type(content_type, links.collect::<String>()));
    }

    command_response(&server, "", &[])
}

/// Runs a read-only ZooKeeper AdminServer command.
#[utoipa::path(get, path = "/commands/{name}", tag = "operation",
    params(("name" = String, Path, description = "The command name or its four-letter word, such as `monitor` or `mntr`")),
    responses((status = 200, description = "The command's output", body = serde_json::Value)))]
pub(crate) async fn command(
    server: HttpServer,
    PathParam(name): PathParam<String>,
    caller: Caller,
) -> HttpResult {
    if server.0.extras.commands.as_ref().is_some_and(|admin| admin.is_change(&name)) {
        let message = format!("{name} modifies state: send it with POST");
        return Err(ServiceError::bad_request(message));
    }

    server.node().access().permit_at(caller.session, &caller.authority, "/", Right::Read)?;
    command_response(&server, &name, &caller.authority)
}

/// Runs a ZooKeeper AdminServer command that changes state, such as `stat_reset`.
#[utoipa::path(post, path = "/commands/{name}", tag = "operation",
    params(("name" = String, Path, description = "The command name or its four-letter word")),
    responses((status = 200, description = "The command's output", body = serde_json::Value)))]
pub(crate) async fn run_command(
    server: HttpServer,
    PathParam(name): PathParam<String>,
    caller: Caller,
) -> HttpResult {
    server.node().access().permit_at(caller.session, &caller.authority, "/", Right::Operate)?;
    command_response(&server, &name, &caller.authority)
}

/// Runs an AdminServer command and returns its output. An empty `name` lists all commands.
fn command_response(server: &HttpServer, name: &str, authority: &[AclId]) -> HttpResult {
    let zxid = server.node().local().zxid();
    let output = match &server.0.extras.commands {
        Some(commands) => commands.command(name, authority),
        None => {
            let message = "this node does not serve ZooKeeper clients: zk.listen is not set in its configuration";
            json!({ "command": null, "error": message })
        }
    };
    answer::ok(zxid, &output)
}

/// Returns this OpenAPI document.
#[utoipa::path(get, path = "/openapi.json", tag = "operation",
    responses((status = 200, description = "The OpenAPI 3.1 document", body = serde_json::Value)))]
pub(crate) async fn openapi_json(server: HttpServer) -> HttpResult {
    let text = server.0.document.get().cloned().unwrap_or_default();
    Ok(answer::with_content_type(answer::JSON, text))
}
