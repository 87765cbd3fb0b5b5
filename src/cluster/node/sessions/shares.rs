//! Resources that the clients of all protocols share, divided so that no single address can exhaust
//! them: file descriptors, and memory for unread responses. Large responses also take memory while
//! they are being built, and their size is known in advance.

use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use roost_core::limits::{ADDRESS_SHARE, LARGE_ANSWERS_MAX, UNREAD_BYTES_MAX};
use roost_core::watch::turn_of;
use roost_net::process::{ConnectionClass, descriptors_for, memory_budget};

use super::read_memory::ReadMemory;
use crate::fair_limit::{ClientNetwork, FairLimit, Permit};
use crate::node::{Gauge, NodeSessions};

/// The number of queues that client addresses are hashed onto.
const QUEUES: usize = 64;
/// The maximum number of memory units that one address may hold.
const UNITS_PER_ADDRESS_MAX: usize = LARGE_ANSWERS_MAX / (ADDRESS_SHARE + 1) * ADDRESS_SHARE;
/// Building a response takes up to this multiple of its size, for the values in it and for strings
/// that are copied as they grow.
const BUILD_OVERHEAD_FACTOR: usize = 5;

/// The memory for building large responses, divided into [`LARGE_ANSWERS_MAX`] units.
struct ResponseBudget {
    /// The response size, in bytes, that one unit covers.
    unit_bytes: usize,
    total: Arc<Semaphore>,
    /// Separate queues, so that the requests of one address do not delay other addresses.
    queues: [Arc<Semaphore>; QUEUES],
    /// The memory for responses that clients have not read yet, in bytes.
    unread: FairLimit,
}

/// A reservation of memory for one response, which is released on drop.
#[derive(Debug)]
pub struct ResponseMemory {
    _parts: [OwnedSemaphorePermit; 2],
}

impl ResponseBudget {
    /// Creates a budget for building responses of `bytes` in total concurrently.
    fn new(bytes: usize, unread: FairLimit) -> ResponseBudget {
        let unit_bytes = (bytes / LARGE_ANSWERS_MAX).max(1);
        let queues = std::array::from_fn(|_| Arc::new(Semaphore::new(UNITS_PER_ADDRESS_MAX)));
        ResponseBudget {
            unit_bytes,
            total: Arc::new(Semaphore::new(LARGE_ANSWERS_MAX)),
            queues,
            unread,
        }
    }

    async fn reserve(&self, network: ClientNetwork, bytes: usize) -> Option<ResponseMemory> {
        if bytes > 0 {
            // Fail early if the response could not be buffered. One that exceeds the address's
            // whole share must still be possible, but only on its own.
            drop(self.unread.take(network, bytes.min(self.unread.share_max()))?);
        }

        let units = bytes.div_ceil(self.unit_bytes).clamp(1, UNITS_PER_ADDRESS_MAX) as u32;
        let queue = &self.queues[turn_of(network.to_string().as_bytes()) as usize % QUEUES];
        let queue_permit = queue.clone().acquire_many_owned(units).await.ok()?;
        let total_permit = self.total.clone().acquire_many_owned(units).await.ok()?;
        Some(ResponseMemory { _parts: [queue_permit, total_permit] })
    }
}

pub(crate) struct ClientShares {
    /// The file descriptors for client connections.
    connections: FairLimit,
    /// The file descriptors that are reserved for operators' connections.
    operators: FairLimit,
    responses: ResponseBudget,
    read_memory: ReadMemory,
}

impl Default for ClientShares {
    fn default() -> ClientShares {
        let unread = FairLimit::new(memory_budget(UNREAD_BYTES_MAX));
        let build_bytes =
            memory_budget(UNREAD_BYTES_MAX * BUILD_OVERHEAD_FACTOR) / BUILD_OVERHEAD_FACTOR;
        ClientShares {
            connections: FairLimit::new(usize::MAX),
            operators: FairLimit::new(usize::MAX),
            responses: ResponseBudget::new(build_bytes, unread),
            read_memory: ReadMemory::default(),
        }
    }
}

