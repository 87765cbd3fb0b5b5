#!/usr/bin/env python3
"""Measures everything that the README claims, and generates its tables and those of the manual.

    scripts/bench/measure.py                      build, measure and render; resumes if it was stopped
    scripts/bench/measure.py --only storms,links  only these sections
    scripts/bench/measure.py --restart            replace the results of another commit or machine
    scripts/bench/measure.py --quick              tiny sizes, which only show that everything works
    scripts/bench/measure.py render               regenerate the tables and the chart from the raw results

Requires an otherwise idle machine, root, ZooKeeper, etcd 3.7, kazoo, `ip`, `nft`, util-linux and a
C compiler. On two cores, the builds take about two hours, and so do the sections:

    overview     Deployments and storms over HTTP, open and secured, beside a warm ZooKeeper.
    throughput   Reads, writes, notifications and memory, beside ZooKeeper and etcd.
    failover     The pause in writes when the leader is killed, shuts down or hangs.
    storms       Clients that all connect at once, and then all reconnect at once.
    warm         Several rounds of one such storm, against new servers and against warm ones.
    deploy       Providers that are all replaced while consumers watch, beside the last release.
    faults       The chaos suite's comparison of CP and AP registries, in docs/FAULTS.md.
    links        Clusters on a network that only partly works.
    conditions   Slow disks and poor networks, beside the last release.

In throughput, failover and storms, the last two releases take turns with the current version. It counts
as slower if the middle half of its rounds is worse than that of the release with the better median.
With a single --release, the older release is left out.

The page only shows the sections that were measured with the same programs. The exceptions are overview
and deploy, which list their own. On its own, overview needs neither a release nor etcd, and deploy
needs only the last release, and accepts any etcd version:

    scripts/bench/measure.py --only overview --commit HEAD --profile release --binary NEW
    scripts/bench/measure.py --only deploy --commit HEAD --profile release --binary NEW --release OLD

Every run is appended to benchmarks/SECTION.jsonl as soon as it ends. A run that fails or is
overloaded stays there, and is repeated after the last section, at most twice.

Exits with status 1 if roost is slower or worse than a release, or if a run has no result, and with
status 2 if it cannot start.
"""

import argparse
import importlib.util
import os
import pathlib
import resource
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from typing import Any

from conditions import TOOLS
from imperfect.load import is_optimized
from measurement import page, programs, running
from measurement.deployments import Deployments
from measurement.faults import SUITE, Faults
from measurement.imperfect_conditions import Conditions
from measurement.links import Links
from measurement.overview import Overview
from measurement.programs import CURRENT, PREVIOUS, RELEASES, SetupError
from measurement.results import ATTEMPTS_MAX, OtherSetupError, Results
from measurement.running import Bench, log
from measurement.section import Section

IDLE_TIMEOUT_S = 30
INTERRUPTED = 130


def use_program(name: str, path: pathlib.Path, scratch: pathlib.Path) -> None:
    """Puts the program at `path` first on the PATH, as `name`."""
    if not (path.is_file() and os.access(path, os.X_OK)):
        raise SetupError(f"{path} is not an executable file")

    directory = scratch / f"path-{name}"
    directory.mkdir()
    (directory / name).symlink_to(path)
    os.environ["PATH"] = f"{directory}{os.pathsep}{os.environ['PATH']}"


def check_requirements(sections: list[type[Section]]) -> None:
    needs_namespaces = Links in sections or Conditions in sections
    if needs_namespaces and os.geteuid() != 0:
        raise SetupError("the sections links and conditions create network namespaces, which requires root")

    tools = TOOLS if needs_namespaces else ("cc", "setpriv", "taskset")
    if missing := [tool for tool in tools if not shutil.which(tool)]:
        raise SetupError(f"install these programs first: {', '.join(missing)}")
    if Links in sections and not importlib.util.find_spec("kazoo"):
        raise SetupError("the section links requires the Python package kazoo")


def is_independent(args: argparse.Namespace) -> bool:
    return set(args.only) <= set(page.INDEPENDENT)


def is_only_overview(args: argparse.Namespace) -> bool:
    return list(args.only) == [Overview]


