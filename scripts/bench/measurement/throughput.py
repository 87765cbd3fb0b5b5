"""Reads, writes and notifications, with the load generator in load.c."""

# mypy: allow-untyped-calls

import json
import subprocess
from typing import ClassVar

import deploy
from servers import build, cpu_s

from . import systems
from .results import Figures
from .section import Section, Sizes
from .stale_reads import measure_stale_percent
from .systems import ROOST_HTTP, ROOST_ZOOKEEPER, Bench, System
from .tables import Metric

SYSTEMS = (
    ROOST_HTTP,
    ROOST_ZOOKEEPER,
    systems.ROOST_LINEARIZABLE,
    systems.ROOST_ETCD,
    systems.REAL_ZOOKEEPER,
    systems.REAL_ETCD,
)
# Each load has a percentage of reads, and a number of requests in flight.
LOADS = {"reader": (100, 1), "reads": (100, 256), "writer": (0, 1), "writes": (0, 256)}
LOAD_S = 1
# The loads use a thousand znodes, which have one parent.
ZNODES = 1_001

REQUESTS = "requests"
STALE_READS = "stale reads"
NOTIFICATION = "notification"
WRITES = Metric("Writes per second", REQUESTS, "writes_per_s", is_higher_better=True)
READS = Metric("Reads per second", REQUESTS, "reads_per_s", is_higher_better=True)


def run_load(bench: Bench, cluster: deploy.Cluster, system: System, *arguments: object) -> Figures:
    """Returns the report of load.c."""
    generator = bench.scratch / "load"
    if not generator.exists():
        build("load", bench.scratch)

    addresses = deploy.endpoints(cluster, bench.deployment(system)).replace("http://", "")
    env = {"BENCH_PROTOCOL": system.protocol, "BENCH_SERVERS": addresses}
    return dict(json.loads(subprocess.check_output([str(generator), *map(str, arguments)], env=env)))


def median_ms(report: Figures) -> float:
    return float(report["latencies"][0][1]["p50_us"]) / 1000


def measure_requests(bench: Bench, system: System) -> Figures:
    cluster = bench.cluster(system)
    figures: Figures = {"failed": 0}

    for name, load in LOADS.items():
        before_s = cpu_s(cluster.pids)
        report = run_load(bench, cluster, system, "mixed", *load, LOAD_S)
        failed = sum(report["errors"].values())
        served = report["ops"] - failed

        figures["failed"] += failed
        figures[f"{name}_per_s"] = round(report["ops_per_s"] * served / report["ops"])
        figures[f"{name}_cpu_us"] = round((cpu_s(cluster.pids) - before_s) * 1e6 / served)
        figures[f"{name}_ms"] = median_ms(report)
    return figures


def measure_notification(bench: Bench, system: System, subscribers: int) -> Figures:
    cluster = bench.cluster(system)
    if system == ROOST_HTTP:
        command = [str(bench.binary), "--json", f"--endpoints={deploy.endpoints(cluster, bench.deployment(system))}"]
        command += ["bench", "fanout", f"--watchers={subscribers}", "--changes=1"]
        report = json.loads(subprocess.check_output(command, env={}))
    else:
        report = run_load(bench, cluster, system, "watch", subscribers, LOAD_S)

    return {"median_ms": None if any(report["errors"].values()) else median_ms(report)}


class Throughput(Section):
    NAME = "throughput"
    TITLE = "Throughput and latency"
    # The subscribers come last, so that the expiry of their sessions cannot disturb another load.
    TESTS: ClassVar[dict[str, tuple[System, ...]]] = {
        REQUESTS: SYSTEMS,
        STALE_READS: tuple(system for system in SYSTEMS if system.protocol == "zookeeper"),
        NOTIFICATION: tuple(system for system in SYSTEMS if system != systems.ROOST_LINEARIZABLE),
    }
    METRICS = (
        WRITES,
        READS,
        Metric("CPU time per write (µs)", REQUESTS, "writes_cpu_us"),
        Metric("CPU time per read (µs)", REQUESTS, "reads_cpu_us"),
        Metric("A single client's write (ms)", REQUESTS, "writer_ms", 1),
        Metric("A single client's read (ms)", REQUESTS, "reader_ms", 2),
        Metric("Failed reads and writes in all runs", REQUESTS, "failed", is_total=True),
        Metric("Stale reads at a follower right after a write (%)", STALE_READS, "stale_percent"),
        Metric("A change reaches half of {subscribers:,} subscribers (ms)", NOTIFICATION, "median_ms"),
    )
    FULL: ClassVar[Sizes] = {"rounds": 3, "subscribers": 2_000, "warm_up_s": 80}
    QUICK: ClassVar[Sizes] = {"rounds": 1, "subscribers": 30, "warm_up_s": 0}

    def warm_up(self, bench: Bench, system: System) -> None:
        # The generator cannot create znodes over HTTP. It leaves those that exist as they are.
        run_load(bench, bench.cluster(system), ROOST_ZOOKEEPER if system == ROOST_HTTP else system, "fill", ZNODES)
        if system.server == systems.ZOOKEEPER:
            measure_requests(bench, system)
        else:
            run_load(bench, bench.cluster(system), system, "mixed", 50, 256, LOAD_S)

    def measure(self, bench: Bench, test: str, system: System) -> Figures:
        if test == STALE_READS:
            return {"stale_percent": measure_stale_percent(bench.cluster(system))}
        if test == NOTIFICATION:
            return measure_notification(bench, system, self.sizes["subscribers"])
        return measure_requests(bench, system)
