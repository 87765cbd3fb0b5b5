"""Providers that are all replaced at once while consumers watch, measured by deploy.py."""

import dataclasses
import time
from typing import ClassVar

import deploy

from .results import Figures
from .section import ROUNDS, Section, Sizes
from .systems import ROOST, ROOST_HTTP, ROOST_SECURED, SECURED_ZOOKEEPER, ZOOKEEPER, Bench, System
from .tables import Metric, Table

ROOST_READING_NAMES = System(ROOST, "zookeeper", "roost, ZooKeeper clients reading names")
ROOST_READING_DATA = System(ROOST, "curator", "roost, ZooKeeper clients reading names and data")
READING_NAMES = System(ZOOKEEPER, "zookeeper", "ZooKeeper {zookeeper}, reading names")
READING_DATA = System(ZOOKEEPER, "curator", "ZooKeeper {zookeeper}, reading names and data")
SECURED_READING_DATA = System(
    SECURED_ZOOKEEPER, "curator", "ZooKeeper {zookeeper} with TLS and logins, reading names and data"
)

# How long the servers take to expire a client: its session timeout, and a tick of ZooKeeper.
EXPIRY_S = 15 + 2

TEST = "deployment"
TIME = Metric("Replacing {providers:,} providers under {consumers:,} consumers (s)", TEST, "time_s", 1, has_ratios=True)
START = Metric("Starting {providers:,} providers and {consumers:,} consumers (s)", TEST, "start_s", 1)
FAILED = Metric("Failed requests in all deployments", TEST, "failed", is_total=True)
LOST = Metric("Lost sessions in all deployments", TEST, "lost_sessions", is_total=True)
MEMORY = Metric("Memory of the largest server after a deployment (MiB)", TEST, "memory_mib")
DRAINED_TIME = dataclasses.replace(TIME, label="Draining and replacing {providers:,} providers (s)")
CAPACITY_METRICS = (
    Metric("CPU time to start {providers:,} providers and {consumers:,} consumers (s)", TEST, "start_cpu_s", 1),
    Metric("Cores to keep them connected", TEST, "idle_cores", 2),
    Metric("CPU time to replace a provider and tell its consumers (ms)", TEST, "cpu_ms_per_provider", 1),
    MEMORY,
)


def summarize(phases: list[deploy.Report], providers: int) -> Figures:
    """Returns the figures of a run. It has no time unless all phases are complete."""
    figures: Figures = {
        "failed": sum(sum(phase[kind].values()) for phase in phases for kind in ("timeouts", "errors")),
        "unconfirmed": sum(phase["errors"].get("drain/unconfirmed", 0) for phase in phases),
        "lost_sessions": sum(phase["lost_sessions"] for phase in phases),
        "left_to_expire": sum(phase["left_to_expire"] for phase in phases),
        "copies": sum(phase.get("copies", 0) for phase in phases),
        "memory_mib": phases[-1]["server_memory_mib"],
        "idle_cores": phases[-1].get("idle_cores"),
        "phases": phases,
    }
    if not phases[-1]["is_complete"]:
        return figures | dict.fromkeys(("time_s", "cpu_s", "cpu_ms_per_provider", "start_s", "start_cpu_s"))

    start, deployment, _ = phases
    return figures | {
        "time_s": deployment["current_ms"] / 1000,
        "cpu_s": deployment["server_cpu_ms"] / 1000,
        "cpu_ms_per_provider": round(deployment["server_cpu_ms"] / providers, 2),
        "start_s": start["current_ms"] / 1000,
        "start_cpu_s": start["server_cpu_ms"] / 1000,
    }


class Deployments(Section):
    NAME = "deploy"
    TITLE = "Mass deployment"
    TESTS: ClassVar[dict[str, tuple[System, ...]]] = {
        TEST: (
            ROOST_HTTP,
            ROOST_SECURED,
            ROOST_READING_NAMES,
            ROOST_READING_DATA,
            READING_NAMES,
            READING_DATA,
            SECURED_READING_DATA,
        )
    }
    METRICS: tuple[Metric, ...] = (
        TIME,
        Metric("CPU time of the servers in a deployment (s)", TEST, "cpu_s", 1, has_ratios=True),
        START,
        Metric("CPU time of the servers while those clients start (s)", TEST, "start_cpu_s", 1),
        MEMORY,
        FAILED,
        LOST,
        Metric("Providers left to expire in all deployments", TEST, "left_to_expire", is_total=True),
    )
    # The clients are idle for one interval between heartbeats.
    FULL: ClassVar[Sizes] = {"rounds": ROUNDS, "providers": 1_800, "consumers": 1_200, "idle_s": 3.75, "warm_up_s": 110}
    QUICK: ClassVar[Sizes] = {"rounds": 1, "providers": 60, "consumers": 20, "idle_s": 0.5, "warm_up_s": 0}
    # Further options for `roost bench deploy`.
    OPTIONS: tuple[str, ...] = ()

    def run_clients(self, bench: Bench, system: System, deployments: int, idle_s: float) -> list[deploy.Report]:
        deployment = dataclasses.replace(
            bench.deployment(system),
            options=[f"--consumers={self.sizes['consumers']}", "--limit=60s", *self.OPTIONS],
            providers=self.sizes["providers"],
            deployments=deployments,
            idle_s=idle_s,
            should_deregister=True,
        )
        phases = list(deploy.run_clients(bench.cluster(system), deployment))
        if not phases[-1]["is_complete"]:
            time.sleep(EXPIRY_S)
        return phases

    def warm_up(self, bench: Bench, system: System) -> None:
        self.run_clients(bench, system, deployments=1 if system.server == ROOST else 2, idle_s=0)

    def measure(self, bench: Bench, test: str, system: System) -> Figures:
        idle_s = self.sizes["idle_s"] if system.protocol == "http" else 0
        return summarize(self.run_clients(bench, system, deployments=1, idle_s=idle_s), self.sizes["providers"])


