"""HTTP/1.1 clients that look up a service.

They use bare sockets, so that they cost much less than the node that serves them. load.c only speaks
HTTP/2, which nodes schedule differently, and `roost bench read` cannot reconnect for each request.
"""

import contextlib
import ctypes
import multiprocessing
import os
import re
import select
import socket
from collections.abc import Iterator
from dataclasses import dataclass

SERVICE_PATH = "/v1/services/web"
# A node shares its time between addresses, so the readers must not look like a single client.
SOURCE_ADDRESSES = 250
# Leaves the choice of a port to `connect`, which is faster. Python only names this option since 3.12.
IP_BIND_ADDRESS_NO_PORT = 24
CONTENT_LENGTH = re.compile(rb"content-length: (\d+)", re.IGNORECASE)
POLL_S = 0.1
START_S_MAX = 30


@dataclass
class Reader:
    source: str
    connection: socket.socket
    received: bytes = b""


class Readers:
    """Clients of one node. Each sends its first request as soon as it is connected."""

    def __init__(self, address: str, count: int, network: str, consistency: str = "stale") -> None:
        host, port = address.split(":")
        self.server = (host, int(port))
        self.request = f"GET {SERVICE_PATH}?consistency={consistency} HTTP/1.1\r\nhost: {address}\r\n\r\n".encode()
        self.poller = select.epoll()
        self.by_descriptor: dict[int, Reader] = {}

        for number in range(count):
            self.connect(f"{network}.{number % SOURCE_ADDRESSES + 1}")

    def connect(self, source: str) -> None:
        connection = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        connection.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
        connection.bind((source, 0))
        connection.connect_ex(self.server)

        reader = self.by_descriptor[connection.fileno()] = Reader(source, connection)
        self.poller.register(connection, select.EPOLLIN if self.send(reader) else select.EPOLLOUT)

    def reconnect(self, reader: Reader) -> None:
        del self.by_descriptor[reader.connection.fileno()]
        reader.connection.close()
        self.connect(reader.source)

    def send(self, reader: Reader) -> bool:
        """Returns whether the request was sent. If the connection has failed, `poll` reports that."""
        reader.received = b""
        try:
            reader.connection.send(self.request)
        except OSError:
            return False
        return True

    def poll(self) -> Iterator[tuple[Reader, bool]]:
        """Yields the readers whose request has ended, and whether it succeeded."""
        for descriptor, events in self.poller.poll(POLL_S):
            reader = self.by_descriptor[descriptor]
            if events == select.EPOLLOUT:
                self.send(reader)
                self.poller.modify(descriptor, select.EPOLLIN)
                continue

            try:
                data = reader.connection.recv(65536)
            except OSError:
                data = b""
            reader.received += data

            head, separator, body = reader.received.partition(b"\r\n\r\n")
            length = CONTENT_LENGTH.search(head)
            if not data or (separator and not length):
                yield reader, False
            elif separator and length and len(body) >= int(length[1]):
                yield reader, head.startswith(b"HTTP/1.1 200")

    def close(self) -> None:
        for reader in self.by_descriptor.values():
            reader.connection.close()
        self.poller.close()


class ReadLoad:
    """Readers that repeat their request without a pause. The counters are shared between processes."""

    def __init__(self) -> None:
        self.reads = multiprocessing.RawValue(ctypes.c_long)
        self.failures = multiprocessing.RawValue(ctypes.c_long)
        self.started = multiprocessing.Event()

    def run(self, address: str, count: int, keeps_alive: bool, consistency: str) -> None:
        parent = os.getppid()
        readers = Readers(address, count, "127.0.1", consistency)
        repeat = readers.send if keeps_alive else readers.reconnect

        served = []
        while os.getppid() == parent:
            for reader, has_succeeded in readers.poll():
                if not has_succeeded:
                    self.failures.value += 1
                    readers.reconnect(reader)
                    continue
                self.reads.value += 1
                served.append(reader)

            # Wait until every reader has been admitted, or the first ones would keep the others out.
            if self.reads.value >= count:
                for reader in served:
                    repeat(reader)
                served.clear()
                self.started.set()


@contextlib.contextmanager
def keep_reading(address: str, count: int, *, keeps_alive: bool, consistency: str) -> Iterator[ReadLoad]:
    """Runs readers in another process, where they cannot delay the clients that are measured."""
    load = ReadLoad()
    process = multiprocessing.Process(target=load.run, args=(address, count, keeps_alive, consistency))
    process.start()
    try:
        if not load.started.wait(START_S_MAX):
            raise SystemExit(f"only {load.reads.value} of {count} readers were served")
        yield load
        if not process.is_alive():
            raise SystemExit("the readers have failed")
    finally:
        process.kill()
        process.join()
