//! The `/v1/session` endpoints. A Consul session is a lease with a record that has its settings.

use axum::Extension;
use axum::http::StatusCode;
use axum::response::Response;
use serde_json::{Value, json};

use roost_cluster::blocking::{SMALL_MAX, work_on};
use roost_cluster::node::Consistency;
use roost_core::access::Right;
use roost_core::tree::Tree;
use roost_core::types::{
    AclId, CONSUL_SESSIONS, Code, ConsulSession, Op, Reply, SessionId, ZnodePath, Zxid, hash,
};

use super::definition::ObjectFields;
use super::duration;
use super::limits::{CONSUL_BODY_BYTES_MAX, CONSUL_SESSION_TTL_MS_MAX, CONSUL_SESSION_TTL_MS_MIN};
use super::request::ConsulRequest;
use super::response::{ConsulError, json as json_response};
use super::session_checks::{resolve_ties, take_check_ids, take_node_checks};
use super::store::{self, QueryResult};
use super::write::RawBody;
use crate::http_server::Presence;
use crate::services::{ServiceError, write};

const LOCK_DELAY_DEFAULT_NS: u64 = 15_000_000_000;
/// The timeout of the lease of a session without a TTL. The leader extends such a lease itself.
const TIMEOUT_WITHOUT_TTL_MS: u32 = 600_000;

/// Handles `PUT /v1/session/create`, whose body is optional.
pub(super) async fn create(
    request: ConsulRequest,
    body: RawBody<CONSUL_BODY_BYTES_MAX>,
) -> Result<Response, ConsulError> {
    let body = if body.bytes.is_empty() { Value::Null } else { body.json(&request.server).await? };
    let (mut settings, service_checks) = parse_settings(body)
        .map_err(|reason| ConsulError::bad_request(format!("Invalid session: {reason}")))?;

    let timeout_ms = lease_timeout_ms(&settings.ttl)?;
    settings.expires = timeout_ms.is_some();
    let ties = resolve_ties(&request, &mut settings, &service_checks).await?;

    let node = &request.server.node;
    let id = format_uuid(node.sessions().new_password());
    let response = json!({ "ID": id });

    let settings = Box::new(settings);
    let timeout_ms = timeout_ms.unwrap_or(TIMEOUT_WITHOUT_TTL_MS);
    let password = node.sessions().new_password();
    let op = if ties.is_empty() {
        Op::OpenConsulSession { id, settings, timeout_ms, password }
    } else {
        Op::OpenTiedConsulSession { id, settings, ties: ties.into(), timeout_ms, password }
    };

    match write::submit(node, request.caller.for_next_request(), op).await {
        Ok((reply, _)) => {
            if let Reply::Session { session, .. } = reply {
                node.access().record_client(session, &request.caller.authority);
            }
            Ok(json_response(&response))
        }
        Err(err) if err.has_code(Code::BadVersion) => Err(ConsulError::internal(
            "a check of the session has just become critical or was deregistered",
        )),
        Err(err) => Err(err.into()),
    }
}

/// Returns the settings of a new session, and the IDs in its `ServiceChecks`.
fn parse_settings(body: Value) -> Result<(ConsulSession, Vec<String>), String> {
    let body = if body.is_null() { json!({}) } else { body };
    let mut fields = ObjectFields::from_value(body, "the body")?;

    let deletes_keys = match fields.take_string("Behavior")?.as_deref() {
        None | Some("release") => false,
        Some("delete") => true,
        Some(other) => return Err(format!("Behavior is {other:?}: expected release or delete")),
    };
    let lock_delay_ns = match fields.take("LockDelay") {
        None => LOCK_DELAY_DEFAULT_NS,
        Some(value) => parse_lock_delay_ns(&value)
            .ok_or_else(|| format!("LockDelay is {value}: expected a duration such as 15s"))?,
    };

    let settings = ConsulSession {
        name: fields.take_string("Name")?.unwrap_or_default(),
        node: fields.take_string("Node")?.unwrap_or_default(),
        ttl: fields.take_string("TTL")?.unwrap_or_default(),
        expires: false,
        lock_delay_ns,
        deletes_keys,
        node_checks: take_node_checks(&mut fields)?,
    };
    Ok((settings, take_check_ids(&mut fields, "ServiceChecks")?.unwrap_or_default()))
}

