"""Reads the chaos suite's results, and selects the rows that may be published.

A row is one target in one scenario. jepsen-like/src/report/results.rs defines the format.
"""

import dataclasses
import json
import pathlib
from collections.abc import Iterable
from typing import Any, Self

RUNS_MIN = 3

Run = dict[str, Any]


@dataclasses.dataclass
class Batch:
    """The results of one command of the suite."""

    header: dict[str, Any]
    runs: list[Run]

    @classmethod
    def read(cls, path: pathlib.Path) -> Self:
        header, *runs = map(json.loads, path.read_text().splitlines())
        return cls(header, runs)

    def write(self, path: pathlib.Path) -> None:
        lines = [json.dumps(line, separators=(",", ":"), ensure_ascii=False) for line in (self.header, *self.runs)]
        path.write_text("\n".join(lines) + "\n")

    def targets(self) -> list[str]:
        return [system["name"] for system in self.header["systems"]]

    def row(self, scenario: str, target: str) -> list[Run]:
        """Returns all attempts at the runs of a row."""
        return [run for run in self.runs if (run["scenario"], run["target"]) == (scenario, target)]


def is_good(run: Run) -> bool:
    return not (run["is_inconclusive"] or run.get("is_late") or run.get("is_repeated"))


def select(batch: Batch, scenarios: Iterable[str]) -> tuple[Batch, list[str]]:
    """Returns the rows that have enough good runs, and a sentence for everything that is left out."""
    kept: list[Run] = []
    omissions = []

    for scenario in scenarios:
        for target in batch.targets():
            runs = batch.row(scenario, target)
            good = sum(map(is_good, runs))
            if good < RUNS_MIN:
                omissions.append(f"{target} is left out of {scenario}, where only {good} of its runs counted.")

            for run in runs:
                # The suite lists repeated and inconclusive runs without counting them, but it counts late ones.
                would_distort = run.get("is_late") and not run.get("is_repeated")
                if good >= RUNS_MIN and not would_distort:
                    kept.append(run)
                    continue

                # Leaving a run out must not hide that it broke a guarantee.
                unpromised = batch.header["unpromised"].get(target, [])
                for verdict in (name for name in run["violated"] if name not in unpromised):
                    label = f"{target} in {scenario} (seed {run['seed']})"
                    omissions.append(f"An omitted run of {label} violated “{verdict}”.")

    return Batch(dict(batch.header), kept), omissions
