//! Classifies a request once, for all steps of the [middleware](super::front).

use axum::extract::Request;
use axum::http::Method;

use roost_cluster::fair_limit::ClientNetwork;
use roost_cluster::node::Node;
use roost_core::identity::Peer;
use roost_net::process::ConnectionClass;

use super::extract::{IDEMPOTENCY_KEY, SESSION};
use super::route::RouteState;
use crate::http::watch::events;
use crate::http::watch::staleness::asks_for_stale;

const SESSIONS_PREFIX: &str = "/v1/sessions/";

/// What kind of request it is. The handler consumes the request itself.
pub(crate) struct RequestContext<'a> {
    pub(crate) route: &'a RouteState,
    pub(crate) method: Method,
    pub(super) network: ClientNetwork,
    /// Whether it has arrived on a connection that is reserved for operators.
    pub(super) is_reserved_connection: bool,
    /// Whether it has a session's token.
    pub(super) has_session: bool,
    /// Whether it renews or closes that session. As in ZooKeeper, that needs no credentials, so a
    /// provider stays registered while its password is rotated, and can always deregister.
    pub(super) keeps_session: bool,
    pub(crate) has_idempotency_key: bool,
    /// Whether its query has `consistency=stale`.
    pub(super) accepts_stale: bool,
    /// Whether it comes from a browser's `EventSource`.
    pub(super) is_event_source: bool,
    /// Whether a proxy may [store](super::caching) its response.
    pub(super) is_storable: bool,
}

impl<'a> RequestContext<'a> {
    pub(super) fn new(route: &'a RouteState, request: &Request) -> RequestContext<'a> {
        let (method, headers) = (request.method(), request.headers());
        let has_session = headers.contains_key(SESSION);
        let keeps_session = has_session
            && [Method::PUT, Method::DELETE].contains(method)
            && request.uri().path().starts_with(SESSIONS_PREFIX);

        RequestContext {
            route,
            method: method.clone(),
            network: Peer::client_network(request.extensions().get()),
            is_reserved_connection: request.extensions().get() == Some(&ConnectionClass::Operator),
            has_session,
            keeps_session,
            has_idempotency_key: headers.contains_key(IDEMPOTENCY_KEY),
            accepts_stale: request.uri().query().is_some() && asks_for_stale(request.uri()),
            is_event_source: events::is_event_source(method, headers),
            is_storable: super::caching::is_storable(route, request),
        }
    }

    pub(super) fn node(&self) -> &'a Node {
        self.route.server.node()
    }

    pub(super) fn is_read(&self) -> bool {
        [Method::GET, Method::HEAD].contains(&self.method)
    }
}