impl NodeSessions<'_> {
    /// Decides whether a newly accepted connection may stay open, and returns its class and its
    /// file descriptor permit.
    ///
    /// If `peer` has used up its share, or too few descriptors are left, the connection is kept
    /// only for an operator. `None` means that it must be closed immediately.
    pub fn admit(self, peer: IpAddr, socket: &impl AsRawFd) -> Option<(ConnectionClass, Permit)> {
        let ClientShares { connections, operators, .. } = &self.node.inner.sessions.shares;

        // Read the limits each time, because an operator can change those of a running process.
        let [client, operator] = [ConnectionClass::Client, ConnectionClass::Operator]
            .map(|holder| descriptors_for(holder).map_or(usize::MAX, |count| count as usize));
        connections.resize(client);
        operators.resize(operator - client);

        let holders =
            [(ConnectionClass::Client, connections), (ConnectionClass::Operator, operators)];
        for (holder, shares) in holders {
            if holder.may_keep(socket)
                && let Some(permit) = shares.take(ClientNetwork::from_ip(peer), 1)
            {
                return Some((holder, permit));
            }
        }
        None
    }

    /// Waits for the memory to build a response of `bytes` for a client in the network `site`.
    ///
    /// Returns `None` if the response would be rejected because clients have not read their earlier
    /// ones. With `bytes` set to 0, the caller only waits for its turn.
    pub async fn reserve_response_memory(
        self,
        site: ClientNetwork,
        bytes: usize,
    ) -> Option<ResponseMemory> {
        self.node.inner.sessions.shares.responses.reserve(site, bytes).await
    }

    /// Returns the memory limit for responses that clients have not read yet, in bytes.
    pub fn unread_responses(self) -> FairLimit {
        self.node.inner.sessions.shares.responses.unread.clone()
    }

    /// Returns the memory for parsed instances and responses.
    pub fn read_memory(self) -> ReadMemory {
        self.node.inner.sessions.shares.read_memory.clone()
    }

    pub(crate) fn memory_gauges(self) -> [Gauge; 4] {
        let ClientShares { responses, read_memory, .. } = &self.node.inner.sessions.shares;
        let unread = &responses.unread;
        [
            ("roost_read_memory_bytes", read_memory.used_bytes() as f64),
            ("roost_read_memory_max_bytes", read_memory.bytes_max() as f64),
            ("roost_unread_bytes", unread.taken() as f64),
            ("roost_unread_max_bytes", unread.max() as f64),
        ]
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn responses_reserve_memory_by_size_and_leave_some_for_other_addresses() {
        const PART: usize = 1_000;
        let unread = FairLimit::new(LARGE_ANSWERS_MAX * PART);
        let budget = ResponseBudget::new(LARGE_ANSWERS_MAX * PART, unread.clone());
        let [first, second] = ["10.0.0.1", "10.0.0.2"].map(ClientNetwork::parse_lossy);
        let reserve = |network, bytes| budget.reserve(network, bytes).now_or_never();

        for (bytes, count) in
            [(1, UNITS_PER_ADDRESS_MAX), (PART + 1, UNITS_PER_ADDRESS_MAX / 2), (usize::MAX, 1)]
        {
            let reserved: Vec<_> = std::iter::from_fn(|| reserve(first, bytes)).collect();
            assert_eq!(reserved.len(), count, "{bytes} bytes");
            assert!(reserve(second, PART).is_some_and(|memory| memory.is_some()));
        }

        let _unread = unread.take(first, unread.share_max() - PART).unwrap();
        assert!(reserve(first, 2 * PART).is_some_and(|memory| memory.is_none()), "it is refused");
        assert!(reserve(first, PART).is_some_and(|memory| memory.is_some()));
    }
}
