//! Gives all request handlers of a protocol one type, which shortens the build.
//!
//! axum compiles about 40 functions for each type of handler, and for many of them the compiler
//! proves again that the handler's future is `Send`. With more than a hundred handlers, that is a
//! large part of this crate's build time. Wrap a handler in [`erased!`] to have those functions
//! compiled only once:
//!
//! ```text
//! Router::new().route("/v1/status/leader", get(erased!(read::leader)))
//! ```

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use futures::future::BoxFuture;

/// A handler for a router with the state `S`, behind a function pointer. axum boxes the future of
/// every handler anyway, so this costs no allocation.
pub(crate) struct ErasedHandler<S>(pub(crate) fn(Request, S) -> BoxFuture<'static, Response>);

// Deriving these two would require `S` to implement them.
impl<S> Copy for ErasedHandler<S> {}

impl<S> Clone for ErasedHandler<S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: 'static> Handler<(), S> for ErasedHandler<S> {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, state: S) -> Self::Future {
        (self.0)(request, state)
    }
}

/// Turns a function, or a closure that captures nothing, into an [`ErasedHandler`].
macro_rules! erased {
    ($handler:expr) => {
        $crate::http_server::ErasedHandler(|request, state| {
            axum::handler::Handler::call($handler, request, state)
        })
    };
}

pub(crate) use erased;
