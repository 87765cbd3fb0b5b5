"""What all sections need to execute their runs: progress, deadlines, and cleaning up."""

import contextlib
import os
import pathlib
import signal
import time
from collections.abc import Callable, Iterator, Sequence

# How long processes get to end in order, before they are killed.
TERMINATE_S = 3
POLL_INTERVAL_S = 0.05
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
IDLE_SAMPLE_S = 0.25
# The machine is idle if its CPUs are busy for at most this share of the time.
IDLE_BUSY_SHARE_MAX = 0.2


def log(message: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {message}", flush=True)


def take_turns(systems: Sequence[str], round_number: int) -> list[str]:
    """Returns the order of `systems` in a round. It rotates, so that none always runs first."""
    first = (round_number - 1) % len(systems)
    return [*systems[first:], *systems[:first]]


def read_cpu_ticks() -> tuple[int, int]:
    """Returns the time that all CPUs have been busy, and the total time."""
    ticks = [int(field) for field in pathlib.Path("/proc/stat").read_text().split()[1:9]]
    idle, waiting_for_io = ticks[3:5]
    return sum(ticks) - idle - waiting_for_io, sum(ticks)


def wait_until_idle(timeout_s: float) -> None:
    deadline = time.monotonic() + timeout_s
    while True:
        busy_before, total_before = read_cpu_ticks()
        time.sleep(IDLE_SAMPLE_S)
        busy, total = read_cpu_ticks()

        share = (busy - busy_before) / max(total - total_before, 1)
        if share <= IDLE_BUSY_SHARE_MAX or time.monotonic() > deadline:
            return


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
