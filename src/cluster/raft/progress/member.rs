//! The progress of one member, and when it may get a snapshot.

use std::collections::VecDeque;

use roost_core::limits::PEER_SILENCE_MS_MAX;
use roost_core::types::{CatchUp, NodeId};

use super::LogView;
use crate::raft::retention::{MemberBacklog, Retention};

/// Whether a member is gaining is judged by this much of the past, in milliseconds.
const TREND_MS_MAX: u64 = 20_000;
/// It is not judged by less than this. Only a member that is behind for so long is logged.
const TREND_MS_MIN: u64 = 5_000;
/// The interval between the samples of that period, in milliseconds, which bounds their number.
const SAMPLE_INTERVAL_MS: u64 = 1_000;

/// How long a member waits for its next snapshot after the first, second and later attempts in
/// which the writes have outrun it, in milliseconds.
const OUTRUN_PAUSES_MS: [u64; 5] = [0, 5_000, 10_000, 20_000, 30_000];
/// Those attempts are forgotten once the member has kept up for this many milliseconds.
const RECOVERED_MS: u64 = 30_000;
/// How long a member that responds waits after each of several failed transfers in a row, in
/// milliseconds. Its disk may be full, for example.
const FAILURE_PAUSES_MS: [u64; 5] = [0, 0, 1_000, 2_000, 4_000];
/// After this many of them, a member is not gaining, however much it receives.
const FAILED_TRANSFERS_MAX: usize = 2;

/// A snapshot that is on its way to a member, or that the member is installing.
#[derive(Clone, Copy, Debug)]
pub(super) struct SnapshotTransfer {
    /// Tells the transfer from one that replaces it.
    pub(super) id: u64,
    /// The last index that the snapshot covers.
    pub(super) index: u64,
    pub(super) bytes: u64,
    pub(super) sent_bytes: u64,
}

#[derive(Default)]
pub(super) struct MemberProgress {
    /// When the member last responded.
    heard_ms: Option<u64>,
    /// Whether the latest heartbeat has failed.
    has_failed: bool,
    /// The last index that the member is known to have.
    acknowledged: Option<u64>,
    /// The bytes of snapshots and entries that the member has been given, and when that last grew.
    delivered_bytes: u64,
    delivered_ms: u64,

    pub(super) transfer: Option<SnapshotTransfer>,
    /// Since when the member has kept up with the commits, if it does.
    synced_since_ms: Option<u64>,
    /// Set while the member responds, but does not keep up.
    lag: Option<Lag>,
    /// Whether the leader no longer keeps the log for the member's current attempt.
    pub(super) is_abandoned: bool,

    /// The number of attempts in which the writes have outrun the member.
    times_outrun: usize,
    /// The number of transfers in a row that have failed although the member responds.
    failed_transfers: usize,
    pause: Option<SnapshotPause>,
}

/// A period in which a member is catching up.
struct Lag {
    since_ms: u64,
    /// When the member began to receive its current snapshot, or else the log.
    attempt_ms: u64,
    /// Oldest first.
    samples: VecDeque<LagSample>,
    is_logged: bool,
    has_requested_snapshot: bool,
}

#[derive(Clone, Copy)]
struct LagSample {
    at_ms: u64,
    delivered_bytes: u64,
    committed_bytes: u64,
}

/// A period in which a member gets no snapshot.
#[derive(Clone, Copy)]
struct SnapshotPause {
    until_ms: u64,
    /// The pause ends early once clients write less than this, which the member can keep up with.
    /// That includes a quorum that has to wait for it.
    link_bytes_per_s: u64,
}

/// Returns the pause after `count` earlier ones.
fn pause_ms(pauses_ms: &[u64], count: usize) -> u64 {
    pauses_ms[count.min(pauses_ms.len() - 1)]
}

impl MemberProgress {
    pub(super) fn record_heartbeat(&mut self, has_succeeded: bool, now_ms: u64) {
        self.has_failed = !has_succeeded;
        if has_succeeded {
            self.heard_ms = Some(now_ms);
        }
    }

