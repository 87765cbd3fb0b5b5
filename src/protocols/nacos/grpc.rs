//! The gRPC API: a unary method for requests, and a bidirectional stream on which the node pushes
//! changes.
//!
//! A client first checks the server, and then opens the stream. It is identified only by its
//! connection. To make a client re-register, the node closes its stream. The client then connects
//! to the next server, and redoes its registrations and subscriptions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::post;
use futures::future::{BoxFuture, OptionFuture};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use serde_json::Value;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use roost_cluster::fair_limit::ClientNetwork;
use roost_cluster::node::Work;
use roost_core::identity::Peer;
use roost_core::types::{self, ZnodePath};

use super::clients::{NacosClient, Topic};
use super::fields::{Parameters, parse_param, string_param, string_param_or};
use super::frame::{ClientMessage, MessageError, encode_message};
use super::http::parse_credentials;
use super::instance::InstanceParams;
use super::limits::{NACOS_BATCH_MAX, NACOS_BATCH_WRITES_MAX};
use super::list::ListFilter;
use super::name::{DEFAULT_GROUP, ServiceName};
use super::writes::{Liveness, paths_at_address, register};
use super::{NacosServer, REQUEST_TIMEOUT, increment};
use crate::http_server::grpc::{self, Code, Messages, Parts, Status};
use crate::http_server::{Connection, PollOnWake, admit, with_limits};
use crate::services::error::ErrorCause::Rejected;
use crate::services::{self, Caller, ServiceError};

/// How long a request waits for its connection's `ConnectionSetupRequest`.
const SETUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest single wait for changes on a stream.
const IDLE_WAIT: Duration = Duration::from_secs(3_600);

/// Nacos error codes. They determine how clients react.
mod code {
    /// The server is not ready, so the client tries the next one.
    pub(super) const NOT_READY: u16 = 300;
    /// The configuration entry does not exist.
    pub(super) const CONFIG_NOT_FOUND: u16 = 300;
    /// The client must reconnect and redo all its registrations.
    pub(super) const UNREGISTERED: u16 = 301;
    /// The request type is unknown.
    pub(super) const NO_HANDLER: u16 = 302;
    pub(super) const INVALID: u16 = 400;
    pub(super) const NO_RIGHT: u16 = 403;
    pub(super) const FAILED: u16 = 500;
}

/// Builds the router for the gRPC port.
pub(super) fn router(server: &NacosServer) -> Router {
    Router::new()
        .route("/Request/request", post(handle_request))
        .route("/BiRequestStream/requestBiStream", post(handle_stream))
        .fallback(grpc::unknown)
        .with_state(server.clone())
}

/// The connection and peer that a request came from.
#[derive(Clone)]
struct GrpcClient {
    connection: Connection,
    peer: Option<Peer>,
}

impl GrpcClient {
    fn from_request(request: &Request) -> Result<GrpcClient, Status> {
        let message = "Nacos clients must use gRPC over HTTP/2";
        let connection = request.extensions().get::<Connection>().cloned();
        let connection = connection.ok_or_else(|| Status::new(Code::InvalidArgument, message))?;
        Ok(GrpcClient { connection, peer: request.extensions().get().cloned() })
    }

    fn network(&self) -> ClientNetwork {
        Peer::client_network(self.peer.as_ref())
    }
}

async fn handle_request(State(server): State<NacosServer>, request: Request) -> Response {
    let result = async {
        let origin = GrpcClient::from_request(&request)?;
        let message = Messages::from_request(request).single().await?;
        let decoded = ClientMessage::decode(message, origin.network(), &server.0.messages)?;
        Ok::<_, Status>(Box::pin(server.reply(&origin, &decoded)).await)
    };
    grpc::unary(result.await)
}

impl From<MessageError> for Status {
    fn from(error: MessageError) -> Status {
        match error {
            MessageError::Malformed(message) => Status::new(Code::InvalidArgument, message),
            MessageError::NoCapacity => Status::out_of_memory(),
        }
    }
}

/// A Nacos error code, and the cause of the error.
type NacosError = (u16, ServiceError);

