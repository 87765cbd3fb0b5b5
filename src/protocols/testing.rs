//! Lets the simulation hand its own sockets to the code that serves a client's connection.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use roost_cluster::node::Node;
use roost_net::process::ConnectionClass;
use roost_net::tls::Port;

use crate::http::HttpServer;
use crate::http_server::PortState;
use crate::zk::{self, ZkServer};

/// A node's HTTP and ZooKeeper servers, without their listeners.
pub struct ClientPorts {
    http: Arc<PortState>,
    zk: Arc<ZkServer>,
}

impl ClientPorts {
    /// Creates both servers, without TLS.
    pub fn new(node: Node, zk_settings: zk::Section) -> ClientPorts {
        let shutdown = CancellationToken::new();
        let spec = HttpServer::new(node.clone(), Arc::default(), shutdown.clone()).into_spec();
        let zk_address = SocketAddr::from(([127, 0, 0, 1], 2181));

        ClientPorts {
            http: PortState::new(Port::default(), Arc::default(), node.clone(), spec, shutdown),
            zk: ZkServer::new(node, zk_settings, Default::default(), zk_address),
        }
    }

    /// Returns the task that serves an HTTP/1.1 connection.
    pub fn serve_http(&self, stream: TcpStream, peer: SocketAddr) -> BoxFuture<'static, ()> {
        self.http.serve_connection(stream, peer, ConnectionClass::Client, 0, ()).boxed()
    }

    /// Returns the task that serves a ZooKeeper connection.
    pub fn serve_zk(&self, stream: TcpStream, peer: SocketAddr) -> BoxFuture<'static, ()> {
        zk::serve_socket(self.zk.clone(), stream, peer).boxed()
    }
}
