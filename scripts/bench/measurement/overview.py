"""What the README compares: roost over HTTP and a warm ZooKeeper, both open and secured."""

import dataclasses
from functools import partial
from typing import ClassVar

import deploy

from . import library_failover
from .programs import CURRENT
from .registration_storm import run_storm
from .results import Figures, Run
from .running import Bench, Clusters, run_in_sequence
from .section import Section, Sizes

ZOOKEEPER = "zookeeper"
SYSTEMS = (CURRENT, ZOOKEEPER)

OPEN = "open"
SECURED = "secured"
# ZooKeeper with TLS may not survive the larger deployment, and then never gets warm.
SMALL_SECURED = "small secured"
TESTS = (OPEN, SECURED, SMALL_SECURED)
MEMORY = "memory"
FAILOVER = "failover"

RUN_TIMEOUT_S = 600


def plan_test(providers: int, consumers: int, deployments: tuple[int, int], storm_clients: int = 0) -> Sizes:
    """Returns the sizes of a test. `deployments` has a number for each of `SYSTEMS`."""
    counts = dict(zip(SYSTEMS, deployments))
    return {"providers": providers, "consumers": consumers, "deployments": counts, "storm_clients": storm_clients}


class Overview(Section):
    """Each run puts three new servers through several deployments, and then perhaps through a storm."""

    NAME = "overview"
    FULL: ClassVar[Sizes] = {
        OPEN: plan_test(6_000, 4_000, (5, 5), storm_clients=5_000),
        SECURED: plan_test(6_000, 4_000, (5, 3)),
        SMALL_SECURED: plan_test(900, 600, (10, 10), storm_clients=1_000),
        MEMORY: plan_test(3_000, 2_000, (20, 0)),
        "limit_s": 120,
        "storm_limit_s": 30,
        # Two intervals between heartbeats.
        "idle_s": 7.5,
        "failover_rounds": 3,
    }
    QUICK: ClassVar[Sizes] = FULL | {
        OPEN: plan_test(60, 20, (3, 3), storm_clients=30),
        SECURED: plan_test(60, 20, (3, 3)),
        SMALL_SECURED: plan_test(30, 10, (3, 3), storm_clients=20),
        MEMORY: plan_test(30, 10, (6, 0)),
        "idle_s": 1,
        "failover_rounds": 1,
    }

    def plan(self) -> list[Run]:
        return [
            Run(SECURED, CURRENT),
            *(Run(test, system) for test in (OPEN, SMALL_SECURED) for system in SYSTEMS),
            Run(FAILOVER, CURRENT),
            # These take the longest.
            Run(SECURED, ZOOKEEPER),
            Run(MEMORY, CURRENT),
        ]

    def is_complete(self) -> bool:
        """Each cell comes from one run, so the tables need not wait for the others."""
        return bool(self.results.attempts)

    def measure(self, bench: Bench, runs: list[Run]) -> None:
        run_in_sequence(self.results, runs, partial(self.measure_run, bench), RUN_TIMEOUT_S)

    def measure_run(self, bench: Bench, run: Run, _: Clusters) -> Figures:
        if run.test == FAILOVER:
            return library_failover.measure(bench, self.sizes["failover_rounds"])

        sizes = self.sizes[run.test]
        deployment = deploy.Deployment(
            server="roost",
            protocol="http",
            binary=bench.binaries[CURRENT],
            generator=bench.binaries[CURRENT],
            options=[f"--consumers={sizes['consumers']}", f"--limit={self.sizes['limit_s']}s"],
            providers=sizes["providers"],
            deployments=sizes["deployments"][run.system],
            is_secure=run.test != OPEN,
            idle_s=self.sizes["idle_s"] if run.test in (OPEN, SECURED) else 0,
            directory=bench.scratch,
        )
        if run.system == ZOOKEEPER:
            deployment = dataclasses.replace(deployment, server=ZOOKEEPER, protocol=ZOOKEEPER, idle_s=0)

        with deploy.start_cluster(deployment) as cluster:
            figures: Figures = {"phases": list(deploy.run_clients(cluster, deployment))}
            if sizes["storm_clients"] and figures["phases"][-1]["is_complete"]:
                figures["storm"] = run_storm(cluster, deployment, sizes["storm_clients"], self.sizes["storm_limit_s"])
        return figures

    def figures(self, test: str, system: str = CURRENT) -> Figures:
        return self.results.figures(Run(test, system)) or {}

    def phases(self, test: str, system: str = CURRENT) -> list[Figures]:
        return list(self.figures(test, system).get("phases", []))

    def problems(self) -> list[str]:
        problems = super().problems()
        for test in (*TESTS, MEMORY):
            phases = self.phases(test)
            if not all(phase["is_complete"] for phase in phases):
                problems.append(f"incomplete: {test}")
            for count in ("lost_sessions", "left_to_expire"):
                if any(phase[count] for phase in phases):
                    problems.append(f"{count.replace('_', ' ')}: {test}")
            if any("client_out_of_files" in code for phase in phases for code in phase["errors"]):
                problems.append(f"the clients ran out of files: {test}")
        return problems
