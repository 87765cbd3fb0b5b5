//! What the middleware knows about a route.

use std::sync::Arc;

use axum::http::Method;

use roost_core::access::{Access, Right};
use roost_core::types::AclId;

use crate::http::HttpServer;
use crate::http::metrics::RouteMeter;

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
    /// Whether its writes [check](super::create_only::checks_changes) what they change.
    pub(crate) checks_changes: bool,
    /// Its writes that [accept](super::create_only) `If-None-Match: *`.
    pub(crate) create_only_methods: &'static [Method],
    /// Whether a proxy may [store](super::caching) the responses to its reads.
    pub(crate) serves_lists: bool,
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
