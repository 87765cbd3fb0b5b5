"""HTTP/1.1 on a non-blocking socket.

`http.client` can only block, spends more CPU time on a response's headers than the rest of a call takes, and mistakes
the end of a connection for the end of those headers.
"""

from __future__ import annotations

import _socket
import contextlib
import errno
import os
import socket
import ssl
import struct
import weakref
from collections.abc import Callable

from ._failures import Node
from ._io import SocketSteps, now

RECEIVE_BYTES = 65_536
# The maximum size of a response's headers, and of the line that starts a chunk.
HEAD_BYTES_MAX = 262_144

WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class Connection:
    """A connection to one node."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.socket = socket.socket(socket.AF_INET6 if ":" in node.address else socket.AF_INET)
        self.socket.setblocking(False)
        # Whether the connection is ready for a request.
        self.is_free = False
        # Whether it leads to an old address of its name, and was opened without a long wait for the name server.
        self.is_provisional = False
        # When the node last showed that it is working on the current request, with a handshake or a notice.
        self.busy_at: float | None = None
        self._received = b""
        _connections.add(self)

    def connect(self, port: int) -> SocketSteps[None]:
        code = self.socket.connect_ex((self.node.address, port))
        while code in (0, errno.EINPROGRESS, errno.EWOULDBLOCK):
            with contextlib.suppress(OSError):  # There is no peer yet.
                self.socket.getpeername()
                break
            yield self.socket.fileno(), True
            code = self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        else:
            raise OSError(code, os.strerror(code))

        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.is_free = True

    def start_tls(self, secured: ssl.SSLSocket) -> SocketSteps[None]:
        self.socket = secured
        while True:
            try:
                secured.do_handshake()
                self.busy_at = now()
                return
            except WOULD_BLOCK as error:
                is_write = isinstance(error, ssl.SSLWantWriteError)
            yield secured.fileno(), is_write

    def exchange(self, request: bytes, check: Callable[[], None]) -> SocketSteps[Response]:
        """Sends a request, and reads the response's headers. `check` can stop a long request by raising an error."""
        self.is_free = False
        unsent = memoryview(request)
        while True:
            try:
                unsent = unsent[self.socket.send(unsent) :]
            except WOULD_BLOCK:
                pass
            except (ConnectionError, ssl.SSLEOFError):
                # A node rejects a body that is too large without reading it, and its response says so.
                break

            yield self.socket.fileno(), bool(unsent)
            if not unsent:
                break
            check()

        while True:
            response = Response(self, (yield from self.read_until(b"\r\n\r\n")), request.startswith(b"HEAD "))
            if response.status >= 200:
                self.busy_at = None
                return response
            if response.status == 102:
                self.busy_at = now()

    def _receive(self) -> SocketSteps[bytes]:
        while True:
            try:
                return self.socket.recv(RECEIVE_BYTES)
            except WOULD_BLOCK as error:
                is_write = isinstance(error, ssl.SSLWantWriteError)
            yield self.socket.fileno(), is_write

    def read_until(self, delimiter: bytes) -> SocketSteps[bytes]:
        while delimiter not in self._received:
            if len(self._received) > HEAD_BYTES_MAX:
                raise ConnectionError(f"{self.node.endpoint} does not respond with HTTP")
            if not (data := (yield from self._receive())):
                raise self.truncation()
            self._received += data

        data, _, self._received = self._received.partition(delimiter)
        return data

    def read(self, size: int) -> SocketSteps[bytes]:
        """Returns up to `size` bytes, or none at the end of the connection."""
        data = self._received or (yield from self._receive())
        self._received = data[size:]
        return data[:size]

    def truncation(self) -> ConnectionError:
        return ConnectionError(f"{self.node.endpoint} closed the connection before the end of its response")

    def reset_on_close(self, is_on: bool) -> None:
        with contextlib.suppress(OSError):  # The connection has ended.
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_on, 0))

    def close(self) -> None:
        self.is_free = False
        self.socket.close()


class Response:
    """A response whose body is still to be read. The names of its headers are in lower case."""

    def __init__(self, connection: Connection, head: bytes, omits_body: bool) -> None:
        status_line, *lines = head.decode("latin-1").split("\r\n")
        if not status_line.startswith("HTTP/1."):
            raise ConnectionError(f"{connection.node.endpoint} does not respond with HTTP")

        self.connection = connection
        self.status = int(status_line[9:12])
        self.reason = status_line[13:]
        headers: dict[str, str] = {}
        for line in lines:
            name, _, value = line.partition(":")
            headers[name.lower()] = value.strip()
        self.headers = headers

        self._is_chunked = "chunked" in headers.get("transfer-encoding", "").lower()
        self._keeps_alive = status_line.startswith("HTTP/1.1") and "close" not in headers.get("connection", "").lower()
        # The rest of the body or of the current chunk. It is negative if the body ends with the connection.
        self._left = 0 if self._is_chunked or self.status in (204, 304) else int(headers.get("content-length", -1))
        if omits_body:
            self._is_chunked, self._left = False, 0

    def read_some(self) -> SocketSteps[bytes]:
        """Returns the next part of the body, or nothing at its end."""
        if self._left < 0:
            return (yield from self.connection.read(RECEIVE_BYTES))
        if self._is_chunked and not self._left:
            yield from self._start_chunk()
        if not self._left:
            self.connection.is_free = self._keeps_alive
            return b""

        if not (data := (yield from self.connection.read(self._left))):
            raise self.connection.truncation()
        self._left -= len(data)
        return data

    def _start_chunk(self) -> SocketSteps[None]:
        # An empty line is the end of the previous chunk.
        line = (yield from self.connection.read_until(b"\r\n")) or (yield from self.connection.read_until(b"\r\n"))
        self._left = int(line.partition(b";")[0], 16)

        # The last chunk is followed by any trailers, and an empty line.
        if not self._left:
            self._is_chunked = False
            while (yield from self.connection.read_until(b"\r\n")):
                pass

    def read(self) -> SocketSteps[bytes]:
        parts = []
        while data := (yield from self.read_some()):
            parts.append(data)
        return b"".join(parts)


def shut_down(connection: socket.socket) -> None:
    """Interrupts the thread that uses a socket."""
    with contextlib.suppress(OSError):  # It may have ended by itself.
        # A TLS socket's own method turns off encryption first, so that thread could still send plain text.
        # gevent and eventlet replace `socket.socket` with wrappers, of which only gevent's is a base of TLS sockets.
        if isinstance(connection, _socket.socket):
            _socket.socket.shutdown(connection, socket.SHUT_RDWR)
        elif isinstance(connection, ssl.SSLSocket):
            socket.socket.shutdown(connection, socket.SHUT_RDWR)
        else:
            connection.shutdown(socket.SHUT_RDWR)


_connections: weakref.WeakSet[Connection] = weakref.WeakSet()


def _close_in_child() -> None:
    """Leaves the connections to the parent. While a child keeps one open, a node cannot notice the parent's exit."""
    for connection in _connections:
        connection.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_in_child)
