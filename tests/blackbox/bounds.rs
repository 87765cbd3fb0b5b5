//! Tests the limits on what clients can make a node hold. Each test measures the node's memory, and
//! checks that a client at another address still gets responses.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use reqwest::Client;
use roost::client::model::{Mode, MultiOp, Payload};
use roost::jute::{ConnectRequest, PathWatch, ReadOp, Request};
use roost::zk_client::Connection;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use crate::harness::{Cluster, Node, eventually};

/// The node's memory limit, in bytes.
const MEMORY_MAX: u64 = 600 << 20;
/// The number of instances of the large service. With `INSTANCE_BYTES` each, their list is 6 MB.
const INSTANCES: usize = 4_000;
const INSTANCE_BYTES: usize = 1_500;
/// The number of clients that never read. Together, their responses would exceed the memory limit.
const STALLED_CLIENTS: usize = 120;
/// The number of such clients when they all get the same response.
const STALLED_CLIENTS_SHARED: usize = 12;
/// The listeners other than HTTP, with their port indices, which come after the node's own.
const LISTENERS: [(&str, u16); 5] =
    [("eureka", 2), ("consul", 3), ("nacos", 4), ("zk", 5), ("etcd", 6)];
/// The source address of well-behaved clients.
const BYSTANDER_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

fn client() -> Client {
    client_at(BYSTANDER_IP)
}

fn client_at(address: IpAddr) -> Client {
    Client::builder().no_proxy().local_address(address).build().unwrap()
}

struct Fixture {
    cluster: Cluster,
    /// A well-behaved client, which looks up the small service.
    bystander: Client,
}

impl Fixture {
    async fn new(open_files: Option<u64>) -> Fixture {
        let cluster = Cluster::start_with(1..=1, |node, ports| {
            let listen = LISTENERS.iter().map(|(name, port)| {
                format!("[{name}]\nlisten = \"127.0.0.1:{}\"\n", ports.get(*port))
            });
            node.more = listen.collect();
            node.open_files = open_files;
            node.memory = Some(MEMORY_MAX);
        })
        .await;
        Fixture { cluster, bystander: client() }
    }

    fn node(&self) -> &Node {
        &self.cluster.nodes[0]
    }

    fn port(&self, listener: &str) -> SocketAddr {
        let index = LISTENERS.iter().find(|(name, _)| *name == listener).unwrap().1;
        SocketAddr::from(([127, 0, 0, 1], self.cluster.ports.get(index)))
    }

    /// Creates the service `small` with one instance, and `big` with many.
    async fn fill(&self) {
        let client = self.node().client();
        let create = |path: String, data: Value| MultiOp::Create {
            path,
            payload: Payload(Some(data.to_string().into_bytes())),
            mode: Mode::Persistent,
            sequential: false,
            ttl_ms: None,
        };

        let folders = ["", "/small", "/small/providers", "/big", "/big/providers"];
        let folders = folders.map(|path| create(format!("/services{path}"), json!({})));
        client.multi(&folders).await.unwrap();

        let instance = |service: &str, index: usize, padding: String| {
            let host = format!("10.0.{}.{}", index / 250, index % 250 + 1);
            let data = json!({ "host": host, "port": 80, "metadata": { "note": padding } });
            create(format!("/services/{service}/providers/{index}"), data)
        };
        client.multi(&[instance("small", 0, String::new())]).await.unwrap();
        let all: Vec<usize> = (0..INSTANCES).collect();
        for chunk in all.chunks(500) {
            let chunk =
                chunk.iter().map(|index| instance("big", *index, "x".repeat(INSTANCE_BYTES)));
            client.multi(&chunk.collect::<Vec<_>>()).await.unwrap();
        }
    }

    /// Looks up the small service, and checks that the node's peak memory is within the limit.
    async fn look_up(&self) {
        let url = self.node().url("/v1/services/small?consistency=stale");
        let found: Value = self.bystander.get(url).send().await.unwrap().json().await.unwrap();
        assert_eq!(found["providers"].as_array().map(Vec::len), Some(1), "{found}");

        let pid = self.node().process.as_ref().unwrap().pid();
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        let peak: u64 = peak.trim().strip_suffix(" kB").unwrap().parse().unwrap();
        assert!(peak << 10 < MEMORY_MAX, "the node used {peak} kB");
    }

    async fn metric(&self, name: &str) -> f64 {
        let page = self.bystander.get(self.node().url("/metrics")).send().await.unwrap();
        let page = page.text().await.unwrap();
        let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("{name} is not in {page}")).parse().unwrap()
    }
}

