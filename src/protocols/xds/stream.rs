//! An xDS gRPC stream: the client subscribes to resources by name, and is sent them whenever they
//! change.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, stream};
use prost::{DecodeError, Message};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::consume_budget;
use tokio::time::{Instant, sleep_until};

use roost_cluster::fair_limit::{ClientNetwork, Permit};
use roost_cluster::node::{ClientStream, Work};
use roost_core::identity::Peer;
use roost_core::types::{AclId, Code as Refusal, Zxid, hash};

use super::XdsServer;
use super::changes::{ChangeLog, XdsProjection};
use super::constants::{ResourceSet, encode_chunk};
use super::limits::{
    XDS_FOLLOWED_ALONE_MAX, XDS_MESSAGE_BYTES_MAX, XDS_NAMES_MAX, XDS_RESPONSE_BYTES_MAX,
};
use super::messages::{
    ClientNode, DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest, DiscoveryResponse,
    RpcStatus,
};
use super::resources::{ResourceKind, Variant, encode_resource, resource_prefix};
use super::stale::read_opening;
use super::subscribed::ResourceSubscription;
use crate::http_server::grpc::{self, Code, Messages, Parts, Status};
use crate::http_server::{Connection, PollOnWake, admit};
use crate::services::{Caller, ChangeSubscriber, ServiceError, ServiceIndex};

/// The minimum interval between updates to a client. Changes in quick succession are batched.
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// How often the node checks whether a client may now read the services that it was denied.
const DENIED_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The longest single wait for changes.
const IDLE_WAIT: Duration = Duration::from_secs(3_600);
/// The minimum interval between responses that contain all clusters, which can be megabytes in
/// size.
const ALL_CLUSTERS_INTERVAL: Duration = Duration::from_secs(1);

/// Envoy's `user_agent_name`.
const ENVOY: &str = "envoy";

/// The estimated memory of one subscribed resource.
struct MemoryCost {
    /// The fixed overhead in bytes.
    bytes: usize,
    /// How many copies of the resource's name are stored.
    copies: usize,
}

/// The cost of endpoints on a stream that uses the shared change log.
const SHARED_ENDPOINTS_COST: MemoryCost = MemoryCost { bytes: 96, copies: 1 };
/// The cost of endpoints that have their own subscription.
const INDIVIDUAL_ENDPOINTS_COST: MemoryCost = MemoryCost { bytes: 700, copies: 5 };
/// The cost of a listener or a cluster.
const RESOURCE_COST: MemoryCost = MemoryCost { bytes: 416, copies: 4 };

/// Handles a state-of-the-world stream.
pub(super) async fn handle_state_of_the_world(
    State(server): State<XdsServer>,
    request: Request,
) -> Response {
    serve(server, Variant::StateOfTheWorld, request)
}

/// Handles an incremental (delta) stream.
pub(super) async fn handle_incremental(
    State(server): State<XdsServer>,
    request: Request,
) -> Response {
    serve(server, Variant::Incremental, request)
}

fn serve(server: XdsServer, variant: Variant, request: Request) -> Response {
    let resources = match ResourceStream::new(server, variant, request) {
        Ok(resources) => resources,
        Err(status) => return grpc::unary(Err(status)),
    };

    // The state becomes `None` after an error, which closes the stream.
    grpc::stream(stream::unfold(Some(Box::new(resources)), async |state| {
        let mut resources = state?;
        match resources.next().await {
            Ok(response) => Some((Ok(response), Some(resources))),
            Err(status) => {
                // Also close the connection, so that the client can move to another node.
                if status.code == Code::Unavailable
                    && let Some(connection) = &resources.connection
                {
                    connection.go_away.cancel();
                }
                Some((Err(status), None))
            }
        }
    }))
}

/// How far a stream has read the change logs.
#[derive(Clone, Copy)]
struct ChangeLogPosition {
    /// A hash of the client's visibility at that time.
    visibility: u64,
    zxid: Zxid,
}

