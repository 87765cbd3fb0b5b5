//! The readers. Each protocol's client is reduced to the stream of bytes that it receives.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use futures::stream::{self, LocalBoxStream};
use memchr::memmem;
use reqwest::{Body, RequestBuilder, Response};
use roost::client::ReadOptions;
use roost::jute::{self, ConnectRequest, PathWatch, ReadOp, Request};
use roost::zk_client::{Connection, Message};
use roost_jepsen::client::{NacosClient, SessionInstances, TargetClient, Update};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{interval, timeout};

use super::fixture::{Fixture, MARKER_BYTES, NACOS_CONFIG, PROVIDERS, latest_version, send};
use crate::harness::WAIT_TIMEOUT;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SESSION_TIMEOUT_MS: i32 = 600_000;
const NACOS_GRPC_PORT_OFFSET: u16 = 1_000;
/// An A query for `web.service.consul`.
const DNS_QUERY: &[u8] = b"\0\x07\0\0\0\x01\0\0\0\0\0\0\x03web\x07service\x06consul\0\0\x01\0\x01";
const XDS_ENDPOINTS: &str = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment";

/// A way to read.
#[derive(Clone, Copy, Debug)]
pub(super) enum Method {
    /// Repeats a GET request, given as the listener and the path.
    Get(&'static str, &'static str),
    /// Repeats a request to the HTTP API, and appends `since` to its query.
    Since(&'static str),
    /// Follows an event stream of the HTTP API.
    Events(&'static str),
    /// Follows `POST /v1/watch`, as roost's libraries do.
    WatchServices,
    /// Reads all pages of `GET /v1/children`.
    Children { values: bool },
    /// Lists the children repeatedly, or whenever its watch has fired.
    ZooKeeperChildren { watch: bool },
    /// Reads the keys in a directory.
    EtcdRange(&'static str),
    /// Watches the keys in a directory.
    EtcdWatch(&'static str),
    /// Repeats a request to the Consul API, and appends `index` to its query.
    ConsulBlocking(&'static str),
    /// Receives the service's lists over gRPC.
    NacosSubscription,
    /// Reads the configuration whenever a long poll has returned.
    NacosListener,
    /// Resolves the service over TCP.
    Dns,
    /// Polls the service's endpoints over REST.
    XdsPoll,
    /// Receives the service's endpoints over gRPC.
    XdsStream { is_incremental: bool },
}

type Received<'a> = LocalBoxStream<'a, Bytes>;

/// A client that keeps track of the latest version that it has received.
pub(super) struct Reader<'a> {
    description: String,
    received: Received<'a>,
    /// The last bytes that were received, which may be the start of a marker.
    tail: Vec<u8>,
    version: Option<usize>,
}

impl<'a> Reader<'a> {
    pub(super) async fn open(fixture: &'a Fixture, method: Method) -> Reader<'a> {
        let received = timeout(WAIT_TIMEOUT, connect(fixture, method)).await;
        let received = received.unwrap_or_else(|_| panic!("{method:?} does not start"));
        Reader::new(fixture, method, received)
    }

    fn new(fixture: &Fixture, method: Method, received: Received<'a>) -> Reader<'a> {
        let description = format!("{method:?} with {:?}", fixture.size);
        Reader { description, received, tail: Vec::new(), version: None }
    }

    /// Reads until it has received the version `target`, or a later one.
    pub(super) async fn reach(&mut self, target: usize) {
        let Reader { description, received, tail, version } = self;
        let reading = async {
            while *version < Some(target) {
                let Some(bytes) = received.next().await else { panic!("{description} has ended") };
                tail.extend_from_slice(&bytes);
                *version = latest_version(tail).max(*version);
                tail.drain(..tail.len().saturating_sub(MARKER_BYTES));
            }
        };

        let result = timeout(WAIT_TIMEOUT, reading).await;
        assert!(result.is_ok(), "{description} is stuck at {version:?}, before version {target}");
    }
}

async fn connect(fixture: &Fixture, method: Method) -> Received<'_> {
    match method {
        Method::Get(listener, path) => poll(async move || fetch(fixture.get(listener, path)).await),
        Method::Since(path) => resume(fixture, ("http", path), "roost-zxid", "since"),
        Method::Events(path) => chunks(send(fixture.get("http", path)).await),
        Method::WatchServices => {
            let body = json!({ "services": [{ "name": "web" }] });
            chunks(send(fixture.post("http", "/v1/watch").json(&body)).await)
        }
        Method::Children { values } => poll(async move || {
            let list = fixture.client.children(PROVIDERS, values, false, ReadOptions::Linearizable);
            join_names(list.await.unwrap().children.into_iter().map(|child| child.name))
        }),
        Method::ZooKeeperChildren { watch } => zookeeper_children(fixture, watch).await,
        Method::EtcdRange(directory) => poll(async move || {
            let request = grpc_request(fixture.url("etcd", "/etcdserverpb.KV/Range"));
            fetch(request.body(grpc_frame(&etcd_range(directory)))).await
        }),
        Method::EtcdWatch(directory) => EtcdWatches::open(fixture, directory).await.1.received,
        Method::ConsulBlocking(path) => {
            resume(fixture, ("consul", path), "x-consul-index", "index")
        }
        Method::NacosSubscription => nacos_subscription(fixture),
        Method::NacosListener => nacos_listener(fixture),
        Method::Dns => poll(async move || resolve(fixture).await),
        Method::XdsPoll => poll(async move || {
            let body = json!({ "resource_names": ["web"] });
            fetch(fixture.post("xds", "/v3/discovery:endpoints").json(&body)).await
        }),
        Method::XdsStream { is_incremental } => xds_stream(fixture, is_incremental).await,
    }
}

/// Calls `read` whenever the reader needs more.
fn poll<'a>(read: impl AsyncFnMut() -> Bytes + 'a) -> Received<'a> {
    let responses = stream::unfold((read, interval(POLL_INTERVAL)), |mut state| async move {
        let (read, timer) = &mut state;
        timer.tick().await;
        timer.reset();
        let bytes = read().await;
        Some((bytes, state))
    });
    responses.boxed_local()
}

/// Polls `path`, and passes each response's `header` to the next request as `parameter`.
fn resume<'a>(
    fixture: &'a Fixture,
    (listener, path): (&'static str, &'static str),
    header: &'static str,
    parameter: &'static str,
) -> Received<'a> {
    let mut position = String::new();
    poll(async move || {
        let response = send(fixture.get(listener, &format!("{path}{position}"))).await;
        position = format!("{parameter}={}", response.headers()[header].to_str().unwrap());
        response.bytes().await.unwrap()
    })
}

async fn fetch(request: RequestBuilder) -> Bytes {
    send(request).await.bytes().await.unwrap()
}

fn chunks(response: Response) -> Received<'static> {
    response.bytes_stream().map(Result::unwrap).boxed_local()
}

