//! Measures the fraction of the last minute during which a condition held.

use std::collections::VecDeque;

/// The length of the sliding window.
const WINDOW_MS: u64 = 60_000;

/// The recent intervals during which a condition held.
#[derive(Debug, Default)]
pub struct LastMinute {
    total_ms: u64,
    /// The end time and the length of each interval, in ms.
    recent: VecDeque<(u64, u64)>,
}

impl LastMinute {
    /// Records an interval of length `lasted_ms` that ends at `now_ms`.
    pub fn record(&mut self, now_ms: u64, lasted_ms: u64) {
        self.total_ms += lasted_ms;
        self.recent.push_back((now_ms, lasted_ms));
        self.evict_expired(now_ms);
    }

    /// Returns the total length of all intervals ever recorded, in ms.
    pub fn total_ms(&self) -> u64 {
        self.total_ms
    }

    fn evict_expired(&mut self, now_ms: u64) {
        while self.recent.front().is_some_and(|(end_ms, _)| end_ms + WINDOW_MS <= now_ms) {
            self.recent.pop_front();
        }
    }

    /// Returns the percentage of the last minute during which the condition held.
    pub fn percent(&mut self, now_ms: u64) -> u64 {
        self.evict_expired(now_ms);
        let since_ms = now_ms.saturating_sub(WINDOW_MS);
        let overlap_ms = |(end_ms, lasted_ms): &(u64, u64)| (*lasted_ms).min(end_ms - since_ms);
        let sum_ms: u64 = self.recent.iter().map(overlap_ms).sum();
        sum_ms * 100 / WINDOW_MS.min(now_ms).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_minute_counts() {
        let mut minute = LastMinute::default();
        assert_eq!(minute.percent(0), 0);

        for end_ms in (500..=200_000).step_by(500) {
            minute.record(end_ms, 400);
            assert_eq!(minute.percent(end_ms), 80, "{end_ms}");
        }
        assert!(minute.recent.len() <= 120);
        assert_eq!((minute.percent(230_000), minute.percent(260_000)), (40, 0));

        minute.record(400_000, 300_000);
        assert_eq!(minute.percent(400_000), 100);
        assert_eq!(minute.total_ms(), 400 * 400 + 300_000);
    }
}
