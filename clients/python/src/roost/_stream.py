"""A request to the registry that is always open, at one node or another."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import copy
import encodings.idna  # noqa: F401  A fork while a thread imports it, to look up a name, would block the child for ever.
import functools
import http.client
import json
import logging
import os
import random
import socket
import ssl
import struct
import threading
import time
import types
import urllib.parse
import weakref
from typing import Any, Callable, Generator, Iterable, Iterator, Mapping, Optional, TypeVar

from . import _failures
from ._errors import ERROR_TYPES, KeyForgotten, RoostError
from ._settings import Settings

# How long a node may take to answer, and one of several addresses of a name to be reached.
ANSWER_S = 3.0
ADDRESS_S = 1.0
# How long a busy node may take. This outlasts its queue for new clients, which rejects them after 5 s.
BUSY_ANSWER_S = 10.0
# How long the nodes have to say how new their states are.
SURVEY_S = 1.0
# A node whose state a quorum has confirmed within this time is as good as any other.
CURRENT_MS = 500
PAUSE_S_MIN, PAUSE_S_MAX = 0.05, 2.0
# The longest pause that a registry can ask for.
RETRY_AFTER_S_MAX = 10.0
# How many addresses that have failed are remembered.
AVOIDED_MAX = 100
# Changes that come at nearly the same time share one request.
GATHER_S = 0.01

log = logging.getLogger("roost")
T = TypeVar("T")


class Registry:
    """The nodes of a cluster, by default those that the environment names, and how to log in."""

    def __init__(self, settings: Optional[Settings] = None) -> None:
        self.settings = settings = settings or Settings.from_environment()
        self._auth, self._auth_file, self._ca = settings.auth, settings.auth_file, settings.ca
        self.endpoints = list(settings.endpoints)
        for endpoint in self.endpoints:
            _url(endpoint, settings.name("endpoints"))
        # Whether `send` states both ends of its connection, from which a node can tell that there is a proxy.
        self.states_addresses = False
        # Additional headers for every request except heartbeats.
        self.headers: dict[str, str] = {}
        # The zxid of the latest response to `exchange`, which all branches share.
        self.seen = types.SimpleNamespace(zxid=0)
        # So that many clients do not all begin at the first node.
        random.shuffle(self.endpoints)
        # Addresses that have failed, the last one last, and the present one. One name may stand for all nodes.
        self._avoided: list[str] = []
        self._address: Optional[str] = None
        # The idle connection, if any, and its endpoint. It is in a list so that only one thread can take it.
        self._kept: list[tuple[str, http.client.HTTPConnection]] = []
        # The last TLS session, which can continue once, at any node of the cluster, and what it belongs to.
        self._tls_session: Optional[tuple[ssl.SSLContext, ssl.SSLSession]] = None
        self._avoid_failures()

    def _avoid_failures(self) -> None:
        """Moves the endpoints and addresses that have recently failed in this process to the end."""
        failures = [(endpoint, address) for endpoint, address in _failures.recent() if endpoint in self.endpoints]
        ranks = {endpoint: rank for rank, (endpoint, _) in enumerate(failures)}
        self.endpoints = sorted(self.endpoints, key=lambda endpoint: ranks.get(endpoint, -1))
        self._avoided = [*self._avoided, *(address for _, address in failures)][-AVOIDED_MAX:]

    def branch(self) -> Registry:
        """Returns a copy without a connection, for another thread. It stays at the present node unless that has failed."""
        node = copy.copy(self)
        node._kept = []
        self._tls_session = None
        node._avoid_failures()
        return node

    def _take_kept(self) -> Optional[tuple[str, http.client.HTTPConnection]]:
        try:
            return self._kept.pop()
        except IndexError:
            return None

    def pass_connection(self, other: Registry) -> None:
        """Gives the idle connection to `other`, if that is at the same node and has none."""
        is_same_node = (self.endpoints[0], self._address) == (other.endpoints[0], other._address)
        if is_same_node and not other._kept and (kept := self._take_kept()) is not None:
            other._kept.append(kept)

    def note_failure(self) -> None:
        """Makes the later requests of this process avoid the present node."""
        _failures.record(self.endpoints[0], self._address or "")

    def is_failing(self) -> bool:
        return (self.endpoints[0], self._address or "") in _failures.recent()

    def rotate(self) -> None:
        """Goes on to the next node."""
        self.note_failure()
        self.close()
        self.endpoints = [*self.endpoints[1:], self.endpoints[0]]
        if self._address is not None:
            self._avoided = [*(one for one in self._avoided if one != self._address), self._address][-AVOIDED_MAX:]

    def move_to_newest(self) -> None:
        """Asks all nodes at once how new their states are, and goes on to the best one that responds in time."""
        deadline = time.monotonic() + SURVEY_S
        # The zxid and the negated age of each state, its endpoint, and the other addresses of that endpoint.
        states: list[tuple[int, float, str, list[str]]] = []

        def ask(endpoint: str, addresses: list[str], address: str) -> None:
            node = copy.copy(self)
            node.endpoints = [endpoint]
            node._avoided = [one for one in addresses if one != address]
            node._tls_session = None
            with node.send("GET", "/v1/version?consistency=stale", timeout=SURVEY_S, connect_s=SURVEY_S) as response:
                age_ms = float(response.headers.get("Roost-Age-Ms", "inf"))
                others = [one for one in addresses if one != node._address]
                states.append((int(json.load(response)["zxid"]), -age_ms, endpoint, others))

        def ask_each_address(endpoint: str) -> None:
            addresses = _addresses(_url(endpoint))
            _run_together((functools.partial(ask, endpoint, addresses, one) for one in addresses), deadline)

        _run_together((functools.partial(ask_each_address, one) for one in self.endpoints), deadline)
        if states:
            # The clients of a cluster that is merely busy must not all move to its leader.
            current = [state for state in states if -state[1] <= CURRENT_MS]
            _, _, endpoint, self._avoided = random.choice(current) if current else max(states)
            index = self.endpoints.index(endpoint)
            self.endpoints = self.endpoints[index:] + self.endpoints[:index]

    def _login(self) -> dict[str, str]:
        """Returns the header that logs in. Reads the file each time: its password may have been replaced."""
        text, place = self._auth, self.settings.name("auth")
        if not text:
            if not self._auth_file:
                return {}
            place = self._auth_file
            try:
                with open(place, encoding="utf-8-sig") as file:
                    text = file.read().rstrip("\r\n")
            except (OSError, ValueError) as error:
                raise RoostError("bad_credentials", f"cannot read {place}: {error}") from None
        if ":" in text:
            return {"Authorization": f"Basic {base64.b64encode(text.encode()).decode()}"}
        # Unlike a password, a token cannot contain whitespace.
        text = text.strip()
        if not text or not text.isascii() or not text.isprintable():
            # The text itself may be a secret.
            raise RoostError("bad_credentials", f"{place}: expected NAME:PASSWORD or a token")
        return {"Authorization": f"Bearer {text}"}

    def _connect(
        self, url: urllib.parse.SplitResult, connect_s: Optional[float] = None, handshake_s: Optional[float] = None
    ) -> http.client.HTTPConnection:
        """Connects to a node. If an address of its name does not answer, tries the next one. Failed addresses come last."""
        host, port = url.hostname or "", url.port or (443 if url.scheme == "https" else 80)
        addresses = _addresses(url)
        last_s = min(connect_s or ANSWER_S, ANSWER_S)
        ranks = {one: rank for rank, one in enumerate(self._avoided)}
        addresses.sort(key=lambda one: ranks.get(one, -1))
        for left in reversed(range(len(addresses))):
            try:
                self._address = place = addresses[len(addresses) - 1 - left]
                found = socket.create_connection((place, port), ADDRESS_S * last_s / ANSWER_S if left else last_s)
                break
            except OSError:
                if not left:
                    raise
        found.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        found.settimeout(handshake_s or ANSWER_S)
        connection = http.client.HTTPConnection(host, port, timeout=ANSWER_S)
        try:
            connection.sock = self._secure(found, host) if url.scheme == "https" else found
        except ssl.SSLCertVerificationError as error:
            found.close()
            option = self.settings.name("ca")
            why = f"the certificate of {host} is not trusted ({error.verify_message}): set {option} to its authority's file"
            raise RoostError("bad_certificate", why) from None
        except ssl.SSLError as error:
            found.close()
            if error.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
                raise RoostError(
                    "bad_endpoint", f"{host}:{port} does not use TLS: write http:// in {self.settings.name('endpoints')}"
                ) from None
            raise
        except socket.timeout:
            found.close()
            raise RoostError("timeout", f"{host}:{port} does not answer", is_temporary=True) from None
        except BaseException:
            found.close()
            raise
        return connection

    def _secure(self, found: socket.socket, host: str) -> ssl.SSLSocket:
        """Continues a connection with TLS."""
        option = self.settings.name("ca")
        context = _tls(self._ca, _changed_at(self._ca, option), option)
        last, self._tls_session = self._tls_session, None
        session = last[1] if last is not None and last[0] is context else None
        return context.wrap_socket(found, server_hostname=host, session=session)

    def _note_session(self, found: Any) -> None:
        """Keeps the TLS session of a connection. With TLS 1.3, it comes with the first answer."""
        # A session that has continued does not count: otherwise, nobody would ever check the server's certificate again.
        if isinstance(found, ssl.SSLSocket) and found.session is not None and not found.session_reused:
            self._tls_session = found.context, found.session

    def send(
        self,
        method: str,
        path: str,
        body: Optional[object] = None,
        headers: Mapping[str, str] = {},
        timeout: float = ANSWER_S,
        began: Callable[[Any], None] = lambda _: None,
        connect_s: Optional[float] = None,
        handshake_s: Optional[float] = None,
    ) -> http.client.HTTPResponse:
        """Sends a request to the present node. `began` gets the socket before the answer comes. `connect_s` shortens the
        wait for a connection, and `handshake_s` extends the wait for TLS."""
        endpoint = self.endpoints[0]
        url = _url(endpoint)
        headers = {"Connection": "close", **self._login(), **self.headers, **headers}
        connection = self._connect(url, connect_s, handshake_s)
        found = connection.sock
        began(found)
        try:
            found.settimeout(timeout)
            if self.states_addresses:
                headers["Roost-Local-Address"] = found.getsockname()[0]
                headers["Roost-Remote-Address"] = found.getpeername()[0]
            text = body if body is None or isinstance(body, bytes) else json.dumps(body)
            with _reset_if_abandoned(found, headers):
                connection.request(method, url.path.rstrip("/") + path, text, headers)
                response = connection.getresponse()
            self._note_session(found)
            if response.status not in (200, 201):
                raise _refusal(endpoint, response)
        except BaseException as error:
            connection.close()
            if isinstance(error, socket.timeout):
                raise RoostError("timeout", f"{endpoint} does not answer", is_temporary=True) from None
            raise
        return response

    def renew(self, session: str, token: str, timeout: float) -> Any:
        """Renews a session at the present node. Returns the answer."""
        return self.exchange("PUT", f"/v1/sessions/{session}", None, {"Roost-Session": token}, timeout)

    def exchange(
        self,
        method: str,
        path: str,
        body: Optional[object],
        headers: Mapping[str, str],
        timeout: float,
        began: Callable[[Any], None] = lambda _: None,
    ) -> Any:
        """Sends a request that is safe to repeat to the present node, and keeps the connection. Returns the response's JSON."""
        endpoint, kept = self.endpoints[0], self._take_kept()
        connection = kept[1] if kept is not None and kept[0] == endpoint else None
        if kept is not None and connection is None:
            kept[1].close()

        url = _url(endpoint)
        headers = {**self._login(), **headers}
        text = body if body is None or isinstance(body, bytes) else json.dumps(body)
        connect_s = max(timeout, ADDRESS_S)
        for is_last_attempt in (connection is None, True):
            connection = connection or self._connect(url, connect_s, connect_s)
            try:
                began(connection.sock)
                connection.sock.settimeout(timeout)
                with _reset_if_abandoned(connection.sock, headers):
                    # A node rejects a body that is too large without reading it, and its response says so.
                    with contextlib.suppress(BrokenPipeError, ConnectionResetError):
                        connection.request(method, url.path.rstrip("/") + path, text, headers)
                    response = connection.getresponse()
                self.seen.zxid = int(response.headers.get("Roost-Zxid", self.seen.zxid))
                refusal = None if response.status in (200, 201) else _refusal(endpoint, response)
                if refusal is not None and refusal.is_temporary:
                    raise refusal
                answer = json.loads(response.read() or "{}")
                break
            except BaseException as error:
                connection.close()
                connection = None
                if isinstance(error, socket.timeout):
                    raise RoostError("timeout", f"{endpoint} does not answer", is_temporary=True) from None
                if is_last_attempt or isinstance(error, RoostError):
                    raise

        _failures.clear(endpoint, self._address or "")
        if connection is not None and connection.sock is not None:
            self.close()
            self._kept.append((endpoint, connection))
        if refusal is not None:
            raise refusal
        return answer

    def close(self) -> None:
        """Closes the connection for signs of life."""
        while (kept := self._take_kept()) is not None:
            kept[1].close()

    def forget(self) -> None:
        """Leaves the connection to the parent, after a fork."""
        while (kept := self._take_kept()) is not None:
            _detach(kept[1].sock)


