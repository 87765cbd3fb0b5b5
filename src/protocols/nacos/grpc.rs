//! The gRPC interface: one method for requests, and one for a stream on which the node notifies the client of changes.
//!
//! A client first checks the server, and then opens the stream. Only the connection identifies it. If a client has to register again, its
//! stream ends: then clients connect to the next server, and repeat their registrations and subscriptions.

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
use crate::fair_limit::ClientNetwork;
use crate::http_server::grpc::{self, Code, Messages, Parts, Status};
use crate::http_server::{Connection, in_time};
use crate::identity::Peer;
use crate::services::{self, Caller, ServiceError};
use crate::types::{self, ZnodePath};

/// How long a request waits for the introduction of its client.
const INTRODUCTION: Duration = Duration::from_secs(1);

/// How long a stream waits for changes at once.
const FOLLOWING: Duration = Duration::from_secs(3_600);

/// What clients do depends on these numbers.
mod code {
    /// The server is not ready: the client tries the next one.
    pub(super) const NOT_READY: u16 = 300;
    /// There is no such entry of the configuration.
    pub(super) const MISSING: u16 = 300;
    /// The client has to connect again, and to register everything again.
    pub(super) const UNREGISTERED: u16 = 301;
    /// There is no such request.
    pub(super) const NO_HANDLER: u16 = 302;
    pub(super) const INVALID: u16 = 400;
    pub(super) const NO_RIGHT: u16 = 403;
    pub(super) const FAILED: u16 = 500;
}

/// Returns the service that answers all requests.
pub(super) fn router(server: &NacosServer) -> Router {
    Router::new()
        .route("/Request/request", post(request))
        .route("/BiRequestStream/requestBiStream", post(converse))
        .fallback(grpc::unknown)
        .with_state(server.clone())
}

/// The client of a request, as its connection shows it.
#[derive(Clone)]
struct GrpcClient {
    connection: Connection,
    peer: Option<Peer>,
}

impl GrpcClient {
    fn of(request: &Request) -> Result<GrpcClient, Status> {
        let why = "clients of Nacos use gRPC over HTTP/2";
        let connection = request.extensions().get::<Connection>().cloned();
        let connection = connection.ok_or_else(|| Status::new(Code::InvalidArgument, why))?;
        Ok(GrpcClient { connection, peer: request.extensions().get().cloned() })
    }

    fn site(&self) -> ClientNetwork {
        Peer::site_of(self.peer.as_ref())
    }
}

async fn request(State(server): State<NacosServer>, request: Request) -> Response {
    let answering = async {
        let from = GrpcClient::of(&request)?;
        let message = Messages::of(request).only().await?;
        let said = Said::read(message, from.site(), &server.0.messages)?;
        Ok::<_, Status>(Box::pin(server.reply(&from, &said)).await)
    };
    grpc::unary(answering.await)
}

impl From<MessageError> for Status {
    fn from(error: MessageError) -> Status {
        match error {
            MessageError::Malformed(why) => Status::new(Code::InvalidArgument, why),
            MessageError::NoRoom => Status::no_room(),
        }
    }
}

/// The code by which the client goes, and why its request is refused.
type NacosError = (u16, ServiceError);

/// Returns the refusal of a request that failed.
fn refusal(failed: ServiceError) -> NacosError {
    let code = match &failed.reason().cause {
        Ok(types::Code::AuthFailed | types::Code::NoAuth) => code::NO_RIGHT,
        Ok(types::Code::NoNode) => code::MISSING,
        _ if failed.is_temporary() => code::FAILED,
        _ => code::INVALID,
    };
    (code, failed)
}

/// The class of an answer after which clients try again, also with another server.
const REFUSAL: &str = "ErrorResponse";

