"""Formats figures for Markdown tables, and compares roost with its releases."""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from .programs import CURRENT, VERSIONS, measured_versions
from .results import Results

# The rows of a table, starting with its header.
Table = list[list[str]]

NO_RESULT = "no result"
# Timers make the rounds of a failover almost identical, so that a millisecond would count as a loss.
NEGLIGIBLE_SHARE = 0.01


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


def middle_half(values: Sequence[float]) -> tuple[float, float]:
    """Returns the first and the third quartile. Unlike the range, they do not drift apart with more rounds."""
    if len(values) == 1:
        return values[0], values[0]

    first, _, third = statistics.quantiles(values, method="inclusive")
    return first, third


@dataclass(frozen=True)
class Comparison:
    """One figure of the current version and of the releases."""

    label: str
    # The value of each round, for each measured version.
    rounds: dict[str, list[float]]
    decimals: int = 0
    is_higher_better: bool = False

    def has_results(self) -> bool:
        return all(self.rounds.values())

    def costs(self, version: str) -> list[float]:
        """Returns the rounds of `version` in a form in which lower is better."""
        return [-value if self.is_higher_better else value for value in self.rounds[version]]

    def better_release(self) -> str:
        releases = [version for version in self.rounds if version != CURRENT]
        return min(releases, key=lambda release: statistics.median(self.costs(release)))

    def is_slower(self) -> bool:
        """Returns whether the middle half of the rounds is worse than that of the better release."""
        if not self.has_results():
            return False

        current_low, _ = middle_half(self.costs(CURRENT))
        _, release_high = middle_half(self.costs(self.better_release()))
        return current_low - release_high > abs(release_high) * NEGLIGIBLE_SHARE

    def cell(self, version: str) -> str:
        """Returns the median of the rounds of `version`, and their middle half."""
        values = self.rounds[version]
        if not values:
            return NO_RESULT

        low, high = middle_half(values)
        return f"{format_median(values, self.decimals)} ({low:,.{self.decimals}f} to {high:,.{self.decimals}f})"

    def row(self) -> list[str]:
        cells = [self.cell(version) for version in self.rounds]
        if not self.has_results():
            return [self.label, *cells, "", NO_RESULT]

        ratio = statistics.median(self.rounds[CURRENT]) / statistics.median(self.rounds[self.better_release()])
        return [self.label, *cells, f"{ratio:.2f}", "**yes**" if self.is_slower() else "no"]


def values_by_version(results: Results, test: str, figure: str) -> dict[str, list[float]]:
    versions = measured_versions(results.setup)
    return {version: [figures[figure] for figures in results.rounds(test, version)] for version in versions}
