//! A low-level connection to a ZooKeeper server, which yields its messages one at a time.

use std::collections::VecDeque;
use std::error::Error;
use std::io::{self, ErrorKind};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::ToSocketAddrs;
use tokio::time::Instant;

use roost_core::jute::{
    ConnectRequest, ConnectResponse, Jute, Reader, ReplyHeader, Request, RequestHeader, Response,
    WatcherEvent, Writer, append_frame, append_message, opcodes, split_frame, xids,
};
use roost_net::dial;
use roost_net::tls::Duplex;

/// The largest frame accepted from a server. It is enough for a list of a million children.
const FRAME_BYTES_MAX: usize = 128 << 20;
/// The number of bytes to read from the socket at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// The zxid of a reply, and either its body or its error code.
pub type ZkReply = (i64, Result<Response, i32>);

/// A message from the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// A watched znode has changed.
    Event {
        /// The zxid of the change, or -1 if it happened before the client reconnected.
        zxid: i64,
        /// The watch event.
        event: WatcherEvent,
    },
    /// The reply to a request.
    Reply {
        /// The xid of the request.
        xid: i32,
        /// The latest zxid that the reply may reflect.
        zxid: i64,
        /// The response body, or the error code.
        result: Result<Response, i32>,
    },
}

/// A connection that has completed its handshake. Dropping it closes the connection, but the
/// session stays alive until it times out.
pub struct Connection {
    /// The server's response to the handshake.
    pub session: ConnectResponse,
    reader: ReadHalf<Box<dyn Duplex>>,
    writer: WriteHalf<Box<dyn Duplex>>,
    read_buf: BytesMut,
    write_buf: BytesMut,
    /// Whether all queued bytes, including those buffered by TLS, have been written to the socket.
    is_flushed: bool,
    last_xid: i32,
    /// The xids and opcodes of the requests that are awaiting a reply, excluding pings.
    pending: VecDeque<(i32, i32)>,
    /// When data was last received from the server.
    pub(super) last_received_at: Instant,
}

fn invalid(reason: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}

impl Connection {
    /// Connects to `server` in plaintext. Fails like [`open`](Connection::open).
    pub async fn connect(
        server: impl ToSocketAddrs,
        hello: &ConnectRequest,
    ) -> io::Result<Connection> {
        let socket = dial::connect(server).await?;
        socket.set_nodelay(true)?;
        Connection::open(Box::new(socket), hello).await
    }

    /// Opens or resumes a session over `stream`. Use [`ConnectResponse::is_expired`] to check
    /// whether a resumed session has expired.
    ///
    /// Fails with `UnexpectedEof` if the server closes the connection, and with `InvalidData` if it
    /// speaks another protocol.
    pub async fn open(stream: Box<dyn Duplex>, hello: &ConnectRequest) -> io::Result<Connection> {
        let (from, to) = tokio::io::split(stream);
        let mut connection = Connection {
            session: ConnectResponse::expired(hello),
            reader: from,
            writer: to,
            read_buf: BytesMut::new(),
            write_buf: BytesMut::new(),
            is_flushed: true,
            last_xid: 0,
            pending: VecDeque::new(),
            last_received_at: Instant::now(),
        };

        let mut frame = Vec::new();
        append_frame(&mut frame, |writer| hello.write(writer));
        connection.push_raw(&frame);

        let response = connection.frame().await?;
        connection.session = Reader::new(&response).read().map_err(invalid)?;
        Ok(connection)
    }

    /// Queues `request` and returns its xid. It is sent by [`flush`](Connection::flush), or while
    /// waiting for the next message.
    pub fn push(&mut self, request: &Request) -> i32 {
        self.push_body(request.opcode(), |writer| request.encode(writer))
    }

