#!/usr/bin/env python3
"""Measures roost, ZooKeeper and etcd, and generates the tables of the README and the manual.

    scripts/bench/measure.py                       build, measure and render; resumes if it was stopped
    scripts/bench/measure.py --only deploy,storms  only these sections, in this order
    scripts/bench/measure.py --restart             replace the results of another commit or machine
    scripts/bench/measure.py --quick               tiny sizes, which only show that everything works
    scripts/bench/measure.py render                regenerate the tables from the raw results

Requires an otherwise idle machine, Java, Maven, etcd, util-linux and a C compiler. Use a current
etcd, because Debian's is several releases behind. On two cores, the sections take about an hour:

    throughput      Reads and writes.
    propagation     Notifications, and stale reads at followers.
    deploy          Providers that are all replaced while consumers watch.
    storms          Clients that all connect and register at once.
    drains          A deployment in which each provider drains first.
    large           A larger deployment.
    medium          The CPU time of a deployment between those two sizes.
    failover        The pause in writes when the leader is killed, shuts down or hangs.
    memory          The memory for a large state.
    growth          roost's memory over many deployments.
    drained-growth  The same with drains.

Every run is appended to benchmarks/SECTION.jsonl as soon as it ends. Each section can be measured on
its own, and its table says what it was measured with. benchmarks/README.md describes the method.

Exits with status 1 if a run has no result, and with status 2 if it cannot start.
"""

import argparse
import contextlib
import math
import os
import pathlib
import resource
import shutil
import subprocess
import sys
import tempfile
from typing import Any

from imperfect.load import is_optimized
from measurement import page, programs, running
from measurement.programs import SetupError
from measurement.results import OtherSetupError, Results
from measurement.runner import OutOfTime, Runner
from measurement.running import log
from measurement.section import Section
from measurement.systems import Bench
from servers import use_current_zookeeper

TOOLS = ("cc", "etcd", "java", "setpriv", "taskset")
# How long the servers get to finish their work after a load.
IDLE_TIMEOUT_S = 5
INTERRUPTED = 130


def use_program(name: str, path: pathlib.Path, scratch: pathlib.Path) -> None:
    """Puts the program at `path` first on the PATH, as `name`."""
    if not (path.is_file() and os.access(path, os.X_OK)):
        raise SetupError(f"{path} is not an executable file")

    directory = scratch / f"path-{name}"
    directory.mkdir()
    (directory / name).symlink_to(path)
    os.environ["PATH"] = f"{directory}{os.pathsep}{os.environ['PATH']}"


def prepare(args: argparse.Namespace, scratch: pathlib.Path) -> tuple[Bench, dict[str, Any]]:
    """Checks and builds everything. Returns the bench, and a description of the programs and the machine."""
    if args.etcd:
        use_program("etcd", args.etcd, scratch)

    # Whatever can be missing is checked before the long build.
    if missing := [tool for tool in TOOLS if not shutil.which(tool)]:
        raise SetupError(f"install these programs first: {', '.join(missing)}")
    use_current_zookeeper()
    setup = {
        "commit": programs.resolve_commit(args.commit),
        "profile": programs.PROFILE,
        "machine": programs.describe_machine(),
        **programs.describe_peers(),
    }

    binary = args.binary or programs.build(args.commit)
    if not args.quick and not is_optimized(binary):
        raise SetupError(f"{binary} is not optimized: build it with --profile {programs.PROFILE}")
    return Bench(binary, scratch), {**setup, "roost": programs.describe_binary(binary)}


def open_section(section: type[Section], setup: dict[str, Any], args: argparse.Namespace) -> Section:
    path = page.results_path(args.out, section)
    if args.restart:
        path.unlink(missing_ok=True)

    results = Results(path)
    try:
        results.begin({**setup, "sizes": section.QUICK if args.quick else section.FULL})
    except OtherSetupError as err:
        advice = f"To resume them, use the same binary, with --commit {results.setup['commit'][:8]}."
        raise SetupError(f"{err}. To replace them, pass --restart. {advice}") from err
    return section(results)


