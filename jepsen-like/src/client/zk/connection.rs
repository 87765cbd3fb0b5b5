//! A single connection to a ZooKeeper server. Its errors tell whether a request may have taken
//! effect.

use std::time::Duration;

use roost::jute::{ConnectRequest, Request, Response, opcodes};
use roost::types::{Code, Data, SessionId};
use roost::zk_client::{self, SharedConnection};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::client::{Reply, RequestError, Session};
use crate::history::kv::Rejection;

/// The reason with which the client closes a connection after a failed request.
const GIVEN_UP: &str = "it failed before";

/// The zxid and the body of a response.
pub(super) type ZxidResponse = (u64, Response);

/// The session that a new connection asks for.
#[derive(Clone, Copy)]
pub(super) enum SessionRequest<'a> {
    /// Resume an existing session.
    Attach(&'a Session),
    /// Create a session.
    New { timeout_ms: u64 },
}

/// A connection with a session. Dropping it closes the connection, but not the session.
pub(super) struct Connection {
    pub(super) session: Session,
    pub(super) shared: SharedConnection,
    request_timeout: Duration,
}

impl Connection {
    /// Connects to `addr`, whose server must have reached `seen_zxid`. A new session may have been
    /// created even if this fails.
    pub(super) async fn open(
        addr: &str,
        request_timeout: Duration,
        request: SessionRequest<'_>,
        seen_zxid: u64,
    ) -> Reply<Connection> {
        let is_new = matches!(request, SessionRequest::New { .. });

        // Opening a new session counts as a write, so its outcome is unknown if no response
        // arrives.
        let failed =
            |reason: String| RequestError::no_response(is_new, format!("{addr}: {reason}"));

        let timeout_ms = match request {
            SessionRequest::Attach(session) => session.timeout_ms,
            SessionRequest::New { timeout_ms } => timeout_ms,
        };
        let mut hello = ConnectRequest::new(i32::try_from(timeout_ms).unwrap_or(i32::MAX));
        hello.last_zxid_seen = i64::try_from(seen_zxid).unwrap_or(i64::MAX);
        if let SessionRequest::Attach(session) = request {
            hello.session = session.id.parse().unwrap_or(SessionId::NONE);
            hello.password = Some(Data::new(&session.secret));
        }

        let opening = async {
            let stream = TcpStream::connect(addr).await;
            let stream = stream.map_err(|err| RequestError::Failed(format!("{addr}: {err}")))?;
            let _ = stream.set_nodelay(true);
            let opened = zk_client::Connection::open(Box::new(stream), &hello).await;
            opened.map_err(|err| failed(err.to_string()))
        };
        let opened = timeout(request_timeout, opening).await;
        let connection = opened.map_err(|_| failed("timed out opening a session".into()))??;

        let response = &connection.session;
        if response.is_expired() {
            return Err(RequestError::Expired);
        }

        let session = Session {
            id: response.session.to_string(),
            secret: response.password.as_deref().unwrap_or_default().to_vec(),
            timeout_ms: u64::try_from(response.timeout_ms).unwrap_or(0),
        };
        let shared = SharedConnection::new(connection, false);
        Ok(Connection { session, shared, request_timeout })
    }

    /// Sends a request and returns its response.
    pub(super) async fn call(&self, request: Request, is_write: bool) -> Reply<ZxidResponse> {
        self.call_all(vec![request], is_write).await
    }

    /// Pipelines `requests` and returns the first error or else the last response. Closes the
    /// connection after any error that is not a response from the server.
    pub(super) async fn call_all(
        &self,
        requests: Vec<Request>,
        is_write: bool,
    ) -> Reply<ZxidResponse> {
        if !self.shared.is_open() {
            return Err(RequestError::Failed("the connection was closed".into()));
        }

        let opcodes: Vec<i32> = requests.iter().map(Request::opcode).collect();
        let sent = timeout(self.request_timeout, self.shared.ask_all(requests)).await;
        let reply = match sent.unwrap_or_else(|_| Err("timed out waiting for a response".into())) {
            Ok(responses) => {
                let replies = opcodes.into_iter().zip(responses).map(|(opcode, (zxid, result))| {
                    let mapped =
                        result.map(|response| (u64::try_from(zxid).unwrap_or(0), response));
                    mapped.map_err(|err| classify_error(err, opcode))
                });
                replies
                    .reduce(|earlier, reply| earlier.and(reply))
                    .expect("each request has a reply")
            }
            Err(reason) => Err(RequestError::no_response(is_write, reason)),
        };

        if reply.as_ref().is_err_and(|error| !error.is_response()) {
            self.shared.close(GIVEN_UP);
        }
        reply
    }

    /// Waits until the server closes the connection, and discards watch events meanwhile.
    ///
    /// Never returns if the client gives up first. Its request timeout is shorter than that of a
    /// real library, which would still consider itself connected.
    pub(super) async fn closed_by_server(&self) {
        loop {
            match self.shared.event().await {
                Ok(_) => {}
                Err(reason) if reason == GIVEN_UP => return std::future::pending().await,
                Err(_) => return,
            }
        }
    }
}

/// Classifies a ZooKeeper error code by whether the request may have taken effect.
pub(super) fn classify_error(err: i32, opcode: i32) -> RequestError {
    let is = |code: Code| err == code.number();
    if is(Code::NoNode) {
        RequestError::Refused(Rejection::NoNode)
    } else if is(Code::NodeExists) {
        RequestError::Refused(Rejection::NodeExists)
    } else if is(Code::BadVersion) {
        RequestError::Refused(Rejection::BadVersion)
    } else if is(Code::SessionExpired) {
        RequestError::Expired
    } else if err < Code::NoNode.number() {
        // An API error: the server rejected the request and changed nothing.
        RequestError::Denied(format!("error {err}"))
    } else {
        // A system error, after which the outcome of a write is unknown.
        let is_read = matches!(
            opcode,
            opcodes::GET_DATA | opcodes::EXISTS | opcodes::GET_CHILDREN | opcodes::MULTI_READ
        );
        RequestError::no_response(!is_read, format!("error {err}"))
    }
}
