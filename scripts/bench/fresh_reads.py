#!/usr/bin/env python3
"""Measures how often a ZooKeeper client reads stale data at a follower, and what fresh data costs.

    scripts/bench/fresh_reads.py --binary NEW [--release OLD] [--publish]

Compares roost, roost with zk.linearizable_reads, an earlier release and ZooKeeper. Each has three
servers on this machine, and they take turns. Takes under two minutes. Requires an otherwise idle
machine, ZooKeeper and a C compiler.
"""

# mypy: allow-untyped-calls

import argparse
import contextlib
import http.client
import json
import pathlib
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator

import compare
from imperfect.disks import Disk, build_library, slow_syncs
from measurement import page, programs
from measurement.running import take_turns
from measurement.tables import Table
from servers import Servers, build
from shared_cluster.clients import ZooKeeperClient

TITLE = "Reads at a follower"
RESULTS = programs.ROOT / page.RESULTS / "fresh_reads.json"

SESSION_S = 30
# Each round of a test for stale reads makes this many writes, at most one per interval.
PROBES = 100
PROBE_INTERVAL_S = 0.01
SLOW_SYNC_MS = 50

FAST_DISK = "Stale reads right after a write at the leader"
SLOW_DISK = f"The same, if the follower's disk syncs in {SLOW_SYNC_MS} ms"
# The loads of compare.py, by the label of their row.
LOADS = {"Reads per second": "reads", "Writes per second": "writes", "Writes per second, single writer": "one writer"}

# The figures of one system in one round, by the label of their row.
Round = dict[str, float]


def find_leader(servers: Servers) -> int:
    with contextlib.closing(http.client.HTTPConnection(servers.env["ROOST_CONTROL"])) as control:
        control.request("GET", "/leader")
        leader = int(control.getresponse().read())

    if not leader:
        raise SystemExit("fresh_reads: the servers have no leader")
    return leader


@contextlib.contextmanager
def connect(servers: Servers, number: int) -> Iterator[ZooKeeperClient]:
    host, port = servers.env["ROOST_ZK"].split(",")[number - 1].split(":")
    client = ZooKeeperClient((host, int(port)), host, SESSION_S)
    try:
        yield client
    finally:
        client.disconnect()


def count_stale_reads(servers: Servers, leader: int, follower: int) -> int:
    """Creates znodes at the leader, and looks for each at the follower as soon as it is acknowledged."""
    stale = 0
    with connect(servers, leader) as writer, connect(servers, follower) as reader:
        for _ in range(PROBES):
            next_at = time.monotonic() + PROBE_INTERVAL_S
            path = f"/probe-{time.monotonic_ns()}"

            writer.create(path, b"", is_ephemeral=False)
            stale += not reader.exists(path)
            time.sleep(max(0, next_at - time.monotonic()))
    return stale


def run_load(servers: Servers, *command: object) -> float:
    """Returns the requests per second of the load generator."""
    figures = compare.run(servers, *command)
    if not figures:
        raise SystemExit("fresh_reads: the load generator failed, or the servers rejected requests")
    return float(figures["per_s"])


def measure_round(servers: Servers, number: int, generator: pathlib.Path, library: pathlib.Path) -> Round:
    # The leader tells one follower before the other, so the rounds alternate between them.
    leader = find_leader(servers)
    follower = (leader + number % 2) % 3 + 1

    figures: Round = {FAST_DISK: count_stale_reads(servers, leader, follower)}
    with slow_syncs([Disk(servers.dir / f"servers/{follower}", library)], SLOW_SYNC_MS):
        figures[SLOW_DISK] = count_stale_reads(servers, leader, follower)

    for label, load in LOADS.items():
        figures[label] = run_load(servers, generator, "mixed", *compare.MIXES[load], compare.SECONDS)
    return figures


def read_version(binary: pathlib.Path) -> str:
    return subprocess.check_output([binary, "--version"], text=True).strip()


def measure(args: argparse.Namespace, scratch: pathlib.Path) -> dict[str, list[Round]]:
    """Returns the rounds of each system, by the heading of its column."""
    generator = build("load", scratch)
    library = build_library(scratch)
    # Each server runs in its own directory, so relative paths give each its own disk.
    within = ["env", *(f"{name}={value}" for name, value in Disk(pathlib.Path(), library).environment.items())]

    zookeeper = f"ZooKeeper {programs.zookeeper_version()}"
    systems = {
        "roost": Servers("roost", args.binary, scratch, within),
        "roost, linearizable reads": Servers("roost", args.binary, scratch, within, ["--linearizable-reads"]),
        zookeeper: Servers("zookeeper", args.binary, scratch, within),
    }
    if args.release:
        systems[read_version(args.release)] = Servers("roost", args.release, scratch, within)

    rounds: dict[str, list[Round]] = {name: [] for name in systems}
    with contextlib.ExitStack() as running:
        for name, servers in systems.items():
            running.enter_context(servers)
            warm_up_s = args.warm_up if name == zookeeper else 1
            compare.prepare(servers, "zookeeper", argparse.Namespace(load=generator, warm_up_s=warm_up_s))

        for number in range(1, args.rounds + 1):
            for name in take_turns(list(systems), number):
                rounds[name].append(measure_round(systems[name], number, generator, library))
    return rounds


def format_cell(label: str, rounds: list[Round]) -> str:
    values = [figures[label] for figures in rounds]
    if label in LOADS:
        return f"{statistics.median(values):,.0f}"
    return f"{sum(values):,.0f} of {PROBES * len(values):,}"


def publish(args: argparse.Namespace, rounds: dict[str, list[Round]], table: Table) -> None:
    setup = {
        "binary": programs.describe_binary(args.binary),
        "release": args.release and programs.describe_binary(args.release),
        "machine": programs.describe_machine(),
        "jvm_warm_up_s": args.warm_up,
    }
    RESULTS.write_text(json.dumps({"setup": setup, "rounds": rounds}, indent=2) + "\n")

    path = programs.ROOT / page.PAGE
    path.write_text(page.replace_table(path.read_text(), TITLE, table))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, required=True, help="an optimized build of roost")
    parser.add_argument("--release", type=pathlib.Path, help="a release, built with the same profile")
    parser.add_argument("--rounds", type=int, default=3, help="each takes about 22 s (default: 3)")
    parser.add_argument("--warm-up", type=int, default=30, metavar="SECONDS", help="ZooKeeper's warm-up (default: 30)")
    parser.add_argument("--dir", help="where the servers' files go: its disk is what is measured")
    parser.add_argument("--publish", action="store_true", help=f"write the table to {page.PAGE}, and keep the rounds")
    args = parser.parse_args()

    with tempfile.TemporaryDirectory(prefix="roost-fresh-reads-", dir=args.dir) as scratch:
        rounds = measure(args, pathlib.Path(scratch).resolve())

    table = [["", *rounds]]
    for label in (FAST_DISK, SLOW_DISK, *LOADS):
        table.append([label, *(format_cell(label, system_rounds) for system_rounds in rounds.values())])

    print(page.format_table(TITLE, table), end="")
    if args.publish:
        publish(args, rounds, table)


if __name__ == "__main__":
    main()
