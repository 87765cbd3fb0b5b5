#!/usr/bin/env python3
"""Tests how measure.py resumes, retries and publishes runs. No test starts a server."""

import contextlib
import io
import math
import pathlib
import tempfile
import unittest
from unittest import mock

from measurement import deployments, page, runner, storms, throughput
from measurement.deployments import READING_DATA, READING_NAMES, Deployments, DrainedDeployments, LargeDeployments
from measurement.memory import DrainedMemoryGrowth, MemoryGrowth
from measurement.results import OtherSetupError, Results, Run
from measurement.storms import CURATOR, ROOST_CURATOR, SECURED_CURATOR, Storms
from measurement.systems import REAL_ETCD, ROOST_HTTP, ROOST_SECURED, ROOST_ZOOKEEPER, Bench, System
from measurement.throughput import Throughput

SETUP = {
    "commit": "c" * 40,
    "profile": "dist",
    "roost": {"version": "0.9.0", "sha256": "9"},
    "zookeeper": "3.9.0",
    "java": "17",
    "etcd": "3.7.2",
    "machine": {"cores": 2, "cpu": "A CPU", "memory_gib": 8, "kernel": "Linux 6.1"},
}
OTHER_BINARY = {"roost": {"version": "0.10.0", "sha256": "another"}}
RUN = Run("storm", ROOST_HTTP.name)


class WithResults(unittest.TestCase):
    def setUp(self):
        self.out = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def start(self, section=Storms, **changes):
        """Opens the section's file, as a new invocation would."""
        results = Results(page.results_path(self.out, section))
        results.begin({**SETUP, "sizes": section.FULL, **changes})
        return section(results)

    def finish(self, kind, figures_of=lambda run: {}, skipped=(), **changes):
        """Records every run. Unless `figures_of` returns it, a count of failures is 0, and any other figure is 1."""
        section = self.start(kind, **changes)
        metrics = (*kind.METRICS, *deployments.CAPACITY_METRICS)
        defaults = {metric.figure: 0 if metric.is_total else 1 for metric in metrics} | {"jit_share": 0}
        for run in section.plan():
            if run not in skipped:
                section.results.record(run, defaults | figures_of(run))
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

        self.start().results.record(RUN, {"time_s": 1})

        self.assertEqual(Results(path).figures(RUN), {"time_s": 1})


class Running(WithResults):
    def setUp(self):
        super().setUp()
        self.enterContext(contextlib.redirect_stdout(io.StringIO()))
        self.enterContext(mock.patch.object(runner, "wait_until_idle"))
        self.enterContext(mock.patch.object(Bench, "cluster", return_value=mock.Mock(pids=[])))
        self.enterContext(mock.patch.object(Storms, "rest_s", return_value=0))
        self.warm_up = self.enterContext(mock.patch.object(Storms, "warm_up"))
        self.measure = self.enterContext(mock.patch.object(Storms, "measure", return_value={"time_s": 1}))

    def resume(self, limit_s=math.inf):
        section = self.start()
        runner.Runner(Bench(self.out, self.out), limit_s, 0).run_sections([section])
        return section.results

    def test_each_system_is_warmed_up_once_and_another_runs_first_in_each_round(self):
        self.resume()

        systems = [call.args[2] for call in self.measure.call_args_list]
        self.assertEqual(systems[::5], [ROOST_HTTP, ROOST_SECURED, ROOST_CURATOR, CURATOR, SECURED_CURATOR])
        self.assertEqual(systems.count(CURATOR), 5)
        self.assertEqual(self.warm_up.call_count, 5)

    def test_the_warm_up_continues_while_the_jvm_compiles(self):
        self.finish(Storms, skipped=[RUN])
        with mock.patch.object(runner.jit.CompilerMeter, "share", side_effect=[0.4, 0.1, 0.04, 0.03]):
            self.resume()

        self.assertEqual(self.warm_up.call_count, 3)

    def test_a_run_is_not_repeated_however_bad_its_result(self):
        self.finish(Storms, skipped=[RUN])
        self.measure.return_value = {"time_s": None}

        self.resume()
        results = self.resume()

        self.assertIsNone(results.figures(RUN)["time_s"])
        self.assertEqual(self.measure.call_count, 1)

    def test_an_aborted_run_is_retried_once_within_its_round(self):
        self.finish(Storms, skipped=[RUN, Run("storm", CURATOR.name, 2)])
        self.measure.side_effect = [OSError(), OSError(), {"time_s": 1}]

        self.resume()

        self.assertEqual([call.args[2] for call in self.measure.call_args_list], [ROOST_HTTP, ROOST_HTTP, CURATOR])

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


