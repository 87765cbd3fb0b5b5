//! Many clients connect at the same moment, each on its own connection. Later they lose their connections at the same moment, and
//! return.
//!
//! They behave like the libraries of their protocol: if a server refuses a client or does not answer in time, the client goes to the next
//! one after a pause of up to a second, or as long as the server asks. Clients of ZooKeeper and etcd continue their sessions, except
//! programs with Curator, which count as restarted. All continue their TLS sessions.

use std::error::Error;
use std::future::{pending, ready};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame, Incoming};
use hyper::header::{CONTENT_TYPE, RETRY_AFTER, TE};
use hyper::{Method, Request};
use parking_lot::Mutex;
use prost::Message;
use rand::Rng;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::args::{Protocol, ReconnectArgs};
use super::connection::{self, BenchHost};
use super::report::{Report, Tally, cpu_time};
use crate::cli::output::{CliError, local};
use crate::jute::{self, Auth, ConnectRequest, ConnectResponse, Create, WriteOp};
use crate::probe::{HttpConnection, whole};
use crate::threads::spawn;
use crate::tls::Duplex;
use crate::types::{Code, Data};
use crate::zk_client::Connection;

/// How long the clients stay connected before they lose their connections.
const REST: Duration = Duration::from_secs(2);
/// The longest pause of a client before it tries the next server, unless that one asks for more.
const PAUSE_MAX: Duration = Duration::from_secs(1);
const SERVICES: u32 = 100;
/// The addresses of the clients, if the servers are on this machine. Servers limit what one address may do.
const ADDRESSES: u32 = 16;
/// The kind of a znode that ends with its session.
const EPHEMERAL: i32 = 1;
/// Before each message of gRPC: whether it is compressed, and its length.
const GRPC_HEAD_BYTES: usize = 5;

const CONNECTION_LOST: &str = "connection_lost";
const EXPIRED: &str = "expired";

/// Ends when a client has lost its connection.
type ConnectionLoss = BoxFuture<'static, ()>;

/// The time until all clients are connected.
struct ReconnectPhase {
    start: Instant,
    here: watch::Sender<u32>,
    tally: Mutex<Tally>,
}

impl ReconnectPhase {
    fn begin() -> Arc<ReconnectPhase> {
        Arc::new(ReconnectPhase {
            start: Instant::now(),
            here: watch::Sender::new(0),
            tally: Mutex::default(),
        })
    }
}

/// Connects all clients, lets them lose their connections, and connects them again. Reports how long both took. `login` is a name, a colon
/// and a password.
pub(super) async fn run(
    args: &ReconnectArgs,
    hosts: &[BenchHost],
    login: Option<String>,
    tell: impl Fn(Report) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let args = Arc::new(args.clone());
    let phases = watch::Sender::new(ReconnectPhase::begin());
    for number in 0..args.clients {
        let mut random = rand::rng();
        // From the network for benchmarks (RFC 2544), in which nothing answers.
        let host =
            Ipv4Addr::new(198, random.random_range(18..20), random.random(), random.random());
        let client = BenchClient {
            args: args.clone(),
            number,
            instance: SocketAddrV4::new(host, random.random_range(1..=u16::MAX)),
            hosts: BenchHost::of_another_client(hosts),
            at: number as usize % hosts.len(),
            login: login.clone(),
            session: None,
            lease: None,
            advised: Duration::ZERO,
        };
        spawn(client.live(phases.subscribe()));
    }
    tell(measure("connect", &args, &phases).await)?;
    if args.step {
        let read = BufReader::new(stdin()).read_line(&mut String::new()).await;
        if read.map_err(|err| local(format!("cannot read stdin: {err}")))? == 0 {
            // Who would have sent the line has ended.
            return Ok(());
        }
    } else {
        sleep(REST).await;
    }
    phases.send_replace(ReconnectPhase::begin());
    tell(measure("return", &args, &phases).await)
}