fn join_names(names: impl IntoIterator<Item = String>) -> Bytes {
    Vec::from_iter(names).join(" ").into()
}

async fn zookeeper_children(fixture: &Fixture, watch: bool) -> Received<'static> {
    let hello = ConnectRequest::new(SESSION_TIMEOUT_MS);
    let address = ("127.0.0.1", fixture.port("zk"));
    let mut connection = Connection::connect(address, &hello).await.unwrap();

    let list = Request::Read(ReadOp::GetChildren(PathWatch { path: PROVIDERS.to_owned(), watch }));
    let mut has_watch = false;
    poll(async move || {
        if std::mem::replace(&mut has_watch, watch) {
            assert!(matches!(connection.next().await.unwrap(), Message::Event { .. }));
        }
        match connection.ask(&list).await.unwrap() {
            (_, Ok(jute::Response::Names(names))) => join_names(names),
            other => panic!("a list was expected: {other:?}"),
        }
    })
}

fn nacos_subscription(fixture: &Fixture) -> Received<'static> {
    let address = format!("127.0.0.1:{}", fixture.port("nacos") + NACOS_GRPC_PORT_OFFSET);
    let client = NacosClient::new(1, &address, WAIT_TIMEOUT, SessionInstances::default());

    let lists = stream::unfold(client.watch(PROVIDERS, None), |mut subscription| async move {
        match subscription.next().await.unwrap() {
            Update::Snapshot(list) => Some((join_names(list.children.into_keys()), subscription)),
            other => panic!("a list was expected: {other:?}"),
        }
    });
    lists.boxed_local()
}

