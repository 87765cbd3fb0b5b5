"""Sends one kind of HTTP request to every node in service, on a fixed schedule."""

import threading
import time
from collections import defaultdict
from dataclasses import dataclass

from .cluster import VOTERS, Cluster, call


@dataclass(frozen=True)
class Outcome:
    node: int
    # Each round sends one request to every node in service.
    round: int
    is_ok: bool
    sent_at: float
    ended_at: float


class Poller:
    """Sends each request in its own thread.

    A client that waited for each response would send the fewest requests when the cluster is at
    its worst, and so would hide most of an outage.
    """

    def __init__(self, cluster: Cluster, path: str, interval_s: float, body: object = None) -> None:
        self.cluster = cluster
        self.path = path
        self.interval_s = interval_s
        self.body = body
        self.outcomes: list[Outcome] = []

        self.requests: list[threading.Thread] = []
        self.stopping = threading.Event()
        self.scheduler = threading.Thread(target=self.schedule, daemon=True)
        self.scheduler.start()

    def schedule(self) -> None:
        # The nodes take turns, so that together they measure gaps more precisely.
        turn = 0
        while not self.stopping.wait(self.interval_s / len(VOTERS)):
            round_number, index = divmod(turn, len(VOTERS))
            turn += 1
            if VOTERS[index] in self.cluster.in_service:
                thread = threading.Thread(target=self.send, args=(VOTERS[index], round_number), daemon=True)
                thread.start()
                self.requests.append(thread)

    def send(self, node: int, round_number: int) -> None:
        sent_at = time.monotonic()
        try:
            call(node, self.path, self.body)
            is_ok = True
        except OSError:
            is_ok = False
        self.outcomes.append(Outcome(node, round_number, is_ok, sent_at, time.monotonic()))

    def stop(self) -> None:
        """Stops sending, and waits for the requests in flight."""
        self.stopping.set()
        self.scheduler.join()
        for thread in self.requests:
            thread.join()

    def count_failures(self) -> tuple[int, int]:
        """Returns how many requests failed, and how many were sent."""
        return sum(not outcome.is_ok for outcome in self.outcomes), len(self.outcomes)

    def count_failed_rounds(self) -> tuple[int, int]:
        """Returns in how many rounds every node failed, and how many rounds there were."""
        successes: defaultdict[int, int] = defaultdict(int)
        for outcome in self.outcomes:
            successes[outcome.round] += outcome.is_ok
        return list(successes.values()).count(0), len(successes)

    def latencies_s(self) -> list[float]:
        """Returns the latencies of the successful requests."""
        return [outcome.ended_at - outcome.sent_at for outcome in self.outcomes if outcome.is_ok]
