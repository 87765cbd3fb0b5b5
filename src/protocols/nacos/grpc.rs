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
use futures::future::OptionFuture;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::Value;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use roost_cluster::fair_limit::ClientNetwork;
use roost_core::identity::Peer;
use roost_core::types::{self, ZnodePath};

use super::clients::{NacosClient, Topic};
use super::fields::{Parameters, either, text, value};
use super::frame::{MessageError, Said, written};
use super::http::credentials;
use super::instance::SentInstance;
use super::limits::{NACOS_BATCH_MAX, NACOS_BATCH_WRITES_MAX};
use super::list::ListFilter;
use super::name::{GROUP, ServiceName};
use super::writes::{Life, path_of, register};
use super::{NacosServer, PATIENCE, count};
use crate::http_server::grpc::{self, Code, Messages, Parts, Status};
use crate::http_server::{Connection, in_time};
use crate::services::error::ErrorCause::Rejected;
use crate::services::{self, Caller, ServiceError};

/// How long a request waits for its connection's `ConnectionSetupRequest`.
const INTRODUCTION: Duration = Duration::from_secs(1);

/// The longest single wait for changes on a stream.
const FOLLOWING: Duration = Duration::from_secs(3_600);

/// Nacos error codes. They determine how clients react.
mod code {
    /// The server is not ready, so the client tries the next one.
    pub(super) const NOT_READY: u16 = 300;
    /// The configuration entry does not exist.
    pub(super) const MISSING: u16 = 300;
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
        .route("/Request/request", post(request))
        .route("/BiRequestStream/requestBiStream", post(converse))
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
    fn of(request: &Request) -> Result<GrpcClient, Status> {
        let message = "clients of Nacos use gRPC over HTTP/2";
        let connection = request.extensions().get::<Connection>().cloned();
        let connection = connection.ok_or_else(|| Status::new(Code::InvalidArgument, message))?;
        Ok(GrpcClient { connection, peer: request.extensions().get().cloned() })
    }

    fn site(&self) -> ClientNetwork {
        Peer::site_of(self.peer.as_ref())
    }
}

async fn request(State(server): State<NacosServer>, request: Request) -> Response {
    let result = async {
        let origin = GrpcClient::of(&request)?;
        let message = Messages::of(request).only().await?;
        let decoded = Said::read(message, origin.site(), &server.0.messages)?;
        Ok::<_, Status>(Box::pin(server.reply(&origin, &decoded)).await)
    };
    grpc::unary(result.await)
}

impl From<MessageError> for Status {
    fn from(error: MessageError) -> Status {
        match error {
            MessageError::Malformed(message) => Status::new(Code::InvalidArgument, message),
            MessageError::NoRoom => Status::no_room(),
        }
    }
}

/// A Nacos error code, and the cause of the error.
type NacosError = (u16, ServiceError);

/// Picks the Nacos error code for `err`.
fn refusal(err: ServiceError) -> NacosError {
    let code = match &err.reason().cause {
        Rejected(types::Code::AuthFailed | types::Code::NoAuth) => code::NO_RIGHT,
        Rejected(types::Code::NoNode) => code::MISSING,
        _ if err.is_temporary() => code::FAILED,
        _ => code::INVALID,
    };
    (code, err)
}

/// The response class that makes clients retry, possibly on another server.
const REFUSAL: &str = "ErrorResponse";

/// Returns the response class for the request class `kind`, or `None` if the request is not
/// supported.
fn answer_to(kind: &str) -> Option<&'static str> {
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

impl NacosServer {
    /// Executes a request, and encodes its response or error.
    async fn reply(&self, origin: &GrpcClient, request: &Said) -> Parts {
        let id = Value::from(&*text(&request.fields, "requestId"));
        let kind = answer_to(&request.kind).unwrap_or(REFUSAL);

        match self.carry_out(origin, request).await {
            Ok(Parts(mut parts)) => {
                let prefix = format!(
                    r#"{{"resultCode":200,"errorCode":0,"message":"success","requestId":{id},"success":true"#
                );
                parts.insert(0, prefix.into());
                parts.push(Bytes::from_static(b"}"));
                written(kind, Parts(parts))
            }
            Err((code, err)) => {
                if code == code::FAILED {
                    count(&self.0.counters.failures);
                }

                let is_temporary = err.is_temporary();
                let message = Value::from(err.into_message());
                // The Rust client also requires the last two fields.
                let json = format!(
                    r#"{{"resultCode":500,"errorCode":{code},"message":{message},"requestId":{id},"success":false,"lastModified":0,"beta":false}}"#
                );
                written(if is_temporary { REFUSAL } else { kind }, json)
            }
        }
    }

    /// Returns the client that has completed its setup on the request's connection.
    async fn client(&self, origin: &GrpcClient) -> Result<Arc<NacosClient>, NacosError> {
        let Connection { id, introduction: setup, .. } = &origin.connection;
        // On a busy node, a request can overtake the connection setup, so wait for one that has
        // started. If none has, the client was paused and must be told immediately to re-register:
        // the Python client stops its background tasks if it reconnects before the response
        // arrives.
        if let Some(done) = setup.get() {
            let _ = timeout(INTRODUCTION, done.cancelled()).await;
        }

        let error = || ServiceError::not_ready("Connection is unregistered.".to_owned());
        self.0.clients.get(*id).ok_or_else(|| (code::UNREGISTERED, error()))
    }

