"""Warns if a provider's server does not listen at the address that it has registered.

This reads the kernel's socket tables, because a connection that carries no request can crash a server. Without those
tables, it reports nothing.
"""

from __future__ import annotations

import errno
import ipaddress
import os
import socket
import struct
from collections.abc import Iterator
from typing import Any

from ._io import now
from ._names import is_address
from ._rules import _address
from ._stream import log

LOOPBACK_HOSTS = ("127.0.0.1", "::1")
# How long a server may take to open its port.
START_S = 60
# The state of a listening socket in the tables.
LISTEN = "0A"


def is_here(address: Any) -> bool:
    """Returns whether this machine has the address of a socket."""
    with socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address[0], 0, *address[2:]))
        except OSError as error:
            return error.errno != errno.EADDRNOTAVAIL
    return True


def _normalize(address: str | bytes) -> str:
    """Returns the usual spelling of an IP address, without a zone."""
    ip = ipaddress.ip_address(ipaddress.ip_address(address).packed)
    return str(getattr(ip, "ipv4_mapped", None) or ip)


def _listeners(port: int) -> Iterator[str]:
    """Yields the addresses at which something listens on `port`. Raises `OSError` if that is unknown."""
    # The second table is missing if IPv6 is disabled.
    for path in ["/proc/net/tcp", *filter(os.path.exists, ["/proc/net/tcp6"])]:
        with open(path, encoding="ascii") as table:
            for line in table:
                _, local, _, state, *_ = line.split(maxsplit=4)
                if state == LISTEN and local.endswith(f":{port:04X}"):
                    # An address consists of 32-bit words in the machine's byte order.
                    words = struct.iter_unpack(">I", bytes.fromhex(local.partition(":")[0]))
                    yield _normalize(b"".join(struct.pack("=I", *word) for word in words))


class AddressCheck:
    """Watches an address until something listens there, or it has caused a warning.

    This is limited to the machine's own addresses. A name or a gateway can lead consumers elsewhere than this process.
    """

    def __init__(self, service: str, host: str, port: int) -> None:
        self._subject = f"{service} is registered at {_address(host, port)}"
        self._host = host
        self._port = port
        self._closed_since: float | None = None
        self._is_due = True

    def run(self) -> None:
        try:
            self._is_due = self._is_due and self._check()
        except (OSError, ValueError):
            self._is_due = False

    def _check(self) -> bool:
        """Returns whether the server may still be starting."""
        host = _normalize(self._host) if is_address(self._host) else None
        if host is None or host in LOOPBACK_HOSTS or not is_here((self._host, self._port)):
            return False

        wildcard = "::" if ":" in host else "0.0.0.0"
        loopback = None
        for listener in _listeners(self._port):
            if listener in (host, wildcard, "::"):
                return False
            if listener in LOOPBACK_HOSTS:
                loopback = loopback or listener

        if self._closed_since is None:
            self._closed_since = now()
        if loopback:
            problem = f"refuses connections, although {_address(loopback, self._port)} accepts them"
            remedy = f"Make the server listen on {wildcard}"
        elif now() - self._closed_since >= START_S:
            problem = f"has refused connections for {START_S} s"
            remedy = "Check the port, and the address on which the server listens"
        else:
            return True

        log.warning("%s, which %s. %s, unless a firewall rule forwards the port", self._subject, problem, remedy)
        return False
