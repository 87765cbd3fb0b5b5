#!/usr/bin/env python3
"""Replaces every instance of a large service, and counts the calls that its consumers lose.

    cargo build --release --bin roost --example consumer
    scripts/bench/deployment.py target/release/roost target/release/examples/consumer

Requires root, `ip`, util-linux, Node.js and a C compiler. Three nodes run in strict mode on a
private network. The instances register through the Python library. Each gets a successor, is
drained, and stops a second later. Meanwhile, Python, JavaScript and Rust consumers each make up to
100 calls per second.

A call is lost if it fails or reaches a stopped instance. Calls that arrive in the second after a
confirmed drain are reported separately, because they may already have been on their way.

Exits with status 1 if a call is lost, or if the deployment does not finish in time.
"""

import argparse
import os
import pathlib
import subprocess
import sys
import tempfile

from imperfect.cluster import Setup
from partial_network.network import SANDBOX
from rollout.trial import Plan, deploy


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("roost", type=pathlib.Path, help="the roost binary")
    parser.add_argument("consumer", type=pathlib.Path, help="the compiled examples/consumer.rs")
    parser.add_argument("--instances", type=int, default=3000, help="the size of the service (default: 3000)")
    parser.add_argument("--parallel", type=int, default=100, help="instances replaced at a time (default: 100)")
    parser.add_argument("--consumers", type=int, default=2, help="processes per language (default: 2)")
    parser.add_argument("--timeout", type=int, default=300, help="the limit for the run, in seconds (default: 300)")
    # The script passes this option when it runs itself in the sandbox.
    parser.add_argument("--sandbox-dir", type=pathlib.Path, help=argparse.SUPPRESS)

    args = parser.parse_args()
    if min(args.instances, args.parallel, args.consumers, args.timeout) < 1:
        parser.error("all numbers must be at least 1")
    for binary in (args.roost, args.consumer):
        if not (binary.is_file() and os.access(binary, os.X_OK)):
            parser.error(f"{binary} is not an executable file")
    return args


def run_trial(args: argparse.Namespace) -> None:
    binary = args.roost.resolve()
    plan = Plan(args.instances, args.instances, args.parallel, args.consumers, rust_consumer=args.consumer.resolve())
    rows = deploy(Setup(binary, binary, binary, args.sandbox_dir, cpu_limit=[]), plan)

    for row in rows:
        print(f"{row.label:48} {row.text:>20}{'  FAILS' if row.has_failed else ''}", flush=True)
    sys.exit(any(row.has_failed for row in rows))


def main() -> None:
    args = parse_args()
    if args.sandbox_dir and os.getpid() == 1:
        run_trial(args)
    if os.geteuid() != 0:
        sys.exit("deployment: creating network namespaces requires root")

    with tempfile.TemporaryDirectory(prefix="roost-deployment-") as directory:
        command = [*SANDBOX, sys.executable, __file__, "--sandbox-dir", directory, *sys.argv[1:]]
        try:
            sys.exit(subprocess.run(command, timeout=args.timeout, check=False).returncode)
        except subprocess.TimeoutExpired:
            sys.exit(f"deployment: not finished after {args.timeout} s")


if __name__ == "__main__":
    main()