/// Returns the class of the answer to a request. `None` if this interface does not have the request.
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
    async fn reply(&self, from: &GrpcClient, said: &Said) -> Parts {
        let id = Value::from(&*text(&said.fields, "requestId"));
        let answer = answer_to(&said.kind).unwrap_or(REFUSAL);
        match self.carry_out(from, said).await {
            Ok(Parts(mut parts)) => {
                let begin = format!(
                    r#"{{"resultCode":200,"errorCode":0,"message":"success","requestId":{id},"success":true"#
                );
                parts.insert(0, begin.into());
                parts.push(Bytes::from_static(b"}"));
                written(answer, Parts(parts))
            }
            Err((code, failed)) => {
                if code == code::FAILED {
                    count(&self.0.counters.failures);
                }
                let is_temporary = failed.is_temporary();
                let why = Value::from(failed.into_message());
                // The client for Rust also reads the last two fields.
                let json = format!(
                    r#"{{"resultCode":500,"errorCode":{code},"message":{why},"requestId":{id},"success":false,"lastModified":0,"beta":false}}"#
                );
                written(if is_temporary { REFUSAL } else { answer }, json)
            }
        }
    }

    /// Returns the client that has introduced itself on the connection of a request.
    async fn client(&self, from: &GrpcClient) -> Result<Arc<NacosClient>, NacosError> {
        let Connection { id, introduction, .. } = &from.connection;
        // On a busy node, a request can overtake the introduction. Who has not begun one was paused, and has to learn at once that it must
        // register again: the client for Python ends its background tasks if it connects anew before the answer.
        if let Some(introduced) = introduction.get() {
            let _ = timeout(INTRODUCTION, introduced.cancelled()).await;
        }
        let why = || ServiceError::not_ready("Connection is unregistered.".to_owned());
        self.0.clients.get(*id).ok_or_else(|| (code::UNREGISTERED, why()))
    }

    /// Carries out a request. Returns the fields of the answer, each after a comma.
    async fn carry_out(&self, from: &GrpcClient, said: &Said) -> Result<Parts, NacosError> {
        let connection = from.connection.id;
        if said.kind == "ServerCheckRequest" {
            // For some clients in Rust, this is the only sign of life.
            let known = self.0.clients.get(connection);
            known.iter().for_each(|client| client.hear());
            self.check_readiness().map_err(|failed| (code::NOT_READY, failed))?;
            let id = Value::from(format!("{}-{connection}", self.node().id()));
            let fields = format!(r#","connectionId":{id},"supportAbilityNegotiation":false"#);
            return Ok(fields.into());
        }
        // Some clients send any request to find out whether they are known.
        let client = self.client(from).await?;
        client.hear();
        if said.kind == "HealthCheckRequest" {
            return Ok(Parts(Vec::new()));
        }
        if answer_to(&said.kind).is_none() {
            return Err(no_handler(&said.kind));
        }
        let answering = self.answer(&client, from, said);
        in_time(&self.0.requests, from.site(), PATIENCE, answering).await.map_err(refusal)
    }

    /// Like [`NacosServer::carry_out`], for a client that has introduced itself.
    async fn answer(
        &self,
        client: &Arc<NacosClient>,
        from: &GrpcClient,
        said: &Said,
    ) -> Result<Parts, ServiceError> {
        let (kind, fields) = (said.kind.as_str(), &said.fields);
        let credentials = credentials(|name| said.headers.get(name).cloned().unwrap_or_default());
        let caller = Caller::log_in(self.node(), from.peer.as_ref(), credentials).await?;
        client.identify(&caller.authority);
        match kind {
            _ if kind.starts_with("Config") => self.configure(client, &caller, said).await,
            "ServiceListRequest" => {
                let (count, found) = self.services(&caller.authority, fields, Some(GROUP)).await?;
                let names: Value = found.iter().map(|(_, service, _)| &**service).collect();
                Ok(format!(r#","count":{count},"serviceNames":{names}"#).into())
            }
            "ServiceQueryRequest" | "SubscribeServiceRequest" => {
                count(&self.0.counters.reads);
                let (name, is_query) = (ServiceName::read(fields)?, kind == "ServiceQueryRequest");
                // Clients in Python write the second name.
                let only_healthy = value(fields, "healthyOnly")?.or(value(fields, "healthOnly")?);
                let part = ListFilter {
                    clusters: either(fields, "clusters", "cluster").into_owned(),
                    only_healthy: is_query && only_healthy.unwrap_or(false),
                };
                let listed = self.list(&caller.authority, &name).await?;
                if !is_query {
                    let topic = Arc::new(Topic::Instances(name.clone(), part.clusters.clone()));
                    if value(fields, "subscribe")?.unwrap_or(true) {
                        client.follow(&topic)?;
                        client.topics.report(topic);
                    } else {
                        client.unfollow(&topic);
                    }
                }
                let [begin, rest] = client.answer(&name, &part, listed);
                Ok(Parts(vec![Bytes::from_static(br#","serviceInfo":"#), begin, rest]))
            }
            _ => self.change(client, &caller, said).await,
        }
    }

    /// Registers or deregisters instances. A client has one instance or one batch in a service, which each request replaces.
    async fn change(
        &self,
        client: &NacosClient,
        caller: &Caller,
        said: &Said,
    ) -> Result<Parts, ServiceError> {
        let fields = &said.fields;
        let (name, what) = (ServiceName::read(fields)?, text(fields, "type"));
        let one = fields.get("instance").map(std::slice::from_ref);
        let batch = fields.get("instances").and_then(Value::as_array).map(Vec::as_slice);
        let sent = one.or(batch).unwrap_or_default();
        if sent.len() > NACOS_BATCH_MAX {
            let why = format!("instances has {} instances: at most {NACOS_BATCH_MAX}", sent.len());
            return Err(ServiceError::bad_arguments(why));
        }
        let none = Parameters::new();
        let sent = sent.iter().map(|one| SentInstance::read(one.as_object().unwrap_or(&none)));
        let mut sent: Vec<SentInstance> = sent.collect::<Result<_, _>>()?;
        sent.retain(SentInstance::offers_something);
        // Persistent instances do not belong to the connection.
        let is_own = said.kind != "PersistentInstanceRequest";
        let (mut gone, registered): (BTreeSet<ZnodePath>, BTreeSet<ZnodePath>);
        if what == "deregisterInstance" {
            let tree = self.node().local();
            gone = sent.iter().map(|one| path_of(&tree, &name, one)).collect::<Result<_, _>>()?;
            registered = client.registered_in(&name).difference(&gone).cloned().collect();
        } else if what.ends_with("egisterInstance") {
            let life = Life::Connection(client.timeout_ms);
            let registering = sent.into_iter().map(|one| register(self, caller, &name, one, life));
            let registering = stream::iter(registering).buffered(NACOS_BATCH_WRITES_MAX);
            gone = BTreeSet::new();
            registered = registering.try_collect().await?;
        } else {
            let why = format!("type is {what:?}: expected registerInstance or deregisterInstance");
            return Err(ServiceError::bad_arguments(why));
        }
        if is_own {
            gone.extend(client.register(&name, registered));
            // Another process may have the same address. Then it is the same instance, and leaves with its last owner.
            let owned = self.node().instances().owned(gone.iter().cloned().collect()).await;
            gone.retain(|path| !owned.contains(path));
        }
        let gone: Vec<ZnodePath> = gone.into_iter().collect();
        for some in gone.chunks(NACOS_BATCH_WRITES_MAX) {
            services::remove(self.node(), caller, some).await?;
        }
        Ok(format!(r#","type":{}"#, Value::from(&*what)).into())
    }
}

/// Returns the refusal of a request that this interface does not have.
fn no_handler(kind: &str) -> NacosError {
    let why = match kind {
        _ if kind.starts_with("ConfigFuzzy") => {
            "roost has no patterns for configuration: listen to each entry"
        }
        _ if kind.starts_with("Lock") => "roost has no locks of Nacos",
        _ => "RequestHandler Not Found",
    };
    (code::NO_HANDLER, ServiceError::not_ready(format!("{why} ({kind})")))
}

/// The stream to a client.
struct Conversation {
    server: NacosServer,
    from: GrpcClient,
    messages: Messages,
    /// `None` before it has introduced itself.
    client: Option<Arc<NacosClient>>,
    /// The topics about which the client gets a message, if something has changed.
    changed: BTreeSet<Arc<Topic>>,
    /// Whether this node has ended it.
    is_ended: bool,
}

async fn converse(State(server): State<NacosServer>, request: Request) -> Response {
    // Some clients do not check the server before.
    let ready = server.check_readiness();
    let ready = ready.map_err(|failed| Status::new(Code::Unavailable, failed.into_message()));
    let from = match ready.and_then(|()| GrpcClient::of(&request)) {
        Ok(from) => from,
        Err(status) => return grpc::unary(Err(status)),
    };
    from.connection.introduction.get_or_init(CancellationToken::new);
    let messages = Messages::of(request);
    let (client, changed, is_ended) = Default::default();
    let conversation = Conversation { server, from, messages, client, changed, is_ended };
    grpc::stream(stream::unfold(Some(conversation), async |conversation| {
        let mut conversation = conversation?;
        match conversation.next().await {
            Ok(message) => Some((Ok(message), Some(conversation))),
            Err(status) => Some((Err(status), None)),
        }
    }))
}

impl Conversation {
    /// Returns the next message for the client. Error: how the stream ends.
    async fn next(&mut self) -> Result<Parts, Status> {
        loop {
            let Conversation { server, messages, client, changed, .. } = self;
            let news = client.as_ref().map(|client| client.topics.next(FOLLOWING));
            let news = OptionFuture::from(news);
            let why = tokio::select! {
                biased;
                () = server.ends() => "this node stops, or has no leader: use another one",
                message = messages.next() => match message? {
                    Some(message) => {
                        let said = Said::read(message, self.from.site(), &server.0.messages)?;
                        self.hear(&said);
                        continue;
                    }
                    None => return Err(Status::new(Code::Ok, "")),
                },
                Some(news) = news => match news {
                    Some(Ok(news)) => {
                        changed.extend(news.topics);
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
            return Err(Status::new(Code::Unavailable, why));
        }
    }

    fn hear(&mut self, said: &Said) {
        let Conversation { server, from: GrpcClient { connection, peer }, client, .. } = self;
        match client {
            // Everything else is an answer.
            Some(client) => client.hear(),
            None if said.kind == "ConnectionSetupRequest" => {
                let version = text(&said.fields, "clientVersion");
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
        // The leader asks whether its programs are still alive.
        let (node, tree) = (self.server.node(), self.server.node().local());
        let paths = client.registered();
        for session in paths.iter().filter_map(|path| tree.own_session(path.as_str())) {
            node.sessions().client_left(session, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::node::Node;

    #[tokio::test]
    async fn a_request_waits_only_for_an_introduction_that_has_begun() {
        let server = NacosServer::new(Node::lone().await, CancellationToken::new());
        let from = GrpcClient { connection: Connection::lone(1), peer: None };
        let refused = server.client(&from).now_or_never().expect("the answer comes at once");
        assert_eq!(refused.err().map(|(code, _)| code), Some(code::UNREGISTERED));

        let introduced = from.connection.introduction.get_or_init(CancellationToken::new);
        let mut asking = Box::pin(server.client(&from));
        assert!(asking.as_mut().now_or_never().is_none(), "the introduction is on its way");
        let _client = NacosClient::new(&server, None, Some(1), "");
        introduced.cancel();
        assert!(asking.await.is_ok());
        server.node().stop().await;
    }
}
