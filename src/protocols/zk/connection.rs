//! The socket I/O of one connection, and the conditions under which it is closed.

use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures::FutureExt;
use futures::future::OptionFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use roost_cluster::node::{BLOCKED_DELAY, ConnectionHeartbeats, Node, NodeCluster};
use roost_core::checkup::CLIENT_IS_AHEAD;
use roost_core::identity::{address_identity, guest};
use roost_core::jute::{ConnectRequest, Reader, split_frame};
use roost_core::limits::{ABANDONED_WRITE_MS_MAX, RESERVED_CONNECTIONS_MAX};
use roost_core::types::{AclId, SessionId};
use roost_net::overload::PendingClient;
use roost_net::tls::{Port, Stream};

use super::ZkServer;
use super::background::BackgroundTask;
use super::connection_state::ConnectionState;
use super::handshake::{HandshakeOutcome, perform_handshake};
use super::limits::{
    ZK_BYTES_FREE, ZK_HANDSHAKE_BYTES_MAX, ZK_HANDSHAKE_MS_MAX, ZK_INPUT_BYTES_AT_ONCE,
    ZK_OUTPUT_BYTES_MAX, ZK_PART_MS_MAX,
};
use super::meters::ConnectionSlot;
use super::words::{self, FourLetterWord};

/// The bounds on how often the node renews a session while it is not reading the client's requests.
const TOUCH_INTERVAL_MIN: Duration = Duration::from_millis(50);
const TOUCH_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The resolution of the node's clock.
const CLOCK_STEP: Duration = Duration::from_millis(1);
/// The delay before writes that the node could not accept are resubmitted.
const RESUBMIT_DELAY: Duration = Duration::from_millis(10);
/// How long a new client that sends nothing can keep the node from accepting others.
const PENDING_TIMEOUT: Duration = Duration::from_millis(200);
/// How long to try to send the final bytes before closing a connection.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long large requests and replies are paused when memory is short.
const MEMORY_BACKOFF: Duration = Duration::from_millis(200);
/// The capacity to which the output buffer shrinks after a burst.
const BUFFER_BYTES_KEPT: usize = 64 << 10;
/// The size of the reply to a ping: the frame's length and the reply header.
const PING_REPLY_BYTES: usize = 20;
/// The reasons for closing a connection that are also logged as warnings.
const NOT_ZOOKEEPER: &str = "the first message is not a ZooKeeper request";
const BAD_LENGTH: &str = "invalid request length";
pub(super) const NOT_SERVING: &str = "this node is not serving requests";