/// Parses a duration, or a number. As in Consul, a number below 1000 means seconds, and any other
/// number means nanoseconds.
fn parse_lock_delay_ns(value: &Value) -> Option<u64> {
    if let Some(text) = value.as_str() {
        return Some(duration::parse(text)?.saturating_mul(1_000_000));
    }

    let number = value.as_f64().filter(|number| *number >= 0.0)?;
    Some((if number < 1_000.0 { number * 1e9 } else { number }) as u64)
}

/// Returns the timeout of the lease for a session's `ttl`, or `None` if the session has no TTL.
///
/// As in Consul, a session lives for twice its TTL. Clients rely on that: Patroni halves the TTL
/// that it is configured with.
fn lease_timeout_ms(ttl: &str) -> Result<Option<u32>, ConsulError> {
    let allowed = CONSUL_SESSION_TTL_MS_MIN..=CONSUL_SESSION_TTL_MS_MAX;
    let ttl_ms = if ttl.is_empty() { Some(0) } else { duration::parse(ttl) };

    match ttl_ms.and_then(|ms| u32::try_from(ms).ok()) {
        Some(0) => Ok(None),
        Some(ms) if allowed.contains(&ms) => Ok(Some(2 * ms)),
        // Patroni matches on this status and on the first three words.
        _ => Err(ConsulError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!(
                "Invalid Session TTL {ttl:?}: expected a duration from {}s to {}s",
                allowed.start() / 1_000,
                allowed.end() / 1_000
            ),
        )),
    }
}

