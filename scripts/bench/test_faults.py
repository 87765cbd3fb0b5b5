#!/usr/bin/env python3
"""Tests what faults.py publishes, and when it refuses to resume. No test starts a server."""

import pathlib
import tempfile
import unittest

from fault_comparison import eureka_table
from fault_comparison.programs import Programs, SetupError
from fault_comparison.results import Batch, select

METRICS = [metric for _, metric, _ in eureka_table.COLUMNS]


def run(seed, value=1.0, **changes):
    plain = {"scenario": "zone-cut", "target": "eureka", "is_inconclusive": False, "violated": []}
    return {**plain, "seed": seed, "values": [value] * len(METRICS), **changes}


def batch(*runs):
    header = {"systems": [{"name": "eureka"}], "unpromised": {"eureka": ["unpromised"]}, "metrics": METRICS}
    return Batch(header, list(runs))


class Rows(unittest.TestCase):
    def test_a_row_needs_three_good_runs(self):
        complete = batch(run(1), run(2), run(3), run(3, is_late=True, is_repeated=True))
        self.assertEqual(select(complete, ["zone-cut"]), (complete, []))

        for flaw in ("is_late", "is_inconclusive", "is_repeated"):
            published, omissions = select(batch(run(1), run(2), run(3, **{flaw: True})), ["zone-cut"])
            self.assertEqual(published.runs, [], flaw)
            self.assertEqual(omissions, ["eureka is left out of zone-cut, where only 2 of its runs counted."])

    def test_a_row_without_any_run_is_reported(self):
        _, omissions = select(batch(), ["zone-cut"])
        self.assertEqual(omissions, ["eureka is left out of zone-cut, where only 0 of its runs counted."])

    def test_a_late_run_is_left_out_but_its_violation_is_not(self):
        late = run(4, is_late=True, violated=["promised", "unpromised"])
        published, omissions = select(batch(run(1), run(2), run(3), late), ["zone-cut"])

        self.assertEqual([it["seed"] for it in published.runs], [1, 2, 3])
        self.assertEqual(omissions, ["An omitted run of eureka in zone-cut (seed 4) violated “promised”."])

    def test_the_table_has_the_medians_of_the_good_runs(self):
        runs = [run(1, 1.0), run(2, 1200.0), run(3, 9000.0), run(3, 0.0, is_repeated=True)]
        runs[0]["values"][1] = None

        rows = eureka_table.render("Tuned", batch(*runs)).splitlines()[2:]
        self.assertEqual(rows, ["| A zone is cut off | Eureka | 1,200 | — | 1,200 |" + " 1,200.0 |" * 4])


class Resuming(unittest.TestCase):
    def test_a_rebuilt_binary_is_refused_but_its_earlier_copy_is_not(self):
        for rebuilt in ("roost", "roost-jepsen"):
            directory = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
            out, roost, suite = (directory / name for name in ("out", "roost", "roost-jepsen"))
            roost.write_text("first")
            suite.write_text("first")
            programs = Programs(out, roost, suite)

            (directory / rebuilt).write_text("second")
            with self.assertRaisesRegex(SetupError, f"used another {rebuilt}:"):
                Programs(out, roost, suite)

            resumed = Programs(out, programs.roost, programs.suite)
            self.assertEqual([resumed.roost.read_text(), resumed.suite.read_text()], ["first", "first"])


if __name__ == "__main__":
    unittest.main()