/// Serves one connection until it must be closed, and returns the reason. `pending` counts the
/// client as pending until its first request arrives.
pub(super) async fn serve_connection(
    server: &Arc<ZkServer>,
    port: &Port,
    stream: TcpStream,
    slot: &ConnectionSlot,
    pending: Option<PendingClient>,
) -> &'static str {
    // Replies are already combined here, so waiting for a full packet would only add latency.
    if let Err(error) = stream.set_nodelay(true) {
        tracing::debug!(%error, "cannot set TCP_NODELAY");
    }

    // Set up TLS, and read the first message.
    let mut input = BytesMut::new();
    let limit = Duration::from_millis(ZK_HANDSHAKE_MS_MAX);
    let opening = async {
        let mut stream = port.open(stream, slot.stats.peer, limit).await?;
        let first = tokio::time::timeout(limit, read_first_message(&mut stream, &mut input)).await;
        Some((stream, first.unwrap_or(Err("timed out waiting for a request"))))
    };
    let Some((mut stream, first)) = await_first_message(pending, opening).await else {
        server.metrics.sessionless.fetch_add(1, Relaxed);
        return "the client sent nothing, or the TLS handshake failed";
    };

    let mut connect = match first {
        Ok(FirstMessage::Connect(request)) => request,
        Ok(FirstMessage::Word(word)) => {
            // Enabling such a word exposes paths to everyone, except those that subscription rules
            // protect.
            let authority = [address_identity(slot.stats.peer.ip()), guest()];
            flush_and_close(&mut stream, words::run_word(server, word, &authority).as_bytes())
                .await;
            return "the four-letter word was answered";
        }
        Err(reason) => {
            server.metrics.sessionless.fetch_add(1, Relaxed);
            if reason == NOT_ZOOKEEPER {
                server.warnings.wrong_protocol(server, slot.stats.peer, &input);
            }
            return reason;
        }
    };

    // Beyond the limit, existing sessions may take most of the reserve. The rest is for monitoring.
    let reserve = if connect.session.is_none() { 0 } else { RESERVED_CONNECTIONS_MAX / 8 * 7 };
    if server.metrics.connection_count() > server.connections_max + reserve {
        server.metrics.rejected.fetch_add(1, Relaxed);
        server.warnings.too_many_connections(server, slot.stats.peer);
        return "the connection limit has been reached";
    }

    // Create or resume the session.
    let peer = slot.stats.peer.ip();
    let last_seen = connect.last_zxid_seen;

    // Some clients, such as Vault, ask for less than they need, and rely on the server's minimum.
    connect.timeout_ms = connect.timeout_ms.max(server.session_timeout_ms_min() as i32);

    let outcome = tokio::select! {
        // Check this first, so that the node does no work for a client that has disconnected.
        biased;
        () = wait_for_disconnect(&mut stream, &mut input) => Err("the client disconnected before establishing a session"),
        // Box the future, or every connection would keep the memory of its handshake.
        outcome = Box::pin(perform_handshake(&server.node, peer, connect)) => outcome,
    };
    let (mut channel, timeout_ms, requested_us, reply, told, turn) = match outcome {
        Ok(HandshakeOutcome::Connected {
            channel,
            timeout_ms,
            requested_us,
            reply,
            zxid,
            turn,
        }) => (*channel, timeout_ms, requested_us, reply, zxid, turn),
        Ok(HandshakeOutcome::Expired(reply)) => {
            flush_and_close(&mut stream, &reply).await;
            return "the session has expired";
        }
        Err(CLIENT_IS_AHEAD) => {
            server.warnings.client_is_ahead(server, slot.stats.peer, last_seen);
            return CLIENT_IS_AHEAD;
        }
        Err(reason) => return reason,
    };

    for id in stream.subjects() {
        channel.add_identity(AclId { scheme: "x509".to_owned(), id });
    }
    slot.stats.set_session(channel.session(), timeout_ms, server.node.wall_ms());
    let heartbeats =
        server.node.sessions().track_heartbeats(channel.session(), timeout_ms, requested_us);
    let mut state = ConnectionState::new(server.clone(), channel, slot.stats.clone(), told);
    state.output().extend_from_slice(&reply);

    let mut socket = ClientSocket {
        stream,
        heartbeats,
        input,
        has_reserved_memory: false,
        partial_request_since: None,
        sent: 0,
        frame_left: 0,
        write_stalled_since: None,
        has_sent: false,
        closed_by_client: false,
        turn,
    };
    let Err(reason) = socket.serve(server, &mut state, timeout_ms).await;

    if reason == BAD_LENGTH {
        server.warnings.invalid_length(server, slot.stats.peer, &socket.input);
    }
    if socket.closed_by_client {
        let finishing = Box::pin(socket.submit_last_writes(server, &mut state));
        let _ =
            tokio::time::timeout(Duration::from_millis(ABANDONED_WRITE_MS_MAX), finishing).await;

        let sessions = server.node.sessions();
        let channel = state.channel();
        sessions.on_client_disconnect(channel.session(), Some(channel.owner()));
        sessions.on_connection_closed(peer, channel.session());
    }

    // Even a last reply would make a lock holder trust its session for longer than the leader does.
    let unsent = state.output().get(socket.sent..).unwrap_or_default();
    let unsent = if unsent.is_empty() || socket.heartbeats.may_send() { unsent } else { &[] };

    // A client that has left needs no TLS alert, which would only be answered with a reset.
    if socket.closed_by_client && unsent.is_empty() {
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, socket.stream.flush()).await;
    } else {
        flush_and_close(&mut socket.stream, unsent).await;
    }
    reason
}

