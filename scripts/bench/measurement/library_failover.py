"""How long a caller of the Python library waits for a write when the leader fails."""

# mypy: allow-untyped-calls

import contextlib
import importlib
import socket
import sys
import unittest.mock
from typing import Any

import failover

from .failovers import start_cluster
from .programs import CURRENT, ROOT
from .results import Figures
from .running import Bench

# Each case has a fault of failover.py, and whether the caller is connected to the leader.
CASES = {
    "The leader is killed": ("killed", False),
    "The leader hangs": ("silent", False),
    "The leader is the caller's node, and is killed": ("killed", True),
    "The leader is the caller's node, and hangs": ("silent", True),
}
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
        self.failures = 0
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
            self.failures += 1
            return False
        return True


def connect_client(cluster: Any, is_at_leader: bool) -> LibraryClient:
    for _ in range(CLIENTS_MAX):
        client = LibraryClient(cluster.http_addresses().split(","))
        if [port == cluster.second_ports.get(cluster.leader()) for port in client.ports] == [is_at_leader]:
            return client
    raise RuntimeError("the library never connects to the right node")


def measure_case(cluster: Any, fault: str, is_at_leader: bool) -> Figures:
    client = connect_client(cluster, is_at_leader)
    pause_s = failover.measure(cluster, fault, lambda _: client)
    return {"pause_ms": round(pause_s * 1000, 1), "failed": client.failures}


def measure(bench: Bench, rounds: int) -> Figures:
    """Returns the rounds of each case."""
    with start_cluster(bench, CURRENT) as cluster:
        return {label: [measure_case(cluster, *case) for _ in range(rounds)] for label, case in CASES.items()}
