use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use tokio::time::{Instant, timeout};

use roost_cluster::fair_limit::{ClientNetwork, Permit};
use roost_cluster::node::{Node, Purpose};
use roost_core::access::{Access, Right};
use roost_core::identity::{Credentials, Peer, read_only_superuser, superuser};
use roost_core::sites::CREDENTIAL_PREFIX;
use roost_core::types::{AclId, Code};
use roost_net::process::ConnectionClass;

use super::extract::{SESSION, move_last_event_id, parse_query, with_fingerprint};
use super::fields::from_query;
use super::layer::Next;
use super::read::NoParams;
use super::{guards, login_expiry, origin};
use crate::http::answer::{CLUSTER, NODE, ZXID, zxid_value};
use crate::http::cluster::format_cluster_id;
use crate::http::error::{self, PermissionDenied};
use crate::http::metrics::RouteMeter;
use crate::http::watch::events;
use crate::http::{HttpServer, ServiceError, console};
use crate::http_server::{BodyBudget, authorization, check_unblocked, forbid_caching};
use crate::services::auth::{
    Identified, authentication_required_error, check_authenticated, identify,
};

/// The state of the middleware that runs around the handlers of one route.
#[derive(Clone)]
pub(crate) struct RouteState {
    pub(crate) server: HttpServer,
    pub(crate) meter: Arc<RouteMeter>,
    /// Whether requests count towards [`HTTP_REQUESTS_MAX`](roost_core::limits::HTTP_REQUESTS_MAX).
    /// Streams and long polls do not, because they only wait and have their own limit. Neither do
    /// operators' requests about the node, which must succeed even under load.
    pub(crate) is_limited: bool,
    /// Whether the route is for operators, and therefore stays available when the node accepts no
    /// more clients.
    pub(crate) is_operator_route: bool,
    /// Who may use the route when authentication is required.
    pub(crate) gate: Gate,
    /// The methods of this route that take no query parameters.
    pub(crate) without_query: Arc<[Method]>,
    /// Whether its writes [store their responses](crate::http::retries).
    pub(crate) stores_responses: bool,
}

/// The clients that may use a route when authentication is required.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gate {
    /// Anyone.
    Open,
    /// Authenticated clients, and anonymous clients that may read at least one path. The handler
    /// checks the permissions on individual paths.
    Clients,
    /// Clients with this permission on `/`. Used for requests that concern the whole node or
    /// cluster.
    Cluster(Right),
}

impl Gate {
    /// Returns whether a client with `authority` may send a request, and keep reading its response.
    pub(crate) fn admits(self, access: &Access, authority: &[AclId]) -> bool {
        match self {
            Gate::Open => true,
            Gate::Clients => {
                access.is_authenticated(authority) || access.may_anywhere(authority, Right::Read)
            }
            Gate::Cluster(right) => access.may(authority, "/", right),
        }
    }
}

/// The header that carries a credential from a node's data directory. It may be repeated.
const OWNER: HeaderName = HeaderName::from_static("roost-owner");
/// The routes for downloading, recording and restoring backups.
const BACKUP_PATHS: [&str; 2] = ["/v1/cluster/backup", "/v1/cluster/restore"];
/// The route that nodes and CLI commands use to identify the node at an address, before they
/// authenticate.
const CLUSTER_PATH: &str = "/v1/cluster";
/// The web console identifies itself with this header and value.
const CONSOLE_HEADER: (&str, &str) = ("x-requested-with", "roost-console");
const METRICS_PATH: &str = "/metrics";
const SESSIONS_PREFIX: &str = "/v1/sessions/";
/// How long a session heartbeat waits for its credentials to be verified.
const HEARTBEAT_AUTH_TIMEOUT: Duration = Duration::from_millis(100);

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

/// Returns whether a client is renewing or closing a session whose token it holds. As in ZooKeeper,
/// that needs no credentials, so a provider stays registered while its password is rotated, and can
/// always deregister.
pub(super) fn is_session_upkeep(method: &Method, path: &str, headers: &HeaderMap) -> bool {
    [Method::PUT, Method::DELETE].contains(method)
        && path.starts_with(SESSIONS_PREFIX)
        && headers.contains_key(SESSION)
}

/// Returns whether a request without credentials only serves to find out whether they are needed.
/// The console does that with every read, until a 401 makes it show its login form.
fn is_login_probe(parts: &Parts) -> bool {
    let (name, value) = CONSOLE_HEADER;
    let is_console = parts.headers.get(name).is_some_and(|sent| sent == value);
    parts.method == Method::GET && (is_console || parts.uri.path() == CLUSTER_PATH)
}

