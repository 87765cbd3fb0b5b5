use super::{check_available, check_convergence, check_order, check_silence, measure, verdicts};
use crate::check::Verdict;
use crate::sites::history::{Cut, Replacement, Sample, SiteHistory, instances_at};

const ROUND_US: u64 = 100_000;
const CUT_ROUND: u64 = 10;
const HEAL_ROUND: u64 = 410;

/// Returns a correct history with one write and one sample every 100 ms. The link is cut from 1 s
/// to 41 s, and the lists catch up `late_rounds` after that.
fn history(late_rounds: u64) -> SiteHistory {
    let cut =
        Cut { from_us: CUT_ROUND * ROUND_US, until_us: HEAL_ROUND * ROUND_US, is_alone: true };
    let mut history =
        SiteHistory { exporter: "east".into(), cuts: vec![cut], ..SiteHistory::default() };

    for round in 0..500 {
        let start_us = round * ROUND_US;
        history.writes.push(Replacement { start_us, acked_us: Some(start_us + 10), failures: 0 });

        let is_stale = (CUT_ROUND..HEAL_ROUND + late_rounds).contains(&round);
        let step = if is_stale { CUT_ROUND } else { round };
        let age_ms = (round - step) * 100;
        history.samples.push(Sample {
            start_us,
            end_us: start_us + 20,
            is_unreachable: age_ms > 5_000,
            age_ms: Some(age_ms),
            copies: instances_at(step).collect(),
            listed: instances_at(step).collect(),
        });
    }
    history
}

/// Returns a correct history in which `change` has altered the sample of `round`.
fn with_sample(round: usize, change: impl FnOnce(&mut Sample)) -> SiteHistory {
    let mut history = history(0);
    change(&mut history.samples[round]);
    history
}

#[test]
fn a_correct_history_passes_and_shows_the_price() {
    let histories = [history(10)];
    let verdicts = verdicts(&histories);
    assert!(verdicts.len() == 4 && verdicts.values().all(Verdict::is_ok), "{verdicts:?}");

    let measures = measure(&histories);
    assert_eq!((measures.cut_ms, measures.writes, measures.writes_at_once), (40_000, 400, 400));
    assert_eq!((measures.ghost_ms, measures.converged_ms), (39_899, Some(1_000)));
}

#[test]
fn an_empty_history_proves_nothing() {
    let cuts = history(0).cuts;
    let verdicts = verdicts(&[SiteHistory { cuts, ..SiteHistory::default() }]);
    assert!(verdicts.values().all(|it| matches!(it, Verdict::Unknown(_))), "{verdicts:?}");
}

#[test]
fn a_write_that_waits_for_the_link_is_a_violation() {
    for acked_us in [None, Some(HEAL_ROUND * ROUND_US + 1)] {
        let mut history = history(0);
        history.writes.truncate(70);
        history.writes[69].acked_us = acked_us;
        assert!(check_available(&history).is_violated());
    }
}

#[test]
fn a_list_that_the_exporter_never_had_is_a_violation() {
    let mixed = with_sample(5, |sample| sample.copies = vec![4, 6, 7]);
    let from_the_future = with_sample(499, |sample| sample.listed = vec![600, 601, 602]);
    assert!(check_order(&mixed).is_violated());
    assert!(check_order(&from_the_future).is_violated());
}

#[test]
fn a_list_that_goes_back_is_a_violation() {
    assert!(check_order(&with_sample(5, |sample| sample.copies = vec![3, 4, 5])).is_violated());
    assert!(check_order(&with_sample(5, |sample| sample.listed = vec![3, 4, 5])).is_violated());
}

#[test]
fn losing_instances_of_an_unreachable_site_is_a_violation() {
    assert!(check_silence(&with_sample(200, |sample| sample.copies.clear())).is_violated());
    assert!(check_silence(&with_sample(200, |sample| sample.listed.truncate(2))).is_violated());
}

#[test]
fn an_age_that_is_too_small_by_more_than_five_seconds_is_a_violation() {
    // At this round, the copies are 19 s old.
    let with_age = |age_ms| check_silence(&with_sample(200, |sample| sample.age_ms = age_ms));
    assert!(with_age(Some(14_100)).is_ok());
    assert!(with_age(Some(13_900)).is_violated());
    assert!(with_age(None).is_violated());
}

#[test]
fn lists_that_agree_late_are_a_violation() {
    assert!(check_convergence(&history(50)).is_ok());
    assert!(check_convergence(&history(53)).is_violated());
}

#[test]
fn a_stalled_machine_does_not_miss_the_deadline() {
    // The lists take 7 s to agree, but the importer responds to nothing for 5 s of those.
    let mut history = history(70);
    history.samples.drain(415..465);
    assert!(check_convergence(&history).is_ok());
}
