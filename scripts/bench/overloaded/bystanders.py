"""The clients that a busy node must keep serving: live sessions and a probe."""

import contextlib
import http.client
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field

from .nodes import REQUEST_ERRORS, StatusError, call, connect
from .trial import Figures

SESSIONS = 40
SESSION_S = 3
HEARTBEAT_INTERVAL_S = SESSION_S / 3
PROBE_INTERVAL_S = 0.2


@dataclass
class Bystander:
    """Repeats one request. It never fails over, so it depends on the busy node."""

    method: str
    path: str
    interval_s: float
    keeps_alive: bool
    token: str = ""

    failures: int = 0
    # A failed request counts with the time that it took.
    latencies_s: list[float] = field(default_factory=list)

    def run(self, address: str, delay_s: float, stopping: threading.Event) -> None:
        with contextlib.closing(connect(address)) as connection:
            while not stopping.wait(delay_s):
                start_s = time.monotonic()
                try:
                    call(connection, self.method, self.path, self.token)
                except REQUEST_ERRORS:
                    self.failures += 1
                    connection.close()
                if not self.keeps_alive:
                    connection.close()

                self.latencies_s.append(time.monotonic() - start_s)
                delay_s = self.interval_s - self.latencies_s[-1]


def has_expired(leader: http.client.HTTPConnection, session: Bystander) -> bool:
    try:
        call(leader, "GET", session.path)
    except StatusError as err:
        if err.status not in (http.client.NOT_FOUND, http.client.GONE):
            raise
        return True
    return False


@contextlib.contextmanager
def observe(address: str, leader: http.client.HTTPConnection) -> Iterator[Figures]:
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
        probe = start(Bystander("GET", "/readyz", PROBE_INTERVAL_S, keeps_alive=False), 0)
        sessions = []
        for number in range(SESSIONS):
            opened = call(leader, "POST", "/v1/sessions", timeout_ms=SESSION_S * 1000)
            path = f"/v1/sessions/{opened['session']}"
            session = Bystander("PUT", path, HEARTBEAT_INTERVAL_S, keeps_alive=number % 2 == 0, token=opened["token"])
            sessions.append(start(session, HEARTBEAT_INTERVAL_S * number / SESSIONS))

        yield figures
        figures["lost"] = sum(has_expired(leader, session) for session in sessions)
    finally:
        stopping.set()
        for thread in threads:
            thread.join()

    figures["heartbeat_max_ms"] = 1000 * max(max(session.latencies_s) for session in sessions)
    figures["probe_max_ms"] = 1000 * max(probe.latencies_s)
    figures["failed"] = sum(bystander.failures for bystander in (probe, *sessions))
