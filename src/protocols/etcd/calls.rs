//! Method dispatch. Every method is served over gRPC, and as JSON on its gateway path.

use std::any::TypeId;
use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CONTENT_TYPE, HOST, USER_AGENT};
use axum::http::uri::Scheme;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::Response;
use axum::routing::post;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream};
use prost::Message;
use serde_json::{Value, json};

use roost_cluster::fair_limit::Permit;
use roost_cluster::node::Node;
use roost_core::identity::{Credentials, Peer};
use roost_core::types::{self, AclId};

use super::error::{Refusal, status};
use super::gateway::Fields;
use super::limits::ETCD_BODY_BYTES_MAX;
use super::messages::{EtcdMessage, TxnRequest};
use super::tokens::TokenUse;
use super::{EtcdServer, gateway, size};
use crate::http_server::grpc::{self, Code, Messages, Status};
use crate::http_server::{self, Presence, check_client, make_answer, read_body};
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
    predates_logins: bool,
    /// Tracks the leases that the connection keeps alive.
    pub(super) presence: Presence,
    _token_use: Option<TokenUse>,
    _place: Permit,
}

/// Whether a method requires authentication.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Open {
    /// Callers must authenticate if the cluster requires it.
    ToClients,

    /// Anyone may call the method.
    ToAnyone,
}

impl EtcdClient {
    /// Admits and authenticates the caller of `request`. The future does not borrow the request,
    /// whose body is not `Sync`.
    fn new(
        server: EtcdServer,
        request: &Request,
        policy: Open,
    ) -> impl Future<Output = Result<EtcdClient, Status>> + Send + use<> {
        let headers = request.headers();
        let peer: Option<Peer> = request.extensions().get().cloned();
        let presence = request.extensions().get::<Presence>().cloned().unwrap_or_default();
        let credentials = credentials(headers);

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
            if requires_leader && server.0.node.cluster().is_isolated() {
                return Err(Refusal::NoLeader.into());
            }

            let predates_auth = !server.0.node.local().access().are_logins_required();
            let permit = server.0.calls.take(Peer::site_of(peer.as_ref()), 1);
            let _permit = permit.ok_or(Refusal::NothingDone)?;

            let authority = match policy {
                Open::ToClients => {
                    let authenticate =
                        Caller::log_in(&server.0.node, peer.as_ref(), credentials.clone());
                    let caller = authenticate.await.map_err(|err| match credentials {
                        None if err.is(types::Code::AuthFailed) => Refusal::UserEmpty.into(),
                        _ => status(err),
                    });
                    caller?.authority
                }
                Open::ToAnyone => peer.iter().flat_map(Peer::identities).collect(),
            };

            let _token_use = match &credentials {
                Some(Credentials::Token(token)) => {
                    server.0.tokens.record_use(&server.0.node, token)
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
                predates_logins: predates_auth,
                _place: _permit,
            })
        }
    }

    pub(super) fn node(&self) -> &Node {
        &self.server.0.node
    }

    /// Fails if the cluster has begun to require authentication during this call. The client may
    /// have valid credentials, so the error makes it authenticate and resume on a new stream.
    pub(super) fn check_reauthentication(&self) -> Result<(), Status> {
        if self.predates_logins && self.node().local().access().are_logins_required() {
            return Err(Refusal::Stopped.into());
        }
        Ok(())
    }

    pub(super) fn caller(&self) -> Caller {
        Caller::of(self.authority.clone())
    }
}

/// Reads the caller's token from the gRPC metadata or the gateway's headers.
fn credentials(headers: &HeaderMap) -> Option<Credentials> {
    let names = ["token", "authorization", "grpc-metadata-token"];
    let token = names.into_iter().find_map(|name| headers.get(name))?.to_str().ok()?;
    let token = token.strip_prefix("Bearer ").unwrap_or(token);
    Some(Credentials::Token(token.to_owned()))
}

/// A stream of encoded messages, in either direction.
type Encoded = BoxStream<'static, Result<Bytes, Status>>;
/// The decoded requests of a streaming call.
pub(super) type CallRequests<Q> = BoxStream<'static, Result<Q, Status>>;

