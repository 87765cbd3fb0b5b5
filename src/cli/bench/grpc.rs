//! A minimal gRPC client for the benchmarks that simulate etcd and xDS clients.

use std::future::ready;
use std::io;

use bytes::{Buf, BytesMut};
use futures::stream::{self, BoxStream, StreamExt};
use http_body_util::{BodyExt, StreamBody};
use hyper::Request;
use hyper::body::{Bytes, Frame, Incoming};
use hyper::header::{CONTENT_TYPE, TE};
use tokio_util::io::InspectReader;
use tokio_util::sync::CancellationToken;

use roost_net::probe::HttpConnection;
use roost_net::tls::Duplex;

use super::connection::connection_lost;

/// The size of the header before each gRPC message: a compression flag and the length.
const GRPC_HEAD_BYTES: usize = 5;

/// The frames that a client sends.
pub(super) type Frames = BoxStream<'static, io::Result<Frame<Bytes>>>;

/// A gRPC connection, which is closed on drop.
pub(super) struct Grpc {
    host: String,
    connection: HttpConnection,
    /// Cancelled when the server has sent its first bytes, or the connection has failed.
    has_responded: CancellationToken,
}

impl Grpc {
    /// Starts the HTTP/2 handshake with `host`, without waiting for its response.
    pub(super) async fn open(host: String, socket: Box<dyn Duplex>) -> Result<Grpc, String> {
        let has_responded = CancellationToken::new();
        let mut guard = Some(has_responded.clone().drop_guard());
        let socket = InspectReader::new(socket, move |_| drop(guard.take()));

        let connection = HttpConnection::open(Box::new(socket), true).await;
        Ok(Grpc { host, connection: connection.map_err(connection_lost)?, has_responded })
    }

    /// Waits until the server has accepted the connection, or has closed it.
    pub(super) async fn wait_until_ready(&self) {
        self.has_responded.cancelled().await;
    }

    /// Calls `method` with `message`, followed by the frames in `rest`. Returns the first response
    /// message and the remaining ones.
    pub(super) async fn call(
        &mut self,
        method: &str,
        message: Vec<u8>,
        rest: Frames,
    ) -> Result<(Bytes, GrpcResponses), String> {
        let frames = stream::once(ready(Ok(Frame::data(grpc_frame(&message))))).chain(rest).boxed();
        let request = Request::post(format!("http://{}/{method}", self.host))
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .body(StreamBody::new(frames).boxed_unsync())
            .expect("a host and a method are a URL");

        let body = self.connection.send(request).await.map_err(connection_lost)?.into_body();
        let mut responses = GrpcResponses { body, buffer: BytesMut::new() };
        let first = responses.next().await.ok_or("refused")?;
        Ok((first, responses))
    }
}

pub(super) fn grpc_frame(message: &[u8]) -> Bytes {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat().into()
}

/// The response messages of a call.
pub(super) struct GrpcResponses {
    body: Incoming,
    /// The received bytes that have not been returned yet.
    buffer: BytesMut,
}

impl GrpcResponses {
    /// Returns the next message, or `None` at the end of the call. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(mut header) = self.buffer.get(1..GRPC_HEAD_BYTES) {
                let length = header.get_u32() as usize;
                if self.buffer.len() >= GRPC_HEAD_BYTES + length {
                    self.buffer.advance(GRPC_HEAD_BYTES);
                    return Some(self.buffer.split_to(length).freeze());
                }
            }

            let data = self.body.frame().await?.ok()?.into_data().ok()?;
            self.buffer.extend_from_slice(&data);
        }
    }
}
