//! Keeps slow disks from costing the cluster its leader, or from preventing an election.
//!
//! openraft's timeouts assume that a sync is much faster than an election. Three rules remove that
//! assumption:
//!
//! - A heartbeat does not wait until a snapshot is installed
//!   ([`Consensus::acknowledge_heartbeat`]), so a leader keeps its quorum in the meantime.
//! - A candidate waits for a vote until the voter has had time to sync it (`network`).
//! - A node that was slow to sync a vote gives the others as much time before it starts another
//!   election ([`ElectionBackoff`]).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::consensus::Consensus;
use super::typ::{LogId, Vote};

/// How many syncs a node waits for after its own. The other side has to sync the same vote, and
/// then the outcome of the election, before this node hears from it again. One more sync may have
/// been in progress there.
const SYNCS_AWAITED: u32 = 3;

/// When this node last finished syncing a vote, and how long that took. Clones share both.
#[derive(Clone, Default)]
pub(super) struct ElectionBackoff(Arc<Mutex<Option<(Instant, Duration)>>>);

impl ElectionBackoff {
    /// Records that a sync of the vote, which began at `started`, has just finished.
    pub(super) fn record_sync(&self, started: Instant) {
        *self.0.lock() = Some((Instant::now(), started.elapsed()));
    }

    /// Returns whether the last election may still be waiting for other nodes' disks. None takes
    /// longer than `limit`.
    pub(super) fn is_active(&self, limit: Duration) -> bool {
        let last_sync = *self.0.lock();
        last_sync.is_some_and(|(ended, took)| ended.elapsed() < limit.min(took * SYNCS_AWAITED))
    }
}

impl Consensus {
    /// Completes if a heartbeat that has been handed to Raft can be acknowledged without waiting
    /// for the disk. Otherwise it never does.
    ///
    /// openraft holds back all responses while it installs a snapshot. The response to a heartbeat
    /// only promises that this node has stored the log up to `previous`, and still follows `vote`.
    /// Both are checked here.
    pub(super) async fn acknowledge_heartbeat(&self, vote: Vote, previous: Option<LogId>) {
        // Usually openraft responds in time, which saves the check.
        sleep(self.timing.heartbeat / 2).await;

        // What was synced under the leader's vote is a prefix of the leader's log.
        let synced = self.raft.watch_log_progress().get();
        let is_stored = synced.is_some_and(|it| it.vote == vote && it.last_log_id >= previous);

        // Ask Raft itself, because its metrics can lag behind a vote that it has granted.
        let is_following = self.raft.with_raft_state(move |state| *state.vote_ref() == vote);
        if !(is_stored && is_following.await.unwrap_or(false)) {
            std::future::pending().await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_backoff_follows_the_duration_of_the_sync_up_to_a_limit() {
        let limit = Duration::from_secs(5);
        let backoff = ElectionBackoff::default();
        assert!(!backoff.is_active(limit));

        for (sync_ms, expected_ms) in [(5, 15), (1_000, 3_000), (60_000, 5_000)] {
            let started = Instant::now();
            tokio::time::advance(Duration::from_millis(sync_ms)).await;
            backoff.record_sync(started);

            tokio::time::advance(Duration::from_millis(expected_ms - 1)).await;
            assert!(backoff.is_active(limit), "{sync_ms} ms");
            tokio::time::advance(Duration::from_millis(1)).await;
            assert!(!backoff.is_active(limit), "{sync_ms} ms");
        }
    }
}
