//! Decides which requests wait for their client's [turn](super::admit), and which may also
//! wait in the [`ReadQueue`](roost_net::overload::ReadQueue) while the node is overloaded.
//!
//! Time in these queues does not extend any session, because a dead client would then keep its
//! instances and locks for as long as others read. So no heartbeat may wait there, or behind a
//! request that does.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use axum::http::{HeaderName, Method};

use roost_cluster::node::Node;
use roost_net::overload::RequestPriority;

use super::final_request::is_final_request;

/// The header with a session's token. Every request that has it counts as a heartbeat.
pub(crate) const SESSION: HeaderName = HeaderName::from_static("roost-session");
/// Load balancers and Prometheus request these paths on connections that they keep open.
const PROBE_PATHS: [&str; 3] = ["/healthz", "/readyz", "/metrics"];
/// The routes with which an operator finds and stops a client, even from that client's address.
const OPERATOR_PREFIXES: [&str; 2] = ["/v1/cluster", "/v1/access"];
/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;
/// The ALPN name, after its length, that a client offers if it connects in order to renew or close
/// its session. TLS hides the request itself. The node never selects this protocol.
const SESSION_PROTOCOL: &[u8] = b"\x0droost-session";

/// Returns whether clients are waiting for the CPU. On a slow node, they wait for seconds long
/// before the runtime has many tasks.
pub(super) fn is_overloaded(node: &Node) -> bool {
    node.sessions().is_in_storm() || node.sessions().read_queue().is_saturated()
}

/// Returns whether a request is a read that waits if its client has used more than its share.
pub(super) fn needs_turn(method: &Method, path: &str, has_session: bool) -> bool {
    method.is_safe()
        && !has_session
        && !PROBE_PATHS.contains(&path)
        && !OPERATOR_PREFIXES.iter().any(|prefix| path.starts_with(prefix))
}

/// Returns the place in a backlog of a new connection whose first bytes are `start`.
pub(super) fn classify(
    start: &[u8],
    is_heartbeat: Option<fn(&Method, &str) -> bool>,
) -> RequestPriority {
    let Some(is_heartbeat) = is_heartbeat else { return RequestPriority::Read };

    if start.first() == Some(&TLS_HANDSHAKE) {
        let has_session = start.windows(SESSION_PROTOCOL.len()).any(|it| it == SESSION_PROTOCOL);
        return if has_session { RequestPriority::Urgent } else { RequestPriority::Ordinary };
    }

    let mut words = start.split(|byte| matches!(byte, b' ' | b'?'));
    let method = words.next().and_then(|word| Method::from_bytes(word).ok());
    let path = words.next().and_then(|word| std::str::from_utf8(word).ok());

    match method.zip(path) {
        Some((method, path)) if is_final_request(&method, path) => RequestPriority::Final,
        Some((method, path)) if is_heartbeat(&method, path) || PROBE_PATHS.contains(&path) => {
            RequestPriority::Urgent
        }
        Some((method, _)) if method.is_safe() && !has_session_header(start) => {
            RequestPriority::Read
        }
        _ => RequestPriority::Ordinary,
    }
}

fn has_session_header(head: &[u8]) -> bool {
    let lines = head.split(|byte| *byte == b'\n');
    let mut names = lines.filter_map(|line| line.split(|byte| *byte == b':').next());
    names.any(|name| name.eq_ignore_ascii_case(SESSION.as_ref()))
}

/// What one connection has been used for.
#[derive(Default)]
pub(super) struct ConnectionPriority {
    has_sent_request: AtomicBool,
    may_carry_heartbeats: AtomicBool,
}

impl ConnectionPriority {
    /// Records the connection's next request, and returns whether it may be queued if it
    /// [needs a turn](needs_turn).
    pub(super) fn may_queue(&self, method: &Method, has_session: bool) -> bool {
        if !method.is_safe() || has_session {
            self.may_carry_heartbeats.store(true, Relaxed);
        }

        // The first request has already waited for its turn, in the acceptor.
        self.has_sent_request.swap(true, Relaxed) && !self.may_carry_heartbeats.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_are_queued_until_the_connection_carries_a_heartbeat() {
        for (method, has_session) in [(Method::PUT, false), (Method::GET, true)] {
            let connection = ConnectionPriority::default();
            assert!(!connection.may_queue(&Method::GET, false));
            assert!(connection.may_queue(&Method::GET, false));

            assert!(!connection.may_queue(&method, has_session));
            assert!(!connection.may_queue(&Method::GET, false));
        }
    }

    #[test]
    fn only_reads_that_are_neither_probes_nor_heartbeats_need_a_turn() {
        assert!(needs_turn(&Method::GET, "/v1/services/web", false));
        assert!(!needs_turn(&Method::GET, "/v1/services/web", true));
        assert!(!needs_turn(&Method::GET, "/readyz", false));
        assert!(!needs_turn(&Method::PUT, "/eureka/apps/WEB/1", false));
    }

    #[test]
    fn heartbeats_probes_and_ends_of_sessions_have_priority() {
        for (start, expected) in [
            (&b"PUT /beat?id=1 HTTP/1.1"[..], RequestPriority::Urgent),
            (b"GET /readyz?stale=true HTTP/1.1", RequestPriority::Urgent),
            (b"DELETE /v1/sessions/0x1 HTTP/1.1", RequestPriority::Final),
            (b"POST /v1/sessions HTTP/1.1", RequestPriority::Ordinary),
            (b"\x16\x03\x01 \xff", RequestPriority::Ordinary),
            (b"\x16\x03\x01 \x08http/1.1\x0droost-session\0", RequestPriority::Urgent),
            (b"GET /v1/services/web HTTP/1.1\r\nHost: a\r\n", RequestPriority::Read),
            (b"GET /v1/locks/a HTTP/1.1\r\nRoost-Session: a\r\n", RequestPriority::Ordinary),
            (b"", RequestPriority::Ordinary),
        ] {
            let found = classify(start, Some(|_, path| path == "/beat"));
            assert_eq!(found, expected, "{}", start.escape_ascii());
            assert_eq!(classify(start, None), RequestPriority::Read);
        }
    }
}
