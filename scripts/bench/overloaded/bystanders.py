"""The clients that a busy node must keep serving: live sessions and a probe."""

import contextlib
import http.client
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field

from .nodes import REQUEST_ERRORS, REQUEST_TIMEOUT_S, StatusError, call, connect
from .trial import Figures

PROBE_INTERVAL_S = 0.2


@dataclass(frozen=True)
class Sessions:
    """The live sessions at a busy node, and how their clients renew them."""

    count: int = 40
    timeout_s: int = 3
    per_client: int = 1
    # How long a client waits for the response to a heartbeat.
    request_timeout_s: float = REQUEST_TIMEOUT_S
    # Whether every other client keeps its connection. The rest reconnect for each heartbeat.
    reuses_connections: bool = True


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    token: str = ""


@dataclass
class Bystander:
    """Repeats its requests in turn. It never fails over, so it depends on the busy node."""

    requests: list[Request]
    interval_s: float
    keeps_alive: bool
    request_timeout_s: float = REQUEST_TIMEOUT_S

    failures: int = 0
    # A failed request counts with the time that it took.
    latencies_s: list[float] = field(default_factory=list)

    def run(self, address: str, delay_s: float, stopping: threading.Event) -> None:
        with contextlib.closing(connect(address, self.request_timeout_s)) as connection:
            while not stopping.wait(delay_s):
                start_s = time.monotonic()
                for request in self.requests:
                    self.send(connection, request)
                if not self.keeps_alive:
                    connection.close()

                delay_s = start_s + self.interval_s - time.monotonic()

    def send(self, connection: http.client.HTTPConnection, request: Request) -> None:
        start_s = time.monotonic()
        try:
            call(connection, request.method, request.path, request.token)
        except REQUEST_ERRORS:
            self.failures += 1
            connection.close()
        self.latencies_s.append(time.monotonic() - start_s)


def open_session(leader: http.client.HTTPConnection, timeout_s: int) -> Request:
    """Returns the heartbeat of a new session."""
    opened = call(leader, "POST", "/v1/sessions", timeout_ms=timeout_s * 1000)
    return Request("PUT", f"/v1/sessions/{opened['session']}", opened["token"])


def has_expired(leader: http.client.HTTPConnection, heartbeat: Request) -> bool:
    try:
        call(leader, "GET", heartbeat.path)
    except StatusError as err:
        if err.status not in (http.client.NOT_FOUND, http.client.GONE):
            raise
        return True
    return False


@contextlib.contextmanager
def observe(address: str, leader: http.client.HTTPConnection, sessions: Sessions) -> Iterator[Figures]:
    """Runs bystanders at `address`. The figures are filled in when the block ends."""
    figures: Figures = {}
    stopping = threading.Event()
    threads = []

    def start(bystander: Bystander, delay_s: float) -> Bystander:
        thread = threading.Thread(target=bystander.run, args=(address, delay_s, stopping))
        thread.start()
        threads.append(thread)
        return bystander

    try:
        probe = start(Bystander([Request("GET", "/readyz")], PROBE_INTERVAL_S, keeps_alive=False), 0)
        clients = []
        interval_s = sessions.timeout_s / 3
        for number in range(sessions.count // sessions.per_client):
            heartbeats = [open_session(leader, sessions.timeout_s) for _ in range(sessions.per_client)]
            keeps_alive = sessions.reuses_connections and number % 2 == 0
            client = Bystander(heartbeats, interval_s, keeps_alive, sessions.request_timeout_s)
            clients.append(start(client, interval_s * number / sessions.count))

        yield figures
        figures["lost"] = sum(has_expired(leader, heartbeat) for client in clients for heartbeat in client.requests)
    finally:
        stopping.set()
        for thread in threads:
            thread.join()

    figures["heartbeat_max_ms"] = 1000 * max(max(client.latencies_s) for client in clients)
    figures["probe_max_ms"] = 1000 * max(probe.latencies_s)
    figures["failed"] = sum(bystander.failures for bystander in (probe, *clients))
