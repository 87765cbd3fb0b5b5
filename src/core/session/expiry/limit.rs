//! The limit up to which stalls can move a deadline, and the uptime in which it is measured. See
//! the [module documentation](crate::session).
//!
//! The limit only restricts extensions. It never takes away time that a heartbeat has earned, so no
//! error in the uptime can make a session expire early.

use super::{
    Deadline, ExpiryQueue, LATE_DENOMINATOR, LATE_NUMERATOR, REPORT_DELAY_MS_MAX, round_up,
};

/// How much of the time between two acknowledgements by a quorum counts as uptime, in milliseconds.
pub const COUNTED_OUTAGE_MS: u64 = 1_000;

/// Returns how far a session's limit lies beyond its deadline. Even the shortest session can
/// outlast one outage, and the wait for reports after it.
pub(super) fn reserve_ms(timeout_ms: u32) -> u64 {
    u64::from(timeout_ms).max(COUNTED_OUTAGE_MS + REPORT_DELAY_MS_MAX)
}

/// Returns the least time until the limit of a session whose heartbeat is not late. A new leader
/// assumes this for every session, so it only has to learn about those that have less.
pub(super) fn assumed_limit_ms(timeout_ms: u32) -> u64 {
    let late_ms = u64::from(timeout_ms) * LATE_NUMERATOR / LATE_DENOMINATOR;
    u64::from(timeout_ms) + reserve_ms(timeout_ms) - late_ms
}

/// A clock that stops shortly after the leader's last contact with a quorum.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Uptime {
    /// The monotonic time of that contact.
    contact_ms: u64,
    /// The uptime at that contact.
    total_ms: u64,
}

/// One moment, on the time scales of both the deadlines and the limits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Moment {
    pub(super) now_ms: u64,
    pub(super) uptime_ms: u64,
    tick_ms: u64,
}

impl Moment {
    /// Returns the time until the session's limit.
    pub(super) fn until_limit_ms(self, entry: &Deadline) -> u64 {
        entry.limit_ms.saturating_sub(self.uptime_ms)
    }

    /// Returns the deadline that a stall may grant to a session that needs until `wanted_ms`.
    pub(super) fn grant(self, entry: &Deadline, wanted_ms: u64) -> u64 {
        // Rounding the limit up would let each late tick move the deadline to the next one.
        let latest_ms = self.now_ms.saturating_add(self.until_limit_ms(entry));
        round_up(self.tick_ms, wanted_ms).min(latest_ms - latest_ms % self.tick_ms)
    }
}

impl ExpiryQueue {
    /// Advances the uptime, given that a quorum acknowledged this leader `age_ms` ago. Call this at
    /// every tick.
    pub fn record_quorum(&mut self, now_ms: u64, age_ms: u64) {
        let acknowledged_ms = now_ms.saturating_sub(age_ms);
        let Some(gap_ms) = acknowledged_ms.checked_sub(self.uptime.contact_ms) else { return };

        // An acknowledgement is as old as its request, which may be from the middle of an outage.
        // That must not split the outage in two.
        let contact_ms = if gap_ms > self.counted_gap_ms() { now_ms } else { acknowledged_ms };
        self.uptime = Uptime { contact_ms, total_ms: self.uptime_ms(contact_ms) };
    }

    pub(super) fn uptime_ms(&self, now_ms: u64) -> u64 {
        let Uptime { contact_ms, total_ms } = self.uptime;
        let gap_ms = now_ms.saturating_sub(contact_ms).min(self.counted_gap_ms());
        total_ms + gap_ms
    }

    /// Returns the longest gap that counts in full. The time between two ticks always does.
    fn counted_gap_ms(&self) -> u64 {
        COUNTED_OUTAGE_MS.max(self.tick_ms.saturating_mul(2))
    }

    pub(super) fn moment(&self, now_ms: u64) -> Moment {
        Moment { now_ms, uptime_ms: self.uptime_ms(now_ms), tick_ms: self.tick_ms }
    }

    /// Returns the limit for a timeout that starts at `now_ms`.
    pub(super) fn limit(&self, timeout_ms: u32, now_ms: u64) -> u64 {
        self.uptime_ms(now_ms) + u64::from(timeout_ms) + reserve_ms(timeout_ms)
    }
}
