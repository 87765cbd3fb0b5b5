//! Notices clients that give up before this node has read their heartbeat.
//!
//! hyper drops a request without running its handler if the client has already closed the
//! connection. On a starved node, every attempt of a live client can end that way, and the session
//! must outlast all of them.

use roost_cluster::node::Node;

/// A request that may renew a session. If it is dropped before [`UnreadHeartbeat::start`], the node
/// learns that its client has given up.
pub(super) struct UnreadHeartbeat(Option<Node>);

impl UnreadHeartbeat {
    pub(super) fn new(node: &Node) -> UnreadHeartbeat {
        UnreadHeartbeat(Some(node.clone()))
    }

    /// Records that the handler is about to run. From then on, the heartbeat counts even if its
    /// client leaves.
    pub(super) fn start(mut self) {
        self.0 = None;
    }
}

impl Drop for UnreadHeartbeat {
    fn drop(&mut self) {
        if let Some(node) = &self.0 {
            node.sessions().record_abandoned_heartbeat();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{Shutdown, SocketAddr};
    use std::sync::Arc;

    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};
    use tokio_util::sync::CancellationToken;

    use roost_core::types::{Op, Reply, SessionId};

    use super::*;
    use crate::http::serve;
    use crate::services::auth::Token;

    /// Sends `request`, gives up before the node has read it, and waits until the node has noticed.
    async fn abandon(address: SocketAddr, request: &str) {
        // These calls block the only thread, so the node cannot run between them.
        let mut client = std::net::TcpStream::connect(address).unwrap();
        client.write_all(request.as_bytes()).unwrap();
        client.shutdown(Shutdown::Write).unwrap();

        client.set_nonblocking(true).unwrap();
        let mut client = TcpStream::from_std(client).unwrap();
        client.read_to_end(&mut Vec::new()).await.unwrap();
    }

    #[tokio::test]
    async fn a_starved_node_keeps_a_session_while_heartbeats_time_out_but_not_while_reads_do() {
        for is_heartbeat in [true, false] {
            let node = Node::in_memory().await;
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let stop = CancellationToken::new();
            let server = tokio::spawn(serve(listener, node.clone(), Arc::default(), stop.clone()));

            let password = [7; 16];
            let open = Op::OpenSession { timeout_ms: 6_000, password, owner: None };
            let Reply::Session { session, .. } = node.submit_ok(SessionId::NONE, open).await else {
                panic!("no session was opened");
            };
            let request = if is_heartbeat {
                let token = Token { session, password };
                format!("PUT /v1/sessions/{session} HTTP/1.1\r\nroost-session: {token}\r\n\r\n")
            } else {
                "GET /v1/znodes/ HTTP/1.1\r\n\r\n".to_owned()
            };

            // For three timeouts, the client threads get to a task only twice per second.
            for _ in 0..36 {
                node.monitoring().record_client_tick();
                node.advance_time(500).await;
                abandon(address, &request).await;
            }
            assert_eq!(node.local().session(session).is_some(), is_heartbeat);

            stop.cancel();
            server.await.unwrap().unwrap();
            node.stop().await;
        }
    }
}
