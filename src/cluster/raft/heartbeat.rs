//! The leader's heartbeats, on networks of any latency.
//!
//! openraft uses one setting both as the interval between heartbeats and as their timeout. With a
//! round trip longer than that, no heartbeat is ever acknowledged, and the leader loses its quorum.
//! So openraft is given the [timeout](timeout_ms), and [`run`] triggers the heartbeats at the
//! configured interval.
//!
//! This does not affect any guarantee. A response counts from the time at which its heartbeat was
//! sent, however late it arrives.

use std::time::Duration;

use tokio::time::timeout;

use super::consensus::{Consensus, Options};

/// Returns how long the leader waits for the response to a heartbeat, in milliseconds. This is the
/// most that openraft accepts, and a candidate waits no longer for a vote either.
pub(super) fn timeout_ms(options: &Options) -> u64 {
    options.heartbeat_ms.max(options.election_ms_min.saturating_sub(1))
}

/// Triggers a heartbeat every `interval` while this node is the leader. Returns when Raft stops.
pub(super) async fn run(consensus: Consensus, interval: Duration) {
    let mut leadership = consensus.leadership();
    loop {
        let is_leader = leadership.borrow_and_update().leader == Some(*consensus.raft.node_id());
        let changed = if is_leader {
            if consensus.raft.trigger().heartbeat().await.is_err() {
                return;
            }
            timeout(interval, leadership.changed()).await.unwrap_or(Ok(()))
        } else {
            leadership.changed().await
        };

        if changed.is_err() {
            return;
        }
    }
}
