#!/usr/bin/env python3
"""Measures how clusters of three and five voters behave on a network that only partly works.

    scripts/bench/topologies.py roost --binary target/release/roost --out roost.jsonl
    scripts/bench/topologies.py etcd --out etcd.jsonl
    scripts/bench/topologies.py zookeeper --only '5-down-*' --out zookeeper.jsonl
    scripts/bench/topologies.py table roost.jsonl etcd.jsonl zookeeper.jsonl
    scripts/bench/topologies.py list

Requires root, `ip`, `nft` and util-linux. roost and ZooKeeper also require kazoo.

Each topology gets a new cluster, because timers and routes that an earlier fault left behind would
affect the result. Each node has its own network namespace and keeps its data in memory. nftables
then breaks links between the nodes for 15 s. Clients can always reach every node. One client per
node writes through only that node, twice per second. Two more start there, know all nodes, and hold
a 5 s session.

The first, third and fourth rows of the table cover the last 6 s, when the fault has settled:

    Writes stop for good          No write succeeds through any node.
    Live sessions are lost        At least one session is gone after the links are repaired.
    Ready while its writes fail   A node passes most health checks, but none of its writes succeeds.
    Every connected node serves   The writes of no node in the connected majority pause for over 3 s.

A majority is connected if links that are intact in both directions join it, over any number of hops.
If the last row reports overload, use fewer --jobs or an optimized build.
"""

import argparse
import concurrent.futures
import contextlib
import fnmatch
import json
import logging
import os
import pathlib
import signal
import statistics
import subprocess
import sys
from collections.abc import Callable
from typing import Any

from partial_network.catalog import TOPOLOGIES, Topology
from partial_network.network import SANDBOX
from partial_network.systems import Etcd, Roost, System, ZooKeeper
from partial_network.trial import Trial

Result = dict[str, Any]

TRIAL_TIMEOUT_S = 180
# Only a trial that yields no result is repeated, never one with a bad result.
ATTEMPTS = 2
# If a thread waited this long for a CPU during the fault, overload may have caused the result.
CPU_WAIT_S_MAX = 3


def create_system(args: argparse.Namespace) -> System:
    if args.command == "roost":
        return Roost(args.binary)
    return Etcd() if args.command == "etcd" else ZooKeeper()


def run_trial(args: argparse.Namespace) -> None:
    """Measures one topology and prints its result. This is the first process in the sandbox."""
    if os.getpid() != 1:
        sys.exit("topologies: --trial only works inside the sandbox")

    # kazoo logs every lost connection.
    logging.disable()
    result = Trial(create_system(args), TOPOLOGIES[args.trial], args.logs).run()
    print(json.dumps(result), flush=True)

    # Do not wait for the clients' threads. The servers end with this process.
    os._exit(0)


def launch_trial(topology: Topology, arguments: list[str]) -> Result:
    """Runs this script with `arguments` in a new sandbox. The result has an `error` if that fails."""
    command = [*SANDBOX, sys.executable, __file__, *arguments, "--trial", topology.name]
    try:
        trial = subprocess.run(command, capture_output=True, text=True, timeout=TRIAL_TIMEOUT_S, check=True)
        return dict(json.loads(trial.stdout))
    except subprocess.TimeoutExpired:
        return {"error": f"no result after {TRIAL_TIMEOUT_S} s"}
    except subprocess.CalledProcessError as err:
        return {"error": err.stderr.strip().rpartition("\n")[2] or f"exit status {err.returncode}"}


def measure(topology: Topology) -> Result:
    """Runs trials until one has a result. The result has an `error` if none does."""
    for _ in range(ATTEMPTS):
        result = launch_trial(topology, sys.argv[1:])
        if "error" not in result:
            break
        print(f"topologies: {topology.name}: {result['error']}", file=sys.stderr)
    return result


def describe(result: Result) -> str:
    """Summarizes the result of one topology in a line."""
    if "error" in result:
        return f"{result['topology']:44} no result"

    notes = {
        "no connected majority": not result["connected_majority"],
        "writes stop": result["writes_stop"],
        f"{result['sessions_lost']} of {result['sessions']} sessions lost": result["sessions_lost"],
        f"{result['sessions_unknown']} sessions could not be checked": result["sessions_unknown"],
        f"ready but failing: {' '.join(result['ready_but_failing'])}": result["ready_but_failing"],
        f"not serving: {' '.join(result['connected_but_not_serving'])}": result["connected_but_not_serving"],
        f"exited: {' '.join(result['exited'])}": result["exited"],
        "the machine was overloaded": result["cpu_wait_s"] > CPU_WAIT_S_MAX,
    }
    summary = "; ".join(note for note, applies in notes.items() if applies)
    return f"{result['topology']:44} gap {result['longest_gap_s']:5.2f} s  {summary}".rstrip()


def count(results: list[Result], predicate: Callable[[Result], object]) -> str:
    return f"{sum(bool(predicate(result)) for result in results)} of {len(results)}" if results else ""


