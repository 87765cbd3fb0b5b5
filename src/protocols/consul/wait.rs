//! Blocking queries: a client sends the last index it saw, and the response is delayed until the
//! result changes.
//!
//! The index is the zxid of a change, so it is the same on every node. A service can also change in
//! ways that do not affect a query, for example in instances without the requested tag. So each
//! node remembers the hash of the result that it sent with an index, and responds only when the
//! hash differs. If another node served the client's index, this node has no hash for it and
//! responds immediately unless the index is current. Clients tolerate such spurious wakeups.
//!
//! Consul forwards a query to its leader unless the client accepts old data. Here, such a query
//! confirms the leader before it reads and before it reports that nothing has changed, so a node
//! without a quorum responds with an error instead of stale data.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{Instant, timeout};

use roost_cluster::node::{ClientStream, Consistency, Node, View};
use roost_core::access::Right;
use roost_core::registry::CONSUL_NODES;
use roost_core::tree::Tree;
use roost_core::types::{Code, ZnodePath, Zxid, hash};

use super::ConsulServer;
use super::limits::CONSUL_ANSWERS_KNOWN_MAX;
use super::members;
use super::model::CatalogEntry;
use super::nodes::{KnownNodes, NodeScope};
use super::query_options::ConsistencyMode;
use super::read::{Renderer, estimate_list_bytes, render_instances};
use super::request::ConsulRequest;
use super::response::{ConsulError, IndexedBody, QueryMeta};
use super::visible_instances::{Digests, VisibleInstances};
use crate::http_server::{self, BuildCost};
use crate::services::discovery::freshness::{local_view, read_local};
use crate::services::discovery::retain_index;
use crate::services::{ChangeSubscriber, ServiceError, ServiceIndex};

/// How long a read of an agent endpoint waits for the leader before it falls back to local state.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum interval between wakeups of a query that watches all services.
const WAKEUP_INTERVAL: Duration = Duration::from_millis(200);
/// How often a blocking query for the cluster's members reads them again. No event reports that one
/// has stopped responding.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(2);

/// The content hashes of past responses, by cache key and index.
#[derive(Debug, Default)]
pub(super) struct ResponseHashes(Mutex<HashMap<(u64, u64), u64>>);

impl ResponseHashes {
    pub(super) fn record(&self, key: u64, index: u64, content_hash: u64) {
        let mut hashes = self.0.lock();
        if hashes.len() >= CONSUL_ANSWERS_KNOWN_MAX {
            // This costs each blocking client one spurious wakeup.
            hashes.clear();
        }
        hashes.insert((key, index), content_hash);
    }

    pub(super) fn get(&self, key: u64, index: u64) -> Option<u64> {
        self.0.lock().get(&(key, index)).copied()
    }
}

/// The result that a blocking client already has.
struct KnownResult {
    index: u64,
    /// The content hash that was sent with `index`, if this node knows it.
    content_hash: Option<u64>,
}

impl KnownResult {
    /// Returns whether `body` differs from the client's result. If the client's hash is unknown, an
    /// equal index is taken to mean equal content, and that hash is remembered.
    fn differs_from(&mut self, body: &IndexedBody) -> bool {
        let has_same_index = body.index.max(1) == self.index;
        let content = self.content_hash.or(has_same_index.then_some(body.content_hash));
        self.content_hash = content;
        content != Some(body.content_hash)
    }
}

/// A query in progress, which may block until its result changes.
pub(super) struct Query<'a> {
    request: &'a ConsulRequest,
    /// The state to respond from, if this is not a blocking query.
    immediate: Option<(Arc<Tree>, QueryMeta)>,
    known: KnownResult,
    consistency: ConsistencyMode,
    node_scope: NodeScope,
    /// The subscriptions, by service name. `None` stands for all services.
    subscriber: ChangeSubscriber<Option<Arc<str>>>,
    /// When to respond even if nothing has changed.
    deadline: Instant,
    /// Whether the query has finished waiting, and responds with its next result.
    has_timed_out: bool,
    /// How often to read again, if the result can change without an event.
    poll_interval: Option<Duration>,

    /// Guards that count this query as blocking, and as an open stream of the caller.
    _waiting: Option<(Arc<()>, ClientStream)>,
}

