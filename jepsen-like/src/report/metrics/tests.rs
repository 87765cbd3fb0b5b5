//! Shows that each metric can fail, with a history whose values were worked out by hand.

use super::{Workload, metrics_of};
use crate::check::lookups::tests::two_nodes;
use crate::check::registry::tests::{SECOND, band, event_at, frame, ids};
use crate::check::registry::{Distribution, RunInfo, measure};
use crate::history::registry::{Event, RequestKind, RequestOutcome, StopReason, TimedEvent};
use crate::report::tests::result;
use crate::run::RunResult;

/// Returns a run of 20 s in which site 1 and its node are cut off from second 4 to second 10.
///
/// Consumer 0 and provider `a` are at site 1. Consumer 1 and the other providers are at site 2.
/// `c` crashes at second 5, and `d` hangs at second 12. The registry acknowledges nothing, which
/// must not excuse anything.
fn run(lists: &[(u32, u64, &[&str])], others: Vec<TimedEvent>) -> RunResult {
    let mut events = others;
    for (id, site) in [("a", 1), ("b", 2), ("c", 2), ("d", 2)] {
        let provider = id.to_owned();
        events.push(event_at(0, Event::Up { provider: provider.clone() }));

        let what = RequestKind::Open;
        let result = RequestOutcome::Failed;
        let asked = Event::Asked { node: site, site, what, provider, start_us: 0, result };
        events.push(event_at(0, asked));
    }
    events.push(event_at(5, Event::Down { provider: "c".into(), end: StopReason::Crashed }));
    events.push(event_at(12, Event::Down { provider: "d".into(), end: StopReason::Hung }));
    for &(consumer, second, list) in lists {
        events.push(event_at(second, Event::Held { consumer, providers: ids(list) }));
    }
    events.sort_by_key(|event| event.at_us);

    let mut run = result("any", 0, &[]);
    run.frame = RunInfo { consumers: 2, nodes: 3, ..frame() };
    run.bands = vec![band(4, 10, "partition n1 c1 | rest")];
    run.measures = Some(measure(&events, &run.frame, &run.bands));
    run
}

fn call(first: bool, any: bool) -> TimedEvent {
    let provider = "a".to_owned();
    event_at(6, Event::Called { consumer: 0, start_us: 6 * SECOND, first, any, provider })
}

/// Returns ten probes during the partition, of which `successes` succeed.
fn probes(node: u8, what: RequestKind, successes: u32) -> Vec<TimedEvent> {
    let probe = |index| {
        let succeeded = index < successes;
        event_at(7, Event::Probed { node, what, start_us: 6 * SECOND, succeeded })
    };
    (0..10).map(probe).collect()
}

fn faulty_run() -> RunResult {
    let others = [
        vec![call(true, true), call(true, true), call(false, true), call(false, false)],
        probes(1, RequestKind::Register, 1),
        probes(1, RequestKind::List, 2),
        probes(1, RequestKind::Subscribe, 3),
        probes(2, RequestKind::Register, 4),
        probes(2, RequestKind::List, 5),
        probes(3, RequestKind::Subscribe, 6),
        (0..5).map(|index| event_at(6, Event::CalledWithAvoidance { any: index > 0 })).collect(),
    ];
    let lists: [(u32, u64, &[&str]); 7] = [
        (0, 0, &["a", "b", "c", "d"]),
        (0, 11, &["b", "d"]),
        (0, 13, &["a", "b", "d"]),
        (1, 0, &["a", "b", "c", "d"]),
        (1, 7, &["b", "d"]),
        (1, 14, &["a", "b"]),
        (1, 19, &["b"]),
    ];
    run(&lists, others.concat())
}