class Fairness(WithResults):
    def test_clusters_are_only_reused_if_all_columns_have_been_through_the_same_sections(self) -> None:
        bench = Bench(self.out, self.out)
        self.enterContext(mock.patch.object(bench, "new_cluster", lambda _: contextlib.nullcontext(object())))

        def begin(*systems: System) -> list[object]:
            bench.begin_section([system.name for system in systems])
            return [bench.cluster(system) for system in systems]

        first = begin(ROOST_HTTP, ROOST_ZOOKEEPER, REAL_ETCD)
        self.assertEqual(len(set(first)), 3)
        self.assertEqual(begin(ROOST_HTTP, ROOST_ZOOKEEPER), first[:2])
        self.assertFalse(set(begin(ROOST_HTTP, REAL_ETCD)) & set(first))

    def test_every_system_gets_the_same_loads_and_a_single_client_uses_a_follower(self) -> None:
        report = {"ops": 1, "ops_per_s": 1, "errors": {}, "latencies": [["mixed", {"p50_us": 1}]]}
        generator = self.enterContext(mock.patch.object(throughput, "run_generator", return_value=report))
        self.enterContext(mock.patch.object(throughput, "find_addresses", return_value=["a", "b", "leader"]))
        self.enterContext(mock.patch.object(throughput, "find_leader", return_value=3))
        bench = mock.Mock(**{"cluster.return_value.pids": []})

        for system in throughput.SYSTEMS:
            generator.reset_mock()
            throughput.measure_requests(bench, system, load_s=3, pipelined_s=2)

            pipelined = "http2" if system == ROOST_HTTP else system.protocol
            expected = [
                (system.protocol, ["a"], "mixed", 0, 1, 1, 1),
                (system.protocol, ["a", "b", "leader"], "mixed", 0, 256, 3, 1),
                (pipelined, ["a", "b", "leader"], "mixed", 0, 256, 2, 8),
            ]
            self.assertEqual([call.args[1:] for call in generator.call_args_list[3:]], expected)

    def test_a_storm_waits_if_it_would_meet_the_expiry_of_an_earlier_one(self) -> None:
        section = self.start()
        clock = self.enterContext(mock.patch.object(storms.time, "monotonic", return_value=101))
        section.record_storm(CURATOR, began=100)

        self.assertEqual(section.rest_s(ROOST_HTTP), 0)
        self.assertEqual(section.rest_s(CURATOR), 17)
        clock.return_value = 110
        self.assertEqual(section.rest_s(ROOST_HTTP), 8)
        clock.return_value = 120
        self.assertEqual(section.rest_s(CURATOR), 0)