/// Awaits `opening`. After `PENDING_TIMEOUT`, the client stops counting as pending.
async fn await_first_message<T>(
    pending: Option<PendingClient>,
    opening: impl Future<Output = T>,
) -> T {
    let mut opening = std::pin::pin!(opening);
    match tokio::time::timeout(PENDING_TIMEOUT, &mut opening).await {
        Ok(opened) => opened,
        Err(_) => {
            drop(pending);
            opening.await
        }
    }
}

/// The first message on a connection.
enum FirstMessage {
    Connect(ConnectRequest),
    Word(FourLetterWord),
}

/// Reads a connect request or a four-letter word. They cannot be confused, because no word is a
/// valid frame length.
async fn read_first_message(
    stream: &mut Stream<TcpStream>,
    input: &mut BytesMut,
) -> Result<FirstMessage, &'static str> {
    loop {
        if let Some(word) = input.first_chunk::<4>().and_then(|bytes| FourLetterWord::parse(bytes))
        {
            return Ok(FirstMessage::Word(word));
        }

        match split_frame(input, ZK_HANDSHAKE_BYTES_MAX) {
            Ok(Some(body)) => {
                let request = Reader::new(body).read().map_err(|_| NOT_ZOOKEEPER)?;
                let length = 4 + body.len();
                input.advance(length);
                return Ok(FirstMessage::Connect(request));
            }
            Ok(None) => {}
            Err(_) => return Err(NOT_ZOOKEEPER),
        }

        read_more(stream, input).await?;
    }
}

/// Waits for more input. Fails with the reason if the connection has ended.
async fn read_more(
    stream: &mut Stream<TcpStream>,
    input: &mut BytesMut,
) -> Result<(), &'static str> {
    input.reserve(ZK_HANDSHAKE_BYTES_MAX);
    stream.readable().await.map_err(|_| "the socket was closed")?;
    match stream.try_read_buf(input) {
        Ok(0) => Err("the client disconnected before establishing a session"),
        Err(err) if err.kind() != io::ErrorKind::WouldBlock => Err("the socket was closed"),
        _ => Ok(()),
    }
}

/// Completes when the client closes the connection. Buffers whatever it sends until then, up to a
/// limit.
async fn wait_for_disconnect(stream: &mut Stream<TcpStream>, input: &mut BytesMut) {
    while input.len() < ZK_INPUT_BYTES_AT_ONCE {
        if read_more(stream, input).await.is_err() {
            return;
        }
    }
    std::future::pending().await
}

/// Tries to send the final `bytes`, and shuts the stream down.
async fn flush_and_close(stream: &mut Stream<TcpStream>, bytes: &[u8]) {
    let sending = async {
        // Ignore errors, because a client that has disconnected does not need the bytes.
        let _ = stream.write_all(bytes).await;
        let _ = stream.shutdown().await;
    };
    let _ = tokio::time::timeout(FLUSH_TIMEOUT, sending).await;
}

/// The socket of a connection that has a session, with its buffering and flow control state.
struct ClientSocket {
    stream: Stream<TcpStream>,
    heartbeats: ConnectionHeartbeats,
    input: BytesMut,
    /// Whether the next request is large and memory has been reserved for all of it, so that it can
    /// be read to the end.
    has_reserved_memory: bool,
    /// While a request is incomplete, when its latest bytes arrived.
    partial_request_since: Option<Instant>,
    /// The number of bytes of the output buffer that have been sent.
    sent: usize,
    /// The number of unsent bytes of the current frame. Only used with TLS.
    frame_left: usize,
    /// While output is pending, when the client last accepted any.
    write_stalled_since: Option<Instant>,
    /// Whether the client has accepted any output since the last periodic check.
    has_sent: bool,
    /// Whether the client closed the connection or its process exited. A network failure does not
    /// count.
    closed_by_client: bool,
    /// A new client's admission slot, which is held until the client has registered.
    turn: Option<AbortOnDropHandle<()>>,
}

