//! Calls of clients: each method is served as gRPC, and as JSON on a path of its own.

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

use super::error::{Refusal, status};
use super::gateway::Fields;
use super::limits::ETCD_BODY_BYTES_MAX;
use super::messages::{EtcdMessage, TxnRequest};
use super::tokens::TokenUse;
use super::{EtcdServer, gateway, size};
use crate::fair_limit::Permit;
use crate::http_server::grpc::{self, Code, Messages, Status};
use crate::http_server::{self, Presence, check_client, make_answer, read_body};
use crate::identity::{Credentials, Peer};
use crate::node::Node;
use crate::services::{Caller, Login};
use crate::types::{self, AclId};

/// The metadata with which a client requires a leader, in gRPC and in JSON requests.
const REQUIRE_LEADER_HEADERS: [&str; 2] = ["hasleader", "grpc-metadata-hasleader"];

pub(super) struct EtcdClient {
    pub(super) server: EtcdServer,
    pub(super) peer: Option<Peer>,
    pub(super) authority: Vec<AclId>,
    pub(super) credentials: Option<Credentials>,
    /// Under which address it has found this node.
    pub(super) host: Option<String>,
    pub(super) uses_tls: bool,
    /// Whether it is the library for Go.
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

/// Who may call a method.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Open {
    /// Who has logged in, where that is required.
    ToClients,
    ToAnyone,
}

