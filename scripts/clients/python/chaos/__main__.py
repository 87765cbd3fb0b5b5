"""Makes one run, and compares what the applications were told with what the cluster has applied."""

import collections
import contextlib
import itertools
import os
import unittest
from collections.abc import Iterable

from balancer_network import NODES
from suite import main

from .primaries import TTL_S, token_of
from .run import LONG, SHORT, Run
from .writers import OUTCOMES, PROGRAMS, Call

LATE_S_MAX = 10
VACANCY_S_MAX = TTL_S + 2
VIOLATIONS_SHOWN_MAX = 20


class ChaosTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        assert PROGRAMS["rust"][0].exists(), "the Rust clients are missing: run cargo build --workspace --examples"
        durations = LONG if os.environ.get("ROOST_CHAOS") == "chaos:long" else SHORT
        cls.chaos = Run(durations, cls.enterClassContext(contextlib.ExitStack()))
        try:
            cls.chaos.inject_faults()
        except AssertionError:
            for process in cls.chaos.cluster.processes.values():
                print(process.describe())
            raise

        # The writers are still running, so the history has to be newer than the calls.
        cls.calls_by_writer = [list(writer.calls) for writer in cls.chaos.writers]
        cls.calls = list(itertools.chain(*cls.calls_by_writer))
        cls.chaos.history.update()
        cls.changes = collections.defaultdict(list)
        for change in cls.chaos.history.changes:
            cls.changes[change.write].append(change)

        print("calls:", dict(collections.Counter(call.outcome for call in cls.calls)))
        for fault, vacancy_s in cls.chaos.primaries.vacancies:
            print(f"no primary for {vacancy_s:.1f} s: {fault}")

    def describe(self, call: Call) -> str:
        at = self.chaos.format_time
        applied = " and ".join(f"at {at(change.logged_at)}" for change in self.changes[call.write]) or "never"
        outcome = f"{call.outcome} at {at(call.ended_at)}"
        return f"{' '.join(call.write).strip()}: called at {at(call.started_at)}, {outcome}, applied {applied}"

    def assert_none(self, violations: Iterable[Call | str]) -> None:
        lines = [self.describe(violation) if isinstance(violation, Call) else violation for violation in violations]
        if lines:
            self.fail("\n".join([f"{len(lines)} violations:", *lines[:VIOLATIONS_SHOWN_MAX]]))

    def test_no_write_is_applied_twice(self) -> None:
        self.assert_none(call for call in self.calls if len(self.changes[call.write]) > 1)

    def test_every_acknowledged_write_is_applied(self) -> None:
        self.assert_none(call for call in self.calls if call.outcome == "acknowledged" and not self.changes[call.write])

    def test_values_do_not_go_back_and_consumed_jobs_do_not_return(self) -> None:
        overtaken = []
        for calls in self.calls_by_writer:
            applied = [call for call in calls if call.outcome == "acknowledged" and self.changes[call.write]]
            for earlier, later in itertools.pairwise(applied):
                if self.changes[earlier.write][-1].zxid > self.changes[later.write][0].zxid:
                    overtaken.append(earlier)
        self.assert_none(overtaken)

    def test_every_node_has_kept_what_was_applied(self) -> None:
        self.assert_none(f"node {node}: {znode}" for node in NODES for znode in self.chaos.history.differences(node))

    def test_a_failed_or_cancelled_write_does_not_land_late(self) -> None:
        failed = [call for call in self.calls if call.outcome != "acknowledged" and not self.chaos.was_held(call)]
        self.assertTrue(failed, "the faults had no effect")
        self.assert_none(
            call
            for call in failed
            if any(change.logged_at > call.ended_at + LATE_S_MAX for change in self.changes[call.write])
        )

    def test_a_write_that_is_reported_as_unsent_is_not_applied(self) -> None:
        self.assert_none(call for call in self.calls if call.outcome == "unsent" and self.changes[call.write])

    def test_no_call_gets_an_unexpected_error(self) -> None:
        self.assert_none(call for call in self.calls if call.outcome not in OUTCOMES)

    def test_the_example_keeps_running_in_every_language(self) -> None:
        self.assert_none(candidate.process.describe() for candidate in self.chaos.primaries.crashed())

    def test_no_former_primary_writes_after_its_successor(self) -> None:
        self.assert_none(
            f"token {token_of(later)} follows {token_of(earlier)} at {self.chaos.format_time(later.logged_at)}"
            for earlier, later in itertools.pairwise(self.chaos.primaries.assignments())
            if token_of(later) < token_of(earlier)
        )

    def test_a_healthy_cluster_has_a_primary_within_the_ttl_and_two_seconds(self) -> None:
        self.assert_none(fault for fault, vacancy_s in self.chaos.primaries.vacancies if vacancy_s > VACANCY_S_MAX)


main()
