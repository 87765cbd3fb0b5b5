#!/usr/bin/env python3
"""Tests how measure.py resumes, repeats and publishes runs. No test starts a server."""

import contextlib
import io
import math
import pathlib
import tempfile
import unittest
from unittest import mock

from measurement import deployments, page, runner
from measurement.deployments import READING_DATA, READING_NAMES, Deployments, LargeDeployments
from measurement.results import OtherSetupError, Results, Run
from measurement.storms import CURATOR, ROOST_CURATOR, Storms
from measurement.systems import REAL_ETCD, ROOST_HTTP, ROOST_SECURED, Bench
from measurement.throughput import Throughput

SETUP = {
    "commit": "c" * 40,
    "profile": "release",
    "roost": {"version": "0.9.0", "sha256": "9"},
    "zookeeper": "3.9.0",
    "java": "17",
    "etcd": "3.7.2",
    "machine": {"cores": 2, "cpu": "A CPU", "memory_gib": 8, "kernel": "Linux 6.1"},
}
OTHER_BINARY = {"roost": {"version": "0.9.0", "sha256": "another"}}
RUN = Run("storm", ROOST_HTTP.name)
USUAL_LOOPS_MS = [50, 50]


class WithResults(unittest.TestCase):
    def setUp(self):
        self.out = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def start(self, section=Storms, **changes):
        """Opens the section's file, as a new invocation would."""
        results = Results(page.results_path(self.out, section))
        results.begin({**SETUP, "sizes": section.FULL, **changes})
        return section(results)

    def finish(self, kind, figures_of=lambda run: {}, skipped=()):
        """Records every run. A figure is 1 unless `figures_of` returns it."""
        section = self.start(kind)
        defaults = {metric.figure: 1 for metric in kind.METRICS} | {"jit_share": 0}
        for run in section.plan():
            if run not in skipped:
                section.results.record(run, defaults | figures_of(run), USUAL_LOOPS_MS)
        return section

    def rendered(self, name=page.PAGE):
        return page.render(self.out)[self.out / name]


class Storing(WithResults):
    def test_results_of_another_binary_are_not_added(self):
        self.start()

        with self.assertRaisesRegex(OtherSetupError, "roost"):
            self.start(**OTHER_BINARY)

    def test_a_line_that_was_cut_short_is_dropped(self):
        path = self.start().results.path
        with path.open("a") as file:
            file.write('{"test":"sto')

        self.start().results.record(RUN, {"time_s": 1}, USUAL_LOOPS_MS)

        self.assertEqual(Results(path).figures(RUN), {"time_s": 1})


class Running(WithResults):
    def setUp(self):
        super().setUp()
        self.enterContext(contextlib.redirect_stdout(io.StringIO()))
        self.enterContext(mock.patch.object(runner, "wait_until_idle"))
        self.enterContext(mock.patch.object(Bench, "cluster", return_value=mock.Mock(pids=[])))
        self.enterContext(mock.patch.object(Storms, "rest_s", return_value=0))
        self.loop = self.enterContext(mock.patch.object(runner, "time_loop_ms", return_value=50))
        self.warm_up = self.enterContext(mock.patch.object(Storms, "warm_up"))
        self.measure = self.enterContext(mock.patch.object(Storms, "measure", return_value={"time_s": 1}))

    def resume(self, limit_s=math.inf):
        section = self.start()
        runner.Runner(Bench(self.out, self.out), limit_s, 0).run_sections([section])
        return section.results

    def measure_last_run(self, loops_ms, times_s):
        """Makes attempts at the only run that is missing, each with a time of the loop and a result."""
        self.finish(Storms, skipped=[RUN])
        self.loop.side_effect = [time_ms for time_ms in loops_ms for _ in ("before", "after")]
        self.measure.side_effect = [{"time_s": time_s} for time_s in times_s]
        return self.resume()

    def test_each_system_is_warmed_up_once_and_another_runs_first_in_each_round(self):
        self.resume()

        systems = [call.args[2] for call in self.measure.call_args_list]
        self.assertEqual(systems[::4], [ROOST_HTTP, ROOST_SECURED, ROOST_CURATOR])
        self.assertEqual(systems.count(CURATOR), 3)
        self.assertEqual(self.warm_up.call_count, 4)

    def test_the_warm_up_continues_while_the_jvm_compiles(self):
        self.finish(Storms, skipped=[RUN])
        with mock.patch.object(runner.jit.CompilerMeter, "share", side_effect=[0.4, 0.1, 0.04, 0.03]):
            self.resume()

        self.assertEqual(self.warm_up.call_count, 3)

    def test_a_valid_run_is_not_repeated_however_bad_its_result(self):
        results = self.measure_last_run([55], [None])

        self.assertIsNone(results.figures(RUN)["time_s"])
        self.assertEqual(self.measure.call_count, 1)

    def test_a_run_on_an_unusually_fast_machine_is_replaced_even_by_a_worse_one(self):
        results = self.measure_last_run([30, 50], [1, 9])

        self.assertEqual(results.figures(RUN)["time_s"], 9)
        self.assertFalse(results.is_invalid(RUN))

    def test_a_run_on_a_slow_machine_is_repeated_only_once(self):
        self.measure_last_run([70, 90], [9, 1])

        results = self.resume()

        self.assertEqual(len(results.attempts[RUN]), 2)
        self.assertEqual(results.figures(RUN)["time_s"], 9)
        self.assertTrue(results.is_invalid(RUN))

    def test_a_failure_is_recorded_without_paths_and_retried_after_a_new_warm_up(self):
        self.finish(Storms, skipped=[RUN])
        self.measure.side_effect = [SystemExit("see /home/someone/servers/log"), {"time_s": 1}]

        results = self.resume()

        self.assertEqual([attempt.get("error") for attempt in results.attempts[RUN]], ["see log", None])
        self.assertEqual(self.warm_up.call_count, 2)

    def test_nothing_starts_when_the_time_is_up(self):
        with self.assertRaises(runner.OutOfTime):
            self.resume(limit_s=0)

        self.warm_up.assert_not_called()


