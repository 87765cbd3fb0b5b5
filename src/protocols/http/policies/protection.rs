use std::collections::BTreeSet;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use roost_core::access::Right;
use roost_core::identity::identity_label;
use roost_core::limits::CONFIRMS_PER_REQUEST_MAX;
use roost_core::system::{SUSPECTS, Suspect};
use roost_core::tree::ProtectionState;
use roost_core::types::{Code, SessionId, ZnodePath};

use crate::http::request::read;
use crate::http::{
    BodyRequest, HttpResult, PageParams, ReadParams, ReadRequest, ServiceError, retries,
};
use crate::services::admin::{SessionFilter, close_other_sessions};
use crate::services::write;

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Protection {
    /// The suspect sessions, sorted by ID. These sessions are unresponsive, but removal protection
    /// is holding them.
    suspects: Vec<SuspectBody>,
    /// The services of these sessions, plus those that have lost unresponsive instances within the
    /// policy's window, sorted by path.
    services: Vec<ProtectedService>,
    /// The value of `after` for the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    zxid: u64,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Suspect)]
pub(crate) struct SuspectBody {
    /// The session ID.
    session: String,
    /// The node that the client was last connected to, or null if unknown.
    node: Option<u64>,
    /// How long the session has been suspect, in ms.
    since_ms: u64,
    /// The time until the session expires if it stays unresponsive, in ms.
    left_ms: u64,
    /// The services that would lose too many instances, given as the paths of their instance lists.
    /// Services that the caller may not read are omitted.
    services: Vec<String>,
    /// The `removal` policy that applies to the first service.
    policy: String,
    /// Whether the session is being held because its instance responds to probes.
    answers: bool,
    /// A human-readable explanation of why the session is being held.
    reason: &'static str,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ProtectedService {
    /// The path of the service's instance list.
    service: String,
    /// The `removal` policy that applies to the service.
    policy: String,
    /// The policy's mode.
    #[schema(value_type = String)]
    mode: &'static str,
    /// The number of registered instances, including suspect ones.
    present: u64,
    /// The number of unresponsive instances that were removed within the window.
    lost: u64,
    /// The number of unresponsive instances that may be removed within the window. The first
    /// session to expire in a window may exceed it.
    budget: u64,
}

impl ProtectedService {
    pub(crate) fn new(state: &ProtectionState<'_>) -> ProtectedService {
        ProtectedService {
            service: state.service.to_owned(),
            policy: state.policy.to_owned(),
            mode: state.mode.name(),
            present: state.present,
            lost: state.lost,
            budget: state.budget,
        }
    }
}

/// Lists the suspect sessions, and the services affected by removal protection.
#[utoipa::path(get, path = "/v1/protection", tag = "services", params(PageParams, ReadParams),
    responses((status = 200, description = "One page of sessions", body = Protection)))]
pub(crate) async fn get_protection(
    ReadRequest { server, caller, params, consistency: fresh }: ReadRequest<PageParams>,
) -> HttpResult {
    let limit = read::page_limit(params.limit)?;

    // The scan is over the paths of the suspect records. The first page starts at the folder's
    // path, which sorts before all records.
    let after = match params.after.as_deref() {
        None => SUSPECTS.to_owned(),
        Some(text) => {
            let session = SessionId::from_str(text).map_err(ServiceError::bad_arguments)?;
            Suspect::record_path(session).to_string()
        }
    };

    let view = fresh.view(&server).await?;
    let tree = &view.tree;
    let now_ms = view.tree.cluster_ms();
    let mut services = BTreeSet::new();
    let found = tree.suspects_after(&after).filter_map(|(record, session)| {
        tree.readable(record.as_str(), &caller.authority).ok()?;
        Some((session, tree.suspect(session)?))
    });

    // Omit services that the caller may not read.
    let is_shown = |service: &str| tree.readable(service, &caller.authority).is_ok();
    let (suspects, more) = read::collect_page(found, limit, |(session, mut suspect)| {
        suspect.services.retain(|service| is_shown(service));
        services.extend(suspect.services.iter().cloned());
        let reason = Suspect::reason(suspect.answers);
        let body = SuspectBody {
            session: session.to_string(),
            node: tree.node_of(session),
            since_ms: now_ms.saturating_sub(suspect.since_cluster_ms),
            left_ms: suspect.hold_until_cluster_ms.saturating_sub(now_ms),
            services: suspect.services,
            policy: suspect.policy,
            answers: suspect.answers,
            reason,
        };
        (body, 0)
    });

    // Besides the services of the suspects on this page, report those that have recorded losses.
    services.extend(tree.services_with_losses().map(|service| service.to_string()));
    let state_of =
        |service: &String| Some(ProtectedService::new(&tree.protection_state(service, now_ms)?));
    let services = services.iter().filter(|service| is_shown(service)).filter_map(state_of);
    let services = services.collect();

    let next = suspects.last().filter(|_| more).map(|last: &SuspectBody| last.session.clone());
    read::respond(&view, &Protection { suspects, services, next, zxid: tree.zxid().0 })
}

