"""Clients that all connect and register at the same moment."""

# mypy: allow-untyped-calls

import json
import subprocess
import time
from typing import ClassVar

import deploy
from servers import cpu_s

from .deployments import EXPIRY_S
from .results import Figures, Results
from .section import ROUNDS, Section, Sizes
from .systems import ROOST, ROOST_HTTP, ROOST_SECURED, SECURED_ZOOKEEPER, ZOOKEEPER, Bench, System
from .tables import Metric

# An HTTP client registers an instance, so a ZooKeeper client has to do more than open a session.
CURATOR = System(ZOOKEEPER, "curator", "ZooKeeper {zookeeper}")
SECURED_CURATOR = System(SECURED_ZOOKEEPER, "curator", "ZooKeeper {zookeeper} with TLS and logins")
ROOST_CURATOR = System(ROOST, "curator", "roost, ZooKeeper protocol")

SESSION_S = 15
# The time that a storm needs before the sessions of an earlier one may expire.
STORM_S = 8

TEST = "storm"
TIME = Metric("{clients:,} clients connect and register at once (s)", TEST, "time_s", 1, has_ratios=True)
FAILED = Metric("Failed attempts in all storms", TEST, "failed", is_total=True)


class Storms(Section):
    NAME = "storms"
    TITLE = "Reconnect storm"
    TESTS: ClassVar[dict[str, tuple[System, ...]]] = {
        TEST: (ROOST_HTTP, ROOST_SECURED, ROOST_CURATOR, CURATOR, SECURED_CURATOR)
    }
    METRICS = (TIME, Metric("CPU time per client in a storm (ms)", TEST, "cpu_ms", 2), FAILED)
    FULL: ClassVar[Sizes] = {"rounds": ROUNDS, "clients": 3_000, "rest_s": EXPIRY_S, "warm_up_s": 110}
    QUICK: ClassVar[Sizes] = {"rounds": 1, "clients": 30, "rest_s": 0, "warm_up_s": 0}

    def __init__(self, results: Results) -> None:
        super().__init__(results)
        # For each cluster, the period in which the sessions of its latest storm expire.
        self.expiries: dict[System, tuple[float, float]] = {}

    def record_storm(self, system: System, began: float) -> None:
        """The clients leave without closing their sessions, so the servers have to expire them."""
        self.expiries[system] = (began + SESSION_S, time.monotonic() + self.sizes["rest_s"])

    def rest_s(self, system: System) -> float:
        """A storm can run at once if its own cluster is empty, and no other starts to expire sessions meanwhile."""
        now = time.monotonic()
        pending = {other: (start, end) for other, (start, end) in self.expiries.items() if end > now}
        if system not in pending and all(start > now + STORM_S for start, _ in pending.values()):
            return 0
        return max(end for _, end in pending.values()) - now

    def measure(self, bench: Bench, test: str, system: System) -> Figures:
        cluster = bench.cluster(system)
        clients = self.sizes["clients"]
        command = [str(bench.binary), "--json", f"--endpoints={deploy.endpoints(cluster, bench.deployment(system))}"]
        command += ["bench", "reconnect", f"--protocol={system.protocol}", f"--clients={clients}"]
        # With --step and no input, the clients leave once they have registered.
        command += [f"--timeout-ms={SESSION_S * 1000}", "--limit=30s", "--step"]

        began = time.monotonic()
        before_s = cpu_s(cluster.pids)
        with subprocess.Popen(command, env=cluster.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as generator:
            assert generator.stdout
            report = json.loads(generator.stdout.readline())
            used_s = cpu_s(cluster.pids) - before_s
        self.record_storm(system, began)

        is_complete = report["ops"] == clients
        return {
            "time_s": report["elapsed_ms"] / 1000 if is_complete else None,
            "cpu_ms": round(used_s * 1000 / clients, 3) if is_complete else None,
            "failed": sum(report["errors"].values()),
            "report": report,
        }
