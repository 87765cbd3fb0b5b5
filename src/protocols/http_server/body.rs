//! Reads request bodies, and bounds the total memory that they use.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use bytes::BytesMut;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

use roost_cluster::fair_limit::{ClientNetwork, FairLimit, Permit};
use roost_cluster::node::Node;
use roost_core::identity::Peer;
use roost_core::limits::{BODY_BYTES_DRAINED_MAX, HTTP_BODY_MS_MAX};
use roost_core::types::Error;
use roost_net::text::strip_bom;

use super::estimate_memory;
use crate::services::ServiceError;

/// The retry delay in ms for a request whose body does not fit in the memory budget.
const RETRY_AFTER_MS: u64 = 100;

/// A body that grows by no more than this many bytes needs no reservation, so that registrations
/// and heartbeats never wait behind a large request.
const FREE_BYTES_MAX: usize = 64 << 10;

/// Waits for the memory to parse the request body `json`. Keep the permit until the response has
/// been built: the ops, events and results of a multi take the place of its parsed objects.
pub(crate) async fn reserve_json_memory(
    node: &Node,
    json: &[u8],
) -> Result<Option<OwnedSemaphorePermit>, ServiceError> {
    let bytes = estimate_memory(strip_bom(json).as_deref().unwrap_or(json));
    if bytes <= json.len() + FREE_BYTES_MAX {
        return Ok(None);
    }

    // Box the future, so that requests that do not wait stay small.
    Ok(Some(Box::pin(node.sessions().reserve_request_memory(bytes)).await?))
}

/// One request's share of the memory budget for bodies. It is released when the last clone is
/// dropped. A protocol adds it to the request as an extension, and drops it once it has responded.
#[derive(Clone)]
pub(crate) struct BodyBudget {
    network: ClientNetwork,
    reserved: Arc<Mutex<ReservedMemory>>,
}

#[derive(Default)]
struct ReservedMemory {
    received: Option<Permit>,
    parsed: Option<OwnedSemaphorePermit>,
}

impl BodyBudget {
    /// Creates an empty share for a request from `peer`.
    pub(crate) fn new(peer: Option<&Peer>) -> BodyBudget {
        let network = Peer::client_network(peer);
        BodyBudget { network, reserved: Arc::default() }
    }

    /// Reserves `bytes` more from `pool`. Fails with `TooLarge` if the request could never fit, and
    /// with `Busy` if it does not fit now.
    pub(crate) fn reserve(&self, pool: &FairLimit, bytes: usize) -> Result<(), ServiceError> {
        let mut reserved = self.reserved.lock();
        let taken = reserved.received.get_or_insert_with(|| pool.empty_permit(self.network));

        let what = "the memory for request bodies";
        let limit = pool.share_max();
        if taken.grow(bytes) {
            Ok(())
        } else if taken.units().saturating_add(bytes) > limit {
            Err(too_large("the request's memory use in bytes", limit))
        } else {
            Err(Error::Busy { what, retry_after_ms: RETRY_AFTER_MS }.into())
        }
    }

    /// Waits for the memory to parse the body `json`, and to execute it.
    pub(crate) async fn reserve_json(&self, node: &Node, json: &[u8]) -> Result<(), ServiceError> {
        let permit = reserve_json_memory(node, json).await?;
        self.reserved.lock().parsed = permit;
        Ok(())
    }

    /// Releases everything that was reserved.
    fn release(&self) {
        *self.reserved.lock() = ReservedMemory::default();
    }
}

/// Reads an entire body of at most `limit` bytes, charging it to `pool`, the memory budget for all
/// request bodies. `what` names the body in the error message.
///
/// A rejected body is still drained, so that the client can read the error response.
pub(crate) async fn read_body(
    request: Request,
    pool: &FairLimit,
    what: &'static str,
    limit: usize,
) -> Result<Bytes, ServiceError> {
    try_read_body(request, pool, what, limit).await.map_err(|err| match err {
        BodyError::TimedOut => ServiceError::bad_request(BODY_TIMED_OUT),
        BodyError::Rejected(err) => err,
    })
}

/// The message for [`BodyError::TimedOut`].
pub(crate) const BODY_TIMED_OUT: &str = "timed out reading the request body";

/// Why a request body could not be read.
pub(crate) enum BodyError {
    /// The body did not arrive within [`HTTP_BODY_MS_MAX`].
    TimedOut,
    /// The body is too large or incomplete, or the node has no memory left for it.
    Rejected(ServiceError),
}