def measure(args: argparse.Namespace, scratch: pathlib.Path) -> int:
    """Runs the chosen sections, and returns the exit status."""
    bench, setup = prepare(args, scratch)
    sections = [open_section(section, setup, args) for section in args.only]

    with contextlib.closing(bench):
        try:
            Runner(bench, args.minutes * 60, 0 if args.quick else IDLE_TIMEOUT_S).run_sections(sections)
        except OutOfTime:
            log("The time is up. To resume, run the same command without --restart.")
    write_pages(args.out)
    log(f"The tables are in {args.out / page.PAGE}.")

    status = 0
    for section in sections:
        for run in section.plan():
            if not section.results.figures(run):
                print(f"  {section.NAME}: no result for {run}")
                status = 1
    return status


def write_pages(out: pathlib.Path) -> None:
    for path, content in page.render(out).items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content)


def check_pages(out: pathlib.Path) -> int:
    stale = [path for path, content in page.render(out).items() if not path.exists() or path.read_text() != content]
    for path in stale:
        print(f"measure: {path} does not match the raw results: run `scripts/bench/measure.py render`", file=sys.stderr)
    return 1 if stale else 0


def parse_sections(text: str) -> list[type[Section]]:
    names = dict.fromkeys(text.split(","))
    sections = {section.NAME: section for section in page.SECTIONS}
    if unknown := set(names) - set(sections):
        raise argparse.ArgumentTypeError(f"unknown section {', '.join(sorted(unknown))}: see --help")
    return [sections[name] for name in names]


def parse_path(text: str) -> pathlib.Path:
    return pathlib.Path(text).resolve()


def parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("command", nargs="?", choices=["render"], help="only regenerate the tables")
    parser.add_argument("--check", action="store_true", help="with render: write nothing, and fail if they are stale")
    parser.add_argument(
        "--only", type=parse_sections, default=page.SECTIONS, metavar="NAME,...", help="the sections, in this order"
    )
    parser.add_argument("--restart", action="store_true", help="delete the raw results of these sections first")
    parser.add_argument("--quick", action="store_true", help="use tiny sizes, and write to target/measure")
    parser.add_argument("--out", type=parse_path, metavar="DIR", help="write benchmarks/ and docs/ here instead")
    parser.add_argument("--dir", type=parse_path, help="where the servers' files go: its disk is what is measured")
    parser.add_argument("--minutes", type=float, default=math.inf, help="stop measuring after this time")
    parser.add_argument("--commit", help="the commit to build (default: HEAD), or that --binary was built from")
    parser.add_argument("--binary", type=parse_path, metavar="PATH", help="a build of roost with the dist profile")
    parser.add_argument("--etcd", type=parse_path, metavar="PATH", help="default: the first etcd on the PATH")

    args = parser.parse_args()
    if args.check and not args.command:
        parser.error("--check only applies to render")
    if args.binary and not args.commit:
        parser.error("--binary requires --commit")

    args.commit = args.commit or "HEAD"
    args.out = args.out or (programs.ROOT / "target/measure" if args.quick else programs.ROOT)
    return args


def main() -> int:
    args = parse_args()
    if args.check:
        return check_pages(args.out)
    if args.command == "render":
        write_pages(args.out)
        return 0

    # Every client of a storm needs a socket.
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    running.handle_stop_signals(running.interrupt)

    try:
        with tempfile.TemporaryDirectory(prefix="roost-measure-", dir=args.dir) as scratch:
            # Whatever a stopped program leaves behind is then removed with this directory.
            os.environ["TMPDIR"] = tempfile.tempdir = scratch
            return measure(args, pathlib.Path(scratch))
    except (SetupError, OSError, subprocess.CalledProcessError) as err:
        print(f"measure: {err}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        log("Interrupted. To resume, run the same command without --restart.")
        return INTERRUPTED


if __name__ == "__main__":
    sys.exit(main())
