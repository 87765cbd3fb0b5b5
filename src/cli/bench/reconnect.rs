//! The reconnect storm benchmark. Many clients connect simultaneously, each on its own connection.
//! They then all lose their connections at the same moment and reconnect.
//!
//! The clients behave like their protocol's libraries. If a server rejects a client or does not
//! respond in time, the client tries the next server after up to a second, or after as long as the
//! server asked. Like the Java client, ZooKeeper clients wait another second whenever they have
//! tried all servers. ZooKeeper and etcd clients resume their sessions, except Curator clients,
//! which are treated as restarted. All clients resume their TLS sessions.

use std::future::pending;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use http_body_util::BodyExt;
use hyper::body::{Bytes, Frame, Incoming};
use hyper::header::{CONTENT_TYPE, RETRY_AFTER};
use hyper::{Method, Request};
use parking_lot::Mutex;
use prost::Message;
use rand::Rng;
use serde_json::{Value, json};
use tokio::io::{BufReader, stdin};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use roost_client::zk_client::Connection;
use roost_core::jute::{self, Auth, ConnectRequest, ConnectResponse, Create, WriteOp};
use roost_core::types::{Code, Data};
use roost_net::probe::{HttpConnection, full_body};
use roost_net::threads::spawn;
use roost_net::tls::Duplex;

use super::args::{Protocol, ReconnectArgs};
use super::connection::{self, BenchHost, CONNECTION_LOST, connection_lost, within};
use super::etcd_messages::{LeaseGrantRequest, LeaseRequest, LeaseResponse};
use super::grpc::{Grpc, grpc_frame};
use super::report::{Report, Tally, cpu_time};
use crate::cli::output::CliError;

/// How long the clients stay connected before their connections are dropped.
const STEADY_TIME: Duration = Duration::from_secs(2);
/// The longest that a client waits before trying the next server, unless the server asked for more.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How long ZooKeeper's Java client waits when it comes back to the server that it last used.
pub(super) const ZOOKEEPER_SPIN_DELAY: Duration = Duration::from_secs(1);
const SERVICES: u32 = 100;
/// The number of source addresses to spread the clients over when the servers are local, because
/// servers limit each address.
const ADDRESSES: u32 = 16;
/// The ZooKeeper create mode of an ephemeral znode.
pub(super) const EPHEMERAL: i32 = 1;
/// How long etcd's Go client waits for a server to accept a connection. This is gRPC's minimum
/// connect timeout, which does not depend on the timeouts of calls.
pub(super) const ETCD_CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// How many clients start a connection attempt before the others get to run.
const ATTEMPTS_AT_ONCE: usize = 256;

pub(super) const EXPIRED: &str = "expired";

/// A future that completes when a client loses its connection.
type ConnectionLoss = BoxFuture<'static, ()>;

/// One phase of the benchmark, which lasts until all clients are connected.
struct ReconnectPhase {
    start: Instant,

    /// The number of clients that are currently connected.
    connected: watch::Sender<u32>,
    tally: Mutex<Tally>,
    attempts: Semaphore,
}

impl ReconnectPhase {
    fn new() -> Arc<ReconnectPhase> {
        Arc::new(ReconnectPhase {
            start: Instant::now(),
            connected: watch::Sender::new(0),
            tally: Mutex::default(),
            attempts: Semaphore::new(ATTEMPTS_AT_ONCE),
        })
    }

    /// Waits until this process has CPU time for another connection attempt. It never waits for a
    /// server.
    ///
    /// Real clients have their own CPUs. Here, thousands of attempts would delay the heartbeats and
    /// handshakes of the other clients, and the servers would be blamed for the timeouts.
    async fn wait_for_cpu(&self) {
        let _permit = self.attempts.acquire().await;
        tokio::task::yield_now().await;
    }
}