class Rendering(WithResults):
    def test_only_the_table_and_its_caption_are_replaced(self):
        self.finish(Storms)
        path = self.out / page.PAGE
        path.parent.mkdir()
        path.write_text(f"Before.\n\n| {Storms.TITLE} | old |\n|---|---|\n| a | b |\n\n*Measured with x*\n\nAfter.\n")

        text = self.rendered()

        self.assertTrue(text.startswith(f"Before.\n\n| {Storms.TITLE} | roost, HTTP |"), text)
        self.assertIn("| 0 |\n\n*Measured with roost 0.9.0, in 5 rounds on 2 cores (A CPU).*\n\nAfter.\n", text)
        path.write_text(text)
        self.assertEqual(self.rendered(), text)

    def test_growth_is_shown_with_and_without_drains(self):
        self.finish(MemoryGrowth, lambda run: {"mib": [250] * 90})
        self.finish(DrainedMemoryGrowth, lambda run: {"mib": [350] * 120})

        self.assertIn("| 76 to 90 | 450,000 | 250 (250 to 250) |", self.rendered())
        self.assertIn("| 101 to 120 | 216,000 | 350 (350 to 350) |", self.rendered())

    def test_a_cell_needs_all_its_rounds(self):
        self.finish(Storms, skipped=[RUN])

        self.assertIn("at once (s) | no result | 1.0 (1.0 to 1.0) |", self.rendered())

    def test_a_ratio_compares_the_runs_of_one_round_even_if_they_were_recorded_out_of_order(self):
        times = {ROOST_HTTP.name: [1, 2, 3, 8, 10], CURATOR.name: [2, 4, 1, 16, 2]}
        section = self.finish(Storms, lambda run: {"time_s": times.get(run.system, [1] * 5)[run.round - 1]}, [RUN])
        section.results.record(RUN, {"time_s": 1, "cpu_ms": 1, "failed": 0})

        self.assertIn("Ratio to ZooKeeper 3.9.0 | 0.50 (0.50 to 5.00) |", self.rendered())

    def test_each_section_is_marked_with_its_own_version_rounds_and_load(self):
        self.finish(Throughput, sizes={"rounds": 3, "load_s": 1, "pipelined_s": 7})
        self.finish(Deployments, **OTHER_BINARY)

        for name in (page.PAGE, page.README):
            self.assertIn("roost 0.10.0, in 5 rounds", self.rendered(name))
            self.assertRegex(self.rendered(name), r"roost 0\.9\.0, in 3 rounds.* from 1 s.* from 7 s.* HTTP/2\.")
        self.assertIn(f"| {Storms.TITLE} |\n|---|\n| {page.NOT_MEASURED} |\n", self.rendered())

    def test_the_readme_has_five_rows_with_the_same_client_on_both_servers(self):
        rates = {ROOST_ZOOKEEPER.name: 2, ROOST_HTTP.name: 3}
        self.finish(Throughput, lambda run: {"writes_per_s": rates.get(run.system, 1)})
        for kind in (Deployments, DrainedDeployments, LargeDeployments, Storms):
            self.finish(kind)

        _header, *rows = [line for line in self.rendered(page.README).splitlines() if line.startswith("| ")]

        self.assertEqual(len(rows), 5)
        self.assertIn("| Writes per second | 1 | 2 | 3 |", rows)

    def test_a_lower_rate_is_a_loss_and_a_tie_is_not(self):
        self.finish(Throughput, lambda run: {"reads_per_s": {ROOST_HTTP.name: 5, REAL_ETCD.name: 7}.get(run.system, 9)})

        rows = self.rendered(page.COMPARED).strip().splitlines()[2:]

        self.assertEqual(rows, ["| Reads per second | HTTP: 5 | ZooKeeper 3.9.0: 9; etcd 3.7.2: 7 | 0.9.0 |"])

    def test_a_loss_in_the_larger_deployment_is_in_the_comparison(self):
        self.finish(LargeDeployments, lambda run: {"time_s": 8 if run.system == READING_NAMES.name else 11})

        self.assertIn("| Replacing 6,000 providers under 4,000 consumers (s) | HTTP: 11.0", self.rendered(page.COMPARED))

    def test_a_secured_roost_is_only_compared_with_the_secured_peer(self) -> None:
        times = {ROOST_HTTP.name: 4, ROOST_SECURED.name: 6, CURATOR.name: 2, SECURED_CURATOR.name: 3}
        self.finish(Storms, lambda run: {"time_s": times.get(run.system, 1)})

        self.assertIn("Ratio to ZooKeeper 3.9.0 | 2.00 (2.00 to 2.00) | | 0.50", self.rendered())
        self.assertIn("Ratio to ZooKeeper 3.9.0 with TLS and logins | | 2.00 (2.00 to 2.00) | | | |", self.rendered())
        losses = self.rendered(page.COMPARED)
        self.assertIn("| HTTP: 4.0 | ZooKeeper 3.9.0: 2.0 |", losses)
        self.assertIn("| HTTP with TLS and logins: 6.0 | ZooKeeper 3.9.0 with TLS and logins: 3.0 |", losses)

    def test_a_comparison_of_a_secured_roost_with_an_open_peer_says_so(self) -> None:
        self.finish(LargeDeployments, lambda run: {"time_s": 3 if run.system == ROOST_SECURED.name else 1})

        self.assertIn("| 1.00 (1.00 to 1.00) | 3.00 (3.00 to 3.00), against a peer without TLS |", self.rendered())
        self.assertIn("logins: 3.0 | ZooKeeper 3.9.0, reading names, without TLS: 1.0 |", self.rendered(page.COMPARED))

    def test_the_readme_shows_the_failures_of_every_system_and_unfinished_runs(self):
        def figures_of(run):
            phase = {"is_complete": True, "server_cpu_ms": 1, "server_memory_mib": 1, "left_to_expire": 0}
            phase |= {"timeouts": {"drain": 1}, "errors": {"registration/busy": 2}, "lost_sessions": 1}
            phase["current_ms"] = run.round * (500 if run.system == READING_NAMES.name else 1000)
            verification = phase | {"is_complete": (run.system, run.round) != (READING_DATA.name, 1)}
            return deployments.summarize([phase, phase, verification], providers=1)

        self.finish(Deployments, figures_of)

        failures = "failed requests: 45, lost sessions: 15"
        self.assertIn(f"| 1.5 ({failures}) | 3.0 ({failures}) |", self.rendered(page.README))
        self.assertIn(f"| 4.0 ({failures}, unfinished runs: 1) |", self.rendered(page.README))
        self.assertIn("Ratio to ZooKeeper 3.9.0, reading names and data | no result |", self.rendered())
        self.assertIn("| HTTP: 3.0; ZooKeeper clients reading names: 3.0;", self.rendered(page.COMPARED))
        self.assertIn("and data: 3.0 | ZooKeeper 3.9.0, reading names: 1.5 |", self.rendered(page.COMPARED))


if __name__ == "__main__":
    unittest.main()
