//! Tests the classification on histories with known answers. The session timeout is 3 s.

use super::Freshness::{self, Current, MarkedStale, Refused, SilentlyStale};
use super::{Lookups, ROUND_MS};
use crate::check::registry::tests::{
    SECOND, band, event_at, frame, ids, measure_sorted, provider, request,
};
use crate::check::registry::{RunInfo, measure};
use crate::fault::FaultSpan;
use crate::history::registry::RequestKind::{Deregister, Ping, Register, Renew};
use crate::history::registry::{Event, RawList, RequestOutcome, StopReason, TimedEvent};

fn list(providers: &[&str]) -> Option<RawList> {
    Some(RawList::unmarked(ids(providers)))
}

fn lookup(node: u8, (from_s, until_s): (u64, u64), list: Option<RawList>) -> TimedEvent {
    let round = Some(from_s * 1_000 / ROUND_MS);
    event_at(until_s, Event::LookedUp { node, round, start_us: from_s * SECOND, list })
}

/// Classifies one lookup that lasts for the given `seconds` of `history`.
fn classify(history: &[TimedEvent], seconds: (u64, u64), list: Option<RawList>) -> Freshness {
    let measures = measure_sorted([history, &[lookup(1, seconds, list)]].concat());
    measures.lookups.unwrap().by_node[&1].last().unwrap().unwrap()
}

/// Returns the history of `a`, which registers at second 2 and sends no heartbeat.
fn silent_provider() -> Vec<TimedEvent> {
    provider("a")[..2].to_vec()
}

#[test]
fn a_lookup_must_have_a_registration_that_was_acknowledged_before_it_began() {
    let history = provider("a");
    let marked = |providers| Some(RawList { providers: ids(providers), is_marked: true });

    assert_eq!(classify(&history, (3, 3), list(&["a"])), Current);
    assert_eq!(classify(&history, (3, 3), list(&[])), SilentlyStale);
    assert_eq!(classify(&history, (3, 3), marked(&[])), MarkedStale);
    assert_eq!(classify(&history, (3, 3), marked(&["a"])), Current);
    assert_eq!(classify(&history, (3, 3), None), Refused);

    assert_eq!(classify(&history, (1, 3), list(&[])), Current, "the two were concurrent");
    assert_eq!(classify(&history, (1, 3), list(&["a"])), Current);
}

#[test]
fn a_removal_counts_once_it_is_acknowledged() {
    let removed = |outcome| [provider("a"), vec![request(6, Deregister, "a", outcome)]].concat();

    let mut history = removed(RequestOutcome::Ok);
    assert_eq!(classify(&history, (7, 7), list(&["a"])), SilentlyStale);
    assert_eq!(classify(&history, (7, 7), list(&[])), Current);

    for either in [list(&["a"]), list(&[])] {
        assert_eq!(classify(&history, (5, 7), either.clone()), Current);
        assert_eq!(classify(&removed(RequestOutcome::Unknown), (7, 7), either.clone()), Current);
        assert_eq!(classify(&removed(RequestOutcome::Refused), (7, 7), either), Current);
    }

    history.push(request(1, Register, "a", RequestOutcome::Unknown));
    assert_eq!(classify(&history, (7, 7), list(&["a"])), Current, "it may have arrived late");
}

#[test]
fn a_provider_that_has_crashed_or_may_have_expired_can_be_listed_or_not() {
    let crash = event_at(5, Event::Down { provider: "a".into(), end: StopReason::Crashed });
    for history in [silent_provider(), [provider("a"), vec![crash]].concat()] {
        assert_eq!(classify(&history, (4, 4), list(&[])), SilentlyStale);
        assert_eq!(classify(&history, (4, 5), list(&[])), Current);
        assert_eq!(classify(&history, (15, 15), list(&["a"])), Current);
    }
}

#[test]
fn a_later_renewal_proves_only_a_pinged_session_that_was_not_replaced() {
    for (requests, expected) in [
        (vec![(8, Ping)], Current),
        (vec![(15, Renew)], Current),
        (vec![(8, Ping), (15, Renew)], SilentlyStale),
        (vec![(8, Ping), (12, Register), (15, Renew)], Current),
    ] {
        let mut history = silent_provider();
        for (second, kind) in &requests {
            history.push(request(*second, *kind, "a", RequestOutcome::Ok));
        }
        assert_eq!(classify(&history, (9, 9), list(&[])), expected, "{requests:?}");
    }
}

/// Returns the lookups of two nodes, one per second for 20 s. From second 4, node 1 refuses three
/// of them, marks one as stale, and is then silently stale until second 12.
pub(crate) fn two_nodes(bands: &[FaultSpan], warm_s: u64) -> Lookups {
    let mut events = provider("a");
    for second in 0..20 {
        let response = match second {
            4..7 => None,
            7 => Some(RawList { is_marked: true, ..RawList::default() }),
            8..12 => list(&[]),
            _ => list(&["a"]),
        };
        events.push(lookup(1, (second, second), response));
        events.push(lookup(2, (second, second), list(&["a"])));
    }
    for (node, list) in [(1, list(&[])), (2, list(&["a"]))] {
        events.push(event_at(2, Event::LookedUp { node, round: None, start_us: 2 * SECOND, list }));
    }

    let frame = RunInfo { nodes: 2, warm_us: warm_s * SECOND, ..frame() };
    measure(&events, &frame, bands).lookups.unwrap()
}

#[test]
fn the_counts_omit_the_warm_up_and_nodes_that_are_down() {
    let counts = |it: Lookups| {
        [Current, MarkedStale, SilentlyStale, Refused].map(|kind| it.periodic.get(kind))
    };
    assert_eq!(counts(two_nodes(&[], 0)), [32, 1, 4, 3]);
    assert_eq!(counts(two_nodes(&[band(4, 6, "kill n1")], 2)), [28, 1, 4, 1]);
}

#[test]
fn the_nodes_agree_when_all_return_the_same_list_after_an_outage() {
    let cut = |from_s, until_s| band(from_s, until_s, "partition n1 | n2");
    for (bands, expected) in [
        (vec![], vec![]),
        (vec![cut(4, 5)], vec![7_000.0]),
        (vec![cut(4, 8), cut(6, 10)], vec![2_000.0]),
        (vec![cut(4, 6), cut(9, 14)], vec![0.0, 3_000.0]),
        (vec![cut(4, 20)], vec![]),
        (vec![band(4, 5, "hang-providers c1")], vec![]),
    ] {
        assert_eq!(two_nodes(&bands, 0).agreement_ms.values, expected, "{bands:?}");
    }
}

#[test]
fn a_history_without_lookups_has_no_counts() {
    assert_eq!(measure_sorted(provider("a")).lookups, None);
}

#[test]
fn a_stale_lookup_is_a_violation_and_no_lookup_is_inconclusive() {
    assert!(super::check_fresh(&two_nodes(&[], 0)).is_violated());
    assert!(super::check_fresh(&two_nodes(&[], 12)).is_ok());

    let verdict = super::check_fresh(&Lookups::default());
    assert!(!verdict.is_ok() && !verdict.is_violated());
}
