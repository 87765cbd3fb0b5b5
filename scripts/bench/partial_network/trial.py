"""Measures one topology on a new cluster. This runs in the sandbox, which cleans up after it."""

import concurrent.futures
import contextlib
import itertools
import pathlib
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from . import network
from .catalog import LETTERS, Fault, Topology
from .clients import Session, Writer
from .systems import System, named_links

FAULT_S = 15
# Nodes are judged from this time until the end of the fault.
SETTLED_S = 9
# A node serves clients if its writes never pause for longer than this once the fault has settled.
SERVING_GAP_S = 3
SESSIONS_PER_NODE = 2
# The number of writes that a node with an old log misses.
MISSED_WRITES = 5
# Several clusters share the machine, so the load must be light even for a debug build.
WRITE_INTERVAL_S = 0.5
READY_INTERVAL_S = 1
POLL_INTERVAL_S = 0.1
START_TIMEOUT_S = 60
RECOVERY_TIMEOUT_S = 30


class TrialError(Exception):
    """The topology could not be set up, so there is no result."""


@dataclass(frozen=True)
class Sample:
    """The result of a request, and when it ended."""

    at: float
    is_ok: bool


def succeeds(check: Callable[[], bool]) -> bool:
    try:
        return check()
    except OSError:
        return False


def write(writer: Writer) -> bool:
    writer.write()
    return True


