//! Paces the updates of `roost render` that skip `--wait-min` because an instance has left.
//!
//! A single departure is written at once. In a deployment, instances leave all the time, and each
//! update reloads a proxy. The interval between updates therefore doubles while the departures
//! continue. A drain waits for the update that covers it.

use std::time::Duration;

use tokio::time::Instant;

/// The shortest pause between the end of an update and the start of an urgent one.
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// The longest interval between the starts of two updates. The libraries give up on a drain after
/// 4.5 s by default, and that time also has to cover the `--exec` command.
const INTERVAL_MAX: Duration = Duration::from_secs(2);

/// Decides when the next urgent update may start. Does not read the clock itself.
pub(super) struct UrgentPace {
    interval: Duration,
    interval_max: Duration,
    next_at: Instant,
}

impl UrgentPace {
    pub(super) fn new(wait_min: Duration, now: Instant) -> UrgentPace {
        let interval_max = wait_min.clamp(PAUSE_MIN, INTERVAL_MAX);
        UrgentPace { interval: PAUSE_MIN, interval_max, next_at: now }
    }

    pub(super) fn next_at(&self) -> Instant {
        self.next_at
    }

    /// Records an update that ran from `start` to `end`.
    pub(super) fn record_update(&mut self, start: Instant, end: Instant, is_urgent: bool) {
        let is_burst = is_urgent && start < self.next_at + self.interval_max;
        self.interval = if is_burst { self.interval_max.min(self.interval * 2) } else { PAUSE_MIN };

        // Count the interval from the start, so that it adds nothing to a slow command.
        self.next_at = (start + self.interval).max(end + PAUSE_MIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates `departures` after a quiet minute, with a command that takes `command_ms`. Returns
    /// when each update starts. Times are in milliseconds.
    fn simulate(
        wait_min_ms: u64,
        command_ms: u64,
        departures: impl IntoIterator<Item = u64>,
    ) -> Vec<u64> {
        let created = Instant::now();
        let zero = created + Duration::from_secs(60);
        let mut pace = UrgentPace::new(Duration::from_millis(wait_min_ms), created);

        let mut starts = Vec::new();
        for departure in departures {
            if starts.last().is_none_or(|start| *start < departure) {
                let start = pace.next_at().max(zero + Duration::from_millis(departure));
                pace.record_update(start, start + Duration::from_millis(command_ms), true);
                starts.push((start - zero).as_millis() as u64);
            }
        }
        starts
    }

    #[test]
    fn updates_slow_down_during_a_deployment_and_are_prompt_again_after_it() {
        let starts = simulate(5_000, 0, (0..7_000).chain([20_000, 20_001]));
        assert_eq!(starts, [0, 250, 750, 1_750, 3_750, 5_750, 7_750, 20_000, 20_250]);
    }

    #[test]
    fn the_interval_does_not_exceed_the_minimum_wait() {
        assert_eq!(simulate(1_000, 0, 0..3_000), [0, 250, 750, 1_750, 2_750, 3_750]);
    }

    #[test]
    fn a_slow_command_still_confirms_each_drain_before_the_libraries_give_up() {
        let command_ms = 2_000;
        for pair in simulate(3_600_000, command_ms, 0..30_000).windows(2) {
            // A drain that just misses one update waits for the end of the next.
            assert!(pair[1] + command_ms - pair[0] < 4_500, "{pair:?}");
        }
    }
}