/// The state of one xDS stream.
struct ResourceStream {
    server: XdsServer,
    variant: Variant,
    connection: Option<Connection>,
    authority: Vec<AclId>,
    network: ClientNetwork,
    /// Whether the client has been admitted to this node's stale state.
    accepts_stale: bool,
    /// Whether the client is Envoy, as opposed to a gRPC application.
    is_envoy: bool,
    messages: Messages,
    /// Completes when the client should move to another node.
    closing: PollOnWake<BoxFuture<'static, ()>>,
    /// The subscriptions to changes: by service name, or `None` for all services if the client
    /// wants many.
    subscriber: ChangeSubscriber<Option<Arc<str>>>,
    watches_all: bool,
    /// The services that the client was denied. They are checked again at `retry_at`.
    denied: BTreeSet<Arc<str>>,
    retry_at: Instant,
    listeners: ResourceSubscription,
    clusters: ResourceSubscription,
    endpoints: ResourceSubscription,
    /// The listeners and clusters that the client has named, pre-encoded for state-of-the-world
    /// responses.
    named: HashMap<ResourceKind, ResourceSet>,
    /// Set when watching all services.
    position: Option<ChangeLogPosition>,
    /// Keeps the client's view of all services from being evicted from the catalog.
    _view: Weak<Mutex<ServiceIndex<XdsProjection>>>,
    /// The earliest time for the next response with all clusters.
    next_all_clusters_at: Instant,
    nonce: u64,
    /// The memory reserved for the client's subscriptions.
    memory: Permit,
    _permit: Permit,
    _stream_guard: ClientStream,
}

impl ResourceStream {
    fn new(
        server: XdsServer,
        variant: Variant,
        request: Request,
    ) -> Result<ResourceStream, Status> {
        let authority = server.authenticate(request.extensions()).map_err(to_status)?;
        let network = Peer::client_network(request.extensions().get());
        let permit = server.0.streams.take(network, 1).ok_or_else(|| {
            let message = "the stream limit of this node or of your address has been reached";
            Status::new(Code::ResourceExhausted, message)
        })?;
        let stream_guard = server.node().access().track_stream(&authority);

        Ok(ResourceStream {
            subscriber: ChangeSubscriber::new(
                server.node(),
                Caller::new(authority.clone()),
                UPDATE_INTERVAL,
            ),
            watches_all: false,
            denied: BTreeSet::new(),
            retry_at: Instant::now(),
            memory: server.0.names.empty_permit(network),
            server: server.clone(),
            closing: PollOnWake::new(async move { server.closing().await }.boxed()),
            variant,
            connection: request.extensions().get().cloned(),
            authority,
            network,
            accepts_stale: false,
            is_envoy: false,
            messages: Messages::from_request(request).with_max_size(XDS_MESSAGE_BYTES_MAX),
            listeners: ResourceSubscription::default(),
            clusters: ResourceSubscription::default(),
            endpoints: ResourceSubscription::default(),
            named: HashMap::new(),
            position: None,
            _view: Weak::new(),
            next_all_clusters_at: Instant::now(),
            nonce: 0,
            _permit: permit,
            _stream_guard: stream_guard,
        })
    }

