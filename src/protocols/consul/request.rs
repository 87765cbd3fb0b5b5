//! The extractor that authenticates the caller and parses the request's parameters.

use std::hash::Hash;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::extract::{FromRequestParts, RawPathParams};
use axum::http::request::Parts;
use axum::http::{HeaderName, StatusCode, Uri, header};

use roost_cluster::node::{Consistency, Node};
use roost_core::identity::Credentials;
use roost_core::sites::{DatacenterError, SiteScope};
use roost_core::tree::Tree;
use roost_core::types::{Zxid, bare_host, hash};

use super::ConsulServer;
use super::model::CatalogEntry;
use super::query_options::{QueryOptions, is_discovery_path};
use super::response::ConsulError;
use crate::http_server::{accepts_gzip, authorization, check_client, parameters};
use crate::services::auth::is_joining;
use crate::services::{Caller, ServiceError};

const TOKEN: HeaderName = HeaderName::from_static("x-consul-token");
/// The routes that only report this node's status, which a joining node can do too.
const STATUS_PATHS: [&str; 7] = [
    "/v1/agent/host",
    "/v1/agent/members",
    "/v1/agent/self",
    "/v1/agent/version",
    "/v1/catalog/datacenters",
    "/v1/status/leader",
    "/v1/status/peers",
];

/// An authenticated request, with its parsed parameters.
pub(super) struct ConsulRequest {
    pub(super) server: Arc<ConsulServer>,
    /// The name or ID in the URL path, or an empty string if the route has none.
    pub(super) path_param: String,
    pub(super) caller: Caller,
    /// The client's IP address.
    pub(super) client_ip: IpAddr,
    /// The Consul node name of the client's host. IDs are unique per node name.
    pub(super) node_name: String,
    pub(super) options: QueryOptions,
    /// The datacenter name of this cluster.
    pub(super) datacenter: String,
    /// The namespace that holds the services of the datacenter that the client asks about.
    pub(super) namespace: String,
    /// Whether the client asks only for the instances that run in this site.
    pub(super) omits_failover: bool,
    /// Whether the client accepts gzip-compressed responses.
    pub(super) accepts_gzip: bool,

    /// Whether the client's `Accept` header asks for plain text.
    pub(super) accepts_text: bool,
    /// A hash of the path, query and accepted encoding, excluding the token and the blocking
    /// parameters.
    query_hash: u64,
}

impl ConsulRequest {
    /// Returns whether `entry` counts as part of the datacenter that the client asks about.
    pub(super) fn covers(&self, entry: &CatalogEntry) -> bool {
        !self.omits_failover || entry.instance.site.is_none()
    }

    /// Returns a hash of everything besides the state that the response depends on. Clients with
    /// the same visibility get the same key, so they share cached responses.
    pub(super) fn cache_key(&self, tree: &Tree) -> u64 {
        self.cache_key_for(&tree.visibility(&self.caller.authority, &self.namespace))
    }

    /// Like `cache_key`, but for an already computed `visibility`.
    pub(super) fn cache_key_for(&self, visibility: &impl Hash) -> u64 {
        hash(&(self.query_hash, &self.datacenter, &self.namespace, self.omits_failover, visibility))
    }
}

impl FromRequestParts<Arc<ConsulServer>> for ConsulRequest {
    type Rejection = ConsulError;

