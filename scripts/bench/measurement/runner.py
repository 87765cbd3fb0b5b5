"""Warms the systems up, and makes and records the runs."""

import contextlib
import math
import time
import traceback
from collections.abc import Iterator, Sequence

from . import jit
from .results import Run
from .running import RunTimeout, log, time_limit, wait_until_idle
from .section import Section
from .systems import Bench, System

# How often a run is attempted if it yields no figures. It is never repeated because they are bad.
ATTEMPTS_MAX = 2


class OutOfTime(BaseException):
    """The time for the whole measurement is up."""


class Runner:
    def __init__(self, bench: Bench, limit_s: float, idle_timeout_s: float) -> None:
        self.bench = bench
        self.deadline = time.monotonic() + limit_s
        self.idle_timeout_s = idle_timeout_s

    def run_sections(self, sections: Sequence[Section]) -> None:
        """Makes the runs that have no result yet."""
        for section in sections:
            self.run_all(section, [run for run in section.plan() if not section.results.figures(run)])

    def run_all(self, section: Section, runs: Sequence[Run]) -> None:
        if not runs:
            return
        log(f"== {section.NAME}: {len(runs)} runs")
        self.bench.begin_section(section.systems if section.USES_WARM_CLUSTERS else ())

        # All warm-ups come first, so that the runs of a round are close together.
        for system in dict.fromkeys(section.systems[run.system] for run in runs):
            with self.guard(section, system, None):
                self.warm_up(section, system)

        for run in runs:
            self.run_one(section, run)

    def run_one(self, section: Section, run: Run) -> None:
        """Makes a run. If it fails, retries it at once, so that it stays within its round."""
        system = section.systems[run.system]
        for _ in range(ATTEMPTS_MAX):
            with self.guard(section, system, run):
                # After a failure, the cluster is a new one.
                self.warm_up(section, system)
                self.rest(section, system)
                self.measure(section, system, run)

            if section.results.figures(run):
                return

    @contextlib.contextmanager
    def guard(self, section: Section, system: System, run: Run | None) -> Iterator[None]:
        """Limits the time of a block. If it fails, records that for `run`, and lets the next one start."""
        limit_s = min(section.RUN_TIMEOUT_S, self.deadline - time.monotonic())
        if limit_s <= 0:
            raise OutOfTime

        try:
            with time_limit(math.ceil(limit_s)):
                yield
        # The older scripts report their failures with SystemExit.
        except (Exception, SystemExit, RunTimeout) as err:
            if time.monotonic() >= self.deadline:
                raise OutOfTime from err

            log(f"{section.NAME}: {run or system.name} failed:\n{traceback.format_exc()}")
            if run:
                section.results.record_failure(run, str(err) or type(err).__name__)

            # A timeout has ended the processes of all clusters.
            if isinstance(err, RunTimeout):
                self.bench.close()
            elif section.USES_WARM_CLUSTERS:
                self.bench.stop(system.name)

    def rest(self, section: Section, system: System) -> None:
        time.sleep(section.rest_s(system))
        wait_until_idle(self.idle_timeout_s)

    def warm_up(self, section: Section, system: System) -> None:
        """Repeats the section's load until the system is warm."""
        warm_for = self.bench.warm_for.setdefault(system.name, set())
        if not section.USES_WARM_CLUSTERS or section.NAME in warm_for:
            return

        pids = self.bench.cluster(system).pids
        deadline = time.monotonic() + section.sizes["warm_up_s"]
        while True:
            compilers = jit.CompilerMeter(pids)
            section.warm_up(self.bench, system)
            wait_until_idle(self.idle_timeout_s)

            share = compilers.share()
            log(f"{section.NAME}: warming up {system.name}: the compilers took {share:.0%}")
            if share <= jit.WARM_SHARE_MAX or time.monotonic() >= deadline:
                warm_for.add(section.NAME)
                return

    def measure(self, section: Section, system: System, run: Run) -> None:
        compilers = jit.CompilerMeter(self.bench.cluster(system).pids if section.USES_WARM_CLUSTERS else [])
        figures = section.measure(self.bench, run.test, system)
        figures["jit_share"] = compilers.share()
        section.results.record(run, figures)

        shown = [f"{name}={value}" for name, value in figures.items() if not isinstance(value, list | dict)]
        log(f"{section.NAME}: {run}: {' '.join(shown)}")
