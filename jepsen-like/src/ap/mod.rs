//! An AP service registry, run by `roost-jepsen ap-serve`. It implements the designs that articles
//! about large registries describe, so that their benefits and costs can be measured against roost.
//!
//! Every node handles registrations, heartbeats, queries and subscriptions on its own. A change is
//! pushed to the other nodes immediately, and a periodic pull recovers lost pushes. A node's state
//! is in memory. Providers renew sessions (leases). Every node learns of every heartbeat, and hides
//! an instance while its session has had no heartbeat for a full timeout. Consumers cache their
//! lists, so losing a node only costs them updates.
//!
//! There are two variants. They differ only in replication. The API, sessions and subscriptions are
//! the same.
//!
//! - *described* (`described.rs`) replicates over a durable message bus (`bus.rs`), which gives
//!   every change a version that increases across the whole bus. A node replays only messages that
//!   are newer than its own version. While it cannot reach the bus, it serves its own changes, and
//!   publishes them later.
//! - *careful* (`careful.rs`) replicates from peer to peer. It uses a hybrid logical clock
//!   timestamp per instance, tombstones for removals, and anti-entropy: nodes compare digests and
//!   exchange the differences. Merging is commutative, associative and idempotent, so nodes
//!   converge even if messages are reordered, lost or duplicated.
//!
//! `record` defines the replicated data. `bus`, `described`, `careful` and `lease` are pure, as is
//! `replica`, which combines one variant with the leases and takes the time as an argument.
//! `replication` pushes and pulls, `api` serves HTTP, and `serve` wires them together. `broker`
//! serves the bus, and exposes it to the faults of a run.
//!
//! The API is the subset of roost's HTTP API that all registries have in common (sessions,
//! registration, queries and subscriptions), so the same client can drive both. It deliberately
//! lacks security, persistence and everything that needs consensus: znodes, multi, locks and
//! conditional writes.

mod api;
mod broker;
mod bus;
mod careful;
mod described;
mod lease;
mod record;
mod replica;
mod replication;
mod serve;

pub use broker::Broker;
pub use replica::Form;
pub use serve::{Options, serve, serve_with_bus};