@contextlib.contextmanager
def _reset_if_abandoned(connection: socket.socket, headers: Mapping[str, str]) -> Iterator[None]:
    """Makes closing the connection of a keyed write reset it, unless the block completes.

    After a normal close, the kernel would keep retransmitting the write, and deliver it when a partition heals."""

    def set_reset(is_on: bool) -> None:
        if "Idempotency-Key" in headers:
            with contextlib.suppress(OSError):  # The connection has ended.
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_on, 0))

    set_reset(True)
    yield
    set_reset(False)


def shut_down(connection: socket.socket) -> None:
    """Interrupts the thread that uses a connection."""
    with contextlib.suppress(OSError):  # It may have ended by itself.
        # A TLS socket's own method turns off encryption first, so that thread could still send plain text.
        socket.socket.shutdown(connection, socket.SHUT_RDWR)


def _addresses(url: urllib.parse.SplitResult) -> list[str]:
    """Returns the IP addresses of an endpoint."""
    port = url.port or (443 if url.scheme == "https" else 80)
    return [str(one[4][0]) for one in socket.getaddrinfo(url.hostname or "", port, type=socket.SOCK_STREAM)]


def _run_together(calls: Iterable[Callable[[], None]], deadline: float) -> None:
    """Runs each call in a thread, and waits for them until the deadline. Ignores their errors."""

    def run(call: Callable[[], None]) -> None:
        with contextlib.suppress(Exception):
            call()

    threads = [threading.Thread(target=run, args=[call], name="roost survey", daemon=True) for call in calls]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(deadline - time.monotonic(), 0))


