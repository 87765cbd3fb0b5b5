"""Warns if a provider's server does not listen at the address that it has registered."""

from __future__ import annotations

import errno
import socket
from typing import Any

from ._io import now
from ._names import is_address
from ._rules import _address
from ._stream import log

LOOPBACK_HOSTS = ("127.0.0.1", "::1")
# How long a server may take to open its port.
START_S = 60
# This machine accepts or refuses a connection at once, unless the server's backlog is full.
CONNECT_S = 0.1


def is_here(address: Any) -> bool:
    """Returns whether this machine has the address of a socket."""
    with socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address[0], 0, *address[2:]))
        except OSError as error:
            return error.errno != errno.EADDRNOTAVAIL
    return True


class AddressCheck:
    """Probes an address until it has accepted a connection or caused a warning.

    This is limited to the machine's own addresses. A name or a gateway can lead consumers elsewhere than this process.
    """

    def __init__(self, service: str, host: str, port: int) -> None:
        self._subject = f"{service} is registered at {_address(host, port)}"
        self._host = host
        self._port = port
        self._refused_since: float | None = None
        try:
            self._is_done = host in LOOPBACK_HOSTS or not is_address(host) or not is_here((host, port))
        except OSError:
            self._is_done = True

    def run(self) -> None:
        if self._is_done or not self._is_refused():
            self._is_done = True
            return
        if self._refused_since is None:
            self._refused_since = now()

        if loopback := next((host for host in LOOPBACK_HOSTS if self._connect(host) is None), None):
            self._is_done = True
            # The server may have started since the first probe.
            if self._is_refused():
                problem = f"refuses connections, although {_address(loopback, self._port)} accepts them"
                wildcard = "::" if ":" in self._host else "0.0.0.0"
                log.warning("%s, which %s. Make the server listen on %s", self._subject, problem, wildcard)
        elif now() - self._refused_since >= START_S:
            self._is_done = True
            remedy = "Check the port, and the address on which the server listens"
            log.warning("%s, which has refused connections for %s s. %s", self._subject, START_S, remedy)

    def _is_refused(self) -> bool:
        return isinstance(self._connect(self._host), ConnectionRefusedError)

    def _connect(self, host: str) -> OSError | None:
        try:
            socket.create_connection((host, self._port), CONNECT_S).close()
        except OSError as error:
            return error
        return None
