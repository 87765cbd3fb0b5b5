//! Tests nodes that have few file descriptors and more clients than a single node can serve.

use std::net::SocketAddr;
use std::time::Duration;

use roost::client::Client;
use roost::client::model::Create;
use roost::jute::ConnectRequest;
use roost::types::SessionId;
use roost::zk_client::Connection;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::harness::{Cluster, Node, eventually};

/// Each node's file descriptor limit.
const OPEN_FILES: u64 = 384;
/// Three nodes can serve this many clients, but only if they close the connections of clients that
/// have disconnected.
const CLIENTS: usize = 750;
const SESSION_MS: i32 = 120_000;

async fn start_cluster() -> Cluster {
    roost::process::raise_descriptors_max().unwrap();
    Cluster::start_with(1..=3, |node, ports| {
        let zk = ports.get(5 + u16::try_from(node.id).unwrap());
        node.more = format!(
            "[zk]\nlisten = \"127.0.0.1:{zk}\"\nconnections_per_address_max = 0\n\
             [raft]\nsnapshot_log_bytes = 1048576\n"
        );
        node.open_files = Some(OPEN_FILES);
    })
    .await
}

/// Returns the ZooKeeper address of the node at `index`.
fn zk_addr(cluster: &Cluster, index: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], cluster.ports.get(6 + index)))
}

/// Connects with the handshake `hello`. Returns `None` if the server closes the connection without
/// responding.
async fn try_connect(server: SocketAddr, hello: &ConnectRequest) -> Option<Connection> {
    let client = Connection::connect(server, hello).await.ok()?;
    assert!(!client.session.is_expired(), "the session of a live client has expired");
    Some(client)
}

/// Tries the servers in turn until one accepts the client, like ZooKeeper's client library does.
async fn connect_any(servers: [SocketAddr; 3], first: usize, hello: ConnectRequest) -> Connection {
    let mut next = first;
    eventually("a server accepts this client", async || {
        let server = servers[next % servers.len()];
        next += 1;
        // A ZooKeeper client divides its session timeout among the three servers.
        let limit = Duration::from_millis(SESSION_MS as u64 / 3);
        tokio::time::timeout(limit, try_connect(server, &hello)).await.ok().flatten()
    })
    .await
}

