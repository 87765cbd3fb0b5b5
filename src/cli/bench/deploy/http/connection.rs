//! An HTTP/1.1 connection that runs in its client's task.
//!
//! A background task would cost a task switch for every event. It would also close the socket some
//! time after the client has dropped it, and thousands of such sockets exceed the limit on files.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Fuse};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{ACCEPT_ENCODING, CONTENT_LENGTH};
use hyper::http::request::Builder;
use hyper::{HeaderMap, Method, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::retry::{RequestFailure, STREAM_ENDED};
use crate::cli::bench::connection::{CLIENT_TIMEOUT, CONNECTION_LOST, secure};
use crate::cli::bench::deploy::client::DeployClient;

/// How long the library normally waits for a connection, and then for a response.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The future that reads from and writes to the socket.
type SocketDriver = Fuse<BoxFuture<'static, hyper::Result<()>>>;

/// A request extension that records when the node last completed a handshake, or reported that it
/// is busy with the request.
#[derive(Clone, Default)]
pub(super) struct LatestNotice(Arc<Mutex<Option<Instant>>>);

impl LatestNotice {
    pub(super) fn record(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    pub(super) fn take(&self) -> Option<Instant> {
        self.0.lock().take()
    }
}

pub(super) struct Connection {
    pub(super) host_index: usize,
    headers: HeaderMap,
    sender: http1::SendRequest<Full<Bytes>>,
    driver: SocketDriver,
}

impl Connection {
    /// Connects to the client's current node.
    pub(super) async fn open(
        client: &DeployClient,
        limit: Duration,
    ) -> Result<Connection, RequestFailure> {
        let host_index = client.host_index();
        let open = async {
            let socket = client.connect(host_index).await.map_err(RequestFailure::new)?;
            Connection::over(socket, client, host_index, &[]).await
        };
        timeout(limit, open).await.map_err(|_| RequestFailure::new(CLIENT_TIMEOUT))?
    }

    /// Sets up a connection over `socket`. With TLS, it offers `protocols` through ALPN.
    pub(super) async fn over(
        socket: TcpStream,
        client: &DeployClient,
        host_index: usize,
        protocols: &[&str],
    ) -> Result<Connection, RequestFailure> {
        let host = client.host_at(host_index);
        let headers = host.headers.clone();
        let socket = secure(socket, host, protocols).await;
        let socket = socket.map_err(|_| RequestFailure::new(CONNECTION_LOST))?;

        let (sender, driver) = http1::handshake(TokioIo::new(socket)).await?;
        Ok(Connection { host_index, headers, sender, driver: driver.boxed().fuse() })
    }

    /// Sends a request, and waits for the response headers. Fails if the node rejects the request.
    pub(super) async fn send(
        &mut self,
        mut request: Builder,
        body: String,
        limit: Duration,
    ) -> Result<Response<Incoming>, RequestFailure> {
        // Add the headers that Python's `http.client` adds.
        request = request.header(ACCEPT_ENCODING, "identity");
        if request.method_ref().is_some_and(|method| [Method::POST, Method::PUT].contains(method)) {
            request = request.header(CONTENT_LENGTH, body.len());
        }
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        let mut request =
            request.body(Full::from(body)).map_err(|_| RequestFailure::new("bad_request"))?;
        if let Some(notice) = request.extensions_mut().remove::<LatestNotice>() {
            hyper::ext::on_informational(&mut request, move |_| notice.record());
        }

        let exchange = async {
            self.sender.ready().await?;
            self.sender.send_request(request).await
        };
        let response = drive(&mut self.driver, limit, exchange).await??;

        let status = response.status();
        if !status.is_success() {
            return Err(RequestFailure::from_response(
                status,
                &self.read_all(response.into_body(), limit).await?,
            ));
        }
        Ok(response)
    }

    /// Sends a request, and returns the complete response body.
    pub(super) async fn fetch(
        &mut self,
        request: Builder,
        body: String,
        limit: Duration,
    ) -> Result<Bytes, RequestFailure> {
        let response = self.send(request, body, limit).await?;
        self.read_all(response.into_body(), limit).await
    }

    pub(super) async fn read_all(
        &mut self,
        body: Incoming,
        limit: Duration,
    ) -> Result<Bytes, RequestFailure> {
        Ok(drive(&mut self.driver, limit, body.collect()).await??.to_bytes())
    }

    /// Returns the next chunk of a response body that is not supposed to end.
    pub(super) async fn read_chunk(
        &mut self,
        body: &mut Incoming,
        limit: Duration,
    ) -> Result<Bytes, RequestFailure> {
        match drive(&mut self.driver, limit, body.frame()).await? {
            Some(frame) => Ok(frame?.into_data().unwrap_or_default()),
            None => Err(RequestFailure::new(STREAM_ENDED)),
        }
    }
}

/// Runs `driver` until `work` completes, for at most `limit`.
async fn drive<T>(
    driver: &mut SocketDriver,
    limit: Duration,
    work: impl Future<Output = T>,
) -> Result<T, RequestFailure> {
    let mut work = pin!(work);
    let both = poll_fn(|context| {
        // If the connection fails, so does `work`.
        let _ = driver.poll_unpin(context);
        let result = work.as_mut().poll(context);
        if result.is_ready() {
            return result;
        }

        // Send what `work` has queued now. Otherwise, a request would wait for all other clients'
        // tasks while its timeout is running.
        let _ = driver.poll_unpin(context);
        work.as_mut().poll(context)
    });
    timeout(limit, both).await.map_err(|_| RequestFailure::new(CLIENT_TIMEOUT))
}