def wait_until(description: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while not succeeds(condition):
        if time.monotonic() > deadline:
            raise TrialError(f"timed out waiting until {description}")
        time.sleep(POLL_INTERVAL_S)


def sample_in_background(check: Callable[[], bool], interval_s: float) -> list[Sample]:
    """Keeps calling `check` in a thread. Returns the list to which the results are appended."""
    samples: list[Sample] = []

    def repeat() -> None:
        while True:
            is_ok = succeeds(check)
            samples.append(Sample(time.monotonic(), is_ok))
            time.sleep(interval_s)

    threading.Thread(target=repeat, daemon=True).start()
    return samples


def longest_gap(samples: list[Sample], start: float, end: float) -> float:
    """Returns the longest time between `start` and `end` without a success."""
    successes = sorted(sample.at for sample in samples if sample.is_ok and start < sample.at < end)
    return round(max(later - earlier for earlier, later in itertools.pairwise([start, *successes, end])), 2)


def read_cpu_waits() -> dict[str, float]:
    """Returns how many seconds each thread in the sandbox has spent waiting for a free CPU."""
    waits = {}
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        # Processes and threads can end at any time.
        with contextlib.suppress(OSError):
            for thread in (process / "task").iterdir():
                with contextlib.suppress(OSError):
                    waits[thread.name] = int((thread / "schedstat").read_text().split()[1]) / 1e9
    return waits


def session_survived(session: Session, deadline: float) -> bool | None:
    """Returns whether `session` still exists, or None if the cluster does not say by `deadline`."""
    while time.monotonic() < deadline:
        try:
            return session.is_alive()
        except OSError:
            time.sleep(POLL_INTERVAL_S)
    return None


class Trial:
    """A cluster with its clients."""

    def __init__(self, system: System, topology: Topology, logs: pathlib.Path | None) -> None:
        self.system = system
        self.topology = topology
        self.logs = logs
        self.nodes = list(range(1, topology.voters + 1))
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        # The node ID of each letter in the topology.
        self.ids: dict[str, int] = {}

    def run(self) -> dict[str, Any]:
        """Returns the raw result."""
        self.start_cluster()

        sessions = [
            self.system.session(self.nodes[first:] + self.nodes[:first])
            for first in range(len(self.nodes))
            for _ in range(SESSIONS_PER_NODE)
        ]

        writes = {}
        readiness = {}
        for node in self.nodes:
            writes[node] = sample_in_background(partial(write, self.system.writer(node)), WRITE_INTERVAL_S)
            readiness[node] = sample_in_background(partial(self.system.is_ready, node), READY_INTERVAL_S)
            # The writers take turns, so that together they measure gaps more precisely.
            time.sleep(WRITE_INTERVAL_S / len(self.nodes))
        wait_until("every node accepts writes", lambda: all(log and log[-1].is_ok for log in writes.values()))

        self.begin_fault()
        start = time.monotonic()
        waits_before = read_cpu_waits()
        time.sleep(SETTLED_S)
        findings = self.system.diagnose(self.nodes)
        time.sleep(max(0, start + FAULT_S - time.monotonic()))
        waits = [wait - waits_before.get(thread, 0) for thread, wait in read_cpu_waits().items()]

        # Without a quorum, nobody can tell whether a session still exists.
        network.set_broken_links(self.nodes, Fault.CUT, [])
        deadline = time.monotonic() + RECOVERY_TIMEOUT_S
        with concurrent.futures.ThreadPoolExecutor(len(sessions)) as pool:
            survivals = list(pool.map(partial(session_survived, deadline=deadline), sessions))

        return {
            **self.judge_nodes(writes, readiness, start),
            "sessions": len(sessions),
            "sessions_lost": survivals.count(False),
            "sessions_unknown": survivals.count(None),
            "doctor": None if findings is None else self.judge_findings(findings),
            "exited": [
                letter for letter in self.topology.running() if self.processes[self.ids[letter]].poll() is not None
            ],
            "cpu_wait_s": round(max(waits, default=0), 2),
        }

    def start_cluster(self) -> None:
        network.create(self.nodes)

        for node in self.nodes:
            home = network.SCRATCH / f"node{node}"
            home.mkdir()
            command = [*network.inside(node), *self.system.configure(node, self.nodes, home)]
            with ((self.logs or home) / f"{self.topology.name}.{node}.log").open("wb") as log:
                self.processes[node] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

        wait_until("the cluster exists", partial(self.system.initialize, self.nodes))
        wait_until("every node is ready", lambda: all(self.system.is_ready(node) for node in self.nodes))

    def begin_fault(self) -> None:
        # Name the nodes after the election, because ZooKeeper cannot transfer leadership.
        leaders = [node for node in self.nodes if self.system.is_leader(node)]
        if len(leaders) != 1:
            raise TrialError(f"expected one leader before the fault, found {leaders}")
        self.ids = dict(zip(LETTERS, leaders + [node for node in self.nodes if node not in leaders]))

        if self.topology.stale:
            stale = [self.ids[letter] for letter in self.topology.stale]
            isolating = [(node, other) for node in stale for other in self.nodes if other != node]
            network.set_broken_links(self.nodes, Fault.CUT, isolating)
            writer = self.system.writer(self.ids["A"])
            for _ in range(MISSED_WRITES):
                wait_until("the leader accepts a write", partial(write, writer))

        links = [(self.ids[link[0]], self.ids[link[1]]) for link in self.topology.links.split()]
        network.set_broken_links(self.nodes, self.topology.fault, links)
        for letter in self.topology.down:
            self.processes[self.ids[letter]].kill()

    def judge_nodes(
        self, writes: dict[int, list[Sample]], readiness: dict[int, list[Sample]], start: float
    ) -> dict[str, Any]:
        settled = start + SETTLED_S
        end = start + FAULT_S

        nodes: dict[str, dict[str, Any]] = {}
        for letter in self.topology.running():
            node = self.ids[letter]
            probes = [sample.is_ok for sample in readiness[node] if settled < sample.at < end]
            nodes[letter] = {
                "id": node,
                "longest_gap_s": longest_gap(writes[node], start, end),
                "settled_writes": sum(sample.is_ok for sample in writes[node] if settled < sample.at < end),
                "serves": longest_gap(writes[node], settled, end) <= SERVING_GAP_S,
                "is_ready": sum(probes) * 2 > len(probes),
            }

        majority = self.topology.connected_majority()
        return {
            "connected_majority": "".join(sorted(majority)),
            "longest_gap_s": longest_gap([sample for log in writes.values() for sample in log], start, end),
            "writes_stop": not any(node["settled_writes"] for node in nodes.values()),
            "ready_but_failing": [
                letter for letter, node in nodes.items() if node["is_ready"] and not node["settled_writes"]
            ],
            "connected_but_not_serving": [letter for letter in sorted(majority) if not nodes[letter]["serves"]],
            "nodes": nodes,
        }

    def judge_findings(self, findings: list[dict[str, Any]]) -> dict[str, Any]:
        letters = {node: letter for letter, node in self.ids.items()}
        named = {letters[source] + letters[destination] for source, destination in named_links(findings)}

        # TCP needs packets in both directions, so after a drop neither node reaches the other.
        is_symmetric = self.topology.fault in (Fault.CUT, Fault.DROP)
        broken = self.topology.broken_links()
        missed = [link for link in broken if link not in named and not (is_symmetric and link[::-1] in named)]
        return {"named": sorted(named), "missed": missed, "findings": findings}
