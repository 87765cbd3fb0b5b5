"""How soon a change reaches the followers and the subscribers."""

import json
import subprocess
from typing import ClassVar

import deploy

from .results import Figures
from .section import ROUNDS, Section, Sizes
from .stale_reads import measure_stale_percent
from .systems import REAL_ZOOKEEPER, ROOST_HTTP, ROOST_LINEARIZABLE, Bench, System
from .tables import Metric
from .throughput import SYSTEMS, create_znodes, median_ms, run_load

STALE_READS = "stale reads"
NOTIFICATION = "notification"
# A JVM compiles a method fully only after many thousands of calls.
JVM_WARM_UP_CHANGES = 10


def measure_notification(bench: Bench, system: System, subscribers: int, changes: int = 1) -> Figures:
    cluster = bench.cluster(system)
    if system == ROOST_HTTP:
        command = [str(bench.binary), "--json", f"--endpoints={deploy.endpoints(cluster, bench.deployment(system))}"]
        command += ["bench", "fanout", f"--watchers={subscribers}", f"--changes={changes}"]
        report = json.loads(subprocess.check_output(command, env={}))
    else:
        # load.c takes a duration, and makes one change per second.
        report = run_load(bench, cluster, system, "watch", subscribers, changes)

    return {"median_ms": None if any(report["errors"].values()) else median_ms(report)}


class Propagation(Section):
    NAME = "propagation"
    TITLE = "Propagation of a change"
    TESTS: ClassVar[dict[str, tuple[System, ...]]] = {
        STALE_READS: tuple(system for system in SYSTEMS if system.protocol == "zookeeper"),
        NOTIFICATION: tuple(system for system in SYSTEMS if system != ROOST_LINEARIZABLE),
    }
    METRICS = (
        Metric("A change reaches half of {subscribers:,} subscribers (ms)", NOTIFICATION, "median_ms", has_ratios=True),
        Metric("Stale reads at a follower right after a write (%)", STALE_READS, "stale_percent"),
    )
    FULL: ClassVar[Sizes] = {"rounds": ROUNDS, "subscribers": 2_000, "warm_up_s": 60}
    QUICK: ClassVar[Sizes] = {"rounds": 1, "subscribers": 30, "warm_up_s": 0}

    @property
    def systems(self) -> dict[str, System]:
        """The columns have the same order as those of the reads and writes."""
        return {system.name: system for system in SYSTEMS}

    def warm_up(self, bench: Bench, system: System) -> None:
        create_znodes(bench, system)

        if system in self.TESTS[NOTIFICATION]:
            changes = JVM_WARM_UP_CHANGES if system == REAL_ZOOKEEPER else 1
            measure_notification(bench, system, self.sizes["subscribers"], changes)
        if system in self.TESTS[STALE_READS]:
            measure_stale_percent(bench.cluster(system))

    def measure(self, bench: Bench, test: str, system: System) -> Figures:
        if test == STALE_READS:
            return {"stale_percent": measure_stale_percent(bench.cluster(system))}
        return measure_notification(bench, system, self.sizes["subscribers"])
