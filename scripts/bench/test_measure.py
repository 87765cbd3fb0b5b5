#!/usr/bin/env python3
"""Tests how measure.py resumes, repeats and compares runs. No test starts a server."""

import contextlib
import io
import json
import pathlib
import tempfile
import unittest
import unittest.mock

from measurement import page
from measurement.deployments import Deployments, format_rounds
from measurement.failovers import Failovers
from measurement.faults import BASELINE, COMPARISONS, Faults
from measurement.overview import Overview
from measurement.results import ATTEMPTS_MAX, OtherSetupError, Results, Run, Status
from measurement.running import Bench, run_in_sequence
from measurement.storms import Storms
from measurement.tables import Comparison

SETUP = {
    "commit": "c" * 40,
    "current": {"version": "0.9.0", "sha256": "9"},
    "previous": {"version": "0.8.0", "sha256": "8", "commit": "bbbbbbb"},
    "older": {"version": "0.7.0", "sha256": "7", "commit": "aaaaaaa"},
    "zookeeper": "3.8.0",
    "etcd": "3.7.2",
    "machine": {"cores": 2, "cpu": "A CPU", "memory_gib": 8, "kernel": "Linux 6.1"},
}
OTHER_BINARY = {"current": {"version": "0.9.0", "sha256": "another"}}
RUN = Run("killed", "current")


