//! Consensus. This is the only module that uses openraft.
//!
//! It adapts the store (`log_store`) and the peer connections (`network`) to openraft, and exposes
//! [`Consensus`], whose API deals in bytes, log indexes, terms and members. openraft also drives
//! the replicated state (`state_machine`), which applies batches to the
//! [`Tree`](roost_core::tree::Tree) and reports each one to an [`ApplySink`], synchronously and in
//! log order.
//!
//! Notable settings:
//!
//! - *A restarted leader does not campaign immediately.* Like every node, it first has to find out
//!   whether its disk has lost data.
//! - *Pre-vote is enabled*, so a node that returns from a partition does not depose a healthy
//!   leader.
//! - *The node triggers snapshots*, not openraft, which would count entries. An entry can hold one
//!   write or a thousand.
//! - *`progress` purges the log*, not openraft, so that a slow member can catch up but cannot fill
//!   the leader's disk.
//! - *Heartbeats and snapshots use their own connections*, so that they do not queue behind a large
//!   append. Votes use the connection for heartbeats.

mod consensus;
mod failover;
mod heartbeat;
mod inspect;
mod log_store;
mod members;
mod network;
mod progress;
mod retention;
mod roster;
mod runtime;
mod slow_batch;
mod slow_disk;
mod snapshot;
mod state_machine;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod transfer;
mod typ;
mod wire;

/// A log filter that stops the leader from logging failed heartbeats.
pub const QUIET: (&str, tracing::Level) = ("openraft::core::heartbeat", tracing::Level::ERROR);

pub use consensus::{Consensus, Leadership, Options};
pub use inspect::{
    Content, InspectError, StoppedState, inspect_committed, inspect_entry, inspect_snapshot,
};
pub use log_store::LogStore;
pub use network::Dial;
pub use roster::MembershipChange;
pub use runtime::{OrderedWatch, Runtime, seeded};
pub use snapshot::{SnapshotData, SnapshotStats, Snapshots};
pub use state_machine::{
    ApplySink, StateMachine, UnreadableBatch, apply_txn, is_in_force, read_batch,
};
pub use typ::{EncodedBatch, TypeConfig};

pub(crate) use log_store::{purge_covered_entries, write_durably};
pub(crate) use progress::ReplicationReport;
pub(crate) use transfer::receive as receive_snapshot;
