"""A caller of the Python library, as a client for failover.py."""

import contextlib
import importlib
import socket
import sys
import unittest.mock
from typing import Any

from .programs import ROOT

PATH = "/failover"
# The library starts at a random node, so it takes several clients to get one at the right node.
CLIENTS_MAX = 100


def import_library() -> Any:
    """Returns a new copy of the library, which does not remember which nodes have failed."""
    for name in [name for name in sys.modules if name.partition(".")[0] == "roost"]:
        del sys.modules[name]
    with unittest.mock.patch.object(sys, "path", [str(ROOT / "clients/python/src"), *sys.path]):
        return importlib.import_module("roost")


class LibraryClient:
    """The counterpart of `failover.Client`."""

    def __init__(self, endpoints: list[str]) -> None:
        self.library = import_library()
        self.client = self.library.Client(endpoints)
        # The ports to which the library has connected for its first request.
        self.ports: list[int] = []
        original = socket.socket.connect_ex

        def connect(connection: socket.socket, address: tuple[str, int]) -> int:
            self.ports.append(address[1])
            return original(connection, address)

        with unittest.mock.patch.object(socket.socket, "connect_ex", connect):
            self.create()

    def connect(self) -> None:
        """Does nothing, because the library manages its connections."""

    close = connect

    def create(self) -> None:
        with contextlib.suppress(self.library.NodeExists):
            self.client.create(PATH)

    def write(self) -> bool:
        try:
            self.client.set(PATH, "x" * 256)
        except self.library.RoostError:
            return False
        return True


def connect_to_leader(cluster: Any) -> LibraryClient:
    for _ in range(CLIENTS_MAX):
        client = LibraryClient(cluster.http_addresses().split(","))
        if client.ports == [cluster.second_ports.get(cluster.leader())]:
            return client
    raise RuntimeError("the library never connects to the leader")