    /// Returns whether the member's heartbeats work, or a snapshot is on its way to it.
    fn is_responding(&self) -> bool {
        self.transfer.is_some() || self.heard_ms.is_some() && !self.has_failed
    }

    pub(super) fn is_synced(&self) -> bool {
        self.synced_since_ms.is_some()
    }

    fn record_delivery(&mut self, bytes: u64, now_ms: u64) {
        self.delivered_bytes += bytes;
        self.delivered_ms = now_ms;
    }

    /// Returns whether the member has to wait for its next snapshot.
    pub(super) fn is_paused(&self, write_bytes_per_s: u64, now_ms: u64) -> bool {
        let is_active = |pause: SnapshotPause| {
            now_ms < pause.until_ms && write_bytes_per_s >= pause.link_bytes_per_s
        };
        self.pause.is_some_and(is_active)
    }

    pub(super) fn begin_transfer(&mut self, transfer: SnapshotTransfer, now_ms: u64) {
        self.transfer = Some(transfer);
        self.is_abandoned = false;
        self.restart_attempt(now_ms);
    }

    pub(super) fn record_sent(&mut self, bytes: u64, now_ms: u64) {
        if let Some(transfer) = &mut self.transfer {
            transfer.sent_bytes += bytes;
            self.record_delivery(bytes, now_ms);
        }
    }

    pub(super) fn end_transfer(&mut self, is_installed: bool, now_ms: u64) {
        let Some(transfer) = self.transfer.take() else { return };

        if is_installed {
            self.acknowledged = self.acknowledged.max(Some(transfer.index));
            self.failed_transfers = 0;
            self.record_heartbeat(true, now_ms);
            self.restart_attempt(now_ms);
        } else if !self.is_abandoned && self.is_responding() {
            let until_ms = now_ms + pause_ms(&FAILURE_PAUSES_MS, self.failed_transfers);
            self.pause = Some(SnapshotPause { until_ms, link_bytes_per_s: 0 });
            self.failed_transfers += 1;
        }
    }

    fn restart_attempt(&mut self, now_ms: u64) {
        if let Some(lag) = &mut self.lag {
            lag.attempt_ms = now_ms;
        }
    }

    /// Records that the member has acknowledged the log up to `matched`.
    pub(super) fn record_matched(&mut self, matched: Option<u64>, log: &LogView<'_>, now_ms: u64) {
        if matched <= self.acknowledged || self.transfer.is_some() {
            return;
        }

        if let Some((previous, matched)) = self.acknowledged.zip(matched) {
            self.record_delivery(log.bytes_between(previous, matched), now_ms);
            // A full link can delay the heartbeats for longer than the entries.
            if self.lag.is_some() {
                self.heard_ms = Some(now_ms);
            }
        }
        self.acknowledged = matched;
    }

    /// Decides whether the member is synced, catching up or absent. A synced one has `due_index`,
    /// which was committed `stale_ms` ago, and has responded since then.
    pub(super) fn classify(&mut self, node: NodeId, due_index: u64, stale_ms: u64, now_ms: u64) {
        let silent_ms = self.heard_ms.map_or(u64::MAX, |heard_ms| now_ms - heard_ms);
        let is_current = self.transfer.is_none() && self.acknowledged >= Some(due_index);

        // One lost connection must not cost a member that is catching up all of its progress.
        let is_present = self.transfer.is_some()
            || self.lag.is_some() && !is_current && silent_ms <= stale_ms.max(PEER_SILENCE_MS_MAX)
            || !self.has_failed && silent_ms <= stale_ms;
        if !is_present {
            *self = MemberProgress { acknowledged: self.acknowledged, ..MemberProgress::default() };
            return;
        }

        if is_current {
            self.failed_transfers = 0;
            let since_ms = *self.synced_since_ms.get_or_insert(now_ms);
            if now_ms - since_ms >= RECOVERED_MS {
                self.times_outrun = 0;
            }
            if let Some(lag) = self.lag.take().filter(|lag| lag.is_logged) {
                let took_s = (now_ms - lag.since_ms) / 1_000;
                tracing::info!(node, took_s, "a member has caught up");
            }
            return;
        }

        // A member that has just stopped is behind too, a moment before it counts as absent.
        self.synced_since_ms = None;
        if self.lag.is_none() && (self.transfer.is_some() || silent_ms <= stale_ms / 2) {
            self.lag = Some(Lag {
                since_ms: now_ms,
                attempt_ms: now_ms,
                samples: VecDeque::new(),
                is_logged: false,
                has_requested_snapshot: false,
            });
        }
    }

