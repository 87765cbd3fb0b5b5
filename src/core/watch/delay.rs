use std::collections::BTreeSet;

use super::Selection;
use crate::limits::{
    CLOCK_UNWRITTEN_MS_MAX, PACING_MESSAGES_PER_S, PACING_PERIOD_MS, PACING_WINDOW_MS_MAX,
    PACING_WINDOW_MS_STEP,
};

/// The same instant on two clocks, in milliseconds. Load-based delays use the node's clock, and
/// waves use the cluster clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// The time on the node's clock.
    pub now_ms: u64,
    /// The time on the cluster clock.
    pub cluster_ms: u64,
}

/// The delay state of one subscriber or connection. Only a [`DelayQueue`] modifies it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delay {
    /// The time of the last delivery.
    delivered: Option<Moment>,
    /// When the next messages will be delivered, or `None` if none are delayed.
    until_ms: Option<u64>,
}

impl Delay {
    /// Returns whether messages are currently delayed.
    pub fn is_active(&self) -> bool {
        self.until_ms.is_some()
    }
}

/// Determines when subscribers receive the events of one transaction.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timing<'a> {
    /// The current time. Another thread may already have made a delivery at a later time.
    pub at: Moment,
    /// Minimum time between two deliveries to one subscriber, in milliseconds.
    pub window_ms: u64,
    /// For each event, the waves in which it is delivered, if any. Empty if no event has waves.
    pub waves: &'a [Option<Waves>],
}

impl Timing<'_> {
    /// Returns when the event with the index `event` is due for a subscriber with `delay` and
    /// `turn`.
    pub fn due_ms(&self, delay: &Delay, turn: u64, event: usize) -> u64 {
        let due_ms = delay.delivered.map_or(0, |delivered| delivered.now_ms + self.window_ms);
        let Some(Some(waves)) = self.waves.get(event) else { return due_ms };
        let delivered_ms = delay.delivered.map(|delivered| delivered.cluster_ms);
        due_ms.max(self.at.now_ms + waves.wait_ms(self.at.cluster_ms, turn, delivered_ms))
    }

    /// Returns when the events in `selection`, out of `event_count` in total, are due for a
    /// subscriber. They are delivered together as soon as the first one is due.
    pub(super) fn selection_due_ms(
        &self,
        delay: &Delay,
        turn: u64,
        selection: &Selection,
        event_count: usize,
    ) -> u64 {
        let due_ms = |event| self.due_ms(delay, turn, event);
        let due_ms = match selection {
            _ if self.waves.is_empty() => Some(due_ms(0)),
            Selection::All => (0..event_count).map(due_ms).min(),
            Selection::Only(indexes) => indexes.iter().map(|index| due_ms(*index as usize)).min(),
        };
        due_ms.unwrap_or(self.at.now_ms)
    }
}

/// The delayed subscribers, ordered by due time. Each subscriber appears at most once.
#[derive(Debug)]
pub struct DelayQueue<Id>(BTreeSet<(u64, Id)>);

impl<Id> Default for DelayQueue<Id> {
    fn default() -> DelayQueue<Id> {
        DelayQueue(BTreeSet::new())
    }
}

impl<Id: Copy + Ord> DelayQueue<Id> {
    /// Delays a subscriber until `until_ms`, unless it is already due earlier. Returns whether it
    /// is delayed, which is not the case if that time has passed.
    pub fn delay(&mut self, id: Id, delay: &mut Delay, until_ms: u64, now_ms: u64) -> bool {
        let until_ms = delay.until_ms.map_or(until_ms, |current| current.min(until_ms));
        if delay.until_ms == Some(until_ms) && until_ms > now_ms {
            return true;
        }

        self.release(id, delay);
        if until_ms > now_ms {
            delay.until_ms = Some(until_ms);
            self.0.insert((until_ms, id));
        }
        delay.is_active()
    }

    /// Cancels the delay of a subscriber.
    pub fn release(&mut self, id: Id, delay: &mut Delay) {
        if let Some(until_ms) = delay.until_ms.take() {
            self.0.remove(&(until_ms, id));
        }
    }

    /// Records a delivery to a subscriber at `at`, and cancels its delay.
    pub fn delivered(&mut self, id: Id, delay: &mut Delay, at: Moment) {
        self.release(id, delay);
        delay.delivered = Some(at);
    }