    /// Returns the next response. An error is the status that closes the stream.
    async fn next(&mut self) -> Result<Parts, Status> {
        if self.nonce == 0 && self.server.offers_stale_state() {
            Box::pin(self.start_stale()).await?;
        }

        loop {
            // Responses with all clusters can be megabytes in size, so they are rate limited.
            let may_send_clusters = self.variant == Variant::Incremental
                || !self.clusters.is_wildcard
                || self.next_all_clusters_at <= Instant::now();

            if std::mem::take(&mut self.listeners.is_due) {
                return self.resource_response(ResourceKind::Listener).await;
            }
            if may_send_clusters && std::mem::take(&mut self.clusters.is_due) {
                return self.resource_response(ResourceKind::Cluster).await;
            }
            if let Some(response) = self.endpoints_response().await? {
                return Ok(response);
            }

            // Nothing is due, so wait for a request, a change or a timer.
            let ResourceStream { closing, messages, subscriber, .. } = self;
            tokio::select! {
                biased;
                () = closing => {
                    return Err(Status::new(Code::Unavailable, "this node is shutting down or has no leader: use another node"));
                }
                request = messages.next() => match request? {
                    Some(request) => self.handle_request(request).await?,
                    None => return Err(Status::new(Code::Ok, "")),
                },
                () = sleep_until(self.retry_at), if !self.denied.is_empty() => {
                    // Check whether the client may now read the services that it was denied.
                    self.endpoints.mark_changed(std::mem::take(&mut self.denied));
                }
                update = subscriber.next(IDLE_WAIT) => match update {
                    // The topic `None` stands for all services. The change logs say which ones have
                    // changed.
                    Some(Ok(update)) if update.topics.contains(&None) => self.read_change_logs().await?,
                    Some(Ok(update)) => self.endpoints.mark_changed(update.topics.into_iter().flatten()),
                    Some(Err(err)) => return Err(to_status(err)),
                    None => return Err(Status::new(Code::Unavailable, "this node is shutting down")),
                },
                // Wake up when the rate limit allows the pending clusters to be sent.
                () = sleep_until(self.next_all_clusters_at), if self.clusters.is_due => {}
            }
        }
    }

    /// Handles the first requests of a stream to a node without a quorum, or refuses the client.
    async fn start_stale(&mut self) -> Result<(), Status> {
        let opening = read_opening(&mut self.messages).await?;
        let admission = self.server.admit_stale_stream(self.network, self.variant, &opening);
        admission.await.map_err(to_status)?;

        self.accepts_stale = true;
        for request in opening {
            self.handle_request(request).await?;
        }
        Ok(())
    }

    /// Handles a discovery request: updates the subscriptions, and starts watching new ones.
    async fn handle_request(&mut self, request: Bytes) -> Result<(), Status> {
        admit(self.server.node(), self.network, Work::Short).await;

        let invalid = |err: DecodeError| Status::new(Code::InvalidArgument, err.to_string());
        let had_wildcard = self.clusters.is_wildcard;

        let (kind, removed) = match self.variant {
            Variant::StateOfTheWorld => {
                let request = DiscoveryRequest::decode(request).map_err(invalid)?;
                let DiscoveryRequest { type_url, node, error_detail, .. } = request;
                let Some(kind) = self.inspect_request(&type_url, node, error_detail) else {
                    return Ok(());
                };
                let names = decode_names(&request.resource_names)?;
                (
                    kind,
                    self.subscription_mut(kind).apply_full_request(&names, &request.response_nonce),
                )
            }
            Variant::Incremental => {
                let request = DeltaDiscoveryRequest::decode(request).map_err(invalid)?;
                let DeltaDiscoveryRequest { type_url, node, error_detail, .. } = request;
                let Some(kind) = self.inspect_request(&type_url, node, error_detail) else {
                    return Ok(());
                };
                let subscribe = decode_names(&request.resource_names_subscribe)?;
                let unsubscribe = decode_names(&request.resource_names_unsubscribe)?;
                let initial_versions = request.initial_resource_versions;
                (
                    kind,
                    self.subscription_mut(kind).apply_delta_request(
                        &subscribe,
                        &unsubscribe,
                        initial_versions,
                    ),
                )
            }
        };

        self.reserve_memory(kind)?;
        if kind == ResourceKind::Endpoints {
            for name in removed {
                self.subscriber.unsubscribe(&Some(name));
            }

            // Envoy waits for the endpoints of every cluster that is new or has changed. If it gets
            // its clusters from elsewhere, that can be any of them, so resend all.
            let has_external_clusters = self.endpoints.is_unsolicited && !self.clusters.is_wildcard;
            if self.is_envoy && has_external_clusters && !self.endpoints.due.is_empty() {
                self.endpoints.resend_all();
            }
        } else if let Some(resources) = self.named.get_mut(&kind) {
            for name in &removed {
                resources.remove(name);
            }
        }

        let has_new = match kind {
            ResourceKind::Listener => false,
            ResourceKind::Cluster => self.clusters.is_wildcard && !had_wildcard,
            ResourceKind::Endpoints => !self.endpoints.due.is_empty(),
        };
        if has_new {
            // A stale state may lack services or instances, and the client would trust it.
            if !(self.accepts_stale && self.server.offers_stale_state()) {
                self.server.catch_up().await.map_err(to_status)?;
            }
            self.watch_new_subscriptions(kind).await?;
        }
        Ok(())
    }

