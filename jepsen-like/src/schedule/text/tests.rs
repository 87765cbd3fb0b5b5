//! Tests that the text form round-trips, and that parse errors identify the problem.

use super::super::Schedule;

const ALL: &str = "\
schedule seed 7 nodes 3 duration 60s from network damage
at 1s for 2.5s kill n1 n2
at 2s for 0.25s kill-all
at 3s for 1s wipe n3
at 4s for 1s pause leader
at 5s for 10s partition leader c-leader | rest
at 6s for 1s partition n1 c1 | n2 c2 | n3
at 7s for 1s one-way n1 -> c2
at 8s for 1s bridge n2
at 9s for 1s ring
at 10s for 1s delay n1 c-follower 50ms jitter 20ms
at 11s for 1.007s loss follower 20%
at 12s for 1s clock n1 +3600s
at 13s for 1s clock leader -0.5s
at 14s for 1s rate n2 150%
at 15s for 1s fsync-fail n1
at 16s for 1s fsync-slow follower 50ms
at 17s for 1s disk-full n3
at 18s for 1s power-cut n1 n3
at 19s for 1s power-cut-all
at 20s for 1s tear n1 4096
at 21s for 1s flip n1 3
at 22s for 1s leave leader
at 23s for 1s transfer n2
at 24s for 1s duplicate n1 leader 10%
at 25s for 1s slow n1 c-leader 64kB/s
at 26s for 1s reorder follower 25% 20ms
at 27s for 10s block follower -> n1
at 28s for 1s mtu leader 1200
at 29s for 1s fsync-hang follower
at 30s for 1s stderr-block leader n2
at 31s for 1s crash-providers c1 c2
at 32s for 1s hang-providers c3
";

#[test]
fn every_fault_round_trips() {
    let schedule: Schedule = ALL.parse().unwrap();
    assert_eq!(schedule.steps.len(), 32);
    assert_eq!(schedule.to_string(), ALL);
}

#[test]
fn the_manual_describes_every_fault() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/EXTENDING.md");
    let manual = std::fs::read_to_string(path).unwrap();
    for name in ALL.lines().skip(1).filter_map(|line| line.split(' ').nth(4)) {
        let is_listed = [' ', '`'].iter().any(|end| manual.contains(&format!("| `{name}{end}")));
        assert!(is_listed, "{name}");
    }
}

#[test]
fn columns_can_be_aligned_and_a_delay_needs_no_jitter() {
    let text = "schedule seed 1 nodes 3 duration 9s\nat  2s  for 1s   delay n1 1.5s";
    let schedule: Schedule = text.parse().unwrap();
    assert_eq!(schedule.steps[0].to_string(), "at 2s for 1s delay n1 1500ms jitter 0ms");
}

#[test]
fn a_file_from_windows_and_separators_without_spaces_are_accepted() {
    let text = "\u{feff}schedule seed 1 nodes 3 duration 9s\r\n\
                at 1s for 1s partition n1|rest\r\n\
                at 2s for 1s one-way n1->n2\r\n";
    let schedule: Schedule = text.parse().unwrap();
    assert_eq!(schedule.steps[0].fault.to_string(), "partition n1 | rest");
    assert_eq!(schedule.steps[1].fault.to_string(), "one-way n1 -> n2");
}

#[test]
fn comments_and_order_do_not_matter() {
    let text = "# by hand\nschedule seed 1 nodes 3 duration 9s\n\nat 5s for 1s ring # late\nat 2s for 1s kill n1";
    let schedule: Schedule = text.parse().unwrap();
    assert_eq!(schedule.steps[0].at_ms, 2_000);
}

#[test]
fn a_parse_error_reports_its_line() {
    for (line, expected) in [
        ("at 1s for 1s kill n0", "\"n0\" is not a node"),
        ("at 1s for 1s kill", "no nodes or clients"),
        ("at 1 for 1s ring", "\"1\" is not a time"),
        ("at 1.2345s for 1s ring", "is not a time"),
        ("at 1s for 1s partition n1 n2", "two or more groups"),
        ("at 1s for 1s partition rest | rest", "at most one"),
        ("at 1s for 1s loss n1 101%", "is not a percentage"),
        ("at 1s for 1s slow n1 0kB/s", "is not a bandwidth"),
        ("at 1s for 1s slow n1 5MB/s", "is not a bandwidth"),
        ("at 1s for 1s duplicate c1 10%", "\"c1\" is not a node"),
        ("at 1s for 1s reorder 25% 20ms", "no nodes or clients"),
        ("at 1s for 1s reorder n1 25 20ms", "is not a percentage"),
        ("at 1s for 1s explode n1", "is not a fault"),
        ("at 1s for 1s explode n1 2", "is not a fault"),
        ("at 1s for 1s clock n1 10s", "is not a clock jump"),
        ("at 1s for 1s rate n1 0%", "is not a clock rate"),
        ("at 1s for 1s flip n1 256", "expected a number"),
        ("at 1s for 1s tear n1 0", "expected a number"),
        ("at 1s for 1s leave n0", "\"n0\" is not a node"),
        ("at 1s for 1s block c1 -> n1", "\"c1\" is not a node"),
        ("at 1s for 1s hang-providers c-leader", "cannot select providers"),
        ("at 1s ring", "expected `at"),
    ] {
        let text = format!("schedule seed 1 nodes 3 duration 9s\n{line}\n");
        let error = text.parse::<Schedule>().unwrap_err();
        assert!(error.starts_with("line 2: ") && error.contains(expected), "{line}: {error}");
    }
}
