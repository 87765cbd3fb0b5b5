#!/usr/bin/env python3
"""Measures roost, ZooKeeper and etcd, and prints the table of docs/PERFORMANCE.md.

    cargo build --profile dist && scripts/bench/compare.py

Takes 8 minutes on a machine that does nothing else; --quick shows in two minutes whether everything works. Each system has three
servers with their defaults. All run at the same time, and take turns with loads of a second, so that a machine whose speed varies is as slow
for one as for the others. They get the same requests, and eight share a connection. The table has the medians, also of the ratios. A load that
fails leaves its cells empty, and stderr says why.

Needs what scripts/install-zookeeper.sh and scripts/install-etcd.sh install. If the PATH has another etcd first, it is
measured instead, and the ZooKeeper in ZOOKEEPER_JARS if that is set.
"""

import argparse
import contextlib
import json
import os
import pathlib
import re
import resource
import statistics
import subprocess
import sys
import tempfile
import time
import timeit

from servers import HERE, JARS, Servers, build

TARGET = HERE.parents[1] / os.environ.get("CARGO_TARGET_DIR", "target")
HTTP = "roost over HTTP"
# For each column: the system, the protocol, and the variable with the addresses.
KINDS = {
    "roost": ("roost", "zookeeper", "ROOST_ZK"),
    HTTP: ("roost", "http", "ROOST_HTTP"),
    "roost as etcd": ("roost", "etcd", "ROOST_ETCD"),
    "zookeeper": ("zookeeper", "zookeeper", "ROOST_ZK"),
    "etcd": ("etcd", "etcd", "ROOST_ZK"),
}
SYSTEMS = ("roost", "zookeeper", "etcd")
# The other systems, and the commands that print their versions.
VERSIONS = {
    "zookeeper": ("java", "-cp", f"{JARS}/zookeeper.jar", "org.apache.zookeeper.version.VersionInfoMain"),
    "etcd": ("etcd", "--version"),
}
FULL = {"rounds": 9, "warm_up_s": 10, "subscribers": 10_000, "znodes": 100_000}
QUICK = {"rounds": 1, "warm_up_s": 1, "subscribers": 500, "znodes": 5_000}
SECONDS = 1
# Subscribers take long to connect, so only these rounds have some.
ROUNDS_WITH_SUBSCRIBERS = 3
# Percentage of reads, and requests under way. Reads come first, while the servers finish the writes of the warm-up.
MIXES = {"reads": (100, 256), "one writer": (0, 1), "writes": (0, 256), "many writes": (0, 1024), "mixed": (90, 256)}
LATENCIES = ("p50_ms", "p99_ms", "max_ms")
# The name of a row, its load, its figures and their decimals.
ROWS = (
    ("one writer: p50, p99, max ms", "one writer", LATENCIES, 1),
    ("one writer: server CPU per write, µs", "one writer", ("cpu_us",), 0),
    ("writes/s", "writes", ("per_s",), 0),
    ("writes: p50, p99, max ms", "writes", LATENCIES, 1),
    ("writes: server CPU per write, µs", "writes", ("cpu_us",), 0),
    ("1,024 writes under way: writes/s", "many writes", ("per_s",), 0),
    ("1,024 writes under way: server CPU per write, µs", "many writes", ("cpu_us",), 0),
    ("reads/s", "reads", ("per_s",), 0),
    ("reads: p50, p99, max ms", "reads", LATENCIES, 1),
    ("90 % reads, 10 % writes, per s", "mixed", ("per_s",), 0),
    ("90 % reads, 10 % writes: p50, p99, max ms", "mixed", LATENCIES, 1),
    ("a change to {subscribers:,} subscribers: deliveries/s", "changes", ("per_s",), 0),
    ("a change to {subscribers:,} subscribers: p50, p99, max ms", "changes", LATENCIES, 0),
    ("memory per node with {znodes:,} znodes, MiB", "memory", ("mib",), 0),
    ("this machine: a fixed loop, ms", "machine", ("loop_ms",), 0),
    ("this machine: `fdatasync`, ms", "machine", ("sync_ms",), 2),
)
# After the last znode, so that what is only garbage by now can be collected.
SETTLE_S = 5


def machine_speed(directory):
    """Returns how long a fixed loop takes, and how long the disk takes to append 4 KB."""
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        syncs = timeit.repeat(lambda: (file.write(bytes(4096)), os.fdatasync(file.fileno())), number=1, repeat=100)
    return {"loop_ms": timeit.timeit(number=20_000_000) * 1e3, "sync_ms": statistics.median(syncs) * 1e3}


def run(servers, *command):
    """Returns the figures of a load, with what each request costs the servers; none if the load fails."""
    cpu_s = servers.cpu_s()
    done = subprocess.run([*map(str, command)], env=servers.env, stdout=subprocess.PIPE, text=True)
    found = json.loads(done.stdout) if done.returncode == 0 else {}
    # A refusal is no work done, so figures with refusals compare nothing.
    if not found.get("ops") or any(found["errors"].values()):
        print(f"bench: failed: {done.args} {done.stdout}", file=sys.stderr)
        return {}
    latencies = {name: found["latencies"][0][1][name.replace("ms", "us")] / 1e3 for name in LATENCIES}
    cpu_us = (servers.cpu_s() - cpu_s) * 1e6 / found["ops"]
    return {"per_s": found["ops_per_s"], "cpu_us": cpu_us, **latencies}


