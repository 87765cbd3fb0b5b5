"""Clients that all connect and register at the same moment."""

# mypy: allow-untyped-calls

import json
import subprocess
from typing import ClassVar

import deploy
from servers import cpu_s

from .deployments import EXPIRY_S
from .results import Figures
from .section import ROUNDS, Section, Sizes
from .systems import ROOST, ROOST_HTTP, ROOST_SECURED, ZOOKEEPER, Bench, System
from .tables import Metric

# An HTTP client registers an instance, so a ZooKeeper client has to do more than open a session.
CURATOR = System(ZOOKEEPER, "curator", "ZooKeeper {zookeeper}")
ROOST_CURATOR = System(ROOST, "curator", "roost, ZooKeeper protocol")

TEST = "storm"
TIME = Metric("{clients:,} clients connect and register at once (s)", TEST, "time_s", 1, has_ratios=True)
FAILED = Metric("Failed attempts in all storms", TEST, "failed", is_total=True)


class Storms(Section):
    NAME = "storms"
    TITLE = "Reconnect storm"
    TESTS: ClassVar[dict[str, tuple[System, ...]]] = {TEST: (ROOST_HTTP, ROOST_SECURED, ROOST_CURATOR, CURATOR)}
    METRICS = (TIME, Metric("CPU time per client in a storm (ms)", TEST, "cpu_ms", 2), FAILED)
    FULL: ClassVar[Sizes] = {"rounds": ROUNDS, "clients": 3_000, "rest_s": EXPIRY_S, "warm_up_s": 110}
    QUICK: ClassVar[Sizes] = {"rounds": 1, "clients": 30, "rest_s": 0, "warm_up_s": 0}

    def rest_s(self) -> float:
        """The clients leave without closing their sessions, so the servers have to expire them."""
        return float(self.sizes["rest_s"])

    def measure(self, bench: Bench, test: str, system: System) -> Figures:
        cluster = bench.cluster(system)
        clients = self.sizes["clients"]
        command = [str(bench.binary), "--json", f"--endpoints={deploy.endpoints(cluster, bench.deployment(system))}"]
        command += ["bench", "reconnect", f"--protocol={system.protocol}", f"--clients={clients}"]
        # With --step and no input, the clients leave once they have registered.
        command += ["--timeout-ms=15000", "--limit=30s", "--step"]

        before_s = cpu_s(cluster.pids)
        with subprocess.Popen(command, env=cluster.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as generator:
            assert generator.stdout
            report = json.loads(generator.stdout.readline())
            used_s = cpu_s(cluster.pids) - before_s

        is_complete = report["ops"] == clients
        return {
            "time_s": report["elapsed_ms"] / 1000 if is_complete else None,
            "cpu_ms": round(used_s * 1000 / clients, 3) if is_complete else None,
            "failed": sum(report["errors"].values()),
            "report": report,
        }
