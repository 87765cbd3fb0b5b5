#!/usr/bin/env python3
"""Compares roost binaries under more load than they can serve.

    scripts/bench/overload.py OLD NEW
    scripts/bench/overload.py OLD NEW --only dead-lock,newcomers --rounds 3
    scripts/bench/overload.py NEW --only open,secured --generator OLD

Each case starts three new nodes on loopback. Use optimized binaries and an idle machine. Two binaries
take up to 15 minutes on two cores. A binary can also be a script that ends with `exec roost "$@"`.

cases:
  open        6,000 providers are replaced under 4,000 consumers.
  secured     The same with TLS and a user for each service. Then all nodes restart.
  storm-zk, storm-zk-tls, storm-http, storm-etcd
              10,000 clients (4,000 with TLS) connect at once, lose their connections, and return.
  dead-lock   200 clients send stale lookups to a follower with a quarter of a core, each time on a
              new connection. A lock holder that only used the leader dies. The follower also serves
              a probe and 40 sessions of 3 s, half of which reconnect for each heartbeat.
  readers     The same with 4,000 readers that keep their connections, and half a core.
  linearizable
              The same with 3,000 such readers, whose lookups are linearizable, and a tenth of a core.
  in-turn     Like dead-lock, with 400 linearizable readers and a tenth of a core. One client renews
              all 40 sessions in turn, which takes longer than their timeout.
  impatient   1,500 readers, whose lookups are linearizable, at a follower with a tenth of a core. 18 sessions
              of 6 s reconnect for each heartbeat, and give it up after 2 s. If heartbeats time out, the
              dead lock lasts too. An optimized binary needs --scale 4 or a busy machine for that.
  newcomers   500 clients connect to a follower with half a core, which 64 readers keep busy.
  throttled   A secured deployment of 2,100 providers, while all nodes share 35% of a core. Unlike in
              `secured`, the nodes are then much slower than their clients.
  starved     19,900 Curator clients register while all nodes share a third of a core. Then a new
              cluster serves only the pings of as many sessions as got in.
The last eight require root, because they throttle the nodes with a cgroup.

figures:
  cpu_s               The CPU time of all nodes. read_cpu_us and ping_us are the same per request.
  client_cpu_s        The CPU time of `roost bench`, which competes with the nodes.
  lost                Sessions that expired although their client was alive.
  expired             All expired sessions, including those whose client gave up while opening them.
  copies              Attempts that started while another attempt of the request was still open.
  failed              Attempts that timed out or were rejected.
  entries             Entries that were added to the Raft log.
  lock_s              How long the dead holder kept its lock, with a session of 3 s.
  slowest_s           How long the last newcomer waited for its first response.
  reads_per_newcomer  How many requests of the busy readers were served for each newcomer.
  quota_percent       How much of the starved nodes' CPU limit the idle sessions use.

The final table shows the median of the rounds (the maximum for lost and expired), and its ratio to
the first binary's. A phase that reaches its time limit is marked as incomplete, which is a result
like any other. Exits with status 1 only if a case could not be measured.
"""

import argparse
import dataclasses
import itertools
import json
import pathlib
import resource
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial

from deploy import parse_binary
from overloaded import busy_node, deployments, storms
from overloaded.bystanders import Sessions
from overloaded.nodes import REQUEST_ERRORS
from overloaded.report import Result, format_line, format_table
from overloaded.trial import Phases, Trial

read_linearizably = partial(busy_node.read_beside_sessions, cores=0.1, consistency="linearizable")
IMPATIENT_SESSIONS = Sessions(count=18, timeout_s=6, request_timeout_s=2, reuses_connections=False)

CASES: dict[str, Callable[[Trial], Phases]] = {
    "open": partial(deployments.replace_providers, is_secure=False),
    "secured": partial(deployments.replace_providers, is_secure=True),
    "storm-zk": partial(storms.reconnect, protocol="zookeeper", clients=10_000),
    "storm-zk-tls": partial(storms.reconnect, protocol="zookeeper", clients=4_000, is_secure=True),
    "storm-http": partial(storms.reconnect, protocol="http", clients=10_000),
    "storm-etcd": partial(storms.reconnect, protocol="etcd", clients=10_000),
    "dead-lock": partial(busy_node.read_beside_sessions, readers=200, cores=0.25, keeps_alive=False),
    "readers": partial(busy_node.read_beside_sessions, readers=4_000, cores=0.5, keeps_alive=True),
    "linearizable": partial(read_linearizably, readers=3_000, keeps_alive=True),
    "in-turn": partial(read_linearizably, readers=400, keeps_alive=False, sessions=Sessions(per_client=40)),
    "impatient": partial(read_linearizably, readers=1_500, keeps_alive=True, sessions=IMPATIENT_SESSIONS),
    "newcomers": busy_node.admit_newcomers,
    "throttled": partial(deployments.replace_providers, is_secure=True, cores=0.35),
    "starved": storms.register_starved,
}


def parse_cases(text: str) -> list[str]:
    names = text.split(",")
    for name in names:
        if name not in CASES:
            raise argparse.ArgumentTypeError(f"unknown case {name!r}: choose from {', '.join(CASES)}")
    return names


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="+", type=parse_binary, metavar="BINARY", help="the first is the baseline")
    parser.add_argument("--only", type=parse_cases, default=list(CASES), metavar="CASE,...", help="default: all cases")
    parser.add_argument("--rounds", type=int, default=1, metavar="N", help="runs of each case, with alternating binaries")
    parser.add_argument("--scale", type=float, default=1, metavar="F", help="multiplies the numbers of clients")
    parser.add_argument("--generator", type=parse_binary, metavar="BINARY", help="runs `roost bench` for all binaries")
    parser.add_argument("--json", type=pathlib.Path, metavar="FILE", help="also write every result to this file")

    args = parser.parse_args()
    if not (args.rounds > 0 and args.scale > 0):
        parser.error("--rounds and --scale must be positive")
    return args


def label_binaries(paths: list[pathlib.Path]) -> dict[str, pathlib.Path]:
    """Labels the binaries with their file names, and also with their positions if those are ambiguous."""
    by_name = {path.name: path for path in paths}
    if len(by_name) == len(paths):
        return by_name
    return {f"{path.name}#{number}": path for number, path in enumerate(paths, 1)}


def main() -> int:
    args = parse_args()
    binaries = label_binaries(args.binaries)

    # Every client needs a socket on its node.
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # Unwind on SIGTERM too, so that no cgroup or generator is left behind.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    status = 0
    results = []
    wall_s = dict.fromkeys(args.only, 0.0)
    for case, number, (label, binary) in itertools.product(args.only, range(1, args.rounds + 1), binaries.items()):
        start_s = time.monotonic()
        try:
            for phase in CASES[case](Trial(binary, args.generator or binary, args.scale)):
                results.append(Result(label, number, case, phase.name, phase.is_complete, phase.figures))
                print(format_line(results[-1]), flush=True)
        # The modules that start clusters and generators report failures with SystemExit.
        except (SystemExit, subprocess.CalledProcessError, *REQUEST_ERRORS) as err:
            print(f"{case} {label}: FAILED: {err}", flush=True)
            status = 1

        wall_s[case] += time.monotonic() - start_s
        if args.json:
            args.json.write_text(json.dumps([dataclasses.asdict(result) for result in results], indent=2) + "\n")

    if len(binaries) > 1 or args.rounds > 1:
        print(f"\n{format_table(results, list(binaries))}\n")
    print("Wall time:", ", ".join(f"{case} {seconds:.0f} s" for case, seconds in wall_s.items()))
    return status


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("overload: interrupted")
