//! The ZooKeeper protocol, for unmodified ZooKeeper clients.
//! `docs/reference/ZOOKEEPER_REFERENCE.md` specifies its behaviour.
//!
//! Each connection is a task that owns its socket. The protocol logic is in `ConnectionState`,
//! which does no I/O:
//!
//! ```text
//! bytes ─▶ frame ─▶ jute::Request ─▶ Op ──────▶ Channel::submit ─ ─ ─ ┐  the log, and this node's own apply
//!                        │                                         ▼
//!                        └─▶ read ─────▶ Tree ◀── Channel::look: root, notices, answers
//!                                         │
//! bytes ◀──── replies and events, one queue ◀┘
//! ```
//!
//! # Order
//!
//! All replies and watch events of a connection go through one output buffer. Five rules determine
//! their order:
//!
//! 1. Replies are sent in the order of the requests. Only a ping reply may overtake others, because
//!    it reveals no state.
//! 2. Writes are pipelined: they are submitted without waiting for each other. A read waits for the
//!    writes before it. A write that follows such a read waits for that read, which must not
//!    observe it.
//! 3. A connection takes the tree's root, its notifications and its write results under one lock,
//!    and apply publishes all three under the same lock. The connection therefore has exactly the
//!    notifications up to that root, or none while notifications are delayed.
//! 4. Before the reply to transaction Z, the connection sends the notifications up to Z. Before the
//!    reply to a read, it sends all notifications. Before a reply that needs no transaction, it
//!    sends the notifications up to the state at that time. An event therefore precedes every reply
//!    that could reveal the new state, and no event follows the reply to its watch's removal. While
//!    notifications are delayed, the zxid in ping replies does not advance.
//! 5. A read sets its watch under the same lock from which it gets its root, so the event can
//!    neither precede the read's reply nor be lost.
//!
//! # Other rules
//!
//! - With `zk.linearizable_reads`, a read waits as if a `sync` had arrived together with it. The
//!   waiting requests of a connection share one read index.
//! - Invalid requests are rejected before they reach the log.
//! - A session stays alive while its client sends heartbeats. A broken connection does not end it,
//!   unless the client closed the connection and a `disconnect` policy covers the session's znodes.
//! - While a slow password hash is being computed, no further requests are read from the
//!   connection.
//! - Read-only mode and local sessions are not supported.

mod admin;
mod background;
mod connection;
mod connection_state;
mod handshake;
mod hangup;
mod intake;
mod interface;
pub mod limits;
mod measures;
mod meters;
mod multi_memory;
mod pending;
mod plan;
mod reads;
mod rearm;
mod reconfig;
mod report;
mod sasl;
mod serve;
mod warnings;
mod words;
mod writes;

use std::net::SocketAddr;
use std::sync::Arc;

use roost_cluster::fair_limit::FairLimit;
use roost_cluster::node::{Gauge, Node};
use roost_core::limits::ADDRESS_SHARE;
use roost_core::types::AclId;
use roost_net::process::{count_budget, memory_budget};

use crate::interface::{Commands, CommonSettings};
use limits::{ZK_CONNECTION_BYTES, ZK_CONNECTIONS_MAX, ZK_MEMORY_BYTES_MAX};
use meters::ZkMetrics;
use warnings::ClientWarnings;

pub use interface::{ABOUT, Section};
pub use serve::serve;
pub(crate) use serve::serve_socket;
pub use words::{FourLetterWord, WORDS_DEFAULT, parse_words};

/// The numbers of connections from this node's machine and from other machines.
struct ConnectionsByOrigin {
    local: usize,
    remote: usize,
}

/// State shared by all ZooKeeper connections.
pub struct ZkServer {
    node: Node,
    section: Section,
    common: CommonSettings,
    metrics: Arc<ZkMetrics>,
    warnings: ClientWarnings,
    /// Limits the memory used by requests and replies, in bytes.
    memory: FairLimit,
    /// The number of connections that the node has memory for.
    connections_max: usize,
    address: SocketAddr,
    opened_us: u64,
    dir_sizes: report::DirSizeCache,
}

impl ZkServer {
    /// Creates a server for `node` that listens on `address`.
    pub fn new(
        node: Node,
        section: Section,
        common: CommonSettings,
        address: SocketAddr,
    ) -> Arc<ZkServer> {
        let opened_us = node.now_micros();
        let (meters, complaints) = Default::default();
        let memory = FairLimit::new(memory_budget(ZK_MEMORY_BYTES_MAX));
        Arc::new(ZkServer {
            node,
            section,
            common,
            metrics: meters,
            warnings: complaints,
            memory,
            connections_max: count_budget(ZK_CONNECTIONS_MAX, ZK_CONNECTION_BYTES),
            address,
            opened_us,
            dir_sizes: Default::default(),
        })
    }

    /// Returns the shortest session timeout that this listener grants.
    fn session_timeout_ms_min(&self) -> u32 {
        self.node.sessions().negotiate_timeout_ms(self.section.session_timeout_ms_min)
    }

    /// Creates a server with default settings for tests.
    #[cfg(test)]
    fn for_test(node: Node) -> Arc<ZkServer> {
        let section = Section { frame_bytes_max: 1 << 20, ..Section::default() };
        ZkServer::new(
            node,
            section,
            CommonSettings::default(),
            SocketAddr::from(([127, 0, 0, 1], 1)),
        )
    }

    /// Returns the current metrics, under ZooKeeper's names.
    pub fn gauges(&self) -> Vec<Gauge> {
        measures::for_prometheus(self)
    }

    /// Returns the number of local and of remote connections.
    fn connections_by_origin(&self) -> ConnectionsByOrigin {
        let connections = self.metrics.connection_stats();
        let own_ip = self.address.ip();
        let is_local = |ip: std::net::IpAddr| ip.to_canonical().is_loopback() || ip == own_ip;
        let local = connections.iter().filter(|stats| is_local(stats.peer.ip())).count();
        ConnectionsByOrigin { local, remote: connections.len() - local }
    }

    /// Returns how many connections one address may have, or 0 if there is no limit. On a small
    /// node, the configured limit would leave none for other addresses.
    fn connections_per_address_max(&self) -> usize {
        let share = self.connections_max / (ADDRESS_SHARE + 1) * ADDRESS_SHARE;
        self.section.connections_per_address_max.min(share)
    }

    fn uptime_ms(&self) -> u64 {
        self.node.now_micros().saturating_sub(self.opened_us) / 1_000
    }
}

impl Commands for Arc<ZkServer> {
    fn command(&self, name: &str, authority: &[AclId]) -> serde_json::Value {
        admin::run_command(self, name, authority)
    }

    fn is_change(&self, name: &str) -> bool {
        admin::MUTATING_COMMANDS.contains(&name)
    }

    fn commands(&self) -> Vec<&'static str> {
        admin::COMMANDS.iter().map(|(names, ..)| names[0]).collect()
    }
}
