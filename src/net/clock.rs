//! The only module that reads the system clocks.
//!
//! All decisions (expiry, deadlines, TTLs) use monotonic time. The wall clock is only for display,
//! in `ctime` and `mtime`. Monotonic time and simulated wall time both come from tokio's clock, so
//! a test that pauses tokio's time controls the whole node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

/// A source of time, cheap to clone. All clones count from the same origin.
#[derive(Clone, Debug)]
pub struct Clock {
    origin: Instant,
    /// For a simulated clock, the wall time at `origin`, in ms since the Unix epoch. Simulated wall
    /// time advances with the monotonic clock.
    simulated_ms: Option<Arc<AtomicU64>>,
}

impl Clock {
    /// Returns a clock that reads the system time.
    #[allow(clippy::disallowed_methods)]
    pub fn system() -> Clock {
        Clock { origin: Instant::now(), simulated_ms: None }
    }

    /// Returns a clock whose wall time starts at `wall_ms` and advances only with tokio's clock.
    pub fn simulated(wall_ms: u64) -> Clock {
        Clock { simulated_ms: Some(Arc::new(AtomicU64::new(wall_ms))), ..Clock::system() }
    }

    /// Shifts the wall time of a simulated clock and all its clones by `ms`. Has no effect on a
    /// system clock.
    pub fn jump_wall(&self, ms: i64) {
        if let Some(at_origin) = &self.simulated_ms {
            let jumped = at_origin.load(Ordering::Relaxed).saturating_add_signed(ms);
            at_origin.store(jumped, Ordering::Relaxed);
        }
    }

    /// Returns the monotonic time since this clock was created, in ms.
    pub fn now_ms(&self) -> u64 {
        self.elapsed().as_millis() as u64
    }

    /// Returns the monotonic time since this clock was created, in µs.
    pub fn now_micros(&self) -> u64 {
        self.elapsed().as_micros() as u64
    }

    /// Returns the wall time in ms since the Unix epoch. It can jump, so never base a decision on
    /// it.
    #[allow(clippy::disallowed_methods)]
    pub fn wall_ms(&self) -> u64 {
        if let Some(at_origin) = &self.simulated_ms {
            return at_origin.load(Ordering::Relaxed) + self.now_ms();
        }
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
        since_epoch.map_or(0, |since_epoch| since_epoch.as_millis() as u64)
    }

    #[allow(clippy::disallowed_methods)]
    fn elapsed(&self) -> Duration {
        Instant::now().saturating_duration_since(self.origin)
    }
}
