"""Warms the systems up, and makes and records the runs."""

import contextlib
import math
import time
import traceback
from collections.abc import Iterator, Sequence

from . import jit
from .calibration import time_loop_ms
from .results import Run
from .running import RunTimeout, log, time_limit, wait_until_idle
from .section import Section
from .systems import Bench, System


class OutOfTime(BaseException):
    """The time for the whole measurement is up."""


class Runner:
    def __init__(self, bench: Bench, limit_s: float, idle_timeout_s: float) -> None:
        self.bench = bench
        self.deadline = time.monotonic() + limit_s
        self.idle_timeout_s = idle_timeout_s

    def run_sections(self, sections: Sequence[Section]) -> None:
        """Makes the missing runs, then retries those that failed, and then repeats the invalid ones."""
        for section in (*sections, *sections):
            self.run_all(section, [run for run in section.plan() if not section.results.figures(run)])
        for section in sections:
            self.run_all(section, [run for run in section.plan() if section.results.needs_repeat(run)])

    def run_all(self, section: Section, runs: Sequence[Run]) -> None:
        if not runs:
            return
        log(f"== {section.NAME}: {len(runs)} runs")

        # All warm-ups come first, so that the runs of a round are close together.
        was_cold = False
        for system in dict.fromkeys(section.systems[run.system] for run in runs):
            with self.guard(section, system, None):
                was_cold |= self.warm_up(section, system)
        if was_cold:
            self.rest(section)

        for run in runs:
            system = section.systems[run.system]
            with self.guard(section, system, run):
                # After a failure, the cluster is a new one.
                if self.warm_up(section, system):
                    self.rest(section)
                self.measure(section, system, run)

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
                self.bench.stop(system.cluster)

    def rest(self, section: Section) -> None:
        time.sleep(section.rest_s())
        wait_until_idle(self.idle_timeout_s)

    def warm_up(self, section: Section, system: System) -> bool:
        """Repeats the section's load until the system is warm. Returns whether it needed that."""
        warm_for = self.bench.warm_for.setdefault(system.cluster, set())
        if not section.USES_WARM_CLUSTERS or (section.NAME, system.protocol) in warm_for:
            return False

        pids = self.bench.cluster(system).pids
        deadline = time.monotonic() + section.sizes["warm_up_s"]
        while True:
            compilers = jit.CompilerMeter(pids)
            section.warm_up(self.bench, system)
            wait_until_idle(self.idle_timeout_s)

            share = compilers.share()
            log(f"{section.NAME}: warming up {system.name}: the compilers took {share:.0%}")
            if share <= jit.WARM_SHARE_MAX or time.monotonic() >= deadline:
                warm_for.add((section.NAME, system.protocol))
                return True

    def measure(self, section: Section, system: System, run: Run) -> None:
        before_ms = time_loop_ms()
        compilers = jit.CompilerMeter(self.bench.cluster(system).pids if section.USES_WARM_CLUSTERS else [])
        figures = section.measure(self.bench, run.test, system)
        figures["jit_share"] = compilers.share()

        # Servers that are still busy would slow the loop down.
        wait_until_idle(self.idle_timeout_s)
        loops_ms = [before_ms, time_loop_ms()]
        section.results.record(run, figures, loops_ms if section.DEPENDS_ON_SPEED else [])

        shown = [f"{name}={value}" for name, value in figures.items() if not isinstance(value, list | dict)]
        log(f"{section.NAME}: {run}: {' '.join(shown)} loops_ms={loops_ms}")
        if section.rest_s():
            self.rest(section)
