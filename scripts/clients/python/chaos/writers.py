"""Applications that count a value up, and create and consume jobs, through the three libraries.

One process per language makes the calls. Each line of its input is the JSON of a call. When a call has ended, the
process prints the writer's name, and one of `OUTCOMES` or an unexpected error.
"""

import contextlib
import itertools
import json
import pathlib
import queue
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass

from balancer_network import NODES, WORK, Process

from . import balancer
from .cluster import PATIENCE_S, SecuredCluster, endpoints_of, eventually
from .history import Write

PROGRAMS = {
    "python": [sys.executable, pathlib.Path(__file__).parents[1] / "chaos_writer.py"],
    "javascript": ["node", WORK / "roost/chaos-writer.mjs"],
    "rust": [WORK.parent / "debug/examples/chaos_writer"],
}
# Only the Rust SDK reports `unsent`, which promises that the write has no effect.
OUTCOMES = ("acknowledged", "unknown", "cancelled", "unsent")
# Shorter than a node takes to notice that it is cut off, so that it still accepts a write from each of its writers.
PAUSE_S = 0.5
SLOW_PAUSE_S = 4
CANCEL_AFTER_S = 1.5


@dataclass(frozen=True)
class Call:
    write: Write
    outcome: str
    started_at: float
    ended_at: float


@dataclass(frozen=True)
class Route:
    name: str
    endpoints: str
    # A writer that knows only one node fails with it, and leaves its writes behind there.
    only_node: int | None = None
    cancels: bool = False


ROUTES = [
    *(Route(f"direct{number}", endpoints_of(*NODES)) for number in (1, 2)),
    Route("balanced", balancer.ENDPOINT),
    Route("balanced-cancelling", balancer.ENDPOINT, cancels=True),
    *(Route(f"node{node}", endpoints_of(node), node, cancels=True) for node in NODES),
]


class Writer:
    """Makes one call at a time, in a folder of its own."""

    def __init__(self, language: str, route: Route, process: Process, timeout_s: int) -> None:
        self.name = f"{language}-{route.name}"
        self.folder = f"/writers/{self.name}"
        self.route = route
        self.process = process
        self.pause_s = PAUSE_S
        self.calls: list[Call] = []
        self.outcomes: queue.Queue[str] = queue.Queue(maxsize=1)
        self._timeout_s = timeout_s

    def run(self) -> None:
        with contextlib.suppress(BrokenPipeError):
            for number in itertools.count():
                # Every other round runs into the timeout instead.
                cancel_s = CANCEL_AFTER_S if self.route.cancels and number % 2 else PATIENCE_S
                self._call(Write("set", self.folder, str(number)), cancel_s)

                job = f"{self.folder}/job-{number}"
                if self._call(Write("create", job), cancel_s):
                    self._call(Write("delete", job), cancel_s)

    def _call(self, write: Write, cancel_s: float) -> bool:
        time.sleep(self.pause_s)
        client = {"writer": self.name, "endpoints": self.route.endpoints, "timeout_ms": self._timeout_s * 1000}

        # The nodes share this machine's wall clock.
        started_at = time.time()
        self.process.send(json.dumps({**client, **write._asdict(), "cancel_ms": round(cancel_s * 1000)}))
        outcome = self.outcomes.get()
        self.calls.append(Call(write, outcome, started_at, time.time()))
        return outcome == "acknowledged"

    def wait_for_progress(self, since: float) -> None:
        def has_progressed() -> bool:
            assert self.process.poll() is None, self.process.describe()
            return any(call.started_at > since and call.outcome == "acknowledged" for call in self.calls)

        eventually(has_progressed, f"a successful write of {self.name}")


def start_writers(cluster: SecuredCluster, timeout_s: int) -> list[Writer]:
    """Starts a writer for each language and route. They run until the cluster stops."""
    login = cluster.add_application("writers")
    writers: dict[str, Writer] = {}

    for language, program in PROGRAMS.items():
        process = cluster.spawn(*login, *program, stdout=subprocess.PIPE)
        threading.Thread(target=_dispatch_outcomes, args=[process, writers], daemon=True).start()

        for route in ROUTES:
            writer = Writer(language, route, process, timeout_s)
            writers[writer.name] = writer
            cluster.create(writer.folder)
            threading.Thread(target=writer.run, daemon=True).start()
    return list(writers.values())


@contextlib.contextmanager
def slowed_down(writers: list[Writer]) -> Iterator[None]:
    """Leaves most of the CPU time to another client."""
    for writer in writers:
        writer.pause_s = SLOW_PAUSE_S
    yield
    for writer in writers:
        writer.pause_s = PAUSE_S


def _dispatch_outcomes(process: Process, writers: dict[str, Writer]) -> None:
    for line in process.stdout:
        name, outcome = line.decode().strip().split(" ", 1)
        writers[name].outcomes.put(outcome)