def _detach(found: Any) -> None:
    """Closes a socket of the parent without ending its connection."""
    if found is not None and (descriptor := found.detach()) >= 0:
        os.close(descriptor)


def error_status(error: BaseException) -> int:
    return error.status if isinstance(error, RoostError) else 0


def is_timeout(error: Optional[BaseException]) -> bool:
    """Returns whether a node has accepted the connection, but has not responded in time."""
    return isinstance(error, RoostError) and error.code == "timeout"


def _url(endpoint: str, option: str = "ROOST_ENDPOINTS") -> urllib.parse.SplitResult:
    """Returns the parts of an endpoint. Error: it is not valid."""
    try:
        url = urllib.parse.urlsplit(endpoint if "://" in endpoint else f"http://{endpoint}")
        if url.scheme in ("http", "https") and url.hostname and url.port != 0:
            return url
    except ValueError:
        pass
    why = f"{option} has {endpoint!r}: expected HOST:PORT, http://HOST:PORT or https://HOST:PORT"
    raise RoostError("bad_endpoint", why)


def _changed_at(path: Optional[str], option: str) -> float:
    try:
        return os.stat(path).st_mtime if path else 0
    except OSError as error:
        raise RoostError("bad_authority", f"cannot read {option}: {error}") from None


@functools.lru_cache(maxsize=4)
def _tls(ca: Optional[str], _changed_at: float, option: str) -> ssl.SSLContext:
    """Returns what nodes with `https` are checked with: the authority in a file, or those of the system."""
    try:
        if ca is None:
            return ssl.create_default_context()
        with open(ca, encoding="ascii", errors="ignore") as file:
            # People join files whose last line has no end. An empty text would stand for the authorities of the system.
            return ssl.create_default_context(cadata="\n" + file.read().replace("-----BEGIN", "\n-----BEGIN"))
    except (OSError, ValueError) as error:
        raise RoostError("bad_authority", f"{option}: {ca} has no certificate: {error}") from None