    /// Records what a request says about the client, including a NACK. Returns the requested
    /// resource type, or `None` if it is not supported.
    fn inspect_request(
        &mut self,
        type_url: &str,
        node: Option<ClientNode>,
        error_detail: Option<RpcStatus>,
    ) -> Option<ResourceKind> {
        self.is_envoy |= node.is_some_and(|node| node.user_agent_name == ENVOY);
        // Envoy may also request routes and secrets. It continues without a response.
        let kind = ResourceKind::from_type_url(type_url)?;
        if let Some(nack) = error_detail {
            self.server.record_nack(&self.authority, kind, &nack.message);
        }
        Some(kind)
    }

    fn subscription_mut(&mut self, kind: ResourceKind) -> &mut ResourceSubscription {
        match kind {
            ResourceKind::Listener => &mut self.listeners,
            ResourceKind::Cluster => &mut self.clusters,
            ResourceKind::Endpoints => &mut self.endpoints,
        }
    }

    /// Adjusts the memory reserved for the client's subscriptions. Fails if it has too many.
    fn reserve_memory(&mut self, kind: ResourceKind) -> Result<(), Status> {
        let names = self.subscription_mut(kind).len();
        if names > XDS_NAMES_MAX {
            let message =
                format!("the client subscribes to {names} services: the limit is {XDS_NAMES_MAX}");
            return Err(Status::new(Code::ResourceExhausted, message));
        }

        let uses_change_log = self.watches_all || self.endpoints.len() > XDS_FOLLOWED_ALONE_MAX;
        let cost = if uses_change_log { SHARED_ENDPOINTS_COST } else { INDIVIDUAL_ENDPOINTS_COST };
        let endpoints = self.endpoints.memory(cost.bytes, cost.copies);
        let listeners = self.listeners.memory(RESOURCE_COST.bytes, RESOURCE_COST.copies);
        let clusters = self.clusters.memory(RESOURCE_COST.bytes, RESOURCE_COST.copies);
        // The initial versions are kept until the client gets its clusters, which may have to wait
        // for a leader.
        let initial_versions: usize = self
            .clusters
            .initial_versions
            .keys()
            .map(|name| RESOURCE_COST.bytes + name.len())
            .sum();
        let bytes = endpoints + listeners + clusters + initial_versions;

        let reserved = self.memory.units();
        if bytes <= reserved {
            self.memory.shrink(reserved - bytes);
        } else if !self.memory.grow(bytes - reserved) {
            let capacity = self.server.0.names.max();
            let message = format!(
                "this client's subscriptions need {bytes} bytes, but this node has \
                     {capacity} for all clients, and each address gets only a share: subscribe \
                     to fewer services, or use another node"
            );
            return Err(Status::new(Code::ResourceExhausted, message));
        }
        Ok(())
    }

    /// Starts watching what the client has just subscribed to. A client with a wildcard or with
    /// many services is switched to the shared change logs.
    async fn watch_new_subscriptions(&mut self, kind: ResourceKind) -> Result<(), Status> {
        let is_wildcard = self.clusters.is_wildcard;
        let uses_change_log = is_wildcard || self.endpoints.len() > XDS_FOLLOWED_ALONE_MAX;
        if uses_change_log && !self.watches_all {
            self.subscriber.subscribe(None, "", None).map_err(to_status)?;
            for name in self.endpoints.names() {
                self.subscriber.unsubscribe(&Some(name.clone()));
            }
            self.watches_all = true;
        }

        if kind != ResourceKind::Endpoints {
            self.position = None;
        } else if !self.watches_all {
            for name in &self.endpoints.due {
                consume_budget().await;
                self.subscriber.subscribe(Some(name.clone()), "", Some(name)).map_err(to_status)?;
            }
        }

        if self.watches_all && self.position.is_none() {
            self.read_change_logs().await?;
        }
        Ok(())
    }

