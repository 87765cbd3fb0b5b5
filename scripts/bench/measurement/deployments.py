"""Providers that are all replaced while many consumers watch them, measured by deploy.py."""

from functools import partial
from typing import ClassVar

import deploy

from .programs import CURRENT, PREVIOUS
from .results import Figures, Run
from .running import Bench, Clusters, run_in_sequence, take_turns
from .section import Section, Sizes
from .tables import NO_RESULT, Table, system_name

# The server and the protocol of each column.
SERIES = {
    "roost": (CURRENT, "http"),
    "previous roost": (PREVIOUS, "http"),
    "roost as zookeeper": (CURRENT, "zookeeper"),
    "zookeeper": ("zookeeper", "zookeeper"),
    "roost as etcd": (CURRENT, "etcd"),
    "etcd": ("etcd", "etcd"),
}
PROTOCOL_NAMES = {"http": "HTTP", "zookeeper": "ZooKeeper protocol", "etcd": "etcd API"}

ONE_SERVICE = "one service"
RESTART = "restart"
LABELS = {
    "small": "all at once",
    "large": "all at once",
    ONE_SERVICE: "one service, rolling with drains",
    RESTART: "all servers restart",
}
# One run is too noisy to compare these cells.
REPEATED_TEST = "large"
REPEATED_SERIES = ("roost", "previous roost", "zookeeper")
ROUNDS = 3


def count_lost_sessions(figures: Figures) -> int:
    return sum(report["lost_sessions"] for report in figures.values())


def count_failures(report: Figures) -> int:
    """Returns how many attempts in a phase timed out, lost their connection or were rejected."""
    return int(sum(report["timeouts"].values()) + sum(report["errors"].values()))


def format_deployment(test: str, figures: Figures | None) -> str:
    """Formats a run. Its `figures` are the reports of its phases, by name."""
    if figures is None:
        return NO_RESULT

    for phase, report in figures.items():
        if not report["is_complete"]:
            return f"`{phase}` incomplete after {report['elapsed_ms'] / 1000:.0f} s"

    # After a restart, the providers have to return too, although they are still listed.
    report = figures["verify" if test == RESTART else "deploy"]
    time_ms = report["elapsed_ms" if test == RESTART else "current_ms"]
    counts = {"failed": count_failures(report), "expired": count_lost_sessions(figures)}
    notes = ", ".join(f"{count:,} {name}" for name, count in counts.items() if count)
    return f"{time_ms / 1000:.1f} / {report['server_cpu_ms'] / 1000:.1f}" + (f" ({notes})" if notes else "")


def format_rounds(test: str, rounds: list[Figures]) -> str:
    """Formats the round with the median time, and the range of the times. A round that went wrong is shown instead."""
    for figures in rounds:
        if count_lost_sessions(figures) or not all(report["is_complete"] for report in figures.values()):
            return format_deployment(test, figures)
    if len(rounds) <= 1:
        return format_deployment(test, rounds[0] if rounds else None)

    rounds = sorted(rounds, key=lambda figures: figures["deploy"]["current_ms"])
    fastest, *_, slowest = (figures["deploy"]["current_ms"] / 1000 for figures in rounds)
    return f"{format_deployment(test, rounds[len(rounds) // 2])}; range {fastest:.1f} to {slowest:.1f}"


class Deployments(Section):
    NAME = "deploy"
    TITLE = "Providers × consumers"
    # Each test has a number of providers and a number of consumers.
    FULL: ClassVar[Sizes] = {
        "tests": {"small": [3_000, 2_000], "large": [6_000, 4_000], ONE_SERVICE: [1_000, 200], RESTART: [6_000, 4_000]},
        "batch_percent": 25,
        "limit_s": 90,
    }
    QUICK: ClassVar[Sizes] = {"tests": {ONE_SERVICE: [8, 4], RESTART: [40, 10]}, "batch_percent": 50, "limit_s": 60}

    def plan(self) -> list[Run]:
        runs = [Run(test, name) for test in self.sizes["tests"] for name in SERIES]
        if REPEATED_TEST in self.sizes["tests"]:
            for number in range(2, ROUNDS + 1):
                runs += [Run(REPEATED_TEST, name, number) for name in take_turns(REPEATED_SERIES, number)]
        return runs

    def measure(self, bench: Bench, runs: list[Run]) -> None:
        run_in_sequence(self.results, runs, partial(self.measure_run, bench))

    def measure_run(self, bench: Bench, run: Run, _: Clusters) -> Figures:
        providers, consumers = self.sizes["tests"][run.test]
        options = [f"--consumers={consumers}", f"--limit={self.sizes['limit_s']}s"]
        if run.test == ONE_SERVICE:
            options += [f"--batch-percent={self.sizes['batch_percent']}", "--drain"]

        system, protocol = SERIES[run.system]
        deployment = deploy.Deployment(
            server="roost" if system in bench.binaries else system,
            protocol=protocol,
            binary=bench.binaries.get(system, bench.binaries[CURRENT]),
            # The current binary provides the clients for all systems, so that only the servers differ.
            generator=bench.binaries[CURRENT],
            options=options,
            providers=providers,
            service_size=providers if run.test == ONE_SERVICE else deploy.SERVICE_SIZE,
            restart="after" if run.test == RESTART else None,
            directory=bench.scratch,
        )
        return {report["phase"]: report for report in deploy.run(deployment)}

    def table(self) -> Table:
        header = [""]
        for system, protocol in SERIES.values():
            name = system_name(self.results.setup, system)
            header.append(name if system == protocol else f"{name}, {PROTOCOL_NAMES[protocol]}")

        table = [header]
        for test, (providers, consumers) in self.sizes["tests"].items():
            cells = [format_rounds(test, self.results.rounds(test, name)) for name in SERIES]
            table.append([f"{providers:,} × {consumers:,}, {LABELS[test]}", *cells])
        return table

    def problems(self) -> list[str]:
        problems = super().problems()
        for run in self.plan():
            figures = self.results.figures(run)
            if not figures or SERIES[run.system][0] != CURRENT:
                continue

            if not all(report["is_complete"] for report in figures.values()):
                problems.append(f"incomplete: {run}")
            if count_lost_sessions(figures):
                problems.append(f"lost sessions: {run}")
        return problems
