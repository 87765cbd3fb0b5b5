"""What all sections need to execute their runs: progress, deadlines, and cleaning up."""

import contextlib
import os
import pathlib
import signal
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from .results import Figures, Results, Run, Status

# The longest run is a storm whose two halves both reach their time limit.
RUN_TIMEOUT_S = 240
# How long processes get to end in order, before they are killed.
TERMINATE_S = 3
POLL_INTERVAL_S = 0.05
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
IDLE_SAMPLE_S = 2
# The machine is idle if its CPUs are busy for at most this share of the time.
IDLE_BUSY_SHARE_MAX = 0.1


@dataclass(frozen=True)
class Bench:
    """The programs and the settings of this invocation."""

    # The roost binaries, by the names in `programs.VERSIONS`.
    binaries: dict[str, pathlib.Path]
    suite: pathlib.Path | None
    # The root of the repository, or the directory that receives the results in its place.
    out: pathlib.Path
    # A directory on the disk that is measured. It is removed at the end.
    scratch: pathlib.Path
    fault_jobs: int
    link_jobs: int


def log(message: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {message}", flush=True)


def record(results: Results, run: Run, status: Status, figures: Figures) -> None:
    """Stores an attempt, and prints its main figures."""
    results.record(run, status, figures)

    shown = [f"{name}={round(value, 3)}" for name, value in figures.items() if isinstance(value, int | float)]
    log(f"{results.path.stem}: {run}: {status.value} {figures.get('error') or ' '.join(shown)}".rstrip())


def take_turns(systems: Sequence[str], round_number: int) -> list[str]:
    """Returns the order of `systems` in a round. It rotates, so that none always runs first."""
    first = (round_number - 1) % len(systems)
    return [*systems[first:], *systems[:first]]


def read_cpu_ticks() -> tuple[int, int]:
    """Returns the time that all CPUs have been busy, and the total time."""
    ticks = [int(field) for field in pathlib.Path("/proc/stat").read_text().split()[1:9]]
    idle, waiting_for_io = ticks[3:5]
    return sum(ticks) - idle - waiting_for_io, sum(ticks)


def wait_until_idle(timeout_s: float) -> float:
    """Returns the share of the time that the CPUs were busy in the last sample."""
    deadline = time.monotonic() + timeout_s
    while True:
        busy_before, total_before = read_cpu_ticks()
        time.sleep(IDLE_SAMPLE_S)
        busy, total = read_cpu_ticks()

        share = (busy - busy_before) / (total - total_before)
        if share <= IDLE_BUSY_SHARE_MAX or time.monotonic() > deadline:
            return round(share, 3)


def read_parents() -> dict[int, int]:
    """Returns the parent of every process that has not ended."""
    parents = {}
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        # Processes can end at any time.
        with contextlib.suppress(OSError):
            state, parent, *_ = (process / "stat").read_text().rpartition(")")[2].split()
            if state != "Z":
                parents[int(process.name)] = int(parent)
    return parents


def find_descendants(pid: int, parents: dict[int, int]) -> list[int]:
    children = [child for child, parent in parents.items() if parent == pid]
    return children + [descendant for child in children for descendant in find_descendants(child, parents)]


def stop_descendants() -> None:
    """Ends every process that this one has started, directly or not."""
    remaining = set(find_descendants(os.getpid(), read_parents()))

    for number in (signal.SIGTERM, signal.SIGKILL):
        for pid in remaining:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

        deadline = time.monotonic() + TERMINATE_S
        while remaining and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_S)
            remaining &= read_parents().keys()


def interrupt(*_: object) -> None:
    """Handles the stop signals. Further ones are ignored, so that cleaning up can finish."""
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    signal.alarm(0)

    stop_descendants()
    raise KeyboardInterrupt


def handle_stop_signals(handler: Callable[..., None]) -> None:
    for number in STOP_SIGNALS:
        signal.signal(number, handler)


@contextlib.contextmanager
def on_interrupt(event: threading.Event) -> Iterator[None]:
    """Makes a stop signal set `event`, and postpones its usual effect until the block has ended."""
    handle_stop_signals(lambda *_: event.set())
    try:
        yield
    finally:
        handle_stop_signals(interrupt)
        if event.is_set():
            interrupt()


class RunTimeout(BaseException):
    """A run has missed its deadline. The clients retry after an OSError, such as TimeoutError."""


@contextlib.contextmanager
def time_limit(seconds: int) -> Iterator[None]:
    def expire(*_: object) -> None:
        # The code that is interrupted waits for its processes before it passes the exception on.
        stop_descendants()
        raise RunTimeout(f"no result after {seconds} s")

    signal.signal(signal.SIGALRM, expire)
    signal.alarm(seconds)
    try:
        yield
    finally:
        signal.alarm(0)


class Clusters:
    """Clusters that start when a run first needs them, and keep running for the later runs."""

    def __init__(self) -> None:
        self.stack = contextlib.ExitStack()
        self.running: dict[str, Any] = {}

    def get(self, name: str, start: Callable[[], contextlib.AbstractContextManager[Any]]) -> Any:
        if name not in self.running:
            self.running[name] = self.stack.enter_context(start())
        return self.running[name]

    def close(self) -> None:
        self.running.clear()
        self.stack.close()


def run_in_sequence(
    results: Results, runs: Iterable[Run], measure: Callable[[Run, Clusters], Figures], limit_s: int = RUN_TIMEOUT_S
) -> None:
    """Measures and records `runs`, one at a time. After a failure, the next run gets new clusters."""
    with contextlib.closing(Clusters()) as clusters:
        for run in runs:
            try:
                with time_limit(limit_s):
                    figures = measure(run, clusters)
            # The older scripts report their failures with SystemExit.
            except (Exception, SystemExit, RunTimeout) as err:  # noqa: BLE001
                record(results, run, Status.FAILED, {"error": str(err) or type(err).__name__})
                clusters.close()
            else:
                record(results, run, Status.OK, figures)
