//! The Nacos API, for clients of versions 1 to 3. See `docs/compatibility/NACOS.md` for the manual.
//!
//! This module only translates requests into calls to `crate::services`, which has the registry's
//! rules. An instance is stored in roost's native layout with its own session, which the client is
//! unaware of.
//!
//! | file | purpose |
//! |---|---|
//! | `name`, `instance` | conversion of service names and instances between Nacos and the registry |
//! | `list` | instance lists as JSON |
//! | `writes` | registrations, heartbeats and deregistrations |
//! | `time` | the timestamp of a list |
//! | `clients`, `push` | each client's subscriptions, and the pushes for them |
//! | `fields` | request parameters |
//! | `http` | the HTTP API and authentication |
//! | `frame`, `grpc` | the gRPC API |
//! | `namespaces` | namespace requests |
//! | `config` | the configuration service, over HTTP and gRPC |
//! | `interface` | the `[nacos]` section of the node's configuration |
//!
//! **Rules:**
//!
//! - A client is told to re-register only after this node has applied the removal of its
//!   registration. A node that lags or has no leader must not make all its clients re-register.
//! - Clients ignore a list unless its `lastRefTime` is later than that of the list they have. The
//!   field is therefore the time of the state that the list shows, and it increases with every list
//!   of a service that a client receives. Only Java clients get a repeated list with the same time.
//! - The work after a change is proportional to what changed and to the number of its subscribers,
//!   who share one encoded list.

mod clients;
mod config;
mod fields;
mod frame;
mod grpc;
mod http;
mod instance;
mod interface;
pub mod limits;
mod list;
mod name;
mod namespaces;
mod push;
#[cfg(test)]
mod testing;
#[cfg(test)]
pub(crate) mod tests;
mod time;
mod writes;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::task::coop::consume_budget;
use tokio_util::sync::CancellationToken;

use roost_cluster::fair_limit::FairLimit;
use roost_cluster::node::{Gauge, Node};
use roost_core::access::Right;
use roost_core::limits::HTTP2_REQUESTS_MAX;
use roost_core::types::AclId;
use roost_net::process::memory_budget;
use roost_net::tls::Listener;

use crate::http_server::{self, Http2, ListGate, ResponseCache, ServerSpec, StaleMark};
use crate::services::discovery::freshness::confirm_if_strict;
use crate::services::registration::drained_session;
use crate::services::{Caller, Catalogue, ServiceError};
use clients::{Clients, Topic};
use fields::{ParameterError, Parameters, parse_param, string_param, string_param_or};
use limits::{
    NACOS_BODIES_BYTES_MAX, NACOS_CONNECTIONS_MAX, NACOS_FOLLOWED_BYTES_MAX,
    NACOS_MESSAGES_BYTES_MAX, NACOS_REQUESTS_MAX,
};
use list::{GroupedServices, ServiceList, ServiceSummary, group_lists};
use name::{ServiceName, registry_namespace};

pub use interface::{ABOUT, Section};

/// The request timeout. Clients themselves wait for 3 seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// The minimum interval between pushes to a client. Changes in quick succession are batched.
const PUSH_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between checks of which clients are alive.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(2_500);

/// The Nacos server of one node. Clones share the same state.
#[derive(Clone)]
pub struct NacosServer(Arc<Inner>);

struct Inner {
    node: Node,
    stop: CancellationToken,
    gate: ListGate,
    catalogue: Catalogue<GroupedServices>,
    config_cache: ResponseCache<Arc<config::ConfigEntry>>,
    clients: Clients,
    connections: FairLimit,
    requests: FairLimit,
    /// Limits the memory used by the parameters of HTTP requests, in bytes.
    bodies: FairLimit,
    /// Limits the memory used by the parsed fields of large gRPC messages, in bytes.
    messages: FairLimit,
    /// Limits the memory used by subscriptions, in bytes.
    subscriptions: FairLimit,
    counters: NacosCounters,
    /// Whether this node has given a client a list, and with it a timestamp.
    has_sent_timestamp: AtomicBool,
}