/// Connects all clients, drops their connections, and waits for them to reconnect. Passes a report
/// for each phase to `on_report`. `login` has the form `NAME:PASSWORD`.
pub(super) async fn run(
    args: &ReconnectArgs,
    hosts: &[BenchHost],
    login: Option<String>,
    on_report: impl Fn(Report) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let args = Arc::new(args.clone());
    let phases = watch::Sender::new(ReconnectPhase::new());
    for number in 0..args.clients {
        let mut rng = rand::rng();
        // Use the range reserved for benchmarks (RFC 2544), where no real host responds.
        let host = Ipv4Addr::new(198, rng.random_range(18..20), rng.random(), rng.random());
        let client = BenchClient {
            args: args.clone(),
            number,
            instance: SocketAddrV4::new(host, rng.random_range(1..=u16::MAX)),
            hosts: BenchHost::clone_for_new_client(hosts),
            host_index: number as usize % hosts.len(),
            login: login.clone(),
            session: None,
            lease: None,
            retry_after: Duration::ZERO,
        };
        spawn(client.run(phases.subscribe()));
    }

    on_report(measure("connect", &args, &phases).await)?;

    if args.step {
        if !super::wait_for_step(&mut BufReader::new(stdin())).await? {
            return Ok(());
        }
    } else {
        sleep(STEADY_TIME).await;
    }

    // Starting a new phase makes every client drop its connection.
    phases.send_replace(ReconnectPhase::new());
    on_report(measure("return", &args, &phases).await)
}

/// Waits until all clients are connected or the time limit is reached.
async fn measure(
    load: &'static str,
    args: &ReconnectArgs,
    phases: &watch::Sender<Arc<ReconnectPhase>>,
) -> Report {
    let (phase, cpu_before) = (phases.borrow().clone(), cpu_time());
    let mut progress = phase.connected.subscribe();
    // Ignore a timeout: the report shows how many clients connected.
    let _ = timeout(args.limit, progress.wait_for(|count| *count >= args.clients)).await;

    let cpu = cpu_time().saturating_sub(cpu_before);
    let connected = u64::from(*progress.borrow());
    let mut report = Report::new(load, connected, phase.start.elapsed(), cpu);
    report.add("connected", &phase.tally.lock());
    report
}

struct BenchClient {
    args: Arc<ReconnectArgs>,
    /// Determines the client's source address and service.
    number: u32,
    /// The nonexistent address that the client registers.
    instance: SocketAddrV4,
    hosts: Vec<BenchHost>,

    /// The index in `hosts` of the server that the client is using.
    host_index: usize,
    login: Option<String>,
    session: Option<ConnectResponse>,
    lease: Option<i64>,
    /// The delay that the last server asked for in `Retry-After`.
    retry_after: Duration,
}

impl BenchClient {
    /// Connects, and reconnects after every failure or new phase, forever.
    async fn run(mut self, mut phases: watch::Receiver<Arc<ReconnectPhase>>) {
        let servers = self.hosts.len();
        let is_zookeeper = matches!(self.args.protocol, Protocol::Zookeeper | Protocol::Curator);
        let mut last_used_index = self.host_index;

        loop {
            let phase = phases.borrow_and_update().clone();
            phase.wait_for_cpu().await;
            let code = match self.connect().await {
                Ok(connection_loss) => {
                    last_used_index = self.host_index;
                    let elapsed = phase.start.elapsed();
                    phase.tally.lock().record_success(elapsed, elapsed);
                    phase.connected.send_modify(|count| *count += 1);
                    tokio::select! {
                        biased;
                        // A new phase has started. Reconnect to the same server.
                        _ = phases.changed() => continue,
                        () = connection_loss => phase.connected.send_modify(|count| *count -= 1),
                    }
                    CONNECTION_LOST.to_owned()
                }
                Err(code) => code,
            };

            // Try the next server after a jittered delay.
            phase.tally.lock().record_failure(&code);
            self.host_index = (self.host_index + 1) % servers;
            if is_zookeeper && self.host_index == last_used_index {
                sleep(ZOOKEEPER_SPIN_DELAY).await;
            }
            let jitter: f64 = rand::rng().random();
            let retry_after = std::mem::take(&mut self.retry_after).mul_f64(1.0 + jitter / 2.0);
            sleep(BACKOFF_MAX.mul_f64(jitter).max(retry_after)).await;
        }
    }

    /// Connects to the current server and performs the protocol's initial requests. Fails with an
    /// error code, also if the server takes too long.
    async fn connect(&mut self) -> Result<ConnectionLoss, String> {
        let patience = self.args.patience.unwrap_or(self.timeout() / self.hosts.len() as u32);
        if self.args.protocol != Protocol::Etcd || self.args.patience.is_some() {
            return within(patience, self.connect_without_timeout()).await;
        }

        // etcd's Go client sends no call until the server has accepted the connection.
        let dialing = async {
            let grpc = self.dial_grpc().await?;
            grpc.wait_until_ready().await;
            Ok(grpc)
        };
        let grpc = within(ETCD_CONNECT_TIMEOUT, dialing).await?;
        within(patience, self.take_lease(grpc)).await
    }