    async fn from_request_parts(
        parts: &mut Parts,
        server: &Arc<ConsulServer>,
    ) -> Result<ConsulRequest, ConsulError> {
        check_client(parts)?;

        let segments = RawPathParams::from_request_parts(parts, server).await;
        let segments = segments.map_err(|err| ConsulError::bad_request(err.body_text()))?;

        // Routes have at most one path parameter.
        let path_param =
            segments.iter().next().map_or_else(String::new, |(_, name)| name.to_owned());
        let mut options =
            QueryOptions::parse(parameters(&parts.uri)).map_err(ConsulError::bad_request)?;
        options.resolve_staleness(parts.uri.path());

        let datacenter = server.datacenters.local_name(&server.node.local()).to_owned();
        let SiteScope { namespace, omits_failover } = match options.datacenter.take() {
            Some(name) => find_scope(server, &name, parts)?,
            None => SiteScope::default(),
        };

        // `X-Consul-Token` takes precedence over `?token`, and that over `Authorization`.
        let credentials = match (parts.headers.get(TOKEN), options.token.take()) {
            (Some(token), _) => token.to_str().ok().map(parse_token),
            (None, Some(token)) => Some(parse_token(&token)),
            (None, None) => authorization(&parts.headers)?,
        };
        let peer = parts.extensions.get();
        if !parts.method.is_safe() {
            wait_for_state(&server.node, credentials.as_ref()).await?;
        }

        let reports_status = STATUS_PATHS.contains(&parts.uri.path());
        let is_probe = credentials.is_none() && is_health_probe(&parts.uri);
        if is_probe && !reports_status {
            // Only the cluster's state tells whether the probe has any permissions.
            Caller::wait_for_access_rules(&server.node, None).await?;
        }
        let caller = if is_probe
            && let Some(caller) = Caller::without_permissions(&server.node, peer).await
        {
            caller
        } else if reports_status {
            Caller::authenticate_for_status(&server.node, peer, credentials).await?
        } else {
            Caller::authenticate(&server.node, peer, credentials).await?
        };

        let client = peer.and_then(|peer| peer.address.parse().ok());
        let (client, host) =
            resolve_client_host(client.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST)), server);

        // Leave the blocking parameters and the token out of the hash, so that requests that differ
        // only in those can share a cached response.
        let affects_body = |pair: &&str| {
            !["index=", "wait=", "token="].iter().any(|prefix| pair.starts_with(*prefix))
        };
        let query = parts.uri.query().unwrap_or_default();
        let pairs: Vec<&str> = query.split('&').filter(affects_body).collect();
        let accepts_gzip = accepts_gzip(&parts.headers);
        let accept = parts.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
        let accepts_text = accept.is_some_and(|value| value.starts_with("text/plain"));
        let query_hash = hash(&(parts.uri.path(), pairs, accepts_gzip));

        Ok(ConsulRequest {
            server: server.clone(),
            path_param,
            caller,
            client_ip: client,
            node_name: host,
            datacenter,
            namespace,
            omits_failover,
            options,
            accepts_gzip,
            accepts_text,
            query_hash,
        })
    }
}

/// Holds a write until this node has its cluster's state, even if the node is isolated meanwhile.
/// A Consul client knows only one agent, and does not retry.
async fn wait_for_state(
    node: &Node,
    credentials: Option<&Credentials>,
) -> Result<(), ServiceError> {
    let has_password = matches!(credentials, Some(Credentials::Password(_)));
    if is_joining(node) && !has_password {
        // Box the future, because every request would have to carry it.
        Box::pin(node.read(Consistency::Sequential, Zxid(0))).await?;
    }
    Ok(())
}

/// Returns whether Spring Cloud Consul's health indicator sends this request. It never sends a
/// token, and reports the application as down if the request fails.
fn is_health_probe(uri: &Uri) -> bool {
    matches!(uri.path(), "/v1/status/leader" | "/v1/catalog/services")
        && uri.query().is_none_or(str::is_empty)
}

/// Returns the instances that a request for `datacenter` reads.
///
/// Only the services of a linked site are known here. A request for its keys, sessions or agents
/// must fail, because a lock that is taken locally would not exclude anyone in the other site.
fn find_scope(
    server: &ConsulServer,
    datacenter: &str,
    parts: &Parts,
) -> Result<SiteScope, ConsulError> {
    let path = parts.uri.path();
    let is_discovery = parts.method.is_safe() && is_discovery_path(path);

    let message = match server.datacenters.resolve(&server.node.local(), datacenter) {
        Ok(scope) if scope.namespace.is_empty() || is_discovery => return Ok(scope),
        // An agent describes itself whatever the datacenter, and `consul watch` relies on that.
        Ok(_) if path == "/v1/agent/self" => return Ok(SiteScope::default()),
        Ok(_) | Err(DatacenterError::Unknown) => "No path to datacenter".to_owned(),
        Err(DatacenterError::Ambiguous) => format!(
            "No path to datacenter: {datacenter} is both a linked site and this node's \
             consul.datacenter. Remove or change that setting"
        ),
    };
    Err(ConsulError::new(StatusCode::INTERNAL_SERVER_ERROR, message))
}

/// Returns the IP address and Consul node name of the client's host.
///
/// A loopback address is replaced with this node's own address, because loopback is the same on
/// every machine and unreachable from other hosts.
fn resolve_client_host(client: IpAddr, server: &ConsulServer) -> (IpAddr, String) {
    let client = client.to_canonical();
    if !client.is_loopback() {
        return (client, client.to_string());
    }

    let members = server.node.cluster().local_status().members;
    let this_node = members.into_iter().find(|status| status.member.node == server.node.id());
    let peer_host =
        this_node.and_then(|status| Some(status.member.peer_addr.rsplit_once(':')?.0.to_owned()));
    let host = peer_host.map_or_else(|| client.to_string(), |host| bare_host(&host).to_owned());
    (host.parse().unwrap_or(client), host)
}

/// Interprets a Consul ACL token as either `name:password` or a roost token.
fn parse_token(text: &str) -> Credentials {
    if text.contains(':') {
        Credentials::Password(text.to_owned())
    } else {
        Credentials::Token(text.to_owned())
    }
}