/// Waits until all clients are connected, or the time is up.
async fn measure(
    load: &'static str,
    args: &ReconnectArgs,
    phases: &watch::Sender<Arc<ReconnectPhase>>,
) -> Report {
    let (phase, cpu_before) = (phases.borrow().clone(), cpu_time());
    let mut here = phase.here.subscribe();
    // If some are missing, the report says how many.
    let _ = timeout(args.limit, here.wait_for(|here| *here >= args.clients)).await;
    let cpu = cpu_time().saturating_sub(cpu_before);
    let connected = u64::from(*here.borrow());
    let mut report = Report::new(load, connected, phase.start.elapsed(), cpu);
    report.add("connected", &phase.tally.lock());
    report
}

struct BenchClient {
    args: Arc<ReconnectArgs>,
    /// Clients with other numbers have other addresses and services.
    number: u32,
    /// What it registers, at an address that does not exist.
    instance: SocketAddrV4,
    hosts: Vec<BenchHost>,
    at: usize,
    login: Option<String>,
    session: Option<ConnectResponse>,
    lease: Option<i64>,
    /// How long the last server asked the client to wait.
    advised: Duration,
}

impl BenchClient {
    async fn live(mut self, mut phases: watch::Receiver<Arc<ReconnectPhase>>) {
        let servers = self.hosts.len();
        let patience = self.args.patience.unwrap_or(self.timeout() / servers as u32);
        loop {
            let phase = phases.borrow_and_update().clone();
            let code = match timeout(patience, self.connect()).await {
                Ok(Ok(kept)) => {
                    let took = phase.start.elapsed();
                    phase.tally.lock().success(took, took);
                    phase.here.send_modify(|here| *here += 1);
                    tokio::select! {
                        biased;
                        // It returns to the same server.
                        _ = phases.changed() => continue,
                        () = kept => phase.here.send_modify(|here| *here -= 1),
                    }
                    CONNECTION_LOST.to_owned()
                }
                Ok(Err(code)) => code,
                Err(_) => "client_timeout".to_owned(),
            };
            phase.tally.lock().failure(&code);
            self.at = (self.at + 1) % servers;
            let part: f64 = rand::rng().random();
            let advised = std::mem::take(&mut self.advised).mul_f64(1.0 + part / 2.0);
            sleep(PAUSE_MAX.mul_f64(part).max(advised)).await;
        }
    }

    /// Connects to the present server and does what clients of the protocol begin with. Error: the code of the refusal.
    async fn connect(&mut self) -> Result<ConnectionLoss, String> {
        let service = format!("bench-{}", self.number % SERVICES);
        let (host, port) = (self.instance.ip().to_string(), self.instance.port());
        match self.args.protocol {
            Protocol::Zookeeper => self.open_session().await,
            Protocol::Curator => {
                self.session = None;
                self.open_session().await
            }
            Protocol::Http => {
                let target = format!("/v1/services/{service}/live");
                self.register(Method::POST, &target, json!({"host": host, "port": port})).await
            }
            Protocol::Eureka => {
                let instance = json!({
                    "instanceId": self.instance, "app": service, "hostName": host, "ipAddr": host,
                    "port": {"$": port, "@enabled": "true"}, "dataCenterInfo": {"name": "MyOwn"},
                });
                let target = format!("/eureka/apps/{service}");
                self.register(Method::POST, &target, json!({"instance": instance})).await
            }
            Protocol::Consul => {
                let instance = json!({
                    "ID": self.instance, "Name": service, "Address": host, "Port": port,
                    "Check": {"TTL": "60s", "DeregisterCriticalServiceAfter": "1m"},
                });
                self.register(Method::PUT, "/v1/agent/service/register", instance).await
            }
            Protocol::Xds => self.follow(service).await,
            Protocol::Etcd => self.take_lease().await,
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.args.timeout_ms.into())
    }

