//! The HTTP API: the subset of roost's API that all registries have in common, plus the two
//! replication endpoints and a list with the versions of the replication variant.
//!
//! Elsewhere, a counter of each node takes the place of roost's zxids, so a subscription that
//! moves to another node always starts with a snapshot. Any well-formed token is accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::{KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use axum::{Json, Router};
use futures::stream::{self, Stream};
use roost::client::Refusal;
use roost::client::model::{
    Change as ToldChange, ChangeKind, ClosedSession, Done, OpenedSession, Payload, Provider,
    Registered, Registration, RenewedSession, Service, ServiceSummary, Services, Snapshot,
    WatchState, WatchedZnode, ZnodeChange,
};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::watch;

use super::record::{Change, Instance, Key};
use super::replica::{Pull, Push};
use super::serve::{Node, View};

/// The allowed range of session timeouts, which matches roost's.
const TIMEOUT_MS: std::ops::RangeInclusive<u64> = 1_000..=600_000;

type ApiResult<T> = Result<T, ApiError>;

/// An error response in the format of roost's API: the status, the error code and the message.
struct ApiError(StatusCode, &'static str, String);

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let ApiError(status, code, message) = self;
        let refusal = Refusal { code: code.into(), message, ..Refusal::default() };
        (status, Json(refusal)).into_response()
    }
}

/// Builds the router of a node.
pub(super) fn router(node: Arc<Node>) -> Router {
    Router::new()
        .route("/v1/sessions", post(open_session))
        .route("/v1/sessions/{session}", put(renew_session).delete(close_session))
        .route("/v1/services", get(services))
        .route("/v1/services/{name}", get(service))
        .route("/v1/services/{name}/providers", post(register))
        .route("/v1/services/{name}/providers/{id}", delete(deregister))
        .route("/v1/services/{name}/subscribe", get(subscribe))
        .route("/v1/watch", get(watch_path))
        .route("/healthz", get(health))
        .route("/readyz", get(health))
        .route("/ap/services/{name}", get(versioned_list))
        .route("/ap/push", post(push))
        .route("/ap/pull", post(pull))
        .with_state(node)
}

async fn health(State(node): State<Arc<Node>>) -> Response {
    Json(json!({ "status": "ok", "zxid": node.watch_view().borrow().version })).into_response()
}

async fn push(State(node): State<Arc<Node>>, Json(pushes): Json<Vec<Push>>) -> StatusCode {
    node.update(|replica, now| {
        for push in pushes {
            replica.receive(push, now);
        }
    });
    StatusCode::NO_CONTENT
}

async fn pull(State(node): State<Arc<Node>>, Json(pull): Json<Pull>) -> ApiResult<Response> {
    let pulled = node.with_replica(|replica, now| replica.handle_pull(&pull, now));
    let wrong_form = || {
        ApiError(
            StatusCode::CONFLICT,
            "refused",
            "this node runs the other variant of the AP registry".into(),
        )
    };
    Ok(Json(pulled.ok_or_else(wrong_form)?).into_response())
}

#[derive(Deserialize)]
struct OpenSessionRequest {
    timeout_ms: u64,
}

async fn open_session(
    State(node): State<Arc<Node>>,
    Json(request): Json<OpenSessionRequest>,
) -> Response {
    let timeout_ms = request.timeout_ms.clamp(*TIMEOUT_MS.start(), *TIMEOUT_MS.end());

    // The node id and 56 random bits make the session id unique without coordination.
    let session = format!("{:#018x}", u64::from(node.id) << 56 | rand::random::<u64>() >> 8);
    node.with_replica(|replica, now| replica.leases.record_heartbeat(&session, timeout_ms, now.ms));

    // With the timeout in the token, a node can accept the session before it has heard of it.
    let token = format!("{session}.{timeout_ms}");
    let opened = OpenedSession { session, token, timeout_ms, zxid: version(&node) };
    (StatusCode::CREATED, Json(opened)).into_response()
}

fn version(node: &Node) -> u64 {
    node.watch_view().borrow().version
}

