"""The endpoints of a cluster, the credentials for it, and the connections that are kept between requests."""

from __future__ import annotations

import base64
import contextlib
import encodings.idna  # noqa: F401 (a fork while a lookup imports it would block the child for ever)
import ipaddress
import random
import socket
import ssl
import threading
import urllib.parse
import weakref

from . import _failures, _tls
from ._errors import RoostError
from ._http import Connection
from ._io import SocketSteps, Waker
from ._settings import Settings

# How many idle connections are kept. Further ones are closed.
IDLE_CONNECTIONS_MAX = 32


class Endpoint:
    """The parts of an endpoint's URL."""

    def __init__(self, text: str, option: str) -> None:
        try:
            url = urllib.parse.urlsplit(text if "://" in text else f"http://{text}")
            self.host = (url.hostname or "").encode("idna").decode()
            if url.scheme not in ("http", "https") or not self.host or url.port == 0:
                raise ValueError(text)
        except ValueError:
            expected = "expected HOST:PORT, http://HOST:PORT or https://HOST:PORT"
            raise RoostError("bad_endpoint", f"{option} has {text!r}: {expected}") from None

        self.is_secure = url.scheme == "https"
        self.port = url.port or (443 if self.is_secure else 80)
        self.prefix = url.path.rstrip("/")
        host = f"[{self.host}]" if ":" in self.host else self.host
        self.authority = host if self.port == 80 else f"{host}:{self.port}"
        # The attempts that wait for the name's addresses, each with a list that takes the outcome.
        self._waiting: dict[Waker, list[list[str] | OSError]] = {}

    def resolve(self) -> SocketSteps[list[str]]:
        """Returns the IP addresses. A name needs a thread, because the system's resolver blocks."""
        with contextlib.suppress(ValueError):
            return [str(ipaddress.ip_address(self.host))]

        outcomes: list[list[str] | OSError] = []
        with contextlib.closing(Waker()) as waker:
            self._waiting[waker] = outcomes
            try:
                self._start_lookup()
                while not outcomes:
                    yield waker.interest
            finally:
                del self._waiting[waker]

        if isinstance(outcomes[0], OSError):
            raise outcomes[0]
        return outcomes[0]

    def _start_lookup(self) -> None:
        try:
            threading.Thread(target=self._look_up, name="roost lookup", daemon=True).start()
        except RuntimeError:
            # Python 3.12 starts no threads while the program exits.
            self._look_up()

    def _look_up(self) -> None:
        """Serves all waiting attempts. If the name server is slow, the one that has asked may have been replaced."""
        outcome: list[str] | OSError
        try:
            outcome = [str(entry[4][0]) for entry in socket.getaddrinfo(self.host, self.port, type=socket.SOCK_STREAM)]
        except OSError as error:
            outcome = error

        for waker, outcomes in self._waiting.copy().items():
            outcomes.append(outcome)
            waker.wake()


def _close_all(connections: list[Connection]) -> None:
    with contextlib.suppress(IndexError):
        while True:
            connections.pop().close()


class Registry:
    """One user's access to a cluster. Threads can share it."""

    def __init__(self, settings: Settings | None = None) -> None:
        self.settings = settings = settings or Settings.from_environment()
        # The order is random, so that many clients do not all start at the first node.
        shuffled = random.sample(settings.endpoints, len(settings.endpoints))
        self.endpoints = {text: Endpoint(text, settings.name("endpoints")) for text in shuffled}
        # The zxid of the latest response.
        self.seen_zxid = 0
        # Whether an idle connection is used even though another request has failed at its node.
        self.is_sticky = False

        self._tls_session: tuple[ssl.SSLContext, ssl.SSLSession] | None = None
        self._idle: list[Connection] = []
        weakref.finalize(self, _close_all, self._idle)

    def login(self) -> dict[str, str]:
        """Returns the header that logs in. Reads the file each time: its password may have been replaced."""
        text, place = self.settings.auth, self.settings.name("auth")
        if not text:
            if not self.settings.auth_file:
                return {}
            place = self.settings.auth_file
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

    def start_tls(self, connection: Connection, is_urgent: bool) -> SocketSteps[None]:
        # The last session can be resumed once, at any node of the cluster.
        context = _tls.context(self.settings)
        last, self._tls_session = self._tls_session, None
        session = last[1] if last is not None and last[0] is context else None

        host = self.endpoints[connection.node.endpoint].host
        yield from connection.start_tls(_tls.wrap(context, connection.socket, host, session, is_urgent))

    def note_tls_session(self, connection: Connection) -> None:
        """Keeps the TLS session of a new connection. With TLS 1.3, it arrives with the first response."""
        # A resumed session does not count, or else nobody would ever check the server's certificate again.
        secured = connection.socket
        if isinstance(secured, ssl.SSLSocket) and not secured.session_reused and (session := secured.session):
            self._tls_session = secured.context, session

    def take_idle(self) -> Connection | None:
        while True:
            try:
                connection = self._idle.pop()
            except IndexError:
                return None

            if connection.is_free and (self.is_sticky or not _failures.is_failing(connection.node)):
                return connection
            connection.close()

    def release(self, connection: Connection) -> None:
        """Keeps a connection for the next request if possible, and closes it otherwise."""
        if connection.is_free and len(self._idle) < IDLE_CONNECTIONS_MAX:
            self._idle.append(connection)
        else:
            connection.close()

    def close(self) -> None:
        """Closes the idle connections."""
        _close_all(self._idle)
