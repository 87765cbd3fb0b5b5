"""The conditions that keep the CPUs busy. Their speeds only count for optimized builds."""

import argparse
import json
import mmap
import os
import pathlib
import subprocess

import storm
from partial_network import network
from partial_network.systems import Roost

from . import rows
from .clients import Clients
from .cluster import OTHER_CLIENT, Cluster, Setup
from .delay import DelayedLinks
from .disks import slow_syncs
from .rows import NEVER, Row
from .scenarios import ALL_LINKS

BULK_S = 10
BULK_CLIENTS = 64
# Where each write waits long, a bulk writer needs this many in flight to keep the nodes busy.
BULK_CLIENTS_DELAYED = 512

STORM_CPU_SHARE = 0.33
STORM_CLIENTS_OPTIMIZED = 20_000
STORM_CLIENTS_UNOPTIMIZED = 1_500
STORM_SESSION_MS = 10_000
# The longest time for registering, and again for reconnecting.
STORM_HALF_S = 80


def is_optimized(binary: pathlib.Path) -> bool:
    """Returns whether `binary` lacks the checks that Rust only compiles into debug builds."""
    with binary.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        # The standard library brings a few other checks into every build.
        return content.find(b"unsafe precondition(s) violated: slice::from_raw_parts") < 0


def bulk_and_second_writer(
    setup: Setup, *, in_flight: int = BULK_CLIENTS, sync_ms: int = 0, round_trip_ms: int = 0
) -> list[Row]:
    cluster = Cluster(setup, uses_real_disk=sync_ms == 0)
    if round_trip_ms:
        DelayedLinks(ALL_LINKS, round_trip_ms=round_trip_ms)
    clients = Clients(cluster)
    endpoint = f"http://{network.host(cluster.leader_first()[0])}:{Roost.HTTP_PORT}"

    # Nodes tell clients apart by their address, so the bulk writer gets its own.
    command = [*network.inside(OTHER_CLIENT), str(setup.new), "--json", "--endpoint", endpoint]
    command += ["bench", "write", "--clients", str(in_flight), "--duration", f"{BULK_S}s", "--warmup", "1ms"]
    before = cluster.bytes_written()
    with slow_syncs(list(cluster.disks.values()) if sync_ms else [], sync_ms):
        report = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    written = cluster.bytes_written() - before

    failed = sum(report["errors"].values())
    return [
        rows.rate("Bulk writes", report["ops_per_s"]),
        rows.failures("Bulk writes that failed", failed, failed + report["ops"]),
        rows.size("Written to disk per 1,000 bulk writes", written * 1000 / max(report["ops"], 1)),
        *clients.finish(),
    ]


def reconnect_storm(setup: Setup) -> list[Row]:
    # storm.py starts its own servers on the loopback interface, and needs no other namespaces.
    network.create([])

    server_cpu, *other_cpus = map(str, sorted(os.sched_getaffinity(0)))
    options = argparse.Namespace(
        binary=str(setup.new),
        dir=network.SCRATCH,
        cpus=server_cpu,
        within=setup.cpu_limit,
        beside=["taskset", "--cpu-list", ",".join(other_cpus)] if other_cpus else [],
        session_ms=STORM_SESSION_MS,
        patience_ms=STORM_SESSION_MS // storm.SERVERS,
        seconds=STORM_HALF_S,
        ratio=False,
    )
    count = STORM_CLIENTS_OPTIMIZED if is_optimized(setup.binary) else STORM_CLIENTS_UNOPTIMIZED
    figures = storm.storm("roost", count, options, program=setup.binary)  # type: ignore[no-untyped-call]

    result = []
    for half, verb in (("came", "registered"), ("back", "reconnected")):
        missing = count - figures[half]
        cost_ms = figures[f"{half}_cpu_s"] * 1000 / max(figures[half], 1)
        result += [
            rows.duration(f"All {count:,} clients have {verb}", NEVER if missing > 0 else figures[f"{half}_s"]),
            rows.failures(f"Clients that have not {verb}", missing, count),
            Row(f"CPU time per {verb} client", cost_ms, f"{cost_ms:.2f} ms", relative_margin=0.25),
        ]

    return [
        *result,
        rows.losses("Sessions lost", figures["expired"], count),
        rows.remark("Failed connections", f"{figures['refused']:,}"),
        rows.remark("The nodes' CPU time is limited", "yes" if setup.cpu_limit else "no"),
    ]