class WithResults(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.out = pathlib.Path(directory.name)
        (self.out / "docs").mkdir()

    def start(self, section=Failovers, **changes):
        """Opens the section's file, as a new invocation would."""
        results = Results(page.results_path(self.out, section))
        results.begin({**SETUP, "sizes": section.FULL, **changes}, cpu_load=0.01)
        return section(results)

    def finish_failovers(self, **pauses_ms):
        section = self.start()
        for run in section.plan():
            section.results.record(run, Status.OK, {"pause_ms": pauses_ms.get(run.system, 100) + run.round})
        return section

    def rendered_page(self):
        return page.render(self.out)[self.out / page.PAGE]


class Resuming(WithResults):
    def test_finished_runs_are_not_repeated(self):
        section = self.start()
        first, *others = section.plan()
        section.results.record(first, Status.OK, {"pause_ms": 1})

        self.assertEqual(self.start().due_runs(), others)

    def test_results_of_another_binary_are_not_added(self):
        self.start()

        with self.assertRaisesRegex(OtherSetupError, "current"):
            self.start(**OTHER_BINARY)

    def test_a_line_that_was_cut_short_is_dropped(self):
        path = self.start().results.path
        with path.open("a") as file:
            file.write('{"test":"kil')

        self.start().results.record(RUN, Status.OK, {"pause_ms": 1})

        self.assertEqual(Results(path).figures(RUN), {"pause_ms": 1})

    def test_a_storm_series_ends_when_its_system_collapses(self):
        section = self.start(Storms)
        section.results.record(Run("5000", "etcd"), Status.OK, {"clients": 5000, "came": 2499})

        sizes = [run.test for run in self.start(Storms).plan() if run.system == "etcd"]

        self.assertEqual(sizes, ["2000", "5000"])


class Repeating(WithResults):
    def test_an_overloaded_attempt_is_kept_but_does_not_count(self):
        results = self.start().results
        results.record(RUN, Status.OVERLOADED, {"pause_ms": 900})
        self.assertTrue(results.is_due(RUN))

        results.record(RUN, Status.OK, {"pause_ms": 100})

        _header, *lines = map(json.loads, results.path.read_text().splitlines())
        self.assertEqual([(line["attempt"], line["status"]) for line in lines], [(1, "overloaded"), (2, "ok")])
        self.assertEqual(results.rounds(RUN.test, RUN.system), [{"pause_ms": 100}])

    def test_repeats_are_bounded(self):
        results = self.start().results
        for _ in range(ATTEMPTS_MAX):
            results.record(RUN, Status.OVERLOADED, {"pause_ms": 900})

        self.assertFalse(results.is_due(RUN))

    def test_a_failure_is_recorded_without_paths_and_the_next_run_follows(self):
        def measure(run, _clusters):
            if run == RUN:
                raise SystemExit("see /home/someone/servers/log")
            return {"pause_ms": 1}

        results = self.start().results
        other = Run("silent", "current")
        with contextlib.redirect_stdout(io.StringIO()):
            run_in_sequence(results, [RUN, other], measure)

        self.assertEqual(results.attempts[RUN][0]["figures"], {"error": "see log"})
        self.assertEqual([results.is_due(RUN), results.is_due(other)], [True, False])


class Comparing(WithResults):
    def test_overlapping_rounds_are_not_slower(self):
        rounds = {"current": [10, 12, 15], "previous": [10, 11, 12], "older": [20, 21, 22]}
        self.assertFalse(Comparison("pause", rounds).is_slower())

    def test_one_outlier_does_not_hide_a_loss(self):
        rounds = {"current": [9, 13, 14, 14, 15], "previous": [10, 10, 11, 12, 16], "older": [20]}
        self.assertTrue(Comparison("pause", rounds).is_slower())

    def test_a_negligible_loss_does_not_count_even_if_it_is_steady(self):
        rounds = {"current": [862, 862, 862], "previous": [860, 860, 860], "older": [860, 860, 860]}
        self.assertFalse(Comparison("pause", rounds).is_slower())

    def test_the_better_release_counts_even_if_it_is_the_older_one(self):
        rounds = {"current": [13, 14, 15], "previous": [20, 21, 22], "older": [10, 11, 12]}
        self.assertTrue(Comparison("pause", rounds).is_slower())

    def test_a_lower_rate_is_slower(self):
        rounds = {"current": [13, 14, 15], "previous": [20, 21, 22], "older": [10, 11, 12]}
        self.assertTrue(Comparison("rate", rounds, is_higher_better=True).is_slower())

        rounds["current"] = [23, 24, 25]
        self.assertFalse(Comparison("rate", rounds, is_higher_better=True).is_slower())

    def test_a_slower_version_is_reported_and_shown(self):
        section = self.finish_failovers(current=200)

        self.assertIn("slower than a release: Pause when the leader hangs (ms)", section.problems())
        self.assertIn(
            "| 203 (202 to 204) | 103 (102 to 104) | 103 (102 to 104) | 1.97 | **yes** |", self.rendered_page()
        )

    def test_the_older_release_can_be_left_out(self):
        with unittest.mock.patch.dict(SETUP):
            del SETUP["older"]
            section = self.finish_failovers(current=200)

        self.assertNotIn("older", [run.system for run in section.plan()])
        self.assertIn("(ms) | 203 (202 to 204) | 103 (102 to 104) | 1.97 | **yes** |", self.rendered_page())


class RunningTheSuite(WithResults):
    def test_the_suite_never_gets_more_jobs_than_it_accepts(self):
        section = self.start(Faults, rnacos=None)

        for wanted, expected in {8: ["8", "8", "16"], 20: ["20", "20", "32"], 256: ["32", "32", "32"]}.items():
            bench = Bench({}, None, self.out, self.out, fault_jobs=wanted, link_jobs=1)
            commands = [section.arguments(bench, run) for run in (BASELINE, *COMPARISONS)]
            self.assertEqual([command[command.index("--jobs") + 1] for command in commands], expected)


class Rendering(WithResults):
    NOT_MEASURED = f"| {Failovers.TITLE} |\n|---|\n| {page.NOT_MEASURED} |\n"

    def test_only_the_table_is_replaced(self):
        self.finish_failovers()
        (self.out / page.PAGE).write_text(f"Before.\n\n| {Failovers.TITLE} | old |\n|---|---|\n| a | b |\n\nAfter.\n")

        text = self.rendered_page()

        self.assertTrue(text.startswith(f"Before.\n\n| {Failovers.TITLE} | roost 0.9.0 |"), text)
        self.assertIn("| hangs | 103 (101 to 105) | 102 (101 to 103) | 102 (101 to 103) |\n\nAfter.\n", text)
        (self.out / page.PAGE).write_text(text)
        self.assertEqual(self.rendered_page(), text)

    def test_an_incomplete_section_has_not_been_measured(self):
        self.start().results.record(RUN, Status.OK, {"pause_ms": 1})

        self.assertIn(self.NOT_MEASURED, self.rendered_page())

    def test_a_section_of_an_earlier_binary_has_not_been_measured(self):
        self.finish_failovers()
        self.start(Storms, **OTHER_BINARY)

        self.assertIn(self.NOT_MEASURED, self.rendered_page())


class Deploying(WithResults):
    def finish_deployments(self, **changes):
        section = self.start(Deployments, current={"version": "0.10.0"}, commit="d" * 40, profile="release")
        report = {"current_ms": 1000, "elapsed_ms": 2000, "server_cpu_ms": 3000, "timeouts": {"heartbeat": 4}}
        report |= {"errors": {"registration/connection_lost": 3}, "is_complete": True, "lost_sessions": 0}
        for run in section.plan():
            section.results.record(run, Status.OK, {"start": report, "deploy": report, "verify": report | changes})
        return section

    def test_deployments_of_another_binary_are_published_with_their_own_setup(self):
        self.finish_failovers()
        self.assertEqual(self.finish_deployments().problems(), [])

        text = self.rendered_page()

        self.assertIn(f"| {page.SETUP_TITLE} | |\n|---|---|\n| roost | 0.9.0, commit `cccccccc` |", text)
        self.assertIn(f"| {page.DEPLOYMENTS_SETUP_TITLE} | |\n|---|---|\n| roost | 0.10.0, commit `dddddddd` |", text)
        self.assertIn("| Build profile | `release` |", text)
        self.assertIn(f"| {Failovers.TITLE} | roost 0.9.0 |", text)
        self.assertIn("all at once | 1.0 / 3.0 (7 failed) |", text)
        self.assertIn("all servers restart | 2.0 / 3.0 (7 failed) |", text)

    def test_a_repeated_deployment_shows_its_median_unless_a_round_went_wrong(self):
        report = {"server_cpu_ms": 3000, "timeouts": {}, "errors": {}, "is_complete": True, "lost_sessions": 0}
        rounds = [{"deploy": report | {"current_ms": time_ms}} for time_ms in (9000, 1000, 2000)]
        self.assertEqual(format_rounds("large", rounds), "2.0 / 3.0; range 1.0 to 9.0")

        rounds[0]["deploy"]["lost_sessions"] = 5
        self.assertEqual(format_rounds("large", rounds), "9.0 / 3.0 (5 expired)")

    def test_a_deployment_that_fails_its_verification_gets_no_time(self):
        section = self.finish_deployments(is_complete=False)

        self.assertIn("all at once | `verify` incomplete after 2 s |", self.rendered_page())
        self.assertIn("incomplete: large, roost, round 1", section.problems())


class Summarizing(WithResults):
    def record(self, system, times_s, **last):
        report = {"phase": "deploy", "is_complete": True, "elapsed_ms": 100_000, "server_cpu_ms": 6000}
        report |= {"timeouts": {"drain": 1}, "errors": {"registration/busy": 2}}
        report |= {"copies": 0, "lost_sessions": 0, "left_to_expire": 0, "idle_cores": 0.5, "server_peak_memory_mib": 9}
        phases = [report | {"phase": "start"}, *(report | {"current_ms": time_s * 1000} for time_s in times_s)]
        phases[-1] |= last

        section = self.start(Overview, profile="release", **OTHER_BINARY)
        section.results.record(Run("open", system), Status.OK, {"phases": phases})
        return section

    def rendered_readme(self):
        return page.render(self.out)[self.out / page.README]

    def test_the_readme_shows_warm_servers_and_the_page_counts_every_failure(self):
        self.finish_failovers()
        self.record("zookeeper", [90, 80, 22, 20, 21])

        self.assertIn("consumers, open | no result | 21.0 s |", self.rendered_readme())
        self.assertIn("| 5 | 90.0 | 21.0 (20.0 to 22.0) | 6.0 (6.0 to 6.0) | 18 |", self.rendered_page())
        self.assertIn(f"| {Failovers.TITLE} | roost 0.9.0 |", self.rendered_page())

    def test_a_run_that_breaks_down_gets_no_time(self):
        self.record("current", [5, 5, 5, 5], is_complete=False, current_ms=None)

        self.assertIn("open | deployment 4 incomplete after 100 s |", self.rendered_readme())

    def test_lost_sessions_are_shown_and_reported(self):
        section = self.record("current", [5, 5, 5], lost_sessions=2, left_to_expire=1)

        self.assertIn("open | 5.0 s (2 sessions lost", self.rendered_readme())
        self.assertLessEqual({"lost sessions: open", "left to expire: open"}, set(section.problems()))


if __name__ == "__main__":
    unittest.main()