def _refusal(endpoint: str, response: http.client.HTTPResponse) -> RoostError:
    """Returns why a request was refused. A proxy may say that in another form, or not at all."""
    try:
        told = json.loads(response.read())
    except ValueError:
        told = None
    if not isinstance(told, dict) or "code" not in told:
        told = {"message": f"{endpoint} answers {response.status} {response.reason}"}
    retry_after_ms: Any = told.get("retry_after_ms")
    is_told = isinstance(retry_after_ms, (int, float)) and retry_after_ms >= 0
    is_temporary = response.status >= 500 or response.status in (408, 410, 429) or is_told
    if not is_told:
        seconds = response.headers.get("Retry-After", "")
        # A proxy may name a date, which does not count.
        retry_after_ms = int(seconds) * 1000 if seconds.isdecimal() else 0
    code, message = str(told.get("code", "refused")), str(told.get("message", ""))

    # A load balancer responds like this while it starts, or when it has lost a node. The request may have been applied.
    if "Roost-Node" not in response.headers and (response.status == 404 or response.status >= 500):
        hint = "check that this is roost's HTTP port, or a proxy that can reach it"
        message = f"{endpoint} answers {response.status} {response.reason}, but not as a roost node: {hint}"
        return RoostError("unreachable", message, 0, True, retry_after_ms)

    error = ERROR_TYPES.get(code, RoostError)(code, message, response.status, is_temporary, retry_after_ms)
    error.multi_index = told.get("multi_index")
    if isinstance(error, KeyForgotten):
        error.zxid = int(response.headers.get("Roost-Zxid", 0))
        error.remembered_ms = int(response.headers.get("Roost-Remembered-Ms", 0))
    return error