    async fn dial(&self, protocols: &[&str]) -> io::Result<Box<dyn Duplex>> {
        let host = &self.hosts[self.at];
        let socket = match host.to_string().parse::<SocketAddrV4>() {
            Ok(server) if server.ip().is_loopback() => {
                let socket = TcpSocket::new_v4()?;
                let from = [127, 0, 1, 1 + (self.number % ADDRESSES) as u8];
                socket.bind((from, 0).into())?;
                socket.connect(server.into()).await?
            }
            _ => TcpStream::connect(host.to_string()).await?,
        };
        connection::secure(host, socket, protocols).await
    }

    /// Opens a session of ZooKeeper or continues it, and logs in.
    async fn open_session(&mut self) -> Result<ConnectionLoss, String> {
        let hello = match &self.session {
            Some(session) => session.again(0),
            None => ConnectRequest::new(self.args.timeout_ms as i32),
        };
        let socket = self.dial(&[]).await.map_err(lost)?;
        let mut connection = Connection::open(socket, &hello).await.map_err(lost)?;
        if connection.session.is_expired() {
            self.session = None;
            return Err(EXPIRED.to_owned());
        }
        self.session = Some(connection.session.clone());
        if let Some(login) = &self.login {
            let auth = Some(Data::new(login.as_bytes()));
            let login = Auth { kind: 0, scheme: "digest".to_owned(), auth };
            let (_, answer) = connection.ask(&jute::Request::Auth(login)).await.map_err(lost)?;
            answer.map_err(|code| format!("zk{code}"))?;
        }
        if self.args.protocol == Protocol::Curator {
            self.announce(&mut connection).await?;
        }
        let pause = self.timeout() / 3;
        Ok(Box::pin(async move {
            loop {
                tokio::select! {
                    message = connection.next() => if message.is_err() { return },
                    () = sleep(pause) => {
                        connection.push(&jute::Request::Ping);
                    }
                }
            }
        }))
    }

    /// Registers as Apache Curator does: it deletes the znode of the former session.
    async fn announce(&self, connection: &mut Connection) -> Result<(), String> {
        let service = format!("/services/bench-{}", self.number % SERVICES);
        let path = format!("{service}/{}", self.instance);
        let (host, port) = (self.instance.ip(), self.instance.port());
        let data = json!({"id": self.instance, "address": host, "port": port}).to_string();
        loop {
            let register = WriteOp::Create(Create::open(&path, data.as_bytes(), EPHEMERAL));
            let register = jute::Request::Write(register);
            let (_, answer) = connection.ask(&register).await.map_err(lost)?;
            let missing = match answer {
                Ok(_) => return Ok(()),
                Err(code) if code == Code::NodeExists.number() => vec![WriteOp::delete(&path)],
                Err(code) if code == Code::NoNode.number() => {
                    let above = ["/services", &service];
                    above.map(|path| WriteOp::Create(Create::open(path, b"", 0))).into()
                }
                Err(code) => return Err(format!("zk{code}")),
            };
            for op in missing {
                // Others may have done it meanwhile.
                let _ = connection.ask(&jute::Request::Write(op)).await.map_err(lost)?;
            }
        }
    }

    /// Registers over HTTP. If the answer ends, the client needs no connection.
    async fn register(
        &mut self,
        method: Method,
        target: &str,
        body: Value,
    ) -> Result<ConnectionLoss, String> {
        let request = Request::builder().method(method).uri(target);
        let request = request
            .header(CONTENT_TYPE, "application/json")
            .header("idempotency-key", self.instance.to_string());
        let own = self.hosts[self.at].headers.iter();
        let request = own.fold(request, |request, (name, value)| request.header(name, value));
        let request = request.body(whole(body.to_string())).expect("a path is a URI");
        let socket = self.dial(&[]).await.map_err(lost)?;
        let mut connection = HttpConnection::open(socket, false).await.map_err(lost)?;
        let answer = connection.send(request).await.map_err(lost)?;
        if !answer.status().is_success() {
            let seconds = answer.headers().get(RETRY_AFTER).and_then(|it| it.to_str().ok());
            let seconds: Option<u32> = seconds.and_then(|it| it.parse().ok());
            self.advised = Duration::from_secs(seconds.unwrap_or_default().into());
            let status = answer.status();
            let body = answer.into_body().collect().await.map_err(lost)?.to_bytes();
            return Err(connection::code_in(status, &body));
        }
        if self.args.protocol != Protocol::Http {
            return Ok(Box::pin(pending()));
        }
        Ok(Box::pin(async move {
            let _open = connection;
            read_to_end(answer.into_body()).await;
        }))
    }

