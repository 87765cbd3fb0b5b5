"""Chooses the sequences of steps, and plays them against a node.

Each sequence has a service of its own, with one instance for each way. The sequences of a batch advance together, so
that they share the wait for the leader's overrides.
"""

import contextlib
import itertools
import operator
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from dev_cluster import DevCluster
from suite import wait_for

from .connections import HOST, Node, ZooKeeperLink
from .consumers import callers
from .ways import CUSTOM_LAYOUT, MAIN_WAYS, WAYS, Consul, Eureka, Nacos, NacosInOtherGroup, Native, Provider

Steps = tuple[str, ...]

STARTS = ("up", "disabled", "unhealthy")
PROVIDER_STEPS = (*STARTS, "again", "update", "beat", "reconnect", "restart", "respawn", "leave")
OPERATOR_STEPS = ("drain", "deadline", "undrain", "override", "lift", "enable", "disable")
SIBLING_STEPS = ("sibling", "sibling-fails", "sibling-goes", "stranger")
# These concern the whole service.
SHARED_STEPS = ("override", "lift", *SIBLING_STEPS)

# All ways take each possible step after these.
COMMON_OPENINGS = ["up", "up drain", "up override", "up sibling", "up sibling sibling-fails"]
# The main ways do so after `up` and any other step, and after these.
MAIN_OPENINGS = [
    "disabled",
    "disabled enable",
    "unhealthy",
    "unhealthy beat",
    "unhealthy enable",
    "up drain again",
    "up drain reconnect",
    "up drain leave",
    "up drain unhealthy",
    "up deadline unhealthy",
    "unhealthy deadline unhealthy",
    "unhealthy beat drain unhealthy",
    "unhealthy beat deadline unhealthy",
    "unhealthy beat drain unhealthy deadline",
    "disabled enable unhealthy",
    "disabled enable unhealthy up",
    "disabled enable unhealthy override",
    "disabled enable reconnect",
    "disabled override enable unhealthy",
]
# A leader applies overrides less often the more it has, so each batch of sequences gets a new cluster.
BATCH_SIZE = 64
CONCURRENT_BATCHES = 3
# Steps that block until the leader has applied an override need many threads.
WRITER_THREADS = 24
READER_THREADS = 2
# The leader pauses for ten times as long as its last plan took.
LEADER_PATIENCE_S = 120


class Cell(NamedTuple):
    status: int
    # The letters of the consumers that would call the instance.
    callers: str


Table = dict[Steps, dict[str, Cell]]
# Sequences, each with the names of its ways.
Batch = list[tuple[Steps, list[str]]]


def next_steps(steps: Steps) -> Iterator[str]:
    """Yields the steps that make sense after `steps`."""
    if steps[-1] == "leave":
        yield from (*STARTS, "restart", "override")
        return
    if steps[-1] in SIBLING_STEPS:
        yield from (step for step in ("sibling", "sibling-fails", "sibling-goes", "drain") if step != steps[-1])
        return

    # Registering in the current state is the step `again`.
    state = [step for step in steps if step in STARTS][-1]
    is_drained = "drain" in steps or "deadline" in steps
    is_pointless = {state: True, "undrain": not is_drained, "lift": "override" not in steps, steps[-1]: True}
    yield from (step for step in PROVIDER_STEPS + OPERATOR_STEPS if not is_pointless.get(step))
    if steps == ("up",):
        yield from ("sibling", "stranger")


def sequences() -> dict[Steps, list[str]]:
    """Returns the sequences to play, each with the ways that have all of its steps."""
    short = [("up", step) for step in next_steps(("up",)) if step not in SIBLING_STEPS]
    openings = {opening: MAIN_WAYS for opening in short + [tuple(text.split()) for text in MAIN_OPENINGS]}
    openings |= {tuple(text.split()): WAYS for text in COMMON_OPENINGS}

    found = {}
    for opening, ways in openings.items():
        for steps in ((*opening, step) for step in next_steps(opening)):
            own_steps = set(steps) - set(SHARED_STEPS)
            found[steps] = [name for name, way in ways.items() if all(hasattr(way, step) for step in own_steps)]

    # A longer sequence also yields the rows of its beginnings.
    covered = {(steps[:-1], name) for steps, ways in found.items() for name in ways}
    found = {steps: [name for name in ways if (steps, name) not in covered] for steps, ways in found.items()}
    return {steps: ways for steps, ways in found.items() if ways}


