"""Clusters on a network that only partly works, measured by topologies.py."""

import concurrent.futures
import fnmatch
import time
from typing import ClassVar

import topologies
from partial_network.catalog import TOPOLOGIES

from .programs import CURRENT
from .results import Figures, Run, Status
from .running import POLL_INTERVAL_S, Bench, log, record
from .section import Section, Sizes
from .tables import Table, system_name

SYSTEMS = (CURRENT, "etcd", "zookeeper")
# The usual duration of a trial, including the start of its cluster.
TRIAL_S = 20
# Starting JVMs takes much more CPU time, so fewer ZooKeeper clusters run at once.
ZOOKEEPER_JOBS_SHARE = 0.6


def judge(figures: Figures) -> Status:
    if "error" in figures:
        return Status.FAILED
    return Status.OVERLOADED if figures["cpu_wait_s"] > topologies.CPU_WAIT_S_MAX else Status.OK


class Links(Section):
    NAME = "links"
    TITLE = "Topologies with broken links"
    FULL: ClassVar[Sizes] = {"topologies": list(TOPOLOGIES)}
    QUICK: ClassVar[Sizes] = {"topologies": [fnmatch.filter(TOPOLOGIES, f"{voters}-*")[0] for voters in (3, 5)]}

    def plan(self) -> list[Run]:
        return [Run(topology, system) for system in SYSTEMS for topology in self.sizes["topologies"]]

    def measure(self, bench: Bench, runs: list[Run]) -> None:
        for system in SYSTEMS:
            own_runs = [run for run in runs if run.system == system]
            if not own_runs:
                continue

            jobs = bench.link_jobs * (ZOOKEEPER_JOBS_SHARE if system == "zookeeper" else 1)
            # A repeat gets more of the machine than the attempt that was overloaded.
            if all(run in self.results.attempts for run in own_runs):
                jobs /= 2

            arguments = ["roost", "--binary", str(bench.binaries[CURRENT])] if system == CURRENT else [system]
            self.run_trials(own_runs, arguments, max(round(jobs), 1))

    def run_trials(self, runs: list[Run], arguments: list[str], jobs: int) -> None:
        log(f"{self.NAME}: {len(runs)} topologies for {arguments[0]}, {jobs} at a time")
        waiting = list(runs)
        running: dict[concurrent.futures.Future[Figures], Run] = {}
        next_start = time.monotonic()

        with concurrent.futures.ThreadPoolExecutor(jobs) as pool:
            while waiting or running:
                # Starting a cluster takes most of a trial's CPU time, so spread the starts evenly.
                if waiting and len(running) < jobs and time.monotonic() >= next_start:
                    run = waiting.pop(0)
                    running[pool.submit(topologies.launch_trial, TOPOLOGIES[run.test], arguments)] = run
                    next_start = time.monotonic() + TRIAL_S / jobs

                time.sleep(POLL_INTERVAL_S)
                for trial in [trial for trial in running if trial.done()]:
                    self.record_trial(running.pop(trial), trial.result(), jobs)

    def record_trial(self, run: Run, figures: Figures, jobs: int) -> None:
        # The doctor's findings are long, and only needed to explain a link that it has missed.
        if figures.get("doctor") and not figures["doctor"]["missed"]:
            del figures["doctor"]["findings"]
        record(self.results, run, judge(figures), {**figures, "jobs": jobs})

    def table(self) -> Table:
        summaries = []
        for system in SYSTEMS:
            trials = [
                self.results.figures(run) or {"error": "no result"} for run in self.plan() if run.system == system
            ]
            summaries.append(topologies.summarize(trials))

        header = ["", *(system_name(self.results.setup, system) for system in SYSTEMS)]
        return [header, *([label, *(summary[label] for summary in summaries)] for label in summaries[0])]
