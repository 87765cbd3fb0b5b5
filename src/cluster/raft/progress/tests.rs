use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;

use roost_net::clock::Clock;

use super::*;

const ENTRY_BYTES: u64 = 10_000;
const SNAPSHOT_BYTES: u64 = 10_000_000;
const TICK_MS: u64 = 200;

/// A leader whose member 2 is always current, and whose member 3 is the subject of the test.
struct Leader {
    tracker: Arc<ProgressTracker>,
    committed: u64,
    snapshot_index: u64,
    purged: Option<u64>,
    matched: u64,
    is_member_up: bool,
    snapshots_requested: usize,
}

impl Leader {
    fn new(matched: u64) -> Leader {
        Leader {
            tracker: Arc::new(ProgressTracker::new(Clock::simulated(0), 2_000)),
            committed: 1_000,
            snapshot_index: 1_000,
            purged: Some(900),
            matched,
            is_member_up: true,
            snapshots_requested: 0,
        }
    }

    fn with_view<T>(&self, read: impl FnOnce(&LogView<'_>) -> T) -> T {
        let retention = Retention {
            snapshot_index: self.snapshot_index,
            snapshot_bytes: SNAPSHOT_BYTES,
            entries_kept: 100,
            disk_room_bytes: self.tracker.disk_room_bytes(),
        };
        read(&LogView {
            committed: self.committed,
            applied: self.committed,
            purged: self.purged,
            retention: Some(retention),
            entries_kept: retention.entries_kept,
            offset: &|index| index.clamp(self.purged.unwrap_or(0), self.committed) * ENTRY_BYTES,
            matched: Some([(2, Some(self.committed)), (3, Some(self.matched))].into()),
        })
    }

    /// Commits `entries`, takes a snapshot, and compacts the log.
    async fn tick(&mut self, entries: u64) {
        tokio::time::advance(Duration::from_millis(TICK_MS)).await;
        self.committed += entries;
        self.snapshot_index = self.committed;
        self.tracker.record_heartbeat(2, true);
        self.tracker.record_heartbeat(3, self.is_member_up);

        let plan = self.with_view(|log| self.tracker.plan(log));
        self.purged = self.purged.max(plan.purge_index);
        self.snapshots_requested += usize::from(plan.needs_snapshot);
    }

    fn report(&self) -> ReplicationReport {
        self.with_view(|log| self.tracker.report(log)).unwrap()
    }

    fn is_interrupted(&self) -> bool {
        self.tracker.wait_for_interruption(3).now_or_never().is_some()
    }

    /// Sends a snapshot at 250 kB/s while clients write 1 MB/s, until it is abandoned. Returns how
    /// long the next one has to wait, in ms.
    async fn outrun_member(&mut self) -> u64 {
        let transfer = self.tracker.begin_transfer(3, self.snapshot_index, SNAPSHOT_BYTES);
        while !transfer.is_abandoned() {
            transfer.record_sent(50_000);
            self.tick(20).await;
        }
        drop(transfer);

        let mut waited_ms = 0;
        while self.tracker.is_paused(3) {
            self.tick(20).await;
            waited_ms += TICK_MS;
        }
        waited_ms
    }
}

#[tokio::test(start_paused = true)]
async fn the_entries_after_a_snapshot_are_kept_until_the_member_has_them() {
    let mut leader = Leader::new(5);
    let transfer = leader.tracker.begin_transfer(3, 1_000, SNAPSHOT_BYTES);
    for _ in 0..50 {
        transfer.record_sent(100_000);
        leader.tick(5).await;
    }
    assert_eq!(leader.purged, Some(1_000));
    assert_eq!(
        leader.report().catching_up[0].to_string(),
        "node 3 is catching up, with 7.2 MiB to go (snapshot: 4.8 MiB of 9.5 MiB sent), and is \
         gaining"
    );

    // openraft reports the member's new position only a moment later.
    transfer.finish();
    leader.tick(5).await;
    assert_eq!(leader.purged, Some(1_000));

    leader.matched = leader.committed;
    leader.tick(0).await;
    assert_eq!(leader.purged, Some(leader.committed - 100));
    assert_eq!(leader.report().synced, [2, 3].into());
    assert_eq!(leader.snapshots_requested, 0);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_cannot_keep_up_waits_longer_for_each_snapshot() {
    let mut leader = Leader::new(5);
    let mut pauses_ms = Vec::new();
    for _ in 0..6 {
        pauses_ms.push(leader.outrun_member().await);
    }

    assert_eq!(pauses_ms, [0, 5_000, 10_000, 20_000, 30_000, 30_000]);
    assert_eq!(leader.report().catching_up[0].is_gaining, Some(false));
    assert!(leader.snapshots_requested <= 1);
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_transfers_keep_failing_is_not_gaining() {
    let mut leader = Leader::new(5);
    let mut verdicts = Vec::new();
    for _ in 0..3 {
        let transfer = leader.tracker.begin_transfer(3, 1_000, SNAPSHOT_BYTES);
        for _ in 0..50 {
            transfer.record_sent(100_000);
            leader.tick(0).await;
        }
        verdicts.push(leader.report().catching_up[0].is_gaining);
    }

    assert_eq!(verdicts, [Some(true), Some(true), Some(false)]);
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_snapshot_ends_with_the_writes() {
    let mut leader = Leader::new(5);
    for _ in 0..4 {
        leader.outrun_member().await;
    }
    let transfer = leader.tracker.begin_transfer(3, leader.snapshot_index, SNAPSHOT_BYTES);
    while !transfer.is_abandoned() {
        transfer.record_sent(50_000);
        leader.tick(20).await;
    }
    drop(transfer);
    assert!(leader.tracker.is_paused(3));

    for _ in 0..2_000 / TICK_MS {
        leader.tick(0).await;
    }
    assert!(!leader.tracker.is_paused(3));
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_is_short_of_space_ends_the_stream_to_a_slow_member() {
    let mut leader = Leader::new(1_000);
    for _ in 0..20 {
        leader.matched += 1;
        leader.tick(20).await;
    }
    leader.tracker.set_disk_room_bytes(Some(5_000_000));
    leader.tick(0).await;
    assert_eq!((leader.purged, leader.is_interrupted()), (Some(1_020), false));

    leader.tracker.set_disk_room_bytes(Some(3_000_000));
    leader.tick(0).await;
    assert_eq!((leader.purged, leader.is_interrupted()), (Some(1_400), true));

    let _transfer = leader.tracker.begin_transfer(3, 1_400, SNAPSHOT_BYTES);
    assert!(!leader.is_interrupted());
}

#[tokio::test(start_paused = true)]
async fn nothing_is_kept_for_a_member_that_is_down() {
    let mut leader = Leader::new(1_000);
    leader.tick(0).await;
    assert_eq!(leader.report().synced, [2, 3].into());

    leader.is_member_up = false;
    leader.tick(500).await;
    let report = leader.report();
    assert_eq!((report.synced, report.catching_up), ([2].into(), Vec::new()));
    assert_eq!(leader.purged, Some(1_400));
}