def needed_releases(args: argparse.Namespace) -> dict[str, tuple[str, str]]:
    if is_only_overview(args):
        return {}

    needs_only_last = is_independent(args) or len(args.release or RELEASES) == 1
    return {PREVIOUS: RELEASES[PREVIOUS]} if needs_only_last else RELEASES


def find_binaries(args: argparse.Namespace) -> dict[str, pathlib.Path]:
    """Returns the roost binaries, and builds those that no flag names."""
    binaries = {CURRENT: args.binary or programs.build(args.commit, "roost", args.profile)}
    for index, (name, (_, commit)) in enumerate(needed_releases(args).items()):
        binaries[name] = args.release[index] if args.release else programs.build(commit, "roost", args.profile)

    if args.quick:
        return binaries

    for name, binary in binaries.items():
        if not is_optimized(binary):
            raise SetupError(f"{binary} is not optimized: build it with --profile {args.profile}")
        if name in RELEASES and programs.describe_binary(binary)["version"] != RELEASES[name][0]:
            raise SetupError(f"{binary} is not roost {RELEASES[name][0]}: pass the newer release first")
    return binaries


def prepare(args: argparse.Namespace, scratch: pathlib.Path) -> tuple[Bench, dict[type[Section], dict[str, Any]]]:
    """Checks and builds everything. Returns the programs, and the setup of each chosen section."""
    for name in ("etcd", "rnacos"):
        if path := getattr(args, name):
            use_program(name, path, scratch)

    # Whatever can be missing is checked before the builds, which take hours.
    check_requirements(args.only)
    shared: dict[str, Any] = {
        "commit": programs.resolve_commit(args.commit),
        "etcd": None if is_only_overview(args) else programs.etcd_version(allows_any_series=is_independent(args)),
        "zookeeper": programs.zookeeper_version(),
        "machine": programs.describe_machine(),
    }

    binaries = find_binaries(args)
    shared |= {name: programs.describe_binary(binary) for name, binary in binaries.items()}
    for name, (_, commit) in needed_releases(args).items():
        shared[name]["commit"] = commit
    setups = {section: {**shared, "sizes": section.QUICK if args.quick else section.FULL} for section in args.only}

    if Overview in setups:
        for unused in ("etcd", *RELEASES):
            setups[Overview].pop(unused, None)
        setups[Overview]["profile"] = args.profile

    if Deployments in setups:
        setups[Deployments].pop(programs.OLDER, None)
        setups[Deployments]["profile"] = args.profile

    suite = None
    if Faults in setups:
        suite = args.suite or programs.build(args.commit, SUITE, "release")
        setups[Faults]["suite"] = {**programs.describe_binary(suite), "is_optimized": is_optimized(suite)}
        setups[Faults]["rnacos"] = args.rnacos and {"sha256": programs.sha256(args.rnacos)}

    return Bench(binaries, suite, args.out, scratch, args.jobs, args.link_jobs), setups


def open_section(section: type[Section], setup: dict[str, Any], args: argparse.Namespace) -> Section:
    path = page.results_path(args.out, section)
    if args.restart:
        path.unlink(missing_ok=True)

    results = Results(path)
    try:
        results.check_setup(setup)
    except OtherSetupError as err:
        advice = f"To resume them, use the same binaries, with --commit {results.setup['commit'][:8]}."
        raise SetupError(f"{err}. To replace them, pass --restart. {advice}") from err
    return section(results)


def run_section(section: Section, setup: dict[str, Any], bench: Bench, idle_timeout_s: float) -> None:
    """Makes one attempt at each run that needs one."""
    if section.results.setup and not section.due_runs():
        return

    cpu_load = running.wait_until_idle(idle_timeout_s)
    is_idle = cpu_load <= running.IDLE_BUSY_SHARE_MAX
    section.results.begin(setup, cpu_load=cpu_load, is_idle=is_idle)

    runs = section.due_runs()
    warning = "" if is_idle else ", so THE MACHINE IS NOT IDLE"
    log(f"== {section.NAME}: {len(runs)} runs to do. The CPU load is {cpu_load:.0%}{warning}.")

    start = time.monotonic()
    try:
        section.measure(bench, runs)
        write_pages(bench.out)
    # Whatever goes wrong here, the other sections can still run.
    except (Exception, SystemExit):  # noqa: BLE001
        log(f"== {section.NAME} failed:\n{traceback.format_exc()}")
    running.stop_descendants()

    minutes = (time.monotonic() - start) / 60
    log(f"== {section.NAME}: ended after {minutes:.1f} min, with {len(section.due_runs())} runs to repeat.")
    for problem in section.problems():
        log(f"== {section.NAME}: {problem}")


