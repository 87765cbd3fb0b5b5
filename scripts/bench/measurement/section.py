"""The interface between measure.py and its sections."""

import abc
import math
from typing import Any, ClassVar

from .results import Figures, Results, Run
from .running import take_turns
from .systems import ROOST, Bench, System
from .tables import NO_RESULT, Metric, Table, ratio_cell

Sizes = dict[str, Any]

# How often the systems take turns.
ROUNDS = 5
# Marks a comparison of a secured roost with a system that is not secured.
OPEN_PEER = "without TLS"


class Section(abc.ABC):
    """A benchmark with its raw results. Its tables depend on nothing but these results."""

    NAME: str
    # The first cell of the section's table, by which the table is found in the page.
    TITLE: str
    # The systems that take part in each test.
    TESTS: ClassVar[dict[str, tuple[System, ...]]]
    METRICS: tuple[Metric, ...] = ()
    FULL: ClassVar[Sizes]
    QUICK: ClassVar[Sizes]

    # Whether the runs use the warm clusters of the bench, or start their own.
    USES_WARM_CLUSTERS = True
    RUN_TIMEOUT_S = 400

    def __init__(self, results: Results) -> None:
        self.results = results

    @property
    def sizes(self) -> Sizes:
        return dict(self.results.setup["sizes"])

    @property
    def systems(self) -> dict[str, System]:
        return {system.name: system for systems in self.TESTS.values() for system in systems}

    @abc.abstractmethod
    def measure(self, bench: Bench, test: str, system: System) -> Figures:
        """Makes one run. A figure is None if the system did not finish the work in time."""

    def warm_up(self, bench: Bench, system: System) -> None:
        """Puts the load on a system once, without measuring it."""
        self.measure(bench, next(iter(self.TESTS)), system)

    def rest_s(self, system: System) -> float:
        """Returns how long the next run of `system` must wait for the work that earlier runs have left."""
        return 0

    def plan(self) -> list[Run]:
        """Returns all runs of the section, in order."""
        return [
            Run(test, name, number)
            for test, systems in self.TESTS.items()
            for number in range(1, self.sizes["rounds"] + 1)
            for name in take_turns([system.name for system in systems], number)
        ]

    def describe_setup(self) -> str:
        """Returns what the stored results were measured with."""
        setup = self.results.setup
        machine = setup["machine"]
        rounds = "one run" if self.sizes["rounds"] == 1 else f"{self.sizes['rounds']} rounds"
        return f"roost {setup['roost']['version']}, in {rounds} on {machine['cores']} cores ({machine['cpu']})"

    def describe_load(self) -> str:
        """Returns a sentence about the load of the stored results, unless the rows' labels say it all."""
        return ""

    def heading(self, system: System) -> str:
        return system.heading.format(**self.results.setup)

    def values(self, metric: Metric, system: System) -> list[float]:
        """Returns the value of each round, or nothing unless all rounds have been measured."""
        rounds = self.results.rounds(metric.test, system.name)
        if not rounds or len(rounds) < self.sizes["rounds"]:
            return []
        return [math.inf if figures[metric.figure] is None else figures[metric.figure] for figures in rounds]

    def cell(self, metric: Metric, system: System) -> str:
        if system not in self.TESTS[metric.test]:
            return ""
        values = self.values(metric, system)
        return metric.cell(values) if values else NO_RESULT

    def table(self) -> Table:
        """Returns the table, in which the page replaces the first cell with `TITLE`."""
        systems = self.systems.values()
        table = [["", *map(self.heading, systems)]]
        for metric in self.METRICS:
            table.append([metric.label.format(**self.sizes), *(self.cell(metric, system) for system in systems)])
            if metric.has_ratios:
                table += [self.ratio_row(metric, other) for other in self.TESTS[metric.test] if other.server != ROOST]
        return table

    def peers(self, metric: Metric, system: System) -> list[System]:
        """Returns the other systems with which a column of roost is compared.

        A secured roost only meets an open peer that the table has no secured column for.
        """
        others = [other for other in self.TESTS[metric.test] if other.server != ROOST]
        if not system.is_secure:
            return [other for other in others if not other.is_secure]

        secured = {(other.server, other.protocol) for other in others if other.is_secure}
        return [other for other in others if other.is_secure or (other.server, other.protocol) not in secured]

    def ratio_row(self, metric: Metric, other: System) -> list[str]:
        """Compares `other` with roost under the same clients, and with roost's own API."""
        row = [f"↳ Ratio to {self.heading(other)}"]
        for system in self.systems.values():
            is_comparable = system.server == ROOST and system.protocol in ("http", other.protocol)
            if is_comparable and system in self.TESTS[metric.test] and other in self.peers(metric, system):
                cell = ratio_cell(self.values(metric, system), self.values(metric, other))
                row.append(cell if system.is_secure == other.is_secure else f"{cell}, against a peer {OPEN_PEER}")
            else:
                row.append("")
        return row

    def losses(self, metric: Metric) -> Table:
        """Returns the columns of roost that another system beats, grouped by the systems that do."""
        values = {system: found for system in self.systems.values() if (found := self.values(metric, system))}
        costs = {system: metric.cost(found) for system, found in values.items()}

        def describe(system: System, rival: System | None = None) -> str:
            heading = self.heading(system).removeprefix("roost, ")
            if rival and rival.is_secure and not system.is_secure:
                heading += f", {OPEN_PEER}"
            return f"{heading}: {metric.format(metric.summarize(values[system]))}"

        beaten: dict[str, list[str]] = {}
        for system, cost in costs.items():
            winners = [describe(other, system) for other in self.peers(metric, system) if costs.get(other, cost) < cost]
            if system.server == ROOST and winners:
                beaten.setdefault("; ".join(winners), []).append(describe(system))
        return [[metric.label.format(**self.sizes), "; ".join(own), others] for others, own in beaten.items()]
