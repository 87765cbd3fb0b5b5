"""Looks up the names of a cluster's endpoints, and remembers the results for when the name server fails.

There are no locks here, because one could stay locked after a fork. At worst, a race between threads costs a lookup.
"""

from __future__ import annotations

import contextlib
import encodings.idna  # noqa: F401 (a fork while a lookup imports it would block the child for ever)
import functools
import ipaddress
import math
import os
import socket
from collections.abc import Sequence

from ._cancellation import Cancellation
from ._io import Interest, Steps, Wait, Waker, now
from ._waiting import start_thread

# How many clusters a process remembers for its future clients.
CLUSTERS_MAX = 64


def is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


class Lookup:
    """One query of the system's resolver. It ends with either addresses or an error."""

    def __init__(self, addresses: Sequence[str] = ()) -> None:
        self.addresses = addresses
        self.error = ""
        self.started_at = now()
        self.is_repeated = False
        self.pid = os.getpid()
        self.ended = Cancellation(self.is_done)

    def is_done(self) -> bool:
        return bool(self.addresses or self.error)

    def wait(self, interests: Sequence[Interest] = (), until: float = math.inf) -> Steps[None]:
        """Waits once, and no longer than the lookup takes."""
        with contextlib.closing(Waker()) as waker:
            try:
                if self.ended.listen(waker.wake):
                    yield Wait([*interests, waker.interest], until)
            finally:
                self.ended.ignore(waker.wake)


class Name:
    """A host name or an IP address."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._is_address = is_address(host)
        self._lookup: Lookup | None = None
        self.last_addresses: Sequence[str] = [host] if self._is_address else []

    def look_up(self, may_block: bool = True) -> Lookup:
        """Returns the lookup in progress, or starts one. That needs a thread, because the system's resolver blocks."""
        if self._is_address:
            return Lookup(self.last_addresses)
        if (lookup := self._lookup) is not None and not lookup.is_done() and lookup.pid == os.getpid():
            # With nothing to fall back on, a second query makes up for a lost packet.
            if may_block and not lookup.is_repeated and not self.last_addresses:
                lookup.is_repeated = True
                with contextlib.suppress(RuntimeError):
                    start_thread("roost lookup", self._resolve, lookup)
            return lookup

        lookup = self._lookup = Lookup()
        try:
            start_thread("roost lookup", self._resolve, lookup)
        except BaseException as error:
            # Later connections must not wait for a thread that may not exist.
            self._lookup = None
            if not isinstance(error, RuntimeError):
                raise
            # Python 3.12 starts no threads while the program exits.
            if may_block:
                self._resolve(lookup)
        return lookup

    def _resolve(self, lookup: Lookup) -> None:
        try:
            if not (entries := socket.getaddrinfo(self._host, 0, type=socket.SOCK_STREAM)):
                raise OSError("it has no address")
            self.last_addresses = lookup.addresses = [str(entry[4][0]) for entry in entries]
        except Exception as error:  # noqa: BLE001 (gevent and eventlet have their own resolvers)
            if not lookup.is_done():
                lookup.error = f"cannot look up {self._host}: {error}"
        lookup.ended.notify()


class Names:
    """What this process knows about one list of endpoints."""

    def __init__(self, hosts: Sequence[str]) -> None:
        self.by_host = {host: Name(host) for host in hosts}
        # The ID in the latest response. A node at an old address must have the same one.
        self.cluster_id: str | None = None

    def prefetch(self) -> None:
        """Looks up the names without a result in the background, so that a failover needs no name server."""
        for name in self.by_host.values():
            if not name.last_addresses:
                name.look_up(may_block=False)


@functools.lru_cache(maxsize=CLUSTERS_MAX)
def shared_names(_endpoints: frozenset[str], hosts: frozenset[str]) -> Names:
    """Returns the same object for the same endpoints. Other ports of the same hosts may belong to another cluster."""
    return Names(list(hosts))
