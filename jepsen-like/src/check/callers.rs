//! Measures how a registry's faults affect the callers of a service: dead providers that are still
//! listed, live providers that are missing, and consumers whose lists disagree.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::registry::{CURVE_STEP_US, Distribution};
use super::truth::{Entry, Truth};
use crate::history::registry::{Event, StopReason, TimedEvent};

/// The impact on callers. Times are in milliseconds. A problem that persists at the end of the run
/// is counted up to that point.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CallerImpact {
    /// How long consumers kept listing a crashed provider.
    pub crashed_ms: Distribution,
    /// How long consumers kept listing a hung provider, which accepts connections but does not
    /// respond.
    pub hung_ms: Distribution,
    /// How long consumers kept listing a provider that had shut down gracefully.
    #[serde(default)]
    pub left_ms: Distribution,
    /// How long it took until a consumer listed a new provider that it could reach.
    #[serde(default)]
    pub new_ms: Distribution,
    /// The length of each period in which a provider was missing from a consumer's list, with a
    /// resolution of 250 ms.
    pub missing_ms: Distribution,
    /// The length of each period in which two consumers had different lists.
    pub different_ms: Distribution,
    /// The percentage of time in which two consumers had different lists.
    pub different_percent: f64,
    /// The number of calls whose first attempt went to a dead provider.
    pub calls_to_dead: u64,
    /// The number of calls that failed on every attempt while a provider was missing.
    pub calls_without_living: u64,
    /// The number of calls that avoided failing providers.
    #[serde(default)]
    pub avoiding_calls: u64,
    /// The number of those that failed on every attempt.
    #[serde(default)]
    pub avoiding_failed: u64,
}

pub(super) fn measure(events: &[TimedEvent], truth: &Truth<'_>) -> CallerImpact {
    let Truth { frame, lives, .. } = truth;
    let mut callers = CallerImpact::default();
    let stale_durations = |end| Distribution::new(stale_listing_durations(truth, end));
    (callers.crashed_ms, callers.hung_ms) =
        (stale_durations(StopReason::Crashed), stale_durations(StopReason::Hung));
    callers.left_ms = stale_durations(StopReason::Left);
    callers.new_ms = Distribution::new(arrival_durations(truth));
    callers.missing_ms = Distribution::new(missing_durations(truth));

    let different = divergence_durations(truth);

    // The percentage is relative to the time after the warm-up, summed over all pairs of consumers.
    let pairs = u64::from(frame.consumers) * u64::from(frame.consumers.saturating_sub(1)) / 2;
    let total_ms = pairs as f64 * frame.end_us.saturating_sub(frame.warm_us) as f64 / 1e3;
    callers.different_percent = different.iter().sum::<f64>() * 100.0 / total_ms.max(1.0);
    callers.different_ms = Distribution::new(different);

    for TimedEvent { what, .. } in events {
        if let Event::CalledWithAvoidance { any } = what {
            callers.avoiding_calls += 1;
            callers.avoiding_failed += u64::from(!any);
        }

        // `first` and `any` say whether the first attempt, or any attempt, succeeded. `provider` is
        // the target of the first attempt.
        let Event::Called { consumer, start_us, first, any, provider } = what else { continue };
        let is_dead = lives.get(provider).is_some_and(|life| !life.is_serving(*start_us));
        callers.calls_to_dead += u64::from(!first && is_dead);

        let is_lacking = || truth.count(*consumer, Entry::Missing, *start_us) > 0;

        // A call whose first attempt went to a dead provider was counted above, so it is not
        // counted again here.
        callers.calls_without_living += u64::from(!any && (*first || !is_dead) && is_lacking());
    }
    callers
}

/// Returns how long, in milliseconds, each consumer kept listing each provider that ended in the
/// way `wanted`. Consumers that did not list the provider when it ended are skipped.
fn stale_listing_durations(truth: &Truth<'_>, wanted: StopReason) -> Vec<f64> {
    let Truth { frame, lives, .. } = truth;
    let mut durations = Vec::new();
    for (id, life) in lives {
        let Some((down_us, end)) = life.down else { continue };
        if end != wanted {
            continue;
        }

        for consumer in 0..frame.consumers {
            if !truth.is_listed(consumer, id, down_us) {
                continue;
            }

            let later = truth.lists(consumer).iter().filter(|(at_us, _)| *at_us > down_us);
            let mut gone = later.filter(|(_, list)| !list.contains(id));
            let until_us = gone.next().map_or(frame.end_us, |(at_us, _)| *at_us);
            durations.push(until_us.saturating_sub(down_us) as f64 / 1e3);
        }
    }
    durations
}

/// Returns how long, in milliseconds, each provider that started after the warm-up served before
/// each consumer listed it. Consumers that could not reach it at its start are skipped.
fn arrival_durations(truth: &Truth<'_>) -> Vec<f64> {
    let Truth { frame, lives, .. } = truth;
    let mut durations = Vec::new();
    for (id, life) in lives {
        let Some(up_us) = life.up_us else { continue };
        let down_us = life.down.map_or(frame.end_us, |(at_us, _)| at_us);

        for consumer in (0..frame.consumers).filter(|it| truth.belongs(*it, life, up_us)) {
            let listed = truth.lists(consumer).iter().find(|(_, list)| list.contains(id));
            let until_us = listed.map_or(down_us, |(at_us, _)| down_us.min(*at_us));
            durations.push(until_us.saturating_sub(up_us) as f64 / 1e3);
        }
    }
    durations
}