class Stream:
    """A request whose answer does not end. A thread reads its events, and sends it again when the connection breaks."""

    def __init__(self, method: str, path: str, silence_s: float, settings: Optional[Settings] = None) -> None:
        self._registry = Registry(settings)
        self._method, self._path, self._silence_s = method, path, silence_s
        self._headers = {"Accept": "text/event-stream"}
        self._begin()
        _streams.add(self)

    def _begin(self) -> None:
        """Notes that nothing runs: at first, and after a fork, which copies neither the thread nor the state of its locks."""
        self._lock = threading.RLock()
        self._thread: Optional[threading.Thread] = None
        self._socket: Optional[Any] = None
        self._answered, self._closed, self._outdated = threading.Event(), threading.Event(), threading.Event()
        self._wake = threading.Event()
        self._problem: Optional[Exception] = None
        # How many attempts in a row have timed out, and whether any node has accepted the request yet.
        self._timeouts = 0
        self._was_served = False

    def _note_socket(self, found: Any) -> None:
        self._socket = found

    def _should_wait(self) -> bool:
        """Returns whether to wait in the next node's queue.

        A busy node is as silent as one that hangs, but a working cluster only has a minority of hung nodes. Once that many
        have timed out in a row, moving on would only add to the load. A single endpoint may be a load balancer, which can
        lead to the same hung node again.

        Only a new client waits. One that has a list or a session must leave a hung node before those are outdated."""
        return not self._was_served and 0 < len(self._registry.endpoints) // 2 <= self._timeouts

    def _events(self) -> Generator[tuple[str, Any], None, None]:
        self._outdated.clear()
        self._wake.clear()
        try:
            body = self._fields()
            timeout = BUSY_ANSWER_S if self._should_wait() else ANSWER_S
            response = self._registry.send(
                self._method, self._path, body, self._headers, timeout, self._note_socket, handshake_s=timeout
            )
        except RoostError as error:
            # Nodes that name their cluster recognize a position from another one. Older nodes wait for it in silence.
            if not error.is_temporary or is_timeout(error) and "Roost-Cluster" not in self._headers:
                self._forget_position()
            raise
        self._was_served = True
        with response:
            if self._outdated.is_set():
                return
            silence_s = self._on_response(response)
            if self._socket is not None:
                self._socket.settimeout(silence_s)
            event, position = "message", None
            for line in response:
                name, _, value = line.decode().rstrip("\r\n").partition(": ")
                if not line.endswith(b"\n"):
                    raise ConnectionError("the connection broke within a line")
                if name == "id":
                    position = int(value)
                elif name == "event":
                    event = value
                elif name == "data":
                    yield event, json.loads(value)
                    if position is not None:
                        self._reached(position)
                    event, position = "message", None

    def _run(self) -> None:
        pause_s, spread_s = PAUSE_S_MIN, min(self._silence_s / 4, PAUSE_S_MAX)
        # The endpoints that were tried since one has accepted the request. The value is a refusal, if that was the answer.
        tried: dict[str, Optional[RoostError]] = {}
        while not self._closed.is_set():
            endpoint = self._registry.endpoints[0]
            is_accepted = is_complete = False
            try:
                for event, data in self._events():
                    self._take(event, data)
                    is_accepted, pause_s = True, PAUSE_S_MIN
                    tried.clear()
                    if self._closed.is_set():
                        break
                is_complete, tried[endpoint] = True, None
                self._problem = ConnectionError(f"{endpoint} has ended its answer")
            except RoostError as error:
                self._problem = error
                tried[endpoint] = None if error.is_temporary else error
                if error.is_temporary and error.status and pause_s < PAUSE_S_MAX:
                    del tried[endpoint]  # It may accept the request soon, for example after an election.
            except Exception as error:  # A proxy can answer anything. That must not end the thread.
                self._problem, tried[endpoint] = error, None
            if self._closed.is_set():
                break
            if self._outdated.is_set():
                tried.clear()
                self._pause(GATHER_S)
                continue
            self._timeouts = self._timeouts + 1 if is_timeout(self._problem) else 0
            self._lost()
            if self._closed.is_set():
                break
            refusal = next(filter(None, tried.values()), None)
            if refusal is not None and len(tried) == len(self._registry.endpoints):
                self._refused(refusal)
                tried.clear()
                if self._closed.is_set():
                    break
            log.info("%s: connecting again after: %s", self._path, self._problem)
            self._registry.rotate()
            if is_accepted and not getattr(self._problem, "retry_after_ms", 0):
                # All clients of a node lose it at the same moment. If it stops, it completes its answers, perhaps thousands.
                self._pause(random.uniform(0, spread_s if is_complete else spread_s / 4))
            else:
                # Clients that are told when to come back must not do it together either.
                advised_s = min(getattr(self._problem, "retry_after_ms", 0), RETRY_AFTER_S_MAX * 1000) / 1000
                self._pause(max(random.uniform(pause_s / 2, pause_s), advised_s * random.uniform(1, 1.5)))
                pause_s = min(2 * pause_s, PAUSE_S_MAX)

    def _pause(self, seconds: float) -> None:
        if not self._closed.is_set():
            self._wake.wait(seconds)

    def _fields(self) -> object:
        """Returns the body of the request."""
        raise NotImplementedError

    def _on_response(self, response: http.client.HTTPResponse) -> float:
        """Called before the first event of a response. Returns how long its node may be silent, in seconds."""
        return self._silence_s

    def _take(self, event: str, data: Any) -> None:
        """Takes an event. Error: why this answer is of no more use."""
        raise NotImplementedError

    def _refused(self, error: RoostError) -> None:
        """Takes a refusal in which all nodes that answer agree."""
        raise NotImplementedError

    def _reached(self, position: int) -> None:
        """Notes that all changes up to a zxid have come."""

    def _lost(self) -> None:
        """Called when a connection has ended, or could not be opened."""

    def _forget_position(self) -> None:
        """The cluster may be a new one. Then no node ever reaches the state of the last list."""

    def _start_thread(self) -> None:
        with self._lock:
            if self._thread is None or not self._thread.is_alive():
                self._thread = threading.Thread(target=self._run, name=f"roost {self._path}", daemon=True)
                self._thread.start()

    def _send_again(self) -> None:
        """Sends the request again at once, because its fields have changed."""
        self._outdated.set()
        self._wake.set()
        self._hang_up()

    def _hang_up(self) -> None:
        if self._socket is not None:
            shut_down(self._socket)

    def _stop(self, patience_s: float) -> None:
        """Ends the request and its thread."""
        self._closed.set()
        self._wake.set()
        self._hang_up()
        if self._thread is not None and self._thread is not threading.current_thread():
            self._thread.join(patience_s)

    def _no_answer(self) -> str:
        why = "" if self._problem is None else f": {self._problem}"
        return f"no answer from the registry at {', '.join(self._registry.endpoints)}{why}"


