"""Runs the week. Pass the options through scripts/clients.sh in ROOST_WEEK, as in ROOST_WEEK="--frameworks go"."""

import argparse
import contextlib
import importlib
import pathlib
import re
import signal
import sys
import tempfile
from types import ModuleType

from .cluster import Cluster
from .deployment import Deployment
from .report import Report
from .week import FAULTS, OPERATIONS, Week

# Each has a module with the functions `build` and `applications`.
FRAMEWORKS = ("go", "spring", "dubbo")
STEPS = (*FAULTS, *OPERATIONS)
# How many applications share a cluster in the long week. With more, a JVM needs minutes to start on two cores.
BATCH_SIZE = 5


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--long", action="store_true", help="all variants of the applications, and the full steps")
    parser.add_argument("--frameworks", nargs="+", choices=FRAMEWORKS, default=FRAMEWORKS)
    parser.add_argument("--only", default="", metavar="REGEX", help="selects applications by name")
    parser.add_argument("--steps", nargs="*", choices=STEPS, default=STEPS, help="the steps after the start")
    parser.add_argument("--clusters", nargs="+", choices=("open", "secured"), help="default: secured, or both if long")
    parser.add_argument("--logs", type=pathlib.Path, metavar="DIR", help="keeps all files in this directory")
    return parser.parse_args()


def run_week(frameworks: list[ModuleType], kind: str, options: argparse.Namespace, report: Report, first: int = 0) -> None:
    """Runs the selected applications from index `first` on. The long week starts a new cluster for each batch."""
    with contextlib.ExitStack() as cleanup:
        if options.logs:
            options.logs.mkdir(parents=True, exist_ok=True)
            directory = tempfile.mkdtemp(prefix=f"{kind}-", dir=options.logs)
        else:
            directory = cleanup.enter_context(tempfile.TemporaryDirectory())
        print(f"The {kind} cluster in {directory}:", flush=True)
        cluster = Cluster(pathlib.Path(directory).resolve(), cleanup, is_secured=kind == "secured")

        applications = [each for framework in frameworks for each in framework.applications(cluster, options.long)]
        selected = [each for each in applications if re.search(options.only, each.name)]
        end = first + BATCH_SIZE if options.long else len(selected)
        deployments = [Deployment(each, options.long) for each in selected[first:end]]
        if deployments:
            Week(cluster, deployments, report, options.long).run(options.steps)

    if end < len(selected):
        run_week(frameworks, kind, options, report, first=end)


def main() -> None:
    # Exiting through an exception stops the child processes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options = parse_options()
    frameworks = [importlib.import_module(f".{name}", __package__) for name in options.frameworks]
    for framework in frameworks:
        framework.build(options.long)

    # The long week has too many JVMs to run all frameworks at once.
    groups = [[framework] for framework in frameworks] if options.long else [frameworks]
    report = Report()
    for kind in options.clusters or (["open", "secured"] if options.long else ["secured"]):
        for group in groups:
            run_week(group, kind, options, report)

    if not report.passed and not report.failed:
        sys.exit("applications: the options select no application")
    print(f"{report.passed} passed, {report.failed} failed")
    sys.exit(1 if report.failed else 0)


main()
