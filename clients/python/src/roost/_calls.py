"""Requests that are repeated until a node responds or their deadline passes.

An endpoint can be a load balancer or a name for many nodes, so the number of endpoints says nothing about how many
attempts are worthwhile. Nor can a client tell a node that hangs from a slow one. It therefore leaves a silent attempt
open while it starts the next one, and uses the first response.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import queue
import random
import socket
import threading
import time
import weakref
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from ._errors import RoostError, Unavailable
from ._stream import PAUSE_S_MAX, PAUSE_S_MIN, Registry, error_status

# A silent attempt gets this share of the call's remaining time before the next one starts, within these bounds.
STAGGER_FRACTION = 0.4
STAGGER_S_MIN = 0.5
STAGGER_S_MAX = 2.0
# A large request is slow by nature, and expensive to repeat. It gets another second for so many bytes, up to half of
# the timeout.
BYTES_PER_S = 50_000
# How many attempts of one call can be open. One more replaces the second oldest, so a slow node can still respond.
OPEN_ATTEMPTS_MAX = 3
# How many idle connections are kept. Further ones are closed.
IDLE_CONNECTIONS_MAX = 32


def now() -> float:
    """Returns a monotonic time that, where possible, keeps running while the machine is suspended."""
    boot_clock = getattr(time, "CLOCK_BOOTTIME", None)
    return time.monotonic() if boot_clock is None else time.clock_gettime(boot_clock)


class Reply(NamedTuple):
    """The JSON of a response, and when its request was sent."""

    body: Any
    sent_at: float


class _Attempt:
    """One request on one connection."""

    def __init__(self, node: Registry) -> None:
        self.node = node
        self.sent_at = now()
        self.body: Any = None
        self.error: Exception | None = None
        self._socket: socket.socket | None = None
        self._is_abandoned = False

    def note_socket(self, connection: socket.socket) -> None:
        self._socket = connection
        if self._is_abandoned:
            raise RoostError("cancelled", "the request is no longer needed")

    def run(self, send: Callable[[_Attempt], Any], finished: queue.Queue[_Attempt]) -> None:
        try:
            self.body = send(self)
        except Exception as error:  # noqa: BLE001 (the calling thread handles it)
            self.error = error

        if self._is_abandoned:
            self.node.close()
        finished.put(self)

    def abandon(self) -> None:
        self._is_abandoned = True
        if self._socket is not None:
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)
        self.node.close()


def _default_stagger(timeout: float, left: float, size: int) -> float:
    usual = min(left * STAGGER_FRACTION, STAGGER_S_MAX)
    return max(min(usual + size / BYTES_PER_S, timeout / 2), STAGGER_S_MIN)


def _is_transient(error: Exception) -> bool:
    if isinstance(error, RoostError):
        return error.is_temporary and error.status != 410
    return isinstance(error, (OSError, ValueError, http.client.HTTPException))


def _close_all(nodes: list[Registry]) -> None:
    with contextlib.suppress(IndexError):
        while True:
            nodes.pop().close()


class Caller:
    """Sends requests that are safe to repeat, and keeps their connections. Threads can share it."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._idle: list[Registry] = []
        self._pid = os.getpid()
        weakref.finalize(self, _close_all, self._idle)

    def call(
        self,
        method: str,
        url: str,
        body: object = None,
        headers: Mapping[str, str] | None = None,
        *,
        timeout: float,
        stagger: float | None = None,
        is_cancelled: Callable[[], bool] = lambda: False,
    ) -> Reply:
        """Returns the first response. Raises `Unavailable` after `timeout` seconds, or the cluster's rejection.

        Another attempt starts whenever the latest one has failed, or has been silent for `stagger` seconds.
        """
        deadline = now() + timeout
        payload = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        all_headers = {**self._registry.headers, **(headers or {})}
        calling_thread = threading.get_ident()

        def silence() -> float:
            return stagger or _default_stagger(timeout, deadline - now(), len(payload or b""))

        def send(attempt: _Attempt) -> Any:
            # An attempt without a thread of its own has to end before the next one can start.
            limit = silence() if threading.get_ident() == calling_thread else timeout
            return attempt.node.exchange(method, url, payload, all_headers, limit, attempt.note_socket)

        finished: queue.Queue[_Attempt] = queue.Queue()
        attempts: list[_Attempt] = []
        problem: Exception | None = None
        pause = PAUSE_S_MIN
        next_at = now()
        try:
            while now() < deadline:
                if is_cancelled():
                    raise RoostError("cancelled", "the request was cancelled")
                if now() >= next_at:
                    # Calls that retry in step can get the same node from a round-robin balancer every time.
                    next_at = now() + silence() * random.uniform(1, 1.2)
                    self._start(attempts, send, finished, is_retry=bool(attempts or problem))

                try:
                    attempt = finished.get(timeout=max(min(next_at, deadline) - now(), 0))
                except queue.Empty:
                    continue
                if attempt not in attempts:
                    continue

                attempts.remove(attempt)
                problem = attempt.error
                if problem is None or not _is_transient(problem):
                    return self._finish(attempt)
                attempt.node.note_failure()

                # Only a busy node's advice also applies to the other nodes.
                advised = getattr(problem, "retry_after_ms", 0) / 1000 if error_status(problem) == 429 else 0
                next_at = now() + max(pause, min(advised, timeout * STAGGER_FRACTION)) * random.uniform(1, 1.5)
                pause = min(2 * pause, silence(), PAUSE_S_MAX)
        finally:
            for attempt in attempts:
                attempt.abandon()

        reason = str(problem or "the request timed out")
        # A node that says "not applied" knows nothing about the other attempts.
        if method != "GET" and isinstance(problem, RoostError) and problem.status:
            reason = f"the write may have been applied, although one attempt failed with {reason}"

        message = f"no response from {', '.join(self._registry.endpoints)}: {reason}"
        raise Unavailable("unreachable", message, is_temporary=True) from problem

    def _start(
        self, attempts: list[_Attempt], send: Callable[[_Attempt], Any], finished: queue.Queue[_Attempt], is_retry: bool
    ) -> None:
        for silent in attempts:
            silent.node.note_failure()
        if len(attempts) >= OPEN_ATTEMPTS_MAX:
            attempts.pop(1).abandon()

        # Behind a load balancer, an idle connection may lead to the node that has just failed.
        attempt = _Attempt(self._registry.branch() if is_retry else self._take_idle())
        attempts.append(attempt)
        try:
            threading.Thread(target=attempt.run, args=[send, finished], name="roost request", daemon=True).start()
        except RuntimeError:
            # Python 3.12 starts no threads while the program exits.
            attempt.run(send, finished)

    def _take_idle(self) -> Registry:
        # After a fork, the connections belong to the parent.
        if self._pid != os.getpid():
            self.close()
            self._pid = os.getpid()

        with contextlib.suppress(IndexError):
            while (node := self._idle.pop()).is_failing():
                node.close()
            return node
        return self._registry.branch()

    def _finish(self, attempt: _Attempt) -> Reply:
        if len(self._idle) < IDLE_CONNECTIONS_MAX:
            self._idle.append(attempt.node)
        else:
            attempt.node.close()

        if attempt.error is not None:
            raise attempt.error
        return Reply(attempt.body, attempt.sent_at)

    @contextlib.contextmanager
    def borrow_connection(self) -> Iterator[None]:
        """Lets the calls in this block use the registry's own idle connection, and returns it afterwards."""
        borrower = self._registry.branch()
        self._registry.pass_connection(borrower)
        self._idle.append(borrower)
        try:
            yield
        finally:
            for node in self._idle:
                node.pass_connection(self._registry)

    def close(self) -> None:
        """Closes the idle connections."""
        _close_all(self._idle)