    async fn follow(&self, service: String) -> Result<ConnectionLoss, String> {
        let kind = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment";
        let request = Follow { services: vec![service], kind: kind.to_owned() }.encode_to_vec();
        let method =
            "envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources";
        let mut line = self.dial_grpc().await?;
        // The stream ends when the client has no further messages.
        let (_, lists) = line.call(method, request, stream::pending().boxed()).await?;
        Ok(Box::pin(async move {
            let _open = line;
            read_to_end(lists).await;
        }))
    }

    /// Grants an etcd lease unless the client has one, and keeps it alive. Like etcd's Go client, it
    /// sends all keep-alives on one stream.
    async fn take_lease(&mut self) -> Result<ConnectionLoss, String> {
        let mut line = self.dial_grpc().await?;
        let id = match self.lease {
            Some(id) => id,
            None => self.grant_lease(&mut line).await?,
        };
        self.lease = Some(id);

        let request = LeaseId { id }.encode_to_vec();
        let frame = grpc_frame(&request);
        let pause = self.timeout() / 3;
        let keep_alives = stream::repeat(frame).then(move |frame| async move {
            sleep(pause).await;
            Ok(Frame::data(frame))
        });

        let method = "etcdserverpb.Lease/LeaseKeepAlive";
        let (first, mut responses) = line.call(method, request, keep_alives.boxed()).await?;
        if !is_alive(first) {
            self.lease = None;
            return Err(EXPIRED.to_owned());
        }

        // If the lease expires, the client reconnects and then counts the expiry.
        Ok(Box::pin(async move {
            let _open = line;
            while next_message(&mut responses).await.is_some_and(is_alive) {}
        }))
    }

    async fn grant_lease(&self, line: &mut Grpc) -> Result<i64, String> {
        // In roost, sessions have the greater ids.
        let id = rand::rng().random_range(1..1 << 56);
        let request = NewLease { ttl_s: self.timeout().as_secs() as i64, id }.encode_to_vec();
        let response = line.call("etcdserverpb.Lease/LeaseGrant", request, stream::empty().boxed());
        response.await.map(|_| id)
    }

    async fn dial_grpc(&self) -> Result<Grpc, String> {
        let socket = self.dial(&["h2"]).await.map_err(lost)?;
        let connection = HttpConnection::open(socket, true).await.map_err(lost)?;
        Ok(Grpc { host: self.hosts[self.at].to_string(), connection })
    }
}

/// The frames that a client sends.
type Frames = BoxStream<'static, io::Result<Frame<Bytes>>>;

/// A connection for gRPC, closed when this is dropped.
struct Grpc {
    host: String,
    connection: HttpConnection,
}

impl Grpc {
    /// Calls a method. Returns the first message of the answer, and the rest.
    async fn call(
        &mut self,
        method: &str,
        message: Vec<u8>,
        rest: Frames,
    ) -> Result<(Bytes, Incoming), String> {
        let frames = stream::once(ready(Ok(Frame::data(grpc_frame(&message))))).chain(rest).boxed();
        let request = Request::post(format!("http://{}/{method}", self.host))
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .body(StreamBody::new(frames).boxed_unsync())
            .expect("a host and a method are a URL");
        let mut answer = self.connection.send(request).await.map_err(lost)?.into_body();
        let first = next_message(&mut answer).await.ok_or("refused")?;
        Ok((first, answer))
    }
}

