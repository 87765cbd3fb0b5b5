use std::str::FromStr;

use axum::Extension;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use roost_core::access::Right;
use roost_core::api::{
    ClosedSession, LocatedSession, LocatedSessions, LocatedSummary, OpenedSession, RenewedSession,
    SessionDetail, SessionSummary,
};
use roost_core::session::{MISSES_DEFAULT, MISSES_MAX, MISSES_MIN, next_renew_ms};
use roost_core::tree::Tree;
use roost_core::types::{AclId, Code, Op, Reply, SessionId, ZnodePath};

use crate::http::request::read;
use crate::http::{
    BodyRequest, Caller, HttpResult, HttpServer, PageParams, PathParam, QueryRequest, ReadParams,
    ReadRequest, ServiceError, answer, in_range,
};
use crate::http_server::Presence;
use crate::services::auth::Token;
use crate::services::registration::{count_draining, end_session};
use crate::services::write;

#[derive(Debug, Deserialize, ToSchema)]
#[schema(as = OpenSession)]
pub(crate) struct OpenBody {
    /// The session timeout in ms: the session expires after this long without a heartbeat. The
    /// cluster clamps it to the configured range.
    timeout_ms: Option<u32>,
    /// An alternative to `timeout_ms`: how often the client intends to renew the session, in ms.
    /// The timeout is this interval times `misses`.
    interval_ms: Option<u32>,
    /// The number of consecutive renewals that may fail, from 2 to 10. Default: 3.
    misses: Option<u32>,
}

impl OpenBody {
    /// Returns the requested timeout in ms, and `misses`.
    fn timeout_and_misses(&self) -> Result<(u32, u32), ServiceError> {
        let misses = validate_misses(self.misses)?;
        match (self.timeout_ms, self.interval_ms) {
            (Some(timeout_ms), None) => Ok((timeout_ms, misses)),
            (None, Some(interval_ms)) => Ok((interval_ms.saturating_mul(misses), misses)),
            _ => Err(ServiceError::bad_arguments("specify either timeout_ms or interval_ms")),
        }
    }
}

fn validate_misses(misses: Option<u32>) -> Result<u32, ServiceError> {
    in_range("misses", misses.unwrap_or(MISSES_DEFAULT), MISSES_MIN..=MISSES_MAX)
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct SessionOpened {
    #[serde(flatten)]
    opened: OpenedSession,
    /// When to send the first renewal, in ms from now.
    next_renew_ms: u32,
}

/// Opens a session.
#[utoipa::path(post, path = "/v1/sessions", tag = "sessions", request_body = OpenBody,
    responses((status = 201, description = "The session was opened", body = SessionOpened)))]
pub(crate) async fn open_session(
    BodyRequest { server, caller, body }: BodyRequest<OpenBody>,
) -> HttpResult {
    let node = server.node();
    let (requested_ms, misses) = body.timeout_and_misses()?;
    let op = Op::OpenSession {
        timeout_ms: node.sessions().negotiate_timeout_ms(requested_ms),
        password: node.sessions().new_password(),
        owner: None,
    };
    let authority = caller.authority.clone();
    let (reply, zxid) = write::submit(node, caller, op).await?;
    let Reply::Session { session, timeout_ms } = reply else {
        return Err(write::idempotency_key_mismatch(zxid));
    };

    node.access().record_client(session, &authority);

    // Read the password from the tree: if this is an idempotent retry, the session has the password
    // of the first request.
    let password = node.local().session(session).map(|session| *session.password());
    let password =
        password.ok_or_else(|| ServiceError::from_code(Code::SessionExpired).with_zxid(zxid))?;
    let token = Token { session, password }.to_string();

    let next_renew_ms = next_renew_ms(timeout_ms, misses, server.pressure());
    let opened = OpenedSession {
        session: session.to_string(),
        token,
        timeout_ms: timeout_ms.into(),
        zxid: zxid.0,
    };
    Ok(answer::json_at(StatusCode::CREATED, zxid, &SessionOpened { opened, next_renew_ms }))
}

/// Parses the session ID in the URL. Fails unless the caller sent that session's token.
fn own_session(id: &str, caller: &Caller) -> Result<SessionId, ServiceError> {
    let session = SessionId::from_str(id).map_err(ServiceError::bad_arguments)?;
    if caller.require_session()? != session {
        let message = "the Roost-Session token does not belong to the session in the URL";
        return Err(ServiceError::with_message(Code::AuthFailed, message));
    }
    Ok(session)
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct SessionRenewed {
    #[serde(flatten)]
    renewed: RenewedSession,
    /// The number of ephemeral znodes that the session owns.
    ephemerals: usize,
    /// How many of those are instances that are draining. A client should not register them again
    /// when the deadline removes them. Omitted if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    draining: Option<usize>,
    /// The zxid of the responding node's state.
    zxid: u64,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct RenewParams {
    /// The value of `misses` that the session was opened with. Default: 3.
    misses: Option<u32>,
}

/// Renews a session.
#[utoipa::path(put, path = "/v1/sessions/{session}", tag = "sessions",
    params(RenewParams,
        ("Roost-Session" = String, Header, description = "The session's token")),
    responses((status = 200, description = "The session was renewed", body = SessionRenewed)))]
