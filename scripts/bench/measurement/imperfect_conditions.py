"""The current version beside the last release in imperfect conditions, measured by conditions.py."""

import math
import os
from typing import ClassVar

from conditions import compare_all
from imperfect.catalog import BY_NAME, Condition, Load
from imperfect.report import CPU_WAIT_SHARE_MAX, judge
from imperfect.rows import Row
from imperfect.sandbox import Launcher, Result

from .programs import CURRENT, PREVIOUS
from .results import Figures, Run, Status
from .running import Bench, on_interrupt, record
from .section import Section, Sizes
from .tables import Table, system_name

# A run covers both binaries, because they run side by side.
BOTH = f"{CURRENT} and {PREVIOUS}"
JOBS_PER_CORE = 2
# The figures that the table always shows. It also shows every figure that fails the comparison.
SHOWN = {
    ("storage-outage", "HTTP reads that failed"),
    ("join-flapping-link", "The new node has the state"),
    ("syncs-400ms", "HTTP writes that failed"),
    ("idle-disks-stall", "Other ZooKeeper clients disconnected"),
    ("mtu-everywhere", "HTTP writes that failed"),
    ("links-pause", "Other ZooKeeper clients disconnected"),
    ("links-pause", "ZooKeeper lock holders disconnected"),
    ("distant-nodes", "ZooKeeper reads, 90th percentile"),
    ("tls-relay", "Both ends of the link accept writes"),
    ("secured-restart", "Sessions lost"),
    ("deployment", "Drains that were not confirmed"),
}


def describe_row(row: Row) -> Figures:
    # JSON has no infinity, which stands for "never".
    return {"value": round(row.value, 4) if math.isfinite(row.value) else None, "text": row.text}


def evaluate(condition: Condition, old: Result, new: Result) -> tuple[Status, Figures]:
    if old.error or new.error:
        return Status.FAILED, {"error": f"{CURRENT}: {new.error}" if new.error else f"{PREVIOUS}: {old.error}"}

    rows = [
        {
            "label": new_row.label,
            CURRENT: describe_row(new_row),
            PREVIOUS: describe_row(old_row),
            "mark": judge(old_row, new_row),
        }
        for old_row, new_row in zip(old.rows, new.rows, strict=True)
    ]

    # The other conditions saturate the machine on purpose.
    cpu_wait_share = max(old.cpu_wait_share, new.cpu_wait_share)
    is_overloaded = condition.load is Load.LIGHT and cpu_wait_share > CPU_WAIT_SHARE_MAX

    figures = {
        "cpu_wait_share": round(cpu_wait_share, 3),
        "marks": sum(bool(row["mark"]) for row in rows),
        "rows": rows,
    }
    return Status.OVERLOADED if is_overloaded else Status.OK, {"description": condition.description, **figures}


class Conditions(Section):
    NAME = "conditions"
    TITLE = "Imperfect condition"
    FULL: ClassVar[Sizes] = {"conditions": list(BY_NAME)}
    QUICK: ClassVar[Sizes] = {"conditions": ["links-pause"]}

    def plan(self) -> list[Run]:
        return [Run(name, BOTH) for name in self.sizes["conditions"]]

    def measure(self, bench: Bench, runs: list[Run]) -> None:
        is_repeat = all(run in self.results.attempts for run in runs)
        jobs = len(os.sched_getaffinity(0)) * (1 if is_repeat else JOBS_PER_CORE)
        launcher = Launcher(bench.binaries[PREVIOUS], bench.binaries[CURRENT], logs=None)

        # The trials have to end in order, so that their control groups are removed.
        with on_interrupt(launcher.cancelled):
            for condition, old, new in compare_all(launcher, [BY_NAME[run.test] for run in runs], jobs):
                record(self.results, Run(condition.name, BOTH), *evaluate(condition, old, new))

    def measured(self) -> dict[str, Figures]:
        return {run.test: figures for run in self.plan() if (figures := self.results.figures(run))}

    def table(self) -> Table:
        setup = self.results.setup
        table = [["", "Result", system_name(setup, CURRENT), system_name(setup, PREVIOUS)]]

        for name, figures in self.measured().items():
            for row in figures["rows"]:
                if row["mark"] or (name, row["label"]) in SHOWN:
                    mark = f" (**{row['mark'].lower()}**)" if row["mark"] else ""
                    table.append(
                        [figures["description"], row["label"], row[CURRENT]["text"] + mark, row[PREVIOUS]["text"]]
                    )

        passed = sum(not figures["marks"] for figures in self.measured().values())
        return [*table, ["All conditions", "Conditions that pass", f"{passed} of {len(self.plan())}", ""]]

    def problems(self) -> list[str]:
        marked = [
            f"{name}: {row['label']}: {row['mark']}"
            for name, figures in self.measured().items()
            for row in figures["rows"]
            if row["mark"]
        ]
        return super().problems() + marked
