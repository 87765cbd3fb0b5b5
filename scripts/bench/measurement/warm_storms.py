"""The same storm against servers that have just started, and against servers that are warm.

A JVM compiles the code that it runs often, so ZooKeeper gets faster with use. Both states are real:
the servers are cold after a restart, and warm after an outage of the network.
"""

# mypy: allow-untyped-calls

from functools import partial
from typing import ClassVar

import storm

from .programs import CURRENT
from .results import Figures, Run
from .running import Bench, Clusters, run_in_sequence, take_turns
from .section import Section, Sizes
from .storms import HALVES, storm_options
from .tables import Table, format_spread, system_name

# The name of each system in storm.py.
SERVERS = {CURRENT: "roost", "zookeeper": "zookeeper"}
COLD = "cold"
WARM = "warm"


def format_time(rounds: list[Figures], half: str) -> str:
    text = format_spread([figures[f"{half}_s"] for figures in rounds], 1)
    incomplete = sum(figures[half] < figures["clients"] for figures in rounds)
    return f"{text}, {incomplete} incomplete" if incomplete else text


def format_cost(rounds: list[Figures], half: str) -> str:
    return format_spread([figures[f"{half}_cpu_s"] * 1e6 / max(figures[half], 1) for figures in rounds], 0)


class WarmStorms(Section):
    NAME = "warm"
    TITLE = "Cold and warm servers"
    FULL: ClassVar[Sizes] = {"clients": 5_000, "rounds": 3, "warm_ups": 4, "limit_s": 60}
    QUICK: ClassVar[Sizes] = {"clients": 100, "rounds": 1, "warm_ups": 1, "limit_s": 30}

    def plan(self) -> list[Run]:
        runs = []
        for number in range(1, self.sizes["rounds"] + 1):
            systems = take_turns(list(SERVERS), number)
            runs += [Run(state, system, number) for state in (COLD, WARM) for system in systems]
        return runs

    def measure(self, bench: Bench, runs: list[Run]) -> None:
        run_in_sequence(self.results, runs, partial(self.measure_run, bench))

    def measure_run(self, bench: Bench, run: Run, _: Clusters) -> Figures:
        options = storm_options(bench, self.sizes["limit_s"])
        warm_ups = self.sizes["warm_ups"] if run.test == WARM else 0
        figures = storm.storm(SERVERS[run.system], self.sizes["clients"], options, warm_ups=warm_ups)
        return {name: round(value, 3) for name, value in figures.items()}

    def table(self) -> Table:
        columns = {
            f"{system_name(self.results.setup, system)}, {state}": self.results.rounds(state, system)
            for state in (COLD, WARM)
            for system in SERVERS
        }

        table = [["", *columns]]
        for half, verb in HALVES.items():
            label = f"{self.sizes['clients']:,} clients {verb}"
            for unit, format_cell in {"time (s)": format_time, "CPU time per client (µs)": format_cost}.items():
                table.append([f"{label}: {unit}", *(format_cell(rounds, half) for rounds in columns.values())])

        for label, count in {"Failed attempts": "refused", "Expired sessions": "expired"}.items():
            cells = [f"{sum(figures[count] for figures in rounds):,}" for rounds in columns.values()]
            table.append([f"{label} in all rounds", *cells])
        return table