    /// Reads the change logs since the stream's last position, and marks the affected resources as
    /// due.
    async fn read_change_logs(&mut self) -> Result<(), Status> {
        let ResourceStream { clusters, endpoints, .. } = self;
        let view = self.server.0.catalogue.all(&self.authority, "").await.map_err(to_status)?;

        // Keep the view from being evicted from the catalog while this stream uses it.
        self._view = Arc::downgrade(OwnedMutexGuard::mutex(&view));
        let projection = &view.projection;

        // The previous position is valid only if the client's visibility is still the same. Without
        // a valid position, or if a log does not reach back that far, `changed` returns `None`.
        let current =
            ChangeLogPosition { visibility: hash(&view.visibility), zxid: projection.zxid };
        let previous = self.position.replace(current);
        let since = previous.filter(|previous| previous.visibility == current.visibility);
        let changed = |log: &ChangeLog| since.and_then(|position| log.since(position.zxid));

        match changed(&projection.changed_endpoints) {
            Some(changed) => endpoints.mark_changed(changed),
            None => endpoints.mark_all_changed(),
        }

        if !clusters.is_wildcard {
            return Ok(());
        }
        match changed(&projection.changed_clusters) {
            Some(changed) => {
                clusters.is_due |= !changed.is_empty();
                clusters.due.extend(changed);
            }

            // The stream does not track which clusters a wildcard client has, so it cannot compute
            // the difference. A client that reconnects lists them.
            None if previous.is_some() && self.variant == Variant::Incremental => {
                let message =
                    "the client has missed changes, or its permissions have changed: reconnect";
                return Err(Status::new(Code::Unavailable, message));
            }
            None => {
                // Without a log, compare all clusters with those that the client already has.
                let known = std::mem::take(&mut clusters.initial_versions);
                let version = self.server.cluster_style().version();
                let is_known = |name: &str| known.get(name).is_some_and(|known| known == version);
                let missing = projection.clusters.names().filter(|name| !is_known(name));
                clusters.due.extend(missing.cloned());
                let removed = known.keys().filter(|name| !projection.clusters.contains(name));
                clusters.due.extend(removed.map(|name| name.as_str().into()));
                clusters.is_due = true;
            }
        }
        Ok(())
    }

    /// Builds a response with the listeners or clusters that are due.
    async fn resource_response(&mut self, kind: ResourceKind) -> Result<Parts, Status> {
        let due = std::mem::take(&mut self.subscription_mut(kind).due);
        let is_wildcard = kind == ResourceKind::Cluster && self.clusters.is_wildcard;

        let style = self.server.cluster_style();
        let version = style.version();

        let mut view = None;
        if is_wildcard {
            view = Some(self.server.0.catalogue.all(&self.authority, "").await.map_err(to_status)?);
        }
        let mut all_clusters = view.as_mut().map(|view| &mut view.projection.clusters);

        let mut parts: Vec<Bytes> = Vec::new();
        let mut removed = Vec::new();
        let subscription = match kind {
            ResourceKind::Listener => &self.listeners,
            _ => &self.clusters,
        };
        match (self.variant, &mut all_clusters) {
            (Variant::Incremental, all_clusters) => {
                for name in &due {
                    if subscription.contains(name)
                        || all_clusters
                            .as_ref()
                            .is_some_and(|all_clusters| all_clusters.contains(name))
                    {
                        let resource = encode_resource(kind, style, name);
                        parts.push(
                            resource_prefix(self.variant, name, version, resource.len()).into(),
                        );
                        parts.push(resource.into());
                    } else {
                        removed.push(name.clone());
                    }
                }
            }
            // Send every resource, because the client deletes those that are missing.
            (Variant::StateOfTheWorld, Some(all_clusters)) => {
                parts = all_clusters.chunks(style);
                let others = subscription.names().filter(|name| !all_clusters.contains(name));
                parts.extend(others.map(|name| Bytes::from(encode_chunk(kind, style, name))));
                self.next_all_clusters_at = Instant::now() + ALL_CLUSTERS_INTERVAL;
                // Drop the encoded set, which would lack the names that were just due.
                self.named.remove(&kind);
            }
            (Variant::StateOfTheWorld, None) => {
                let resources = self.named.entry(kind);
                let resources = resources
                    .or_insert_with(|| ResourceSet::from_names(kind, subscription.names()));
                for name in &due {
                    resources.insert(name);
                }
                parts = resources.chunks(style);
            }
        }
        drop(view);

        if kind == ResourceKind::Cluster {
            // Envoy waits for the endpoints of every new cluster, but does not request them again
            // if another cluster already uses them.
            for name in &due {
                self.endpoints.resend(name);
            }
        }
        Ok(self.finish_response(kind, version.to_owned(), parts, removed))
    }