/// Authenticates the client and stores its identity in the request's extensions. Fails if the
/// client may not use this route.
async fn admit(front: &RouteState, request: Request) -> Result<Request, ServiceError> {
    if front.gate == Gate::Open {
        return Ok(request);
    }

    let (mut parts, body) = request.into_parts();
    let node = front.server.node();
    let peer = parts.extensions.get::<Peer>();
    let credentials = authorization(&parts.headers);
    let parsed = credentials.as_ref().ok().and_then(Option::as_ref);
    if matches!(parsed, Some(Credentials::Token(token)) if token.starts_with(CREDENTIAL_PREFIX)) {
        // Without this check, an open cluster would treat the other site as an anonymous client.
        let message = "a link credential may only be used for GET /v1/export";
        return Err(ServiceError::with_message(Code::NoAuth, message));
    }
    let keeps_session = is_session_upkeep(&parts.method, parts.uri.path(), &parts.headers);
    let is_anonymous_probe = parsed.is_none() && is_login_probe(&parts);

    let mut identified = match (authenticate_owner(node, &parts, parsed)?, credentials) {
        (Some(owner), _) => owner,
        // A heartbeat must be answered quickly. If the check is slow, the next heartbeat picks up
        // its result.
        (None, Ok(credentials)) if keeps_session => {
            let check_credentials =
                timeout(HEARTBEAT_AUTH_TIMEOUT, identify(node, peer, credentials));
            check_credentials
                .await
                .unwrap_or_else(|_| Identified(Err(authentication_required_error())))
        }
        (None, Ok(credentials)) => identify(node, peer, credentials).await,
        (None, Err(malformed)) => Identified(Err(malformed)),
    };

    if let Ok(authority) = &identified.0 {
        check_unblocked(node, authority, &parts.method, parts.uri.path())?;
    }

    let tree = node.local();
    let is_shut_out = |authority: &[AclId]| {
        let access = tree.access();
        access.are_logins_required()
            && !access.is_authenticated(authority)
            && !front.gate.admits(access, authority)
    };
    if is_anonymous_probe && identified.authority().is_ok_and(is_shut_out) {
        // The probe is expected to fail, so do not report it as a rejected client.
        return Err(authentication_required_error());
    }

    let required_right = match front.gate {
        Gate::Cluster(right) => Some(right),
        _ => None,
    };
    if !keeps_session {
        check_authenticated(node, peer, &identified, required_right)?;
    } else if identified.0.is_err() {
        identified = Identified(Ok(peer.into_iter().flat_map(Peer::identities).collect()));
    }

    parts.extensions.insert(identified);
    Ok(Request::from_parts(parts, body))
}

/// Returns whether a client that lacks a permission should get a 401 challenge instead of a 403.
/// Clients that register or subscribe should not: they interpret 401 as the loss of their session,
/// whereas after a 403 they continue with their other services.
fn can_challenge(front: &RouteState, request: &Request) -> bool {
    let is_post_stream = !front.is_limited && request.method() == Method::POST;
    !is_post_stream && !request.headers().contains_key(SESSION)
}

/// Handles an admitted request. If an anonymous client lacks a permission, and authenticating could
/// help, the denial is turned into a challenge.
async fn handle(front: &RouteState, mut request: Request, next: &Next) -> Response {
    let tree = front.server.node().local();
    let identified = request.extensions().get::<Identified>();
    let authority = identified.and_then(|identified| identified.authority().ok());
    let should_challenge = can_challenge(front, &request)
        && tree.access().are_logins_required()
        && authority.is_some_and(|authority_ids| !tree.access().is_authenticated(authority_ids));
    // Do not pin this version of the tree: a stream may last for days.
    drop(tree);

    move_last_event_id(&mut request);
    if let Err(err) = guards::take_fences(&mut request) {
        return err.into_response();
    }

    let query_check = if front.without_query.contains(request.method()) {
        parse_query(request.uri(), from_query::<NoParams>).map(|_| ())
    } else {
        Ok(())
    };
    let checked = match query_check {
        Err(err) => Err(err),
        Ok(()) if front.is_limited => with_fingerprint(request, &front.server).await,
        // No fingerprint for streams: the idempotency key of a live registration covers whatever
        // the client registers.
        Ok(()) => Ok(request),
    };

    let response = match checked {
        Ok(request) => login_expiry::run(front, request, next).await,
        Err(err) => err.into_response(),
    };

    let is_denied = response.extensions().get::<PermissionDenied>().is_some();
    if should_challenge && is_denied {
        authentication_required_error().into_response()
    } else {
        response
    }
}