def started(system, args):
    """Returns three servers, with the options that every column needs."""
    return Servers(system, args.binary, args.dir, options=["--etcd"] if system == "roost" else [])


def select(servers, kind):
    """Lets the next loads use the protocol of a column."""
    _, protocol, addresses = KINDS[kind]
    servers.env |= {"BENCH_PROTOCOL": protocol, "BENCH_SERVERS": servers.env[addresses]}


def prepare(servers, kind, args):
    """Writes what a column reads, and lets the JVM compile what matters, and files get their first size."""
    select(servers, kind)
    if kind != HTTP:
        run(servers, args.load, "fill", 1001)
    run(servers, args.load, "mixed", 50, 256, args.warm_up_s)


def measure(servers, kind, args, has_subscribers):
    """Returns the figures of one column by load."""
    select(servers, kind)
    figures = {"machine": machine_speed(args.dir)}
    figures |= {name: run(servers, args.load, "mixed", *mix, SECONDS) for name, mix in MIXES.items()}
    if has_subscribers:
        figures["changes"] = notify(servers, kind, args)
    return figures


def notify(servers, kind, args):
    """Returns the figures of a change that is delivered to many subscribers."""
    changes = (args.load, "watch", args.subscribers, SECONDS)
    if kind == HTTP:
        endpoints = ",".join(f"http://{address}" for address in servers.env["ROOST_HTTP"].split(","))
        changes = (args.binary, "--json", f"--endpoint={endpoints}", "bench", "fanout", f"--watchers={args.subscribers}", "--changes=1")
    return run(servers, *changes)


def memory(kind, args):
    """Returns the memory of new servers that hold many znodes."""
    with started(KINDS[kind][0], args) as servers:
        select(servers, kind)
        if not run(servers, args.load, "fill", args.znodes):
            return {}
        time.sleep(SETTLE_S)
        return {"mib": servers.total("status", "VmRSS") / len(servers.pids) / 1024}


def version(kind):
    told = subprocess.run(VERSIONS[kind], stdout=subprocess.PIPE, text=True).stdout
    return re.search(r"\d+(\.\d+)+", told)[0]


def show(rounds, args):
    """Prints the table. The last columns divide the first figures of a row."""
    others = (f"ZooKeeper {version('zookeeper')}", f"etcd {version('etcd')}")
    heads = (*list(KINDS)[:-2], *others, "roost / ZooKeeper", "roost as etcd / etcd")
    print("| |", " | ".join(heads), "|")
    print("|---" * (1 + len(heads)) + "|")
    for label, load, names, decimals in ROWS:
        cells = []
        for kind in KINDS:
            served = [results[kind][load] for results in rounds if results.get(kind, {}).get(load)]
            medians = [statistics.median(figures[name] for figures in served) for name in names if served]
            cells.append(", ".join(f"{value:,.{decimals}f}" for value in medians))
        for pair in (("roost", "zookeeper"), ("roost as etcd", "etcd")):
            both = [[results.get(kind, {}).get(load) for kind in pair] for results in rounds]
            ratios = [own[names[0]] / other[names[0]] for own, other in both if own and other]
            cells.append(f"{statistics.median(ratios):.2f}" if ratios else "")
        print("|", " | ".join([label.format(**vars(args)), *cells]), "|")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, default=TARGET / "dist/roost", help="roost")
    parser.add_argument("--quick", action="store_true", help="short loads, which only show that everything works")
    parser.add_argument("--dir", help="where the servers' files go: its disk is what is measured")
    parser.add_argument("--json", type=pathlib.Path, help="file for the figures of all rounds")
    args = parser.parse_args()
    vars(args).update(QUICK if args.quick else FULL)
    # For the sockets of all subscribers.
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    rounds = []
    with tempfile.TemporaryDirectory() as directory:
        args.load = build("load", directory)
        with contextlib.ExitStack() as running:
            systems = {system: running.enter_context(started(system, args)) for system in SYSTEMS}
            servers = {kind: systems[system] for kind, (system, _, _) in KINDS.items()}
            for kind in KINDS:
                prepare(servers[kind], kind, args)
            for number in range(args.rounds):
                print(f"bench: round {number + 1} of {args.rounds}", file=sys.stderr)
                has_subscribers = number < ROUNDS_WITH_SUBSCRIBERS
                rounds.append({kind: measure(servers[kind], kind, args, has_subscribers) for kind in KINDS})
        for kind in KINDS:
            if kind != HTTP:
                rounds[0][kind]["memory"] = memory(kind, args)
    if args.json:
        args.json.write_text(json.dumps(rounds, indent=2) + "\n")
    show(rounds, args)


if __name__ == "__main__":
    main()
