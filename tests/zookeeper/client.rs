//! A low-level ZooKeeper client that returns every server message in order, and helpers that start
//! the test servers.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::BytesMut;
use roost::interface::CommonSettings;
use roost::jute::{
    AddWatch, ConnectRequest, ConnectResponse, Create, EventType, PathWatch, ReadOp, Request,
    Response, WriteOp,
};
use roost::types::{Data, NodeId, SessionId, Stat};
use roost::zk;
use roost::zk_client::{Connection, ZkReply};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::harness::{
    Cluster, LONG_SESSION_MS, SESSION_TIMEOUTS_MS, Setup, in_time, is_clock_paused,
    keep_clock_steps_small,
};

pub(crate) use roost::zk_client::Message;

/// Returns the default listener configuration for these tests.
pub(crate) fn section() -> zk::Section {
    zk::Section {
        frame_bytes_max: 1 << 20,
        connections_per_address_max: 1_000,
        words: zk::parse_words(&["*".to_owned()]).unwrap(),
        ..zk::Section::default()
    }
}

/// Starts a ZooKeeper listener on the node `id`. It stops when the node does.
pub(crate) async fn open(cluster: &Cluster, id: NodeId, section: zk::Section) -> SocketAddr {
    open_server(cluster, id, section).await.0
}

/// Like [`open`], but also returns the server.
pub(crate) async fn open_server(
    cluster: &Cluster,
    id: NodeId,
    section: zk::Section,
) -> (SocketAddr, Arc<zk::ZkServer>) {
    cluster
        .on(id, move |node| async move {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let data_dir = "data".to_owned();
            let common = CommonSettings {
                data_dir,
                tick_ms: 50,
                timeouts_ms: SESSION_TIMEOUTS_MS,
                ..CommonSettings::default()
            };
            let server = zk::ZkServer::new(node.clone(), section, common, address);
            node.spawn(zk::serve(listener, server.clone(), CancellationToken::new()));
            (address, server)
        })
        .await
}

/// Starts a cluster with a ZooKeeper listener on each node, and returns their addresses in id
/// order.
pub(crate) async fn cluster(count: NodeId) -> (Arc<Cluster>, Vec<SocketAddr>) {
    cluster_with(count, Setup::default()).await
}

/// Like [`cluster`], with a custom setup.
pub(crate) async fn cluster_with(count: NodeId, setup: Setup) -> (Arc<Cluster>, Vec<SocketAddr>) {
    let cluster = Cluster::start(count, setup).await;
    if is_clock_paused() {
        tokio::spawn(keep_clock_steps_small());
    }

    let mut servers = Vec::new();
    for id in 1..=count {
        servers.push(open(&cluster, id, section()).await);
    }
    (cluster, servers)
}

/// A client that panics if the server times out or violates the protocol.
pub(crate) struct Client {
    pub(crate) connection: Connection,
    pub(crate) session: SessionId,
    pub(crate) password: Option<Data>,
    pub(crate) timeout_ms: i32,
    /// The watch events that arrived before the latest reply and have not been consumed yet.
    pub(crate) events: Vec<(i64, EventType, String)>,
}

impl Client {
    /// Connects with a new session that outlasts the test without heartbeats.
    pub(crate) async fn new(server: SocketAddr) -> Client {
        Client::with_timeout(server, LONG_SESSION_MS as i32).await
    }

    /// Connects with a new session. Unlike a real client, it does not try again if the server
    /// closes the connection, because that would hide a fault.
    pub(crate) async fn with_timeout(server: SocketAddr, timeout_ms: i32) -> Client {
        let client = Client::connect(server, ConnectRequest::new(timeout_ms)).await;
        client.expect("the server accepts a new session")
    }

    /// Connects with a new session that owns the ephemeral znode `path`.
    pub(crate) async fn owning(server: SocketAddr, timeout_ms: i32, path: &str) -> Client {
        let mut client = Client::with_timeout(server, timeout_ms).await;
        client.call(create(path, 1)).await.unwrap();
        client
    }

    /// Connects with the given handshake. Returns `None` if the server closes the connection
    /// without responding.
    pub(crate) async fn connect(server: SocketAddr, hello: ConnectRequest) -> Option<Client> {
        let opening = Connection::connect(server, &hello);
        let connection = unless_closed(in_time("the server responds", opening).await)?;
        let ConnectResponse { session, password, timeout_ms, .. } = connection.session.clone();
        Some(Client { connection, session, password, timeout_ms, events: Vec::new() })
    }

