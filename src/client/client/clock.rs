//! Measures time in a way that includes a suspension of the machine.
//!
//! On Linux and macOS, the clock behind `Instant` stops while the machine sleeps. The cluster's
//! clock does not, so a lease must not rely on `Instant` alone. The wall clock is no substitute,
//! because a correction would end healthy leases.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// How often a wait reads the clock, because timers do not notice a suspension either.
pub(crate) const SUSPENSION_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Measures the time since its start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stopwatch {
    started_at: Instant,
    uptime_at_start: Option<Duration>,
}

impl Stopwatch {
    pub(crate) fn start() -> Stopwatch {
        Stopwatch { started_at: Instant::now(), uptime_at_start: uptime() }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        let awake = self.started_at.elapsed();
        match (self.uptime_at_start, uptime()) {
            (Some(start), Some(now)) => awake.max(now.saturating_sub(start)),
            _ => awake,
        }
    }

    /// Waits until `duration` has passed since the start.
    pub(crate) async fn wait_for(&self, duration: Duration) {
        while self.elapsed() < duration {
            sleep(duration.saturating_sub(self.elapsed()).min(SUSPENSION_CHECK_INTERVAL)).await;
        }
    }

    /// Returns this stopwatch as it would be after the machine has slept for `duration`.
    #[cfg(test)]
    pub(crate) fn after_suspension(self, duration: Duration) -> Stopwatch {
        Stopwatch { uptime_at_start: self.uptime_at_start.map(|start| start - duration), ..self }
    }
}

/// Returns the time since the machine has booted, including suspensions.
#[cfg(unix)]
fn uptime() -> Option<Duration> {
    use nix::time::{ClockId, clock_gettime};

    #[cfg(any(target_os = "linux", target_os = "android"))]
    let clock = ClockId::CLOCK_BOOTTIME;
    // On macOS, this clock keeps running, and `Instant` uses another one.
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let clock = ClockId::CLOCK_MONOTONIC;

    clock_gettime(clock).ok().map(Duration::from)
}

#[cfg(not(unix))]
fn uptime() -> Option<Duration> {
    None
}
