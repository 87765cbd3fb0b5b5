"""Compares the behavior of the `roost` on the path with `table.txt`. `UPDATE_GOLDENFILES=1` rewrites that file."""

import difflib
import os
import pathlib
import unittest

from suite import main

from .play import Cell, Steps, Table, play_all
from .rules import violations
from .ways import WAYS

RECORDED = pathlib.Path(__file__).with_name("table.txt")
STEPS_WIDTH = 50
CELL_WIDTH = 8


def render(table: Table) -> list[str]:
    """Returns the lines of the table, with the names of the columns above each group of rows."""

    def line(title: str, cells: list[str]) -> str:
        return (title.ljust(STEPS_WIDTH) + " ".join(cell.ljust(CELL_WIDTH) for cell in cells)).rstrip(" .")

    def describe(steps: Steps, way: str, cell: Cell | None) -> str:
        if not cell:
            return "."
        is_usual = steps != ("up",) and cell.callers == table["up",][way].callers
        return (str(cell.status) if cell.status >= 300 else "") + ("+" if is_usual else cell.callers or "-")

    lines, group = [], None
    for steps in sorted(table, key=lambda steps: (steps[0] != "up", steps)):
        if steps[:2] != group:
            group = steps[:2]
            lines += ["", line("", list(WAYS))]
        lines.append(line(" ".join(steps), [describe(steps, way, table[steps].get(way)) for way in WAYS]))
    return lines


class TrafficTest(unittest.TestCase):
    table: Table

    @classmethod
    def setUpClass(cls) -> None:
        cls.table = play_all()

    def test_the_same_instances_get_traffic_as_in_the_recorded_table(self) -> None:
        recorded = RECORDED.read_text().splitlines()
        actual = [line for line in recorded if line.startswith("#")] + render(self.table)
        if os.environ.get("UPDATE_GOLDENFILES"):
            RECORDED.write_text("\n".join(actual) + "\n")
            return

        differences = difflib.unified_diff(recorded, actual, "recorded", "actual", n=0, lineterm="")
        columns = actual[actual.index("") + 1]
        self.assertTrue(actual == recorded, "\n".join(["the table has changed:", f" {columns}", *differences]))

    def test_no_instance_gets_traffic_against_the_will_of_its_operator_or_provider(self) -> None:
        found = list(violations(self.table))
        self.assertFalse(found, "\n" + "\n".join(found))


if __name__ == "__main__":
    main()