async fn connect_all(servers: [SocketAddr; 3], hellos: Vec<ConnectRequest>) -> Vec<Connection> {
    let connecting =
        hellos.into_iter().enumerate().map(|(n, hello)| connect_any(servers, n, hello));
    futures::future::join_all(connecting).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: reconnects more clients than two nodes can serve"]
async fn more_clients_than_two_nodes_can_serve_reconnect_simultaneously_and_keep_their_sessions() {
    let mut cluster = start_cluster().await;
    let servers = [0, 1, 2].map(|index| zk_addr(&cluster, index));
    let clients = connect_all(servers, vec![ConnectRequest::new(SESSION_MS); CLIENTS]).await;

    let sessions = |clients: &[Connection]| -> Vec<SessionId> {
        clients.iter().map(|client| client.session.session).collect()
    };
    let before = sessions(&clients);

    let hellos = clients.iter().map(|client| client.session.resume_request(0)).collect();
    drop(clients);
    let clients = connect_all(servers, hellos).await;
    assert_eq!(sessions(&clients), before);
    cluster.wait_until_all_ready().await;
}

/// Returns the value of the metric `name` on `node`.
async fn metric(node: &Node, name: &str) -> Option<f64> {
    let page = reqwest::get(node.url("/metrics")).await.ok()?.text().await.ok()?;
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    line.parse().ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: opens connections until a node has no file descriptors left"]
async fn a_full_node_rejects_clients_but_keeps_working_and_serving_operators() {
    let mut cluster = start_cluster().await;
    let full = &cluster.nodes[0];
    let server = zk_addr(&cluster, 0);

    // A node also closes a connection during an election, so one rejection proves nothing.
    let mut clients = Vec::new();
    let hello = ConnectRequest::new(SESSION_MS);
    eventually("clients have more than two thirds of the file descriptors", async || {
        while let Some(client) = try_connect(server, &hello).await {
            clients.push(client);
            assert!(clients.len() < OPEN_FILES as usize, "some descriptors must stay reserved");
        }
        (clients.len() > OPEN_FILES as usize * 2 / 3).then_some(())
    })
    .await;

    // An HTTP connection also counts as a client until it has sent a request.
    let elsewhere = Client::new(vec![full.endpoint(), cluster.nodes[1].endpoint()]).unwrap();
    let create = Create { path: "/elsewhere".into(), ..Create::default() };
    elsewhere.create(&create).await.expect("another node accepts the write");
    for path in ["/healthz", "/readyz", "/v1/cluster", "/ui/", "/v1/overview", "/docs/"] {
        assert_eq!(reqwest::get(full.url(path)).await.unwrap().status(), 200, "{path}");
    }

    // A descriptor that the node used for something else may have been freed, making room for one
    // more client.
    eventually("HTTP clients are refused, too", async || {
        let status = reqwest::get(full.url("/v1/znodes/")).await.unwrap().status();
        clients.extend(try_connect(server, &hello).await);
        (status == 429).then_some(())
    })
    .await;

    let [open, client_max, max] = ["process_open_fds", "roost_client_fds_max", "process_max_fds"];
    let [open, client_max, max] =
        [metric(full, open).await, metric(full, client_max).await, metric(full, max).await];
    assert_eq!(max, Some(OPEN_FILES as f64), "the soft limit was raised");
    assert!(open >= client_max && open < max, "{open:?} of {max:?}, {client_max:?} for clients");
    for (name, max) in [
        ("num_alive_connections", "roost_zk_connections_max"),
        ("roost_disk_free_bytes", "roost_disk_size_bytes"),
        ("roost_sessions", "roost_sessions_max"),
        ("roost_http_connections", "roost_http_connections_max"),
    ] {
        let [value, max] = [metric(full, name).await, metric(full, max).await];
        assert!(value > Some(0.0) && value <= max, "{name}: {value:?} of {max:?}");
    }
    assert!(metric(full, "process_resident_memory_bytes").await > Some(1e6));

    // Write enough to trigger a snapshot, which has to open files.
    let writer = cluster.nodes[1].client();
    eventually("a snapshot of the full node", async || {
        writer.set("/elsewhere", vec![b'x'; 900_000], None).await.unwrap();
        (metric(&cluster.nodes[0], "roost_raft_snapshot_index").await > Some(0.0)).then_some(())
    })
    .await;
    cluster.nodes[0].process().wait_for_output("too few file descriptors are left").await;

    clients.clear();
    eventually("a client can connect again", async || try_connect(server, &hello).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_input_on_the_zookeeper_port_is_logged() {
    let mut cluster = start_cluster().await;
    let server = zk_addr(&cluster, 0);

    let mut browser = TcpStream::connect(server).await.unwrap();
    browser.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    cluster.nodes[0].process().wait_for_output("sent another protocol").await;

    let mut large = try_connect(server, &ConnectRequest::new(SESSION_MS)).await.unwrap();
    large.push_raw(&9_000_000_i32.to_be_bytes());
    large.flush().await;
    cluster.nodes[0].process().wait_for_output("zk.frame_bytes_max").await;

    let log = cluster.nodes[0].process().output();
    assert!(log.contains("HTTP") && log.contains("9000000"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reports_that_it_has_stalled() {
    use nix::sys::signal::Signal;

    let mut cluster = Cluster::start(1).await;
    let node = &mut cluster.nodes[0];
    for _ in 0..3 {
        node.process().signal(Signal::SIGSTOP);
        // This sleep is the stall under test, not a wait for something to happen.
        sleep(Duration::from_millis(1_500)).await;
        node.process().signal(Signal::SIGCONT);
        node.wait_until_up().await;
    }

    let client = node.client();
    eventually("a node reports its pause", async || {
        let status = client.node_status().await.ok()?;
        (status.stalled_percent? > 0).then_some(())
    })
    .await;
    node.process().wait_for_output("this process stalled").await;
}
