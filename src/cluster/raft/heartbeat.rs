//! The leader's heartbeats, on networks of any latency and with broken links.
//!
//! openraft uses one setting both as the interval between heartbeats and as their timeout. With a
//! round trip longer than that, no heartbeat is ever acknowledged, and the leader loses its quorum.
//! So openraft is given the [timeout](timeout_ms), and [`run`] triggers the heartbeats at the
//! configured interval.
//!
//! This does not affect any guarantee. A response counts from the time at which its heartbeat was
//! sent, however late it arrives.
//!
//! A leader without a quorum must give way. A follower that still gets its heartbeats votes for
//! nobody else, which can keep a connected majority from electing a leader. Such a leader therefore
//! stops its heartbeats for long enough to allow an election. It then resumes them for a while, in
//! case its quorum has returned.
//!
//! openraft's `quorum_loss_probe_interval` does the same, but by the clock. After a pause of the
//! leader's process, it would stay quiet without having tried to reach anybody, so every stall of a
//! whole cluster would end in an election. [`QuorumLoss`] counts unanswered heartbeats instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::timeout;

use super::consensus::{Consensus, Options};

/// Returns how long the leader waits for the response to a heartbeat, in milliseconds. This is the
/// most that openraft accepts, and a candidate waits no longer for a vote either.
pub(super) fn timeout_ms(options: &Options) -> u64 {
    options.heartbeat_ms.max(options.election_ms_min.saturating_sub(1))
}

/// Decides when a leader without a quorum stays quiet.
struct QuorumLoss {
    /// The leader's lease, in heartbeat intervals.
    lease: u64,
    /// The intervals since this node became the leader.
    leading: u64,
    /// The intervals since the leader found that its lease had expired.
    expired: u64,
}

impl QuorumLoss {
    fn new(lease: Duration, interval: Duration) -> QuorumLoss {
        let lease = lease.as_millis().div_ceil(interval.as_millis().max(1)) as u64;
        QuorumLoss { lease, leading: 0, expired: 0 }
    }

    /// Counts one interval, and returns whether the leader should be quiet during it. `has_lease`
    /// is `None` until a quorum has acknowledged the leader.
    fn tick(&mut self, has_lease: Option<bool>) -> bool {
        self.leading += 1;
        if has_lease.unwrap_or(self.leading <= self.lease) {
            self.expired = 0;
            return false;
        }
        self.expired += 1;

        // Keep trying for half a lease. Then stay quiet for two leases, one for the followers'
        // lease to expire and one for the election, and try again for one.
        let since_giving_way = self.expired.checked_sub(self.lease.div_ceil(2) + 1);
        since_giving_way.is_some_and(|intervals| intervals % (3 * self.lease) < 2 * self.lease)
    }
}

/// Triggers a heartbeat every `interval` while this node is the leader, and sets `is_quiet` while
/// it gives way. Returns when Raft stops.
pub(super) async fn run(consensus: Consensus, interval: Duration, is_quiet: Arc<AtomicBool>) {
    let mut leadership = consensus.leadership();
    let lease = consensus.lease();
    let mut quorum_loss = QuorumLoss::new(lease, interval);

    loop {
        let is_leader = leadership.borrow_and_update().leader == Some(*consensus.raft.node_id());
        let ack_age = consensus.quorum_ack_age_ms().map(Duration::from_millis);
        let lacks_quorum = is_leader && quorum_loss.tick(ack_age.map(|age| age <= lease));
        is_quiet.store(lacks_quorum || consensus.has_resigned(), Relaxed);

        let changed = if is_leader {
            if consensus.raft.trigger().heartbeat().await.is_err() {
                return;
            }
            let Ok(changed) = timeout(interval, leadership.changed()).await else { continue };
            changed
        } else {
            leadership.changed().await
        };

        quorum_loss = QuorumLoss::new(lease, interval);
        if changed.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Draws the intervals for which a leader is quiet as `.`, and the others as `h`.
    fn draw(loss: &mut QuorumLoss, has_lease: Option<bool>, intervals: usize) -> String {
        (0..intervals).map(|_| if loss.tick(has_lease) { '.' } else { 'h' }).collect()
    }

    #[test]
    fn a_leader_gives_way_only_after_it_has_tried_and_resumes_with_its_quorum() {
        let mut loss = QuorumLoss::new(Duration::from_millis(400), Duration::from_millis(100));
        assert_eq!(draw(&mut loss, None, 8), "hhhhhh..", "a new leader gets a whole lease");
        assert_eq!(draw(&mut loss, Some(true), 3), "hhh");
        assert_eq!(draw(&mut loss, Some(false), 24), "hh........hhhh........hh");
    }
}
