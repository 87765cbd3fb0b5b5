"""Reads, writes, notifications and memory, with the loads of compare.py."""

# mypy: allow-untyped-calls

import argparse
import contextlib
import itertools
from collections.abc import Iterator
from functools import partial
from typing import Any, ClassVar

import compare
import servers

from .programs import CURRENT
from .results import Figures, Run
from .running import Bench, Clusters, run_in_sequence, take_turns
from .section import Section, Sizes
from .tables import Comparison, Table, format_median, system_name, values_by_version

CHANGES = "changes"
MEMORY = "memory"

# The headings of the columns of compare.py that belong to roost.
ROOST_COLUMNS = {"roost": "roost, ZooKeeper protocol", compare.HTTP: "roost, HTTP", "roost as etcd": "roost, etcd API"}
# Each row has a label, a load, the names of its figures, and their decimals.
ROWS = (
    ("Writes per second", "writes", ["per_s"], 0),
    ("Writes per second, 1,024 in flight", "many writes", ["per_s"], 0),
    ("Reads per second", "reads", ["per_s"], 0),
    ("Requests per second, 90% reads and 10% writes", "mixed", ["per_s"], 0),
    ("Server CPU time per write (µs)", "writes", ["cpu_us"], 0),
    ("Single writer: latency, median / p99 (ms)", "one writer", ["p50_ms", "p99_ms"], 1),
    ("Single writer: CPU time per write (µs)", "one writer", ["cpu_us"], 0),
    ("Notifying {subscribers:,} subscribers, median / p99 (ms)", CHANGES, ["p50_ms", "p99_ms"], 0),
    ("Memory per node with {znodes:,} znodes (MiB)", MEMORY, ["mib"], 0),
)
# The tests in which the releases take part, each with its column and its load in compare.py.
RELEASE_TESTS = {
    "ZooKeeper protocol": ("roost", "writes"),
    "HTTP": (compare.HTTP, "writes"),
    "etcd API": ("roost as etcd", "writes"),
    "single ZooKeeper client": ("roost", "one writer"),
}


@contextlib.contextmanager
def start_warm_cluster(system: str, options: argparse.Namespace) -> Iterator[Any]:
    with compare.started(system, options) as cluster:
        for column, (column_system, _, _) in compare.KINDS.items():
            if column_system == system:
                compare.prepare(cluster, column, options)
        yield cluster


def phase(run: Run) -> str:
    """Returns which runs share their clusters.

    The versions get new clusters, so that each has had exactly the same load before a round.
    """
    if run.test in RELEASE_TESTS:
        return "releases"
    return MEMORY if run.test == MEMORY else "systems"


class Throughput(Section):
    NAME = "throughput"
    TITLE = "Throughput and latency"
    FULL: ClassVar[Sizes] = {
        "rounds": 5,
        "release_rounds": 21,
        "subscriber_rounds": 3,
        "subscribers": 10_000,
        "znodes": 100_000,
        "warm_up_s": 2,
        # On two slow cores, three JVMs are still compiling after a minute of load.
        "jvm_warm_up_s": 150,
    }
    QUICK: ClassVar[Sizes] = dict.fromkeys(FULL, 1) | {"subscribers": 100, "znodes": 2_000}

    def plan(self) -> list[Run]:
        runs = []
        for number in range(1, self.sizes["rounds"] + 1):
            runs += [Run(load, column, number) for column in compare.KINDS for load in compare.MIXES]

        # The subscribers come last, so that the end of their sessions cannot disturb another load.
        for number in range(1, self.sizes["subscriber_rounds"] + 1):
            runs += [Run(CHANGES, column, number) for column in compare.KINDS]
        runs += [Run(MEMORY, column) for column in compare.KINDS if column != compare.HTTP]

        for number in range(1, self.sizes["release_rounds"] + 1):
            versions = take_turns(self.versions, number)
            runs += [Run(test, version, number) for test in RELEASE_TESTS for version in versions]
        return runs

    def measure(self, bench: Bench, runs: list[Run]) -> None:
        generator = servers.build("load", bench.scratch)
        for _, group in itertools.groupby(runs, phase):
            run_in_sequence(self.results, group, partial(self.measure_run, bench, generator))

    def measure_run(self, bench: Bench, generator: object, run: Run, clusters: Clusters) -> Figures:
        column, load = RELEASE_TESTS.get(run.test, (run.system, run.test))
        system = compare.KINDS[column][0]
        version = run.system if run.test in RELEASE_TESTS else CURRENT

        options = argparse.Namespace(binary=bench.binaries[version], dir=bench.scratch, load=generator, **self.sizes)
        if system == "zookeeper":
            options.warm_up_s = options.jvm_warm_up_s

        if load == MEMORY:
            figures = compare.memory(column, options)
        else:
            cluster = clusters.get(f"{system} {version}", partial(start_warm_cluster, system, options))
            compare.select(cluster, column)
            if load == CHANGES:
                figures = compare.notify(cluster, column, options)
            else:
                figures = compare.run(cluster, generator, "mixed", *compare.MIXES[load], compare.SECONDS)

        if not figures:
            raise RuntimeError("the load generator failed, or the servers rejected requests")
        return {name: round(value, 2) for name, value in figures.items()}

    def table(self) -> Table:
        headings = [ROOST_COLUMNS.get(column) or system_name(self.results.setup, column) for column in compare.KINDS]
        table = [["", *headings]]

        for label, load, names, decimals in ROWS:
            cells = [self.cell(load, column, names, decimals) for column in compare.KINDS]
            table.append([label.format(**self.sizes), *cells])
        return table

    def cell(self, load: str, column: str, names: list[str], decimals: int) -> str:
        # The load generator cannot create znodes over HTTP.
        if (load, column) == (MEMORY, compare.HTTP):
            return ""

        rounds = self.results.rounds(load, column)
        return " / ".join(format_median([figures[name] for figures in rounds], decimals) for name in names)

    def comparisons(self) -> list[Comparison]:
        comparisons = []
        for test in RELEASE_TESTS:
            rounds = values_by_version(self.results, test, "per_s")
            comparisons.append(Comparison(f"Writes per second, {test}", rounds, is_higher_better=True))
        return comparisons