class DrainedDeployments(Deployments):
    """A deployment in which each provider drains. A ZooKeeper client deletes its znode instead."""

    NAME = "drains"
    TITLE = "Deployment with drains"
    TESTS: ClassVar[dict[str, tuple[System, ...]]] = {TEST: (ROOST_HTTP, ROOST_READING_DATA, READING_DATA)}
    METRICS = (
        DRAINED_TIME,
        Metric("CPU time of the servers in a deployment with drains (s)", TEST, "cpu_s", 1),
        Metric("Failed requests in all deployments with drains", TEST, "failed", is_total=True),
        Metric("Unconfirmed drains among those failures", TEST, "unconfirmed", is_total=True),
        Metric("Lost sessions in all deployments with drains", TEST, "lost_sessions", is_total=True),
        Metric("Providers left to expire in all deployments with drains", TEST, "left_to_expire", is_total=True),
    )
    FULL: ClassVar[Sizes] = Deployments.FULL | {"idle_s": 0}
    QUICK: ClassVar[Sizes] = Deployments.QUICK | {"idle_s": 0}
    OPTIONS = ("--drain",)


class LargeDeployments(Deployments):
    """A deployment that keeps a small machine busy for about as long as a session lasts."""

    NAME = "large"
    TITLE = "Larger deployment"
    TESTS: ClassVar[dict[str, tuple[System, ...]]] = {TEST: (ROOST_HTTP, ROOST_SECURED, READING_NAMES)}
    METRICS = (
        TIME,
        Metric("CPU time of the servers in a larger deployment (s)", TEST, "cpu_s", 1),
        START,
        Metric("CPU time of the servers for that start (s)", TEST, "start_cpu_s", 1),
        Metric("Failed requests in all larger deployments", TEST, "failed", is_total=True),
        Metric("Copies of slow requests in all larger deployments", TEST, "copies", is_total=True),
        Metric("Lost sessions in all larger deployments", TEST, "lost_sessions", is_total=True),
        Metric("Providers left to expire in all larger deployments", TEST, "left_to_expire", is_total=True),
    )
    FULL: ClassVar[Sizes] = Deployments.FULL | {"providers": 6_000, "consumers": 4_000, "idle_s": 0}
    QUICK: ClassVar[Sizes] = Deployments.QUICK | {"providers": 120, "consumers": 40, "idle_s": 0}


class MediumDeployments(Deployments):
    """The cost of a deployment between the other two sizes, against ZooKeeper's cheapest consumers."""

    NAME = "medium"
    TITLE = "Medium deployment"
    TESTS: ClassVar[dict[str, tuple[System, ...]]] = {TEST: (ROOST_HTTP, READING_NAMES)}
    METRICS = (
        TIME,
        Metric("CPU time of the servers to replace {providers:,} providers (s)", TEST, "cpu_s", 1, has_ratios=True),
        Metric("Failed requests in all medium deployments", TEST, "failed", is_total=True),
        Metric("Lost sessions in all medium deployments", TEST, "lost_sessions", is_total=True),
    )
    FULL: ClassVar[Sizes] = Deployments.FULL | {"providers": 3_600, "consumers": 2_400, "idle_s": 0}
    QUICK: ClassVar[Sizes] = Deployments.QUICK | {"providers": 90, "consumers": 30, "idle_s": 0}


def capacity_table(section: Section) -> Table:
    table = [["", "Open", "Secured"]]
    for metric in CAPACITY_METRICS:
        cells = [section.cell(metric, system) for system in (ROOST_HTTP, ROOST_SECURED)]
        table.append([metric.label.format(**section.sizes), *cells])
    return table
