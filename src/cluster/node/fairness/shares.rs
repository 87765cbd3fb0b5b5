//! Resources that the clients of all protocols share, divided so that no single address can exhaust
//! them: file descriptors, and memory for unread responses.

use std::net::IpAddr;
use std::os::fd::AsRawFd;

use roost_core::limits::UNREAD_BYTES_MAX;
use roost_net::process::{ConnectionClass, descriptors_max, memory_budget};

use super::read_memory::ReadMemory;
use crate::fair_limit::{ClientNetwork, FairLimit, Permit};
use crate::node::{Gauge, NodeSessions};

pub(crate) struct ClientShares {
    /// The file descriptors for client connections.
    connections: FairLimit,
    /// The file descriptors that are reserved for operators' connections.
    operators: FairLimit,
    /// The memory for responses that clients have not read yet, in bytes.
    unread: FairLimit,
    read_memory: ReadMemory,
}

impl Default for ClientShares {
    fn default() -> ClientShares {
        ClientShares {
            connections: FairLimit::new(usize::MAX),
            operators: FairLimit::new(usize::MAX),
            unread: FairLimit::new(memory_budget(UNREAD_BYTES_MAX)),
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
        let ClientShares { connections, operators, .. } = &self.node.inner.fairness.shares;

        // Read the limit each time, because an operator can change that of a running process.
        let limit = descriptors_max().unwrap_or(u64::MAX);
        let [client, operator] = [ConnectionClass::Client, ConnectionClass::Operator]
            .map(|holder| holder.share(limit) as usize);
        connections.resize(client);
        operators.resize(operator - client);

        let holders =
            [(ConnectionClass::Client, connections), (ConnectionClass::Operator, operators)];
        for (holder, shares) in holders {
            if holder.may_keep_within(limit, socket)
                && let Some(permit) = shares.take(ClientNetwork::from_ip(peer), 1)
            {
                return Some((holder, permit));
            }
        }
        None
    }

    /// Returns the memory limit for responses that clients have not read yet, in bytes.
    pub fn unread_responses(self) -> FairLimit {
        self.node.inner.fairness.shares.unread.clone()
    }

    /// Returns the memory for parsed instances and responses.
    pub fn read_memory(self) -> ReadMemory {
        self.node.inner.fairness.shares.read_memory.clone()
    }

    pub(crate) fn memory_gauges(self) -> [Gauge; 4] {
        let ClientShares { unread, read_memory, .. } = &self.node.inner.fairness.shares;
        [
            ("roost_read_memory_bytes", read_memory.used_bytes() as f64),
            ("roost_read_memory_max_bytes", read_memory.bytes_max() as f64),
            ("roost_unread_bytes", unread.taken() as f64),
            ("roost_unread_max_bytes", unread.max() as f64),
        ]
    }
}