/// Decodes a request. An oversized transaction is rejected before it is decoded.
fn decode<Q: EtcdMessage>(message: Bytes) -> Result<Q, Status> {
    if TypeId::of::<Q>() == TypeId::of::<TxnRequest>() && !size::is_small(&message) {
        return Err(Refusal::TooManyOps.into());
    }
    Q::decode(message).map_err(|err| Status::new(Code::InvalidArgument, err.to_string()))
}

/// Splits the body of a gRPC request into its messages.
fn messages(request: Request) -> Encoded {
    let messages = stream::unfold(Messages::of(request), async |mut messages| {
        Some((messages.next().await.transpose()?, messages))
    });
    messages.fuse().boxed()
}

/// Reads the JSON messages in a request body, and converts them to protobuf using the schema
/// `fields`. Returns at least one message.
async fn read_json(
    server: &EtcdServer,
    request: Request,
    fields: Fields,
) -> Result<Vec<Bytes>, Status> {
    let (parts, body) = request.into_parts();
    check_client(&parts).map_err(status)?;
    let request = Request::from_parts(parts, body);

    let label = "the body of the request";
    let body = read_body(request, &server.0.bodies, label, ETCD_BODY_BYTES_MAX).await;
    let messages = gateway::read(fields(), &body.map_err(status)?);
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
type EncodedLater = (usize, Box<dyn FnOnce() -> Vec<u8> + Send>);
type Answering = BoxFuture<'static, Result<EncodedLater, Status>>;

/// A type-erased handler that decodes a request and executes it.
type UnaryCall = dyn Fn(EtcdClient, Bytes) -> Answering + Send + Sync;

/// A builder for the router that serves all methods.
pub(super) struct Methods {
    pub(super) server: EtcdServer,
    pub(super) router: Router,
}

impl Methods {
    /// Adds a unary method at the gRPC path `grpc` and the gateway paths `json`.
    pub(super) fn unary<Q, A, F>(
        self,
        policy: Open,
        grpc: &str,
        json: &[&str],
        method: fn(EtcdClient, Q) -> F,
    ) -> Methods
    where
        Q: EtcdMessage,
        A: EtcdMessage,
        F: Future<Output = Result<A, Status>> + Send + 'static,
    {
        let call = move |client: EtcdClient, message: Bytes| -> Answering {
            Box::pin(async move {
                let response = method(client, decode(message)?).await?;
                let length = response.encoded_len();
                let encode = move || response.encode_to_vec();
                Ok::<EncodedLater, Status>((length, Box::new(encode)))
            })
        };
        self.add_unary(policy, grpc, json, [Q::fields, A::fields], Arc::new(call))
    }

    /// The non-generic part of `unary`. Only `call` knows the message types, so this is compiled
    /// once for all methods.
    fn add_unary(
        mut self,
        policy: Open,
        grpc: &str,
        json: &[&str],
        [request_fields, response_fields]: [Fields; 2],
        call: Arc<UnaryCall>,
    ) -> Methods {
        for (path, is_json) in routes(grpc, json) {
            let server = self.server.clone();
            let call = call.clone();
            let handler = async move |request: Request| {
                let site = Peer::site_of(request.extensions().get());
                let execute = async {
                    let client = EtcdClient::new(server.clone(), &request, policy).await?;
                    if is_json {
                        // Like etcd, ignore whatever follows the first message.
                        let message =
                            read_json(&server, request, request_fields).await?.swap_remove(0);
                        return call(client, message).await;
                    }

                    // A decompressed message is charged to the client while `messages` lives.
                    let mut messages = Messages::of(request);
                    call(client, messages.only().await?).await
                };
                let result = execute.await;
                server.count(&result);
                let (length, encode) = match result {
                    Ok(deferred) => deferred,
                    Err(status) => return refused(status, is_json),
                };

                let build = || {
                    if is_json {
                        let json = gateway::json(response_fields(), &encode());
                        json_response(StatusCode::OK, Body::from(json))
                    } else {
                        grpc::unary(Ok(Bytes::from(encode()).into()))
                    }
                };
                // Encoding a large response must not block other tasks.
                let response = make_answer(&server.0.node, site, length, build).await;
                // The request may have written something, so the error must not invite a retry.
                response.unwrap_or_else(|_| refused(Status::no_room(), is_json))
            };
            self.router = self.router.route(&path, post(handler));
        }
        self
    }

    /// Adds a bidirectional streaming method.
    pub(super) fn conversation<T: StreamingCall>(mut self, grpc: &str, json: &str) -> Methods {
        for (path, is_json) in routes(grpc, &[json]) {
            let server = self.server.clone();
            let handler = async move |request: Request| {
                let start = async {
                    let client = EtcdClient::new(server.clone(), &request, Open::ToClients).await?;
                    let requests = if is_json {
                        let requests = read_json(&server, request, T::Request::fields).await?;
                        stream::iter(requests).map(Ok).boxed()
                    } else {
                        messages(request)
                    };
                    Ok::<_, Status>(answers::<T>(client, requests))
                };

                match start.await {
                    Ok(responses) if is_json => {
                        let to_line = |response| ready(line(response, T::Answer::fields));
                        let lines = responses.filter_map(to_line);
                        json_response(StatusCode::OK, Body::from_stream(lines))
                    }
                    Ok(responses) => grpc::stream(responses),
                    Err(status) => refused(status, is_json),
                }
            };
            self.router = self.router.route(&path, post(handler));
        }
        self
    }
}

/// Builds the gRPC or JSON response for a failed call.
pub(super) fn refused(status: Status, is_json: bool) -> Response {
    if is_json {
        written(http_status(status.code), &failure(&status))
    } else {
        grpc::unary(Err(status))
    }
}

/// Formats an item of a response stream as a line of JSON. The final `Ok` status produces no line.
fn line(response: Result<Bytes, Status>, fields: Fields) -> Option<Result<String, Infallible>> {
    match response {
        Ok(response) => {
            let response = gateway::json(fields(), &response);
            Some(Ok(format!("{{\"result\":{response}}}\n")))
        }
        Err(status) if status.code == Code::Ok => None,
        Err(status) => Some(Ok(format!("{}\n", json!({ "error": failure(&status) })))),
    }
}

/// A bidirectional streaming call.
pub(super) trait StreamingCall: Send + 'static {
    type Request: EtcdMessage;
    type Answer: EtcdMessage;

    fn new(client: EtcdClient, requests: CallRequests<Self::Request>) -> Self;

    /// Returns the next response. An error is the status that closes the stream, and may be `Ok`.
    fn next(&mut self) -> impl Future<Output = Result<Self::Answer, Status>> + Send;
}

