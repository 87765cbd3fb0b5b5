#!/usr/bin/env python3
"""Measures how one buggy client affects the well-behaved ones, in roost, ZooKeeper and etcd.

    cargo build --profile dist
    scripts/bench/fairness.py

Each system has three servers with default settings. Twelve providers each register, send a heartbeat
and deregister five times a second. Once a second, another client opens a session and falls silent.
Beside them runs one buggy client at a time. The script prints a Markdown table.

It needs what scripts/install-zookeeper.sh and scripts/install-etcd.sh install.
"""

import argparse
import collections
import multiprocessing
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

from servers import Servers, build
from shared_cluster.bugs import BUGS, Target, prepare
from shared_cluster.clients import Client, EtcdClient, ZooKeeperClient
from shared_cluster.observers import EXPIRING_SESSION_S, Observations, observe

# For each system: the kind of server, its protocol, and the variable that has its addresses.
SYSTEMS = {
    "roost-zookeeper": ("roost", "zookeeper", "ROOST_ZK"),
    "zookeeper": ("zookeeper", "zookeeper", "ROOST_ZK"),
    "roost-etcd": ("roost", "etcd", "ROOST_ETCD"),
    "etcd": ("etcd", "etcd", "ROOST_ZK"),
}
CLIENTS: dict[str, type[Client]] = {"zookeeper": ZooKeeperClient, "etcd": EtcdClient}
# Lets the JVM compile its hot paths.
WARM_UP_S = 5
# How long a buggy client runs before the measurement begins, and how long the servers rest after it.
SETTLE_S = 2


def measure(target: Target, bug: Callable[[Target], None] | None, seconds: int) -> Observations:
    if bug is None:
        return observe(target, seconds)

    process = multiprocessing.Process(target=bug, args=(target,), daemon=True)
    process.start()
    try:
        time.sleep(SETTLE_S)
        seen = observe(target, seconds)
        if not process.is_alive():
            raise SystemExit("fairness: the buggy client stopped early, so the figures would be too good")
        return seen
    finally:
        process.kill()
        process.join()
        time.sleep(SETTLE_S)


def format_p99(latencies_s: list[float]) -> str:
    if not latencies_s:
        return "none"
    return f"{sorted(latencies_s)[len(latencies_s) * 99 // 100] * 1000:,.0f}"


def print_row(bug: str, system: str, seen: Observations) -> None:
    expiry = f"{max(seen.expiry_delays):.1f}" if seen.expiry_delays else "none"
    cells = [bug, system, str(len(seen.failures)), format_p99(seen.registrations), format_p99(seen.heartbeats), expiry]
    print("|", " | ".join(cells), "|", flush=True)

    for failure, count in collections.Counter(seen.failures).most_common(3):
        print(f"fairness: {count} times: {failure}", file=sys.stderr)


def measure_system(system: str, args: argparse.Namespace, load_program: str) -> None:
    kind, protocol, variable = SYSTEMS[system]
    options = ["--etcd"] if kind == "roost" else []

    with Servers(kind, args.binary, args.dir, options=options) as servers:  # type: ignore[no-untyped-call]
        addresses = servers.env[variable]
        pairs = [address.rsplit(":", 1) for address in addresses.split(",")]
        environment = {**os.environ, "BENCH_PROTOCOL": protocol, "BENCH_SERVERS": addresses}
        target = Target(CLIENTS[protocol], [(host, int(port)) for host, port in pairs], load_program, environment)

        for arguments in (["fill", "1001"], ["mixed", "50", "256", str(WARM_UP_S)]):
            subprocess.run([load_program, *arguments], env=environment, stdout=subprocess.DEVNULL, check=True)
        prepare(target)

        for name, bug in BUGS.items():
            print_row(name, system, measure(target, bug, args.seconds))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default="target/dist/roost", help="the roost binary")
    parser.add_argument("--system", action="append", choices=SYSTEMS, help="measure only this system; repeatable")
    parser.add_argument("--seconds", type=int, default=10, choices=range(EXPIRING_SESSION_S + 1, 31), metavar="5-30",
                        help="how long to measure beside each buggy client")
    parser.add_argument("--dir", help="where the servers keep their files")
    args = parser.parse_args()

    print("| Buggy client | System | Failed requests | Registration p99 (ms) | Heartbeat p99 (ms) | Latest expiry (s) |")
    print("|---" * 6 + "|")
    with tempfile.TemporaryDirectory() as directory:
        load_program = str(build("load", directory))  # type: ignore[no-untyped-call]
        for system in args.system or SYSTEMS:
            measure_system(system, args, load_program)


if __name__ == "__main__":
    main()