fn nacos_listener(fixture: &Fixture) -> Received<'_> {
    let mut md5 = String::new();
    poll(async move || {
        let form = format!("Listening-Configs=app%02G%02{md5}%01");
        let listen = fixture.nacos_form("/nacos/v1/cs/configs/listener", form);
        let changed = fetch(listen.header("long-pulling-timeout", "60000")).await;
        assert!(!changed.is_empty(), "the long poll has missed a change");

        let response = send(fixture.get("nacos", NACOS_CONFIG)).await;
        md5 = response.headers()["content-md5"].to_str().unwrap().to_owned();
        response.bytes().await.unwrap()
    })
}

/// Returns the addresses in a DNS answer, as text. A large service yields a random subset.
async fn resolve(fixture: &Fixture) -> Bytes {
    let mut socket = TcpStream::connect(("127.0.0.1", fixture.port("dns"))).await.unwrap();
    socket.write_all(&[&[0, DNS_QUERY.len() as u8][..], DNS_QUERY].concat()).await.unwrap();
    let mut answer = vec![0; usize::from(socket.read_u16().await.unwrap())];
    socket.read_exact(&mut answer).await.unwrap();

    // An A record ends with the length 4 and the address.
    let records = memmem::find_iter(&answer, b"\0\x04\x7f");
    let addresses = records.filter_map(|start| answer[start + 2..].first_chunk::<4>());
    join_names(addresses.map(|octets| Ipv4Addr::from(*octets).to_string()))
}

async fn xds_stream(fixture: &Fixture, is_incremental: bool) -> Received<'static> {
    let (method, type_tag) = if is_incremental { ("Delta", 2) } else { ("Stream", 4) };
    let path = format!("/envoy.service.endpoint.v3.EndpointDiscoveryService/{method}Endpoints");
    let request = [field(3, "web"), field(type_tag, XDS_ENDPOINTS)].concat();
    grpc_stream(fixture.url("xds", &path), &request).await.1
}

/// The sending half of an etcd watch stream.
pub(super) struct EtcdWatches(UnboundedSender<Vec<u8>>);

impl EtcdWatches {
    /// Opens a stream that watches `directory`, and waits until the node has confirmed that.
    pub(super) async fn open(
        fixture: &Fixture,
        directory: &'static str,
    ) -> (EtcdWatches, Reader<'static>) {
        let url = fixture.url("etcd", "/etcdserverpb.Watch/Watch");
        let (requests, mut received) = grpc_stream(url, &field(1, etcd_range(directory))).await;
        timeout(WAIT_TIMEOUT, received.next()).await.unwrap().expect("the watch is created");
        (EtcdWatches(requests), Reader::new(fixture, Method::EtcdWatch(directory), received))
    }

    pub(super) fn add(&self, directory: &str) {
        self.0.unbounded_send(grpc_frame(&field(1, etcd_range(directory)))).unwrap();
    }
}

/// Encodes the `key` and `range_end` of a range request or a watch.
fn etcd_range(directory: &str) -> Vec<u8> {
    [field(1, format!("{directory}/")), field(2, format!("{directory}0"))].concat()
}

/// Encodes a protobuf field that holds a string or a message.
fn field(tag: u32, value: impl Into<Vec<u8>>) -> Vec<u8> {
    let value: Vec<u8> = value.into();
    let mut encoded = Vec::new();
    prost::encoding::bytes::encode(tag, &value, &mut encoded);
    encoded
}

fn grpc_frame(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

/// Builds a gRPC request with a connection of its own.
fn grpc_request(url: String) -> RequestBuilder {
    let http = reqwest::Client::builder().no_proxy().http2_prior_knowledge().build().unwrap();
    http.post(url).header("content-type", "application/grpc")
}

/// Starts a call with the message `first`. It stays open even if the returned sender is dropped.
async fn grpc_stream(url: String, first: &[u8]) -> (UnboundedSender<Vec<u8>>, Received<'static>) {
    let (sender, frames) = unbounded();
    sender.unbounded_send(grpc_frame(first)).unwrap();

    let body = Body::wrap_stream(frames.chain(stream::pending()).map(Ok::<_, Infallible>));
    (sender, chunks(send(grpc_request(url).body(body)).await))
}