/// Picks the Nacos error code for `err`.
fn to_nacos_error(err: ServiceError) -> NacosError {
    let code = match &err.details().cause {
        Rejected(types::Code::AuthFailed | types::Code::NoAuth) => code::NO_RIGHT,
        Rejected(types::Code::NoNode) => code::CONFIG_NOT_FOUND,
        _ if err.is_temporary() => code::FAILED,
        _ => code::INVALID,
    };
    (code, err)
}

/// The response class that makes clients retry, possibly on another server.
const ERROR_RESPONSE: &str = "ErrorResponse";

/// Returns the response class for the request class `kind`, or `None` if the request is not
/// supported.
fn response_kind(kind: &str) -> Option<&'static str> {
    Some(match kind {
        "ServerCheckRequest" => "ServerCheckResponse",
        "HealthCheckRequest" => "HealthCheckResponse",
        "InstanceRequest" | "PersistentInstanceRequest" => "InstanceResponse",
        "BatchInstanceRequest" => "BatchInstanceResponse",
        "ServiceQueryRequest" => "QueryServiceResponse",
        "SubscribeServiceRequest" => "SubscribeServiceResponse",
        "ServiceListRequest" => "ServiceListResponse",
        "ConfigQueryRequest" => "ConfigQueryResponse",
        "ConfigPublishRequest" => "ConfigPublishResponse",
        "ConfigRemoveRequest" => "ConfigRemoveResponse",
        "ConfigBatchListenRequest" => "ConfigChangeBatchListenResponse",
        _ => return None,
    })
}

/// The requests that wait if their client has used more than its share.
const READ_REQUESTS: [&str; 5] = [
    "ServiceQueryRequest",
    "SubscribeServiceRequest",
    "ServiceListRequest",
    "ConfigQueryRequest",
    "ConfigBatchListenRequest",
];

impl NacosServer {
    /// Executes a request, and encodes its response or error.
    async fn reply(&self, origin: &GrpcClient, request: &ClientMessage) -> Parts {
        let id = Value::from(&*string_param(&request.fields, "requestId"));
        let kind = response_kind(&request.kind).unwrap_or(ERROR_RESPONSE);

        match self.execute(origin, request).await {
            Ok(Parts(mut parts)) => {
                let prefix = format!(
                    r#"{{"resultCode":200,"errorCode":0,"message":"success","requestId":{id},"success":true"#
                );
                parts.insert(0, prefix.into());
                parts.push(Bytes::from_static(b"}"));
                encode_message(kind, Parts(parts))
            }
            Err((code, err)) => {
                if code == code::FAILED {
                    increment(&self.0.counters.failures);
                }

                let is_temporary = err.is_temporary();
                let message = Value::from(err.into_message());
                // The Rust client also requires the last two fields.
                let json = format!(
                    r#"{{"resultCode":500,"errorCode":{code},"message":{message},"requestId":{id},"success":false,"lastModified":0,"beta":false}}"#
                );

                // Clients retry a request that is answered with `ERROR_RESPONSE`, possibly on
                // another node.
                encode_message(if is_temporary { ERROR_RESPONSE } else { kind }, json)
            }
        }
    }

    /// Returns the client that has completed its setup on the request's connection.
    async fn client(&self, origin: &GrpcClient) -> Result<Arc<NacosClient>, NacosError> {
        let Connection { id, handshake: setup, .. } = &origin.connection;
        // On a busy node, a request can overtake the connection setup, so wait for one that has
        // started. If none has, the client was paused and must be told immediately to re-register:
        // the Python client stops its background tasks if it reconnects before the response
        // arrives.
        if let Some(done) = setup.get() {
            let _ = timeout(SETUP_TIMEOUT, done.cancelled()).await;
        }

        let error = || ServiceError::not_ready("Connection is unregistered.".to_owned());
        self.0.clients.get(*id).ok_or_else(|| (code::UNREGISTERED, error()))
    }

