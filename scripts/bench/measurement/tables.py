"""Formats figures for Markdown tables, and compares roost with its releases."""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from .programs import CURRENT, RELEASES, VERSIONS
from .results import Results

# The rows of a table, starting with its header.
Table = list[list[str]]

NO_RESULT = "no result"


def system_name(setup: dict[str, Any], system: str) -> str:
    """Returns the name and the version of one of `VERSIONS`, `zookeeper` or `etcd`."""
    if system in VERSIONS:
        return f"roost {setup[system]['version']}"
    return f"{'ZooKeeper' if system == 'zookeeper' else system} {setup[system]}"


def format_median(values: Sequence[float], decimals: int) -> str:
    return f"{statistics.median(values):,.{decimals}f}" if values else NO_RESULT


def format_spread(values: Sequence[float], decimals: int) -> str:
    """Returns the median of `values`, and their range."""
    if not values:
        return NO_RESULT
    return f"{format_median(values, decimals)} ({min(values):,.{decimals}f} to {max(values):,.{decimals}f})"


@dataclass(frozen=True)
class Comparison:
    """One figure of the current version and of the releases."""

    label: str
    # The value of each round, for each of `VERSIONS`.
    rounds: dict[str, list[float]]
    decimals: int = 0
    is_higher_better: bool = False

    def has_results(self) -> bool:
        return all(self.rounds[version] for version in VERSIONS)

    def costs(self, version: str) -> list[float]:
        """Returns the rounds of `version` in a form in which lower is better."""
        return [-value if self.is_higher_better else value for value in self.rounds[version]]

    def better_release(self) -> str:
        return min(RELEASES, key=lambda release: statistics.median(self.costs(release)))

    def is_slower(self) -> bool:
        """Returns whether every round is worse than every round of the better release."""
        return self.has_results() and min(self.costs(CURRENT)) > max(self.costs(self.better_release()))

    def row(self) -> list[str]:
        cells = [format_spread(self.rounds[version], self.decimals) for version in VERSIONS]
        if not self.has_results():
            return [self.label, *cells, "", NO_RESULT]

        ratio = statistics.median(self.rounds[CURRENT]) / statistics.median(self.rounds[self.better_release()])
        return [self.label, *cells, f"{ratio:.2f}", "**yes**" if self.is_slower() else "no"]


def values_by_version(results: Results, test: str, figure: str) -> dict[str, list[float]]:
    return {version: [figures[figure] for figures in results.rounds(test, version)] for version in VERSIONS}
