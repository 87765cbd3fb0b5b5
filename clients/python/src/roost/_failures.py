"""Remembers which nodes have failed, so that each new request of this process need not find out again."""

from __future__ import annotations

import time

# How long a failure is remembered, in seconds. If it were for ever, a rolling restart would send all clients to the
# node that restarted first.
MEMORY_S = 60.0

# When each address of each endpoint last failed. Threads only use single operations on it, because a lock could stay
# locked after a fork.
_failed_at: dict[tuple[str, str], float] = {}


def record(endpoint: str, address: str) -> None:
    _failed_at[endpoint, address] = time.monotonic()


def clear(endpoint: str, address: str) -> None:
    _failed_at.pop((endpoint, address), None)


def recent() -> list[tuple[str, str]]:
    """Returns the endpoints and addresses that have failed, with the latest failure last."""
    failures = []
    for node, failed_at in sorted(_failed_at.copy().items(), key=lambda entry: entry[1]):
        if time.monotonic() - failed_at < MEMORY_S:
            failures.append(node)
        else:
            clear(*node)
    return failures