    /// Executes a request. Returns the response's fields as JSON, each preceded by a comma.
    async fn carry_out(&self, origin: &GrpcClient, request: &Said) -> Result<Parts, NacosError> {
        let connection = origin.connection.id;
        if request.kind == "ServerCheckRequest" {
            // Some Rust clients send no other heartbeat.
            if let Some(client) = self.0.clients.get(connection) {
                client.hear();
            }

            self.check_readiness().map_err(|err| (code::NOT_READY, err))?;
            let id = Value::from(format!("{}-{connection}", self.node().id()));
            let fields = format!(r#","connectionId":{id},"supportAbilityNegotiation":false"#);
            return Ok(fields.into());
        }

        // Look the client up first, because some clients send an arbitrary request to learn whether
        // they are still registered.
        let client = self.client(origin).await?;
        client.hear();
        if request.kind == "HealthCheckRequest" {
            return Ok(Parts(Vec::new()));
        }
        if answer_to(&request.kind).is_none() {
            return Err(no_handler(&request.kind));
        }

        let future = self.answer(&client, origin, request);
        in_time(&self.0.requests, origin.site(), PATIENCE, future).await.map_err(refusal)
    }

    /// Authenticates and dispatches a request from a client that has completed its setup.
    async fn answer(
        &self,
        client: &Arc<NacosClient>,
        origin: &GrpcClient,
        request: &Said,
    ) -> Result<Parts, ServiceError> {
        let kind = request.kind.as_str();
        let fields = &request.fields;
        let credentials =
            credentials(|name| request.headers.get(name).cloned().unwrap_or_default());
        let caller = Caller::log_in(self.node(), origin.peer.as_ref(), credentials).await?;
        client.identify(&caller.authority);

        match kind {
            _ if kind.starts_with("Config") => self.configure(client, &caller, request).await,
            "ServiceListRequest" => {
                let (count, services) =
                    self.services(&caller.authority, fields, Some(GROUP)).await?;
                let names: Value = services.iter().map(|(_, service, _)| &**service).collect();
                Ok(format!(r#","count":{count},"serviceNames":{names}"#).into())
            }
            "ServiceQueryRequest" | "SubscribeServiceRequest" => {
                count(&self.0.counters.reads);
                let name = ServiceName::read(fields)?;
                let is_query = kind == "ServiceQueryRequest";
                // Python clients send `healthOnly` instead.
                let only_healthy = value(fields, "healthyOnly")?.or(value(fields, "healthOnly")?);
                let filter = ListFilter {
                    clusters: either(fields, "clusters", "cluster").into_owned(),
                    only_healthy: is_query && only_healthy.unwrap_or(false),
                };

                let list = self.list(&caller.authority, &name).await?;
                if !is_query {
                    let topic = Arc::new(Topic::Instances(name.clone(), filter.clusters.clone()));
                    if value(fields, "subscribe")?.unwrap_or(true) {
                        client.follow(&topic)?;
                        client.topics.report(topic);
                    } else {
                        client.unfollow(&topic);
                    }
                }

                let [prefix, rest] = client.answer(&name, &filter, list);
                Ok(Parts(vec![Bytes::from_static(br#","serviceInfo":"#), prefix, rest]))
            }
            _ => self.change(client, &caller, request).await,
        }
    }

    /// Registers or deregisters instances. A client has one instance or one batch per service, and
    /// each registration replaces the previous one.
    async fn change(
        &self,
        client: &NacosClient,
        caller: &Caller,
        request: &Said,
    ) -> Result<Parts, ServiceError> {
        let fields = &request.fields;
        let name = ServiceName::read(fields)?;
        let action = text(fields, "type");
        let single = fields.get("instance").map(std::slice::from_ref);
        let batch = fields.get("instances").and_then(Value::as_array).map(Vec::as_slice);
        let values = single.or(batch).unwrap_or_default();
        if values.len() > NACOS_BATCH_MAX {
            let message =
                format!("instances has {} instances: at most {NACOS_BATCH_MAX}", values.len());
            return Err(ServiceError::bad_arguments(message));
        }

        let empty = Parameters::new();
        let parsed =
            values.iter().map(|item| SentInstance::read(item.as_object().unwrap_or(&empty)));
        let mut instances: Vec<SentInstance> = parsed.collect::<Result<_, _>>()?;
        instances.retain(SentInstance::offers_something);

        let (mut to_remove, registered): (BTreeSet<ZnodePath>, BTreeSet<ZnodePath>);
        if action == "deregisterInstance" {
            let tree = self.node().local();
            to_remove = instances
                .iter()
                .map(|instance| path_of(&tree, &name, instance))
                .collect::<Result<_, _>>()?;
            registered = client.registered_in(&name).difference(&to_remove).cloned().collect();
        } else if action.ends_with("egisterInstance") {
            // The suffix matches both `registerInstance` and `batchRegisterInstance`.
            let life = Life::Connection(client.timeout_ms);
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
            to_remove.extend(client.register(&name, registered));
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
            "roost has no patterns for configuration: listen to each entry"
        }
        _ if kind.starts_with("Lock") => "roost has no locks of Nacos",
        _ => "RequestHandler Not Found",
    };
    (code::NO_HANDLER, ServiceError::not_ready(format!("{message} ({kind})")))
}

/// The bidirectional stream on which the node pushes to a client.
struct Conversation {
    server: NacosServer,
    from: GrpcClient,
    messages: Messages,
    /// `None` until the `ConnectionSetupRequest` has arrived.
    client: Option<Arc<NacosClient>>,
    /// The topics that may have changed, and are waiting to be pushed.
    changed: BTreeSet<Arc<Topic>>,
    /// Whether this node, rather than the client, closed the stream.
    is_ended: bool,
}

async fn converse(State(server): State<NacosServer>, request: Request) -> Response {
    // Some clients open the stream without checking the server first.
    let ready = server.check_readiness();
    let ready = ready.map_err(|err| Status::new(Code::Unavailable, err.into_message()));
    let origin = match ready.and_then(|()| GrpcClient::of(&request)) {
        Ok(origin) => origin,
        Err(status) => return grpc::unary(Err(status)),
    };

    origin.connection.introduction.get_or_init(CancellationToken::new);
    let messages = Messages::of(request);
    let (client, changed, is_ended) = Default::default();
    let push_stream = Conversation { server, from: origin, messages, client, changed, is_ended };

    grpc::stream(stream::unfold(Some(push_stream), async |push_stream| {
        let mut push_stream = push_stream?;
        match push_stream.next().await {
            Ok(message) => Some((Ok(message), Some(push_stream))),
            Err(status) => Some((Err(status), None)),
        }
    }))
}

impl Conversation {
    /// Returns the next push. An error is the status that closes the stream.
    async fn next(&mut self) -> Result<Parts, Status> {
        loop {
            let Conversation { server, messages, client, changed, .. } = self;
            let update = client.as_ref().map(|client| client.topics.next(FOLLOWING));
            let update = OptionFuture::from(update);

            let reason = tokio::select! {
                biased;
                () = server.ends() => "this node stops, or has no leader: use another one",
                message = messages.next() => match message? {
                    Some(message) => {
                        let decoded = Said::read(message, self.from.site(), &server.0.messages)?;
                        self.hear(&decoded);
                        continue;
                    }
                    None => return Err(Status::new(Code::Ok, "")),
                },
                Some(update) = update => match update {
                    Some(Ok(update)) => {
                        changed.extend(update.topics);
                        continue;
                    }
                    Some(Err(_)) | None => "this node stops, or its clients follow too much",
                },
                () = std::future::ready(()), if !changed.is_empty() => {
                    let next = client.as_ref().zip(changed.pop_first());
                    let Some((client, topic)) = next else { continue };
                    match client.news(&topic).await {
                        Some(message) => return Ok(message),
                        None if *topic != Topic::Farewell => continue,
                        None => "the registrations of this client have ended: register again",
                    }
                }
            };

            self.is_ended = true;
            return Err(Status::new(Code::Unavailable, reason));
        }
    }

    /// Handles a message that the client sent on the stream.
    fn hear(&mut self, message: &Said) {
        let Conversation { server, from: GrpcClient { connection, peer }, client, .. } = self;
        match client {
            // After the setup, the client only acknowledges pushes.
            Some(client) => client.hear(),
            None if message.kind == "ConnectionSetupRequest" => {
                let version = text(&message.fields, "clientVersion");
                *client =
                    Some(NacosClient::new(server, peer.as_ref(), Some(connection.id), &version));
                connection.introduction.get_or_init(CancellationToken::new).cancel();
            }
            None => {}
        }
    }
}

impl Drop for Conversation {
    fn drop(&mut self) {
        let Some(client) = self.client.as_ref().filter(|_| !self.is_ended) else { return };

        // Have the leader probe whether the providers are still alive.
        let node = self.server.node();
        let tree = self.server.node().local();
        let paths = client.registered();
        for session in paths.iter().filter_map(|path| tree.own_session(path.as_str())) {
            node.sessions().client_left(session, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use roost_cluster::node::Node;

    use super::*;

    #[tokio::test]
    async fn request_waits_only_for_a_setup_that_has_started() {
        let server = NacosServer::new(Node::lone().await, CancellationToken::new());
        let origin = GrpcClient { connection: Connection::lone(1), peer: None };
        let result = server.client(&origin).now_or_never().expect("the answer comes at once");
        assert_eq!(result.err().map(|(code, _)| code), Some(code::UNREGISTERED));

        let setup_done = origin.connection.introduction.get_or_init(CancellationToken::new);
        let mut lookup = Box::pin(server.client(&origin));
        assert!(lookup.as_mut().now_or_never().is_none(), "the introduction is on its way");
        let _client = NacosClient::new(&server, None, Some(1), "");
        setup_done.cancel();
        assert!(lookup.await.is_ok());
        server.node().stop().await;
    }
}
