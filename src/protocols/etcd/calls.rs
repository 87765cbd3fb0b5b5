//! Method dispatch. Every method is served over gRPC, and as JSON on its gateway path.

use std::any::TypeId;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CONTENT_TYPE, HOST, USER_AGENT};
use axum::http::uri::Scheme;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::Response;
use axum::routing::post;
use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use prost::Message;
use serde_json::{Value, json};

use roost_cluster::fair_limit::Permit;
use roost_cluster::node::{Node, Work};
use roost_core::identity::{Credentials, Peer, client_address};
use roost_core::types::{self, AclId};

use super::error::{EtcdError, service_error_status};
use super::gateway::Schema;
use super::limits::ETCD_BODY_BYTES_MAX;
use super::messages::{EtcdMessage, TxnRequest};
use super::tokens::TokenUse;
use super::{EtcdServer, gateway, size};
use crate::http_server::grpc::{self, Code, Messages, Status};
use crate::http_server::{
    self, BodyBudget, PollOnWake, Presence, build_response, check_client, read_body,
};
use crate::services::auth::wait_for_cluster;
use crate::services::{Caller, Login};

/// The metadata with which a client requires a leader, in gRPC and in JSON requests.
const REQUIRE_LEADER_HEADERS: [&str; 2] = ["hasleader", "grpc-metadata-hasleader"];

/// The authenticated caller and the metadata of one call.
pub(super) struct EtcdClient {
    pub(super) server: EtcdServer,
    pub(super) peer: Option<Peer>,
    pub(super) authority: Vec<AclId>,
    pub(super) credentials: Option<Credentials>,
    /// The address that the client used to reach this node.
    pub(super) host: Option<String>,
    pub(super) uses_tls: bool,
    /// Whether the caller uses grpc-go, as the Go client does.
    pub(super) is_go: bool,
    /// Whether the call must fail on a node without a leader, as with Go's `WithRequireLeader`.
    requires_leader: bool,
    /// Whether the call began before the cluster required authentication.
    predates_auth: bool,
    /// Whether the call began at an empty node, and no cluster has admitted it since.
    awaits_admission: AtomicBool,
    /// Tracks the leases that the connection keeps alive.
    pub(super) presence: Presence,
    _token_use: Option<TokenUse>,
    _permit: Permit,
}

/// Whether a method requires authentication.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AuthPolicy {
    /// Callers must authenticate if the cluster requires it.
    Authenticated,

    /// Like `Authenticated`, but a node that does not have a cluster's state yet responds too.
    NodeStatus,

    /// Anyone may call the method.
    Public,
}

impl AuthPolicy {
    /// Authenticates a caller as far as this policy requires, and returns its identities.
    async fn admit(
        self,
        node: &Node,
        peer: Option<&Peer>,
        credentials: &Option<Credentials>,
    ) -> Result<Vec<AclId>, Status> {
        let sent = credentials.clone();
        let caller = match self {
            AuthPolicy::Authenticated => Caller::authenticate(node, peer, sent).await,
            AuthPolicy::NodeStatus => Caller::authenticate_for_status(node, peer, sent).await,
            AuthPolicy::Public => return Ok(peer.into_iter().flat_map(Peer::identities).collect()),
        };

        let caller = caller.map_err(|err| match credentials {
            // etcd has a separate error for a client that sent no credentials at all.
            None if err.has_code(types::Code::AuthFailed) => EtcdError::UserEmpty.into(),
            _ => service_error_status(err),
        })?;
        Ok(caller.authority)
    }
}