    /// Returns the subscribers that are due at `now_ms`. The caller must
    /// [release](DelayQueue::release) them.
    pub fn due(&self, now_ms: u64) -> Vec<Id> {
        self.0.iter().take_while(|(until_ms, _)| *until_ms <= now_ms).map(|(_, id)| *id).collect()
    }

    /// Returns the earliest due time, or `None` if no subscriber is delayed.
    pub fn next_ms(&self) -> Option<u64> {
        self.0.first().map(|(until_ms, _)| *until_ms)
    }

    /// Returns the number of delayed subscribers.
    pub fn count(&self) -> usize {
        self.0.len()
    }
}

/// Spreads deliveries over time by dividing subscribers into waves, which take turns in a repeating
/// round.
///
/// A subscriber's turn number selects its wave, and the cluster clock selects the active wave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waves {
    /// The number of waves, which must be at least 1.
    pub count: u64,
    /// The time between two waves in milliseconds, which must be at least 1.
    pub interval_ms: u64,
}

impl Waves {
    /// Returns the wait for a subscriber that arrives at `cluster_ms` and whose last delivery is
    /// unknown.
    pub fn wait(&self, cluster_ms: u64, turn: u64) -> Wait {
        let turn_ms = self.wait_ms(cluster_ms, turn, None);
        Wait { turn_ms, round_ms: self.count.saturating_mul(self.interval_ms) }
    }

    /// Returns the number of milliseconds until a subscriber's next wave.
    ///
    /// The result is 0 during the subscriber's own wave, unless it has already had a delivery in
    /// that wave, so there is one delivery per round. `delivered_ms` is the cluster time of the
    /// last delivery. It can be later than `cluster_ms` if another thread has delivered in the
    /// meantime.
    pub fn wait_ms(&self, cluster_ms: u64, turn: u64, delivered_ms: Option<u64>) -> u64 {
        let from_ms = delivered_ms.map_or(cluster_ms, |delivered_ms| delivered_ms.max(cluster_ms));
        let current_wave = from_ms / self.interval_ms % self.count;
        let wave_start_ms = from_ms - from_ms % self.interval_ms;

        let due_ms = match (turn % self.count + self.count - current_wave) % self.count {
            0 if delivered_ms.is_none_or(|delivered_ms| delivered_ms < wave_start_ms) => from_ms,
            0 => wave_start_ms + self.count * self.interval_ms,
            waves_ahead => wave_start_ms + waves_ahead * self.interval_ms,
        };
        due_ms - cluster_ms
    }
}

/// How long a resuming subscriber must wait for the changes that it has missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The time until the subscriber's wave.
    pub turn_ms: u64,
    /// The duration of a round. No change is delayed for longer than this.
    pub round_ms: u64,
}

/// The minimum time for which a measurement of the cluster clock is kept. While waves are in use,
/// several log entries arrive within this period.
const OFFSET_PERIOD_MS: u64 = 2 * CLOCK_UNWRITTEN_MS_MAX;

/// Estimates the offset of the cluster clock from the node's clock, so that all nodes agree on
/// which wave is active.
///
/// The estimate comes from the recent log entry that arrived with the least delay, so late entries
/// do no harm. Old measurements are dropped, because the cluster clock stops while there is no
/// leader, and because clocks drift. The estimated time never goes backwards. Instead, it runs at
/// half speed until it is correct again.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockOffset {
    /// The start of the current period.
    began_ms: u64,
    /// The largest offset measured in the current period.
    current: Option<i64>,

    /// The largest offset measured in the previous period.
    previous: Option<i64>,
    /// The estimated cluster time at the start of the current period.
    floor_ms: Option<u64>,
}

impl ClockOffset {
    /// Records that a log entry with the time `cluster_ms` is being applied at `now_ms`.
    pub fn observe(&mut self, now_ms: u64, cluster_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(self.began_ms);
        if elapsed_ms >= OFFSET_PERIOD_MS {
            let before = self.current.filter(|_| elapsed_ms < 2 * OFFSET_PERIOD_MS);
            let floor_ms = self.estimate_ms(now_ms);
            *self = ClockOffset { began_ms: now_ms, current: None, previous: before, floor_ms };
        }

        let offset_ms = (cluster_ms as i64).saturating_sub(now_ms as i64);
        self.current = self.current.max(Some(offset_ms));
    }

