//! Admits the reads of HTTP and gRPC handlers, and reserves the memory for their responses.
//!
//! A handler asks for a turn right before it reads, and is admitted until it next waits. A
//! result is therefore encoded, and counted as an unread response, before the next one is read.
//!
//! The server asks before every read, so a handler only has to ask again if it has waited first,
//! for a read index for example. A stream is only polled while its client reads, so it must never
//! wait for a turn itself. A task of its own builds each large event (see `response_cache`).

use roost_cluster::blocking::{SMALL_MAX, in_place};
use roost_cluster::fair_limit::{ClientNetwork, Permit};
use roost_cluster::node::{MemoryCharge, Node, Work, keep_turn, requesting_client, take_kept_turn};
use roost_core::limits::PAGE_BYTES_MAX;

use super::node::RETRY_AFTER_MS;
use crate::services::ServiceError;

/// The number of response bytes that take about as long to encode as one service instance.
const INSTANCE_BYTES: usize = 512;
/// The memory for building a response, as a multiple of its size.
pub(crate) const BUILD_MEMORY_FACTOR: usize = 3;

/// Returns the kind of work that it takes to process `items` into a response of `bytes`.
pub(crate) fn work_for(items: usize, bytes: usize) -> Work {
    if items.max(bytes / INSTANCE_BYTES) > SMALL_MAX { Work::Long } else { Work::Short }
}

/// Runs `job`, for which the client has been admitted.
pub(super) fn run_admitted<T>(work: Work, job: impl FnOnce() -> T) -> T {
    match work {
        Work::Short => job(),
        Work::Long => in_place(job),
    }
}

/// Waits until the client of the current request, in `network`, may do `work`.
pub(crate) async fn admit(node: &Node, network: ClientNetwork, work: Work) {
    // A request does not keep a turn from an earlier step while it asks for the next.
    drop(take_kept_turn());

    let client = || requesting_client(network);
    if work == Work::Long || !node.sessions().has_credit(client) {
        // Box the future, so that requests that do not wait stay small.
        keep_turn(Box::pin(node.sessions().wait_for_turn(client(), work)).await);
    }
}

/// Admits the client, and runs `read`. Pass the result to [`build_response`] without waiting.
///
/// `work` is what the read is expected to be. If `response_bytes` then shows that a short read has
/// a large result, it is repeated as long work. Results would pile up if they waited for a thread.
pub(crate) async fn admit_read<T, E>(
    node: &Node,
    network: ClientNetwork,
    work: Work,
    read: impl Fn() -> Result<T, E>,
    response_bytes: impl Fn(&T) -> usize,
) -> Result<T, E> {
    if work == Work::Short {
        admit(node, network, Work::Short).await;
        let result = read()?;
        if work_for(0, response_bytes(&result)) == Work::Short {
            return Ok(result);
        }
    }

    admit(node, network, Work::Long).await;
    run_admitted(work, read)
}

/// Runs `build` to produce a response of about `bytes`. Fails if there is no memory for it.
pub(crate) async fn build_response<T>(
    node: &Node,
    network: ClientNetwork,
    bytes: usize,
    build: impl FnOnce() -> T,
) -> Result<T, ServiceError> {
    if work_for(0, bytes) == Work::Short {
        return Ok(build());
    }

    match take_kept_turn().filter(|turn| turn.work() == Work::Long) {
        Some(turn) => keep_turn(turn),
        None => {
            // The result of a write already exists, so it counts against its client while it waits.
            let _held = hold_unread(node, network, bytes)?;
            admit(node, network, Work::Long).await;
        }
    }

    let _memory = reserve_response_memory(node, network, bytes)?;
    Ok(in_place(build))
}

/// Reserves the memory to build a response of `bytes`. Fails if the response would be rejected
/// anyway, because too many earlier ones are unread, or if the node has no memory for it.
pub(crate) fn reserve_response_memory(
    node: &Node,
    network: ClientNetwork,
    bytes: usize,
) -> Result<Option<MemoryCharge>, ServiceError> {
    if bytes > 0 {
        drop(hold_unread(node, network, bytes)?);
    }

    // Operators need pages to clean up, and the number of turns already bounds their total.
    if bytes <= PAGE_BYTES_MAX {
        return Ok(None);
    }
    reserve_read_memory(node, bytes.saturating_mul(BUILD_MEMORY_FACTOR)).map(Some)
}

/// Reserves `bytes` of the node's memory for reads, without waiting. Fails if they do not fit.
pub(crate) fn reserve_read_memory(node: &Node, bytes: usize) -> Result<MemoryCharge, ServiceError> {
    node.sessions().read_memory().reserve(bytes).ok_or_else(ServiceError::out_of_memory)
}

/// Counts `bytes` among the unread responses of `network`. A response that exceeds the address's
/// whole share must still be possible, but only on its own.
pub(crate) fn hold_unread(
    node: &Node,
    network: ClientNetwork,
    bytes: usize,
) -> Result<Permit, ServiceError> {
    let reason = "this node is holding too many unread responses, in total or for your address: \
                  retry, or use another node";
    let unread = node.sessions().unread_responses();
    let permit = unread.take(network, bytes.min(unread.share_max()));
    permit.ok_or_else(|| ServiceError::busy(reason, RETRY_AFTER_MS))
}
