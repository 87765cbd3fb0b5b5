"""The buggy clients. Each runs in a process of its own, from a single address, until it is killed."""

import contextlib
import os
import threading
from collections.abc import Callable
from dataclasses import dataclass

from .clients import Address, Client, ZooKeeperClient, length_prefixed

SOURCE = "127.0.0.1"
# The longest timeout that ZooKeeper grants by default.
SESSION_S = 40
COUNTER_PATH = "/counter"
LARGE_PATH = "/large"
# ZooKeeper reads one value of just under its limit of 1 MB, and etcd a range of ten of them.
LARGE_BYTES = 1_000_000
LARGE_VALUES = 10

WRITE_CONNECTIONS = 8
WRITES_PER_SEND = 1_000
ETCD_WRITES_IN_FLIGHT = 4_096
READ_LOOPS = 100
LEAK_LOOPS = 16
# A limit for the load generator, in case nobody kills it.
LOAD_S_MAX = 120


@dataclass
class Target:
    """A cluster, and the protocol with which to use it."""

    client: type[Client]
    servers: list[Address]
    # The compiled load.c, and the environment that points it at the servers.
    load_program: str
    load_environment: dict[str, str]

    def connect(self, number: int, source: str = SOURCE, session_s: int = SESSION_S) -> Client:
        return self.client(self.servers[number % len(self.servers)], source, session_s)


def prepare(target: Target) -> None:
    """Creates the entries that the buggy clients use."""
    client = target.connect(0)
    client.create(COUNTER_PATH, b"", is_ephemeral=False)
    for suffix in ["", *range(1, LARGE_VALUES)]:
        client.create(f"{LARGE_PATH}{suffix}", bytes(LARGE_BYTES), is_ephemeral=False)
    client.disconnect()


def run_loops(count: int, attempt: Callable[[int], None]) -> None:
    """Repeats `attempt` on `count` threads, without any backoff after an error."""

    def loop(number: int) -> None:
        while True:
            with contextlib.suppress(OSError):
                attempt(number)

    threads = [threading.Thread(target=loop, args=(number,)) for number in range(count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def flood_writes(target: Target) -> None:
    """Sends writes without waiting for their results."""
    if target.client is not ZooKeeperClient:
        # The JSON gateway cannot pipeline requests, so this needs gRPC.
        arguments = [target.load_program, "mixed", "0", str(ETCD_WRITES_IN_FLIGHT), str(LOAD_S_MAX)]
        os.execve(target.load_program, arguments, target.load_environment)

    body = length_prefixed(COUNTER_PATH.encode()) + length_prefixed(bytes(256)) + ZooKeeperClient.ANY_VERSION
    writes = ZooKeeperClient.encode(ZooKeeperClient.SET_DATA, body) * WRITES_PER_SEND

    def discard_replies(client: ZooKeeperClient) -> None:
        with contextlib.suppress(OSError):
            while client.socket.recv(1 << 20):
                pass

    def write(number: int) -> None:
        client = ZooKeeperClient(target.servers[number % len(target.servers)], SOURCE, SESSION_S)
        client.socket.settimeout(None)
        threading.Thread(target=discard_replies, args=(client,)).start()
        while True:
            client.socket.sendall(writes)

    run_loops(WRITE_CONNECTIONS, write)


def repeat_large_reads(target: Target) -> None:
    def read(number: int) -> None:
        client = target.connect(number)
        while True:
            client.read_large(LARGE_PATH)

    run_loops(READ_LOOPS, read)


def leak_sessions(target: Target) -> None:
    """Opens a new connection and session for every request, and never closes a session."""

    def leak(number: int) -> None:
        client = target.connect(number)
        client.exists(COUNTER_PATH)
        client.disconnect()

    run_loops(LEAK_LOOPS, leak)


# The leak comes last, because its sessions outlive it.
BUGS: dict[str, Callable[[Target], None] | None] = {
    "none": None,
    "floods writes": flood_writes,
    "repeats large reads": repeat_large_reads,
    "leaks sessions": leak_sessions,
}