impl EtcdClient {
    /// Admits and authenticates the caller of `request`. The future does not borrow the request,
    /// whose body is not `Sync`.
    fn new(
        server: EtcdServer,
        request: &Request,
        policy: AuthPolicy,
    ) -> impl Future<Output = Result<EtcdClient, Status>> + Send + use<> {
        let headers = request.headers();
        let peer: Option<Peer> = request.extensions().get().cloned();
        let presence = request.extensions().get::<Presence>().cloned().unwrap_or_default();
        let credentials = parse_credentials(headers);

        let header_str =
            |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
        let host = request.uri().authority().map(|host| host.as_str()).or_else(|| header_str(HOST));
        let host = host.map(str::to_owned);
        let uses_tls = request.uri().scheme() == Some(&Scheme::HTTPS);
        let is_go = header_str(USER_AGENT).is_some_and(|agent| agent.starts_with("grpc-go/"));
        let requires_leader = REQUIRE_LEADER_HEADERS
            .iter()
            .any(|name| headers.get(*name).is_some_and(|value| value == "true"));

        async move {
            if requires_leader {
                require_leader(&server.0.node).await?;
            }

            let predates_auth = !server.0.node.local().access().are_logins_required();
            let predates_cluster =
                policy == AuthPolicy::Authenticated && server.0.node.cluster_id().is_none();
            let permit = server.0.calls.take(Peer::client_network(peer.as_ref()), 1);
            let _permit = permit.ok_or(EtcdError::NotApplied)?;

            let authority = policy.admit(&server.0.node, peer.as_ref(), &credentials).await?;
            let _token_use = match &credentials {
                Some(Credentials::Token(token)) => {
                    server.0.tokens.record_use(&server.0.node, client_address(&authority), token)
                }
                _ => None,
            };

            Ok(EtcdClient {
                _token_use,
                presence,
                server,
                peer,
                authority,
                credentials,
                host,
                uses_tls,
                is_go,
                requires_leader,
                predates_auth,
                awaits_admission: AtomicBool::new(predates_cluster),
                _permit,
            })
        }
    }

    /// Waits until the client may do `work`.
    pub(super) async fn admit(&self, work: Work) {
        http_server::admit(self.node(), Peer::client_network(self.peer.as_ref()), work).await;
    }

    pub(super) fn node(&self) -> &Node {
        &self.server.0.node
    }

    /// Fails if the cluster has begun to require authentication during this call. The client may
    /// have valid credentials, so the error makes it authenticate and resume on a new stream.
    pub(super) fn check_reauthentication(&self) -> Result<(), Status> {
        if self.predates_auth && self.node().local().access().are_logins_required() {
            return Err(EtcdError::Stopped.into());
        }
        Ok(())
    }

