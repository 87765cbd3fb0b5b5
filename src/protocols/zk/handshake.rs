//! The handshake: opens a session for a new connection, or attaches the connection to an existing
//! one.

use std::net::IpAddr;
use std::time::Duration;

use subtle::ConstantTimeEq;
use tokio_util::task::AbortOnDropHandle;

use roost_cluster::node::{BLOCKED_DELAY, Channel, Consistency, Inbox, Node, TxnResult};
use roost_core::checkup::CLIENT_IS_AHEAD;
use roost_core::identity::address_identity;
use roost_core::jute::{ConnectRequest, ConnectResponse, Jute, append_frame};
use roost_core::tree::Session;
use roost_core::types::{Code, Data, Error, Op, Password, Reply, Zxid};

use super::connection::NOT_SERVING;

/// The timeout for opening or attaching a session. Clients give up sooner.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before a request that the node could not accept is resubmitted.
const RESUBMIT_DELAY: Duration = Duration::from_millis(20);

/// The reason for closing a connection when the cluster, or the client's address, has too many
/// sessions.
const TOO_MANY_SESSIONS: &str = "too many sessions";

/// The outcome of a connect request.
pub(super) enum HandshakeOutcome {
    /// The connection has a session.
    Connected {
        channel: Box<Channel>,

        /// The negotiated session timeout.
        timeout_ms: u32,
        /// When the session was requested, which counts as its first heartbeat.
        requested_us: u64,

        /// The encoded `ConnectResponse`.
        reply: Vec<u8>,

        /// The zxid of the transaction that opened or moved the session.
        zxid: Zxid,

        /// The client's admission slot, if it is held until the client has registered.
        turn: Option<AbortOnDropHandle<()>>,
    },
    /// The session has expired. Send this reply, and close the connection.
    Expired(Vec<u8>),
}

/// Handles the connect request of a client at `address`. An error is the reason to close the
/// connection without a reply, after which the client tries another server.
pub(super) async fn perform_handshake(
    node: &Node,
    address: IpAddr,
    request: ConnectRequest,
) -> Result<HandshakeOutcome, &'static str> {
    // The request shows that the client is alive, even if it gives up before its turn, or is sent
    // away for lack of a leader.
    if is_resuming_live_session(node, &request) {
        node.sessions().touch(request.session);
    }

    let timeout_ms = negotiate_timeout_ms(node, &request);
    tokio::select! {
        // Check this first. The client may already be using the session on another node, and a late
        // request would take it away from there.
        biased;
        () = node.cluster().wait_for_handshake_failover(timeout_ms) => Err("this node has no leader"),
        outcome = attach(node, address, &request) => outcome,
        () = tokio::time::sleep(HANDSHAKE_TIMEOUT) => Err("timed out opening the session"),
    }
}

fn negotiate_timeout_ms(node: &Node, request: &ConnectRequest) -> u32 {
    node.sessions().negotiate_timeout_ms(u32::try_from(request.timeout_ms).unwrap_or(0))
}

async fn attach(
    node: &Node,
    address: IpAddr,
    request: &ConnectRequest,
) -> Result<HandshakeOutcome, &'static str> {
    if node.access().is_session_blocked(request.session) {
        tokio::time::sleep(BLOCKED_DELAY).await;
        return Err("an operator has blocked the session's user");
    }

    let turn = node.sessions().turn().await;
    let last_seen = Zxid(u64::try_from(request.last_zxid_seen).unwrap_or(0));

    // The client has seen a later state than this node has. If the node is merely lagging, wait for
    // it. If the cluster never reached that state, the client has connected to the wrong cluster.
    if last_seen > node.local().zxid() {
        let latest = node.read(Consistency::Linearizable, Zxid(0)).await;
        let latest =
            latest.map_err(|_| "no leader is available to verify the client's last seen zxid")?;
        if latest.tree.zxid() < last_seen {
            return Err(CLIENT_IS_AHEAD);
        }
    }

    let expired = || Ok(HandshakeOutcome::Expired(encode(&ConnectResponse::expired(request))));
    if end_if_outdated(node, request, last_seen).await.map_err(|_| "cannot close the session")? {
        return expired();
    }

    let channel = node.open_channel(vec![address_identity(address)]);
    let mut channel = channel.map_err(|_| "too many connections")?;
    let session = request.session;
    let owner = Some(channel.owner());
    let timeout_ms = negotiate_timeout_ms(node, request);

    let (op, password) = if session.is_none() {
        if node.local().is_session_share_used_up(&address.to_canonical().to_string()) {
            return Err(TOO_MANY_SESSIONS);
        }
        let password = node.sessions().new_password();
        (Op::OpenSession { timeout_ms, password, owner }, password)
    } else {
        let password = Password::try_from(request.password.as_deref().unwrap_or_default());
        // A password of the wrong length is simply a wrong password.
        let password = password.unwrap_or_default();
        (Op::AttachSession { session, password, owner, timeout_ms }, password)
    };

    let requested_us = node.now_micros();
    let TxnResult { zxid, result } = submit(&mut channel, Box::new(op)).await?;
    match result {
        Ok(Reply::Session { session, timeout_ms }) => {
            channel.bind(session);
            let reply = encode(&ConnectResponse {
                protocol_version: 0,
                timeout_ms: timeout_ms as i32,
                session,
                password: Some(Data::new(&password)),
                read_only: request.read_only.map(|_| false),
            });
            let turn = if request.session.is_none() { turn.until_registered() } else { None };
            let channel = Box::new(channel);
            Ok(HandshakeOutcome::Connected { channel, timeout_ms, requested_us, reply, zxid, turn })
        }
        Err(failure) if failure.code == Code::SessionExpired => expired(),
        _ => Err(TOO_MANY_SESSIONS),
    }
}

