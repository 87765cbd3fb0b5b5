//! An AP service registry, run by `roost-jepsen ap-serve`. It implements the message-bus design
//! that articles about large registries describe, so that its benefits and costs can be measured
//! against roost.
//!
//! Every node handles registrations, heartbeats, queries and subscriptions on its own. A change is
//! pushed to the other nodes immediately, and a periodic pull recovers lost pushes. All state is in
//! memory. Providers renew sessions (leases). Every node learns of every heartbeat, directly or
//! from its peers, and hides an instance once its session has had no heartbeat for a full timeout.
//! Consumers cache their lists, so losing a node only costs them updates.
//!
//! There are two variants. They differ only in replication: what is pushed and pulled, and how a
//! node applies it. The API, sessions and subscriptions are the same.
//!
//! - *described* (`described.rs`) uses a single increasing version. A change gets the node's next
//!   version, and a node requests and applies only changes that are newer than its own version.
//!   With one publisher at a time, this is a log. With two, it is not: partitioned nodes assign the
//!   same versions to different changes, and each discards the other's changes as stale.
//! - *careful* (`careful.rs`) uses a hybrid logical clock timestamp per instance, tombstones for
//!   removals, and anti-entropy: nodes compare digests and exchange the differences. Merging is
//!   commutative, associative and idempotent, so nodes converge even if messages are reordered,
//!   lost or duplicated.
//!
//! `record` defines the replicated data. `described`, `careful` and `lease` are pure, as is
//! `replica`, which combines one variant with the leases and takes the time as an argument. `bus`
//! pushes and pulls, `api` serves HTTP, and `serve` wires them together.
//!
//! The API is the subset of roost's HTTP API that all registries have in common (sessions,
//! registration, queries and subscriptions), so the same client can drive both. It deliberately
//! lacks security, persistence and everything that needs consensus: znodes, multi, locks and
//! conditional writes.

mod api;
mod bus;
mod careful;
mod described;
mod lease;
mod record;
mod replica;
mod serve;

pub use replica::Form;
pub use serve::{Options, serve};
