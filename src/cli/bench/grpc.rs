//! A minimal gRPC client for the reconnect storm benchmark.

use std::future::ready;
use std::io;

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
    /// message and the remaining body.
    pub(super) async fn call(
        &mut self,
        method: &str,
        message: Vec<u8>,
        rest: Frames,
    ) -> Result<(Bytes, Incoming), String> {
        let frames = stream::once(ready(Ok(Frame::data(grpc_frame(&message))))).chain(rest).boxed();
        let request = Request::post(format!("http://{}/{method}", self.host))
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .body(StreamBody::new(frames).boxed_unsync())
            .expect("a host and a method are a URL");

        let mut response =
            self.connection.send(request).await.map_err(connection_lost)?.into_body();
        let first = next_message(&mut response).await.ok_or("refused")?;
        Ok((first, response))
    }
}

pub(super) fn grpc_frame(message: &[u8]) -> Bytes {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat().into()
}

/// Returns the start of the next message, or `None` at the end of the call. Servers begin each
/// message in a new frame, unless several are ready at the same time.
pub(super) async fn next_message(response: &mut Incoming) -> Option<Bytes> {
    let mut frame = response.frame().await?.ok()?.into_data().ok()?;
    let header = frame.get(1..GRPC_HEAD_BYTES)?;
    let length = u32::from_be_bytes(header.try_into().ok()?) as usize;
    frame.truncate(GRPC_HEAD_BYTES + length);
    Some(frame.slice(GRPC_HEAD_BYTES..))
}
