"""The manual's HAProxy, behind a proxy that terminates TLS and can delay requests."""

import asyncio
import contextlib
import http.client
import re
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from balancer_network import PORT, HAProxy, from_guide

from .cluster import FRONT_ADDRESS, PATIENCE_S, SecuredCluster, eventually

ENDPOINT = f"https://{FRONT_ADDRESS}:{PORT}"


@dataclass(frozen=True)
class Request:
    client: str
    method: str
    # The URL without its query, or the path of a znode.
    path: str
    head: bytes
    body: bytes


class SecuredHAProxy(HAProxy):
    def configuration(self, is_broken: bool) -> str:
        return from_guide("haproxy").replace("default-server", f"default-server ssl ca-file '{self.directory}/ca.crt'")


class DelayingBalancer:
    def __init__(self, cluster: SecuredCluster, cleanup: contextlib.ExitStack) -> None:
        # All requests that were ever delayed.
        self.delayed: list[Request] = []
        self._should_delay: Callable[[Request], bool] | None = None

        self._haproxy = SecuredHAProxy(10, cluster.directory)
        cleanup.callback(self._haproxy.stop)
        self._haproxy.restart()

        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(*cluster.issue_certificate(FRONT_ADDRESS))
        loop = asyncio.new_event_loop()
        loop.run_until_complete(asyncio.start_server(self._serve, FRONT_ADDRESS, PORT, ssl=tls))
        threading.Thread(target=loop.run_forever, daemon=True).start()

    @contextlib.contextmanager
    def delaying(self, should_delay: Callable[[Request], bool]) -> Iterator[None]:
        """Holds requests back until the block ends, and then delivers them, even if their clients have left."""
        first = len(self.delayed)
        self._should_delay = should_delay
        yield
        self._should_delay = None

        for request in self.delayed[first:]:
            eventually(lambda request=request: self._deliver(request), f"a response to the delayed {request.path}")

    def _deliver(self, request: Request) -> bool:
        with socket.create_connection((self._haproxy.address, PORT), PATIENCE_S) as connection:
            connection.sendall(request.head + request.body)
            with http.client.HTTPResponse(connection) as response:
                response.begin()
                return response.status != 429 and response.status < 500

    async def _serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        address = client.get_extra_info("peername")[0]
        with contextlib.closing(client), contextlib.suppress(OSError):
            responses, upstream = await asyncio.open_connection(self._haproxy.address, PORT)
            await asyncio.gather(self._forward_requests(address, requests, upstream), _copy(responses, client))

    async def _forward_requests(self, client: str, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        with contextlib.closing(sink), contextlib.suppress(OSError, EOFError):
            while True:
                request = await _read_request(client, source)
                if (should_delay := self._should_delay) and should_delay(request):
                    self.delayed.append(request)
                else:
                    sink.write(request.head + request.body)
                    await sink.drain()


async def _read_request(client: str, source: asyncio.StreamReader) -> Request:
    head = await source.readuntil(b"\r\n\r\n")
    assert b"\ntransfer-encoding:" not in head.lower(), "chunked requests are not supported"
    length = re.search(rb"\ncontent-length: *(\d+)", head.lower())
    body = await source.readexactly(int(length[1]) if length else 0)

    method, url, _ = head.decode().split(" ", 2)
    return Request(client, method, url.partition("?")[0].removeprefix("/v1/znodes"), head, body)


async def _copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
    with contextlib.closing(sink), contextlib.suppress(OSError):
        while (chunk := await source.read(65536)) and not sink.is_closing():
            sink.write(chunk)
            await sink.drain()
