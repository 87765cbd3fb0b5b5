use std::collections::BTreeMap;

use super::{SystemInfo, html};
use crate::check::Verdict;
use crate::check::registry::{Distribution, Measures, ProbeCounts, RunInfo};
use crate::check::views::ConsumerView;
use crate::judge::{ENOUGH, FAULTS_EFFECTIVE, LINEARIZABLE, ONE_PRIMARY, WITNESS, figures};
use crate::run::{FaultSpan, RunResult};
use crate::schedule::Scenario;
use crate::workload::Workload;

pub(super) fn system(name: &str, needs_majority: bool) -> SystemInfo {
    SystemInfo {
        name: name.into(),
        version: "1.0".into(),
        settings: "<none>".into(),
        consumer: format!("The rule of {name}."),
        needs_majority,
    }
}

pub(crate) fn result(target: &str, failed_first: u64, lost: &[&str]) -> RunResult {
    let strip = |counts| BTreeMap::from([(1, vec![counts; 10]), (2, vec![(2, 2); 10])]);
    let measures = Measures {
        calls: 1_000,
        failed_first,
        calls_by_second: vec![(100, (failed_first / 10) as u32, 1); 10],
        ghosts: vec![0.5; 40],
        missing: vec![0.0; 40],
        lost: lost.iter().map(|id| (*id).to_owned()).collect(),
        reads: 10,
        staleness_ms: Distribution::new(vec![40.0, 900.0]),
        writes: strip((1, 2)),
        lists: strip((2, 2)),
        subscribes: strip((0, 0)),
        notification_ms: Distribution::new(vec![3.0, 20.0, 1_500.0]),
        ..Measures::default()
    };

    RunResult {
        target: target.into(),
        needs_majority: None,
        workload: Workload::Registry,
        seed: 7,
        frame: RunInfo {
            start_us: 0,
            warm_us: 0,
            healed_us: 8_000_000,
            end_us: 10_000_000,
            timeout_us: 3_000_000,
            consumers: 6,
            nodes: 2,
            scenario: Scenario::Random,
        },
        bands: vec![FaultSpan {
            from_ms: 2_000,
            until_ms: 6_000,
            fault: "partition n1 | rest".into(),
        }],
        measures: Some(measures),
        requests: (500, 10, 3),
        verdicts: BTreeMap::from([("enough happened".into(), Verdict::Ok)]),
        unpromised: Default::default(),
        figures: BTreeMap::new(),
        timer_lag_ms: Distribution::new(vec![1.0, 2.0]),
        visualization: None,
    }
}

/// Returns a run of the coordination workload with the given time with two primaries.
pub(super) fn coordination_result(target: &str, two_primaries_s: f64) -> RunResult {
    RunResult {
        workload: Workload::Coordination,
        measures: None,
        figures: BTreeMap::from([(figures::TWO_PRIMARIES.into(), two_primaries_s)]),
        ..result(target, 0, &[])
    }
}

#[test]
fn coordination_runs_are_compared_and_their_broken_guarantees_are_named() {
    let mut broken = coordination_result("roost", 4.0);
    broken.verdicts.insert(ONE_PRIMARY.into(), Verdict::from_violations(vec!["shard 0".into()]));
    let page = html(&[broken, coordination_result("ap", 0.0)]);

    for part in [
        "Compared with ap, roost had more time with two primaries",
        "roost FAILED these checks in the coordination run: no shard has two primaries.",
    ] {
        assert!(page.contains(part), "{part} is missing: {page}");
    }
}

#[test]
fn the_page_stands_alone_and_has_every_part() {
    let page = html(&[result("roost", 20, &[]), result("ap-described", 60, &["p<1>"])]);

    for part in [
        "Summary",
        "Side by side",
        "Over time",
        "Latencies",
        "Checker verdicts",
        "partition n1 | rest",
        "n1 writes",
        "p&lt;1&gt;",
    ] {
        assert!(page.contains(part), "{part} is missing");
    }

    for forbidden in ["http:", "https:", "<script", "src=", "@import", "p<1>"] {
        assert!(!page.contains(forbidden), "the page contains {forbidden}");
    }
    assert_eq!(page.matches("<svg").count(), page.matches("</svg>").count());
}

#[test]
fn the_conclusion_follows_from_the_numbers() {
    let page = html(&[result("roost", 20, &[]), result("ap-described", 60, &["p1"])]);
    assert!(page.contains("least with roost and most with ap-described"), "{page}");
    assert!(
        page.contains("ap-described lost acknowledged registrations")
            && page.contains("lost by roost.")
    );

    let reversed = html(&[result("roost", 60, &[]), result("ap-careful", 20, &[])]);
    assert!(reversed.contains("least with ap-careful and most with roost"));

    let equal = html(&[result("roost", 50, &[]), result("ap-careful", 52, &[])]);
    assert!(equal.contains("about the same for all"));
}

#[test]
fn a_run_with_too_little_activity_is_reported_as_inconclusive() {
    let mut inactive = result("roost", 0, &[]);
    inactive.verdicts.insert("enough happened".into(), Verdict::Unknown("nothing".into()));
    let page = html(&[inactive]);
    assert!(page.contains("Too little happened in the runs of roost"));
    assert!(html(&[]).contains("There were no runs to compare"));
}

