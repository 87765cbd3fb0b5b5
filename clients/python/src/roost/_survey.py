"""Finds the node with the newest state in a cluster that may have lost its quorum."""

from __future__ import annotations

import contextlib
import json
import random

from ._attempt import Attempt, Request
from ._dialer import HEAD_START_S
from ._failures import Node
from ._io import MixedSteps, Wait, block, now
from ._registry import Registry

# How long the nodes have to say how new their states are.
SURVEY_S = 1.0
# A node whose state a quorum has confirmed within this time is as good as any other.
CURRENT_MS = 500

VERSION = Request("GET", "/v1/version?consistency=stale", is_stream=True)


def find_newest(registry: Registry) -> Node | None:
    """Asks all nodes at once, and returns the best one that responds in time."""
    deadline = now() + SURVEY_S
    # The zxid and the negated age of each node's state.
    states: list[tuple[int, float, Node]] = []

    def ask(node: Node) -> MixedSteps[None]:
        with contextlib.closing(Attempt(registry, VERSION, node, deadline)) as attempt:
            while not attempt.advance():
                yield attempt.wait
            if attempt.reply is not None:
                response = attempt.reply.body
                zxid = int(json.loads((yield from response.read()))["zxid"])
                states.append((zxid, -float(response.headers.get("roost-age-ms", "inf")), attempt.node))

    def ask_each_address(endpoint: str) -> MixedSteps[None]:
        lookup = registry.names.by_host[registry.endpoints[endpoint].host].look_up()
        slow_at = now() + HEAD_START_S
        while not lookup.is_done() and now() < slow_at:
            yield from lookup.wait(until=slow_at)

        # An attempt without an address can fall back to an old one.
        if not lookup.addresses:
            tasks.append(ask(Node(endpoint)))
        while not lookup.is_done():
            yield from lookup.wait()
        tasks.extend(ask(Node(endpoint, address)) for address in lookup.addresses)

    tasks = [ask_each_address(endpoint) for endpoint in registry.endpoints]
    _run_together(tasks, deadline)
    if not states:
        return None

    # The clients of a node that is cut off must not all move to the leader.
    current = [node for _, negated_age, node in states if -negated_age <= CURRENT_MS]
    return random.choice(current) if current else max(states)[2]


def _run_together(tasks: list[MixedSteps[None]], deadline: float) -> None:
    """Runs the tasks, which may add others, until the deadline. Ignores their errors."""
    try:
        while True:
            waits = []
            for task in tasks:
                with contextlib.suppress(Exception):
                    waits.append(Wait.of(next(task)))

            if not waits or now() >= deadline:
                return
            block(Wait.for_any([*waits, Wait([], deadline)]))
    finally:
        for task in tasks:
            task.close()