/// Sends `request`, reads only the first `prefix_len` bytes of the response, and returns the
/// connection and those bytes.
async fn request_and_stall(
    server: SocketAddr,
    request: &[u8],
    prefix_len: usize,
) -> (TcpStream, Vec<u8>) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4_096).unwrap();
    let mut stream = socket.connect(server).await.unwrap();
    stream.write_all(request).await.unwrap();
    let mut read = vec![0; prefix_len];
    stream.read_exact(&mut read).await.unwrap();
    (stream, read)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: fills the memory for unread responses"]
async fn unread_responses_use_limited_memory_and_identical_ones_share_it() {
    let fixture = Fixture::new(None).await;
    fixture.fill().await;

    let http = SocketAddr::from(([127, 0, 0, 1], fixture.node().http));
    let nacos = "/nacos/v1/ns/instance/list?serviceName=big&clusters=DEFAULT,";
    for (server, path, count) in [
        (http, "/v1/services/big?consistency=stale", STALLED_CLIENTS_SHARED),
        (
            fixture.port("consul"),
            "/v1/health/service/big?filter=Service.Port!=1",
            STALLED_CLIENTS_SHARED,
        ),
        (fixture.port("nacos"), nacos, STALLED_CLIENTS),
    ] {
        let mut stalled = Vec::new();
        let mut rejected = 0;
        for number in 0..count {
            // Nacos echoes the cluster names, so each of these requests gets a different response.
            let path = if path == nacos { format!("{path}{number}") } else { path.to_owned() };
            let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n");
            let (stream, status) = request_and_stall(server, request.as_bytes(), 12).await;
            match &status[..] {
                b"HTTP/1.1 200" => stalled.push(stream),
                b"HTTP/1.1 429" | b"HTTP/1.1 503" => rejected += 1,
                _ => panic!("{path}: {}", status.escape_ascii()),
            }
            if number % 10 == 0 {
                fixture.look_up().await;
            }
        }

        fixture.look_up().await;
        assert!(stalled.len() > 5, "{path}: {}", stalled.len());
        let unread = fixture.metric("roost_unread_bytes").await as usize;
        let response_bytes = INSTANCES * INSTANCE_BYTES;
        let is_distinct = path == nacos;
        // A change in the cluster produces a new response, so a few copies are allowed.
        let is_shared = unread < stalled.len() * response_bytes / 2;
        assert!(unread > response_bytes && is_shared != is_distinct, "{path}: {unread} bytes");
        assert_eq!(rejected > 0, is_distinct, "{path}: {rejected} were refused");

        drop(stalled);
        eventually("all of the memory is free again", async || {
            (fixture.metric("roost_unread_bytes").await == 0.0).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: builds many large responses at once"]
async fn concurrent_large_responses_use_limited_memory() {
    const ADDRESSES: u8 = 4;
    /// The length of a value in base64, which is 750 kB when decoded.
    const VALUE: usize = 1_000_000;
    const VALUES: usize = 20;

    let fixture = Fixture::new(None).await;
    fixture.fill().await;

    let etcd = format!("http://{}/v3/kv", fixture.port("etcd"));
    let call = async |method: &str, body: Value| {
        let request = fixture.bystander.post(format!("{etcd}/{method}")).body(body.to_string());
        request.send().await.unwrap().status()
    };
    for number in 0..VALUES {
        let value = json!({ "key": format!("{number:04}"), "value": "x".repeat(VALUE) });
        assert_eq!(call("put", value).await, 200);
    }

    let all = json!({ "key": "AA==", "range_end": "AA==" });
    // Together, these responses would exceed the memory limit.
    let ranges = futures::future::join_all((0..24).map(|_| call("range", all.clone())));
    let clients: Vec<Client> =
        (10..10 + ADDRESSES).map(|last| client_at(Ipv4Addr::new(127, 0, 0, last).into())).collect();
    let list = async |client: &Client| {
        let url = fixture.node().url("/v1/services/big?consistency=stale");
        let response = client.get(url).send().await.unwrap();
        let status = response.status();
        // Read the body, which frees memory for the other requests.
        response.bytes().await.unwrap();
        status
    };
    let lists = (0..12).map(|number| list(&clients[number % clients.len()]));
    let lists = futures::future::join_all(lists);
    let beside = async {
        for _ in 0..20 {
            fixture.look_up().await;
        }
    };

    let (ranges, lists, ()) = futures::future::join3(ranges, lists, beside).await;
    for statuses in [ranges, lists] {
        assert!(statuses.iter().any(|status| *status == 200), "{statuses:?}");
    }
    fixture.look_up().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: fills the memory for unread responses"]
async fn zookeeper_clients_that_read_nothing_use_limited_memory() {
    const BYTES: usize = 1_000_000;
    let fixture = Fixture::new(None).await;
    fixture.fill().await;
    let client = fixture.node().client();
    client.set("/services/big", vec![b'x'; BYTES], None).await.unwrap();

    let mut hello = Vec::new();
    roost::jute::append_frame(&mut hello, |writer| {
        roost::jute::Jute::write(&ConnectRequest::new(60_000), writer);
    });
    let path_watch = PathWatch { path: "/services/big".to_owned(), watch: false };
    let request = Request::Read(ReadOp::GetData(path_watch));
    for number in 0..5 {
        let header = roost::jute::RequestHeader { xid: number, opcode: request.opcode() };
        roost::jute::append_message(&mut hello, &header, |writer| request.encode(writer));
    }

    let mut stalled = Vec::new();
    for number in 0..2 * STALLED_CLIENTS {
        stalled.push(request_and_stall(fixture.port("zk"), &hello, 4).await);
        if number % 10 == 0 {
            fixture.look_up().await;
        }
    }

    let beside = TcpSocket::new_v4().unwrap();
    beside.bind(SocketAddr::new(BYSTANDER_IP, 0)).unwrap();
    let beside = beside.connect(fixture.port("zk")).await.unwrap();
    let mut beside =
        Connection::open(Box::new(beside), &ConnectRequest::new(60_000)).await.unwrap();
    let (_, result) = beside.ask(&request).await.unwrap();
    assert!(result.is_ok(), "{result:?}");
    fixture.look_up().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_service_name_appears_once_in_the_response() {
    let fixture = Fixture::new(None).await;
    fixture.fill().await;
    let response_len = async |services: &str| {
        let url = fixture.node().url(&format!("/v1/sd/prometheus?service={services}"));
        fixture.bystander.get(url).send().await.unwrap().bytes().await.unwrap().len()
    };

    let once = response_len("big").await;
    let often = response_len(&["big"; 300].join(",")).await;
    assert!(once > INSTANCES * INSTANCE_BYTES);
    assert_eq!(once, often);
    fixture.look_up().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_response_does_not_echo_a_long_value() {
    let fixture = Fixture::new(None).await;
    let http = fixture.node().endpoint();
    let long = "x".repeat(200_000);
    let [eureka, consul, nacos] = ["eureka", "consul", "nacos"].map(|name| fixture.port(name));

    for (method, url, body) in [
        ("POST", format!("http://{http}/v1/sessions"), json!({ "timeout_ms": long }).to_string()),
        (
            "PUT",
            format!("http://{consul}/v1/agent/service/register"),
            json!({ "Name": "a", "Port": long }).to_string(),
        ),
        (
            "POST",
            format!("http://{eureka}/eureka/apps/A"),
            json!({ "instance": {
                "instanceId": "i", "app": "A", "hostName": "h", "ipAddr": "10.0.0.1", "status": "UP",
                "dataCenterInfo": { "name": "MyOwn" }, "port": { "$": long, "@enabled": "true" },
            }})
            .to_string(),
        ),
        (
            "POST",
            format!("http://{nacos}/nacos/v1/ns/instance"),
            format!("serviceName=a&ip=10.0.0.1&port={long}"),
        ),
    ] {
        let request = fixture.bystander.request(method.parse().unwrap(), &url).body(body);
        let request = request.header(
            "content-type",
            if url.contains("nacos") {
"application/x-www-form-urlencoded"
} else {
"application/json"
},
        );

        let response = request.send().await.unwrap();
        assert_eq!(response.status(), 400, "{url}");
        let text = response.text().await.unwrap();
        assert!(text.len() < 4_096 && text.contains("xxx"), "{url}: {} bytes", text.len());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_address_cannot_take_all_file_descriptors() {
    const OPEN_FILES: u64 = 1_000;
    roost::process::raise_descriptors_max().unwrap();
    let mut fixture = Fixture::new(Some(OPEN_FILES)).await;
    fixture.fill().await;

    let ports = ["eureka", "consul", "nacos", "zk"].map(|name| fixture.port(name));
    let mut opened = Vec::new();
    for number in 0..2 * OPEN_FILES as usize {
        opened.push(TcpStream::connect(ports[number % ports.len()]).await.unwrap());
    }

    // The bystander opens a new connection for each request.
    for _ in 0..50 {
        fixture.bystander = client();
        fixture.look_up().await;
    }

    let open = fixture.metric("process_open_fds").await;
    let max = fixture.metric("roost_client_fds_max").await;
    assert!(open > max / 2.0 && open < max, "{open} of {max}");
}