    /// Checks that the node's cluster admits this client, if the call began at an empty node. Such
    /// a node admits anyone, and a request can arrive long after the start of its call.
    pub(super) async fn check_admission(&self) -> Result<(), Status> {
        if !self.awaits_admission.load(Ordering::Relaxed) {
            return Ok(());
        }
        if self.node().cluster_id().is_none() {
            return Err(service_error_status(types::Error::NotInitialized.into()));
        }

        // Box the future, because every keep-alive would have to carry it.
        let policy = AuthPolicy::Authenticated;
        Box::pin(policy.admit(self.node(), self.peer.as_ref(), &self.credentials)).await?;
        self.awaits_admission.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Like [`Self::check_admission`], but first gives an empty node time to join its cluster.
    pub(super) async fn wait_for_admission(&self) -> Result<(), Status> {
        if self.awaits_admission.load(Ordering::Relaxed) && self.node().cluster_id().is_none() {
            wait_for_cluster(self.node()).await.map_err(|err| service_error_status(err.into()))?;
        }
        self.check_admission().await
    }

    pub(super) fn caller(&self) -> Caller {
        Caller::new(self.authority.clone())
    }
}

/// Reads the caller's token from the gRPC metadata or the gateway's headers.
fn parse_credentials(headers: &HeaderMap) -> Option<Credentials> {
    let names = ["token", "authorization", "grpc-metadata-token"];
    let token = names.into_iter().find_map(|name| headers.get(name))?.to_str().ok()?;
    let token = token.strip_prefix("Bearer ").unwrap_or(token);
    Some(Credentials::Token(token.to_owned()))
}

/// The decoded requests of a streaming call.
pub(super) type RequestStream<Q> = BoxStream<'static, Result<Q, Status>>;

/// Decodes a request. An oversized transaction is rejected before it is decoded.
fn decode<Q: EtcdMessage>(message: Bytes) -> Result<Q, Status> {
    if TypeId::of::<Q>() == TypeId::of::<TxnRequest>() && !size::is_within_limits(&message) {
        return Err(EtcdError::TooManyOps.into());
    }
    Q::decode(message).map_err(|err| Status::new(Code::InvalidArgument, err.to_string()))
}

/// Decodes the messages in the body of a gRPC request.
fn grpc_requests<Q: EtcdMessage>(request: Request) -> RequestStream<Q> {
    let messages = stream::unfold(Messages::from_request(request), async |mut messages| {
        Some((messages.next().await.transpose()?, messages))
    });
    messages.map(|message| decode(message?)).fuse().boxed()
}

/// Reads the JSON messages in a request body, and converts them to protobuf using the schema
/// `fields`. Returns at least one message.
async fn read_json(
    server: &EtcdServer,
    request: Request,
    fields: Schema,
) -> Result<Vec<Bytes>, Status> {
    let (parts, body) = request.into_parts();
    check_client(&parts).map_err(service_error_status)?;
    let mut request = Request::from_parts(parts, body);
    let budget = BodyBudget::new(request.extensions().get());
    request.extensions_mut().insert(budget.clone());

    let label = "the request body";
    let body = read_body(request, &server.0.bodies, label, ETCD_BODY_BYTES_MAX).await;
    let body = body.map_err(service_error_status)?;
    budget.reserve_json(&server.0.node, &body).await.map_err(service_error_status)?;

    let messages = gateway::from_json(fields(), &body);
    let messages = messages.map_err(|reason| Status::new(Code::InvalidArgument, reason))?;
    Ok(messages.into_iter().map(Bytes::from).collect())
}

/// Returns a method's paths, each with whether it uses JSON. Clients written for etcd 3.3 use the
/// prefix `/v3beta`.
fn routes(grpc: &str, json: &[&str]) -> Vec<(String, bool)> {
    let mut routes = vec![(grpc.to_owned(), false)];
    for path in json {
        routes.push(((*path).to_owned(), true));
        routes.push((path.replacen("/v3/", "/v3beta/", 1), true));
    }
    routes
}

/// A response's encoded length, and a closure that encodes it.
type DeferredResponse = (usize, Box<dyn FnOnce() -> Vec<u8> + Send>);
type ResponseFuture = BoxFuture<'static, Result<DeferredResponse, Status>>;

/// A type-erased handler that decodes a request and executes it.
type UnaryCall = dyn Fn(EtcdClient, Bytes) -> ResponseFuture + Send + Sync;

/// A builder for the router that serves all methods.
pub(super) struct MethodRouter {
    pub(super) server: EtcdServer,
    pub(super) router: Router,
}

impl MethodRouter {
    /// Adds a unary method at the gRPC path `grpc` and the gateway paths `json`.
    pub(super) fn unary<Q, A, F>(
        self,
        policy: AuthPolicy,
        grpc: &str,
        json: &[&str],
        method: fn(EtcdClient, Q) -> F,
    ) -> MethodRouter
    where
        Q: EtcdMessage,
        A: EtcdMessage,
        F: Future<Output = Result<A, Status>> + Send + 'static,
    {
        let call = move |client: EtcdClient, message: Bytes| -> ResponseFuture {
            Box::pin(async move {
                let request = decode(message)?;
                client.check_admission().await?;

                let response = method(client, request).await?;
                let length = response.encoded_len();
                let encode = move || response.encode_to_vec();
                Ok::<DeferredResponse, Status>((length, Box::new(encode)))
            })
        };
        self.add_unary(policy, grpc, json, [Q::fields, A::fields], Arc::new(call))
    }