class Rendering(WithResults):
    def test_only_the_table_is_replaced(self):
        self.finish(Storms)
        path = self.out / page.PAGE
        path.parent.mkdir()
        path.write_text(f"Before.\n\n| {Storms.TITLE} | old |\n|---|---|\n| a | b |\n\nAfter.\n")

        text = self.rendered()

        self.assertTrue(text.startswith(f"Before.\n\n| {Storms.TITLE} | roost, HTTP |"), text)
        self.assertIn("| 3 | 3 | 3 |\n\nAfter.\n", text)
        path.write_text(text)
        self.assertEqual(self.rendered(), text)

    def test_a_cell_needs_all_its_rounds(self):
        self.finish(Storms, skipped=[RUN])

        self.assertIn("at once (s) | no result | 1.0 (1.0 to 1.0) |", self.rendered())

    def test_a_section_of_an_earlier_binary_is_not_shown(self):
        self.finish(Storms)
        self.start(Throughput, **OTHER_BINARY).results.record_failure(RUN, "stopped")

        self.assertIn(f"| {Storms.TITLE} |\n|---|\n| {page.NOT_MEASURED} |\n", self.rendered())

    def test_a_lower_rate_is_a_loss_and_a_tie_is_not(self):
        self.finish(Throughput, lambda run: {"reads_per_s": {ROOST_HTTP.name: 5, REAL_ETCD.name: 7}.get(run.system, 9)})

        rows = self.rendered(page.COMPARED).strip().splitlines()[2:]

        self.assertEqual(rows, ["| Reads per second | HTTP: 5 | ZooKeeper 3.9.0: 9; etcd 3.7.2: 7 |"])

    def test_a_loss_in_the_larger_deployment_is_in_the_readme_and_the_comparison(self):
        self.finish(LargeDeployments, lambda run: {"time_s": 8 if run.system == READING_NAMES.name else 11})

        self.assertIn("| 11.0 (11.0 to 11.0) | 8.0 (8.0 to 8.0) |", self.rendered(page.README))
        self.assertIn("| Replacing 6,000 providers under 4,000 consumers (s) | HTTP: 11.0", self.rendered(page.COMPARED))

    def test_the_readme_shows_the_failures_of_every_system_and_unfinished_runs(self):
        def figures_of(run):
            phase = {"is_complete": True, "server_cpu_ms": 1, "server_memory_mib": 1, "left_to_expire": 0}
            phase |= {"timeouts": {"drain": 1}, "errors": {"registration/busy": 2}, "lost_sessions": 1}
            phase["current_ms"] = run.round * (500 if run.system == READING_NAMES.name else 1000)
            verification = phase | {"is_complete": (run.system, run.round) != (READING_DATA.name, 1)}
            return deployments.summarize([phase, phase, verification], providers=1)

        self.finish(Deployments, figures_of)

        for times in ("2.0 (1.0 to 3.0)", "1.0 (0.5 to 1.5)", "3.0 (2.0 to unfinished)"):
            self.assertIn(f"| {times} |", self.rendered(page.README))
        self.assertEqual(self.rendered(page.README).count("| 27 / 9 | 27 / 9 | 27 / 9 |"), 2)
        self.assertIn("| HTTP: 2.0; HTTP with TLS and logins: 2.0;", self.rendered(page.COMPARED))
        self.assertIn("and data: 2.0 | ZooKeeper 3.9.0, reading names: 1.0 |", self.rendered(page.COMPARED))


if __name__ == "__main__":
    unittest.main()