def summarize(results: list[Result]) -> dict[str, str]:
    """Returns the table's column for the results of one system."""
    measured = [result for result in results if "error" not in result]
    connected = [result for result in measured if result["connected_majority"]]
    diagnosed = [result for result in measured if result["doctor"]]
    gaps = [result["longest_gap_s"] for result in connected if not result["writes_stop"]]

    return {
        "Writes stop for good": count(connected, lambda result: result["writes_stop"]),
        "Live sessions are lost": count(measured, lambda result: result["sessions_lost"]),
        "A node is ready while its writes fail": count(measured, lambda result: result["ready_but_failing"]),
        "Every connected node serves clients": count(connected, lambda result: not result["connected_but_not_serving"]),
        "`roost doctor` names every broken link": count(diagnosed, lambda result: not result["doctor"]["missed"]),
        "Longest gap where writes resume: median, worst": (
            f"{statistics.median(gaps):.1f} s, {max(gaps):.1f} s" if gaps else ""
        ),
        "Sessions could not be checked": count(measured, lambda result: result["sessions_unknown"]),
        "No result, or the machine was overloaded": count(
            results, lambda result: "error" in result or result["cpu_wait_s"] > CPU_WAIT_S_MAX
        ),
    }


def print_table(columns: list[list[Result]]) -> None:
    summaries = [summarize(results) for results in columns]

    print("| | " + " | ".join(results[0]["system"] for results in columns) + " |")
    print("|---" * (len(columns) + 1) + "|")
    for row in summaries[0]:
        print(f"| {row} | " + " | ".join(summary[row] for summary in summaries) + " |")


def read_results(path: pathlib.Path) -> list[Result]:
    results = [json.loads(line) for line in path.read_text().splitlines()]
    if not results:
        sys.exit(f"topologies: {path} has no results")
    return results


def run_benchmark(args: argparse.Namespace) -> None:
    selected = [
        topology for name, topology in TOPOLOGIES.items() if any(fnmatch.fnmatch(name, glob) for glob in args.only)
    ]
    if not selected:
        sys.exit("topologies: no topology matches --only: see `topologies.py list`")
    if os.geteuid() != 0:
        sys.exit("topologies: creating network namespaces requires root")

    try:
        version = create_system(args).version()
    except (OSError, subprocess.CalledProcessError) as err:
        sys.exit(f"topologies: cannot run {args.command}: {err}")
    if args.logs:
        args.logs.mkdir(parents=True, exist_ok=True)

    # End immediately on Ctrl-C, without finishing the queue. The sandboxes end with this process.
    signal.signal(signal.SIGINT, signal.SIG_DFL)

    results = []
    with contextlib.ExitStack() as stack:
        out = stack.enter_context(open(args.out, "w"))
        pool = concurrent.futures.ThreadPoolExecutor(args.jobs)
        stack.callback(pool.shutdown, cancel_futures=True)

        for topology, measured in zip(selected, pool.map(measure, selected)):
            result = {"system": version, "topology": topology.name, **measured}
            results.append(result)
            print(json.dumps(result), file=out, flush=True)
            print(describe(result), flush=True)

    print()
    print_table([results])
    if any("error" in result for result in results):
        sys.exit(1)


def list_topologies() -> None:
    for name, topology in TOPOLOGIES.items():
        majority = "".join(sorted(topology.connected_majority())) or "none"
        down = f"; down: {topology.down}" if topology.down else ""
        stale = f"; old log: {topology.stale}" if topology.stale else ""
        print(
            f"{name:44} majority: {majority:6} {topology.fault.value} {' '.join(topology.broken_links())}{down}{stale}"
        )


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)

    for system in ("roost", "etcd", "zookeeper"):
        command = commands.add_parser(system, help=f"measure {system}")
        command.add_argument("--only", nargs="+", default=["*"], metavar="GLOB", help="select topologies by name")
        command.add_argument("--jobs", type=int, default=4, help="clusters that run at once (default: 4)")
        command.add_argument("--out", default=os.devnull, metavar="FILE", help="write the raw results as JSON lines")
        command.add_argument("--logs", type=pathlib.Path, metavar="DIR", help="keep the logs of the servers")
        command.add_argument("--trial", help=argparse.SUPPRESS)
        if system == "roost":
            command.add_argument("--binary", type=pathlib.Path, default="target/release/roost")

    table = commands.add_parser("table", help="print the table for earlier results, with a column per file")
    table.add_argument("files", nargs="+", type=pathlib.Path)
    commands.add_parser("list", help="list the topologies, in which A is the leader")
    return parser.parse_args()


def main() -> None:
    args = parse_args()
    if args.command == "list":
        list_topologies()
    elif args.command == "table":
        print_table([read_results(path) for path in args.files])
    elif args.trial:
        run_trial(args)
    else:
        run_benchmark(args)


if __name__ == "__main__":
    main()