/// Returns the length in milliseconds of each period in which a provider was missing.
fn missing_durations(truth: &Truth<'_>) -> Vec<f64> {
    let step_ms = CURVE_STEP_US as f64 / 1e3;
    let mut spans = Vec::new();

    for id in truth.lives.keys() {
        for consumer in 0..truth.frame.consumers {
            let mut steps = 0;
            for at_us in truth.moments() {
                if truth.entry(consumer, id, at_us) == Entry::Missing {
                    steps += 1;
                } else if steps > 0 {
                    spans.push(f64::from(std::mem::take(&mut steps)) * step_ms);
                }
            }
            if steps > 0 {
                spans.push(f64::from(steps) * step_ms);
            }
        }
    }

    spans
}

/// Returns the length in milliseconds of each period in which two consumers had different lists,
/// over all pairs of consumers.
fn divergence_durations(truth: &Truth<'_>) -> Vec<f64> {
    let frame = &truth.frame;
    let mut spans = Vec::new();
    let empty = BTreeSet::new();

    for first in 0..frame.consumers {
        for second in first + 1..frame.consumers {
            // The two lists can only start or stop differing when one of them changes.
            let changes = truth.lists(first).iter().chain(truth.lists(second));
            let times: BTreeSet<u64> =
                changes.map(|(at_us, _)| frame.warm_us.max(*at_us)).collect();

            let mut since = None;
            for at_us in times.into_iter().filter(|at_us| *at_us < frame.end_us) {
                let list = |consumer| truth.list_at(consumer, at_us).unwrap_or(&empty);
                match (list(first) == list(second), since) {
                    (false, None) => since = Some(at_us),
                    (true, Some(from_us)) => {
                        spans.push((at_us - from_us) as f64 / 1e3);
                        since = None;
                    }
                    _ => {}
                }
            }

            // The lists still differ at the end of the run.
            if let Some(from_us) = since {
                spans.push((frame.end_us - from_us) as f64 / 1e3);
            }
        }
    }
    spans
}

#[cfg(test)]
mod tests {
    use super::super::registry::tests::{
        SECOND, cached_list, event_at, frame, measure_sorted, provider,
    };
    use super::CallerImpact;
    use crate::history::registry::{Event, StopReason};

    fn called(second: u64, provider: &str, any: bool) -> crate::history::registry::TimedEvent {
        let provider = provider.to_owned();
        let start_us = second * SECOND;
        event_at(second, Event::Called { consumer: 0, start_us, first: false, any, provider })
    }

    fn callers(events: Vec<Vec<crate::history::registry::TimedEvent>>) -> CallerImpact {
        measure_sorted(events.concat()).callers
    }

    #[test]
    fn dead_providers_count_until_they_leave_the_list_or_until_the_end() {
        let down =
            |second, id: &str, end| event_at(second, Event::Down { provider: id.into(), end });
        let ends = vec![
            down(5, "a", StopReason::Crashed),
            down(6, "b", StopReason::Hung),
            down(7, "c", StopReason::Left),
        ];
        let lists = vec![cached_list(2, &["a", "b", "c"]), cached_list(9, &["b", "c"])];
        let lives = [provider("a"), provider("b"), provider("c")].concat();

        let callers = callers(vec![lives, ends, lists]);
        assert_eq!(callers.crashed_ms.values, [4_000.0]);
        assert_eq!(callers.hung_ms.values, [14_000.0]);
        assert_eq!(callers.left_ms.values, [13_000.0]);
    }

    #[test]
    fn a_new_provider_counts_until_it_is_listed_or_until_the_end() {
        let callers = callers(vec![provider("a"), provider("b"), vec![cached_list(4, &["a"])]]);
        assert_eq!(callers.new_ms.values, [3_000.0, 19_000.0]);
    }

    #[test]
    fn each_absence_of_a_live_provider_is_counted_separately() {
        let lists = vec![
            cached_list(2, &["a"]),
            cached_list(5, &[]),
            cached_list(7, &["a"]),
            cached_list(19, &[]),
        ];
        assert_eq!(callers(vec![provider("a"), lists]).missing_ms.values, [1e3, 1e3, 2e3]);
    }

    #[test]
    fn lists_differ_from_the_first_change_to_the_one_that_makes_them_equal() {
        let other = |second, list: &[&str]| {
            let providers = list.iter().map(|id| (*id).to_owned()).collect();
            event_at(second, Event::Held { consumer: 1, providers })
        };
        let mut frame = frame();
        frame.consumers = 2;
        let events = [
            cached_list(2, &["a"]),
            other(3, &["a"]),
            cached_list(10, &["a", "b"]),
            other(14, &["a", "b"]),
            other(18, &[]),
        ];

        let callers = super::super::registry::measure(&events, &frame, &[]).callers;
        assert_eq!(callers.different_ms.values, [1_000.0, 2_000.0, 4_000.0]);
        assert_eq!(callers.different_percent, 35.0);
    }

    #[test]
    fn a_failed_call_is_blamed_on_a_list_with_a_dead_provider_or_without_a_live_one() {
        let down = event_at(5, Event::Down { provider: "a".into(), end: StopReason::Crashed });
        let lists = vec![cached_list(2, &["a", "b"]), cached_list(10, &["a"]), down];
        let lives = [provider("a"), provider("b")].concat();
        // The first call goes to a live provider, so its failure is blamed on the network.
        let calls = vec![called(4, "a", false), called(6, "a", true), called(11, "", false)];
        let callers = callers(vec![lives, lists, calls]);
        assert_eq!((callers.calls_to_dead, callers.calls_without_living), (1, 1));
    }
}