/// The retry delay in ms for a request that exceeds
/// [`HTTP_REQUESTS_MAX`](roost_core::limits::HTTP_REQUESTS_MAX).
const RETRY_AFTER_MS: u64 = 100;

/// Counts `request` among the concurrent ones. Operators and heartbeats may exceed the share of
/// their address, but not the node's limit.
fn take_permit(front: &RouteState, request: &Request, site: ClientNetwork) -> Option<Permit> {
    let requests = front.server.0.meters.requests();
    let keeps_session =
        is_session_upkeep(request.method(), request.uri().path(), request.headers());
    if front.is_operator_route || keeps_session {
        requests.take_beyond_share(site)
    } else {
        requests.take(site, 1)
    }
}

/// The middleware of every route: applies CORS, limits and authentication, records metrics, and
/// adds the headers that all responses have.
pub(crate) async fn front(front: &RouteState, mut request: Request, next: &Next) -> Response {
    let started = Instant::now();
    let meter = front.meter.method(request.method());

    // Check the origin of requests from web pages.
    let members = || {
        let members = front.server.node().cluster().local_status().members;
        members.into_iter().map(|status| status.member.http_addr).collect()
    };
    let origins = &front.server.0.extras.origins;
    let page_origin = origin::trusted_origin(request.method(), request.headers(), origins, members);
    let (page_origin, cors_error) =
        page_origin.map_or_else(|err| (None, Some(err)), |page_origin| (page_origin, None));
    let preflight = page_origin
        .as_ref()
        .and_then(|_| origin::preflight_response(request.method(), request.headers()));

    // Read what is needed later, because the handler consumes the request.
    let is_event_source = events::is_event_source(request.method(), request.headers());
    let challenge = error::bearer_only_challenge(request.headers());
    let is_reserved_connection = request.extensions().get() == Some(&ConnectionClass::Operator);
    let peer = request.extensions().get::<Peer>();
    let budget = BodyBudget::new(peer);
    let site = Peer::client_network(peer);

    // The permit is held until the handler returns.
    let permit = front.is_limited.then(|| take_permit(front, &request, site));
    let busy = |message| ServiceError::busy(message, RETRY_AFTER_MS).into_response();
    let mut response = match (permit, preflight, cors_error) {
        (_, _, Some(err)) => err.into_response(),
        (_, Some(preflight), _) => preflight,
        _ if is_reserved_connection && !front.is_operator_route => {
            busy("this node cannot accept more clients: retry, or use another node")
        }
        (Some(None), ..) => {
            busy("this node has too many concurrent requests: retry, or use another node")
        }
        _ => {
            request.extensions_mut().insert(budget.clone());
            let response = match admit(front, request).await {
                Ok(request) => handle(front, request, next).await,
                Err(err) => err.into_response(),
            };
            // The body counts against the memory budget until the handler returns.
            drop(budget);
            response
        }
    };

    if response.status() == StatusCode::METHOD_NOT_ALLOWED {
        response = error::method_not_allowed();
    }
    let status = response.status();
    if status == StatusCode::UNAUTHORIZED
        && let Some(challenge) = challenge
    {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    if is_event_source {
        response = events::retry_as_event(response).await;
    }

    add_node_headers(&front.server, &mut response);
    if let Some(page_origin) = page_origin {
        origin::add_cors_headers(&mut response, page_origin);
    }
    meter.record(status, started.elapsed());
    response
}

/// The fallback handler for requests that match no API route. Serves the console's pages, and 404
/// for anything else.
pub(crate) async fn fallback(server: HttpServer, request: Request) -> Response {
    let path = request.uri().path();
    let page = console::serve(request.method(), path, request.headers());
    let mut response = page.unwrap_or_else(|| error::not_found(path));
    add_node_headers(&server, &mut response);
    response
}

/// Adds `Roost-Node` and `Roost-Cluster`, and `Roost-Zxid` unless the handler has set it.
fn add_node_headers(server: &HttpServer, response: &mut Response) {
    let headers = response.headers_mut();
    // `http_server` does this too, but an application can run the router without it.
    forbid_caching(headers);
    headers.insert(NODE, HeaderValue::from(server.node().id()));
    if let Some(cluster) = cluster_header(server) {
        headers.insert(CLUSTER, cluster.clone());
    }
    if !headers.contains_key(ZXID) {
        headers.insert(ZXID, zxid_value(server.node().local().zxid()));
    }
}

fn cluster_header(server: &HttpServer) -> Option<&HeaderValue> {
    let cached = &server.0.cluster_header;
    cached.get().or_else(|| {
        let id = HeaderValue::try_from(format_cluster_id(server.node().cluster_id()?)).ok()?;
        Some(cached.get_or_init(|| id))
    })
}