    async fn connect_without_timeout(&mut self) -> Result<ConnectionLoss, String> {
        let service = format!("bench-{}", self.number % SERVICES);
        let host = self.instance.ip().to_string();
        let port = self.instance.port();
        match self.args.protocol {
            Protocol::Zookeeper => self.open_session().await,
            Protocol::Curator => {
                // Act like a restarted application, which does not resume its session.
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
            Protocol::Xds => self.subscribe_xds(service).await,
            Protocol::Etcd => {
                let grpc = self.dial_grpc().await?;
                self.take_lease(grpc).await
            }
        }
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.args.timeout_ms.into())
    }

    async fn dial(&self, protocols: &[&str]) -> io::Result<Box<dyn Duplex>> {
        connection::dial(&self.hosts[self.host_index], self.number % ADDRESSES, protocols).await
    }

    /// Opens or resumes a ZooKeeper session, and authenticates.
    async fn open_session(&mut self) -> Result<ConnectionLoss, String> {
        let hello = match &self.session {
            Some(session) => session.resume_request(0),
            None => ConnectRequest::new(self.args.timeout_ms as i32),
        };
        let socket = self.dial(&[]).await.map_err(connection_lost)?;
        let mut connection = Connection::open(socket, &hello).await.map_err(connection_lost)?;
        if connection.session.is_expired() {
            self.session = None;
            return Err(EXPIRED.to_owned());
        }
        self.session = Some(connection.session.clone());

        if let Some(login) = &self.login {
            let auth = Some(Data::new(login.as_bytes()));
            let login = Auth { kind: 0, scheme: "digest".to_owned(), auth };
            let (_, response) =
                connection.ask(&jute::Request::Auth(login)).await.map_err(connection_lost)?;
            response.map_err(|code| format!("zk{code}"))?;
        }
        if self.args.protocol == Protocol::Curator {
            self.register_with_curator(&mut connection).await?;
        }

        let ping_interval = self.timeout() / 3;
        Ok(Box::pin(async move {
            loop {
                tokio::select! {
                    message = connection.next() => if message.is_err() { return },
                    () = sleep(ping_interval) => {
                        connection.push(&jute::Request::Ping);
                    }
                }
            }
        }))
    }

    /// Registers like Apache Curator, which deletes the znode of its previous session.
    async fn register_with_curator(&self, connection: &mut Connection) -> Result<(), String> {
        let service = format!("/services/bench-{}", self.number % SERVICES);
        let path = format!("{service}/{}", self.instance);
        let host = self.instance.ip();
        let port = self.instance.port();
        let data = json!({"id": self.instance, "address": host, "port": port}).to_string();

        loop {
            let register = WriteOp::Create(Create::open(&path, data.as_bytes(), EPHEMERAL));
            let register = jute::Request::Write(register);
            let (_, response) = connection.ask(&register).await.map_err(connection_lost)?;
            let repairs = match response {
                Ok(_) => return Ok(()),
                Err(code) if code == Code::NodeExists.number() => vec![WriteOp::delete(&path)],
                Err(code) if code == Code::NoNode.number() => {
                    let parents = ["/services", &service];
                    parents.map(|path| WriteOp::Create(Create::open(path, b"", 0))).into()
                }
                Err(code) => return Err(format!("zk{code}")),
            };

            for op in repairs {
                // Ignore the result: another client may have done the same already.
                let _ = connection.ask(&jute::Request::Write(op)).await.map_err(connection_lost)?;
            }
        }
    }

    /// Registers over HTTP. Only roost's own protocol keeps the connection open afterwards.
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
        let headers = self.hosts[self.host_index].headers.iter();
        let request = headers.fold(request, |request, (name, value)| request.header(name, value));
        let request = request.body(full_body(body.to_string())).expect("a path is a URI");

        let socket = self.dial(&[]).await.map_err(connection_lost)?;
        let mut connection = HttpConnection::open(socket, false).await.map_err(connection_lost)?;
        let response = connection.send(request).await.map_err(connection_lost)?;
        if !response.status().is_success() {
            let seconds = response.headers().get(RETRY_AFTER).and_then(|text| text.to_str().ok());
            let seconds: Option<u32> = seconds.and_then(|text| text.parse().ok());
            self.retry_after = Duration::from_secs(seconds.unwrap_or_default().into());
            let status = response.status();
            let body = response.into_body().collect().await.map_err(connection_lost)?.to_bytes();
            return Err(connection::error_code(status, &body));
        }

