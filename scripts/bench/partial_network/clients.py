"""Clients that write through one node, and clients that hold a session through any node."""

import http.client
import json
import socket
import struct
import threading
import time
from typing import Any, Protocol

from .network import host

ZK_PORT = 2181
ETCD_PORT = 2379
SESSION_S = 5
REQUEST_TIMEOUT_S = 1.0
# How long a client waits before it tries again. This is `retryConnWait` in etcd's Go client.
RETRY_DELAY_S = 0.5


class RequestError(OSError):
    """A server responded with an error, or with something unexpected."""


def request(
    node: int, port: int, path: str, body: object = None, timeout_s: float = REQUEST_TIMEOUT_S
) -> tuple[int, Any]:
    """Sends a GET, or a POST if there is a `body`. Returns the status, and the JSON or None."""
    connection = http.client.HTTPConnection(host(node), port, timeout=timeout_s)
    try:
        if body is None:
            connection.request("GET", path)
        else:
            connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
        response = connection.getresponse()
        text = response.read()
    except http.client.HTTPException as err:
        raise RequestError(repr(err)) from err
    finally:
        connection.close()

    try:
        return response.status, json.loads(text)
    except ValueError:
        return response.status, None


class Writer(Protocol):
    """A client of a single node."""

    def write(self) -> None:
        """Makes one write. Raises OSError unless it is acknowledged."""


class Session(Protocol):
    """A client that knows all nodes, and keeps a session alive in the background."""

    def is_alive(self) -> bool:
        """Makes a write that requires the session. Raises OSError if the outcome is unknown."""


class ZkWriter:
    """Writes over the ZooKeeper protocol.

    Unlike kazoo, it gives up on a request after a second and reconnects at once. The gaps between
    its writes therefore show the outages of the node, and not the timeouts of a library.
    """

    SET_DATA = 5
    ANY_VERSION = -1
    # Longer than a fault, so that abandoned sessions do not add writes by expiring.
    SESSION_MS = 60_000

    def __init__(self, node: int) -> None:
        self.node = node
        self.connection: socket.socket | None = None

    def write(self) -> None:
        try:
            if self.connection is None:
                self.connection = socket.create_connection((host(self.node), ZK_PORT), REQUEST_TIMEOUT_S)
                self.exchange(self.connection, struct.pack(">iqiqi16s", 0, 0, self.SESSION_MS, 0, 16, b""))

            set_root = struct.pack(">iii1si1si", 1, self.SET_DATA, 1, b"/", 1, b"x", self.ANY_VERSION)
            _xid, _zxid, error = struct.unpack_from(">iqi", self.exchange(self.connection, set_root))
            if error != 0:
                raise RequestError(f"ZooKeeper error {error}")
        except OSError:
            if self.connection is not None:
                self.connection.close()
                self.connection = None
            raise

    def exchange(self, connection: socket.socket, message: bytes) -> bytes:
        connection.sendall(struct.pack(">i", len(message)) + message)
        (length,) = struct.unpack(">i", self.receive(connection, 4))
        return self.receive(connection, length)

    @staticmethod
    def receive(connection: socket.socket, length: int) -> bytes:
        data = b""
        while len(data) < length:
            chunk = connection.recv(length - len(data))
            if not chunk:
                raise RequestError("the server closed the connection")
            data += chunk
        return data


class KazooSession:
    """A kazoo client with an ephemeral znode. It tries `nodes` in order."""

    def __init__(self, nodes: list[int]) -> None:
        # Imported here, because measuring etcd does not require kazoo.
        from kazoo.client import KazooClient  # type: ignore[import-not-found, import-untyped, unused-ignore]

        # By default, kazoo's delay keeps doubling. After an outage, it would sleep through the
        # timeout of its session.
        self.client = KazooClient(
            hosts=",".join(f"{host(node)}:{ZK_PORT}" for node in nodes),
            timeout=SESSION_S,
            randomize_hosts=False,
            connection_retry={"max_tries": -1, "max_delay": RETRY_DELAY_S},
        )
        self.client.start()
        self.path = self.client.create("/session-", ephemeral=True, sequence=True)

    def is_alive(self) -> bool:
        from kazoo import exceptions  # type: ignore[import-not-found, import-untyped, unused-ignore]

        try:
            self.client.set_async(self.path, b"").get(timeout=REQUEST_TIMEOUT_S)
        except (exceptions.NoNodeError, exceptions.SessionExpiredError):
            return False
        except (exceptions.KazooException, self.client.handler.timeout_exception) as err:
            raise RequestError(repr(err)) from err
        return True


class EtcdWriter:
    """Writes through etcd's JSON gateway."""

    # The gateway expects keys in Base64.
    KEY = "a2V5"

    def __init__(self, node: int) -> None:
        self.node = node

    def write(self) -> None:
        status, body = request(self.node, ETCD_PORT, "/v3/kv/put", {"key": self.KEY})
        if status != 200:
            raise RequestError(f"{status}: {body}")


class EtcdLease:
    """A lease that is renewed three times per TTL, through the next of `nodes` after a failure."""

    KEY = "bGVhc2U="

    def __init__(self, nodes: list[int]) -> None:
        self.nodes = nodes
        self.failures = 0

        status, body = request(nodes[0], ETCD_PORT, "/v3/lease/grant", {"TTL": SESSION_S}, SESSION_S)
        if status != 200:
            raise RequestError(f"{status}: {body}")
        self.lease = body["ID"]
        threading.Thread(target=self.keep_alive, daemon=True).start()

    def current_node(self) -> int:
        return self.nodes[self.failures % len(self.nodes)]

    def keep_alive(self) -> None:
        while True:
            try:
                _, body = request(self.current_node(), ETCD_PORT, "/v3/lease/keepalive", {"ID": self.lease})
            except OSError:
                body = None

            if body and "TTL" in body.get("result", {}):
                time.sleep(SESSION_S / 3)
                continue

            # The Go client has a connection to every endpoint, so moving on costs it nothing.
            self.failures += 1
            if self.failures % len(self.nodes) == 0:
                time.sleep(RETRY_DELAY_S)

    def is_alive(self) -> bool:
        status, body = request(self.current_node(), ETCD_PORT, "/v3/kv/put", {"key": self.KEY, "lease": self.lease})
        if status == 200:
            return True
        if "lease not found" in str(body):
            return False
        raise RequestError(f"{status}: {body}")
