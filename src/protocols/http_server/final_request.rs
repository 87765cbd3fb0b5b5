//! Finishes the request that closes a session, even if its client has stopped waiting.
//!
//! A request is normally cancelled with its connection, and its client repeats it. A provider that
//! is exiting does not, so its instance would stay listed until the session expires.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Poll, ready};

use axum::http::Method;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::runtime::Handle;

use roost_cluster::fair_limit::Permit;
use roost_net::panics::for_one_client;

pub(super) fn is_final_request(method: &Method, path: &str) -> bool {
    method == Method::DELETE && path.starts_with("/v1/sessions/")
}

/// Wraps `handler` so that it continues in a task of its own if it is dropped before its end. It
/// holds `permit` until then, which bounds the number of such tasks.
pub(super) fn finish_if_cancelled<T: Send + 'static>(
    handler: BoxFuture<'static, T>,
    permit: Permit,
) -> BoxFuture<'static, T> {
    let holding = handler.inspect(move |_| drop(permit)).boxed();
    let mut unfinished = Unfinished(Some(holding));
    poll_fn(move |context| unfinished.poll(context)).boxed()
}

struct Unfinished<T: Send + 'static>(Option<BoxFuture<'static, T>>);

impl<T: Send + 'static> Unfinished<T> {
    fn poll(&mut self, context: &mut std::task::Context<'_>) -> Poll<T> {
        let handler = self.0.as_mut().expect("a finished future is not polled");
        let output = ready!(Pin::new(handler).poll(context));
        self.0 = None;
        Poll::Ready(output)
    }
}

impl<T: Send + 'static> Drop for Unfinished<T> {
    fn drop(&mut self) {
        if let (Some(handler), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn(for_one_client(handler));
        }
    }
}
