"""The memory of new servers: with a large state, and over many deployments."""

import dataclasses
import time
from typing import ClassVar

import deploy

from .results import Figures
from .section import ROUNDS, Section, Sizes
from .systems import REAL_ETCD, REAL_ZOOKEEPER, ROOST_HTTP, ROOST_ZOOKEEPER, Bench, System
from .tables import Metric, Table
from .throughput import run_load

# The pause after the last write, in which the servers can collect their garbage.
SETTLE_S = 3
# The generator makes at most 50 deployments, so it runs once for each of these sizes of a service. They
# differ so that a repeated instance ID gets a new path, because a reused one could hide a leak.
SERVICE_SIZES = (30, 25, 35, 27, 33, 29)


class StateMemory(Section):
    NAME = "memory"
    TITLE = "Memory for the state"
    TESTS: ClassVar[dict[str, tuple[System, ...]]] = {NAME: (ROOST_ZOOKEEPER, REAL_ZOOKEEPER, REAL_ETCD)}
    METRICS = (Metric("Memory of the largest server with {values:,} values (MiB)", NAME, "mib"),)
    FULL: ClassVar[Sizes] = {"rounds": ROUNDS, "values": 100_000}
    QUICK: ClassVar[Sizes] = {"rounds": 1, "values": 100}
    USES_WARM_CLUSTERS = False

    def measure(self, bench: Bench, test: str, system: System) -> Figures:
        with bench.new_cluster(system) as cluster:
            report = run_load(bench, cluster, system, "fill", self.sizes["values"])
            time.sleep(SETTLE_S)
            return {"mib": None if any(report["errors"].values()) else deploy.read_memory_mib(cluster.pids, "VmRSS")}


class MemoryGrowth(Section):
    NAME = "growth"
    TITLE = "Deployments so far"
    TESTS: ClassVar[dict[str, tuple[System, ...]]] = {NAME: (ROOST_HTTP,)}
    FULL: ClassVar[Sizes] = {"rounds": 1, "providers": 5_000, "consumers": 50, "deployments": 90, "per_row": 15}
    QUICK: ClassVar[Sizes] = {"rounds": 1, "providers": 30, "consumers": 10, "deployments": 6, "per_row": 2}
    USES_WARM_CLUSTERS = False
    RUN_TIMEOUT_S = 3_600
    # Further options for `roost bench deploy`.
    OPTIONS: tuple[str, ...] = ()

    def measure(self, bench: Bench, test: str, system: System) -> Figures:
        deployment = dataclasses.replace(
            bench.deployment(system),
            options=[f"--consumers={self.sizes['consumers']}", *self.OPTIONS],
            providers=self.sizes["providers"],
            deployments=self.sizes["deployments"] // len(SERVICE_SIZES),
            rest_s=0,
            should_deregister=True,
        )

        phases: list[deploy.Report] = []
        with deploy.start_cluster(deployment) as cluster:
            for size in SERVICE_SIZES:
                phases += deploy.run_clients(cluster, dataclasses.replace(deployment, service_size=size))
                if not phases[-1]["is_complete"]:
                    raise RuntimeError(f"phase {len(phases)} did not complete")
        return {"mib": [phase["server_memory_mib"] for phase in phases if phase["phase"] == "deploy"]}

    def table(self) -> Table:
        (test,) = self.TESTS
        rounds = self.results.rounds(test, ROOST_HTTP.name)
        if not rounds:
            return []

        metric = Metric("Memory of the largest node (MiB)", test, "mib")
        table = [["", "Providers replaced", metric.label]]
        for first in range(0, self.sizes["deployments"], self.sizes["per_row"]):
            last = first + self.sizes["per_row"]
            replaced = last * self.sizes["providers"]
            table.append([f"{first + 1} to {last}", f"{replaced:,}", metric.cell(rounds[0]["mib"][first:last])])
        return table


class DrainedMemoryGrowth(MemoryGrowth):
    """The same with drains. A node stores the result of each one for its idempotency key."""

    NAME = "drained-growth"
    TITLE = "Deployments with drains so far"
    FULL: ClassVar[Sizes] = MemoryGrowth.FULL | {"providers": 1_800, "deployments": 120, "per_row": 20}
    OPTIONS = ("--drain",)