    /// Like [`push`](Connection::push), but with an arbitrary opcode and body.
    pub fn push_body(&mut self, opcode: i32, write: impl FnOnce(&mut Writer<'_>)) -> i32 {
        let xid = match opcode {
            opcodes::PING => xids::PING,
            opcodes::AUTH => xids::AUTH,
            opcodes::SET_WATCHES | opcodes::SET_WATCHES2 => xids::SET_WATCHES,
            _ => {
                self.last_xid = self.last_xid.checked_add(1).unwrap_or(1);
                self.last_xid
            }
        };
        if xid != xids::PING {
            self.pending.push_back((xid, opcode));
        }

        let mut frame = Vec::new();
        append_message(&mut frame, &RequestHeader { xid, opcode }, write);
        self.push_raw(&frame);
        xid
    }

    /// Queues raw bytes, which need not be a valid request. Any reply can only be read with
    /// [`frame`](Connection::frame).
    pub fn push_raw(&mut self, bytes: &[u8]) {
        self.write_buf.extend_from_slice(bytes);
        self.is_flushed = false;
    }

    /// Sends all queued bytes. If the server has closed the connection, reading reports it once the
    /// remaining messages have been consumed.
    pub async fn flush(&mut self) {
        send(&mut self.writer, &mut self.write_buf).await;
        self.is_flushed = true;
    }

    /// Sends `request` and returns its reply. Any events that arrive first are discarded.
    pub async fn ask(&mut self, request: &Request) -> io::Result<ZkReply> {
        let request_xid = self.push(request);
        loop {
            match self.next().await? {
                Message::Reply { xid, zxid, result } if xid == request_xid => {
                    return Ok((zxid, result));
                }
                _ => {}
            }
        }
    }

    /// Returns the next message, sending queued requests in the meantime. Fails like
    /// [`open`](Connection::open). Cancel safe.
    pub async fn next(&mut self) -> io::Result<Message> {
        let frame = self.frame().await?;
        let mut reader = Reader::new(&frame);
        let ReplyHeader { xid, zxid, err } = reader.read().map_err(invalid)?;

        let opcode = match xid {
            xids::EVENT => {
                let event = reader.read().map_err(invalid)?;
                return Ok(Message::Event { zxid, event });
            }
            // Servers reply to pings out of order.
            xids::PING => opcodes::PING,
            _ => match self.pending.pop_front() {
                Some((expected_xid, opcode)) if expected_xid == xid => opcode,
                _ => {
                    return Err(invalid(format!(
                        "the server responded to request {xid} out of order"
                    )));
                }
            },
        };

        let result = match err {
            // A decoding error, such as a name that is not UTF-8, only fails this request.
            0 => Response::decode(opcode, reader.rest()).map_err(|err| err.code().number()),
            err => Err(err),
        };
        Ok(Message::Reply { xid, zxid, result })
    }

    /// Returns the next frame without its length prefix, sending queued requests in the meantime.
    /// Fails like [`open`](Connection::open). Cancel safe.
    pub async fn frame(&mut self) -> io::Result<BytesMut> {
        loop {
            let body = split_frame(&self.read_buf, FRAME_BYTES_MAX).map_err(invalid)?;
            if let Some(length) = body.map(<[u8]>::len) {
                self.read_buf.advance(4);
                return Ok(self.read_buf.split_to(length));
            }

            self.read_buf.reserve(CHUNK_BYTES);
            tokio::select! {
                biased;
                () = send(&mut self.writer, &mut self.write_buf), if !self.is_flushed => self.is_flushed = true,
                received = self.reader.read_buf(&mut self.read_buf) => {
                    if received? == 0 {
                        return Err(ErrorKind::UnexpectedEof.into());
                    }
                    self.last_received_at = Instant::now();
                }
            }
        }
    }
}

/// Writes and flushes `unsent`, or discards it if the connection is lost. Cancel safe.
async fn send(writer: &mut WriteHalf<Box<dyn Duplex>>, unsent: &mut BytesMut) {
    if writer.write_all_buf(unsent).await.is_err() || writer.flush().await.is_err() {
        unsent.clear();
    }
}
