//! Helpers that send clients to another node when this one is shutting down, is isolated, or has no
//! capacity for their requests or responses.

use std::time::Duration;

use axum::http::Extensions;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use roost_cluster::blocking::{SMALL_MAX, in_place};
use roost_cluster::fair_limit::{ClientNetwork, FairLimit};
use roost_cluster::node::{MemoryCharge, Node, ResponseMemory, WorkTurn, requesting_client};
use roost_core::identity::Peer;
use roost_core::limits::PAGE_BYTES_MAX;
use roost_core::types::Error;

use crate::services::ServiceError;
use crate::services::discovery::freshness::is_isolated_in_strict_mode;

/// The retry delay in ms for a request that is rejected for lack of capacity.
const RETRY_AFTER_MS: u64 = 1_000;
/// The number of response bytes that take about as long to encode as one service instance.
const INSTANCE_BYTES: usize = 512;
/// The memory for building a response, as a multiple of its size.
pub(crate) const BUILD_MEMORY_FACTOR: usize = 3;

/// Completes when clients should move to another node: `stop` is cancelled, or another node would
/// serve them better.
pub(crate) async fn wait_for_failover(node: &Node, stop: &CancellationToken) {
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = node.cluster().wait_for_failover() => {}
    }
}

/// Fails if this node cannot serve reads as well as others can, so that the client should use
/// another node.
pub(crate) fn check_readiness(node: &Node) -> Result<(), ServiceError> {
    if node.cluster().rejects_readers() || is_isolated_in_strict_mode(node) {
        return Err(Error::NoLeader.into());
    }

    // Without this check, clients would replace their lists with older ones.
    if node.read_stale()?.age_ms.is_none() {
        let reason = "this node has not heard from a leader since it started";
        return Err(ServiceError::not_ready(reason.to_owned()));
    }
    Ok(())
}

/// Returns the network of a request's client. Clients in the same network share their limits.
pub(crate) fn client_network(extensions: &Extensions) -> ClientNetwork {
    Peer::client_network(extensions.get())
}

/// Reserves memory to build a response of `bytes`, waiting if necessary. The reservation lasts
/// until the result is dropped. Fails if the response would be rejected anyway, because too many
/// earlier ones are unread, or if the node has no memory for it.
pub(crate) async fn reserve_response_memory(
    node: &Node,
    site: ClientNetwork,
    bytes: usize,
) -> Result<(ResponseMemory, Option<MemoryCharge>), ServiceError> {
    let reason = "this node is holding too many unread responses, in total or for your address: \
                  retry, or use another node";
    let memory = node.sessions().reserve_response_memory(site, bytes).await;
    let memory = memory.ok_or_else(|| ServiceError::busy(reason, RETRY_AFTER_MS))?;

    // Operators need pages to clean up, and the reservation above already bounds their total.
    if bytes <= PAGE_BYTES_MAX {
        return Ok((memory, None));
    }
    Ok((memory, Some(reserve_read_memory(node, bytes.saturating_mul(BUILD_MEMORY_FACTOR))?)))
}

/// Reserves `bytes` of the node's memory for reads, without waiting. Fails if they do not fit.
pub(crate) fn reserve_read_memory(node: &Node, bytes: usize) -> Result<MemoryCharge, ServiceError> {
    node.sessions().read_memory().reserve(bytes).ok_or_else(ServiceError::out_of_memory)
}

/// Waits until the client of the current request, at `site`, may do long work.
pub(crate) async fn work_turn(node: &Node, site: ClientNetwork) -> WorkTurn {
    node.sessions().work_turn(requesting_client(site)).await
}

/// If the result of a read `is_large`, waits until the client may hold one. Keep the turn until the
/// response is built.
pub(crate) async fn result_turn(
    node: &Node,
    site: ClientNetwork,
    is_large: bool,
) -> Option<WorkTurn> {
    if !is_large {
        return None;
    }

    // Box the future, so that requests that do not wait stay small.
    Some(Box::pin(node.sessions().result_turn(requesting_client(site))).await)
}

/// Runs `work`. If it `is_long`, it waits for the client's turn, and does not block other tasks.
pub(crate) async fn run_in_turn<T>(
    node: &Node,
    site: ClientNetwork,
    is_long: bool,
    work: impl FnOnce() -> T,
) -> T {
    if !is_long {
        return work();
    }

    // Box the future, so that requests that do not wait stay small.
    let _turn = Box::pin(work_turn(node, site)).await;
    in_place(work)
}

/// Runs `build` to produce a response of about `bytes`. A large response first reserves memory, and
/// fails if it cannot.
pub(crate) async fn build_response<T>(
    node: &Node,
    site: ClientNetwork,
    bytes: usize,
    build: impl FnOnce() -> T,
) -> Result<T, ServiceError> {
    let is_large = bytes / INSTANCE_BYTES > SMALL_MAX;
    let _memory =
        if is_large { Some(reserve_response_memory(node, site, bytes).await?) } else { None };
    Ok(run_in_turn(node, site, is_large, build).await)
}

/// Runs `handler` with a permit from `requests`. Fails if there are too many concurrent requests,
/// or after `client_timeout`, when the client would give up and try another node.
pub(crate) async fn with_limits<T>(
    requests: &FairLimit,
    site: ClientNetwork,
    client_timeout: Duration,
    handler: impl Future<Output = Result<T, ServiceError>>,
) -> Result<T, ServiceError> {
    let Some(_permit) = requests.take(site, 1) else {
        let reason = "this node has too many concurrent requests: retry, or use another node";
        return Err(ServiceError::busy(reason, RETRY_AFTER_MS));
    };
    timeout(client_timeout, handler)
        .await
        .unwrap_or_else(|_| Err(Error::Timeout("the request").into()))
}