impl From<ParameterError> for ServiceError {
    fn from(ParameterError(message): ParameterError) -> ServiceError {
        ServiceError::bad_arguments(message)
    }
}

#[derive(Default)]
struct NacosCounters {
    reads: AtomicU64,
    registrations: AtomicU64,
    config_reads: AtomicU64,
    config_writes: AtomicU64,
    failures: AtomicU64,
}

fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl NacosServer {
    /// Creates a server for `node`. Its streams close when `stop` is cancelled.
    pub fn new(node: Node, stop: CancellationToken) -> NacosServer {
        NacosServer::with_stale_lists(node, stop, false)
    }

    /// Like [`new`](NacosServer::new), with the value of `discovery.serve_stale`.
    fn with_stale_lists(node: Node, stop: CancellationToken, serves_stale: bool) -> NacosServer {
        NacosServer(Arc::new(Inner {
            gate: ListGate::new(node.clone(), serves_stale),
            catalogue: Catalogue::new(node.clone()),
            config_cache: ResponseCache::new(node.sessions().read_memory()),
            node,
            stop,
            clients: Clients::default(),
            connections: http_server::connection_limit(NACOS_CONNECTIONS_MAX),
            requests: FairLimit::new(NACOS_REQUESTS_MAX),
            bodies: FairLimit::new(memory_budget(NACOS_BODIES_BYTES_MAX)),
            messages: FairLimit::new(memory_budget(NACOS_MESSAGES_BYTES_MAX)),
            subscriptions: FairLimit::new(memory_budget(NACOS_FOLLOWED_BYTES_MAX)),
            counters: NacosCounters::default(),
            has_sent_timestamp: AtomicBool::new(false),
        }))
    }

    /// Returns the current metrics.
    pub fn gauges(&self) -> Vec<Gauge> {
        let Inner { connections, counters, clients, .. } = &*self.0;
        let value = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;
        vec![
            ("roost_nacos_connections", connections.taken() as f64),
            ("roost_nacos_connections_max", connections.max() as f64),
            ("roost_nacos_clients", clients.len() as f64),
            ("roost_nacos_reads", value(&counters.reads)),
            ("roost_nacos_registrations", value(&counters.registrations)),
            ("roost_nacos_config_reads", value(&counters.config_reads)),
            ("roost_nacos_config_writes", value(&counters.config_writes)),
            ("roost_nacos_failures", value(&counters.failures)),
        ]
    }

    fn node(&self) -> &Node {
        &self.0.node
    }

    fn now_ms(&self) -> u64 {
        self.node().now_micros() / 1_000
    }

    /// Fails if clients would be better served by another node.
    fn check_readiness(&self) -> Result<(), ServiceError> {
        http_server::check_readiness(self.node())
    }

    /// Fails if the client should read its configuration from another node. In strict mode, also
    /// waits until this node has applied every acknowledged write.
    async fn prepare_config_read(&self) -> Result<(), ServiceError> {
        self.check_readiness()?;
        Ok(confirm_if_strict(self.node()).await?)
    }

    /// Does the same for services and their instances, which the node may serve without a quorum.
    async fn prepare_list_read(&self, caller: &Caller) -> Result<StaleMark, ServiceError> {
        self.0.gate.admit(caller.client_network()).await?;
        self.0.gate.confirm(caller.client_network()).await
    }

    /// Completes when streams must close, because the node is stopping or its clients should move
    /// to another node.
    async fn closing(&self) {
        if !self.0.gate.closes_streams() {
            http_server::wait_for_failover(self.node(), &self.0.stop).await;
        }
    }

    /// Returns the instance list of a service, which is empty if the service does not exist. Fails
    /// if the client may not subscribe to the service.
    async fn service_list(
        &self,
        authority: &[AclId],
        name: &ServiceName,
    ) -> Result<ServiceList, ServiceError> {
        // Take the timestamp's state first, so that the service's state is never older than it.
        let tree = self.node().local();
        let service = self.0.catalogue.service(authority, &name.namespace, &name.service).await?;

        let (zxid, list) = match &service {
            Some(service) => {
                let lists = service.response(group_lists).await;
                (service.zxid, lists.get(&name.group).cloned().unwrap_or_default())
            }
            None => {
                let caller = Caller::new(authority.to_vec());
                caller.authorize_service(
                    self.node(),
                    (&name.namespace, &name.service),
                    Right::Read,
                )?;
                (tree.zxid(), Arc::default())
            }
        };

        self.0.has_sent_timestamp.store(true, Ordering::Relaxed);
        Ok(ServiceList { zxid, time_ms: time::timestamp_ms(&tree), list, _service: service })
    }

    /// Returns the total number of services and the requested page of them. If the request names no
    /// group, lists `default_group`, or all groups if that is `None`.
    async fn list_services(
        &self,
        authority: &[AclId],
        fields: &Parameters,
        default_group: Option<&str>,
    ) -> Result<(usize, Vec<ServiceSummary>), ServiceError> {
        let page: usize = parse_param(fields, "pageNo")?.unwrap_or(1);
        let size = parse_param(fields, "pageSize")?.unwrap_or(20);
        let offset = page.saturating_sub(1).saturating_mul(size);

        let namespace = string_param_or(fields, "namespaceId", "namespace");
        let view = self.0.catalogue.all(authority, registry_namespace(&namespace)).await?;
        let group = string_param(fields, "groupName");
        let group = Some(&*group).filter(|group| !group.is_empty()).or(default_group);

        let count = view.projection.services(group).count();
        Ok((count, view.projection.services(group).skip(offset).take(size).collect()))
    }

    /// Periodically renews the instances of all live clients. Runs until the node stops.
    async fn keep_alive_loop(&self) {
        let mut since_ms = self.now_ms();
        loop {
            // In strict mode, the tree does not change for a protocol that nobody uses.
            let is_used = self.0.has_sent_timestamp.load(Ordering::Relaxed);
            if is_used || !self.node().local().mode().is_strict() {
                time::catch_up(self.node()).await;
            }
            tokio::time::sleep(LIVENESS_INTERVAL).await;

            let now_ms = self.now_ms();
            for client in self.0.clients.all() {
                let is_alive = client.check_liveness(since_ms, now_ms);
                let paths = client.registered();
                let authority = client.authority();
                self.node().access().record_poll(&authority);

                // Read the state only now, so that it contains all of `paths`.
                let tree = self.node().local();
                for path in paths {
                    let session = tree.own_session(path.as_str());
                    match session.or_else(|| drained_session(&tree, &path)) {
                        Some(session) if is_alive => {
                            self.node().sessions().touch_soon(session, &authority);
                        }

                        // The instance was removed, so the client has to re-register.
                        None if tree.get(path.as_str()).is_none() => {
                            client.topics.mark_due(Arc::new(Topic::Reconnect));
                        }
                        _ => {}
                    }
                }
                consume_budget().await;
            }

            since_ms = now_ms;
        }
    }
}

/// Serves Nacos clients on the `http` and `grpc` listeners, like [`http_server::serve`], until the
/// server's `stop` token is cancelled.
pub async fn serve(http: Listener, grpc: Listener, server: NacosServer) -> io::Result<()> {
    let serve = |listener, router| {
        let served = ServerSpec {
            name: ABOUT.title,
            router,
            without_tls: None,
            connections: server.0.connections.clone(),
            http2: Some(Http2 { requests_max: HTTP2_REQUESTS_MAX, offers_alpn: true }),
            is_heartbeat: Some(|method, path| {
                method == "PUT" && path.ends_with("/ns/instance/beat")
            }),
            reject: http_server::plain_text_error,
            adapt_rejection: None,
            node_header: None,
        };
        http_server::serve(listener, server.node().clone(), served, server.0.stop.clone())
    };

    let http = serve(http, http::router(&server));
    let grpc = serve(grpc, grpc::router(&server));
    let serving = async { tokio::try_join!(http, grpc).map(drop) };
    tokio::select! {
        biased;
        result = serving => result,
        () = server.keep_alive_loop() => Ok(()),
    }
}