def accept_probes(listener: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while True:
            listener.accept()[0].close()


class Player:
    def __init__(self, node: Node, stack: contextlib.ExitStack) -> None:
        self.node, self.stack = node, stack
        self.writers = stack.enter_context(ThreadPoolExecutor(WRITER_THREADS))
        self.readers = stack.enter_context(ThreadPoolExecutor(READER_THREADS))
        self.zookeeper = stack.enter_context(contextlib.closing(ZooKeeperLink(node))).client

        # The ports tell the instances of a service apart. Only that of the persistent instances is probed.
        listeners = {name: stack.enter_context(socket.create_server((HOST, 0))) for name in (*WAYS, *range(4))}
        threading.Thread(target=accept_probes, args=[listeners["n-pers"]], daemon=True).start()
        self.ports = {name: listener.getsockname()[1] for name, listener in listeners.items()}
        self.links: dict[tuple[type, Steps], ZooKeeperLink] = {}

        node.get("http", "PUT /v1/policies/layout/pools", CUSTOM_LAYOUT)
        assert Native(node, "witness", self.ports["native"]).up() < 300
        self.weights = itertools.count(2)

    def provider(self, name: str, number: int, steps: Steps) -> Provider:
        way = WAYS[name]
        provider = way(self.node, f"s{number}{way.SUFFIX}", self.ports[name])

        # Sequences share a connection if they break it at the same points.
        if way.LINK:
            breaks = [step if step in ("reconnect", "restart") else "" for step in steps]
            key = (way.LINK, tuple(" ".join(breaks).rstrip().split(" ")))
            if key not in self.links:
                self.links[key] = self.stack.enter_context(contextlib.closing(way.LINK(self.node)))
            provider.link = self.links[key]
        return provider

    def override(self, service: str, **fields: object) -> int:
        body = {"service": service, "reason": "a test", **fields}
        return self.node.send("http", f"PUT /v1/policies/overrides/{service}", body)[0]

    def take_shared_step(self, step: str, service: str) -> int:
        if step == "override":
            return self.override(service, status="out_of_service")
        if step == "lift":
            return self.node.send("http", f"DELETE /v1/policies/overrides/{service}")[0]
        if step == "stranger":
            return NacosInOtherGroup(self.node, service, self.ports[3]).up()

        siblings = [way(self.node, service, self.ports[index]) for index, way in enumerate((Consul, Eureka, Nacos))]
        method = {"sibling": "up", "sibling-fails": "unhealthy", "sibling-goes": "leave"}[step]
        return max(getattr(sibling, method)() for sibling in siblings)

    def wait_for_overrides(self) -> None:
        """Overrides the weight of a witness until the leader has no other effects to add or remove."""

        def listed_weight() -> int:
            return self.node.get("http", "GET /v1/services/witness")["providers"][0]["weight"]

        def count_changes() -> int:
            weight = next(self.weights)
            assert self.override("witness", weight=weight) < 300
            wait_for(lambda: listed_weight() == weight, "the witness has its weight", LEADER_PATIENCE_S)
            return self.zookeeper.exists("/roost/effects").cversion

        # The leader's plan can have further writes after that for the witness, and is cut short if it is long.
        counts = itertools.pairwise(iter(count_changes, None))
        wait_for(lambda: operator.eq(*next(counts)), "the leader has applied all overrides", LEADER_PATIENCE_S)

    def take_steps(self, rows: dict[Steps, dict[str, Provider]], index: int) -> dict[tuple[Steps, str], int]:
        """Takes the step at `index` of each sequence, and returns its status for each way."""
        for (_, breaks), link in self.links.items():
            if index < len(breaks) and breaks[index]:
                getattr(link, breaks[index])()

        shared, results = {}, {}
        for steps, providers in rows.items():
            step = steps[index]
            for name, provider in providers.items():
                if step not in SHARED_STEPS:
                    results[steps, name] = self.writers.submit(getattr(provider, step))
                    continue
                if provider.service not in shared:
                    shared[provider.service] = self.writers.submit(self.take_shared_step, step, provider.service)
                results[steps, name] = shared[provider.service]
        statuses = {key: result.result() for key, result in results.items()}

        for link in self.links.values():
            link.finish_step()
        return statuses

    def play(self, batch: Batch) -> Table:
        rows = {
            steps: {name: self.provider(name, number, steps) for name in ways}
            for number, (steps, ways) in enumerate(batch)
        }

        table: Table = {}
        for index in range(max(map(len, rows))):
            rows = {steps: providers for steps, providers in rows.items() if index < len(steps)}
            statuses = self.take_steps(rows, index)
            if index > 0:
                self.wait_for_overrides()
            self.node.close_connections()

            # Many sequences begin alike, so look at each way in only one of them.
            seen, looks = set(), {}
            for steps, providers in rows.items():
                new = {name: it for name, it in providers.items() if (steps[: index + 1], name) not in seen}
                seen |= {(steps[: index + 1], name) for name in new}
                looks[steps] = self.readers.submit(callers, self.zookeeper, new)

            for steps, look in looks.items():
                cells = {name: Cell(statuses[steps, name], letters) for name, letters in look.result().items()}
                table.setdefault(steps[: index + 1], {}).update(cells)
            self.node.close_connections()
        return table


def play_batch(batch: Batch) -> Table:
    with contextlib.ExitStack() as stack:
        cluster = DevCluster(1, "--strict")
        stack.callback(cluster.stop)
        return Player(Node(cluster.ports.base), stack).play(batch)


def play_all() -> Table:
    """Returns a row for each sequence, and for each of its beginnings."""
    ordered = sorted(sequences().items(), key=lambda item: -len(item[0]))
    batches = [ordered[start : start + BATCH_SIZE] for start in range(0, len(ordered), BATCH_SIZE)]

    table: Table = {}
    with ThreadPoolExecutor(CONCURRENT_BATCHES) as pool:
        for part in pool.map(play_batch, batches):
            for steps, cells in part.items():
                table.setdefault(steps, {}).update(cells)
    return table
