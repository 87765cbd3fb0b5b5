//! Limits the memory that large requests take while they run.
//!
//! An operation of a multi is a few dozen bytes on the wire. Decoded, and with its event and its
//! result, it takes about a kilobyte. A protocol therefore reserves that memory before it decodes a
//! request. Requests wait in order of arrival, and the protocol's own limit on the bytes that it
//! has received bounds their queue.
//!
//! A huge request waits until all earlier ones have finished, and then keeps out all later ones.
//! Ordinary requests, such as a subscription to a few hundred services, have a pool of their own.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use roost_core::limits::{LARGE_REQUEST_WAIT_MS_MAX, LARGE_REQUESTS_BYTES_MAX};
use roost_core::types::Error;
use roost_net::process::memory_budget;

use crate::node::NodeSessions;

/// How many of the largest ordinary requests fit into their pool.
const ORDINARY_REQUESTS_MIN: usize = 4;

pub(super) struct RequestMemory {
    ordinary: Pool,
    huge: Pool,
}

impl RequestMemory {
    pub(super) fn new() -> RequestMemory {
        let quarter = memory_budget(LARGE_REQUESTS_BYTES_MAX) / 4;
        RequestMemory { ordinary: Pool::new(quarter), huge: Pool::new(3 * quarter) }
    }

    fn pool_for(&self, bytes: usize) -> &Pool {
        let is_ordinary = bytes <= self.ordinary.bytes_max / ORDINARY_REQUESTS_MIN;
        if is_ordinary { &self.ordinary } else { &self.huge }
    }
}

struct Pool {
    /// Has one permit for each byte.
    free: Arc<Semaphore>,
    bytes_max: usize,
}

impl Pool {
    fn new(bytes_max: usize) -> Pool {
        Pool { free: Arc::new(Semaphore::new(bytes_max)), bytes_max }
    }

    /// A request that exceeds the whole pool must still be possible, but only on its own.
    fn permits_for(&self, bytes: usize) -> u32 {
        bytes.min(self.bytes_max) as u32
    }
}

impl NodeSessions<'_> {
    /// Waits for `bytes` of the memory for large requests. Fails with `Busy` if that takes too
    /// long. A request must not wait while it holds some of that memory.
    pub async fn reserve_request_memory(self, bytes: usize) -> Result<OwnedSemaphorePermit, Error> {
        let memory = self.node.inner.fairness.request_memory.pool_for(bytes);
        let reserving = memory.free.clone().acquire_many_owned(memory.permits_for(bytes));

        let wait = Duration::from_millis(LARGE_REQUEST_WAIT_MS_MAX);
        match tokio::time::timeout(wait, reserving).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(Error::Busy { what: "the memory for large requests", retry_after_ms: 1_000 }),
        }
    }

    /// Like [`NodeSessions::reserve_request_memory`], but returns `None` instead of waiting.
    pub fn try_reserve_request_memory(self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let memory = self.node.inner.fairness.request_memory.pool_for(bytes);
        memory.free.clone().try_acquire_many_owned(memory.permits_for(bytes)).ok()
    }
}
