//! Restarts the deadlines after a leader change or a loss of quorum, without keeping dead sessions
//! alive. See rules 3 and 5 in the [module documentation](crate::session).

use super::limit::{Moment, assumed_limit_ms};
use super::{Deadline, ExpiryQueue, round_up};
use crate::types::{SessionId, Zxid};

/// The time that an overdue session gains from a leader change, in milliseconds, as long as the
/// cluster lacks [`Feature::SessionLimits`](crate::types::Feature::SessionLimits).
pub const OUTAGE_ALLOWANCE_MS: u32 = 1_000;

/// A session, and how long it has left without another heartbeat, in milliseconds.
pub type RemainingTime = (SessionId, u32);

impl Deadline {
    /// Returns whether the leader of `term` may rely on what a predecessor knew about the session
    /// in the state at `zxid`.
    fn may_inherit(&self, term: Option<u64>, zxid: Zxid) -> bool {
        let is_renewed = self.is_heard || Some(self.source.term) >= term || self.source.zxid > zxid;
        !is_renewed && !self.is_postponed && !self.is_expiring()
    }
}

impl ExpiryQueue {
    /// Restarts the timeouts of all sessions for `term`. Takes O(sessions · log sessions).
    ///
    /// If the term is unchanged, sessions keep their limits, and closing sessions remain closing,
    /// because their expiry may already have been proposed. In a new term they do not, because
    /// earlier proposals have no effect. A held session stays held, and its deadline does not move
    /// earlier.
    pub fn restart_all(&mut self, now_ms: u64, term: u64) {
        let is_same_term = self.term.replace(term) == Some(term);
        let last_run = self.last_run;

        self.paused_ms = now_ms.saturating_sub(last_run.running_ms);
        self.record_run(now_ms);
        let running_ms = self.last_run.running_ms;
        let now = self.moment(now_ms);

        for entry in self.sessions.values_mut() {
            let full_ms = now_ms.saturating_add(entry.timeout_ms.into());
            let deadline_ms = if is_same_term {
                now.grant(entry, full_ms)
            } else {
                // The predecessor may have promised a full timeout a moment ago.
                entry.limit_ms = now.uptime_ms + assumed_limit_ms(entry.timeout_ms);
                round_up(self.tick_ms, full_ms)
            };

            // A new leader does not know about earlier heartbeats, and a heartbeat may also have
            // been recorded during the pause.
            let heard_ms = if is_same_term { entry.heard_ms.min(running_ms) } else { running_ms };

            // A session that gets less than its full timeout keeps the delay from earlier waits.
            let renewed_ms = if deadline_ms >= full_ms { now_ms } else { entry.renewed_ms };
            *entry = Deadline {
                heard_ms,
                renewed_ms,
                excused_until_ms: entry.excused_until_ms.max(now_ms),
                is_heard: false,
                is_ending: entry.is_expiring() && is_same_term,
                is_extended: entry.is_extended && is_same_term,
                disconnect: None,
                probe_result: None,
                floor_ms: entry.floor_ms.max(deadline_ms),
                ..entry.renewed(entry.timeout_ms, deadline_ms)
            };
        }
        self.rebuild_index();
    }

    /// Returns the term in which the deadlines were last restarted, and the time at which sessions
    /// were last able to expire.
    pub fn last_valid(&self) -> Option<(u64, u64)> {
        Some((self.term?, self.last_run.moment.now_ms))
    }

    /// Returns what the `max` most urgent sessions had left when sessions were last able to expire.
    /// Takes O(sessions).
    pub fn remaining_times(&self, max: usize) -> Vec<RemainingTime> {
        self.most_urgent(max, |entry| self.last_run.remaining_ms(entry, self.delayed_due_ms(entry)))
    }

