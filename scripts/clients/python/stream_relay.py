"""A TCP relay that breaks a connection at a chosen byte of a response."""

import contextlib
import socket
import threading
from collections.abc import Callable

# Gets the bytes of an event, up to its blank line, and returns how many of them the client receives.
ChooseCut = Callable[[bytes], int]


class Relay:
    """Forwards the connections of one client to the node at `target`."""

    def __init__(self, target: str) -> None:
        host, port = target.split(":")
        self.target = (host, int(port))
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"

        # While this is false, new connections are closed.
        self.is_open = True
        self.cuts = 0
        # How often the node has said that it cannot serve the client.
        self.refusals = 0
        self._planned: tuple[bytes, ChooseCut] | None = None
        threading.Thread(target=self._accept, daemon=True).start()

    def cut_next(self, name: str, choose: ChooseCut) -> None:
        """Breaks the connection within the next event with this name."""
        self._planned = (f"event: {name}\n".encode(), choose)

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError):
            if not self.is_open:
                return
            with socket.create_connection(self.target) as node:
                threading.Thread(target=self._forward_requests, args=(client, node), daemon=True).start()
                try:
                    self._forward_responses(node, client)
                finally:
                    # Closing the socket would have no effect while the other thread reads it.
                    client.shutdown(socket.SHUT_RDWR)

    def _forward_requests(self, client: socket.socket, node: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := client.recv(1 << 16):
                node.sendall(data)
            node.shutdown(socket.SHUT_RDWR)

    def _forward_responses(self, node: socket.socket, client: socket.socket) -> None:
        while data := node.recv(1 << 16):
            if data.startswith(b"HTTP/1.1 503") or b"event: problem\n" in data:
                self.refusals += 1
            if not self._planned or (start := data.find(self._planned[0])) < 0:
                client.sendall(data)
                continue

            while (end := data.find(b"\n\n", start)) < 0:
                if not (more := node.recv(1 << 20)):
                    return
                data += more

            _, choose = self._planned
            self._planned = None
            client.sendall(data[: start + choose(data[start : end + 2])])
            self.cuts += 1
            return
