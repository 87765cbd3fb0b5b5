//! The suite's only source of time: monotonic microseconds since the start of a run.
//!
//! All clients run on one machine and share this clock, so their timestamps are comparable.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

/// A source of time, cheap to copy. All copies count from the same origin.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: Instant,
}

impl Clock {
    /// Returns a clock that starts counting from zero now.
    #[allow(clippy::disallowed_methods)]
    pub fn start() -> Clock {
        Clock { origin: Instant::now() }
    }

    /// Returns the microseconds since the start.
    #[allow(clippy::disallowed_methods)]
    pub fn now_us(&self) -> u64 {
        u64::try_from(Instant::now().saturating_duration_since(self.origin).as_micros())
            .unwrap_or(u64::MAX)
    }

    /// Returns the milliseconds since the start.
    pub fn now_ms(&self) -> u64 {
        self.now_us() / 1_000
    }

    /// Sleeps until `at_ms` milliseconds after the start.
    pub async fn sleep_until_ms(&self, at_ms: u64) {
        tokio::time::sleep_until(self.origin + Duration::from_millis(at_ms)).await;
    }
}

/// Returns the wall-clock time in milliseconds since the Unix epoch. This is the physical component
/// of the AP registry's timestamps.
#[allow(clippy::disallowed_methods)]
pub fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