    /// The non-generic part of `unary`. Only `call` knows the message types, so this is compiled
    /// once for all methods.
    fn add_unary(
        mut self,
        policy: AuthPolicy,
        grpc: &str,
        json: &[&str],
        [request_fields, response_fields]: [Schema; 2],
        call: Arc<UnaryCall>,
    ) -> MethodRouter {
        for (path, is_json) in routes(grpc, json) {
            let server = self.server.clone();
            let call = call.clone();
            let handler = async move |request: Request| {
                let network = Peer::client_network(request.extensions().get());
                let timeout = grpc::call_timeout(request.headers());
                let execute = async {
                    let client = EtcdClient::new(server.clone(), &request, policy).await?;
                    let unverified = (policy == AuthPolicy::NodeStatus && client.predates_auth)
                        .then(|| (client.peer.clone(), client.credentials.clone()));

                    let response = if is_json {
                        // Like etcd, ignore whatever follows the first message.
                        let message =
                            read_json(&server, request, request_fields).await?.swap_remove(0);
                        call(client, message).await?
                    } else {
                        // A decompressed message is charged to the client while `messages` lives.
                        let mut messages = Messages::from_request(request);
                        call(client, messages.single().await?).await?
                    };

                    // The node may have joined a cluster that requires logins during the call.
                    if let Some((peer, credentials)) = unverified {
                        policy.admit(&server.0.node, peer.as_ref(), &credentials).await?;
                    }
                    Ok(response)
                };

                // A client that is cut off from this node cannot cancel its call.
                let result = match timeout {
                    Some(timeout) => tokio::time::timeout(timeout, execute).await,
                    None => Ok(execute.await),
                };
                let result = result.unwrap_or_else(|_| {
                    Err(Status::new(Code::DeadlineExceeded, "context deadline exceeded"))
                });
                server.record_result(&result);
                let (length, encode) = match result {
                    Ok(deferred) => deferred,
                    Err(status) => return error_response(status, is_json),
                };

                let build = || {
                    if is_json {
                        let json = gateway::to_json(response_fields(), &encode());
                        json_response(StatusCode::OK, Body::from(json))
                    } else {
                        grpc::unary(Ok(Bytes::from(encode()).into()))
                    }
                };
                // Encoding a large response must not block other tasks.
                let response = build_response(&server.0.node, network, length, build).await;
                // The request may have written something, so the error must not invite a retry.
                response.unwrap_or_else(|_| error_response(Status::out_of_memory(), is_json))
            };
            self.router = self.router.route(&path, post(handler));
        }
        self
    }

    /// Adds a bidirectional streaming method.
    pub(super) fn streaming<T: StreamingCall>(mut self, grpc: &str, json: &str) -> MethodRouter {
        for (path, is_json) in routes(grpc, &[json]) {
            let server = self.server.clone();
            let handler = async move |request: Request| {
                let start = async {
                    let client =
                        EtcdClient::new(server.clone(), &request, AuthPolicy::Authenticated)
                            .await?;
                    let requests = if is_json {
                        let requests = read_json(&server, request, T::Request::fields).await?;
                        stream::iter(requests).map(decode::<T::Request>).boxed()
                    } else {
                        grpc_requests(request)
                    };
                    Ok::<_, Status>(response_stream::<T>(client, requests))
                };

                match start.await {
                    Ok(responses) if is_json => {
                        let to_line = |response| ready(json_line(response, T::Answer::fields));
                        let lines = responses.filter_map(to_line);
                        json_response(StatusCode::OK, Body::from_stream(lines))
                    }
                    Ok(responses) => grpc::stream(responses),
                    Err(status) => error_response(status, is_json),
                }
            };
            self.router = self.router.route(&path, post(handler));
        }
        self
    }
}

/// Builds the gRPC or JSON response for a failed call.
pub(super) fn error_response(status: Status, is_json: bool) -> Response {
    if is_json {
        json_value_response(http_status(status.code), &error_json(&status))
    } else {
        grpc::unary(Err(status))
    }
}

/// Formats an item of a response stream as a line of JSON. The final `Ok` status produces no line.
fn json_line(
    response: Result<Bytes, Status>,
    fields: Schema,
) -> Option<Result<String, Infallible>> {
    match response {
        Ok(response) => {
            let response = gateway::to_json(fields(), &response);
            Some(Ok(format!("{{\"result\":{response}}}\n")))
        }
        Err(status) if status.code == Code::Ok => None,
        Err(status) => Some(Ok(format!("{}\n", json!({ "error": error_json(&status) })))),
    }
}

/// A bidirectional streaming call.
pub(super) trait StreamingCall: Send + 'static {
    type Request: EtcdMessage;
    type Answer: EtcdMessage;