/// Like [`read_body`], for protocols that have their own response to a timeout.
pub(crate) async fn try_read_body(
    mut request: Request,
    pool: &FairLimit,
    what: &'static str,
    limit: usize,
) -> Result<Bytes, BodyError> {
    let budget = request.extensions_mut().remove::<BodyBudget>();
    let budget = budget.unwrap_or_else(|| BodyBudget::new(request.extensions().get()));
    let mut body = request.into_body();

    let reading = async {
        let mut received = BytesMut::new();
        if body.size_hint().lower() > limit as u64 {
            return Err(too_large(what, limit));
        }

        while let Some(frame) = body.frame().await {
            let truncated = |_| {
                ServiceError::bad_request(
                    "the connection closed before the request body was complete",
                )
            };
            // Skip trailers.
            let Ok(chunk) = frame.map_err(truncated)?.into_data() else { continue };

            if received.len() + chunk.len() > limit {
                return Err(too_large(what, limit));
            }
            budget.reserve(pool, chunk.len())?;

            // Avoid the copy if the body is a single chunk.
            if received.is_empty() && body.is_end_stream() {
                return Ok(chunk);
            }
            received.extend_from_slice(&chunk);
        }
        Ok(received.freeze())
    };

    let result = tokio::time::timeout(Duration::from_millis(HTTP_BODY_MS_MAX), reading).await;
    let result = result.map_err(|_| BodyError::TimedOut)?;
    if result.is_err() {
        // The chunks received so far have been dropped.
        budget.release();
        drain_body(body).await;
    }
    result.map_err(BodyError::Rejected)
}

fn too_large(what: &'static str, limit: usize) -> ServiceError {
    ServiceError::from(Error::TooLarge { what, limit: limit as u64 })
}

/// Reads and discards a rejected body, unless it is far too long. Closing the connection while the
/// client is still sending would keep it from reading the error.
pub(crate) async fn drain_body(mut body: Body) {
    let mut bytes = 0;
    let receiving = async {
        while bytes + body.size_hint().lower() <= BODY_BYTES_DRAINED_MAX as u64
            && let Some(Ok(frame)) = body.frame().await
        {
            bytes += frame.data_ref().map_or(0, Bytes::len) as u64;
        }
    };
    // The response is the same whether or not this times out.
    let _ = tokio::time::timeout(Duration::from_millis(HTTP_BODY_MS_MAX), receiving).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_oversized_body_is_413_with_and_without_a_declared_length() {
        let pool = FairLimit::new(1_000);
        let whole = Body::from(vec![0; 11]);
        let chunks = [vec![0; 6], vec![0; 5]].map(Ok::<_, std::io::Error>);
        let streamed = Body::from_stream(futures::stream::iter(chunks));
        for oversized in [whole, streamed] {
            let err = read_body(Request::new(oversized), &pool, "it", 10).await.unwrap_err();
            assert_eq!((err.parts().0, err.parts().1.code), (413, "too_large"));
        }

        let fits = Body::from(vec![0; 10]);
        assert_eq!(read_body(Request::new(fits), &pool, "it", 10).await.unwrap().len(), 10);
    }

    #[tokio::test]
    async fn bodies_hold_memory_until_their_budget_is_dropped() {
        let pool = FairLimit::new(100);
        let others = pool.take(ClientNetwork::parse_lossy("10.0.0.1"), 75).unwrap();
        let request = |bytes: usize, budget: &BodyBudget| {
            let chunks = (0..bytes).map(|_| Ok::<_, std::io::Error>(vec![0; 1]));
            let mut request = Request::new(Body::from_stream(futures::stream::iter(chunks)));
            request.extensions_mut().insert(budget.clone());
            request
        };

        let [first, second, third] = [(); 3].map(|()| BodyBudget::new(None));
        assert_eq!(read_body(request(10, &first), &pool, "it", 10).await.unwrap().len(), 10);

        let err = read_body(request(9, &second), &pool, "it", 10).await.unwrap_err();
        assert_eq!((err.parts().0, err.parts().1.code), (429, "busy"));
        assert_eq!(pool.taken(), 85, "a rejected request uses no capacity");

        assert_eq!(read_body(request(8, &third), &pool, "it", 10).await.unwrap().len(), 8);
        drop((first, third, others));
        assert_eq!(pool.taken(), 0);
    }
}