    /// Returns `now_ms` on both clocks. The cluster time is 0 until the first entry has been
    /// observed.
    pub fn moment(&self, now_ms: u64) -> Moment {
        Moment { now_ms, cluster_ms: self.estimate_ms(now_ms).unwrap_or(0) }
    }

    /// Returns the estimated cluster time at `now_ms`, or `None` if there is no measurement yet.
    fn estimate_ms(&self, now_ms: u64) -> Option<u64> {
        let offset_ms = self.current.max(self.previous);
        let cluster_ms = offset_ms.map(|offset_ms| now_ms.saturating_add_signed(offset_ms));
        let elapsed_ms = now_ms.saturating_sub(self.began_ms);
        cluster_ms.max(self.floor_ms.map(|floor_ms| floor_ms + elapsed_ms / 2))
    }
}

/// Hashes a subscriber's name to the turn number that selects its wave. The result is the same on
/// every node and in every run.
///
/// This is FNV-1a followed by the MurmurHash3 finalizer, without which the last bytes would have
/// too much influence.
pub fn turn_of(name: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let mut hash = name.iter().fold(0xcbf2_9ce4_8422_2325, step);
    for factor in [0xff51_afd7_ed55_8ccd, 0xc4ce_b9fe_1a85_ec53] {
        hash = (hash ^ hash >> 33).wrapping_mul(factor);
    }
    hash ^ hash >> 33
}

/// Adapts the minimum time between two deliveries to a subscriber to the number of messages that
/// the node has to send.
#[derive(Debug, Default)]
pub struct Pacer {
    /// The start of the current period.
    began_ms: u64,

    /// The number of messages in the current period.
    counted: u64,
    window_ms: u64,
    /// Whether the window is fixed instead of adapting to the load.
    is_forced: bool,
}

impl Pacer {
    /// Creates a pacer that adapts to the load, or that always uses the window `forced_ms` if it is
    /// given.
    pub fn new(forced_ms: Option<u64>) -> Pacer {
        let window_ms = forced_ms.unwrap_or(0);
        Pacer { window_ms, is_forced: forced_ms.is_some(), ..Pacer::default() }
    }

    /// Records `count` new messages and returns the window in milliseconds. The window depends only
    /// on earlier periods, so a single burst is not delayed.
    pub fn record(&mut self, now_ms: u64, count: usize) -> u64 {
        let periods = now_ms.saturating_sub(self.began_ms) / PACING_PERIOD_MS;
        if periods > 0 {
            let is_loaded =
                self.counted * 1_000 > PACING_MESSAGES_PER_S * periods * PACING_PERIOD_MS;
            self.counted = 0;
            self.began_ms += periods * PACING_PERIOD_MS;

            if !self.is_forced {
                self.window_ms = if is_loaded {
                    (self.window_ms + PACING_WINDOW_MS_STEP).min(PACING_WINDOW_MS_MAX)
                } else {
                    self.window_ms.saturating_sub(periods * PACING_WINDOW_MS_STEP)
                };
            }
        }

        self.counted += count as u64;
        self.window_ms
    }

    /// Widens the window to its maximum if the current period has as many messages as a whole
    /// second may. This is for a load that is known to last, where a gradual rise would waste CPU
    /// time.
    pub fn expect_lasting_load(&mut self) {
        if !self.is_forced && self.counted >= PACING_MESSAGES_PER_S {
            self.window_ms = PACING_WINDOW_MS_MAX;
        }
    }
}

/// Measures a rate in events per second.
#[derive(Debug, Default)]
pub struct Rate {
    began_ms: u64,
    counted: u64,
    per_s: u64,
}

