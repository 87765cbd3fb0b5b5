"""Minimal blocking clients for ZooKeeper and etcd, each with one connection and one session."""

import base64
import http.client
import json
import socket
import struct
from typing import Any, Protocol

Address = tuple[str, int]

REQUEST_TIMEOUT_S = 10.0


class RequestError(OSError):
    """A server responded with an error."""


class Client(Protocol):
    """Every method raises OSError if its request fails."""

    def __init__(self, server: Address, source: str, session_s: int) -> None:
        """Connects from the address `source`, and opens a session."""

    def heartbeat(self) -> None:
        """Keeps the session alive."""

    def create(self, path: str, value: bytes, is_ephemeral: bool) -> None:
        """Creates an entry. An ephemeral one ends with the session."""

    def delete(self, path: str) -> None:
        """Deletes an entry."""

    def exists(self, path: str) -> bool:
        """Returns whether there is an entry at `path`."""

    def read_large(self, path: str) -> None:
        """Reads as much at or below `path` as one request can."""

    def disconnect(self) -> None:
        """Closes the connection, and leaves the session to expire."""


def length_prefixed(data: bytes) -> bytes:
    return struct.pack(">i", len(data)) + data


class ZooKeeperClient:
    CREATE, DELETE, EXISTS, GET_DATA, SET_DATA, PING = 1, 2, 3, 4, 5, 11
    PING_XID = -2
    NO_NODE = -101
    ANY_VERSION = struct.pack(">i", -1)
    OPEN_ACL = struct.pack(">ii", 1, 31) + length_prefixed(b"world") + length_prefixed(b"anyone")

    def __init__(self, server: Address, source: str, session_s: int) -> None:
        self.socket = socket.create_connection(server, REQUEST_TIMEOUT_S, (source, 0))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")
        self.socket.sendall(length_prefixed(struct.pack(">iqiqi16s", 0, 0, session_s * 1000, 0, 16, b"")))
        self.receive()

    def receive(self) -> bytes:
        header = self.reader.read(4)
        length = int.from_bytes(header, "big")
        frame = self.reader.read(length)
        if len(header) < 4 or len(frame) < length:
            raise RequestError("the server closed the connection")
        return frame

    @classmethod
    def encode(cls, opcode: int, body: bytes) -> bytes:
        xid = cls.PING_XID if opcode == cls.PING else 1
        return length_prefixed(struct.pack(">ii", xid, opcode) + body)

    def call(self, opcode: int, body: bytes, allowed: int = 0) -> int:
        """Sends a request, and returns its error code, which must be 0 or `allowed`."""
        self.socket.sendall(self.encode(opcode, body))
        error: int = struct.unpack_from(">iqi", self.receive())[2]
        if error not in (0, allowed):
            raise RequestError(f"ZooKeeper error {error}")
        return error

    def heartbeat(self) -> None:
        self.call(self.PING, b"")

    def create(self, path: str, value: bytes, is_ephemeral: bool) -> None:
        flags = struct.pack(">i", int(is_ephemeral))
        self.call(self.CREATE, length_prefixed(path.encode()) + length_prefixed(value) + self.OPEN_ACL + flags)

    def delete(self, path: str) -> None:
        self.call(self.DELETE, length_prefixed(path.encode()) + self.ANY_VERSION)

    def exists(self, path: str) -> bool:
        return self.call(self.EXISTS, length_prefixed(path.encode()) + b"\0", self.NO_NODE) == 0

    def read_large(self, path: str) -> None:
        self.call(self.GET_DATA, length_prefixed(path.encode()) + b"\0")

    def disconnect(self) -> None:
        self.reader.close()
        self.socket.close()


def encode_key(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class EtcdClient:
    """Uses etcd's JSON gateway. Its session is a lease."""

    def __init__(self, server: Address, source: str, session_s: int) -> None:
        self.connection = http.client.HTTPConnection(*server, REQUEST_TIMEOUT_S, (source, 0))
        self.lease = self.call("lease/grant", {"TTL": session_s})["ID"]

    def post(self, method: str, request: dict[str, Any]) -> bytes:
        try:
            self.connection.request("POST", f"/v3/{method}", json.dumps(request).encode())
            response = self.connection.getresponse()
            body = response.read()
        except http.client.HTTPException as err:
            raise RequestError(repr(err)) from err

        if response.status != 200:
            raise RequestError(f"status {response.status}: {body[:100]!r}")
        return body

    def call(self, method: str, request: dict[str, Any]) -> Any:
        return json.loads(self.post(method, request))

    def heartbeat(self) -> None:
        response = self.call("lease/keepalive", {"ID": self.lease})
        if "TTL" not in response.get("result", {}):
            raise RequestError(f"the lease was not renewed: {response}")

    def create(self, path: str, value: bytes, is_ephemeral: bool) -> None:
        lease = self.lease if is_ephemeral else 0
        self.call("kv/put", {"key": encode_key(path), "value": base64.b64encode(value).decode(), "lease": lease})

    def delete(self, path: str) -> None:
        self.call("kv/deleterange", {"key": encode_key(path)})

    def exists(self, path: str) -> bool:
        return "kvs" in self.call("kv/range", {"key": encode_key(path), "serializable": True})

    def read_large(self, path: str) -> None:
        self.post("kv/range", {"key": encode_key(path), "range_end": encode_key(path + "~")})

    def disconnect(self) -> None:
        self.connection.close()