#[test]
fn every_metric_has_its_known_value_in_a_faulty_history() {
    let expected = [
        ("Calls fail after two retries", 25.0),
        ("Calls fail on the first attempt", 50.0),
        // Consumer 0 lacks `a` for 2 s. Consumer 1 lacks it for 8 s, but cannot reach it for 3 s.
        ("Live providers are missing", (2.0 + 5.0) / 2.0),
        // Besides the dead, consumer 0 lists `b` and `d` for 6 s and `c` for 1 s while it cannot
        // reach them, and consumer 1 lists `a` for 3 s.
        ("Providers are wrongly listed", 9.0 + (13.0 + 3.0) / 2.0),
        // `c` stays listed for 6 s and 2 s, and `d` for 8 s and 2 s.
        ("Dead providers are listed", 9.0),
        ("The longest time that a live provider is missing", 4.0),
        ("A crashed provider stays listed", 4.0),
        ("A hung provider stays listed", 5.0),
        ("The longest time that a dead provider stays listed", 8.0),
        // The lists differ from second 7 to 11, and from second 13 on.
        ("Two consumers have different lists", 55.0),
        ("Two consumers disagree for", 7.0),
        ("Lists stay wrong after the last fault", 10.0),
        ("Live providers are missing at the end", 0.5),
        ("Dead providers are listed at the end", 0.5),
        ("A node without a quorum accepts registrations", 10.0),
        ("A node without a quorum serves lists", 20.0),
        ("A node without a quorum accepts subscriptions", 30.0),
        ("A node with a quorum accepts registrations during faults", 40.0),
        ("A node with a quorum serves lists during faults", 50.0),
        ("A node with a quorum accepts subscriptions during faults", 60.0),
        ("Calls fail although failing providers are avoided", 20.0),
        ("Lookups are current", 80.0),
        ("Lookups are marked as stale", 2.5),
        ("Lookups are silently stale", 10.0),
        ("Lookups are refused", 7.5),
        ("Lookups just after a change are silently stale", 50.0),
        ("The longest time until the nodes agree after a fault", 2.0),
        ("A new provider is not yet listed", 1.5),
        ("A provider that has shut down stays listed", 3.0),
    ];

    let mut run = faulty_run();
    let measures = run.measures.as_mut().unwrap();
    measures.lookups = Some(two_nodes(&run.bands, 0));
    // This history has no deployments. The tests of `check::callers` cover those.
    measures.callers.new_ms = Distribution::new(vec![1_000.0, 2_000.0]);
    measures.callers.left_ms = Distribution::new(vec![3_000.0]);

    let actual = metrics_of(Workload::Registry).map(|(_, metric)| (metric.name, metric.of(&run)));
    let actual: Vec<_> = actual.collect();
    assert_eq!(actual, expected.map(|(name, value)| (name, Some(value))));
}

#[test]
fn lists_that_follow_the_processes_and_the_network_are_never_wrong() {
    let lists: [(u32, u64, &[&str]); 9] = [
        (0, 0, &["a", "b", "c", "d"]),
        (0, 4, &["a"]),
        (0, 10, &["a", "b", "d"]),
        (0, 12, &["a", "b"]),
        (1, 0, &["a", "b", "c", "d"]),
        (1, 4, &["b", "c", "d"]),
        (1, 5, &["b", "d"]),
        (1, 10, &["a", "b", "d"]),
        (1, 12, &["a", "b"]),
    ];
    let run = run(&lists, vec![call(true, true)]);

    // Correct lists differ during a partition.
    let costs = metrics_of(Workload::Registry)
        .filter(|(_, metric)| !metric.name.starts_with("Two consumers"));
    for (_, metric) in costs {
        assert_eq!(metric.of(&run).unwrap_or(0.0), 0.0, "{}", metric.name);
    }
}

#[test]
fn the_views_show_a_consumer_on_each_side_of_the_partition() {
    let views = faulty_run().measures.unwrap().views;
    let sides: Vec<_> = views.iter().map(|view| (view.site, view.cut_off_ms)).collect();
    assert_eq!(sides, [(1, 6_000), (2, 0)]);

    // There are four samples per second.
    assert_eq!((views[0].samples[8 * 4], views[1].samples[8 * 4]), ([1, 3, 0], [2, 0, 0]));
    assert_eq!(views[1].samples[11 * 4], [2, 0, 1]);
    assert_eq!((views[0].calls[6], views[1].calls[6]), ((3, 4), (0, 0)));
}
