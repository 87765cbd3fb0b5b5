"""The retry loop: every request is repeated until a node responds or its deadline passes.

An endpoint can be a load balancer or a name for many nodes, so the number of endpoints says nothing about how many
attempts are worthwhile. A busy node says so every second, but a silent one may still be merely slow. A client
therefore leaves a silent attempt open while it starts the next one, and uses the first response.
"""

from __future__ import annotations

import json
import math
import random
from collections.abc import Callable, Sequence

from . import _failures
from ._attempt import Attempt, Reply, Request
from ._cancellation import Cancellation
from ._errors import KeyForgotten, RoostError, Unavailable, error_status, is_refusal
from ._failures import Node
from ._http import Connection
from ._io import Steps, Wait, now, run
from ._registry import Registry

# A silent attempt gets this share of the call's remaining time before the next one starts, within these bounds.
STAGGER_FRACTION = 0.4
STAGGER_S_MIN = 0.5
STAGGER_S_MAX = 2.0
# A large request is slow by nature, and expensive to repeat. It gets another second for so many bytes, up to half of
# the timeout.
BYTES_PER_S = 50_000
# How many attempts of a call are usually open. One more replaces the second oldest, so a slow node can still respond.
OPEN_ATTEMPTS_MAX = 3
# How long a busy cluster gets before another attempt. This outlasts a node's queue for new clients, which takes 5 s.
BUSY_S_MAX = 10.0
# The pause after a failed attempt doubles within these bounds.
PAUSE_S_MIN = 0.05
PAUSE_S_MAX = 2.0


