//! The accept loop of the ZooKeeper port.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use roost_cluster::fair_limit::ClientNetwork;
use roost_cluster::node::ClientMeter;
use roost_core::limits::RESERVED_CONNECTIONS_MAX;
use roost_net::panics::for_one_client;
use roost_net::process::ConnectionClass;
use roost_net::tls::{Listener, Port};

use super::ZkServer;
use super::connection::serve_connection;
use super::hangup::{has_disconnected, may_have_resumed};

/// The maximum interval between two reports of the accept backlog.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(500);

/// Serves ZooKeeper clients on `listener` until `shutdown` is cancelled. That closes all
/// connections, and their clients resume their sessions on other nodes. Returns once all
/// connections are closed.
pub async fn serve(
    listener: impl Into<Listener>,
    server: Arc<ZkServer>,
    shutdown: CancellationToken,
) {
    let Listener { socket: listener, port, .. } = listener.into();
    tracing::info!(address = %server.address, "serving ZooKeeper clients");

    // Abort all connections together on shutdown. If each one waited for `shutdown`, they would
    // contend for its lock.
    let mut connections = JoinSet::new();
    let mut acceptor = server.node.sessions().acceptor_for_sessions(listener, port.gate());
    loop {
        server.node.sessions().record_backlog(acceptor.behind_ms());
        let (stream, peer) = tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            Some(_) = connections.join_next() => continue,
            accepted = acceptor.next("ZooKeeper") => accepted,
            () = sleep(BACKLOG_INTERVAL) => continue,
        };

        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        if has_disconnected(&stream) {
            server.metrics.sessionless.fetch_add(1, Relaxed);
            if may_have_resumed(&stream, port.gate().is_some()) {
                server.node.sessions().record_abandoned_heartbeat();
            }
            continue;
        }

        if server.node.access().is_address_blocked(peer.ip()) {
            server.metrics.rejected.fetch_add(1, Relaxed);
            continue;
        }

        // A connection that exceeds a limit is dropped, and its client tries another node.
        let per_address_max = server.connections_per_address_max();
        let descriptor = match per_address_max {
            // The operator allows a single address to use all descriptors.
            0 => ConnectionClass::Client.may_keep(&stream).then_some(None),
            _ => match server.node.sessions().admit(peer.ip(), &stream) {
                Some((ConnectionClass::Client, share)) => Some(Some(share)),
                _ => None,
            },
        };
        let Some(descriptor) = descriptor else {
            server.metrics.rejected.fetch_add(1, Relaxed);
            server.warnings.out_of_descriptors(&server);
            continue;
        };

        let connections_max = server.connections_max + RESERVED_CONNECTIONS_MAX;
        let Some(slot) = server.metrics.try_register(peer, connections_max, per_address_max) else {
            server.warnings.too_many_connections(&server, peer);
            continue;
        };

        let server = server.clone();
        let port = port.clone();
        let pending = acceptor.add_pending();
        connections.spawn(async move {
            // Box the future, or each future that wraps it would need memory for two copies.
            let span = tracing::debug_span!("connection", protocol = "ZooKeeper", %peer);
            let serving = serve_connection(&server, &port, stream, &slot, pending);
            let future = Box::pin(serving.instrument(span));
            let mut meter = ClientMeter::new(server.node.clone(), ClientNetwork::from_ip(peer.ip()));
            let reason = for_one_client(meter.run(future)).await;
            tracing::debug!(%peer, session = %slot.stats.session(), why = reason, "ZooKeeper connection closed");
            drop(descriptor);
        });
    }

    drop(acceptor);
    connections.shutdown().await;
}

/// Serves a connection that the simulation has opened without a listener.
pub(crate) async fn serve_socket(server: Arc<ZkServer>, stream: TcpStream, peer: SocketAddr) {
    let Some(slot) = server.metrics.try_register(peer, server.connections_max, 0) else { return };
    let reason = serve_connection(&server, &Port::default(), stream, &slot, None).await;
    tracing::debug!(%peer, why = reason, "ZooKeeper connection closed");
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use roost_cluster::node::Node;
    use roost_core::limits::SESSIONS_OPENING_MAX;
    use roost_core::types::{Op, Reply, SessionId};

    use super::*;

    #[tokio::test]
    async fn sessions_are_extended_during_an_accept_backlog_but_not_forever() {
        const TIMEOUT_MS: u32 = 5_000;
        let node = Node::in_memory().await;

        // Earlier clients occupy all of the node's admission slots.
        let first = (0..2 * SESSIONS_OPENING_MAX).map(|_| Box::pin(node.sessions().turn()));
        let mut first: Vec<_> = first.collect();
        let mut turns = Vec::new();
        for client in &mut first {
            turns.push(futures::poll!(client.as_mut()));
        }

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _returning = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let serving = serve(listener, ZkServer::for_test(node.clone()), CancellationToken::new());
        let serving = tokio::spawn(serving);

        let open = Op::OpenSession { timeout_ms: TIMEOUT_MS, password: [0; 16], owner: None };
        let Reply::Session { session, .. } = node.submit_ok(SessionId::NONE, open).await else {
            panic!("expected it to open")
        };

        node.advance_time(4 * u64::from(TIMEOUT_MS)).await;
        assert!(node.local().session(session).is_some());
        node.advance_time(7 * u64::from(TIMEOUT_MS)).await;
        assert!(node.local().session(session).is_none(), "its client may be dead");
        serving.abort();
        node.stop().await;
    }
}