    /// Like [`ExpiryQueue::remaining_times`], but returns the time until each session's limit, and
    /// only if a new leader would assume more. Such a session's heartbeat is late, or it has sent
    /// none to this leader.
    pub fn overdue(&self, max: usize) -> Vec<RemainingTime> {
        let now = self.last_run.moment;
        self.most_urgent(max, |entry| {
            // A heartbeat under an earlier, longer timeout may have earned more than the limit.
            let due_ms = if entry.is_expiring() { 0 } else { entry.due_ms };
            let left_ms = now.until_limit_ms(entry).max(due_ms.saturating_sub(now.now_ms));
            let left_ms = left_ms.saturating_add(self.delay_ms(entry, entry.renewed_ms));

            let is_overdue = !entry.is_postponed && left_ms <= assumed_limit_ms(entry.timeout_ms);
            u32::try_from(left_ms).ok().filter(|_| is_overdue)
        })
    }

    fn most_urgent(
        &self,
        max: usize,
        remaining_ms: impl Fn(&Deadline) -> Option<u32>,
    ) -> Vec<RemainingTime> {
        let select =
            |(session, entry): (&SessionId, &Deadline)| Some((*session, remaining_ms(entry)?));

        let mut sessions: Vec<RemainingTime> = self.sessions.iter().filter_map(select).collect();
        if sessions.len() > max {
            sessions.select_nth_unstable_by_key(max, |(_, remaining_ms)| *remaining_ms);
            sessions.truncate(max);
        }
        sessions
    }

    /// Cuts the full timeout that `session` got from this term's restart down to `remaining_ms`,
    /// which an earlier leader worked out in the state at `zxid`. Call this at most once per term.
    ///
    /// Does nothing if the session has been renewed since.
    pub fn inherit(&mut self, session: SessionId, remaining_ms: u32, zxid: Zxid) {
        let term = self.term;
        let tick_ms = self.tick_ms;

        self.update(session, |entry| {
            if !entry.may_inherit(term, zxid) {
                return false;
            }

            let elapsed_ms = u64::from(entry.timeout_ms.saturating_sub(remaining_ms));
            entry.due_ms = entry.due_ms.saturating_sub(elapsed_ms - elapsed_ms % tick_ms);
            true
        });
    }

    /// Brings the limit of `session` forward to `remaining_ms` from now, which earlier leaders
    /// worked out in the state at `zxid`. This takes back what the restart has granted beyond it.
    ///
    /// Does nothing if the session has been renewed since.
    pub fn inherit_limit(
        &mut self,
        session: SessionId,
        remaining_ms: u32,
        zxid: Zxid,
        now_ms: u64,
    ) {
        let term = self.term;
        let limit_ms = self.uptime_ms(now_ms) + u64::from(remaining_ms);

        // The next leader inherits this deadline, so rounding it up would add a tick for each one.
        let deadline_ms = now_ms.saturating_add(remaining_ms.into());

        self.update(session, |entry| {
            if !entry.may_inherit(term, zxid) {
                return false;
            }

            entry.limit_ms = entry.limit_ms.min(limit_ms);
            // Earlier versions never report more than the timeout, even if they have promised more.
            if remaining_ms < entry.timeout_ms {
                entry.due_ms = entry.due_ms.min(deadline_ms);
            }
            true
        });
    }

    /// Records that sessions are able to expire at `now_ms`.
    pub(super) fn record_run(&mut self, now_ms: u64) {
        let moment = self.moment(now_ms);
        self.last_run = LastRun { moment, running_ms: self.running_time(now_ms) };
    }
}

/// When sessions were last able to expire, on each of the queue's time scales.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastRun {
    pub(super) moment: Moment,
    running_ms: u64,
}

impl LastRun {
    /// Returns how much of its timeout a session had left at that time, or `None` if it is held.
    fn remaining_ms(self, entry: &Deadline, due_ms: u64) -> Option<u32> {
        if entry.is_postponed {
            return None;
        }
        if entry.is_expiring() {
            return Some(0);
        }

        // A grace period does not outlast an outage, which may be what keeps its client away.
        let timeout_ms = u64::from(entry.timeout_ms);
        let by_heartbeat_ms = (entry.heard_ms + timeout_ms).saturating_sub(self.running_ms);
        let by_deadline_ms = due_ms.saturating_sub(self.moment.now_ms);
        let remaining_ms = if entry.disconnect.is_some() {
            by_deadline_ms.max(by_heartbeat_ms)
        } else {
            by_deadline_ms
        };
        Some(remaining_ms.min(timeout_ms) as u32)
    }
}