    fn new(client: EtcdClient, requests: RequestStream<Self::Request>) -> Self;

    /// Returns the next response. An error is the status that closes the stream, and may be `Ok`.
    fn next(&mut self) -> impl Future<Output = Result<Self::Answer, Status>> + Send;
}

/// Runs a streaming call and returns its encoded responses. The stream also closes when this node
/// stops serving, or when the client's credentials become invalid.
fn response_stream<T: StreamingCall>(
    client: EtcdClient,
    requests: RequestStream<T::Request>,
) -> impl Stream<Item = Result<Bytes, Status>> + Send + 'static {
    let login = Login::new(client.node(), &client.authority, client.credentials.as_ref());
    let stream_guard = client.node().access().track_stream(&client.authority);
    let server = client.server.clone();
    let stopping = PollOnWake::new(Box::pin(wait_for_stop(server.clone(), client.requires_leader)));

    // The state becomes `None` after an error, which closes the stream.
    let initial = Some(Box::new((T::new(client, requests), server, login, stopping, stream_guard)));
    stream::unfold(initial, move |state| async move {
        let mut state = state?;
        let (call, server, login, stopping, _) = &mut *state;
        let result = tokio::select! {
            biased;
            error = stopping => Err(error.into()),
            result = call.next() => result,
        };

        // `Stopped` makes the client authenticate again and resume. `InvalidToken` would cancel its
        // watches for good.
        let result =
            if login.has_ended(&server.0.node) { Err(EtcdError::Stopped.into()) } else { result };

        let is_open = result.is_ok();
        let encoded = result.map(|response| Bytes::from(response.encode_to_vec()));
        Some((encoded, is_open.then_some(state)))
    })
}

/// Fails unless this node has a leader. A call that arrives during an election waits for the
/// result, because a watch or a serializable read would otherwise succeed without a leader.
async fn require_leader(node: &Node) -> Result<(), EtcdError> {
    let cluster = node.cluster();
    if cluster.reachable_leader().is_some() && cluster.leaderless_ms() <= cluster.lease_ms() {
        return Ok(());
    }

    // Box the future, because it is rarely needed and would be part of every call.
    Box::pin(node.watching().catch_up()).await.map_err(|_| EtcdError::NoLeader)
}

/// Waits until a stream's client should move to another node, and returns the error that tells it.
async fn wait_for_stop(server: EtcdServer, requires_leader: bool) -> EtcdError {
    let node = &server.0.node;
    tokio::select! {
        biased;
        () = node.cluster().wait_until_isolated(), if requires_leader => EtcdError::NoLeader,
        () = http_server::wait_for_failover(node, &server.0.stop) => EtcdError::Stopped,
    }
}

/// Renders an error as the gRPC gateway does.
pub(super) fn error_json(status: &Status) -> Value {
    json!({ "error": status.message, "code": status.code as u16, "message": status.message })
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Cancelled | Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
    }
}

pub(super) fn json_value_response(status: StatusCode, value: &Value) -> Response {
    json_response(status, Body::from(value.to_string()))
}

fn json_response(status: StatusCode, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}
