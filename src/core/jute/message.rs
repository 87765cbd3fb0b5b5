//! The envelope around requests and replies: frames, headers, the connection handshake and events.

use super::wire::record;
use super::{DecodeError, Jute, Reader, Writer};
use crate::types::{Data, EventType, SessionId};

/// Returns the body of the first frame in `buffer`, or `None` if the frame is still incomplete. The
/// whole frame is four bytes longer than its body.
///
/// Fails as soon as the length prefix is negative or exceeds `max`, without waiting for the body.
pub fn split_frame(buffer: &[u8], max: usize) -> Result<Option<&[u8]>, DecodeError> {
    let Some((length, rest)) = buffer.split_first_chunk::<4>() else { return Ok(None) };
    let length = i32::from_be_bytes(*length);
    match usize::try_from(length) {
        Ok(bytes) if bytes <= max => Ok(rest.get(..bytes)),
        _ => Err(DecodeError::FrameLength(length)),
    }
}

/// Appends a length-prefixed frame whose body is produced by `write`.
pub fn append_frame(out: &mut Vec<u8>, write: impl FnOnce(&mut Writer<'_>)) {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    write(&mut Writer::new(out));

    // Fill in the length now that it is known.
    let length = i32::try_from(out.len() - start - 4).expect("a frame is shorter than 2 GiB");
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// Appends a frame that consists of `header` and the body that `write` produces.
pub fn append_message(out: &mut Vec<u8>, header: &impl Jute, write: impl FnOnce(&mut Writer<'_>)) {
    append_frame(out, |writer| {
        header.write(writer);
        write(writer);
    });
}

record! {
    /// The header of every request.
    pub struct RequestHeader {
        /// A client-chosen request id, which the reply echoes. See [`xids`] for the reserved
        /// values.
        pub xid: i32,
        /// The type of the request. See [`opcodes`](super::opcodes).
        pub opcode: i32,
    }

    /// The header of every reply and event.
    pub struct ReplyHeader {
        /// The `xid` of the request that this replies to, or [`xids::EVENT`].
        pub xid: i32,
        /// The server's current zxid. The events of all transactions up to it have already been
        /// sent.
        pub zxid: i64,
        /// 0 on success. Otherwise this is the number of a [`Code`](crate::types::Code) or one of
        /// [`errors`](super::errors), and no body follows.
        pub err: i32,
    }
}

/// The reserved values of `xid`.
pub mod xids {
    /// A watch event.
    pub const EVENT: i32 = -1;
    /// A ping or its reply.
    pub const PING: i32 = -2;
    /// An authentication request or its reply.
    pub const AUTH: i32 = -4;
    /// The request with which a reconnected client restores its watches, or its reply.
    pub const SET_WATCHES: i32 = -8;
}

record! {
    /// A client's first message. It has no header.
    pub struct ConnectRequest {
        /// Always 0.
        pub protocol_version: i32,
        /// The highest zxid that the client has seen. A server with an older state must not serve
        /// the client.
        pub last_zxid_seen: i64,
        /// The requested session timeout. It may be negative.
        pub timeout_ms: i32,
        /// The session to resume, or [`SessionId::NONE`] for a new one.
        pub session: SessionId,
        /// The session's secret. For a new session, it is null, empty or all zeros.
        pub password: Option<Data>,
        /// Whether the client accepts a server without a quorum. Clients before ZooKeeper 3.4 omit
        /// this.
        pub read_only: Option<bool>,
    }

    /// The server's first message. It has no header.
    pub struct ConnectResponse {
        /// Always 0.
        pub protocol_version: i32,
        /// The negotiated session timeout, or 0 if the requested session no longer exists.
        pub timeout_ms: i32,
        /// The session id, or [`SessionId::NONE`] if the requested session no longer exists.
        pub session: SessionId,
        /// The session's 16-byte secret, or all zeros if the requested session no longer exists.
        pub password: Option<Data>,
        /// Whether this server has no quorum. Omitted for clients before ZooKeeper 3.4, which would
        /// read the byte as the start of the next frame.
        pub read_only: Option<bool>,
    }
}

impl ConnectRequest {
    /// Creates a request for a new session with the timeout `timeout_ms`.
    pub fn new(timeout_ms: i32) -> ConnectRequest {
        ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: 0,
            timeout_ms,
            session: SessionId::NONE,
            password: Some(Data::new(&[0; 16])),
            read_only: Some(false),
        }
    }
}

impl ConnectResponse {
    /// Returns whether the session that the client tried to resume has expired.
    pub fn is_expired(&self) -> bool {
        self.timeout_ms <= 0
    }

    /// Returns the request that resumes this session on a new connection, to a server that has
    /// reached `last_zxid_seen`.
    pub fn resume_request(&self, last_zxid_seen: i64) -> ConnectRequest {
        let session = self.session;
        let password = self.password.clone();
        ConnectRequest { last_zxid_seen, session, password, ..ConnectRequest::new(self.timeout_ms) }
    }

    /// Returns the response for a client whose session has expired.
    pub fn expired(request: &ConnectRequest) -> ConnectResponse {
        ConnectResponse {
            protocol_version: 0,
            timeout_ms: 0,
            session: SessionId::NONE,
            password: Some(Data::new(&[0; 16])),
            read_only: request.read_only.map(|_| false),
        }
    }
}

/// The only session state that a server ever sends in an event. Client libraries generate all other
/// states themselves.
pub const KEEPER_STATE_CONNECTED: i32 = 3;

impl Jute for EventType {
    fn read(reader: &mut Reader<'_>) -> Result<EventType, DecodeError> {
        let number = reader.read()?;
        let mut types = EventType::ALL.into_iter();
        types.find(|event| event.number() == number).ok_or(DecodeError::UnknownEvent(number))
    }

    fn write(&self, writer: &mut Writer<'_>) {
        self.number().write(writer);
    }
}

record! {
    /// The body of a watch event.
    pub struct WatcherEvent {
        /// The type of change.
        pub event: EventType,
        /// Always [`KEEPER_STATE_CONNECTED`].
        pub state: i32,
        /// The path that changed.
        pub path: String,
    }
}
