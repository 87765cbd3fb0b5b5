"""Finds the node with the newest state in a cluster that may have lost its quorum."""

from __future__ import annotations

import contextlib
import json
import random

from ._attempt import Attempt, Request
from ._failures import Node
from ._io import SocketSteps, Wait, block, now
from ._registry import Registry

# How long the nodes have to say how new their states are.
SURVEY_S = 1.0
# A node whose state a quorum has confirmed within this time is as good as any other.
CURRENT_MS = 500

VERSION = Request("GET", "/v1/version?consistency=stale", is_stream=True)


def find_newest(registry: Registry) -> Node | None:
    """Asks all nodes at once, and returns the best one that responds in time."""
    # The zxid and the negated age of each node's state.
    states: list[tuple[int, float, Node]] = []

    def ask(node: Node) -> SocketSteps[None]:
        with contextlib.closing(Attempt(registry, VERSION, node)) as attempt:
            while not attempt.advance():
                yield attempt.interest
            if attempt.reply is not None:
                response = attempt.reply.body
                zxid = int(json.loads((yield from response.read()))["zxid"])
                states.append((zxid, -float(response.headers.get("roost-age-ms", "inf")), node))

    def ask_each_address(endpoint: str) -> SocketSteps[None]:
        addresses = yield from registry.endpoints[endpoint].resolve()
        tasks.extend(ask(Node(endpoint, address)) for address in addresses)

    tasks = [ask_each_address(endpoint) for endpoint in registry.endpoints]
    _run_together(tasks, now() + SURVEY_S)
    if not states:
        return None

    # The clients of a node that is cut off must not all move to the leader.
    current = [node for _, negated_age, node in states if -negated_age <= CURRENT_MS]
    return random.choice(current) if current else max(states)[2]


def _run_together(tasks: list[SocketSteps[None]], deadline: float) -> None:
    """Runs the tasks, which may add others, until the deadline. Ignores their errors."""
    try:
        while True:
            interests = []
            for task in tasks:
                with contextlib.suppress(Exception):
                    interests.append(next(task))

            if not interests or now() >= deadline:
                return
            block(Wait(interests, deadline))
    finally:
        for task in tasks:
            task.close()