        if self.args.protocol != Protocol::Http {
            return Ok(Box::pin(pending()));
        }
        Ok(Box::pin(async move {
            // Keep the connection open for as long as the response is being read.
            let _open = connection;
            read_to_end(response.into_body()).await;
        }))
    }

    async fn subscribe_xds(&self, service: String) -> Result<ConnectionLoss, String> {
        let kind = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment";
        let request =
            DiscoveryRequest { services: vec![service], kind: kind.to_owned() }.encode_to_vec();
        let method =
            "envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources";
        let mut grpc = self.dial_grpc().await?;
        // Keep the request stream open, because the call ends when it closes.
        let (_, mut responses) = grpc.call(method, request, stream::pending().boxed()).await?;
        Ok(Box::pin(async move {
            let _open = grpc;
            while responses.next().await.is_some() {}
        }))
    }

    /// Grants an etcd lease unless the client has one, and keeps it alive. Like etcd's Go client,
    /// it sends all keep-alives on one stream.
    async fn take_lease(&mut self, mut grpc: Grpc) -> Result<ConnectionLoss, String> {
        let id = match self.lease {
            Some(id) => id,
            None => self.grant_lease(&mut grpc).await?,
        };
        self.lease = Some(id);

        let request = LeaseRequest { id }.encode_to_vec();
        let frame = grpc_frame(&request);
        let keep_alive_interval = self.timeout() / 3;
        let keep_alives = stream::repeat(frame).then(move |frame| async move {
            sleep(keep_alive_interval).await;
            Ok(Frame::data(frame))
        });

        let method = "etcdserverpb.Lease/LeaseKeepAlive";
        let (first, mut responses) = grpc.call(method, request, keep_alives.boxed()).await?;
        if !is_alive(first) {
            self.lease = None;
            return Err(EXPIRED.to_owned());
        }

        // If the lease expires, the client reconnects, and counts the expiry then.
        Ok(Box::pin(async move {
            let _open = grpc;
            while responses.next().await.is_some_and(is_alive) {}
        }))
    }

    async fn grant_lease(&self, grpc: &mut Grpc) -> Result<i64, String> {
        // Stay below 2^56, because roost uses the higher ids for sessions.
        let id = rand::rng().random_range(1..1 << 56);
        let request =
            LeaseGrantRequest { ttl_s: self.timeout().as_secs() as i64, id }.encode_to_vec();
        let response = grpc.call("etcdserverpb.Lease/LeaseGrant", request, stream::empty().boxed());
        response.await.map(|_| id)
    }

    async fn dial_grpc(&self) -> Result<Grpc, String> {
        let socket = self.dial(&["h2"]).await.map_err(connection_lost)?;
        Grpc::open(self.hosts[self.host_index].to_string(), socket).await
    }
}

fn is_alive(keep_alive_response: Bytes) -> bool {
    LeaseResponse::decode(keep_alive_response).is_ok_and(|lease| lease.ttl_s > 0)
}

async fn read_to_end(mut response: Incoming) {
    while let Some(Ok(_)) = response.frame().await {}
}

/// `envoy.service.discovery.v3.DiscoveryRequest`
#[derive(Clone, PartialEq, Message)]
struct DiscoveryRequest {
    #[prost(string, repeated, tag = "3")]
    services: Vec<String>,
    #[prost(string, tag = "4")]
    kind: String,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use axum::extract::State;
    use axum::http::{HeaderMap, StatusCode};

    use super::*;

    /// The number of requests, and how often each instance has registered.
    type Registered = Arc<Mutex<(u32, BTreeMap<String, u32>)>>;

    /// Rejects every third request.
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
    async fn every_client_registers_and_reconnects_despite_rejections() {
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
        let on_report = |report| {
            reports.lock().push(report);
            Ok(())
        };
        run(&args, &hosts, None, on_report).await.unwrap();
        server.abort();

        let registered = registered.lock();
        assert_eq!(registered.1.values().copied().collect::<Vec<_>>(), [2; 10]);
        for report in reports.into_inner() {
            assert_eq!(report.ops, 10, "{}", report.load);
            assert!(report.errors["http_503"] >= 3, "{:?}", report.errors);
        }
    }
}
