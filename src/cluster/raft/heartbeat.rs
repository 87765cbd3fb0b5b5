//! The leader's heartbeats, on networks of any latency and with broken links.
//!
//! openraft uses one setting both as the interval between heartbeats and as the basis of several
//! timeouts. So it is given a [long interval](fallback_interval_ms), and [`run`] triggers the
//! heartbeats at the configured one. `network` waits for a response however long it takes.
//!
//! This does not affect any guarantee. A response counts from the time at which its heartbeat was
//! sent, however late it arrives.
//!
//! A leader without a quorum must give way. A follower that still gets its heartbeats votes for
//! nobody else, which can keep a connected majority from electing a leader. Such a leader therefore
//! stops its heartbeats for long enough to allow an election. It then resumes them for a while, in
//! case its quorum has returned.
//!
//! That only helps if the leader is cut off. One that can still exchange pings with a quorum is
//! merely waiting for slow nodes, or its links have just come back, so it is never quiet.
//!
//! openraft's `quorum_loss_probe_interval` is similar, but goes by the clock. After a pause of the
//! leader's process, it would stay quiet without having tried to reach anybody, so every stall of a
//! whole cluster would end in an election. [`QuorumLoss`] counts unanswered heartbeats instead.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::sleep;

use super::consensus::{Consensus, Options};
use crate::peer::CallKind;
use crate::timing::Timing;

/// Returns the interval of openraft's own heartbeats, in milliseconds. This is the most that it
/// accepts.
pub(super) fn fallback_interval_ms(options: &Options) -> u64 {
    options.heartbeat_ms.max(options.election_ms_min.saturating_sub(1))
}

/// Decides when a leader without a quorum stays quiet.
struct QuorumLoss {
    /// The leader's lease, in heartbeat intervals.
    lease: u64,
    /// How long the leader keeps trying once its lease has expired, in intervals.
    retry: u64,
    /// The intervals since this node became the leader.
    leading: u64,
    /// The intervals since the leader found that its lease had expired.
    expired: u64,
}

impl QuorumLoss {
    fn new(timing: &Timing) -> QuorumLoss {
        let interval_ms = timing.heartbeat.as_millis().max(1);
        let intervals = |duration: Duration| duration.as_millis().div_ceil(interval_ms) as u64;
        let (lease, retry) = (intervals(timing.lease), intervals(timing.quorum_retry));
        QuorumLoss { lease, retry, leading: 0, expired: 0 }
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
        let since_giving_way = self.expired.checked_sub(self.retry + 1);
        since_giving_way.is_some_and(|intervals| intervals % (3 * self.lease) < 2 * self.lease)
    }
}

/// Triggers the heartbeats while this node is the leader, and sets `is_quiet` while it gives way.
/// Returns when Raft stops.
pub(super) async fn run(consensus: Consensus, is_quiet: Arc<AtomicBool>) {
    let mut leadership = consensus.leadership();
    loop {
        let is_leader = leadership.borrow_and_update().leader == Some(*consensus.raft.node_id());
        let has_reached_quorum = AtomicBool::new(false);
        is_quiet.store(false, Relaxed);

        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { return },
            never = ping_voters(&consensus, &has_reached_quorum), if is_leader => match never {},
            () = trigger_heartbeats(&consensus, &has_reached_quorum, &is_quiet), if is_leader => return,
        }
    }
}

/// Returns whether a quorum has acknowledged this leader within its lease, or `None` if none ever
/// has.
fn has_lease(consensus: &Consensus) -> Option<bool> {
    consensus.quorum_ack_age_ms().map(|age_ms| age_ms <= consensus.timing.lease_ms())
}

/// Triggers a heartbeat in every interval, until Raft stops.
async fn trigger_heartbeats(
    consensus: &Consensus,
    has_reached_quorum: &AtomicBool,
    is_quiet: &AtomicBool,
) {
    let mut quorum_loss = QuorumLoss::new(&consensus.timing);
    loop {
        let was_reached = has_reached_quorum.swap(false, Relaxed);
        let is_cut_off = quorum_loss.tick(was_reached.then_some(true).or(has_lease(consensus)));
        is_quiet.store(is_cut_off || consensus.has_resigned(), Relaxed);

        if consensus.raft.trigger().heartbeat().await.is_err() {
            return;
        }
        sleep(consensus.timing.heartbeat).await;
    }
}

/// Pings the other voters while the leader has no lease, and sets `has_reached_quorum` whenever
/// enough of them respond.
async fn ping_voters(consensus: &Consensus, has_reached_quorum: &AtomicBool) -> Infallible {
    loop {
        sleep(consensus.timing.heartbeat).await;
        if has_lease(consensus) != Some(true) && reaches_quorum(consensus).await {
            has_reached_quorum.store(true, Relaxed);
        }
    }
}

async fn reaches_quorum(consensus: &Consensus) -> bool {
    let ping = async |voter| {
        if voter == *consensus.raft.node_id() {
            return true;
        }

        // An older version does not know the call, but its rejection is a response too.
        let response = consensus.call_beside_heartbeats(voter, CallKind::Ping, Bytes::new()).await;
        response.err().is_none_or(|err| err.is_unknown_kind())
    };

    let voters = consensus.voters();
    let quorum = voters.len() / 2 + 1;
    let pings: FuturesUnordered<_> = voters.into_iter().map(ping).collect();
    let responses = pings.filter(|has_responded| std::future::ready(*has_responded));
    responses.take(quorum).count().await == quorum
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
        let mut loss = QuorumLoss::new(&Timing::new(100, 200, 400));
        assert_eq!(draw(&mut loss, None, 8), "hhhhhh..", "a new leader gets a whole lease");
        assert_eq!(draw(&mut loss, Some(true), 3), "hhh");
        assert_eq!(draw(&mut loss, Some(false), 24), "hh........hhhh........hh");
    }
}