/// Selects the suspect sessions to close. Set exactly one of `session`, `service`, `incident` and
/// `all`.
#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct ConfirmRemoval {
    /// Close the session with this ID.
    session: Option<String>,
    /// Close all suspect sessions with instances of this service, given as the path of its instance
    /// list.
    service: Option<String>,
    /// Close all suspect sessions of the incident with this ID.
    incident: Option<String>,
    /// Close all suspect sessions.
    #[serde(default)]
    all: bool,
    /// The reason, recorded in the audit log.
    reason: String,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ConfirmedRemoval {
    /// The sessions that were closed. Sessions that have resumed sending heartbeats are left open.
    ended: Vec<String>,
    /// Whether more sessions match. If so, repeat the request.
    more: bool,
    /// The zxid of the last transaction that closed a session.
    zxid: u64,
}

/// Closes suspect sessions. Use this when you know that their instances are gone.
#[utoipa::path(post, path = "/v1/protection/confirm", tag = "services", request_body = ConfirmRemoval,
    responses((status = 200, description = "The sessions were expired", body = ConfirmedRemoval)))]
pub(crate) async fn confirm_removal(
    BodyRequest { server, caller, body }: BodyRequest<ConfirmRemoval>,
) -> HttpResult {
    let selectors =
        [body.session.is_some(), body.service.is_some(), body.incident.is_some(), body.all];
    if selectors.iter().filter(|is_set| **is_set).count() != 1 {
        let message = "specify exactly one of session, service, incident or all";
        return Err(ServiceError::bad_arguments(message));
    }
    if body.reason.trim().is_empty() {
        return Err(ServiceError::bad_arguments(
            "reason is empty: explain for the audit log why the sessions can be expired",
        ));
    }

    let caller = caller.with_reason(Some(&body.reason))?;
    server.node().access().permit_anywhere(&caller.authority, Right::Operate)?;

    let session = body.session.as_deref().map(SessionId::from_str).transpose();
    let session = session.map_err(ServiceError::bad_arguments)?;
    let service = body.service.as_deref().map(ZnodePath::parse).transpose()?;
    let incident_sessions = match &body.incident {
        Some(id) => Some(server.find_incident(&caller, id).await?.sessions),
        None => None,
    };

    let view = server.latest().await?;
    let tree = &view.tree;
    let matches_service = |suspect: &Suspect| {
        service
            .as_ref()
            .is_none_or(|list| suspect.services.iter().any(|held_for| held_for == list.as_str()))
    };
    let suspects = tree.suspects_after(SUSPECTS).map(|(_, session)| session);
    let mut suspects = suspects
        .filter(|candidate| session.is_none_or(|wanted| wanted == *candidate))
        .filter(|candidate| {
            incident_sessions.as_ref().is_none_or(|sessions| sessions.contains(candidate))
        })
        .filter(|candidate| {
            tree.suspect(*candidate).is_some_and(|suspect| matches_service(&suspect))
        });
    let selected: Vec<SessionId> = suspects.by_ref().take(CONFIRMS_PER_REQUEST_MAX).collect();
    let more = suspects.next().is_some();

    // A session that was requested by its ID must be suspect. The other selectors may match
    // nothing.
    if session.is_some() && selected.is_empty() {
        let message = "this session is not suspect: it is either alive or already closed";
        return Err(ServiceError::with_message(Code::NoNode, message).with_zxid(tree.zxid()));
    }

    write::begin_steps(server.node(), &caller).await?;
    let (ended, zxid) =
        close_other_sessions(server.node(), &caller, &selected, SessionFilter::Unresponsive)
            .await?;
    tracing::info!(
        sessions = ended.len(),
        who = identity_label(&caller.authority),
        "an operator expired suspect sessions"
    );
    let ended = ended.iter().map(SessionId::to_string).collect();
    retries::stored(zxid, &ConfirmedRemoval { ended, more, zxid: zxid.0 })
}
