//! Finds out who has sent a request, and whether that client may use its route.

use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderName, Method};
use tokio::time::timeout;

use roost_cluster::node::{Node, Purpose};
use roost_core::identity::{Credentials, Peer, read_only_superuser, superuser};
use roost_core::sites::CREDENTIAL_PREFIX;
use roost_core::types::{AclId, Code, Error};

use super::context::RequestContext;
use super::login_expiry::LoginExpiry;
use super::route::Gate;
use crate::http::ServiceError;
use crate::http_server::{authorization, check_unblocked};
use crate::services::auth::{
    Identified, authentication_required_error, check_authenticated, identify, is_joining,
    wait_for_cluster, wait_until_joined,
};

/// The header that carries a credential from a node's data directory. It may be repeated.
const OWNER: HeaderName = HeaderName::from_static("roost-owner");
/// The routes for downloading, recording and restoring backups.
const BACKUP_PATHS: [&str; 2] = ["/v1/cluster/backup", "/v1/cluster/restore"];
/// The routes that create a cluster. They are meant for nodes without a state.
const CREATION_PATHS: [&str; 3] = ["/v1/cluster/ids", "/v1/cluster/init", "/v1/cluster/restore"];
/// The routes whose `POST` requests wait briefly for an empty node to get a cluster, as they do in
/// earlier releases. Other writes fail at once, which sends their clients to another node.
const WAITING_PATHS: [&str; 4] =
    ["/v1/access/blocks", "/v1/prune", "/v1/sites/invitations", "/v1/sites/links"];
/// The route that nodes and CLI commands use to identify the node at an address, before they
/// authenticate.
const CLUSTER_PATH: &str = "/v1/cluster";
/// The web console identifies itself with this header and value.
const CONSOLE_HEADER: (&str, &str) = ("x-requested-with", "roost-console");
const METRICS_PATH: &str = "/metrics";
/// How long a session heartbeat waits for its credentials to be verified.
const HEARTBEAT_AUTH_TIMEOUT: Duration = Duration::from_millis(100);

/// Authenticates the client, and stores its identity in the request's extensions. Returns its
/// login, unless the request needs none. Fails if the client may not use this route.
pub(super) async fn authenticate(
    context: &RequestContext<'_>,
    parts: &mut Parts,
) -> Result<Option<LoginExpiry>, ServiceError> {
    if context.route.gate == Gate::Open {
        return Ok(None);
    }

    let credentials = authorization(&parts.headers);
    let sent = credentials.as_ref().ok().cloned().flatten();
    let mut identified = identify_client(context, parts, credentials).await?;

    let needs_state = needs_state(context, parts);
    let has_cluster = context.node().cluster_id().is_some();
    if needs_state && is_joining(context.node()) {
        // Such a node cannot verify a password, and waiting would not change that result.
        identified.authority()?;
        wait_until_joined(context.node()).await?;
    }
    check_gate(context, parts, &identified, sent.is_some())?;
    if needs_state && !has_cluster {
        if parts.method == Method::POST && WAITING_PATHS.contains(&parts.uri.path()) {
            wait_for_cluster(context.node()).await?;
            // Start over, because the checks above ran on the empty state.
            return Box::pin(authenticate(context, parts)).await;
        }

        // Do not leave this to the handler. By the time the body has arrived, the node may have
        // joined a cluster that would not have admitted the client.
        return Err(Error::NotInitialized.into());
    }

    // A heartbeat needs no credentials, and is by far the most frequent request.
    let mut login = None;
    match &identified.0 {
        Ok(_) if context.keeps_session => {}
        Ok(authority) => login = Some(LoginExpiry::new(context, authority, sent.as_ref())),
        Err(_) if context.keeps_session => {
            let peer = parts.extensions.get::<Peer>();
            identified = Identified(Ok(peer.into_iter().flat_map(Peer::identities).collect()));
        }
        Err(_) => {}
    }

    parts.extensions.insert(identified);
    Ok(login)
}

/// Returns whether a node must have a cluster's state before it admits the request. That state
/// decides who may write, and whether a retry is recognized.
///
/// A read is [checked again](super::login_expiry) before it gets its response.
fn needs_state(context: &RequestContext<'_>, parts: &Parts) -> bool {
    let path = parts.uri.path();
    let is_write = !parts.method.is_safe() && path.starts_with("/v1/");
    is_write && !context.keeps_session && !CREATION_PATHS.contains(&path)
}

