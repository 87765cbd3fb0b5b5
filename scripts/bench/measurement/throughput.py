"""Reads and writes, with the load generator in load.c."""

# mypy: allow-untyped-calls

import json
import subprocess
from dataclasses import dataclass, replace
from typing import ClassVar

import deploy
from servers import build, cpu_s

from . import systems
from .leaders import find_leader
from .results import Figures
from .section import ROUNDS, Section, Sizes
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
# A single client sends enough requests within a second.
SINGLE_CLIENT_S = 1
# The loads use a thousand znodes, which have one parent.
ZNODES = 1_001

REQUESTS = "requests"
WRITES = Metric("Writes per second", REQUESTS, "writes_per_s", is_higher_better=True, has_ratios=True)
READS = Metric("Reads per second", REQUESTS, "reads_per_s", is_higher_better=True, has_ratios=True)


@dataclass(frozen=True)
class Load:
    """The shape of a load, which is the same for every system."""

    read_percent: int
    connections: int
    # How many requests are in flight on each connection.
    depth: int = 1


LOADS = {
    "reader": Load(100, connections=1),
    "reads": Load(100, connections=256),
    "pipelined_reads": Load(100, connections=32, depth=8),
    "writer": Load(0, connections=1),
    "writes": Load(0, connections=256),
    "pipelined_writes": Load(0, connections=32, depth=8),
}


def find_addresses(bench: Bench, cluster: deploy.Cluster, system: System) -> list[str]:
    return deploy.endpoints(cluster, bench.deployment(system)).replace("http://", "").split(",")


def run_generator(bench: Bench, protocol: str, addresses: list[str], *arguments: object) -> Figures:
    """Returns the report of load.c."""
    generator = bench.scratch / "load"
    if not generator.exists():
        build("load", bench.scratch)

    env = {"BENCH_PROTOCOL": protocol, "BENCH_SERVERS": ",".join(addresses)}
    return dict(json.loads(subprocess.check_output([str(generator), *map(str, arguments)], env=env)))


def run_load(bench: Bench, cluster: deploy.Cluster, system: System, *arguments: object) -> Figures:
    """Runs load.c against all servers."""
    return run_generator(bench, system.protocol, find_addresses(bench, cluster, system), *arguments)


def median_ms(report: Figures) -> float:
    return float(report["latencies"][0][1]["p50_us"]) / 1000


def measure_load(bench: Bench, system: System, load: Load, seconds: int) -> Figures:
    cluster = bench.cluster(system)
    addresses = find_addresses(bench, cluster, system)
    if load.connections == 1:
        # The leader's number starts at 1, so this is the server after it.
        addresses = [addresses[find_leader(cluster) % len(addresses)]]
    protocol = "http2" if system.protocol == "http" and load.depth > 1 else system.protocol

    before_s = cpu_s(cluster.pids)
    arguments = ("mixed", load.read_percent, load.connections * load.depth, seconds, load.depth)
    report = run_generator(bench, protocol, addresses, *arguments)
    used_s = cpu_s(cluster.pids) - before_s

    failed = sum(report["errors"].values())
    served = report["ops"] - failed
    return {
        "failed": failed,
        "per_s": round(report["ops_per_s"] * served / report["ops"]),
        "cpu_us": round(used_s * 1e6 / served),
        "ms": median_ms(report),
    }


def measure_requests(bench: Bench, system: System, load_s: int, pipelined_s: int) -> Figures:
    figures: Figures = {"failed": 0}
    for name, load in LOADS.items():
        seconds = SINGLE_CLIENT_S if load.connections == 1 else pipelined_s if load.depth > 1 else load_s
        measured = measure_load(bench, system, load, seconds)

        figures["failed"] += measured.pop("failed")
        figures |= {f"{name}_{figure}": value for figure, value in measured.items()}
    return figures


def create_znodes(bench: Bench, system: System) -> None:
    """Creates the znodes that the loads use, and leaves those that exist as they are."""
    # The generator cannot create znodes over HTTP.
    run_load(bench, bench.cluster(system), ROOST_ZOOKEEPER if system == ROOST_HTTP else system, "fill", ZNODES)


class Throughput(Section):
    NAME = "throughput"
    TITLE = "Throughput and latency"
    TESTS: ClassVar[dict[str, tuple[System, ...]]] = {REQUESTS: SYSTEMS}
    METRICS = (
        WRITES,
        READS,
        Metric("CPU time per write (µs)", REQUESTS, "writes_cpu_us"),
        Metric("CPU time per read (µs)", REQUESTS, "reads_cpu_us"),
        replace(WRITES, label="Pipelined writes per second", figure="pipelined_writes_per_s"),
        replace(READS, label="Pipelined reads per second", figure="pipelined_reads_per_s"),
        replace(WRITES, label="A single client's writes per second, at a follower", figure="writer_per_s"),
        Metric("A single client's read, at a follower (ms)", REQUESTS, "reader_ms", 2),
        Metric("Failed reads and writes in all runs", REQUESTS, "failed", is_total=True),
    )
    FULL: ClassVar[Sizes] = {"rounds": ROUNDS, "load_s": 3, "pipelined_s": 2, "warm_up_s": 110}
    QUICK: ClassVar[Sizes] = {"rounds": 1, "load_s": 1, "pipelined_s": 1, "warm_up_s": 0}

    def describe_load(self) -> str:
        plain, pipelined = LOADS["writes"], LOADS["pipelined_writes"]
        return (
            f"A rate comes from {self.sizes['load_s']} s with one request on each of {plain.connections} connections. "
            f"A pipelined rate comes from {self.sizes['pipelined_s']} s with {pipelined.depth} requests on each of "
            f"{pipelined.connections} connections, for which HTTP clients use HTTP/2."
        )

    def warm_up(self, bench: Bench, system: System) -> None:
        create_znodes(bench, system)
        self.measure(bench, REQUESTS, system)

    def measure(self, bench: Bench, test: str, system: System) -> Figures:
        return measure_requests(bench, system, self.sizes["load_s"], self.sizes["pipelined_s"])
