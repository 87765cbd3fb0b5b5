//! Rate-limits log lines for events that can occur thousands of times per second.

use parking_lot::Mutex;

/// Minimum interval between two log lines for the same kind of event.
const INTERVAL_MS: u64 = 10_000;

/// A rate limiter for the log lines about one kind of event.
#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<ThrottleState>);

#[derive(Debug, Default)]
struct ThrottleState {
    /// The earliest time at which the next line may be logged.
    next_ms: u64,

    /// The number of events since the last line.
    unlogged: u64,
}

impl LogThrottle {
    /// Records an event. If a log line is due, returns the number of events since the last line,
    /// including this one.
    pub fn record(&self, now_ms: u64) -> Option<u64> {
        let mut state = self.0.lock();
        state.unlogged += 1;
        if now_ms < state.next_ms {
            return None;
        }

        state.next_ms = now_ms + INTERVAL_MS;
        Some(std::mem::take(&mut state.unlogged))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_event_is_logged_immediately_and_next_line_counts_suppressed_events() {
        let throttle = LogThrottle::default();
        assert_eq!(throttle.record(5), Some(1));
        assert!((6..1_006).all(|now_ms| throttle.record(now_ms).is_none()));
        assert_eq!(throttle.record(5 + INTERVAL_MS), Some(1_001));
    }
}