/// Verifies the client's `credentials`. Fails if they are not meant for this request. Wrong ones
/// are reported within the result, because not every request needs valid ones.
async fn identify_client(
    context: &RequestContext<'_>,
    parts: &Parts,
    credentials: Result<Option<Credentials>, ServiceError>,
) -> Result<Identified, ServiceError> {
    let sent = credentials.as_ref().ok().and_then(Option::as_ref);
    if matches!(sent, Some(Credentials::Token(token)) if token.starts_with(CREDENTIAL_PREFIX)) {
        // Without this check, an open cluster would treat the other site as an anonymous client.
        let message = "a link credential may only be used for GET /v1/export";
        return Err(ServiceError::with_message(Code::NoAuth, message));
    }
    if let Some(owner) = authenticate_owner(context.node(), parts, sent)? {
        return Ok(owner);
    }

    let credentials = match credentials {
        Ok(credentials) => credentials,
        Err(malformed) => return Ok(Identified(Err(malformed))),
    };
    let may_be_slow = credentials.is_some();
    let identifying = identify(context.node(), parts.extensions.get(), credentials);
    if !(context.keeps_session && may_be_slow) {
        return Ok(identifying.await);
    }

    // A heartbeat must be answered quickly. If the check is slow, the next heartbeat picks up its
    // result. Box the timer, because every request would have to carry it.
    let identified = Box::pin(timeout(HEARTBEAT_AUTH_TIMEOUT, identifying)).await;
    Ok(identified.unwrap_or_else(|_| Identified(Err(authentication_required_error()))))
}

/// Checks that the client is not blocked, and that the route's gate admits it.
fn check_gate(
    context: &RequestContext<'_>,
    parts: &Parts,
    identified: &Identified,
    has_credentials: bool,
) -> Result<(), ServiceError> {
    let (node, gate) = (context.node(), context.route.gate);
    if let Ok(authority) = &identified.0 {
        check_unblocked(node, authority, &parts.method, parts.uri.path())?;
    }
    if context.keeps_session {
        return Ok(());
    }

    // A probe is expected to fail, so do not report it as a rejected client.
    let is_shut_out = |authority: &[AclId]| {
        let tree = node.local();
        let access = tree.access();
        access.are_logins_required()
            && !access.is_authenticated(authority)
            && !gate.admits(access, authority)
    };
    if !has_credentials && is_login_probe(parts) && identified.authority().is_ok_and(is_shut_out) {
        return Err(authentication_required_error());
    }

    let required_right = match gate {
        Gate::Cluster(right) => Some(right),
        _ => None,
    };
    check_authenticated(node, parts.extensions.get(), identified, required_right)
}

/// Returns whether a credential issued for `purpose` covers this request.
fn purpose_allows(purpose: Purpose, parts: &Parts) -> bool {
    let is_read = [Method::GET, Method::HEAD].contains(&parts.method);
    match purpose {
        Purpose::Read => is_read,
        Purpose::Backup => BACKUP_PATHS.contains(&parts.uri.path()),
        Purpose::Metrics => is_read && parts.uri.path() == METRICS_PATH,
    }
}

/// Authenticates a client that holds a credential from a node's data directory. A client that read
/// the file itself sends it in `Roost-Owner`. A copied credential arrives as a bearer token.
///
/// Returns `None` if no such credential applies. Fails if the bearer token is such a credential,
/// but does not cover the request.
fn authenticate_owner(
    node: &Node,
    parts: &Parts,
    credentials: Option<&Credentials>,
) -> Result<Option<Identified>, ServiceError> {
    let token_purpose = match credentials {
        Some(Credentials::Token(token_purpose)) => node.access().purpose_of(token_purpose),
        _ => None,
    };
    let headers = parts.headers.get_all(OWNER).iter().filter_map(|value| value.to_str().ok());
    let header_purposes = headers.filter_map(|credential| node.access().purpose_of(credential));
    let applicable =
        header_purposes.chain(token_purpose).filter(|purpose| purpose_allows(*purpose, parts));

    // Prefer the backup credential, the only one that may read secrets.
    let Some(purpose) = applicable.max_by_key(|purpose| *purpose == Purpose::Backup) else {
        let Some(purpose) = token_purpose else { return Ok(None) };
        let message = match purpose {
            Purpose::Read => {
                "the credential in a node's data directory is read-only: authenticate as a \
                     user to make changes"
            }
            Purpose::Backup => "this credential may only make and restore backups",
            Purpose::Metrics => "this credential may only read /metrics",
        };
        return Err(ServiceError::with_message(Code::NoAuth, message));
    };

    let identity = if purpose == Purpose::Backup { superuser() } else { read_only_superuser() };
    let address = parts.extensions.get::<Peer>().into_iter().flat_map(Peer::identities);
    Ok(Some(Identified(Ok(address.chain([identity]).collect()))))
}

/// Returns whether a request without credentials only serves to find out whether they are needed.
/// The console does that with every read, until a 401 makes it show its login form.
fn is_login_probe(parts: &Parts) -> bool {
    let (name, value) = CONSOLE_HEADER;
    let is_console = parts.headers.get(name).is_some_and(|sent| sent == value);
    parts.method == Method::GET && (is_console || parts.uri.path() == CLUSTER_PATH)
}