# All streams of this process, for the case of a fork.
_streams: weakref.WeakSet[Stream] = weakref.WeakSet()


def _begin_in_child() -> None:
    """Leaves the connections to the parent: while a child keeps one open, the registry does not notice the parent's end."""
    for stream in _streams:
        _detach(stream._socket)
        stream._registry.forget()
        stream._begin()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_begin_in_child)


async def in_thread(function: Callable[..., T], *args: Any, future: Optional[asyncio.Future[T]] = None) -> T:
    """Calls a function without blocking the event loop. Unlike those of an executor, the thread does not delay the program's
    end. The task waits on `future`, in which the function can see a cancellation."""
    loop = asyncio.get_running_loop()
    done: asyncio.Future[T] = future or loop.create_future()

    def settle(result: Optional[T], error: Optional[BaseException]) -> None:
        if done.done():
            return
        if error is not None:
            done.set_exception(error)
        else:
            done.set_result(result)  # type: ignore[arg-type]

    def run() -> None:
        result, failure = None, None
        try:
            result = function(*args)
        except BaseException as error:
            failure = error
        with contextlib.suppress(RuntimeError):  # The loop has ended.
            loop.call_soon_threadsafe(settle, result, failure)

    threading.Thread(target=run, name="roost call", daemon=True).start()
    return await done


def path_of(name: str, namespace: Optional[str]) -> str:
    space = f"/ns/{urllib.parse.quote(namespace, safe='')}" if namespace else ""
    return f"/v1{space}/services/{urllib.parse.quote(name, safe='')}"