pub(crate) async fn renew_session(
    PathParam(id): PathParam<String>,
    presence: Option<Extension<Presence>>,
    QueryRequest { server, caller, params }: QueryRequest<RenewParams>,
) -> HttpResult {
    let session = own_session(&id, &caller)?;
    let misses = validate_misses(params.misses)?;

    let node = server.node();
    let read_us = node.now_micros();
    let is_routine = presence.as_ref().is_some_and(|presence| {
        let timeout_ms = node.local().session(session).map_or(0, |stored| stored.timeout_ms());
        presence.record_heartbeat(session, timeout_ms, read_us)
    });

    let sessions = node.sessions();
    let is_alive = if is_routine {
        sessions.renew_routinely(session).await?
    } else {
        sessions.renew(session).await?
    };
    if let Some(presence) = presence {
        presence.record_confirmation(node, session, read_us);
    }

    let tree = server.node().local();
    let stored = tree.session(session).filter(|_| is_alive);
    let stored = stored
        .ok_or_else(|| ServiceError::from_code(Code::SessionExpired).with_zxid(tree.zxid()))?;

    let timeout_ms = stored.timeout_ms();
    let renewed = RenewedSession {
        session: session.to_string(),
        timeout_ms: timeout_ms.into(),
        next_renew_ms: Some(next_renew_ms(timeout_ms, misses, server.pressure()).into()),
    };
    let ephemerals = stored.num_ephemerals();
    let draining = Some(count_draining(&tree, session)).filter(|count| *count > 0);
    let zxid = tree.zxid();
    answer::ok(zxid, &SessionRenewed { renewed, ephemerals, draining, zxid: zxid.0 })
}

/// Closes a session.
///
/// Its ephemeral znodes are deleted before the response is sent. A retry may return 410, which also
/// means that the session is closed.
#[utoipa::path(delete, path = "/v1/sessions/{session}", tag = "sessions",
    params(("Roost-Session" = String, Header, description = "The session's token")),
    responses((status = 200, description = "The session was closed", body = ClosedSession)))]
pub(crate) async fn close_session(
    server: HttpServer,
    PathParam(id): PathParam<String>,
    caller: Caller,
) -> HttpResult {
    own_session(&id, &caller)?;
    let (znodes, zxid) = end_session(server.node(), caller).await?;
    answer::ok(zxid, &ClosedSession { removed: znodes.into(), zxid: zxid.0 })
}

/// Lists all sessions.
#[utoipa::path(get, path = "/v1/sessions", tag = "sessions", params(PageParams, ReadParams),
    responses((status = 200, description = "One page of sessions", body = LocatedSessions)))]
pub(crate) async fn list_sessions(
    ReadRequest { server, caller, params, consistency: fresh }: ReadRequest<PageParams>,
) -> HttpResult {
    server.node().access().permit_at(caller.session, &caller.authority, "/", Right::Read)?;
    let limit = read::page_limit(params.limit)?;
    let after = match params.after.as_deref() {
        None => SessionId::NONE,
        Some(text) => SessionId::from_str(text).map_err(ServiceError::bad_arguments)?,
    };

    let view = fresh.view(&server).await?;
    let zxid = view.tree.zxid();
    let (sessions, more) =
        read::collect_page(view.tree.sessions_after(after), limit, |(id, session)| {
            let summary = SessionSummary {
                session: id.to_string(),
                timeout_ms: session.timeout_ms().into(),
                ephemerals: session.num_ephemerals() as u64,
            };
            let address = visible_address(&view.tree, id, &caller.authority);
            (LocatedSummary { summary, address }, 0)
        });
    let next =
        sessions.last().filter(|_| more).map(|last: &LocatedSummary| last.summary.session.clone());
    read::respond(&view, &LocatedSessions { sessions, next, zxid: zxid.0 })
}

/// Returns a session and its ephemeral znodes.
#[utoipa::path(get, path = "/v1/sessions/{session}", tag = "sessions", params(ReadParams),
    responses((status = 200, description = "The session", body = LocatedSession)))]
pub(crate) async fn get_session(
    PathParam(id): PathParam<String>,
    ReadRequest { server, caller, consistency: fresh, .. }: ReadRequest,
) -> HttpResult {
    let id = SessionId::from_str(&id).map_err(ServiceError::bad_arguments)?;
    let view = fresh.view(&server).await?;
    let zxid = view.tree.zxid();
    let session = view.tree.session(id);
    let session =
        session.ok_or_else(|| ServiceError::from_code(Code::SessionExpired).with_zxid(zxid))?;

    let tree = &view.tree;
    let authority = &caller.authority;

    // A session sees all of its own znodes. Other callers see only those that they could find by
    // walking the tree, and that the subscription policies allow.
    let is_shown = |path: &&ZnodePath| {
        caller.session == id
            || tree.is_discoverable(path, authority) && tree.discloses(path, authority)
    };
    let ephemerals: Vec<String> =
        session.ephemerals().filter(is_shown).map(ZnodePath::to_string).collect();

    // To a caller that may see nothing of the session, it looks as if it did not exist.
    let is_known =
        caller.session == id || !ephemerals.is_empty() || tree.may(authority, "/", Right::Read);
    if !is_known {
        return Err(ServiceError::from_code(Code::SessionExpired).with_zxid(zxid));
    }

    let detail = SessionDetail {
        session: id.to_string(),
        timeout_ms: session.timeout_ms().into(),
        ephemerals,
        zxid: zxid.0,
    };
    read::respond(&view, &LocatedSession { detail, address: visible_address(tree, id, authority) })
}

/// Returns the address of a session's client. Only a caller that may read the root gets to see it.
pub(super) fn visible_address(
    tree: &Tree,
    session: SessionId,
    authority: &[AclId],
) -> Option<String> {
    let address = tree.session(session)?.source()?;
    tree.may(authority, "/", Right::Read).then(|| address.to_string())
}