impl<'a> Query<'a> {
    /// Creates a query that blocks until a change. `interval` is the minimum time between wakeups.
    fn blocking(request: &'a ConsulRequest, interval: Duration) -> Query<'a> {
        let node = &request.server.node;
        let wait_ms = add_jitter_ms(request.options.wait_ms, node.random());
        Query {
            request,
            immediate: None,
            known: KnownResult {
                index: request.options.index.unwrap_or_default(),
                content_hash: None,
            },
            consistency: request.options.consistency,
            node_scope: NodeScope::None,
            subscriber: ChangeSubscriber::new(node, request.caller.for_next_request(), interval),
            deadline: Instant::now() + Duration::from_millis(wait_ms),
            has_timed_out: false,
            poll_interval: None,
            _waiting: None,
        }
    }

    /// Creates a query that blocks if the client sent an index, and responds immediately otherwise.
    async fn new(
        request: &'a ConsulRequest,
        interval: Duration,
        node_scope: NodeScope,
    ) -> Result<Query<'a>, ConsulError> {
        let server = &request.server;
        let mut query = Query { node_scope, ..Query::blocking(request, interval) };
        let (tree, meta) = Box::pin(read_state(request, query.consistency)).await?;
        match request.options.index {
            None => query.immediate = Some((tree, meta)),
            Some(index) => {
                query.known.content_hash =
                    server.response_hashes.get(query.response_key(&tree), index);
                let stream = server.node.access().track_stream(&request.caller.authority);
                query._waiting = Some((server.blocking_queries.clone(), stream));
            }
        }
        Ok(query)
    }

    /// Returns the key of this query in [`ResponseHashes`]. Clients that see the same services can
    /// still see different nodes.
    fn response_key(&self, tree: &Tree) -> u64 {
        let ConsulRequest { node_name, caller, .. } = self.request;
        let viewer = (self.node_scope != NodeScope::None).then_some((node_name, &caller.authority));
        hash(&(self.request.cache_key(tree), viewer))
    }

