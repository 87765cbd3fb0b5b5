//! The health endpoints that probes and load balancers expect from etcd.

use axum::extract::Path;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde_json::json;

use roost_cluster::node::Node;

use super::calls::{AuthPolicy, EtcdClient, MethodRouter, json_value_response};
use super::messages::{HealthCheckRequest, HealthCheckResponse};
use crate::http_server::grpc::{Code, Status};
use crate::http_server::parameters;
use crate::services::discovery::freshness::local_view;

/// `grpc.health.v1.HealthCheckResponse.ServingStatus`
const SERVING: i64 = 1;

/// A check's name in etcd, and the function that runs it and fails with a reason.
type HealthCheck = (&'static str, fn(&Node) -> Result<(), String>);

/// A node that waits for its cluster is alive, and restarting it would not help.
const LIVENESS_CHECKS: &[HealthCheck] = &[("serializable_read", check_running)];

const READINESS_CHECKS: &[HealthCheck] = &[
    ("data_corruption", check_running),
    ("serializable_read", check_local_reads),
    ("linearizable_read", check_linearizable_reads),
    ("non_learner", check_voter),
];

pub(super) fn add(methods: MethodRouter) -> MethodRouter {
    let mut methods =
        methods.unary(AuthPolicy::Public, "/grpc.health.v1.Health/Check", &[], check_grpc);

    let node = methods.server.0.node.clone();
    methods.router =
        methods.router.route("/health", get(async move |uri: Uri| health(&node, &uri)));

    for (path, checks) in [("/livez", LIVENESS_CHECKS), ("/readyz", READINESS_CHECKS)] {
        let node = methods.server.0.node.clone();
        let run_all = async move |uri: Uri| run_checks(&node, checks, &uri);

        let node = methods.server.0.node.clone();
        let run_one = async move |Path(name): Path<String>, uri: Uri| match checks
            .iter()
            .find(|(known, _)| *known == name)
        {
            Some(check) => run_checks(&node, &[*check], &uri),
            None => StatusCode::NOT_FOUND.into_response(),
        };

        let router = methods.router.route(path, get(run_all));
        methods.router = router.route(&format!("{path}/{{check}}"), get(run_one));
    }
    methods
}

/// Handles `grpc.health.v1.Health/Check`. As in etcd, only the empty service name exists, which
/// stands for the whole server.
async fn check_grpc(
    _: EtcdClient,
    request: HealthCheckRequest,
) -> Result<HealthCheckResponse, Status> {
    if !request.service.is_empty() {
        return Err(Status::new(Code::NotFound, "unknown service"));
    }
    Ok(HealthCheckResponse { status: SERVING })
}

fn check_linearizable_reads(node: &Node) -> Result<(), String> {
    node.check_ready().map_err(|err| node.describe_unready(err))
}

fn health(node: &Node, uri: &Uri) -> Response {
    let is_serializable =
        parameters(uri).iter().any(|(name, value)| name == "serializable" && value == "true");
    let result =
        if is_serializable { check_local_reads(node) } else { check_linearizable_reads(node) };

    match result {
        Ok(()) => json_value_response(StatusCode::OK, &json!({ "health": "true", "reason": "" })),
        Err(reason) => {
            let body = json!({ "health": "false", "reason": reason });
            json_value_response(StatusCode::SERVICE_UNAVAILABLE, &body)
        }
    }
}

/// Runs the checks that the query does not `exclude`. Lists them on failure, or with `verbose`.
fn run_checks(node: &Node, checks: &[HealthCheck], uri: &Uri) -> Response {
    let query = parameters(uri);
    let mut report = String::new();
    let mut has_failed = false;
    for (name, check) in checks {
        if query.iter().any(|(key, value)| key == "exclude" && value == name) {
            continue;
        }
        match check(node) {
            Ok(()) => report += &format!("[+]{name} ok\n"),
            Err(reason) => {
                report += &format!("[-]{name} failed: {reason}\n");
                has_failed = true;
            }
        }
    }

    if has_failed {
        return (StatusCode::SERVICE_UNAVAILABLE, report).into_response();
    }
    if !query.iter().any(|(key, _)| key == "verbose") {
        report.clear();
    }
    (report + "ok\n").into_response()
}

/// Fails if the node has lost its data, or cannot continue for another reason.
fn check_running(node: &Node) -> Result<(), String> {
    node.fatal().map_or(Ok(()), Err)
}

/// Fails unless the node can serve serializable reads, which need no quorum once the node has
/// caught up.
fn check_local_reads(node: &Node) -> Result<(), String> {
    check_running(node)?;
    if local_view(node).map_err(|error| error.to_string())?.age_ms.is_none() {
        return Err("this node has not caught up with a leader since it started".to_owned());
    }
    Ok(())
}

fn check_voter(node: &Node) -> Result<(), String> {
    if node.cluster().is_voter() == Some(false) {
        return Err("this node is a learner".to_owned());
    }
    Ok(())
}