impl EtcdClient {
    /// Returns the client of a request. It does not borrow the request, whose body is not `Sync`.
    fn new(
        server: EtcdServer,
        request: &Request,
        open: Open,
    ) -> impl Future<Output = Result<EtcdClient, Status>> + Send + use<> {
        let headers = request.headers();
        let peer: Option<Peer> = request.extensions().get().cloned();
        let presence = request.extensions().get::<Presence>().cloned().unwrap_or_default();
        let credentials = credentials(headers);
        let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
        let host = request.uri().authority().map(|host| host.as_str()).or_else(|| text(HOST));
        let host = host.map(str::to_owned);
        let uses_tls = request.uri().scheme() == Some(&Scheme::HTTPS);
        let is_go = text(USER_AGENT).is_some_and(|agent| agent.starts_with("grpc-go/"));
        let requires_leader = REQUIRE_LEADER_HEADERS
            .iter()
            .any(|name| headers.get(*name).is_some_and(|value| value == "true"));
        async move {
            if requires_leader && server.0.node.cluster().is_isolated() {
                return Err(Refusal::NoLeader.into());
            }

            let predates_logins = !server.0.node.local().access().are_logins_required();
            let place = server.0.calls.take(Peer::site_of(peer.as_ref()), 1);
            let _place = place.ok_or(Refusal::NothingDone)?;
            let authority = match open {
                Open::ToClients => {
                    let login = Caller::log_in(&server.0.node, peer.as_ref(), credentials.clone());
                    let caller = login.await.map_err(|failed| match credentials {
                        None if failed.is(types::Code::AuthFailed) => Refusal::UserEmpty.into(),
                        _ => status(failed),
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
                predates_logins,
                _place,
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

/// Returns the token of a client, as gRPC or as JSON has it.
fn credentials(headers: &HeaderMap) -> Option<Credentials> {
    let names = ["token", "authorization", "grpc-metadata-token"];
    let token = names.into_iter().find_map(|name| headers.get(name))?.to_str().ok()?;
    let token = token.strip_prefix("Bearer ").unwrap_or(token);
    Some(Credentials::Token(token.to_owned()))
}

/// Encoded messages, as they come or go.
type Encoded = BoxStream<'static, Result<Bytes, Status>>;
/// The requests of a client on a stream.
pub(super) type CallRequests<Q> = BoxStream<'static, Result<Q, Status>>;

fn decode<Q: EtcdMessage>(message: Bytes) -> Result<Q, Status> {
    if TypeId::of::<Q>() == TypeId::of::<TxnRequest>() && !size::is_small(&message) {
        return Err(Refusal::TooManyOps.into());
    }
    Q::decode(message).map_err(|err| Status::new(Code::InvalidArgument, err.to_string()))
}

fn messages(request: Request) -> Encoded {
    let messages = stream::unfold(Messages::of(request), async |mut messages| {
        Some((messages.next().await.transpose()?, messages))
    });
    messages.fuse().boxed()
}

/// Returns the JSON messages in the body of a request, encoded with these fields. There is at least
/// one.
async fn read_json(
    server: &EtcdServer,
    request: Request,
    fields: Fields,
) -> Result<Vec<Bytes>, Status> {
    let (parts, body) = request.into_parts();
    check_client(&parts).map_err(status)?;
    let request = Request::from_parts(parts, body);
    let what = "the body of the request";
    let body = read_body(request, &server.0.bodies, what, ETCD_BODY_BYTES_MAX).await;
    let messages = gateway::read(fields(), &body.map_err(status)?);
    let messages = messages.map_err(|reason| Status::new(Code::InvalidArgument, reason))?;
    Ok(messages.into_iter().map(Bytes::from).collect())
}

/// Returns the routes of a method, each with whether it takes JSON. Clients that were written for
/// etcd 3.3 use the prefix `/v3beta`.
fn routes(grpc: &str, json: &[&str]) -> Vec<(String, bool)> {
    let mut routes = vec![(grpc.to_owned(), false)];
    for path in json {
        routes.push(((*path).to_owned(), true));
        routes.push((path.replacen("/v3/", "/v3beta/", 1), true));
    }
    routes
}

/// An answer: its length, and what encodes it.
type EncodedLater = (usize, Box<dyn FnOnce() -> Vec<u8> + Send>);
type Answering = BoxFuture<'static, Result<EncodedLater, Status>>;

/// Decodes a request, and carries it out.
type UnaryCall = dyn Fn(EtcdClient, Bytes) -> Answering + Send + Sync;

pub(super) struct Methods {
    pub(super) server: EtcdServer,
    pub(super) router: Router,
}

impl Methods {
    /// Adds a method with one answer to one request.
    pub(super) fn unary<Q, A, F>(
        self,
        open: Open,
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
                let answer = method(client, decode(message)?).await?;
                let (length, encode) = (answer.encoded_len(), move || answer.encode_to_vec());
                Ok::<EncodedLater, Status>((length, Box::new(encode)))
            })
        };
        self.add_unary(open, grpc, json, [Q::fields, A::fields], Arc::new(call))
    }

    /// Adds such a method. Only `call` knows the types of its messages, so this is compiled once for all methods.
    fn add_unary(
        mut self,
        open: Open,
        grpc: &str,
        json: &[&str],
        [asked, answered]: [Fields; 2],
        call: Arc<UnaryCall>,
    ) -> Methods {
        for (path, is_json) in routes(grpc, json) {
            let (server, call) = (self.server.clone(), call.clone());
            let answer = async move |request: Request| {
                let site = Peer::site_of(request.extensions().get());
                let answering = async {
                    let client = EtcdClient::new(server.clone(), &request, open).await?;
                    if is_json {
                        // Like etcd, ignore whatever follows the first message.
                        let message = read_json(&server, request, asked).await?.swap_remove(0);
                        return call(client, message).await;
                    }

                    // A decompressed message is charged to the client while `messages` lives.
                    let mut messages = Messages::of(request);
                    call(client, messages.only().await?).await
                };
                let answer = answering.await;
                server.count(&answer);
                let (length, encode) = match answer {
                    Ok(answer) => answer,
                    Err(status) => return refused(status, is_json),
                };
                let encode = || match is_json {
                    true => {
                        let json = gateway::json(answered(), &encode());
                        json_response(StatusCode::OK, Body::from(json))
                    }
                    false => grpc::unary(Ok(Bytes::from(encode()).into())),
                };
                // While a long answer is encoded, other tasks go on.
                let answer = make_answer(&server.0.node, site, length, encode).await;
                // The request may have written something, so clients must not repeat it as if nothing was done.
                answer.unwrap_or_else(|_| refused(Status::no_room(), is_json))
            };
            self.router = self.router.route(&path, post(answer));
        }
        self
    }

    /// Adds a method that is a conversation.
    pub(super) fn conversation<T: StreamingCall>(mut self, grpc: &str, json: &str) -> Methods {
        for (path, is_json) in routes(grpc, &[json]) {
            let server = self.server.clone();
            let answer = async move |request: Request| {
                let beginning = async {
                    let client = EtcdClient::new(server.clone(), &request, Open::ToClients).await?;
                    let requests = match is_json {
                        true => {
                            let requests = read_json(&server, request, T::Request::fields).await?;
                            stream::iter(requests).map(Ok).boxed()
                        }
                        false => messages(request),
                    };
                    Ok::<_, Status>(answers::<T>(client, requests))
                };
                match beginning.await {
                    Ok(answers) if is_json => {
                        let line = |answer| ready(line(answer, T::Answer::fields));
                        json_response(StatusCode::OK, Body::from_stream(answers.filter_map(line)))
                    }
                    Ok(answers) => grpc::stream(answers),
                    Err(status) => refused(status, is_json),
                }
            };
            self.router = self.router.route(&path, post(answer));
        }
        self
    }
}

/// Returns the answer to a call that has failed.
pub(super) fn refused(status: Status, is_json: bool) -> Response {
    match is_json {
        true => written(http_status(status.code), &failure(&status)),
        false => grpc::unary(Err(status)),
    }
}

/// Returns an answer of a conversation as a line of JSON.
fn line(answer: Result<Bytes, Status>, fields: Fields) -> Option<Result<String, Infallible>> {
    match answer {
        Ok(answer) => {
            let answer = gateway::json(fields(), &answer);
            Some(Ok(format!("{{\"result\":{answer}}}\n")))
        }
        Err(status) if status.code == Code::Ok => None,
        Err(status) => Some(Ok(format!("{}\n", json!({ "error": failure(&status) })))),
    }
}

/// A call on which the client sends requests and gets answers at any time.
pub(super) trait StreamingCall: Send + 'static {
    type Request: EtcdMessage;
    type Answer: EtcdMessage;

    fn new(client: EtcdClient, requests: CallRequests<Self::Request>) -> Self;

    /// Returns the next answer. Error: how the call ends.
    fn next(&mut self) -> impl Future<Output = Result<Self::Answer, Status>> + Send;
}

/// Returns the answers of a conversation, which ends with this node's service or with the login of the client.
fn answers<T: StreamingCall>(client: EtcdClient, requests: Encoded) -> Encoded {
    let requests = requests.map(|request| decode(request?)).boxed();
    let login = Login::new(client.node(), &client.authority, client.credentials.as_ref());
    let reading = client.node().access().note_stream(&client.authority);
    let server = client.server.clone();
    let requires_leader = client.requires_leader;
    let begun = Some(Box::new((T::new(client, requests), server, login, reading)));
    let answers = stream::unfold(begun, move |going| async move {
        let mut going = going?;
        let (conversation, server, login, _) = &mut *going;
        let answer = tokio::select! {
            biased;
            () = server.0.node.cluster().isolated(), if requires_leader => Err(Refusal::NoLeader.into()),
            () = http_server::ends(&server.0.node, &server.0.stop) => Err(Refusal::Stopped.into()),
            answer = conversation.next() => answer,
        };
        let answer = match login.has_ended(&server.0.node) {
            // The client logs in again and continues. After `InvalidToken`, its watches would end for good.
            true => Err(Refusal::Stopped.into()),
            false => answer,
        };
        let goes_on = answer.is_ok();
        let answer = answer.map(|answer| Bytes::from(answer.encode_to_vec()));
        Some((answer, goes_on.then_some(going)))
    });
    answers.boxed()
}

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