    /// Creates a blocking query for an agent endpoint, which is subscribed to all services. It
    /// needs a quorum only with `?consistent`.
    pub(super) fn watch_all(request: &'a ConsulRequest) -> Result<Query<'a>, ConsulError> {
        let mut query = Query::blocking(request, WAKEUP_INTERVAL);
        if query.consistency == ConsistencyMode::Default {
            query.consistency = ConsistencyMode::Stale;
        }
        query.subscribe(None)?;
        Ok(query)
    }

    /// Subscribes a blocking query to the service `name`, or to all services for `None`. Fails if
    /// the caller may not read the service or, for a blocking query, subscribe to it.
    fn subscribe(&self, name: Option<Arc<str>>) -> Result<(), ConsulError> {
        let is_blocking = self.immediate.is_none();
        if let Some(name) = &name {
            let right = if is_blocking { Right::Follow } else { Right::Read };
            let service = (self.request.namespace.as_str(), &**name);
            self.request.caller.authorize_service(&self.request.server.node, service, right)?;
        }

        if is_blocking {
            self.subscriber.subscribe(name.clone(), &self.request.namespace, name.as_deref())?;
        }
        if is_blocking && self.node_scope != NodeScope::None {
            let records = ZnodePath::parse(CONSUL_NODES).expect("the path is valid");
            self.subscriber.subscribe_subtree(Some(CONSUL_NODES.into()), &records)?;
        }
        Ok(())
    }

    /// Waits for the next change. Returns `false` if the query must respond without one, because it
    /// has timed out or the server is stopping.
    pub(super) async fn next_change(&self) -> Result<bool, ConsulError> {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        let poll_after = self.poll_interval.filter(|interval| *interval < remaining);
        let ConsulServer { node, stop, .. } = &*self.request.server;
        let has_changed = tokio::select! {
            biased;
            () = http_server::wait_for_failover(node, stop) => false,
            update = self.subscriber.next(poll_after.unwrap_or(remaining)) => {
                let update = update.transpose()?;
                poll_after.is_some() || update.is_some_and(|update| !update.topics.is_empty())
            }
        };

        // A node that has lost its quorum sees no changes, so silence alone proves nothing.
        let must_check = match self.consistency {
            ConsistencyMode::Consistent => true,
            ConsistencyMode::Default => !has_changed,
            ConsistencyMode::Stale => self.request.options.age_ms_max.is_some(),
        };
        if must_check {
            // Box the future, so that waiting queries do not pay for its size.
            Box::pin(read_state(self.request, self.consistency)).await?;
        }
        Ok(has_changed)
    }

    /// Responds with `body`, unless the query is blocking and the client already has this result.
    /// In that case it waits for a change or the timeout, and returns `None` so that the caller
    /// reads again.
    ///
    /// Fails if the caller's credentials have expired or were revoked in the meantime.
    async fn respond(&mut self, mut body: IndexedBody) -> Result<Option<Response>, ConsulError> {
        let server = &self.request.server;
        let (tree, meta) = match self.immediate.take() {
            Some(immediate) => immediate,
            None => {
                if !self.known.differs_from(&body) {
                    if !self.has_timed_out {
                        // Only the cache may keep a body, because that is where it is counted.
                        drop(body);
                        self.has_timed_out = !self.next_change().await?;
                        return Ok(None);
                    }

                    // The content has not changed, so return the index that the client already has.
                    body.index = self.known.index;
                }

                check_login(self.request)?;

                // Unless the query accepts stale data, it has already confirmed the quorum.
                match self.consistency {
                    ConsistencyMode::Stale => stale_state(&server.node, local_view(&server.node)?),
                    mode => (server.node.local(), confirmed_meta(mode)),
                }
            }
        };

        // Remember what was sent at this index, for comparison when the client blocks on it.
        server.response_hashes.record(self.response_key(&tree), body.index, body.content_hash);

        let mut response = body.to_response(meta);
        if self.request.options.is_cached {
            response.headers_mut().extend(meta.cache_headers());
        }
        Ok(Some(response))
    }
}

/// Runs a query for one service. If it blocks, only changes to that service wake it.
pub(super) async fn query_service(
    request: &ConsulRequest,
    render: Renderer,
) -> Result<Response, ConsulError> {
    let mut query = Query::new(request, Duration::ZERO, NodeScope::None).await?;
    loop {
        // Consul service names are case-insensitive.
        let mut names = request.server.catalogue.find_ignoring_case_in(
            &request.caller.authority,
            &request.namespace,
            &request.path_param,
        );
        if names.is_empty() {
            names.push(Arc::from(&*request.path_param));
        }
        for name in &names {
            query.subscribe(Some(name.clone()))?;
        }

        let body = match read_services(request, &names, render).await? {
            Some(body) => body,
            None => {
                query.poll_interval = Some(MEMBERS_INTERVAL);
                Box::pin(read_members(request, render)).await
            }
        };
        if let Some(response) = query.respond(body).await? {
            return Ok(response);
        }
    }
}

/// Renders the cluster's members as the query's result.
async fn read_members(request: &ConsulRequest, render: Renderer) -> IndexedBody {
    let entries = members::entries(request).await;
    let (content, body) = render_instances(&request.options, &entries, render, &request.datacenter);
    let index = request.server.node.local().zxid().0;
    IndexedBody::new(index, Some(content), body, request.accepts_gzip)
}

/// Reads the services called `names` and renders the query's result, using the response cache.
/// Returns `None` if the query is for the cluster's members instead.
async fn read_services(
    request: &ConsulRequest,
    names: &[Arc<str>],
    render: Renderer,
) -> Result<Option<IndexedBody>, ConsulError> {
    let mut services = Vec::new();
    for name in names {
        services.extend(
            request
                .server
                .catalogue
                .service(&request.caller.authority, &request.namespace, name)
                .await?,
        );
    }

    // As in DNS, instances that were registered under the same name take precedence.
    let is_empty = || services.iter().all(|service| service.instances().next().is_none());
    if members::is_requested(request) && is_empty() {
        return Ok(None);
    }

    let index = services.iter().map(|service| service.revision.0).max().unwrap_or_default();
    let (visibilities, zxids): (Vec<u64>, Vec<u64>) =
        services.iter().map(|service| (service.visibility, service.zxid.0)).unzip();

    // The first half of the key identifies the request, and the second the state that it reads.
    let key = (request.cache_key_for(&visibilities), hash(&(index, zxids)));
    if let Some(cached) = request.server.response_cache.get(key) {
        return Ok(Some(cached));
    }

    let instances = services.iter().flat_map(|service| service.instances().cloned());
    let instances: Vec<Arc<CatalogEntry>> =
        instances.filter(|entry| request.covers(entry)).collect();
    let build = || {
        let (content, body) =
            render_instances(&request.options, &instances, render, &request.datacenter);
        IndexedBody::new(index, Some(content), body, request.accepts_gzip)
    };

    let cost = BuildCost { items: instances.len(), bytes: estimate_list_bytes(&instances) };
    build_cached(request, key, cost, build).await.map(Some)
}

/// Builds a body once the client is admitted, and caches it.
async fn build_cached(
    request: &ConsulRequest,
    key: (u64, u64),
    cost: BuildCost,
    build: impl FnOnce() -> IndexedBody,
) -> Result<IndexedBody, ConsulError> {
    let (node, network) = (&request.server.node, request.caller.client_network());
    let turn = |work| http_server::admit(node, network, work);
    Ok(request.server.response_cache.try_build(key, cost, turn, build).await?)
}

/// Runs a query across all services, and the nodes in `node_scope`.
///
/// `digest` selects a hash that changes whenever the result does. `snapshot` copies what the result
/// needs out of the catalog, and returns a closure that builds the body after the catalog is
/// released, with its cost. That closure also returns a content hash, or `None` to use the hash of
/// the body.
pub(super) async fn query_all<Make: FnOnce() -> (Option<u64>, Value)>(
    request: &ConsulRequest,
    node_scope: NodeScope,
    digest: fn(&Digests) -> u64,
    snapshot: impl Fn(&ServiceIndex<VisibleInstances>, &KnownNodes) -> (BuildCost, Make),
) -> Result<Response, ConsulError> {
    let mut query = Query::new(request, WAKEUP_INTERVAL, node_scope).await?;
    loop {
        query.subscribe(None)?;

        let view =
            request.server.catalogue.all(&request.caller.authority, &request.namespace).await?;
        let nodes = KnownNodes::read(request, node_scope, &view.projection);
        let index = view.last_change().max(nodes.index).0;

        // The response about one node stays cached while the instances of other nodes change.
        let digests = if node_scope == NodeScope::Requested {
            let host = nodes.first_name();
            view.projection.host_digests(host.as_deref().unwrap_or(&request.path_param))
        } else {
            view.projection.digests
        };
        let key = (request.cache_key_for(&(&view.visibility, nodes.digest())), digest(&digests));
        let cached = request.server.response_cache.get(key);

        // On a cache miss, copy out what is needed to build the body.
        let cached = cached.ok_or_else(|| (snapshot(&view, &nodes), retain_index(&view)));
        // Release the catalog before building the body, so that other clients can use it.
        drop((view, nodes));

        let result = match cached {
            Ok(result) => result,
            Err(((cost, build_json), _index)) => {
                let build = || {
                    let (content, body) = build_json();
                    IndexedBody::new(index, content, body.to_string(), request.accepts_gzip)
                };
                build_cached(request, key, cost, build).await?
            }
        };

        // A cached body may have been built at an earlier index, so use the current one.
        if let Some(response) = query.respond(IndexedBody { index, ..result }).await? {
            return Ok(response);
        }
    }
}

/// Fails if the caller's credentials have expired or were revoked since the request arrived.
pub(super) fn check_login(request: &ConsulRequest) -> Result<(), ConsulError> {
    if request.caller.login.has_ended(&request.server.node) {
        let message = "the credentials expired or were revoked while the query was blocking";
        return Err(ServiceError::with_message(Code::AuthFailed, message).into());
    }
    Ok(())
}

/// Adds up to 1/16 of jitter to `wait_ms`, so that clients do not all return simultaneously. Even
/// the maximum wait then stays below 50 s, after which some proxies close idle requests.
pub(super) fn add_jitter_ms(wait_ms: u64, random: u64) -> u64 {
    wait_ms + random % (wait_ms / 16 + 1)
}

/// Returns a state that is recent enough for the consistency `mode`, and for the index that the
/// client has sent. Fails if that needs a quorum and this node has none.
pub(super) async fn read_state(
    request: &ConsulRequest,
    mode: ConsistencyMode,
) -> Result<(Arc<Tree>, QueryMeta), ConsulError> {
    let node = &request.server.node;
    match mode {
        ConsistencyMode::Consistent => drop(node.read(Consistency::Linearizable, Zxid(0)).await?),
        ConsistencyMode::Default => node.watching().catch_up().await?,
        ConsistencyMode::Stale => {
            let seen = Zxid(request.options.index.unwrap_or_default());
            let (tree, meta) = stale_state(node, read_local(node, seen).await?);
            if request.options.age_ms_max.is_none_or(|max| meta.age_ms <= max) {
                return Ok((tree, meta));
            }

            // Like Consul, fall back to the leader if the state is too old.
            node.watching().catch_up().await?;
            return Ok((node.local(), confirmed_meta(ConsistencyMode::Default)));
        }
    }
    Ok((node.local(), confirmed_meta(mode)))
}

/// Brings this node up to date for a read of an agent endpoint, if there is a leader. A Consul
/// agent serves these endpoints by itself, so they need a quorum only with `?consistent`.
pub(super) async fn catch_up_for_agent(request: &ConsulRequest) -> Result<(), ConsulError> {
    let node = &request.server.node;
    let linearizable_read = node.read(Consistency::Linearizable, Zxid(0));
    match request.options.consistency {
        ConsistencyMode::Consistent => drop(linearizable_read.await?),
        ConsistencyMode::Default => drop(timeout(LEADER_TIMEOUT, linearizable_read).await),
        ConsistencyMode::Stale => {}
    }

    // A node without any state must not respond with empty lists.
    node.read_stale()?;
    Ok(())
}

/// Returns the tree of a stale `view`, with the metadata that says how stale it is.
fn stale_state(node: &Node, View { tree, age_ms }: View) -> (Arc<Tree>, QueryMeta) {
    let has_leader = node.cluster().reachable_leader().is_some();
    let consistency = ConsistencyMode::Stale.name();

    // After `read_local`, a state has no age only if the leader has just confirmed it.
    (tree, QueryMeta { has_leader, age_ms: age_ms.unwrap_or(0), consistency })
}

/// Returns the metadata for a state that the leader confirmed during this request.
fn confirmed_meta(mode: ConsistencyMode) -> QueryMeta {
    QueryMeta { has_leader: true, age_ms: 0, consistency: mode.name() }
}

#[cfg(test)]
mod tests {
    use roost_core::limits::POLL_ANSWERED_MS_MAX;