fn format_uuid(bytes: [u8; 16]) -> String {
    let hex = format!("{:032x}", u128::from_be_bytes(bytes));
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// Handles `PUT /v1/session/renew/{id}`. Success guarantees the session its full lifetime.
pub(super) async fn renew(
    presence: Option<Extension<Presence>>,
    request: ConsulRequest,
) -> Result<Response, ConsulError> {
    let node = &request.server.node;
    let read_us = node.now_micros();
    let id = &request.path_param;
    let not_found =
        || ConsulError::new(StatusCode::NOT_FOUND, format!("Session id '{id}' not found"));

    let lease = find_lease(&request, id).await?.ok_or_else(not_found)?;
    node.access().record_client(lease, &request.caller.authority);

    // A session from before a restore ends. Its client may believe that it holds locks that are
    // missing here.
    if node.sessions().close_unless_current(lease, None).await?
        || !node.sessions().renew(lease).await?
    {
        return Err(not_found());
    }
    if let Some(presence) = presence {
        presence.record_confirmation(node, lease, read_us);
    }

    let session = session_json(&node.local(), id).ok_or_else(not_found)?;
    Ok(json_response(&json!([session])))
}

/// Handles `PUT /v1/session/destroy/{id}`, which also succeeds if the session has already ended.
pub(super) async fn destroy(request: ConsulRequest) -> Result<Response, ConsulError> {
    destroy_by_id(&request, &request.path_param).await?;
    Ok(json_response(&json!(true)))
}

/// Destroys all sessions of the node `name`.
pub(super) async fn destroy_on_node(
    request: &ConsulRequest,
    name: &str,
) -> Result<(), ConsulError> {
    let tree = request.server.node.local();
    let Some(parent) = tree.get(CONSUL_SESSIONS) else { return Ok(()) };
    let ids: Vec<&str> = work_on(parent.num_children(), || {
        let is_on_node =
            |id: &&str| tree.consul_session(id).is_some_and(|(_, session)| session.node == name);
        parent.children().map(ZnodePath::name).filter(is_on_node).collect()
    });

    for id in ids {
        destroy_by_id(request, id).await?;
    }
    Ok(())
}

async fn destroy_by_id(request: &ConsulRequest, id: &str) -> Result<(), ConsulError> {
    let node = &request.server.node;

    if let Some(session) = find_lease(request, id).await? {
        // The end of the session releases or deletes its keys, so the caller must be able to write
        // them, including those that were just locked through another node.
        let view = node.read(Consistency::Linearizable, Zxid(0)).await?;
        for key in view.tree.consul_locks(session) {
            let authority = &request.caller.authority;
            node.access().permit_at(SessionId::NONE, authority, key.as_str(), Right::Write)?;
        }

        let op = Op::CloseSession { session, unless_moved_from: None };
        let applied = node.submit(request.caller.request(0, op)).await?;
        if let Err(failure) = applied.result
            && failure.code != Code::SessionExpired
        {
            return Err(ServiceError::from_failure(&failure, applied.zxid).into());
        }
    }
    Ok(())
}

/// Returns the lease of the session `id`, or `None` if the session has ended. Fails unless the
/// caller may use sessions.
async fn find_lease(request: &ConsulRequest, id: &str) -> Result<Option<SessionId>, ConsulError> {
    let node = &request.server.node;
    let path = ZnodePath::from_consul_session(id).unwrap_or_else(|_| sessions_path());
    let authority = &request.caller.authority;
    node.access().permit_at(SessionId::NONE, authority, path.as_str(), Right::Register)?;

    if let Some((lease, _)) = node.local().consul_session(id) {
        return Ok(Some(lease));
    }

    // Another node may have just created the session.
    let view = node.read(Consistency::Linearizable, Zxid(0)).await?;
    Ok(view.tree.consul_session(id).map(|(lease, _)| lease))
}

/// Handles `GET /v1/session/info/{id}`: a list with the session, or an empty list.
pub(super) async fn info(request: ConsulRequest) -> Result<Response, ConsulError> {
    let select = |tree: &Tree| {
        let path = ZnodePath::from_consul_session(&request.path_param).ok();
        readable_sessions(tree, &request.caller.authority, path.iter())
    };
    query_sessions(&request, |_| false, select).await
}

/// Handles `GET /v1/session/list` and `GET /v1/session/node/{node}`.
pub(super) async fn list(request: ConsulRequest) -> Result<Response, ConsulError> {
    let host = request.path_param.as_str();
    let select = |tree: &Tree| {
        let Some(parent) = tree.get(CONSUL_SESSIONS) else { return Vec::new() };
        let mut sessions = readable_sessions(tree, &request.caller.authority, parent.children());
        sessions.retain(|session| host.is_empty() || session["Node"] == host);
        sessions
    };
    let is_large =
        |tree: &Tree| tree.get(CONSUL_SESSIONS).is_some_and(|all| all.num_children() > SMALL_MAX);
    query_sessions(&request, is_large, select).await
}

async fn query_sessions(
    request: &ConsulRequest,
    is_large: impl Fn(&Tree) -> bool,
    select: impl Fn(&Tree) -> Vec<Value>,
) -> Result<Response, ConsulError> {
    let parent = sessions_path();
    store::authorize_list(request, &parent)?;

    let read = |tree: &Tree| {
        let sessions = select(tree);

        // A session never changes, so its id stands for its content.
        let ids: Vec<_> = sessions.iter().map(|session| session["ID"].as_str()).collect();
        let content_hash = Some(hash(&ids));
        Ok(QueryResult {
            value: sessions,
            index: tree.consul_sessions_index(),
            content_hash,
            bytes: 0,
        })
    };
    let (sessions, headers) = store::query(request, &parent, is_large, read).await?;
    Ok(headers.add_to(json_response(&Value::Array(sessions))))
}

/// Renders the sessions whose records are at `paths`, except those that the client may not read.
fn readable_sessions<'a>(
    tree: &Tree,
    authority: &[AclId],
    paths: impl Iterator<Item = &'a ZnodePath>,
) -> Vec<Value> {
    let readable = paths.filter(|path| {
        tree.readable(path.as_str(), authority).is_ok() && tree.discloses(path, authority)
    });
    readable.filter_map(|path| session_json(tree, path.name())).collect()
}

fn session_json(tree: &Tree, id: &str) -> Option<Value> {
    let (_, session) = tree.consul_session(id).filter(|_| !tree.is_restored_consul_session(id))?;
    let path = ZnodePath::from_consul_session(id).ok()?;
    let stat = tree.get(path.as_str())?.stat();

    let checks = tree.session_ties(&path).into_iter().filter_map(|tie| tie.check);
    let service_checks: Vec<Value> = checks
        .filter(|id| !session.node_checks.contains(id))
        .map(|id| json!({ "ID": id, "Namespace": "" }))
        .collect();

    Some(json!({
        "ID": id,
        "Name": session.name,
        "Node": session.node,
        "LockDelay": session.lock_delay_ns,
        "Behavior": if session.deletes_keys { "delete" } else { "release" },
        "TTL": session.ttl,
        "NodeChecks": session.node_checks,
        "ServiceChecks": (!service_checks.is_empty()).then_some(service_checks),
        "CreateIndex": stat.czxid.0,
        "ModifyIndex": stat.mzxid.0,
    }))
}

fn sessions_path() -> ZnodePath {
    ZnodePath::parse(CONSUL_SESSIONS).expect("the path is valid")
}