    /// Records how far a member that is catching up has come.
    pub(super) fn sample(&mut self, node: NodeId, log: &LogView<'_>, now_ms: u64) {
        let Some(lag) = &mut self.lag else { return };
        if lag.samples.back().is_some_and(|last| now_ms < last.at_ms + SAMPLE_INTERVAL_MS) {
            return;
        }

        lag.samples.retain(|sample| now_ms - sample.at_ms <= TREND_MS_MAX);
        lag.samples.push_back(LagSample {
            at_ms: now_ms,
            delivered_bytes: self.delivered_bytes,
            committed_bytes: (log.offset)(log.committed),
        });

        if !lag.is_logged && now_ms - lag.since_ms >= TREND_MS_MIN {
            lag.is_logged = true;
            let remaining_bytes = self.describe(node, log, now_ms).remaining_bytes;
            tracing::info!(node, remaining_bytes, "a member is catching up");
        }
    }

    /// Returns the bytes per second that the member has recently received, and those that clients
    /// have written meanwhile.
    fn rates(&self) -> Option<(u64, u64)> {
        let samples = &self.lag.as_ref()?.samples;
        let (first, last) = samples.front().zip(samples.back())?;
        let period_ms = Some(last.at_ms - first.at_ms).filter(|ms| *ms >= TREND_MS_MIN)?;

        let delivered = last.delivered_bytes - first.delivered_bytes;
        let committed = last.committed_bytes.saturating_sub(first.committed_bytes);
        Some((delivered * 1_000 / period_ms, committed * 1_000 / period_ms))
    }

    /// Returns the last index that the member has, or will have once its snapshot has arrived.
    pub(super) fn position(&self) -> Option<u64> {
        self.transfer.map(|transfer| transfer.index).or(self.acknowledged)
    }

    /// Returns what a member that is catching up has yet to receive. It would be spared the entries
    /// up to `snapshot_index` if it started over.
    fn backlog(
        &self,
        snapshot_index: u64,
        log: &LogView<'_>,
        now_ms: u64,
    ) -> Option<MemberBacklog> {
        let position = self.position().filter(|_| !self.is_abandoned)?;
        Some(MemberBacklog {
            position,
            unsent_bytes: self.transfer.map(|it| it.bytes.saturating_sub(it.sent_bytes)),
            covered_bytes: log.bytes_between(position, snapshot_index),
            log_bytes: log.bytes_after(position),
            duration_ms: now_ms - self.lag.as_ref()?.attempt_ms,
        })
    }

    /// Returns the index after which the leader keeps its log for this member, if it does. Abandons
    /// the member's attempt once `retention` says so.
    pub(super) fn retained_index(
        &mut self,
        node: NodeId,
        retention: &Retention,
        log: &LogView<'_>,
        now_ms: u64,
    ) -> Option<u64> {
        let position = self.position()?;
        if Some(position) < log.purged {
            // A snapshot is of no use without the entries that follow it.
            self.is_abandoned |= self.transfer.is_some();
            return None;
        }
        if self.is_synced() {
            self.is_abandoned = false;
            return Some(position);
        }

        let backlog = self.backlog(retention.snapshot_index, log, now_ms)?;
        if !retention.should_abandon(&backlog) {
            return Some(position);
        }
        self.abandon(node, &backlog, now_ms);
        None
    }

