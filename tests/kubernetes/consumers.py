"""Consumers outside the cluster, which look up the service `web` through different protocols and call it."""

import json
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException

from support import spawn

APP_PORT = 8080
CALL_INTERVAL_S = 0.1
REQUEST_TIMEOUT_S = 30
ZK_GET_DATA = 4
ZK_GET_CHILDREN = 8
ZK_NO_NODE = -101


def fetch(host: str, port: int, path: str) -> bytes:
    with closing(HTTPConnection(host, port, timeout=REQUEST_TIMEOUT_S)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        if response.status != 200:
            raise OSError(f"{host}:{port}{path}: status {response.status}")
        return response.read()


def look_up_in_consul(node: str) -> list[str]:
    return [entry["Service"]["Address"] for entry in json.loads(fetch(node, 8500, "/v1/health/service/web?passing"))]


def look_up_in_dns(node: str) -> list[str]:
    query = struct.pack("!6H", 1, 0, 1, 0, 0, 0) + b"\x03web\x07service\x06consul\0" + struct.pack("!2H", 1, 1)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(REQUEST_TIMEOUT_S)
        client.sendto(query, (node, 8600))
        response = client.recv(512)

    # An A record with a compressed name has 16 bytes, and ends with the address.
    ends = [len(query) + 16 * (index + 1) for index in range(int.from_bytes(response[6:8], "big"))]
    return [socket.inet_ntoa(response[end - 4 : end]) for end in ends]


class ZooKeeperSession:
    def __init__(self, node: str) -> None:
        self.stream = socket.create_connection((node, 2181), timeout=REQUEST_TIMEOUT_S).makefile("rwb")
        self.exchange(struct.pack("!iqiqi16s", 0, 0, REQUEST_TIMEOUT_S * 1000, 0, 16, b""))

    def exchange(self, request: bytes) -> bytes:
        self.stream.write(struct.pack("!i", len(request)) + request)
        self.stream.flush()
        response = self.stream.read(int.from_bytes(self.stream.read(4), "big"))
        if not response:
            raise OSError("the node has closed the connection")
        return response

    def read(self, opcode: int, path: str) -> bytes:
        """Returns the body of the response, which is empty if the znode does not exist."""
        response = self.exchange(struct.pack("!3i", 1, opcode, len(path)) + path.encode() + b"\0")
        if (error := struct.unpack_from("!iqi", response)[2]) not in (0, ZK_NO_NODE):
            raise OSError(f"{path}: error {error}")
        return response[16:]

    def read_instances(self) -> list[str]:
        addresses = []
        names = self.read(ZK_GET_CHILDREN, "/services/web/providers")[4:]
        while names:
            name, names = split_buffer(names)
            data, _ = split_buffer(self.read(ZK_GET_DATA, f"/services/web/providers/{name.decode()}"))
            if data and (instance := json.loads(data))["status"] == "up":
                addresses.append(instance["host"])
        return sorted(addresses)

    def look_up(self) -> list[str]:
        # The reads are not atomic, so repeat them until the result is stable.
        previous = self.read_instances()
        while (current := self.read_instances()) != previous:
            previous = current
        return current


def split_buffer(data: bytes) -> tuple[bytes, bytes]:
    end = 4 + int.from_bytes(data[:4], "big")
    return data[4:end], data[end:]


class Consumer:
    """Calls every instance that it finds, and never retries."""

    def __init__(self, name: str, look_up: Callable[[], list[str]]) -> None:
        self.name = name
        self.look_up = look_up
        # The pods that responded in the latest round.
        self.reached: set[str] = set()
        self.calls = 0
        self.failures: list[str] = []

    def call_all(self) -> None:
        try:
            addresses = self.look_up()
            if not addresses:
                raise OSError("the service has no instances")
            self.reached = {fetch(address, APP_PORT, "/").decode() for address in addresses}
            self.calls += len(addresses)
        except (OSError, HTTPException) as error:
            self.failures.append(f"{time.strftime('%T', time.gmtime())} {error}")


@contextmanager
def calling(consumers: list[Consumer]) -> Iterator[None]:
    """Keeps the consumers calling during the block, and then checks that no request has failed."""
    stop = threading.Event()

    def keep_calling(consumer: Consumer) -> None:
        while not stop.wait(CALL_INTERVAL_S):
            consumer.call_all()

    threads = [spawn(keep_calling, consumer) for consumer in consumers]
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()

    for consumer in consumers:
        print(f"       {consumer.name}: {consumer.calls} calls succeeded, {len(consumer.failures)} failed")
    for consumer in consumers:
        assert not consumer.failures, f"{consumer.name}: {consumer.failures[:5]}"
