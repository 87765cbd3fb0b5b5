"""Opens a TCP connection to whichever address of an endpoint accepts one first."""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from typing import NamedTuple

from ._failures import Node
from ._http import Connection
from ._io import Steps, Wait, now
from ._names import Lookup
from ._registry import Registry

# How long an address has before the next one is tried too.
HEAD_START_S = 0.1
# How long a TCP connection may take. The kernel's own retries become too rare to notice that a partition has healed.
CONNECT_S = 3.0


class LookupShare(NamedTuple):
    """The share of a call's remaining time that a lookup gets before the name's old addresses are tried, and its bounds."""

    fraction: float
    min_s: float
    max_s: float

    def of(self, left_s: float) -> float:
        return min(max(left_s * self.fraction, self.min_s), self.max_s)


# Only the name server can tell that the cluster at the old addresses has been replaced, so a new lock or a write waits.
LONG_SHARE = LookupShare(1 / 3, 0.5, 3.0)
# Other requests only allow for a healthy name server. The caller of a stream may give up long before its deadline.
SHORT_SHARE = LookupShare(1 / 10, 0.1, 0.3)


class Dialer:
    """Connects to `node`. If that has no address, it tries all addresses of its name, and those in `avoided` last."""

    def __init__(self, registry: Registry, node: Node, avoided: Sequence[Node], due_at: float, patient_until: float) -> None:
        endpoint = registry.endpoints[node.endpoint]
        self._endpoint = node.endpoint
        self._port = endpoint.port
        self._ranks = {other.address: rank for rank, other in enumerate(avoided) if other.endpoint == node.endpoint}
        self._problem: Exception | None = None

        name = registry.names.by_host[endpoint.host]
        self._old = list(name.last_addresses) if registry.names.cluster_id else []
        self._lookup = Lookup([node.address]) if node.address else name.look_up()
        started_at = self._lookup.started_at
        short_s, long_s = SHORT_SHARE.of(due_at - started_at), LONG_SHARE.of(due_at - started_at)
        self._slow_at = min(max(patient_until, started_at + short_s), started_at + long_s)

    def is_old(self, address: str) -> bool:
        return address not in self._lookup.addresses

    def reject(self, address: str, error: Exception) -> None:
        """Rules out an old address, unless the lookup still confirms it."""
        self._old = [other for other in self._old if other != address]
        self._problem = error

    def connect(self) -> Steps[Connection]:
        """Returns the first connection, and closes the others."""
        tried: set[str] = set()
        racing: list[Steps[Connection]] = []
        next_at = -math.inf

        try:
            while True:
                # The lookup can end at any moment, so this has to be read before its result.
                is_looked_up = self._lookup.is_done()
                untried = [address for address in self._candidates() if address not in tried]
                start_at = next_at if is_looked_up else max(next_at, self._slow_at)
                if untried and now() >= start_at:
                    tried.add(untried[0])
                    racing.append(self._connect_to(untried.pop(0)))
                    start_at = next_at = now() + HEAD_START_S
                if is_looked_up and not racing:
                    raise self._failure()

                waits = [Wait([], start_at if untried else math.inf)]
                try:
                    for steps in racing:
                        waits.append(next(steps))
                except StopIteration as end:
                    winner: Connection = end.value
                    return winner
                except OSError as error:
                    racing.remove(steps)
                    self._problem = error
                    next_at = -math.inf
                    continue

                wait = Wait.for_any(waits)
                yield from [wait] if is_looked_up else self._lookup.wait(wait.interests, wait.until)
        finally:
            for steps in racing:
                steps.close()

    def _candidates(self) -> list[str]:
        """Returns the addresses in the order in which to try them. The families alternate."""
        families: dict[bool, list[str]] = {}
        for address in self._lookup.addresses or self._old:
            families.setdefault(":" in address, []).append(address)

        alternating = [address for pair in itertools.zip_longest(*families.values()) for address in pair if address]
        return sorted(alternating, key=lambda address: self._ranks.get(address, -1))

    def _connect_to(self, address: str) -> Steps[Connection]:
        connection = Connection(Node(self._endpoint, address))
        deadline = now() + CONNECT_S
        try:
            for interest in connection.connect(self._port):
                if now() >= deadline:
                    raise TimeoutError(f"cannot connect to {self._endpoint}")
                yield Wait([interest], deadline)
        except BaseException:
            connection.close()
            raise
        return connection

    def _failure(self) -> Exception:
        if self._problem is None:
            return ConnectionError(self._lookup.error)
        if self._lookup.error:
            return ConnectionError(f"{self._lookup.error}; at its last address: {self._problem}")
        return self._problem