/// Returns whether `request` has the password of `session`.
fn has_password(request: &ConnectRequest, session: &Session) -> bool {
    session.password()[..].ct_eq(request.password.as_deref().unwrap_or_default()).into()
}

/// Returns whether this node already knows that it can resume the client's session. A client that
/// is repeatedly rejected must not keep its session alive by trying.
fn is_resuming_live_session(node: &Node, request: &ConnectRequest) -> bool {
    let root = node.local();
    let is_resumable =
        |session: &Session| has_password(request, session) && session.awaited_since().is_none();
    request.last_zxid_seen <= root.zxid().0 as i64
        && root.session(request.session).is_some_and(is_resumable)
        && !node.access().is_session_blocked(request.session)
}

/// Ends the session of a client that has seen changes made after the backup from which this cluster
/// was restored. Returns whether the session has ended. A client without the session's password
/// learns nothing.
async fn end_if_outdated(
    node: &Node,
    request: &ConnectRequest,
    last_seen: Zxid,
) -> Result<bool, Error> {
    let is_owner = |session: &Session| has_password(request, session);
    if !node.local().session(request.session).is_some_and(is_owner) {
        return Ok(false);
    }

    // Some clients always send 0 as their last seen zxid.
    let last_seen = Some(last_seen).filter(|last_seen| *last_seen > Zxid(0));
    node.sessions().close_unless_current(request.session, last_seen).await
}

/// Submits `op`, retrying until the node accepts it, and waits for its result.
async fn submit(channel: &mut Channel, mut op: Box<Op>) -> Result<TxnResult, &'static str> {
    loop {
        match channel.submit(op) {
            Ok(()) => break,
            Err((Error::Busy { .. } | Error::NoLeader, returned)) => op = returned,
            Err(_) => return Err(NOT_SERVING),
        }
        tokio::time::sleep(RESUBMIT_DELAY).await;
    }

    let mut inbox = Inbox::default();
    loop {
        channel.notified().await;
        channel.poll(&mut inbox, true, |_, _, _| ((), true));
        if let Some(result) = inbox.answers.pop_front() {
            return result.ok_or("the outcome of the handshake is unknown");
        }
        if inbox.ended.is_some() {
            return Err("this node installed a snapshot");
        }
    }
}

fn encode(response: &ConnectResponse) -> Vec<u8> {
    let mut out = Vec::new();
    append_frame(&mut out, |writer| response.write(writer));
    out
}

#[cfg(test)]
mod tests {
    use roost_core::limits::SESSIONS_OPENING_MAX;
    use roost_core::types::SessionId;

    use super::*;

    fn connect_request() -> ConnectRequest {
        ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: 0,
            timeout_ms: 5_000,
            session: SessionId::NONE,
            password: None,
            read_only: None,
        }
    }

    #[tokio::test]
    async fn no_session_is_opened_for_a_client_that_leaves_while_queued() {
        let node = Node::in_memory().await;
        let localhost = IpAddr::from([127, 0, 0, 1]);
        let mut turns = Vec::new();
        for _ in 0..SESSIONS_OPENING_MAX {
            turns.push(node.sessions().turn().await);
        }

        let mut leaving = Box::pin(perform_handshake(&node, localhost, connect_request()));
        assert!(futures::poll!(leaving.as_mut()).is_pending());
        let mut staying = Box::pin(perform_handshake(&node, localhost, connect_request()));
        assert!(futures::poll!(staying.as_mut()).is_pending());

        drop(leaving);
        drop(turns);
        assert!(matches!(staying.await, Ok(HandshakeOutcome::Connected { .. })));
        assert_eq!(node.local().session_count(), 1);
    }

    #[tokio::test]
    async fn a_session_lives_while_its_client_keeps_trying_to_resume_it() {
        let node = Node::in_memory().await;
        let mut turns = Vec::new();
        for _ in 0..SESSIONS_OPENING_MAX {
            turns.push(node.sessions().turn().await);
        }

        for (password, survives) in [([7; 16], true), ([8; 16], false)] {
            let open = Op::OpenSession { timeout_ms: 5_000, password: [7; 16], owner: None };
            let Reply::Session { session, .. } = node.submit_ok(SessionId::NONE, open).await else {
                panic!("expected it to open")
            };

            // The node is overloaded, so the client gives up each attempt before its turn.
            for _ in 0..5 {
                let password = Some(Data::new(&password));
                let request = ConnectRequest { session, password, ..connect_request() };
                let attempt = perform_handshake(&node, IpAddr::from([127, 0, 0, 1]), request);
                assert!(futures::poll!(Box::pin(attempt)).is_pending());
                node.advance_time(2_000).await;
            }
            assert_eq!(node.local().session(session).is_some(), survives);
        }
        node.stop().await;
    }

    #[tokio::test]
    async fn clients_are_rejected_at_the_session_limit_until_one_ends() {
        let node = Node::with_session_limit(1).await;
        let connect = async || {
            perform_handshake(&node, IpAddr::from([127, 0, 0, 1]), connect_request()).await
        };
        let Ok(HandshakeOutcome::Connected { mut channel, .. }) = connect().await else {
            panic!("expected free capacity")
        };
        assert!(matches!(connect().await, Err(TOO_MANY_SESSIONS)));

        let close = Op::CloseSession { session: channel.session(), unless_moved_from: None };
        assert!(submit(&mut channel, Box::new(close)).await.unwrap().result.is_ok());
        assert!(
            matches!(connect().await, Ok(HandshakeOutcome::Connected { .. })),
            "one slot was freed"
        );
    }
}