fn grpc_frame(message: &[u8]) -> Bytes {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat().into()
}

/// Returns the start of the next message, or `None` at the end of the call. Servers begin each
/// message in a new frame, unless several are ready at the same time.
async fn next_message(response: &mut Incoming) -> Option<Bytes> {
    let mut frame = response.frame().await?.ok()?.into_data().ok()?;
    let header = frame.get(1..GRPC_HEAD_BYTES)?;
    let length = u32::from_be_bytes(header.try_into().ok()?) as usize;
    frame.truncate(GRPC_HEAD_BYTES + length);
    Some(frame.slice(GRPC_HEAD_BYTES..))
}

fn is_alive(keep_alive_response: Bytes) -> bool {
    Lease::decode(keep_alive_response).is_ok_and(|lease| lease.ttl_s > 0)
}

async fn read_to_end(mut answer: Incoming) {
    while let Some(Ok(_)) = answer.frame().await {}
}

fn lost(_: impl Error) -> String {
    CONNECTION_LOST.to_owned()
}

/// `envoy.service.discovery.v3.DiscoveryRequest`
#[derive(Clone, PartialEq, Message)]
struct Follow {
    #[prost(string, repeated, tag = "3")]
    services: Vec<String>,
    #[prost(string, tag = "4")]
    kind: String,
}

/// `etcdserverpb.LeaseGrantRequest`
#[derive(Clone, PartialEq, Message)]
struct NewLease {
    #[prost(int64, tag = "1")]
    ttl_s: i64,
    #[prost(int64, tag = "2")]
    id: i64,
}

/// `etcdserverpb.LeaseKeepAliveRequest`
#[derive(Clone, PartialEq, Message)]
struct LeaseId {
    #[prost(int64, tag = "1")]
    id: i64,
}

/// `etcdserverpb.LeaseKeepAliveResponse`
#[derive(Clone, PartialEq, Message)]
struct Lease {
    #[prost(int64, tag = "3")]
    ttl_s: i64,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use axum::extract::State;
    use axum::http::{HeaderMap, StatusCode};

    use super::*;

    /// How often each instance has registered.
    type Registered = Arc<Mutex<(u32, BTreeMap<String, u32>)>>;

    /// Refuses every third request.
    async fn registry(registered: State<Registered>, headers: HeaderMap) -> StatusCode {
        let mut registered = registered.lock();
        registered.0 += 1;
        if registered.0.is_multiple_of(3) {
            return StatusCode::SERVICE_UNAVAILABLE;
        }
        let instance = headers["idempotency-key"].to_str().unwrap().to_owned();
        *registered.1.entry(instance).or_default() += 1;
        StatusCode::OK
    }

    #[tokio::test]
    async fn every_client_registers_and_returns_however_often_it_is_refused() {
        let registered = Registered::default();
        let router = axum::Router::new().fallback(registry).with_state(registered.clone());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let hosts = [BenchHost::new(&listener.local_addr().unwrap().to_string(), None, None)];
        let server = tokio::spawn(async move { axum::serve(listener, router).await });

        let args = ReconnectArgs {
            protocol: Protocol::Consul,
            clients: 10,
            timeout_ms: 10_000,
            patience: None,
            limit: Duration::from_secs(60),
            step: false,
        };
        let reports = Mutex::new(Vec::new());
        let tell = |report| {
            reports.lock().push(report);
            Ok(())
        };
        run(&args, &hosts, None, tell).await.unwrap();
        server.abort();
        let registered = registered.lock();
        assert_eq!(registered.1.values().copied().collect::<Vec<_>>(), [2; 10]);
        for report in reports.into_inner() {
            assert_eq!(report.ops, 10, "{}", report.load);
            assert!(report.errors["http_503"] >= 3, "{:?}", report.errors);
        }
    }
}
