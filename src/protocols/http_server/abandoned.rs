//! Cancels a write whose client has left, even if more requests are pipelined behind it.
//!
//! hyper notices the end of a connection only if it has no unparsed input. The node would keep
//! trying to commit the write, which could then undo the client's newer ones.

use std::convert::Infallible;
use std::time::Duration;

use axum::http::header::CONNECTION;
use axum::response::{IntoResponse, Response};
use futures::future::BoxFuture;

use roost_core::limits::ABANDONED_WRITE_MS_MAX;
use roost_core::types::Error;

use super::socket::SocketHandle;
use crate::services::ServiceError;

/// Runs `handler`, but only for as long after the client has left as any write is still sent.
pub(super) async fn cancel_if_abandoned(
    handler: BoxFuture<'static, Result<Response, Infallible>>,
    socket: SocketHandle,
    reject: fn(ServiceError) -> Response,
) -> Result<Response, Infallible> {
    let abandoned = async {
        socket.wait_until_closed().await;
        tokio::time::sleep(Duration::from_millis(ABANDONED_WRITE_MS_MAX)).await;
    };

    tokio::select! {
        biased;
        response = handler => response,
        // Closing the connection also discards the requests behind this one.
        () = abandoned => {
            Ok(([(CONNECTION, "close")], reject(Error::OutcomeUnknown.into())).into_response())
        }
    }
}
