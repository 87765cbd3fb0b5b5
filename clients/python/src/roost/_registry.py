"""The endpoints of a cluster, the credentials for it, and the connections that are kept between requests."""

from __future__ import annotations

import base64
import contextlib
import random
import ssl
import urllib.parse
import weakref
from collections.abc import Mapping

from . import _failures, _files, _tls
from ._errors import RoostError
from ._http import Connection
from ._io import SocketSteps
from ._names import shared_names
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


def _close_all(connections: list[Connection]) -> None:
    with contextlib.suppress(IndexError):
        while True:
            connections.pop().close()


class Registry:
    """One user's access to a cluster. Threads can share it."""

    def __init__(self, settings: Settings | None = None, is_long_lived: bool = False) -> None:
        self.settings = settings = settings or Settings.from_environment()
        # The order is random, so that many clients do not all start at the first node.
        shuffled = random.sample(settings.endpoints, len(settings.endpoints))
        self.endpoints = {text: Endpoint(text, settings.name("endpoints")) for text in shuffled}
        hosts = frozenset(endpoint.host for endpoint in self.endpoints.values())
        self.names = shared_names(frozenset(self.endpoints), hosts)
        self._should_prefetch = is_long_lived
        # The zxid of the latest response.
        self.seen_zxid = 0
        # Whether an idle connection is used even though another request has failed at its node.
        self.is_sticky = False

        self._tls_session: tuple[ssl.SSLContext, ssl.SSLSession] | None = None
        self._idle: list[Connection] = []
        weakref.finalize(self, _close_all, self._idle)

    def note_response(self, headers: Mapping[str, str]) -> None:
        self.seen_zxid = int(headers.get("roost-zxid", self.seen_zxid))
        if cluster_id := headers.get("roost-cluster"):
            self.names.cluster_id = cluster_id
            if self._should_prefetch:
                self._should_prefetch = False
                self.names.prefetch()

    def login(self) -> dict[str, str]:
        """Returns the header that logs in. Reads the file each time: its password may have been replaced."""
        text = self.settings.auth
        if not text:
            if not self.settings.auth_file:
                return {}
            text = _files.read(self.settings, "auth_file", "utf-8-sig", "strict").rstrip("\r\n")

        if ":" in text:
            return {"Authorization": f"Basic {base64.b64encode(text.encode()).decode()}"}

        # Unlike a password, a token cannot contain whitespace.
        text = text.strip()
        if not text or not text.isascii() or not text.isprintable():
            # The text itself may be a secret.
            place = self.settings.name("auth") if self.settings.auth else self.settings.auth_file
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

    def take_idle(self, chooses_cluster: bool) -> Connection | None:
        """Returns a connection for a request. One that `chooses_cluster` must not bypass its wait for the name server."""
        while True:
            try:
                connection = self._idle.pop()
            except IndexError:
                return None

            is_usable = connection.is_free and not (chooses_cluster and connection.is_provisional)
            if is_usable and (self.is_sticky or not _failures.is_failing(connection.node)):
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