/// Returns the session id in the request's token, and the timeout if the token has a valid one.
fn parse_token(headers: &HeaderMap) -> ApiResult<(&str, Option<u64>)> {
    let token = headers.get("Roost-Session").and_then(|token| token.to_str().ok());
    let bad_request =
        |reason: &str| ApiError(StatusCode::BAD_REQUEST, "bad_arguments", reason.into());
    let token = token.ok_or_else(|| bad_request("the Roost-Session header is missing"))?;
    let (session, timeout_ms) =
        token.split_once('.').ok_or_else(|| bad_request("the token is malformed"))?;
    Ok((session, timeout_ms.parse().ok().filter(|timeout_ms| TIMEOUT_MS.contains(timeout_ms))))
}

/// Like [`touch_session`], but also accepts a session that this node has not heard of. It may have
/// been opened on another node, and a registration must not wait for replication.
///
/// A renewal must not do this: its failure tells the provider to register again.
fn adopt_session(node: &Node, headers: &HeaderMap) -> ApiResult<(String, u64)> {
    if let (session, Some(timeout_ms)) = parse_token(headers)? {
        node.with_replica(|replica, now| replica.leases.adopt(session, timeout_ms, now.ms));
    }
    touch_session(node, headers)
}

/// Records a heartbeat for the request's session and returns its id and timeout. Fails if the token
/// is missing or malformed, or if the session is unknown or has expired.
fn touch_session(node: &Node, headers: &HeaderMap) -> ApiResult<(String, u64)> {
    let (session, _) = parse_token(headers)?;

    let timeout_ms = node.with_replica(|replica, now| {
        let timeout_ms = replica.leases.timeout_ms(session, now.ms);
        timeout_ms
            .inspect(|timeout_ms| replica.leases.record_heartbeat(session, *timeout_ms, now.ms))
    });
    let expired = || {
        let reason = format!("session {session} has expired or is unknown to this node");
        ApiError(StatusCode::GONE, "session_expired", reason)
    };
    Ok((session.to_owned(), timeout_ms.ok_or_else(expired)?))
}

async fn renew_session(State(node): State<Arc<Node>>, headers: HeaderMap) -> ApiResult<Response> {
    let (session, timeout_ms) = touch_session(&node, &headers)?;
    Ok(Json(RenewedSession { session, timeout_ms, next_renew_ms: None }).into_response())
}

async fn close_session(State(node): State<Arc<Node>>, headers: HeaderMap) -> ApiResult<Response> {
    let (session, _) = touch_session(&node, &headers)?;

    let pushes = node.update(|replica, now| {
        let keys = replica.keys_of_session(&session);
        replica.leases.remove(&session);
        let removals = keys.into_iter().map(|key| Change { key, instance: None });
        removals.map(|change| replica.write(change, now)).collect::<Vec<_>>()
    });
    let removed = pushes.len() as u64;
    for push in pushes {
        node.outbox.send(push);
    }

    Ok(Json(ClosedSession { removed, zxid: version(&node) }).into_response())
}

async fn register(
    State(node): State<Arc<Node>>,
    Path(name): Path<String>,
    headers: HeaderMap,
    Json(registration): Json<Registration>,
) -> ApiResult<Response> {
    let (session, timeout_ms) = adopt_session(&node, &headers)?;

    let Registration { id, host, port, weight, metadata, status, .. } = registration;
    let id = id.unwrap_or_else(|| format!("{host}:{port}"));
    let instance = Instance {
        host,
        port,
        weight: weight.unwrap_or(100),
        metadata,
        status: status.unwrap_or_else(|| "up".into()),
        session,
        timeout_ms,
    };

    let key: Key = (name.clone(), id.clone());
    let change = Change { key, instance: Some(instance) };
    let push = node.update(|replica, now| replica.write(change, now));
    node.outbox.send(push);

    let path = format!("/services/{name}/providers/{id}");
    let registered = Registered { name, id, path, incarnation: 0, zxid: version(&node) };
    Ok((StatusCode::CREATED, Json(registered)).into_response())
}

#[derive(Deserialize)]
struct DeregisterQuery {
    #[serde(default)]
    force: bool,
}