/// Runs a streaming call and returns its encoded responses. The stream also closes when this node
/// stops serving, or when the client's credentials become invalid.
fn answers<T: StreamingCall>(client: EtcdClient, requests: Encoded) -> Encoded {
    let requests = requests.map(|request| decode(request?)).boxed();
    let login = Login::new(client.node(), &client.authority, client.credentials.as_ref());
    let stream_guard = client.node().access().note_stream(&client.authority);
    let server = client.server.clone();
    let requires_leader = client.requires_leader;

    // The state becomes `None` after an error, which closes the stream.
    let initial = Some(Box::new((T::new(client, requests), server, login, stream_guard)));
    let responses = stream::unfold(initial, move |state| async move {
        let mut state = state?;
        let (call, server, login, _) = &mut *state;
        let result = tokio::select! {
            biased;
            () = server.0.node.cluster().isolated(), if requires_leader => Err(Refusal::NoLeader.into()),
            () = http_server::ends(&server.0.node, &server.0.stop) => Err(Refusal::Stopped.into()),
            result = call.next() => result,
        };

        // `Stopped` makes the client authenticate again and resume. `InvalidToken` would cancel its
        // watches for good.
        let result =
            if login.has_ended(&server.0.node) { Err(Refusal::Stopped.into()) } else { result };

        let is_open = result.is_ok();
        let encoded = result.map(|response| Bytes::from(response.encode_to_vec()));
        Some((encoded, is_open.then_some(state)))
    });
    responses.boxed()
}

/// Renders an error as the gRPC gateway does.
pub(super) fn failure(status: &Status) -> Value {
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

pub(super) fn written(status: StatusCode, value: &Value) -> Response {
    json_response(status, Body::from(value.to_string()))
}

fn json_response(status: StatusCode, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}
