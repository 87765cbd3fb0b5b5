#!/usr/bin/env python3
"""Runs two roost binaries through ordinary, imperfect conditions, and compares what clients saw.

    scripts/bench/conditions.py OLD NEW
    scripts/bench/conditions.py OLD NEW --only links-pause,quiet --logs logs
    scripts/bench/conditions.py --list

Requires root, `ip`, `nft`, util-linux, Node.js and a C compiler. A full run takes about 20 minutes
on two cores. Build both binaries with the same profile. Unoptimized builds are enough for
everything but throughput and the storm.

For each condition, each binary gets a new three-node cluster in strict mode, with default timing,
on a private network. The storm, the deployment and the secured restarts have their own clients. In
the other conditions, these start on every node:

    6 ZooKeeper clients   6 s sessions, with the timing of the Java client. Two hold a lock, one
                          holds a service instance, two read, and one only pings.
    1 etcd client         Holds a lock under a 5 s lease, with the timing of the Go client.
    1 HTTP stream         Watches a znode.
    HTTP requests         A read and a write per second with a 5 s timeout, and health checks.

Lock holders have their own rows, because a guarantee in docs/guides/GUARANTEES.md makes a node hold back
its replies to them. Counts that are zero for both binaries are not printed. Two marks can appear:

    WORSE   NEW is worse than OLD, by more than the noise that imperfect/rows.py allows.
    FAILS   NEW never achieved what the condition requires, even if OLD did not either.

Exits with status 1 if a row has a mark, or if a condition has no result.
"""

import argparse
import concurrent.futures
import os
import pathlib
import shutil
import signal
import sys
import time
from collections.abc import Iterator

from imperfect.catalog import BY_NAME, CONDITIONS, Condition, Load
from imperfect.load import is_optimized
from imperfect.report import print_condition
from imperfect.sandbox import Launcher, Result
from partial_network.systems import Roost

TOOLS = ("ip", "nft", "cc", "node", "unshare", "nsenter", "setpriv", "taskset")


def compare(launcher: Launcher, condition: Condition) -> tuple[Result, Result]:
    """Returns the results of the old and the new binary."""
    with concurrent.futures.ThreadPoolExecutor(1 if condition.load is Load.HEAVY else 2) as pool:
        old = pool.submit(launcher.measure, condition, is_new=False)
        new = pool.submit(launcher.measure, condition, is_new=True)
        return old.result(), new.result()


def compare_all(
    launcher: Launcher, conditions: list[Condition], jobs: int
) -> Iterator[tuple[Condition, Result, Result]]:
    """Yields the results of each condition as soon as it has finished."""
    light = [condition for condition in conditions if condition.load is Load.LIGHT]
    busy = [condition for condition in conditions if condition.load is not Load.LIGHT]

    for group, workers in ((light, jobs), (busy, 1)):
        with concurrent.futures.ThreadPoolExecutor(workers) as pool:
            futures = {pool.submit(compare, launcher, condition): condition for condition in group}
            for future in concurrent.futures.as_completed(futures):
                if launcher.cancelled.is_set():
                    pool.shutdown(cancel_futures=True)
                    return
                yield futures[future], *future.result()


def check_requirements(old: pathlib.Path, new: pathlib.Path) -> None:
    if os.geteuid() != 0:
        sys.exit("conditions: creating network namespaces requires root")
    if missing := [tool for tool in TOOLS if not shutil.which(tool)]:
        sys.exit(f"conditions: install these programs first: {', '.join(missing)}")

    for binary in (old, new):
        if not (binary.is_file() and os.access(binary, os.X_OK)):
            sys.exit(f"conditions: {binary} is not an executable file")
    if is_optimized(old) != is_optimized(new):
        sys.exit("conditions: only one of the binaries is optimized: build both with the same profile")


def parse_names(text: str) -> list[Condition]:
    names = text.split(",")
    if unknown := [name for name in names if name not in BY_NAME]:
        raise argparse.ArgumentTypeError(f"unknown condition {', '.join(unknown)}: see --list")
    return [condition for condition in CONDITIONS if condition.name in names]


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old", nargs="?", type=pathlib.Path, metavar="OLD", help="the binary to compare with")
    parser.add_argument("new", nargs="?", type=pathlib.Path, metavar="NEW", help="the binary to judge")
    parser.add_argument("--list", action="store_true", help="list the conditions")
    parser.add_argument("--only", type=parse_names, default=CONDITIONS, metavar="NAME,...", help="select conditions")
    parser.add_argument("--jobs", type=int, help="light conditions at once (default: 1 per CPU, or 2 if optimized)")
    parser.add_argument("--logs", type=pathlib.Path, metavar="DIR", help="keep the logs of the nodes")

    args = parser.parse_args()
    if not args.list and args.new is None:
        parser.error("OLD and NEW are required")
    if args.jobs is not None and args.jobs < 1:
        parser.error("--jobs must be at least 1")
    return args


def main() -> None:
    args = parse_args()
    if args.list:
        for condition in CONDITIONS:
            print(f"{condition.name:20} {condition.description}")
        return

    check_requirements(args.old, args.new)
    if args.logs:
        args.logs.mkdir(parents=True, exist_ok=True)
    print(f"OLD: {Roost(args.old).version()} ({args.old})")
    print(f"NEW: {Roost(args.new).version()} ({args.new})", flush=True)

    # Let the trials end in order, so that their directories and control groups are removed.
    launcher = Launcher(args.old.resolve(), args.new.resolve(), args.logs)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: launcher.cancelled.set())

    are_optimized = is_optimized(args.new)
    # Even when idle, the two unoptimized clusters of a condition need most of a CPU.
    jobs = args.jobs or len(os.sched_getaffinity(0)) * (2 if are_optimized else 1)

    start = time.monotonic()
    failed = []
    for condition, old, new in compare_all(launcher, args.only, jobs):
        if not print_condition(condition, old, new, are_optimized):
            failed.append(condition.name)

    if launcher.cancelled.is_set():
        sys.exit("conditions: interrupted")
    print(
        f"\n{len(args.only) - len(failed)} of {len(args.only)} conditions passed in {time.monotonic() - start:.0f} s."
    )
    if failed:
        print(f"To repeat the others, add: --only {','.join(failed)}")
        sys.exit(1)


if __name__ == "__main__":
    main()