/// Returns whether `session` owns an ephemeral znode.
fn has_registered(node: &Node, session: SessionId) -> bool {
    node.local().session(session).is_some_and(|session| session.num_ephemerals() > 0)
}

impl ClientSocket {
    /// Runs the connection's event loop until the connection must be closed. The error is the
    /// reason.
    async fn serve(
        &mut self,
        server: &ZkServer,
        state: &mut ConnectionState,
        timeout_ms: u32,
    ) -> Result<Infallible, &'static str> {
        let node = &server.node;
        let timeout = Duration::from_millis(timeout_ms.into());
        let touch_interval = (timeout / 4).clamp(TOUCH_INTERVAL_MIN, TOUCH_INTERVAL_MAX);
        let mut next_check =
            std::pin::pin!(tokio::time::sleep(self.heartbeats.time_until_overdue()));
        let mut was_overdue = false;

        let mut task: Option<BackgroundTask> = None;
        let mut is_notified = true;
        let mut was_reading = true;
        let mut last_activity_us = node.now_micros();

        loop {
            if state.has_deleted_user() {
                return Err("the client's user was removed");
            }
            if node.access().is_blocked(state.channel().authority()) {
                // A client names its user only after it has connected. It would do so in a loop,
                // and each attempt would renew its session.
                node.access().record_client(state.channel().session(), state.channel().authority());
                Box::pin(tokio::time::sleep(BLOCKED_DELAY)).await;
                return Err("an operator has blocked the client");
            }

            // Parse the buffered requests, and process them and any notifications.
            let now_us = node.now_micros();
            let parsed = self.parse_frames(state, server.section.frame_bytes_max, now_us);
            if std::mem::take(&mut is_notified) || state.has_work() {
                let waiting = state.pending_len();
                state.advance(node.now_micros())?;
                if state.pending_len() < waiting {
                    self.heartbeats.record_reply();

                    // A client that was waiting for replies does not count as silent.
                    if now_us - last_activity_us >= touch_interval.as_micros() as u64 {
                        last_activity_us = now_us;
                        self.heartbeats.touch();
                    }
                }
            }

            if self.turn.is_some() && has_registered(node, state.channel().session()) {
                self.turn = None;
            }

            // Send what is ready before failing on a bad frame, so that earlier requests still get
            // their replies.
            let is_held = !state.output().is_empty() && !self.heartbeats.may_send();
            if !is_held {
                self.send(state.output())?;
            }
            state.report_usage();
            parsed?;

            // Account for memory. A large request reserves its whole length, so that it can
            // complete.
            let length = self.next_frame_len().min(server.section.frame_bytes_max);
            self.has_reserved_memory =
                length > ZK_BYTES_FREE && (self.has_reserved_memory || !state.is_memory_short());
            let buffered = self.input.len().max(if self.has_reserved_memory { length } else { 0 });
            state.update_memory(buffered, self.sent);

            // If more work is ready, only yield to other tasks before continuing.
            let has_more_frames =
                state.accepts_requests() && self.has_frame(server.section.frame_bytes_max);
            if has_more_frames || state.is_output_unblocked() {
                tokio::task::yield_now().await;
                continue;
            }

            if task.is_none() {
                task = state.background_task();
            }

            // Apply backpressure by not reading the socket.
            let is_short = state.is_memory_short();
            let is_paused =
                is_short && self.input.len() > ZK_BYTES_FREE && !self.has_reserved_memory;
            let waits_for_memory = is_paused || is_short && state.has_work();
            let is_reading = state.accepts_requests() && !is_paused;
            if !is_reading {
                // The client is not at fault for an incomplete request while the node is not
                // reading.
                self.partial_request_since = None;
            }
            if std::mem::replace(&mut was_reading, is_reading) && !is_reading {
                next_check.as_mut().reset(Instant::now() + touch_interval);
            }

            let stall_timeout = Duration::from_millis(ZK_PART_MS_MAX);
            let write_stalled_since = self.write_stalled_since.filter(|_| !is_held);
            let since = write_stalled_since.into_iter().chain(self.partial_request_since).min();
            let stall_timer = since.map(|since| sleep_until(since + stall_timeout));

            // Output that is held needs a heartbeat. If the node is not reading, room in the socket
            // stands in for one.
            let needs_heartbeat = is_held && !is_reading && !self.heartbeats.is_confirming();
            let is_writing = needs_heartbeat || !is_held && !state.output().is_empty();
            let interest = match (is_reading, is_writing) {
                (true, false) => Some(Interest::READABLE),
                (true, true) => Some(Interest::READABLE | Interest::WRITABLE),
                (false, true) => Some(Interest::WRITABLE),
                (false, false) => None,
            };

            let is_routine = state.output().len() <= PING_REPLY_BYTES;

            tokio::select! {
                // A fixed order lets the simulation repeat a run. Events that happen only once come
                // first, so that a busy socket cannot starve them.
                biased;
                () = self.heartbeats.wait_for_confirmation(is_routine), if is_held => {}
                Some(completion) = OptionFuture::from(task.as_mut()) => {
                    task = None;
                    completion?(state);
                }
                () = next_check.as_mut() => {
                    // Let the client go while it can still save its session on another node. Check
                    // twice, because this process may only just have resumed from a pause.
                    let remaining = self.heartbeats.time_until_overdue();
                    if std::mem::replace(&mut was_overdue, remaining.is_zero()) && remaining.is_zero() {
                        return Err("this node has no leader to confirm the client's heartbeat");
                    }

                    let pause = if is_reading { remaining } else { remaining.min(touch_interval) };
                    let pause = if remaining.is_zero() { NodeCluster::FAILOVER_CONFIRMATION } else { pause };
                    next_check.as_mut().reset(Instant::now() + pause + CLOCK_STEP);

                    // Keep the session alive while the node is not reading its requests, unless the
                    // client accepts no replies and so may be hung.
                    let accepts_output = std::mem::take(&mut self.has_sent) || state.has_output_capacity();
                    if !is_reading && accepts_output {
                        self.heartbeats.touch();
                    }
                }
                ready = self.stream.ready(interest) => {
                    is_notified = state.channel().notified().now_or_never().is_some();

                    if ready.map_err(|err| self.on_socket_error(&err))?.is_readable() && is_reading {
                        self.receive(state.is_memory_short())?;
                        last_activity_us = now_us;
                        self.heartbeats.touch();

                        // Postponing the check costs less than waking up for it between two pings.
                        // The second check of an overdue heartbeat must follow the first promptly.
                        let now = Instant::now();
                        if !was_overdue && next_check.deadline() < now + timeout / 2 {
                            next_check.as_mut().reset(now + self.heartbeats.time_until_overdue());
                        }
                    } else if needs_heartbeat {
                        self.heartbeats.touch();
                    }
                }
                () = state.channel().notified() => is_notified = true,
                () = tokio::time::sleep(RESUBMIT_DELAY), if state.has_unsubmitted_write() => {}
                () = tokio::time::sleep(MEMORY_BACKOFF), if waits_for_memory => {}
                Some(()) = OptionFuture::from(stall_timer) => {
                    return Err("the client is not reading responses, or did not complete its request");
                }
            }
        }
    }

    /// Submits the writes that a client has sent before it closed the connection. Many clients do
    /// not wait for the reply to `closeSession`.
    ///
    /// These writes cannot undo later ones of the same client, because the tree rejects them once
    /// the session has moved to another connection.
    async fn submit_last_writes(
        &mut self,
        server: &ZkServer,
        state: &mut ConnectionState,
    ) -> Result<(), &'static str> {
        let node = &server.node;
        let frame_bytes_max = server.section.frame_bytes_max;
        let has_more = |socket: &ClientSocket, state: &ConnectionState| {
            socket.has_frame(frame_bytes_max) || state.has_writes_left()
        };

        while !state.has_deleted_user() && !node.access().is_blocked(state.channel().authority()) {
            // If a failed send has revealed the close, the last requests are still in the socket.
            if !has_more(self, state) {
                read_more(&mut self.stream, &mut self.input).await?;
                continue;
            }

            self.parse_frames(state, frame_bytes_max, node.now_micros())?;
            state.advance(node.now_micros())?;

            // Nobody reads the replies, so they must not hold up later requests.
            state.output().clear();
            self.sent = 0;
            if !has_more(self, state) {
                continue;
            }

            match state.background_task() {
                Some(task) => task.await?(state),
                None => {
                    drop(tokio::time::timeout(RESUBMIT_DELAY, state.channel().notified()).await)
                }
            }
        }
        Ok(())
    }

    /// Passes complete frames from the input buffer to `state`, for as long as it accepts them.
    fn parse_frames(
        &mut self,
        state: &mut ConnectionState,
        frame_bytes_max: usize,
        now_us: u64,
    ) -> Result<(), &'static str> {
        while state.accepts_requests() {
            let length = match split_frame(&self.input, frame_bytes_max) {
                Ok(Some(body)) if !state.admit_frame(body) => break,
                Ok(Some(body)) => {
                    state.handle_frame(body, now_us)?;
                    4 + body.len()
                }
                Ok(None) => break,
                Err(_) => return Err(BAD_LENGTH),
            };
            self.input.advance(length);
            self.has_reserved_memory = false;
        }

        if self.input.is_empty() {
            // An idle connection keeps no buffer.
            self.input = BytesMut::new();
        }

        // Leftover input counts against the client only while the node is accepting requests.
        let is_partial =
            !self.input.is_empty() && state.accepts_requests() && !self.has_frame(frame_bytes_max);
        self.partial_request_since =
            is_partial.then(|| self.partial_request_since.unwrap_or_else(Instant::now));
        Ok(())
    }

    fn has_frame(&self, frame_bytes_max: usize) -> bool {
        !matches!(split_frame(&self.input, frame_bytes_max), Ok(None))
    }

    /// Returns the length of the next frame including its prefix, or 0 if the prefix has not
    /// arrived.
    fn next_frame_len(&self) -> usize {
        self.input.first_chunk().map_or(0, |length| 4 + u32::from_be_bytes(*length) as usize)
    }

    /// Reads the available bytes, up to a limit. If a read does not fill the buffer, tokio knows
    /// that the socket is drained, which saves a system call.
    fn receive(&mut self, is_memory_short: bool) -> Result<(), &'static str> {
        let is_paused = is_memory_short && !self.has_reserved_memory;
        let max = if is_paused { ZK_BYTES_FREE } else { ZK_INPUT_BYTES_AT_ONCE };

        let mut received = 0;
        while received < max {
            self.input.reserve(16 << 10);
            match self.stream.read_buf(&mut self.input).now_or_never() {
                None => break,
                Some(Ok(0)) => {
                    self.closed_by_client = true;
                    return Err("the client closed the connection");
                }
                Some(Ok(count)) => {
                    received += count;
                    self.partial_request_since = None;
                }
                Some(Err(err)) => return Err(self.on_socket_error(&err)),
            }
        }
        Ok(())
    }

    /// Records whether the socket error `err` means that the client closed the connection. Returns
    /// the reason for closing it.
    fn on_socket_error(&mut self, err: &io::Error) -> &'static str {
        self.closed_by_client =
            matches!(err.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe);
        "the socket was closed"
    }

    /// Writes as much of `output` as the socket accepts.
    fn send(&mut self, output: &mut Vec<u8>) -> Result<(), &'static str> {
        let before = self.sent;
        while self.sent < output.len() {
            let mut bytes = &output[self.sent..];
            if let Stream::Secure(_) = &self.stream {
                // Send each frame in its own TLS record, because kazoo waits on the socket even if
                // its TLS layer has already buffered the next frame.
                if self.frame_left == 0 {
                    let length = bytes.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
                    self.frame_left = size_of_val(&length) + length as usize;
                }
                bytes = &bytes[..self.frame_left.min(bytes.len())];
            }

            match self.stream.try_write(bytes) {
                Ok(count) => {
                    self.sent += count;
                    self.frame_left = self.frame_left.saturating_sub(count);
                    self.has_sent = true;
                }
                Err(err) if err.kind() == io::ErrorKind::WouldBlock => break,
                Err(err) => return Err(self.on_socket_error(&err)),
            }
        }

        self.write_stalled_since = match self.write_stalled_since {
            _ if self.sent == output.len() => None,
            Some(since) if self.sent == before => Some(since),
            _ => Some(Instant::now()),
        };

        // Discard the bytes that have been sent.
        if self.sent == output.len() {
            self.sent = 0;
            output.clear();
            output.shrink_to(BUFFER_BYTES_KEPT);
        } else if self.sent >= ZK_OUTPUT_BYTES_MAX {
            output.drain(..self.sent);
            self.sent = 0;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use roost_cluster::node::Node;
    use roost_core::jute::{
        Jute, Request, RequestHeader, SetData, WriteOp, append_frame, append_message,
    };
    use roost_core::types::Data;
    use roost_net::testing::PollDeadline;

    use super::*;
    use crate::zk::limits::ZK_CONNECTIONS_MAX;

    #[tokio::test]
    async fn request_that_waits_for_memory_does_not_time_out() {
        const BYTES: usize = 200_000;
        let node = Node::in_memory().await;
        let server = ZkServer::for_test(node.clone());
        let reserved = server.memory.all_but(0);

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        let slot = server.metrics.try_register(server.address, ZK_CONNECTIONS_MAX, 0).unwrap();
        let port = Port::default();
        let mut serving = std::pin::pin!(serve_connection(&server, &port, accepted, &slot, None));

        let mut bytes = Vec::new();
        append_frame(&mut bytes, |writer| ConnectRequest::new(60_000).write(writer));
        let data = Some(Data::new(&[7; BYTES]));
        let set = SetData { path: "/".to_owned(), data, version: -1 };
        let set = Request::Write(WriteOp::SetData(set));
        let header = RequestHeader { xid: 1, opcode: set.opcode() };
        append_message(&mut bytes, &header, |writer| set.encode(writer));
        let (first, rest) = bytes.split_at(BYTES / 2);

        let client_task = async {
            client.write_all(first).await.unwrap();
            let deadline = PollDeadline::start();
            while server.memory.taken() == server.memory.max() {
                deadline.check();
                tokio::task::yield_now().await;
            }
            node.advance_time(ZK_PART_MS_MAX + 1_000).await;
            drop(reserved);
            client.write_all(rest).await.unwrap();
            let deadline = PollDeadline::start();
            while node.local().get("/").unwrap().data().is_none_or(|data| data.len() != BYTES) {
                deadline.check();
                tokio::task::yield_now().await;
            }
        };

        tokio::select! {
            reason = &mut serving => panic!("{reason}"),
            () = client_task => {}
        }
    }

    #[tokio::test]
    async fn disconnect_during_the_handshake_is_detected_despite_pending_input() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        let mut accepted = Stream::Plain(accepted);

        client.write_all(b"the next request").await.unwrap();
        accepted.readable().await.unwrap();

        let mut input = BytesMut::new();
        {
            let mut disconnect = std::pin::pin!(wait_for_disconnect(&mut accepted, &mut input));
            assert!(futures::poll!(disconnect.as_mut()).is_pending(), "it is there");
            drop(client);
            disconnect.await;
        }
        assert_eq!(input, "the next request");
    }
}
