"""One copy of a request, at one node."""

from __future__ import annotations

import contextlib
import json
import math
import ssl
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from . import _tls
from ._dialer import Dialer
from ._errors import ERROR_TYPES, KeyForgotten, RoostError
from ._failures import Node
from ._http import Connection, Response
from ._io import MixedSteps, SocketSteps, Steps, Wait, now
from ._registry import Registry
from ._write import Write

# The second header asks a busy node to say so with `102 Processing`.
COMMON_HEADERS = "Accept-Encoding: identity\r\nKeep-Alive: roost-processing\r\n"


class Request(NamedTuple):
    """A request that is safe to repeat. Its body is sent as JSON unless it is bytes."""

    method: str
    url: str
    body: object = None
    headers: Mapping[str, str] = {}
    # Required if the request must not be applied twice.
    write: Write | None = None
    # Whether the caller reads the body of a successful response, and closes its connection.
    is_stream: bool = False
    # Whether the request states both ends of its connection, from which a node can tell that there is a proxy.
    states_addresses: bool = False
    # Whether it is a write that the cluster only applies while a lock is held.
    is_fenced: bool = False
    # Until when it can afford to wait for the name server as long as a request that `chooses_cluster`.
    patient_until: float = -math.inf

    @property
    def chooses_cluster(self) -> bool:
        """Whether it opens a session or writes without one. A session or a lock already ties a request to its cluster."""
        is_tied = "Roost-Session" in self.headers or self.is_fenced
        return self.method != "GET" and not self.is_stream and not is_tied


class Reply(NamedTuple):
    """The JSON of a response or, for a stream, the `Response` itself, and when its request was sent."""

    body: Any
    sent_at: float


class Attempt:
    """Makes progress whenever `advance` is called, until it has a `reply` or an `error`.

    It uses `route` if that is a connection, and the connection of another attempt as soon as that is free. Otherwise,
    it connects to the node, and tries the addresses in `avoided` last. `due_at` is when the response is needed. `check`
    runs before anything is sent.
    """

    def __init__(
        self,
        registry: Registry,
        request: Request,
        route: Connection | Attempt | Node,
        due_at: float,
        avoided: Sequence[Node] = (),
        check: Callable[[], None] = lambda: None,
    ) -> None:
        self.node: Node = route if isinstance(route, Node) else route.node
        self.connection = route if isinstance(route, Connection) else None
        self.is_reused = not isinstance(route, Node)
        self.started_at = now()
        self.wait = Wait([], self.started_at)
        self.reply: Reply | None = None
        self.error: Exception | None = None

        self._registry = registry
        self._request = request
        self._due_at = due_at
        self._check = check
        self._predecessor = route if isinstance(route, Attempt) else None
        self._is_superseded = False
        self._steps = self._run(avoided)

    @property
    def is_connected(self) -> bool:
        return self.connection is not None

    @property
    def busy_at(self) -> float | None:
        """When the node last said that it is busy with this request, or with the one that it follows."""
        if self.connection is not None:
            return self.connection.busy_at
        return None if self._predecessor is None else self._predecessor.busy_at

    def advance(self) -> bool:
        """Does what is possible without waiting. Returns whether the attempt has finished."""
        try:
            self.wait = Wait.of(next(self._steps))
            return False
        except StopIteration:
            return True
        except ssl.SSLError as error:
            self.error = _tls.explain(error, self.node.endpoint, self._registry.settings)
        except (OSError, ValueError, RoostError) as error:
            self.error = error

        self.close()
        return True

    def close(self) -> None:
        self._steps.close()
        if self._predecessor is not None:
            self._predecessor.close()
        if self.connection is not None:
            self.connection.close()

    def send_without_waiting(self) -> None:
        """If this is a deregistration that is waiting for a heartbeat's response, sends it on that connection now.

        The provider is about to exit, and would otherwise stay listed. Only `close` may follow.
        """
        if self._request.method != "DELETE" or self._predecessor is None or self.connection is not None:
            return

        # A connection is only busy once it has sent a request, so its TLS handshake is complete.
        connection = self._predecessor.connection
        if connection is not None and not connection.is_free:
            with contextlib.suppress(OSError, RoostError):  # The session expires.
                connection.socket.send(self._encode(connection, {**self._registry.login(), **self._request.headers}))

    def _run(self, avoided: Sequence[Node]) -> MixedSteps[None]:
        request = self._request
        headers = {**self._registry.login(), **request.headers}
        if request.write is not None:
            headers.update(request.write.headers(self._registry.seen_zxid))

        if self._predecessor is not None:
            self.connection = yield from self._predecessor._hand_over()
            self.node = self.connection.node
        connection = self.connection or (yield from self._connect(avoided))
        if self._is_superseded:
            return

        response = yield from self._send(connection, headers)
        self._registry.note_response(response.headers)
        if not self.is_reused:
            self._registry.note_tls_session(connection)

        if response.status not in (200, 201):
            self.error = _refusal(self.node.endpoint, response, (yield from response.read()))
        elif request.is_stream:
            self.reply = Reply(response, self.started_at)
        else:
            self.reply = Reply(json.loads((yield from response.read()).decode() or "{}"), self.started_at)

    def _hand_over(self) -> Steps[Connection]:
        self._is_superseded = True
        while not self.advance():
            yield self.wait

        if self.connection is None or not self.connection.is_free:
            raise ConnectionError(f"{self.node.endpoint} has closed the connection")
        return self.connection

    def _connect(self, avoided: Sequence[Node]) -> MixedSteps[Connection]:
        patient_until = math.inf if self._request.chooses_cluster else self._request.patient_until
        dialer = Dialer(self._registry, self.node, avoided, self._due_at, patient_until)
        while self.connection is None:
            connection = yield from dialer.connect()
            self.node = connection.node
            if not dialer.is_old(self.node.address):
                self.connection = connection
                yield from self._secure(connection)
                break

            # The attempt does not own this connection yet, or else a deregistration could be pipelined on it.
            try:
                yield from self._secure(connection)
                yield from self._verify_cluster(connection)
                connection.is_provisional = not self._request.chooses_cluster
                self.connection = connection
            except (OSError, ValueError) as error:
                dialer.reject(self.node.address, error)
            finally:
                if self.connection is None:
                    connection.close()
        return self.connection

    def _secure(self, connection: Connection) -> SocketSteps[None]:
        if self._registry.endpoints[self.node.endpoint].is_secure:
            yield from self._registry.start_tls(connection, is_urgent=self._request.url.startswith("/v1/sessions/"))

    def _verify_cluster(self, connection: Connection) -> SocketSteps[None]:
        """Checks, without sending credentials, that an old address still leads to the same cluster."""
        endpoint = self._registry.endpoints[self.node.endpoint]
        request = f"HEAD {endpoint.prefix}/healthz HTTP/1.1\r\nHost: {endpoint.authority}\r\n\r\n"
        response = yield from connection.exchange(request.encode(), self._check)
        yield from response.read()

        if response.headers.get("roost-cluster") != self._registry.names.cluster_id:
            raise ConnectionError(f"{self.node.address} does not identify itself as a node of this cluster")
        if not connection.is_free:
            raise ConnectionError(f"{self.node.address} has closed the connection")

    def _send(self, connection: Connection, headers: dict[str, str]) -> SocketSteps[Response]:
        message = self._encode(connection, headers)
        self._check()
        if self._request.write is not None:
            self._request.write.note_sent(self.started_at)
        if "Idempotency-Key" not in headers:
            return (yield from connection.exchange(message, self._check))

        # After a normal close, the kernel would keep retransmitting the write, and deliver it when a partition heals.
        connection.reset_on_close(True)
        response = yield from connection.exchange(message, self._check)
        connection.reset_on_close(False)
        return response

    def _encode(self, connection: Connection, headers: dict[str, str]) -> bytes:
        request = self._request
        body = b"" if request.body is None else request.body
        payload = body if isinstance(body, bytes) else json.dumps(body).encode()
        if request.method != "GET":
            headers["Content-Length"] = str(len(payload))
        if request.states_addresses:
            headers["Roost-Local-Address"] = connection.socket.getsockname()[0]
            headers["Roost-Remote-Address"] = connection.socket.getpeername()[0]

        endpoint = self._registry.endpoints[self.node.endpoint]
        start = f"{request.method} {endpoint.prefix}{request.url} HTTP/1.1\r\nHost: {endpoint.authority}\r\n"
        fields = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
        return f"{start}{COMMON_HEADERS}{fields}\r\n".encode() + payload