async fn deregister(
    State(node): State<Arc<Node>>,
    Path(key): Path<Key>,
    Query(DeregisterQuery { force }): Query<DeregisterQuery>,
    headers: HeaderMap,
) -> ApiResult<Response> {
    let session = if force { None } else { Some(touch_session(&node, &headers)?.0) };

    let push = node.update(|replica, now| {
        let Some(instance) = replica.get(&key) else {
            let reason = format!("{} has no provider {}", key.0, key.1);
            return Err(ApiError(StatusCode::NOT_FOUND, "no_node", reason));
        };
        if session.is_some_and(|session| session != instance.session) {
            let reason = format!("it belongs to session {}", instance.session);
            return Err(ApiError(StatusCode::FORBIDDEN, "no_auth", reason));
        }
        Ok(replica.write(Change { key, instance: None }, now))
    })?;

    node.outbox.send(push);
    Ok(Json(Done { zxid: version(&node) }).into_response())
}

async fn services(State(node): State<Arc<Node>>) -> Response {
    let shown = node.watch_view().borrow().clone();
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for (name, _) in shown.list.keys() {
        *counts.entry(name).or_default() += 1;
    }

    let summary = |(name, providers): (&str, u64)| ServiceSummary {
        name: name.to_owned(),
        providers,
        consumers: 0,
    };
    let services = counts.into_iter().map(summary).collect();
    Json(Services { services, next: None, zxid: shown.version }).into_response()
}

async fn service(State(node): State<Arc<Node>>, Path(name): Path<String>) -> Response {
    let shown = node.watch_view().borrow().clone();
    let providers = service_instances(&shown, &name).map(|(id, instance)| Provider {
        id: id.clone(),
        host: instance.host.clone(),
        port: instance.port,
        weight: instance.weight,
        metadata: instance.metadata.clone(),
        status: instance.status.clone(),
        session: Some(instance.session.clone()),
        ..Provider::default()
    });
    let providers = providers.collect();

    let consumers = Vec::new();
    let unparsable = Vec::new();
    Json(Service { name, providers, gone: Vec::new(), consumers, unparsable, zxid: shown.version })
        .into_response()
}

async fn versioned_list(State(node): State<Arc<Node>>, Path(name): Path<String>) -> Response {
    Json(node.with_replica(|replica, now| replica.versioned_list(&name, now))).into_response()
}

/// Iterates over the ids and instances of the service `name`.
fn service_instances<'a>(
    shown: &'a View,
    name: &'a str,
) -> impl Iterator<Item = (&'a String, &'a Instance)> {
    shown
        .list
        .iter()
        .filter(move |(key, _)| key.0 == name)
        .map(|((_, id), instance)| (id, instance))
}

async fn subscribe(State(node): State<Arc<Node>>, Path(name): Path<String>) -> Response {
    subscription_response(&node, name)
}

#[derive(Deserialize)]
struct WatchQuery {
    watch: String,
}

/// Serves a service subscription that is requested through roost's generic watch endpoint.
async fn watch_path(
    State(node): State<Arc<Node>>,
    Query(WatchQuery { watch }): Query<WatchQuery>,
) -> ApiResult<Response> {
    let name = watch.strip_prefix("children_data:/services/");
    let name = name.and_then(|rest| rest.strip_suffix("/providers"));
    let message = "only children_data:/services/<name>/providers can be watched here";
    let unsupported = || ApiError(StatusCode::BAD_REQUEST, "unimplemented", message.into());
    Ok(subscription_response(&node, name.ok_or_else(unsupported)?.to_owned()))
}

/// The state of one subscriber's event stream.
struct Subscription {
    name: String,
    shown: watch::Receiver<Arc<View>>,
    /// The instances that the subscriber was last sent, or `None` before the initial snapshot.
    sent: Option<BTreeMap<String, Instance>>,
}

fn subscription_response(node: &Node, name: String) -> Response {
    let subscription = Subscription { name, shown: node.watch_view(), sent: None };
    Sse::new(events(subscription)).keep_alive(KeepAlive::default()).into_response()
}

type SseEvent = axum::response::sse::Event;

fn events(subscription: Subscription) -> impl Stream<Item = Result<SseEvent, Infallible>> {
    stream::unfold(subscription, |mut subscription| async move {
        loop {
            // Send the initial snapshot immediately. After that, wait for a change.
            if subscription.sent.is_some() && subscription.shown.changed().await.is_err() {
                return None;
            }

            let shown = subscription.shown.borrow_and_update().clone();
            if let Some(event) = subscription.next_event(&shown) {
                return Some((Ok(event), subscription));
            }
        }
    })
}