def measure(args: argparse.Namespace, scratch: pathlib.Path) -> int:
    """Runs the chosen sections, and returns the exit status."""
    bench, setups = prepare(args, scratch)
    sections = [open_section(section, setup, args) for section, setup in setups.items()]

    # The repeats come last, so that every table exists as early as possible.
    for _ in range(ATTEMPTS_MAX):
        for section in sections:
            run_section(section, setups[type(section)], bench, 0 if args.quick else IDLE_TIMEOUT_S)
    write_pages(args.out)

    problems = [f"{section.NAME}: {problem}" for section in sections for problem in section.problems()]
    log(f"Finished with {len(problems)} problems. The tables are in {args.out / page.PAGE}.")
    for problem in problems:
        print(f"  {problem}")
    return 1 if problems else 0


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
    names = text.split(",")
    if unknown := set(names) - {section.NAME for section in page.SECTIONS}:
        raise argparse.ArgumentTypeError(f"unknown section {', '.join(sorted(unknown))}: see --help")
    return [section for section in page.SECTIONS if section.NAME in names]


def parse_path(text: str) -> pathlib.Path:
    return pathlib.Path(text).resolve()


def parse_args() -> argparse.Namespace:
    cores = len(os.sched_getaffinity(0))
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("command", nargs="?", choices=["render"], help="only regenerate the tables and the chart")
    parser.add_argument("--check", action="store_true", help="with render: write nothing, and fail if they are stale")
    parser.add_argument("--only", type=parse_sections, default=page.SECTIONS, metavar="NAME,...", help="the sections")
    parser.add_argument("--restart", action="store_true", help="delete the raw results of these sections first")
    parser.add_argument("--quick", action="store_true", help="use tiny sizes, and write to target/measure")
    parser.add_argument("--out", type=parse_path, metavar="DIR", help="write benchmarks/ and docs/ here instead")
    parser.add_argument("--dir", type=parse_path, help="where the servers' files go: its disk is what is measured")
    parser.add_argument(
        "--jobs",
        type=int,
        default=4 * cores,
        help="faults: clusters at once, doubled for the coordination workload, up to 32 (default: 4 per core)",
    )
    parser.add_argument("--link-jobs", type=int, default=5 * cores, help="links: clusters at once (default: 5 per core)")

    group = parser.add_argument_group("programs", "By default, they are built from Git into the user's cache.")
    group.add_argument("--commit", help="the commit to build (default: HEAD), or that --binary was built from")
    group.add_argument(
        "--profile", choices=["dist", "release"], default="dist", help="the profile of all roost builds (default: dist)"
    )
    group.add_argument("--binary", type=parse_path, metavar="PATH", help="a build of roost")
    group.add_argument(
        "--release", type=parse_path, action="append", metavar="PATH", help="a build of each release, newer first"
    )
    group.add_argument("--suite", type=parse_path, metavar="PATH", help=SUITE)
    group.add_argument("--etcd", type=parse_path, metavar="PATH", help="default: the first etcd on the PATH")
    group.add_argument("--rnacos", type=parse_path, metavar="PATH", help="r-nacos, which is otherwise left out")

    args = parser.parse_args()
    if args.check and not args.command:
        parser.error("--check only applies to render")
    if args.binary and not args.commit:
        parser.error("--binary requires --commit")
    if args.release and len(args.release) > len(RELEASES):
        versions = " and ".join(version for version, _ in RELEASES.values())
        parser.error(f"pass --release at most once for each of {versions}")
    if args.profile != "dist" and not is_independent(args):
        parser.error("--profile release requires --only overview or deploy, because the other tables are of dist builds")
    if min(args.jobs, args.link_jobs) < 1:
        parser.error("--jobs and --link-jobs must be at least 1")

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