    /// Returns the handshake that resumes this session on another connection.
    pub(crate) fn reconnect_request(&self, last_zxid_seen: i64) -> ConnectRequest {
        self.connection.session.resume_request(last_zxid_seen)
    }

    /// Pipelines `requests` without waiting for their replies.
    pub(crate) async fn send(&mut self, requests: &[Request]) {
        for request in requests {
            self.connection.push(request);
        }
        self.connection.flush().await;
    }

    /// Returns the next frame, or `None` once the connection is closed.
    pub(crate) async fn raw_frame(&mut self) -> Option<BytesMut> {
        unless_closed(in_time("the server sends something", self.connection.frame()).await)
    }

    /// Returns the next message, or `None` once the connection is closed. Replies must arrive in
    /// request order.
    pub(crate) async fn next(&mut self) -> Option<Message> {
        unless_closed(in_time("the server sends something", self.connection.next()).await)
    }

    /// Returns the next reply with its zxid, and stores any events before it in `events`.
    pub(crate) async fn reply(&mut self) -> ZkReply {
        loop {
            match self.next().await.expect("the connection stays open") {
                Message::Event { zxid, event } => self.events.push((zxid, event.event, event.path)),
                Message::Reply { zxid, result, .. } => return (zxid, result),
            }
        }
    }

    /// Sends a request and returns its result.
    pub(crate) async fn call(&mut self, request: Request) -> Result<Response, i32> {
        self.send(&[request]).await;
        self.reply().await.1
    }

    /// Returns the next watch event, waiting for it if necessary.
    pub(crate) async fn event(&mut self) -> (i64, EventType, String) {
        if !self.events.is_empty() {
            return self.events.remove(0);
        }
        match self.next().await {
            Some(Message::Event { zxid, event }) => (zxid, event.event, event.path),
            other => panic!("an event was expected: {other:?}"),
        }
    }

    /// Reads until the server closes the connection, and returns all remaining messages.
    pub(crate) async fn read_to_end(&mut self) -> Vec<Message> {
        let mut rest = Vec::new();
        while let Some(message) = self.next().await {
            rest.push(message);
        }
        rest
    }
}

/// Returns the value that was read, or `None` if the connection was closed. Panics on malformed
/// data.
fn unless_closed<T>(read: io::Result<T>) -> Option<T> {
    if let Err(error) = &read {
        assert_ne!(error.kind(), io::ErrorKind::InvalidData, "{error}");
    }
    read.ok()
}

pub(crate) fn create(path: &str, flags: i32) -> Request {
    Request::Write(WriteOp::Create(Create::open(path, b"data", flags)))
}

pub(crate) fn delete(path: &str) -> Request {
    Request::Write(WriteOp::delete(path))
}

pub(crate) fn set(path: &str, data: &str) -> Request {
    Request::Write(WriteOp::set(path, data.as_bytes(), -1))
}

fn path_watch(path: &str, watch: bool) -> PathWatch {
    PathWatch { path: path.to_owned(), watch }
}

pub(crate) fn get(path: &str, watch: bool) -> Request {
    Request::Read(ReadOp::GetData(path_watch(path, watch)))
}

pub(crate) fn exists(path: &str, watch: bool) -> Request {
    Request::Exists(path_watch(path, watch))
}

pub(crate) fn children(path: &str, watch: bool) -> Request {
    Request::Read(ReadOp::GetChildren(path_watch(path, watch)))
}

pub(crate) fn add_watch(path: &str, mode: i32) -> Request {
    Request::AddWatch(AddWatch { path: path.to_owned(), mode })
}

/// Extracts the data, as a string, and the stat from a `getData` result.
pub(crate) fn data(result: Result<Response, i32>) -> (String, Stat) {
    match result {
        Ok(Response::Data(read)) => {
            let bytes = read.data.as_deref().unwrap_or_default().to_vec();
            (String::from_utf8(bytes).unwrap(), read.stat)
        }
        other => panic!("data was expected: {other:?}"),
    }
}

pub(crate) fn stat(result: Result<Response, i32>) -> Stat {
    match result {
        Ok(Response::Stat(stat)) => stat,
        other => panic!("a stat was expected: {other:?}"),
    }
}
