"""The worked example of docs/guides/LOCKS.md, unmodified. Its copies in all three languages compete for one lock."""

import contextlib
import json
import pathlib
import sys
import threading
import time
from collections.abc import Callable, Iterator

from balancer_network import NODES, WORK, Host, Process, ip

from .balancer import ENDPOINT, DelayingBalancer, Request
from .cluster import SecuredCluster, endpoints_of, eventually
from .history import Change, History

PROGRAMS = {
    "python": [sys.executable, pathlib.Path(__file__).parents[4] / "examples/shards.py"],
    "javascript": ["node", WORK / "roost/shards.mjs"],
    "rust": [WORK.parent / "debug/examples/shards"],
}
ASSIGNMENT = "/shards/assignment"
TTL_S = 5
# The most that one round of the suite's own requests can add to a vacancy. A longer round shows a slow machine.
ROUND_S_MAX = 0.4


def token_of(change: Change) -> int:
    return json.loads(change.write.data)["token"]


class Candidate:
    """One copy of the example, on a host of its own."""

    def __init__(self, cluster: SecuredCluster, login: list[str], number: int, language: str, is_direct: bool) -> None:
        self.name = f"the {'direct' if is_direct else 'balanced'} {language} primary"
        self.is_direct = is_direct
        self.host = Host(number)
        if is_direct:
            self.host.plug_in("nodes", f"10.0.0.{number}")

        endpoint = endpoints_of(*NODES) if is_direct else ENDPOINT
        self.process: Process = cluster.spawn(*self.host.prefix, *login, *PROGRAMS[language], endpoint=endpoint)

    def has_held(self, token: int) -> bool:
        return f"primary with token {token}\n" in self.process.output()

    @contextlib.contextmanager
    def cut_off(self) -> Iterator[None]:
        bridge = "nodes" if self.is_direct else "clients"
        ip(f"link set {bridge}{self.host.number} nomaster")
        yield
        ip(f"link set {bridge}{self.host.number} master {bridge}")


class Primaries:
    def __init__(self, cluster: SecuredCluster, balancer: DelayingBalancer, history: History) -> None:
        self.candidates: list[Candidate] = []
        # Each fault, and for how long a healthy cluster had no primary after it.
        self.vacancies: list[tuple[str, float]] = []
        self._cluster = cluster
        self._balancer = balancer
        self._history = history
        self._login = cluster.add_application("shards")
        cluster.create("/probe")

    def start(self, *, is_direct: bool) -> None:
        """Adds a candidate in each language."""
        for language in PROGRAMS:
            number = 20 + len(self.candidates)
            self.candidates.append(Candidate(self._cluster, self._login, number, language, is_direct))

        queue = "/v1/locks/shards/primary"
        self._wait(self.assignments, "the first primary")
        self._wait(lambda: self._cluster.ask("GET", queue)["waiting"] >= len(self.candidates) - 1, "all candidates")

    def assignments(self) -> list[Change]:
        return [change for change in self._history.changes if change.write[:2] == ("set", ASSIGNMENT)]

    def crashed(self) -> list[Candidate]:
        return [candidate for candidate in self.candidates if candidate.process.poll() is not None]

    def _token(self) -> int:
        return max(map(token_of, self.assignments()), default=0)

    def _wait(self, condition: Callable[[], object], what: str) -> None:
        """Gives up if a candidate has crashed. That fails a check of its own, and the writers can still be judged."""
        eventually(lambda: self._history.update() or self.crashed() or condition(), what)

    def depose_each(self) -> None:
        """Cuts the link of one primary after another, until each candidate has had its turn."""
        remaining = set(self.candidates)
        self._wait(lambda: remaining.discard(self._depose()) or not remaining, "a turn for each candidate")

    def _depose(self) -> Candidate | None:
        """Returns the deposed primary, or `None` if it has lost its lock by itself."""
        token = self._token()
        primary = next(candidate for candidate in self.candidates if candidate.has_held(token))
        is_writing = threading.Event()

        def is_its_write(request: Request) -> bool:
            matches = (request.client, request.method, request.path) == (primary.host.address, "PUT", ASSIGNMENT)
            if matches:
                is_writing.set()
            return matches

        # The link fails while a write is under way, and that write arrives after the successor's.
        with self._balancer.delaying(is_its_write):
            self._wait(lambda: primary.is_direct or is_writing.is_set() or self._token() > token, "the primary's write")
            if self._token() > token:
                return None
            with primary.cut_off():
                self._measure_vacancy(f"{primary.name} is cut off", lambda: self._token() > token)
        return primary

    def wait_for_primary(self, fault: str) -> None:
        since = time.time()
        self._measure_vacancy(fault, lambda: self.assignments()[-1].logged_at > since)

    def _measure_vacancy(self, fault: str, has_primary: Callable[[], bool]) -> None:
        """Counts only the time in which every node commits writes promptly, under one leader."""
        term = None
        vacancy_s = 0.0
        previous = time.monotonic()

        def has_ended() -> bool:
            nonlocal term, vacancy_s, previous
            if has_primary():
                return True

            is_healthy = all(self._cluster.request(node, "PUT", "/v1/znodes/probe") for node in NODES)
            current_term = self._cluster.ask("GET", "/v1/cluster")["term"]
            now = time.monotonic()
            if is_healthy and term in (None, current_term):
                vacancy_s += min(now - previous, ROUND_S_MAX)
            else:
                vacancy_s = 0
            term = current_term
            previous = now
            return False

        self._wait(has_ended, f"a primary after this fault: {fault}")
        self.vacancies.append((fault, vacancy_s))
