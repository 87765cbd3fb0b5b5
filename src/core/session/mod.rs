//! Session expiry: the leader's record of each session's last heartbeat.
//!
//! Heartbeats are not replicated. Instead, nodes report to the leader which sessions they have
//! heard from, and the leader keeps one deadline per session in an [`ExpiryQueue`]. When the
//! [`ExpiryGate`] allows it, the leader proposes `Expire` for the sessions whose deadline has
//! passed. Only the committed entry ends a session. The queue never does.
//!
//! Expiring late is always safe, and expiring early never is. A lock must not be given away while
//! its holder still relies on it, whereas a provider that stays listed for too long only causes
//! failed calls. This leads to six rules, in order of importance:
//!
//! 1. A session never expires early. Its full timeout must have passed since its last heartbeat.
//! 2. A session expires at most one tick late, unless one of the rules below applies. Deadlines are
//!    rounded *up* to a multiple of the tick, so that thousands of sessions share a bucket and
//!    expire in one batch.
//! 3. A new leader does not know which heartbeats its predecessor received, and clients have to
//!    find it, so every session gets its full timeout again. After a transfer, it takes over its
//!    predecessor's deadlines instead ([`ExpiryQueue::inherit`]).
//! 4. The pause of a node does not count against its clients ([`ExpiryQueue::discount_pause`]). The
//!    pause of the leader does not count against anybody ([`ExpiryQueue::resume`]).
//! 5. A leader that lost its quorum may have been cut off from the reporting nodes. Nothing expires
//!    without a quorum, and the timeouts restart when it returns.
//! 6. An overloaded node keeps heartbeats waiting. A session expires later by the longest such wait
//!    since its last heartbeat ([`ExpiryQueue::discount`]).
//!
//! Rules 3 to 5 would keep a dead session forever in a cluster that keeps stalling. Each heartbeat
//! therefore also sets a *limit*, two timeouts away, beyond which they never move the deadline. The
//! limit is measured in the cluster's *uptime*, which includes only the first second of an outage
//! ([`ExpiryQueue::record_quorum`]), so a live client survives an outage of any length. It passes
//! from one leader to the next ([`ExpiryQueue::inherit_limit`]).
//!
//! Rule 1 has one exception. Under a `disconnect` policy, a session whose client has closed its
//! connection has only a *grace* period left, unless another heartbeat arrives
//! ([`ExpiryQueue::start_grace_period`]). The node that held the connection reports the disconnect
//! only if it has itself been healthy for the session's whole timeout ([`NodeStability`]), because
//! clients also leave a node that hangs or is partitioned.
//!
//! If a single client closes its connection and does not return, it is dead, and removal protection
//! does not hold its session. If several providers of a service disconnect within seconds, the
//! cause is probably a proxy or a switch ([`ExpiryQueue::disconnect`]).
//!
//! A session stays in the queue until its `Expire` is applied and [`ExpiryQueue::remove`] is
//! called. If the proposal is lost, the queue returns the session again after a delay. In the
//! meantime, no response may claim that the session is alive. Only a new term changes that, because
//! it invalidates the proposal.
//!
//! This module has no clock (callers pass monotonic time in milliseconds), does not store sessions
//! (the tree does), and does not protect against mass expiry (that depends on services, so it is in
//! [`tree`](crate::tree)). Unlike ZooKeeper's `SessionTrackerImpl`, it keeps an expired session
//! until the expiry is applied, and it detects that the process was paused.

mod expiry;
mod gate;
mod renewal;

#[cfg(test)]
mod tests;

pub use expiry::{
    COUNTED_OUTAGE_MS, ExpiryQueue, HeartbeatSource, OUTAGE_ALLOWANCE_MS, RemainingTime,
};
pub use gate::{Decision, ExpiryGate, NodeStability, Observation};
pub use renewal::{MISSES_DEFAULT, MISSES_MAX, MISSES_MIN, next_renew_ms};
