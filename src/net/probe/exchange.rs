//! HTTP requests over a dedicated, unpooled connection.

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::{http1, http2};
use hyper::rt::Executor;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::threads::boxed;
use crate::tls::Duplex;

/// The body of a request.
pub type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Creates a request body that contains `bytes`.
pub fn full_body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// The futures are boxed, because otherwise every crate that calls an async function of this module
/// would compile hyper's code again.
type HttpFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, hyper::Error>> + Send + 'a>>;

/// An HTTP client connection. Dropping it closes the connection.
pub struct HttpConnection {
    sender: RequestSender,
    tasks: ConnectionTasks,
}

enum RequestSender {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

/// The background tasks of a connection. Owning them allows aborting them. Otherwise, hyper would
/// keep the connection open for as long as a request is in flight.
#[derive(Clone, Default)]
struct ConnectionTasks(Arc<Mutex<JoinSet<()>>>);

impl<F: Future<Output: Send> + Send + 'static> Executor<F> for ConnectionTasks {
    fn execute(&self, task: F) {
        self.0.lock().spawn(boxed(async move { drop(task.await) }));
    }
}

impl HttpConnection {
    /// Performs the HTTP/1 or HTTP/2 handshake over `stream`.
    pub fn open(stream: Box<dyn Duplex>, is_http2: bool) -> HttpFuture<'static, HttpConnection> {
        Box::pin(async move {
            let io = TokioIo::new(stream);
            let tasks = ConnectionTasks::default();
            let sender = if is_http2 {
                let (sender, driver) = http2::handshake(tasks.clone(), io).await?;
                tasks.execute(driver);
                RequestSender::Http2(sender)
            } else {
                let mut builder = http1::Builder::new();
                let (sender, driver) = builder.title_case_headers(true).handshake(io).await?;
                tasks.execute(driver);
                RequestSender::Http1(sender)
            };
            Ok(HttpConnection { sender, tasks })
        })
    }

    /// Sends `request` and returns as soon as the response headers arrive.
    pub fn send(&mut self, request: Request<Body>) -> HttpFuture<'_, Response<Incoming>> {
        match &mut self.sender {
            RequestSender::Http1(sender) => Box::pin(sender.send_request(request)),
            RequestSender::Http2(sender) => Box::pin(sender.send_request(request)),
        }
    }
}

impl Drop for HttpConnection {
    fn drop(&mut self) {
        self.tasks.0.lock().abort_all();
    }
}

/// Reads at least the first `len` bytes of `body`, or less if the body is shorter or the connection
/// fails.
pub(super) async fn read_prefix(mut body: Incoming, len: usize) -> Vec<u8> {
    let mut prefix = Vec::new();
    while prefix.len() < len
        && let Some(Ok(frame)) = body.frame().await
    {
        prefix.extend(frame.into_data().unwrap_or_default());
    }
    prefix
}
