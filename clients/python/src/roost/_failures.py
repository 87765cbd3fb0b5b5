"""Remembers which nodes have failed, so that each new request of this process need not find out again."""

from __future__ import annotations

import math
import time
from typing import NamedTuple

# How long a failure is remembered, in seconds. If it were for ever, a rolling restart would send all clients to the
# node that restarted first.
MEMORY_S = 60.0


class Node(NamedTuple):
    """One address of an endpoint. The address is empty until one has accepted a connection."""

    endpoint: str
    address: str = ""


# When each node last failed. Threads only use single operations on it, because a lock could stay locked after a fork.
_failed_at: dict[Node, float] = {}


def record(node: Node) -> None:
    _failed_at[node] = time.monotonic()


def clear(node: Node) -> None:
    _failed_at.pop(node, None)
    _failed_at.pop(Node(node.endpoint), None)


def is_failing(node: Node) -> bool:
    return time.monotonic() - _failed_at.get(node, -math.inf) < MEMORY_S


def recent() -> list[Node]:
    """Returns the nodes that have failed, with the latest failure last."""
    failures = []
    for node, _ in sorted(_failed_at.copy().items(), key=lambda entry: entry[1]):
        if is_failing(node):
            failures.append(node)
        else:
            _failed_at.pop(node, None)
    return failures