    use super::*;

    fn body(index: u64, content: u64) -> IndexedBody {
        IndexedBody::new(index, Some(content), Value::Null.to_string(), false)
    }

    #[test]
    fn blocking_query_returns_before_proxies_time_out() {
        for random in 0..10_000 {
            assert!((45_000..48_000).contains(&add_jitter_ms(POLL_ANSWERED_MS_MAX, random)));
            assert!((1_000..1_100).contains(&add_jitter_ms(1_000, random)));
        }
    }

    #[test]
    fn blocking_query_returns_only_when_its_result_changes() {
        let hashes = ResponseHashes::default();
        hashes.record(1, 7, 70);
        let known_at = |index| KnownResult { index, content_hash: hashes.get(1, index) };

        // The service changed, but the query's result did not.
        assert!(!known_at(7).differs_from(&body(9, 70)));
        assert!(known_at(7).differs_from(&body(9, 71)));

        // Another node served the client's index.
        assert!(!known_at(8).differs_from(&body(8, 70)));
        assert!(known_at(8).differs_from(&body(9, 70)));

        let mut known = known_at(8);
        assert!(!known.differs_from(&body(8, 70)) && !known.differs_from(&body(9, 70)));
        assert!(known.differs_from(&body(10, 72)));

        // An empty result has index 0, which clients see as 1.
        assert!(!known_at(1).differs_from(&body(0, 5)));
    }
}
