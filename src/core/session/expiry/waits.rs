//! Delays expiry by as long as a heartbeat may have waited at an overloaded node. See rule 6 in the
//! [module documentation](crate::session).
//!
//! Waits do not add up. If every heartbeat waits for a second, a dead session lasts one second
//! longer, however long that overload continues.

use super::{Deadline, ExpiryQueue, round_up};
use crate::types::SessionId;

/// The longest delay, as a multiple of the session's timeout. Sessions thus expire even if a node
/// never gets to some of its clients.
const DELAY_TIMEOUTS_MAX: u64 = 9;
/// The number of waits that are remembered separately.
const WAITS_MAX: usize = 32;

#[derive(Clone, Copy, Debug)]
struct Wait {
    reported_ms: u64,
    length_ms: u64,
}

/// The reported waits, oldest first. Each is longer than all later ones, because it would otherwise
/// make no difference to any session.
#[derive(Debug, Default)]
pub(super) struct Waits(Vec<Wait>);

impl Waits {
    fn record(&mut self, wait: Wait) {
        let Waits(waits) = self;
        waits.retain(|earlier| earlier.length_ms > wait.length_ms);
        waits.push(wait);

        // Merge the two most similar waits, in a way that can only make a session expire later.
        let difference = |index: &usize| waits[index - 1].length_ms - waits[*index].length_ms;
        if waits.len() > WAITS_MAX
            && let Some(index) = (1..waits.len()).min_by_key(difference)
        {
            waits[index - 1].reported_ms = waits.remove(index).reported_ms;
        }
    }

    fn reported_after(&self, time_ms: u64) -> impl Iterator<Item = &Wait> {
        self.0.iter().rev().take_while(move |wait| wait.reported_ms > time_ms)
    }
}

/// The sessions that are alive only because of a delay. In a storm there are thousands, and looking
/// at each of them on every tick would keep a starved leader from its heartbeats.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delayed {
    /// They are all the sessions whose `due_ms` is before this time.
    pub(super) due_before_ms: u64,
    /// None of them expires before this time. A further wait can only make them expire later.
    until_ms: u64,
}

impl ExpiryQueue {
    /// Returns up to `max` sessions whose deadline, including the delay, is at or before `now_ms`.
    pub(super) fn due_despite_delays(&mut self, now_ms: u64, max: usize) -> Vec<SessionId> {
        let known = self.delayed.take().filter(|delayed| now_ms < delayed.until_ms);
        let from_ms = known.map_or(0, |delayed| delayed.due_before_ms);
        let mut until_ms = known.map_or(u64::MAX, |delayed| delayed.until_ms);

        let mut due = Vec::new();
        let candidates = self.by_time.range((from_ms, SessionId::NONE)..);
        for (_, session) in candidates.take_while(|(due_ms, _)| *due_ms <= now_ms) {
            if due.len() == max {
                return due;
            }

            match self.delayed_due_ms(&self.sessions[session]) {
                due_ms if due_ms <= now_ms => due.push(*session),
                due_ms => until_ms = until_ms.min(due_ms),
            }
        }

        self.delayed = Some(Delayed { due_before_ms: now_ms, until_ms });
        due
    }

    /// Records that a heartbeat may have been waiting during the `ms` before `now_ms`. Each session
    /// expires later by the longest such wait since its last heartbeat. Takes O(1).
    pub fn discount(&mut self, now_ms: u64, ms: u64) {
        self.waits.record(Wait { reported_ms: now_ms, length_ms: ms });
    }

    /// Returns the longest wait that was [reported](Self::discount) after `since_ms`.
    pub fn longest_wait_ms(&self, since_ms: u64) -> u64 {
        self.waits.reported_after(since_ms).last().map_or(0, |wait| wait.length_ms)
    }

    /// Returns how long a heartbeat that the session sent after `since_ms` may have waited.
    pub(super) fn delay_ms(&self, entry: &Deadline, since_ms: u64) -> u64 {
        let waits = self.waits.reported_after(since_ms);
        let longest_ms = waits.map(|wait| wait.length_ms.min(wait.reported_ms - since_ms)).max();
        let delay_ms_max = DELAY_TIMEOUTS_MAX * u64::from(entry.timeout_ms);
        round_up(self.tick_ms, longest_ms.unwrap_or(0).min(delay_ms_max))
    }

    /// Returns the session's deadline, including the delay.
    pub(super) fn delayed_due_ms(&self, entry: &Deadline) -> u64 {
        if entry.is_expiring() {
            return entry.due_ms;
        }

        // Heartbeats also wait during a pause, which has already moved the deadline. A wait is
        // therefore added either to the original deadline, or to the current one as far as it
        // followed that move.
        let original_ms = entry.due_ms.min(self.deadline(entry.timeout_ms, entry.renewed_ms));
        let from_original_ms = original_ms.saturating_add(self.delay_ms(entry, entry.renewed_ms));
        let later_delay_ms = self.delay_ms(entry, entry.excused_until_ms);
        from_original_ms.max(entry.due_ms.saturating_add(later_delay_ms))
    }
}