    /// Builds a response with the due assignments that the client does not have yet, if there are
    /// any.
    async fn endpoints_response(&mut self) -> Result<Option<Parts>, Status> {
        let mut parts: Vec<Bytes> = Vec::new();
        let mut bytes = 0;
        let mut latest = Zxid(0);

        while bytes < XDS_RESPONSE_BYTES_MAX
            && let Some(name) = self.endpoints.due.pop_first()
        {
            let result = self.server.load_assignment(&self.authority, &name, self.is_envoy).await;
            let (assignment, revision) = result.map_err(to_status)?;

            // Schedule another permission check. All denied services share one timer, which the
            // first of them starts.
            if assignment.is_denied {
                if self.denied.is_empty() {
                    self.retry_at = Instant::now() + DENIED_RETRY_INTERVAL;
                }
                self.denied.insert(name.clone());
            }

            if self.endpoints.update_version(&name, assignment.version) {
                let version = format!("{:x}", assignment.version);
                bytes += assignment.resource.len();
                parts.push(
                    resource_prefix(self.variant, &name, &version, assignment.resource.len())
                        .into(),
                );
                parts.push(assignment.resource);
                latest = latest.max(revision);
            }
        }

        if parts.is_empty() {
            return Ok(None);
        }
        Ok(Some(self.finish_response(
            ResourceKind::Endpoints,
            latest.to_string(),
            parts,
            Vec::new(),
        )))
    }

    /// Completes a response from the encoded resources in `parts`, and assigns its nonce.
    fn finish_response(
        &mut self,
        kind: ResourceKind,
        version_info: String,
        mut parts: Vec<Bytes>,
        removed: Vec<Arc<str>>,
    ) -> Parts {
        self.nonce += 1;
        let nonce = self.nonce;
        self.subscription_mut(kind).record_sent(nonce);
        self.server.0.sent_responses.fetch_add(1, Relaxed);

        // Protobuf merges concatenated messages, so the other fields can follow the resources.
        let type_url = kind.type_url().to_owned();
        let nonce = nonce.to_string();
        let trailer = match self.variant {
            Variant::StateOfTheWorld => {
                DiscoveryResponse { version_info, resources: Vec::new(), type_url, nonce }
                    .encode_to_vec()
            }
            Variant::Incremental => {
                let removed_resources = removed.iter().map(ToString::to_string).collect();
                DeltaDiscoveryResponse { resources: Vec::new(), type_url, nonce, removed_resources }
                    .encode_to_vec()
            }
        };
        parts.push(trailer.into());
        Parts(parts)
    }
}

/// Decodes resource names as UTF-8.
fn decode_names(names: &[Bytes]) -> Result<Vec<&str>, Status> {
    let names = names.iter().map(|name| std::str::from_utf8(name));
    names.collect::<Result<_, _>>().map_err(|err| {
        Status::new(Code::InvalidArgument, format!("a resource name is not valid UTF-8: {err}"))
    })
}

/// Converts a service error to a gRPC status.
fn to_status(err: ServiceError) -> Status {
    let code = if err.is_temporary() {
        Code::Unavailable
    } else if err.has_code(Refusal::NoAuth) {
        Code::PermissionDenied
    } else {
        Code::InvalidArgument
    };
    Status::new(code, err.into_message())
}
