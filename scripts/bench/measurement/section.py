"""The interface between measure.py and its sections."""

import abc
from typing import Any, ClassVar

from .programs import measured_versions
from .results import Results, Run
from .running import Bench
from .tables import Comparison, Table

Sizes = dict[str, Any]


class Section(abc.ABC):
    """A benchmark with its raw results. Only `measure` depends on anything but these results."""

    NAME: str
    # The first cell of the section's table, by which the table is found in the page.
    TITLE: str | None = None
    FULL: ClassVar[Sizes]
    QUICK: ClassVar[Sizes]

    def __init__(self, results: Results) -> None:
        self.results = results

    @property
    def sizes(self) -> Sizes:
        return dict(self.results.setup["sizes"])

    @property
    def versions(self) -> list[str]:
        return measured_versions(self.results.setup)

    @abc.abstractmethod
    def plan(self) -> list[Run]:
        """Returns all runs of the section, in order."""

    @abc.abstractmethod
    def measure(self, bench: Bench, runs: list[Run]) -> None:
        """Makes one attempt at each of `runs`, and records it."""

    def table(self) -> Table:
        """Returns the table, in which the page replaces the first cell with `TITLE`."""
        return []

    def comparisons(self) -> list[Comparison]:
        """Returns the figures in which roost must not be slower than its releases."""
        return []

    def due_runs(self) -> list[Run]:
        return [run for run in self.plan() if self.results.is_due(run)]

    def is_complete(self) -> bool:
        """Returns whether every run has been attempted."""
        return bool(self.results.setup) and all(run in self.results.attempts for run in self.plan())

    def problems(self) -> list[str]:
        """Returns the reasons why the results should not be published as they are."""
        missing = [f"no result for {run}" for run in self.plan() if not self.results.figures(run)]
        slower = [f"slower than a release: {figure.label}" for figure in self.comparisons() if figure.is_slower()]
        return missing + slower