def _refusal(endpoint: str, response: Response, body: bytes) -> RoostError:
    """Returns why a request was refused. A proxy may say that in another form, or not at all."""
    try:
        told = json.loads(body)
    except ValueError:
        told = None
    if not isinstance(told, dict) or "code" not in told:
        told = {"message": f"{endpoint} answers {response.status} {response.reason}"}

    retry_after_ms: Any = told.get("retry_after_ms")
    is_told = isinstance(retry_after_ms, (int, float)) and retry_after_ms >= 0
    is_temporary = response.status >= 500 or response.status in (408, 410, 429) or is_told
    if not is_told:
        seconds = response.headers.get("retry-after", "")
        # A proxy may name a date, which does not count.
        retry_after_ms = int(seconds) * 1000 if seconds.isdecimal() else 0
    code, message = str(told.get("code", "refused")), str(told.get("message", ""))
    # The node advises a parameter that the library's functions do not have.
    message = message.partition("; use consistency=stale")[0]

    # A load balancer responds like this while it starts, or when it has lost a node. The outcome is unknown.
    if "roost-node" not in response.headers and (response.status == 404 or response.status >= 500):
        hint = "check that this is roost's HTTP port, or a proxy that can reach it"
        message = f"{endpoint} answers {response.status} {response.reason}, but not as a roost node: {hint}"
        return RoostError("unreachable", message, 0, True, retry_after_ms)

    error = ERROR_TYPES.get(code, RoostError)(code, message, response.status, is_temporary, retry_after_ms)
    error.multi_index = told.get("multi_index")
    if isinstance(error, KeyForgotten):
        error.zxid = int(response.headers.get("roost-zxid", 0))
        error.remembered_ms = int(response.headers.get("roost-remembered-ms", 0))
    return error