    fn abandon(&mut self, node: NodeId, backlog: &MemberBacklog, now_ms: u64) {
        self.is_abandoned = true;

        // The rate of a member that hangs says nothing about what it can do afterwards.
        let is_moving = now_ms - self.delivered_ms <= TREND_MS_MIN;
        let mut wait_ms = 0;
        if let Some((link_bytes_per_s, write_bytes_per_s)) = self.rates()
            && is_moving
            && link_bytes_per_s <= write_bytes_per_s
        {
            wait_ms = pause_ms(&OUTRUN_PAUSES_MS, self.times_outrun);
            self.pause = Some(SnapshotPause { until_ms: now_ms + wait_ms, link_bytes_per_s });
            self.times_outrun += 1;
        }

        tracing::warn!(
            node,
            log_bytes = backlog.log_bytes,
            wait_ms,
            "a member is too far behind to keep the log for it, so it will get a new snapshot. Run \
             `roost doctor` for details"
        );
    }

    /// Returns whether the leader should take a snapshot now, because the member could then skip
    /// most of its backlog. A member that cannot keep up anyway causes the leader no such work.
    pub(super) fn requests_snapshot(&mut self, log: &LogView<'_>, now_ms: u64) -> bool {
        let fresh = Retention {
            snapshot_index: log.applied,
            snapshot_bytes: log.retention.map_or(0, |retention| retention.snapshot_bytes),
            entries_kept: log.entries_kept,
            disk_room_bytes: None,
        };
        let backlog = self.backlog(log.applied, log, now_ms);
        let is_worth_it = self.times_outrun == 0
            && now_ms - self.delivered_ms <= TREND_MS_MIN
            && backlog.is_some_and(|backlog| fresh.should_abandon(&backlog));

        let lag = self.lag.as_mut().filter(|_| is_worth_it);
        lag.is_some_and(|lag| !std::mem::replace(&mut lag.has_requested_snapshot, true))
    }

    /// Returns whether the member is known to be catching up. A new leader first has to find the
    /// end of every member's log, which usually takes one round trip.
    pub(super) fn is_catching_up(&self, stale_ms: u64, now_ms: u64) -> bool {
        let is_known = |lag: &Lag| self.position().is_some() || now_ms - lag.since_ms >= stale_ms;
        self.is_responding() && self.lag.as_ref().is_some_and(is_known)
    }

    /// Describes what the member has yet to receive.
    pub(super) fn describe(&self, node: NodeId, log: &LogView<'_>, now_ms: u64) -> CatchUp {
        let mut catch_up = CatchUp::new(node, None);
        catch_up.duration_ms = self.lag.as_ref().map_or(0, |lag| now_ms - lag.since_ms);
        catch_up.is_gaining = self.rates().map(|(delivered, written)| {
            delivered > written && self.failed_transfers < FAILED_TRANSFERS_MAX
        });

        let needs_snapshot =
            self.is_abandoned || self.acknowledged.is_some_and(|index| Some(index) < log.purged);
        let snapshot = match (self.transfer, log.retention) {
            (Some(transfer), _) => Some((transfer.index, transfer.bytes, transfer.sent_bytes)),
            (None, Some(next)) if needs_snapshot => {
                Some((next.snapshot_index, next.snapshot_bytes, 0))
            }
            _ => None,
        };

        if let Some((index, bytes, sent_bytes)) = snapshot {
            catch_up.snapshot_bytes = Some(bytes);
            catch_up.snapshot_sent_bytes = sent_bytes;
            catch_up.remaining_bytes =
                Some(bytes.saturating_sub(sent_bytes) + log.bytes_after(index));
        } else {
            catch_up.remaining_bytes = self.acknowledged.map(|index| log.bytes_after(index));
        }
        catch_up
    }
}