impl Rate {
    /// Records `count` events, and returns the rate of the last completed interval of about a
    /// second.
    pub fn record(&mut self, now_ms: u64, count: usize) -> u64 {
        let elapsed_ms = now_ms.saturating_sub(self.began_ms);
        if elapsed_ms >= 1_000 {
            *self = Rate {
                began_ms: now_ms,
                counted: 0,
                per_s: self.counted.saturating_mul(1_000) / elapsed_ms,
            };
        }

        self.counted += count as u64;
        self.per_s
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_subscriber_is_delayed_until_the_earliest_of_its_times() {
        let mut delays = DelayQueue::default();
        let mut delay = Delay::default();
        assert!(!delays.delay(1, &mut delay, 10, 10), "it is already due");
        assert!(delays.delay(1, &mut delay, 30, 10));
        assert!(delays.delay(1, &mut delay, 20, 10));
        assert!(delays.delay(1, &mut delay, 40, 10));

        assert_eq!((delays.next_ms(), delays.count()), (Some(20), 1));
        assert_eq!((delays.due(19), delays.due(20)), (vec![], vec![1]));
        delays.delivered(1, &mut delay, Moment { now_ms: 20, cluster_ms: 20 });
        assert!(delays.count() == 0 && !delay.is_active());
    }

    #[test]
    fn a_subscriber_waits_for_its_wave_unless_one_of_its_events_has_none() {
        let waves = Waves { count: 10, interval_ms: 100 };
        let at = Moment { now_ms: 5_000, cluster_ms: 230 };
        let timing = Timing { at, waves: &[Some(waves), None], ..Timing::default() };
        let delay = Delay::default();
        let due_ms = |which| timing.selection_due_ms(&delay, 7, &which, 2);
        assert_eq!(due_ms(Selection::Only([0].into())), 5_470);
        assert_eq!((due_ms(Selection::Only([1].into())), due_ms(Selection::All)), (0, 0));
        assert_eq!(timing.due_ms(&delay, 2, 0), 5_000, "its wave is in progress");
    }

    #[test]
    fn a_window_begins_with_the_last_delivery() {
        let mut delays = DelayQueue::default();
        let mut delay = Delay::default();
        let at = |now_ms| Moment { now_ms, cluster_ms: 0 };
        let timing = Timing { at: at(1_000), window_ms: 100, ..Timing::default() };
        assert!(timing.due_ms(&delay, 0, 0) <= 1_000, "never delivered, so due immediately");

        delays.delivered(1, &mut delay, at(950));
        assert_eq!(timing.due_ms(&delay, 0, 0), 1_050);
        delays.delivered(1, &mut delay, at(900));
        assert!(timing.due_ms(&delay, 0, 0) <= 1_000);
    }

    const WAVES: Waves = Waves { count: 10, interval_ms: 300 };

    proptest! {
            #[test]
            fn each_subscriber_is_notified_in_its_wave_once_per_round(
                turn in 0..u64::MAX, start_ms in 0..100_000u64,
                gaps in prop::collection::vec((0..700u64, 0..50u64), 1..100),
            ) {
                let mut now_ms = start_ms;
    let mut delivered_ms = None;
                for (gap, lag) in gaps {
                    // An event occurs and is delivered in the subscriber's wave. The clock may have
                    // been read before the previous delivery.
                    let read_ms = now_ms.saturating_sub(lag);
                    let wait_ms = WAVES.wait_ms(read_ms, turn, delivered_ms);
                    prop_assert!(wait_ms <= 3_000 + lag);
                    let due_ms = read_ms + wait_ms;
                    prop_assert_eq!(due_ms / 300 % 10, turn % 10);
                    if let Some(delivered_ms) = delivered_ms {
                        prop_assert!(due_ms / 3_000 > delivered_ms / 3_000, "{} and {}", delivered_ms, due_ms);
                    }
                    delivered_ms = Some(due_ms);
                    now_ms = due_ms + gap;
                }
            }
        }

    #[test]
    fn nodes_agree_on_the_time_again_after_a_period_without_a_leader() {
        let mut old = ClockOffset::default();
        let mut new = ClockOffset::default();
        assert_eq!(old.moment(7).cluster_ms, 0, "nothing is known");

        // Entries arrive with a small delay, except for one that is very late.
        for (now_ms, cluster_ms) in [(1_020, 501_000), (2_900, 502_000), (3_010, 503_000)] {
            old.observe(now_ms, cluster_ms);
        }
        assert_eq!(old.moment(4_000).cluster_ms, 503_990);

        // The cluster clock stops for four seconds while there is no leader. Then a new node joins,
        // which has no earlier measurements.
        let entries = (1..=5).map(|n| (3_010 + n * 4_000, 499_000 + n * 4_000));
        for (now_ms, cluster_ms) in entries {
            old.observe(now_ms, cluster_ms);
            new.observe(now_ms, cluster_ms);
        }
        assert_eq!(
            (old.moment(23_010).cluster_ms, new.moment(23_010).cluster_ms),
            (523_000, 519_000)
        );

        let steps = (23_010..32_010).step_by(1_000).map(|now_ms| old.moment(now_ms).cluster_ms);
        let times: Vec<u64> = steps.collect();
        assert_eq!(times[..3], [523_000, 523_500, 524_000], "the clock does not stall");
        assert!(
            times.is_sorted() && times.last() == Some(&new.moment(31_010).cluster_ms),
            "{times:?}"
        );
    }

    #[test]
    fn consecutive_ids_are_spread_over_all_waves() {
        let mut shares = [0; 10];
        for session in 0..10_000_u64 {
            shares[(turn_of(&session.to_le_bytes()) % 10) as usize] += 1;
        }
        assert!(shares.iter().all(|share| (850..1_150).contains(share)), "{shares:?}");
    }

    const LOAD: usize = (PACING_MESSAGES_PER_S * PACING_PERIOD_MS / 1_000) as usize;

    /// Records `count` messages in each of `periods`, and returns the window for each.
    fn windows(pacer: &mut Pacer, periods: std::ops::Range<u64>, count: usize) -> Vec<u64> {
        periods.map(|period| pacer.record(period * PACING_PERIOD_MS, count)).collect()
    }

    #[test]
    fn the_window_grows_to_its_limit_under_load_and_shrinks_to_zero() {
        let mut pacer = Pacer::new(None);
        let rising: Vec<u64> = (0..15).map(|step| (step * 100).min(1_000)).collect();
        assert_eq!(windows(&mut pacer, 0..15, LOAD + 1), rising);
        let falling: Vec<u64> = [1_000].into_iter().chain((0..10).rev().map(|s| s * 100)).collect();
        assert_eq!(windows(&mut pacer, 15..26, LOAD), falling);
    }

    #[test]
    fn a_single_burst_is_not_delayed_and_idle_time_resets_the_window() {
        let mut pacer = Pacer::new(None);
        assert_eq!(pacer.record(10_000, 100 * LOAD), 0);
        assert_eq!(pacer.record(10_001, 1), 0);
        assert_eq!(pacer.record(10_100, 1), PACING_WINDOW_MS_STEP);
        assert_eq!(pacer.record(11_000, 1), 0);
    }

    #[test]
    fn the_load_is_averaged_over_idle_periods_too() {
        let mut pacer = Pacer::new(None);
        pacer.record(0, 2 * LOAD);
        assert_eq!(pacer.record(2 * PACING_PERIOD_MS, 0), 0);
        pacer.record(2 * PACING_PERIOD_MS, 2 * LOAD + 1);
        assert_eq!(pacer.record(4 * PACING_PERIOD_MS, 0), PACING_WINDOW_MS_STEP);
    }

    #[test]
    fn a_lasting_load_gets_the_widest_window_at_once_if_it_is_heavy() {
        for (forced_ms, count, expected_ms) in [
            (None, 10 * LOAD - 1, 0),
            (None, 10 * LOAD, PACING_WINDOW_MS_MAX),
            (Some(250), 10 * LOAD, 250),
        ] {
            let mut pacer = Pacer::new(forced_ms);
            pacer.record(0, count);
            pacer.expect_lasting_load();
            assert_eq!(pacer.record(1, 0), expected_ms);
        }
    }

    #[test]
    fn the_rate_covers_the_previous_second() {
        let mut rate = Rate::default();
        assert_eq!((0..10).map(|n| rate.record(n * 100, 50)).max(), Some(0));
        assert_eq!((rate.record(1_000, 1), rate.record(1_900, 0)), (500, 500));
        assert_eq!((rate.record(2_000, 0), rate.record(4_000, 0)), (1, 0));
    }

    #[test]
    fn a_forced_window_stays() {
        let mut pacer = Pacer::new(Some(250));
        assert_eq!(windows(&mut pacer, 0..3, 0), [250; 3]);
        assert_eq!(windows(&mut pacer, 3..6, 9 * LOAD), [250; 3]);
    }
}
