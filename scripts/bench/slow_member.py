#!/usr/bin/env python3
"""Checks that a member behind a narrow link catches up, holds nobody back, and is reported.

    scripts/bench/slow_member.py target/release/roost
    scripts/bench/slow_member.py target/release/roost --only long-snapshot --logs logs
    scripts/bench/slow_member.py target/release/roost --only long-snapshot --old OLD --old-nodes 3

Requires root, `ip`, `tc`, `nft`, util-linux and a C compiler. All trials take about 15 minutes.

Each trial gets a new three-node cluster with default settings, on a private network. Node 1 is the
leader, and node 3 or a new node 4 is the slow one. narrow_link/trials.py describes the trials. Exits
with status 1 if one of them fails.
"""

import argparse
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile

from imperfect.cluster import Setup
from imperfect.sandbox import raise_priority
from narrow_link.trials import TRIALS, Trial
from partial_network.network import SANDBOX


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=pathlib.Path, help="the binary to judge")
    parser.add_argument("--only", nargs="+", choices=list(TRIALS), default=list(TRIALS), help="select trials")
    parser.add_argument("--old", type=pathlib.Path, help="an earlier release, for a cluster of mixed versions")
    parser.add_argument("--old-nodes", nargs="+", type=int, default=[], metavar="NODE", help="the nodes that run it")
    parser.add_argument("--logs", type=pathlib.Path, metavar="DIR", help="keep the logs of the nodes")
    # Only the process inside the sandbox gets this.
    parser.add_argument("--run-in", nargs=2, help=argparse.SUPPRESS)

    args = parser.parse_args()
    if args.old_nodes and not args.old:
        parser.error("--old-nodes requires --old")
    return args


def run_inside(args: argparse.Namespace) -> bool:
    """Runs one trial as the first process in the sandbox, whose exit stops the nodes."""
    name, directory = args.run_in
    binary = args.binary.resolve()
    raise_priority()

    trial = Trial(Setup(binary, (args.old or binary).resolve(), binary, pathlib.Path(directory), []), args.old_nodes)
    TRIALS[name](trial)
    return trial.has_passed


def run_in_sandbox(name: str, logs: pathlib.Path | None) -> bool:
    print(name, flush=True)
    with tempfile.TemporaryDirectory(prefix="roost-slow-member-") as directory:
        # In a session of its own, the trial's priority does not apply to the caller's other work.
        command = [*SANDBOX, sys.executable, *sys.argv, "--run-in", name, directory]
        trial = subprocess.run(command, start_new_session=True, check=False)
        if logs:
            logs.mkdir(parents=True, exist_ok=True)
            for log in pathlib.Path(directory).glob("*.log"):
                shutil.copy(log, logs / f"{name}.{log.name}")
    return trial.returncode == 0


def main() -> None:
    args = parse_args()
    if os.geteuid() != 0:
        sys.exit("slow_member: creating network namespaces requires root")
    if args.run_in:
        sys.exit(0 if run_inside(args) else 1)

    failed = [name for name in args.only if not run_in_sandbox(name, args.logs)]
    print(f"\n{len(args.only) - len(failed)} of {len(args.only)} trials passed.")
    if failed:
        sys.exit(f"To repeat the others, add: --only {' '.join(failed)}")


if __name__ == "__main__":
    main()