#[test]
fn a_run_with_ineffective_faults_is_reported_as_inconclusive() {
    let mut ineffective = result("ap-careful", 0, &[]);
    ineffective
        .verdicts
        .insert(FAULTS_EFFECTIVE.into(), Verdict::Unknown("`ring` at 3000 ms".into()));
    let page = html(&[result("roost", 20, &[]), ineffective, result("ap-described", 60, &[])]);
    assert!(page.contains("In the runs of ap-careful, a fault had no observable effect"), "{page}");
    assert!(
        page.contains("least with roost") && page.contains("ap-careful (no fault effect observed)")
    );

    let mut register = result("roost", 0, &[]);
    register.workload = Workload::Register;
    register.measures = None;
    register.verdicts.extend([WITNESS, LINEARIZABLE].map(|name| (name.into(), Verdict::Ok)));
    let page_with = |register: &RunResult| html(&[result("roost", 20, &[]), register.clone()]);
    assert!(page_with(&register).contains("<td>linearizability violations</td><td>0</td>"));

    register.verdicts.insert(ENOUGH.into(), Verdict::Unknown("nothing".into()));
    let page = page_with(&register);
    assert!(page.contains("<td>linearizability violations</td><td>—</td>"), "{page}");
    assert!(page.contains("Too little happened in the runs of roost (register)"));
}

#[test]
fn other_verdicts_of_a_registry_run_are_reported() {
    let mut run = result("roost", 20, &[]);
    run.verdicts.insert("nodes agree".into(), Verdict::Unknown("in time".into()));
    let page = html(std::slice::from_ref(&run));
    assert!(page.contains("These checks were inconclusive for roost: nodes agree."), "{page}");

    run.verdicts.insert("nodes agree".into(), Verdict::from_violations(vec!["they differ".into()]));
    assert!(html(&[run]).contains("roost FAILED these checks in the registry run: nodes agree."));
}

#[test]
fn an_inconclusive_run_is_not_ranked() {
    let mut inactive = result("ap-careful", 0, &[]);
    inactive.verdicts.insert("enough happened".into(), Verdict::Unknown("nothing".into()));

    let page = html(&[result("roost", 20, &[]), inactive, result("ap-described", 60, &[])]);
    assert!(page.contains("least with roost and most with ap-described"), "{page}");
    assert!(page.contains("<th>ap-careful (too little happened)</th>"));
    let row = "<td>failed first attempts</td><td class=\"best\">20</td><td>0</td><td class=\"worst\">60</td>";
    assert!(page.contains(row), "{page}");
}

#[test]
fn a_system_that_never_converged_ranks_worst() {
    let mut soon = result("roost", 0, &[]);
    soon.measures.as_mut().unwrap().converged_ms = Some(1_500.0);
    let page = html(&[soon, result("ap-described", 0, &[])]);
    assert!(page.contains("<td class=\"best\">1500</td><td class=\"worst\">never</td>"), "{page}");
    assert!(page.contains("roost after 1.5 s and ap-described not before the run ended"), "{page}");
}

#[test]
fn staleness_notification_and_the_two_sides_of_a_partition_are_in_the_conclusions() {
    let mut run = result("roost", 0, &[]);
    let measures = run.measures.as_mut().unwrap();
    measures.without_quorum = ProbeCounts { writes: (0, 5), lists: (4, 5), subscribes: (0, 5) };
    measures.with_quorum = ProbeCounts { writes: (9, 10), lists: (9, 10), subscribes: (9, 10) };
    let samples = [vec![[3, 0, 0]; 8], vec![[1, 0, 2]; 16]].concat();
    measures.views = vec![ConsumerView { site: 1, cut_off_ms: 4_000, samples, calls: Vec::new() }];

    let page = html(&[run]);
    for expected in [
        "roost 0 % of writes and 80 % of lists versus 90 % and 90 %",
        "roost 20.0 %, up to 0.9 s (p99)",
        "roost after 20 ms (p50) and 1500 ms (p99)",
        "zone 1, which could not reach a majority of the nodes for 4 s",
        "2 s to 6 s: 2 missing",
        "fill-opacity",
    ] {
        assert!(page.contains(expected), "{expected} is missing: {page}");
    }
}

#[test]
fn a_violated_guarantee_is_reported() {
    let mut broken = result("roost", 0, &[]);
    broken.workload = Workload::Register;
    broken.measures = None;
    broken
        .verdicts
        .insert("witness".into(), Verdict::from_violations(vec!["op 4 saw op 3 < op 2".into()]));
    let page = html(&[broken]);
    assert!(page.contains("roost VIOLATED 1 of its stronger guarantees"), "{page}");
    assert!(page.contains("broken: op 4 saw op 3 &lt; op 2"));
}

#[test]
fn a_violation_of_an_unguaranteed_property_is_shown_but_does_not_fail_the_run() {
    let registry = result("zookeeper", 0, &[]);
    let mut broken = result("zookeeper", 0, &[]);
    broken.workload = Workload::Register;
    broken.measures = None;
    let stale = Verdict::from_violations(vec!["op 4".into(), "op 5".into()]);
    broken.verdicts.insert(WITNESS.into(), stale);
    broken.verdicts.insert(LINEARIZABLE.into(), Verdict::Ok);
    broken.unpromised.insert(WITNESS.into());

    let page = html(&[registry, broken.clone()]);
    assert!(!page.contains("VIOLATED") && !page.contains("FAILED"), "{page}");
    assert!(page.contains("zookeeper does not guarantee") && page.contains("(not guaranteed)"));
    assert!(page.contains("<tr><td>linearizability violations</td><td>2</td></tr>"), "{page}");
    assert!(broken.is_success());

    broken.unpromised.clear();
    assert!(!broken.is_success() && html(&[broken]).contains("zookeeper VIOLATED 1"));
}

#[test]
fn timings_from_an_overloaded_machine_get_a_warning() {
    let mut late = result("roost", 20, &[]);
    assert!(!html(std::slice::from_ref(&late)).contains("too busy"));
    late.timer_lag_ms = Distribution::new(vec![1.0, 180.0]);
    assert!(html(&[late]).contains("too busy to compare timings"));
}