impl Subscription {
    /// Returns the event that brings the subscriber up to date with `view`, or `None` if it already
    /// is.
    fn next_event(&mut self, view: &View) -> Option<SseEvent> {
        let zxid = view.version;
        let current: BTreeMap<String, Instance> = service_instances(view, &self.name)
            .map(|(id, instance)| (id.clone(), instance.clone()))
            .collect();
        let parent = format!("/services/{}/providers", self.name);
        let path = |id: &str| format!("{parent}/{id}");

        // A subscriber that has not been sent anything yet gets a snapshot. After that, it only
        // gets the differences.
        let before = self.sent.replace(current.clone());
        let (event, data) = match before {
            None => {
                let znodes = current.iter().map(|(id, instance)| WatchedZnode {
                    path: path(id),
                    payload: payload(instance),
                    stat: None,
                });
                let znodes: Vec<WatchedZnode> = znodes.collect();
                let exists = !znodes.is_empty();
                let kind = "children_data".to_owned();
                let watches = vec![WatchState { kind, path: parent.clone(), exists, znodes }];
                ("snapshot", serde_json::to_string(&Snapshot { zxid, watches }))
            }
            Some(before) => {
                let changes = diff_instances(&before, &current, path);
                if changes.is_empty() {
                    return None;
                }
                ("change", serde_json::to_string(&ToldChange { zxid, changes }))
            }
        };

        let data = data.expect("the API's own types are JSON");
        Some(SseEvent::default().event(event).id(zxid.to_string()).data(data))
    }
}

fn payload(instance: &Instance) -> Payload {
    let Instance { host, port, weight, metadata, status, .. } = instance;
    let data = json!({
        "host": host, "port": port, "weight": weight, "metadata": metadata, "status": status,
    });
    Payload(Some(data.to_string().into_bytes()))
}

/// Returns the changes that turn `before` into `after`. `path` maps an instance id to its znode
/// path.
fn diff_instances(
    before: &BTreeMap<String, Instance>,
    after: &BTreeMap<String, Instance>,
    path: impl Fn(&str) -> String,
) -> Vec<ZnodeChange> {
    let ids: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let changes = ids.into_iter().filter_map(|id| {
        let (kind, instance) = match (before.get(id), after.get(id)) {
            (None, Some(instance)) => (ChangeKind::Created, Some(instance)),
            (Some(_), None) => (ChangeKind::Deleted, None),
            (Some(old), Some(new)) if old != new => (ChangeKind::Changed, Some(new)),
            _ => return None,
        };
        let payload = instance.map_or(Payload(None), payload);
        Some(ZnodeChange { kind, path: path(id), payload, stat: None })
    });
    changes.collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::Json;
    use axum::body::to_bytes;
    use axum::extract::{Path, State};
    use axum::http::HeaderMap;

    use super::super::replica::Form;
    use super::super::replication::Outbox;
    use super::{
        Node, OpenSessionRequest, OpenedSession, Registration, open_session, register,
        renew_session,
    };

    #[tokio::test]
    async fn a_node_accepts_a_registration_for_a_session_that_it_has_not_heard_of() {
        for form in [Form::Described, Form::Careful] {
            let [first, second] =
                [1, 2].map(|id| State(Arc::new(Node::new(id, form, Outbox::default()))));
            let opened = open_session(first, Json(OpenSessionRequest { timeout_ms: 60_000 })).await;
            let body = to_bytes(opened.into_body(), usize::MAX).await.unwrap();
            let opened: OpenedSession = serde_json::from_slice(&body).unwrap();
            let mut headers = HeaderMap::new();
            headers.insert("roost-session", opened.token.parse().unwrap());

            assert!(renew_session(second.clone(), headers.clone()).await.is_err(), "{form:?}");

            let (name, registration) = (Path("web".into()), Json(Registration::default()));
            assert!(register(second.clone(), name, headers, registration).await.is_ok());
            let view = second.watch_view().borrow().clone();
            let timeouts: Vec<u64> = view.list.values().map(|it| it.timeout_ms).collect();
            assert_eq!(timeouts, [60_000], "{form:?}");
        }
    }
}
