"""Clients that all connect at once, and then all reconnect at once, measured by storm.py."""

# mypy: allow-untyped-calls

import argparse
import os
import pathlib
from functools import partial
from typing import ClassVar

import storm

from .programs import CURRENT
from .results import Figures, Run
from .running import Bench, Clusters, run_in_sequence, take_turns
from .section import Section, Sizes
from .tables import NO_RESULT, Comparison, Table, system_name

SESSION_MS = 10_000
TLS = "roost with TLS"
# The server and the protocol of each series. storm.py chooses a curve's colour by its name.
SERIES = {
    "roost": ("roost", "zookeeper"),
    "zookeeper": ("zookeeper", "zookeeper"),
    "roost as etcd": ("roost", "etcd"),
    "etcd": ("etcd", "etcd"),
    TLS: ("roost", "zookeeper"),
}
ROOST_COLUMNS = {
    "roost": "roost, ZooKeeper protocol",
    "roost as etcd": "roost, etcd API",
    TLS: "roost, ZooKeeper protocol with TLS and authentication",
}
# The tests in which the releases take part, with their protocols.
RELEASE_TESTS = {"ZooKeeper": "zookeeper", "etcd": "etcd"}
# What the clients do in each half of a storm, by its name in storm.py.
HALVES = {"came": "connect", "back": "reconnect"}


def storm_options(bench: Bench, limit_s: int) -> argparse.Namespace:
    """Returns the options of storm.py, with the servers on the first core and the clients on the others."""
    server_cpu, *other_cpus = map(str, sorted(os.sched_getaffinity(0)))
    return argparse.Namespace(
        # The current binary provides the clients for all versions, so that only the servers differ.
        binary=str(bench.binaries[CURRENT]),
        dir=bench.scratch,
        cpus=server_cpu,
        within=[],
        beside=["taskset", "--cpu-list", ",".join(other_cpus)] if other_cpus else [],
        session_ms=SESSION_MS,
        patience_ms=SESSION_MS // storm.SERVERS,
        seconds=limit_s,
        ratio=False,
    )


def has_collapsed(figures: Figures | None) -> bool:
    return figures is not None and figures["came"] < figures["clients"] / 2


def format_storm(figures: Figures | None) -> str:
    if figures is None:
        return NO_RESULT

    halves = []
    for half in HALVES:
        seconds = figures[f"{half}_s"]
        is_complete = figures[half] >= figures["clients"]
        halves.append(f"{seconds:.1f}" if is_complete else f"only {figures[half]:,} in {seconds:.0f} s")

    counts = {"failed": figures["refused"], "expired": figures["expired"]}
    notes = ", ".join(f"{count:,} {name}" for name, count in counts.items() if count)
    return " / ".join(halves) + (f" ({notes})" if notes else "")


class Storms(Section):
    NAME = "storms"
    TITLE = "Clients in the storm"
    FULL: ClassVar[Sizes] = {
        "clients": [2_000, 5_000, 10_000, 20_000, 40_000],
        "tls_clients_max": storm.SECURE_CLIENTS_MAX,
        "limit_s": 60,
        "release_clients": 5_000,
        "release_rounds": 9,
    }
    QUICK: ClassVar[Sizes] = {
        "clients": [50, 100],
        "tls_clients_max": 50,
        "limit_s": 30,
        "release_clients": 100,
        "release_rounds": 1,
    }

    def series(self, name: str) -> list[Run]:
        """Returns the storms of one system, up to the first in which it is known to collapse."""
        runs = []
        for clients in self.sizes["clients"]:
            if name == TLS and clients > self.sizes["tls_clients_max"]:
                break
            runs.append(Run(str(clients), name))
            if has_collapsed(self.results.figures(runs[-1])):
                break
        return runs

    def plan(self) -> list[Run]:
        runs = []
        for number in range(1, self.sizes["release_rounds"] + 1):
            versions = take_turns(self.versions, number)
            runs += [Run(test, version, number) for test in RELEASE_TESTS for version in versions]

        # The systems take turns at each size.
        return runs + sorted((run for name in SERIES for run in self.series(name)), key=lambda run: int(run.test))

    def measure(self, bench: Bench, runs: list[Run]) -> None:
        # The plan shrinks when a system collapses.
        still_planned = (run for run in runs if run in self.plan())
        run_in_sequence(self.results, still_planned, partial(self.measure_run, bench))

    def measure_run(self, bench: Bench, run: Run, _: Clusters) -> Figures:
        options = storm_options(bench, self.sizes["limit_s"])

        if run.test in RELEASE_TESTS:
            clients = self.sizes["release_clients"]
            figures = storm.storm(
                "roost", clients, options, RELEASE_TESTS[run.test], program=bench.binaries[run.system]
            )
        else:
            server, protocol = SERIES[run.system]
            is_secure = run.system == TLS
            figures = storm.storm(server, int(run.test), options, protocol, uses_tls=is_secure, is_secure=is_secure)
        return {name: round(value, 3) for name, value in figures.items()}

    def table(self) -> Table:
        table = [["", *(ROOST_COLUMNS.get(name) or system_name(self.results.setup, name) for name in SERIES)]]

        planned = self.plan()
        for clients in self.sizes["clients"]:
            runs = [Run(str(clients), name) for name in SERIES]
            cells = [format_storm(self.results.figures(run)) if run in planned else "" for run in runs]
            table.append([f"{clients:,}", *cells])
        return table

    def comparisons(self) -> list[Comparison]:
        comparisons = []
        for test in RELEASE_TESTS:
            for half, verb in HALVES.items():
                # Rates are comparable even if a storm ends before all of its clients are served.
                rates = {}
                costs = {}
                for version in self.versions:
                    rounds = self.results.rounds(test, version)
                    rates[version] = [figures[f"{half}_per_s"] for figures in rounds]
                    costs[version] = [figures[f"{half}_cpu_s"] * 1e6 / max(figures[half], 1) for figures in rounds]

                label = f"{self.sizes['release_clients']:,} {test} clients {verb}"
                comparisons.append(Comparison(f"{label}: clients per second", rates, is_higher_better=True))
                comparisons.append(Comparison(f"{label}: CPU time per client (µs)", costs))
        return comparisons

    def curves(self) -> dict[str, list[Figures]]:
        """Returns the series in which any client was served."""
        curves = {
            name: [figures for run in self.series(name) if (figures := self.results.figures(run))] for name in SERIES
        }
        return {name: curve for name, curve in curves.items() if any(figures["came"] for figures in curve)}

    def draw(self, path: pathlib.Path) -> None:
        storm.draw(self.curves(), path, cpus="0")