    /// Executes a request. Returns the response's fields as JSON, each preceded by a comma.
    async fn execute(
        &self,
        origin: &GrpcClient,
        request: &ClientMessage,
    ) -> Result<Parts, NacosError> {
        let connection = origin.connection.id;
        if request.kind == "ServerCheckRequest" {
            // Some Rust clients send no other heartbeat.
            if let Some(client) = self.0.clients.get(connection) {
                client.record_activity();
            }

            self.0.gate.admit(origin.network()).await.map_err(|err| (code::NOT_READY, err))?;
            let id = Value::from(format!("{}-{connection}", self.node().id()));
            let fields = format!(r#","connectionId":{id},"supportAbilityNegotiation":false"#);
            return Ok(fields.into());
        }

        // Look the client up first, because some clients send an arbitrary request to learn whether
        // they are still registered.
        let client = self.client(origin).await?;
        client.record_activity();
        if request.kind == "HealthCheckRequest" {
            return Ok(Parts(Vec::new()));
        }
        if response_kind(&request.kind).is_none() {
            return Err(no_handler(&request.kind));
        }

        if READ_REQUESTS.contains(&&*request.kind) {
            admit(self.node(), origin.network(), Work::Short).await;
        }

        // Box the future, because every heartbeat would have to carry it.
        let future = Box::pin(self.dispatch(&client, origin, request));
        with_limits(self.0.requests.take(origin.network(), 1), REQUEST_TIMEOUT, future)
            .await
            .map_err(to_nacos_error)
    }

    /// Authenticates and dispatches a request from a client that has completed its setup.
    async fn dispatch(
        &self,
        client: &Arc<NacosClient>,
        origin: &GrpcClient,
        request: &ClientMessage,
    ) -> Result<Parts, ServiceError> {
        let kind = request.kind.as_str();
        let fields = &request.fields;
        let credentials =
            parse_credentials(|name| request.headers.get(name).cloned().unwrap_or_default());
        let caller = Caller::authenticate(self.node(), origin.peer.as_ref(), credentials).await?;
        client.set_authority(&caller.authority);

        match kind {
            _ if kind.starts_with("Config") => {
                self.handle_config_request(client, &caller, request).await
            }
            "ServiceListRequest" => {
                self.0.gate.confirm(origin.network()).await?;
                let (count, services) =
                    self.list_services(&caller.authority, fields, Some(DEFAULT_GROUP)).await?;
                let names: Value = services.iter().map(|(_, service, _)| &**service).collect();
                Ok(format!(r#","count":{count},"serviceNames":{names}"#).into())
            }
            "ServiceQueryRequest" | "SubscribeServiceRequest" => {
                increment(&self.0.counters.reads);
                let name = ServiceName::parse(fields)?;
                let is_query = kind == "ServiceQueryRequest";
                // Python clients send `healthOnly` instead.
                let only_healthy =
                    parse_param(fields, "healthyOnly")?.or(parse_param(fields, "healthOnly")?);
                let filter = ListFilter {
                    clusters: string_param_or(fields, "clusters", "cluster").into_owned(),
                    only_healthy: is_query && only_healthy.unwrap_or(false),
                };

                self.0.gate.confirm(origin.network()).await?;
                let list = self.service_list(&caller.authority, &name).await?;
                if !is_query {
                    let topic = Arc::new(Topic::Instances(name.clone(), filter.clusters.clone()));
                    if parse_param(fields, "subscribe")?.unwrap_or(true) {
                        client.subscribe(&topic)?;

                        // Push the list as well, because some clients ignore the one in the
                        // response.
                        client.topics.mark_due(topic);
                    } else {
                        client.unsubscribe(&topic);
                    }
                }

                let [prefix, rest] = client.encode_response(&name, &filter, list);
                Ok(Parts(vec![Bytes::from_static(br#","serviceInfo":"#), prefix, rest]))
            }
            _ => self.update_instances(client, &caller, request).await,
        }
    }

    /// Registers or deregisters instances. A client has one instance or one batch per service, and
    /// each registration replaces the previous one.
    async fn update_instances(
        &self,
        client: &NacosClient,
        caller: &Caller,
        request: &ClientMessage,
    ) -> Result<Parts, ServiceError> {
        let fields = &request.fields;
        let name = ServiceName::parse(fields)?;
        let action = string_param(fields, "type");
        let single = fields.get("instance").map(std::slice::from_ref);
        let batch = fields.get("instances").and_then(Value::as_array).map(Vec::as_slice);
        let values = single.or(batch).unwrap_or_default();
        if values.len() > NACOS_BATCH_MAX {
            let message =
                format!("instances has {} entries: the limit is {NACOS_BATCH_MAX}", values.len());
            return Err(ServiceError::bad_arguments(message));
        }

        let empty = Parameters::new();
        let parsed =
            values.iter().map(|item| InstanceParams::parse(item.as_object().unwrap_or(&empty)));
        let mut instances: Vec<InstanceParams> = parsed.collect::<Result<_, _>>()?;
        instances.retain(InstanceParams::has_port);

        let (mut to_remove, registered): (BTreeSet<ZnodePath>, BTreeSet<ZnodePath>);
        if action == "deregisterInstance" {
            let tree = self.node().local();
            to_remove = BTreeSet::new();
            for instance in &instances {
                to_remove.extend(paths_at_address(&tree, &name, instance)?);
            }
            registered = client.registered_in(&name).difference(&to_remove).cloned().collect();
        } else if action.ends_with("egisterInstance") {
            // The suffix matches both `registerInstance` and `batchRegisterInstance`.
            let is_first = client.registered_in(&name).is_empty();
            let life = Liveness::Connection { timeout_ms: client.timeout_ms, is_first };
            let instances = InstanceParams::number_batch(instances);
            let writes =
                instances.into_iter().map(|instance| register(self, caller, &name, instance, life));
            let writes = stream::iter(writes).buffered(NACOS_BATCH_WRITES_MAX);
            to_remove = BTreeSet::new();
            registered = writes.try_collect().await?;
        } else {
            let message =
                format!("type is {action:?}: expected registerInstance or deregisterInstance");
            return Err(ServiceError::bad_arguments(message));
        }

        // Persistent instances do not belong to the connection.
        if request.kind != "PersistentInstanceRequest" {
            to_remove.extend(client.replace_instances(&name, registered));
            // Another process may have registered the same address. That is the same instance, and
            // it is removed only with its last owner.
            let owned = self.node().instances().owned(to_remove.iter().cloned().collect()).await;
            to_remove.retain(|path| !owned.contains(path));
        }

        let to_remove: Vec<ZnodePath> = to_remove.into_iter().collect();
        for chunk in to_remove.chunks(NACOS_BATCH_WRITES_MAX) {
            services::remove(self.node(), caller, chunk).await?;
        }
        Ok(format!(r#","type":{}"#, Value::from(&*action)).into())
    }
}

/// Returns the error for an unsupported request class.
fn no_handler(kind: &str) -> NacosError {
    let message = match kind {
        _ if kind.starts_with("ConfigFuzzy") => {
            "roost does not support fuzzy watches on configuration: listen to each entry \
                 separately"
        }
        _ if kind.starts_with("Lock") => "roost does not support Nacos locks",
        _ => "RequestHandler Not Found",
    };
    (code::NO_HANDLER, ServiceError::not_ready(format!("{message} ({kind})")))
}

/// A wait that continues across the messages of a stream. Starting it again for each of them would
/// take locks that all streams share.
type LastingWait<T> = PollOnWake<BoxFuture<'static, T>>;

/// Waits for the topics of `client` that may have changed. Yields `None` if the stream must close.
fn wait_for_changes(client: &NacosClient) -> LastingWait<Option<BTreeSet<Arc<Topic>>>> {
    let subscriber = client.topics.clone();
    PollOnWake::new(async move { Some(subscriber.next(IDLE_WAIT).await?.ok()?.topics) }.boxed())
}

/// The bidirectional stream on which the node pushes to a client.
struct PushStream {
    server: NacosServer,
    origin: GrpcClient,
    messages: Messages,
    /// `None` until the `ConnectionSetupRequest` has arrived.
    client: Option<Arc<NacosClient>>,
    /// The topics that may have changed, and are waiting to be pushed.
    changed: BTreeSet<Arc<Topic>>,
    /// `None` until the `ConnectionSetupRequest` has arrived.
    changes: Option<LastingWait<Option<BTreeSet<Arc<Topic>>>>>,
    closing: LastingWait<()>,
    /// Whether this node, rather than the client, closed the stream.
    closed_by_server: bool,
}

async fn handle_stream(State(server): State<NacosServer>, request: Request) -> Response {
    // Some clients open the stream without checking the server first.
    let client = Peer::client_network(request.extensions().get());
    let ready = server.0.gate.admit(client).await;
    let ready = ready.map_err(|err| Status::new(Code::Unavailable, err.into_message()));
    let origin = match ready.and_then(|()| GrpcClient::from_request(&request)) {
        Ok(origin) => origin,
        Err(status) => return grpc::unary(Err(status)),
    };

    origin.connection.handshake.get_or_init(CancellationToken::new);
    let push_stream = Box::new(PushStream {
        server: server.clone(),
        origin,
        messages: Messages::from_request(request),
        client: None,
        changed: BTreeSet::new(),
        changes: None,
        closing: PollOnWake::new(async move { server.closing().await }.boxed()),
        closed_by_server: false,
    });

    grpc::stream(stream::unfold(Some(push_stream), async |push_stream| {
        let mut push_stream = push_stream?;
        match push_stream.next().await {
            Ok(message) => Some((Ok(message), Some(push_stream))),
            Err(status) => Some((Err(status), None)),
        }
    }))
}

impl PushStream {
    /// Returns the next push. An error is the status that closes the stream.
    async fn next(&mut self) -> Result<Parts, Status> {
        loop {
            let PushStream { messages, client, changed, changes, closing, .. } = self;

            let reason = tokio::select! {
                biased;
                () = closing => "this node is shutting down or has no leader: use another node",
                message = messages.next() => match message? {
                    Some(message) => {
                        self.handle_message(message)?;
                        continue;
                    }
                    None => return Err(Status::new(Code::Ok, "")),
                },
                Some(topics) = OptionFuture::from(changes.as_mut()) => match topics {
                    Some(topics) => {
                        changed.extend(topics);
                        *changes = client.as_deref().map(wait_for_changes);
                        continue;
                    }
                    None => "this node is shutting down or has too many subscriptions",
                },
                () = std::future::ready(()), if !changed.is_empty() => {
                    // Topics are ordered by urgency, so this takes the most urgent one.
                    let next = client.as_ref().zip(changed.pop_first());
                    let Some((client, topic)) = next else { continue };
                    match client.build_push(&topic).await {
                        Some(message) => return Ok(message),
                        None if *topic != Topic::Reconnect => continue,
                        None => "this client's registrations have expired or were removed: register again",
                    }
                }
            };

            self.closed_by_server = true;
            return Err(Status::new(Code::Unavailable, reason));
        }
    }

    /// Handles a message that the client sent on the stream.
    fn handle_message(&mut self, message: Bytes) -> Result<(), Status> {
        // After the setup, the client only acknowledges pushes, so the content does not matter.
        if let Some(client) = &self.client {
            client.record_activity();
            return Ok(());
        }

        let message =
            ClientMessage::decode(message, self.origin.network(), &self.server.0.messages)?;
        if message.kind == "ConnectionSetupRequest" {
            let GrpcClient { connection, peer } = &self.origin;
            let version = string_param(&message.fields, "clientVersion");
            let client =
                NacosClient::new(&self.server, peer.as_ref(), Some(connection.id), &version);
            self.changes = Some(wait_for_changes(&client));
            self.client = Some(client);
            connection.handshake.get_or_init(CancellationToken::new).cancel();
        }
        Ok(())
    }
}

impl Drop for PushStream {
    fn drop(&mut self) {
        let Some(client) = self.client.as_ref().filter(|_| !self.closed_by_server) else { return };
        client.remove_drained_instances();

        // Have the leader probe whether the providers are still alive.
        let node = self.server.node();
        let tree = self.server.node().local();
        let paths = client.registered();
        for session in paths.iter().filter_map(|path| tree.own_session(path.as_str())) {
            node.sessions().on_client_disconnect(session, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use roost_cluster::node::Node;

    use super::*;

    #[tokio::test]
    async fn request_waits_only_for_a_setup_that_has_started() {
        let server = NacosServer::new(Node::lone().await, CancellationToken::new());
        let origin = GrpcClient { connection: Connection::detached(1), peer: None };
        let result =
            server.client(&origin).now_or_never().expect("the result is available immediately");
        assert_eq!(result.err().map(|(code, _)| code), Some(code::UNREGISTERED));

        let setup_done = origin.connection.handshake.get_or_init(CancellationToken::new);
        let mut lookup = Box::pin(server.client(&origin));
        assert!(
            lookup.as_mut().now_or_never().is_none(),
            "the connection setup is still in flight"
        );
        let _client = NacosClient::new(&server, None, Some(1), "");
        setup_done.cancel();
        assert!(lookup.await.is_ok());
        server.node().stop().await;
    }
}