class Call:
    """One request and its attempts.

    Another attempt starts whenever the latest one has failed, or has been silent for `stagger` seconds. Nothing is sent
    later than `timeout` seconds after `since`, or after a cancellation.
    """

    # The following options are for streams and registrations, which set them before the call starts.

    # Where the first attempt goes if there is no idle connection.
    first_route: Node | Attempt | None = None
    # When the response is needed, if that is before the deadline. Attempts become more frequent towards that time.
    due_at = -math.inf
    # False if a lone survivor can serve the request, so that every endpoint has to be tried early.
    needs_quorum = True
    # Whether a refusal only counts once no endpoint accepts the request. A node that has lost its disk knows no users.
    needs_agreement = False
    # Is told of each failed or silent attempt, and can end the call by raising an error.
    on_problem: Callable[[Exception], None] | None = None
    # Takes the oldest open attempt if the call ends without a response. It would otherwise be closed.
    on_unfinished: Callable[[Attempt], None] | None = None

    def __init__(
        self,
        registry: Registry,
        request: Request,
        timeout: float,
        *,
        stagger: float | None = None,
        since: float | None = None,
        cancellations: Sequence[Cancellation] = (),
    ) -> None:
        if request.body is not None and not isinstance(request.body, bytes):
            request = request._replace(body=json.dumps(request.body).encode())
        self._registry = registry
        self._request = request
        self._timeout = timeout
        self._stagger = stagger
        self._deadline = (now() if since is None else since) + timeout
        self._cancellations = cancellations

        self._open: list[Attempt] = []
        # The nodes of the attempts that have ended, with the latest one last, and any refusal of each endpoint.
        self._tried: list[Node] = []
        self._verdicts: dict[str, Exception | None] = {}
        self._problem: Exception | None = None
        self._has_response = False
        self._pause = PAUSE_S_MIN
        # When the next attempt starts, or `None` if that depends on the silence of the latest one.
        self._retry_at: float | None = None
        self._jitter = 1.0

    @property
    def is_connected(self) -> bool:
        """Whether a node has responded, or may be working on the request."""
        return self._has_response or any(attempt.is_connected for attempt in self._open.copy())

    def run(self) -> Reply:
        return run(self.steps())

    def steps(self) -> Steps[Reply]:
        """Returns the first response. Raises the cluster's rejection, or `Unavailable` at the deadline."""
        try:
            self._check()
            self._start(self._registry.take_idle(self._request.chooses_cluster) or self.first_route)

            while self._open or self._retry_at != math.inf:
                if finished := next(filter(Attempt.advance, self._open), None):
                    if reply := self._conclude(finished):
                        return reply
                    continue

                self._check()
                if (next_at := self._next_at()) <= now():
                    self._retry()
                else:
                    timer = Wait([], min(next_at, self._deadline))
                    yield Wait.for_any([timer, *(attempt.wait for attempt in self._open)], self._cancellations)
            raise self._unavailable() from self._problem
        finally:
            self._abandon()

    def _check(self) -> None:
        for cancellation in self._cancellations:
            if cancellation.is_cancelled():
                raise RoostError("cancelled", "the request was cancelled")
        if now() >= self._deadline:
            raise self._unavailable() from self._problem

    def _start(self, route: Connection | Attempt | Node | None) -> None:
        avoided: list[Node] = []
        if route is None:
            avoided = [*_failures.recent(), *self._tried, *(attempt.node for attempt in self._open)]
            ranks = {node.endpoint: rank for rank, node in enumerate(avoided)}
            endpoints = list(self._registry.endpoints)
            if self._open:
                # The name server may hang, and then only a name with an old address can help.
                endpoints.sort(key=self._is_unknown)
            route = Node(min(endpoints, key=lambda endpoint: ranks.get(endpoint, -1)))

        due_at = self._deadline if self.due_at == -math.inf else self.due_at
        self._open.append(Attempt(self._registry, self._request, route, due_at, avoided, self._check))
        self._retry_at = None
        # Calls that retry in step can get the same node from a round-robin balancer every time.
        self._jitter = 1 + random.random() / 5

    def _is_unknown(self, endpoint: str) -> bool:
        """Returns whether no lookup of the endpoint's name has ever succeeded."""
        return not self._registry.names.by_host[self._registry.endpoints[endpoint].host].last_addresses

    def _retry(self) -> None:
        if self._retry_at is None:
            endpoint = self._open[-1].node.endpoint
            self._report(endpoint, RoostError("timeout", f"{endpoint} does not answer", is_temporary=True))

        if len(self._open) >= OPEN_ATTEMPTS_MAX:
            _, *replaced, latest = self._open
            # An attempt that has no address yet must not displace one that has. Both stay open, because either the
            # name server or the node may hang.
            if self._is_unknown(latest.node.endpoint) and not self._is_unknown(replaced[0].node.endpoint):
                del replaced[0]
            for attempt in replaced:
                self._open.remove(attempt)
                self._discard(attempt)

        # Behind a load balancer, an idle connection may lead to the node that has just failed.
        self._start(None)

    def _silence(self, start: float) -> float:
        """Returns how long an attempt that begins at `start` may be silent."""
        if self._stagger and start < self.due_at:
            return min(self._stagger, max((self.due_at - start) / 4, STAGGER_S_MIN))
        if self._stagger:
            return self._stagger

        size = len(self._request.body) if isinstance(self._request.body, bytes) else 0
        usual = min((self._deadline - start) * STAGGER_FRACTION, STAGGER_S_MAX)
        return max(min(usual + size / BYTES_PER_S, self._timeout / 2), STAGGER_S_MIN)

    def _next_at(self) -> float:
        if self._retry_at is not None:
            return self._retry_at

        start = self._open[-1].started_at
        silence = self._silence(start)
        if not self._open[-1].is_connected and len(self._open) < OPEN_ATTEMPTS_MAX:
            # No node is working on that attempt.
            silence = min(silence, STAGGER_S_MIN)
        elif self._is_cluster_busy():
            left = (self.due_at if start < self.due_at else self._deadline) - start
            silence = max(silence, min(left / 2, BUSY_S_MAX))

        # A copy would only add to the load of a busy node, so its notice starts the silence anew.
        notices = filter(None, (attempt.busy_at for attempt in self._open))
        periods = [(start, silence), *((busy_at, self._silence(busy_at)) for busy_at in notices)]
        return max(since + length * self._jitter for since, length in periods)

    def _is_cluster_busy(self) -> bool:
        """Only a minority of a working cluster can hang. Fewer than three endpoints may be load balancers."""
        count = len(self._registry.endpoints)
        if count < 3 or len(self._open) < 2:
            return False
        if not self.needs_quorum and len({*self._verdicts, self._open[-1].node.endpoint}) < count:
            return False

        silent = {attempt.node.endpoint for attempt in self._open if attempt.is_connected}
        return len(silent) > count // 2

    def _conclude(self, attempt: Attempt) -> Reply | None:
        """Returns or raises the outcome of a finished attempt, or else arranges for the next one."""
        error = attempt.error
        write = self._request.write
        if write is not None:
            write.note_error(attempt.started_at, error)

        if write is not None and isinstance(error, KeyForgotten):
            self._open.remove(attempt)
            self._keep_connection(attempt)
            if write.advance(error, now()):
                self._start(self._registry.take_idle(self._request.chooses_cluster))
            else:
                # Only an attempt that is still open can tell the outcome.
                self._problem = error
                self._retry_at = math.inf
        elif error is None or error_status(error) == 410 or (is_refusal(error) and not self.needs_agreement):
            self._accept(attempt)
            if error is not None:
                raise error
        else:
            self._back_off(attempt, error)
        return attempt.reply

    def _accept(self, winner: Attempt) -> None:
        # Only a node that was overtaken has failed.
        for attempt in self._open:
            if attempt.started_at < winner.started_at:
                _failures.record(attempt.node)
            if attempt is not winner:
                attempt.close()

        self._has_response = True
        self._open.clear()
        _failures.clear(winner.node)
        if not (self._request.is_stream and winner.reply):
            self._keep_connection(winner)

    def _keep_connection(self, attempt: Attempt) -> None:
        if attempt.connection is not None:
            self._registry.release(attempt.connection)

    def _back_off(self, attempt: Attempt, error: Exception) -> None:
        self._open.remove(attempt)
        attempt.close()
        self._check()
        self._problem = error
        if self._retry_at == math.inf:
            return

        # Nodes and proxies close idle connections, which is no failure.
        if attempt.is_reused and isinstance(error, OSError):
            self._retry_at = now()
            return

        self._discard(attempt)
        self._report(attempt.node.endpoint, error)

        # Only a busy node's advice also applies to the other nodes.
        advised = getattr(error, "retry_after_ms", 0) / 1000 if error_status(error) == 429 else 0
        left = self.due_at - now() if now() < self.due_at else self._timeout
        pause = max(self._pause, min(advised, left * STAGGER_FRACTION, BUSY_S_MAX))
        self._retry_at = now() + pause * random.uniform(1, 1.5)
        self._pause = min(2 * self._pause, self._silence(now()), PAUSE_S_MAX)

    def _discard(self, attempt: Attempt) -> None:
        attempt.close()
        self._tried = [*(node for node in self._tried if node != attempt.node), attempt.node]
        if attempt.error is None or not is_refusal(attempt.error):
            _failures.record(attempt.node)

    def _report(self, endpoint: str, error: Exception) -> None:
        """Notes what an endpoint has made of the request. Raises a refusal that no endpoint has contradicted."""
        if self.on_problem is not None:
            self.on_problem(error)

        # At first, a node with a temporary error may still accept the request, for example after an election.
        if is_refusal(error):
            self._verdicts[endpoint] = error
        elif not error_status(error) or self._pause >= min(self._silence(now()), PAUSE_S_MAX):
            self._verdicts[endpoint] = None

        refusal = next(filter(None, self._verdicts.values()), None)
        if refusal is not None and len(self._verdicts) == len(self._registry.endpoints):
            raise refusal

    def _abandon(self) -> None:
        if self._open and self.on_unfinished is not None:
            self.on_unfinished(self._open.pop(0))

        while self._open:
            attempt = self._open.pop()
            attempt.send_without_waiting()
            attempt.close()
            if now() >= min(attempt.started_at + STAGGER_S_MIN, self._deadline):
                _failures.record(attempt.node)

    def _unavailable(self) -> Unavailable:
        reason = str(self._problem or "the request timed out")
        # A node that says "not applied" knows nothing about the other attempts.
        if self._request.method != "GET" and self._problem is not None and error_status(self._problem):
            reason = f"the write may have been applied, although one attempt failed with {reason}"

        message = f"no response from {', '.join(self._registry.endpoints)}: {reason}"
        return Unavailable("unreachable", message, is_temporary=True)
