"""Requests that are repeated until a node responds or their deadline passes.

An endpoint can be a load balancer or a name for many nodes, so the number of endpoints says nothing about how many
attempts are worthwhile. Nor can a client tell a node that hangs from a slow one. It therefore leaves a silent attempt
open while it starts the next one, and uses the first response.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import math
import os
import queue
import random
import socket
import threading
import time
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from ._cancellation import Cancellation
from ._errors import KeyForgotten, RoostError, Unavailable
from ._stream import PAUSE_S_MAX, PAUSE_S_MIN, Registry, error_status, shut_down
from ._write import Write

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
    """One request to one node."""

    def __init__(
        self, node: Registry, headers: Mapping[str, str], write: Write | None, is_over: Callable[[], bool]
    ) -> None:
        self.node = node
        self.headers = {**node.headers, **headers, **(write.headers(node.seen.zxid) if write else {})}
        self.sent_at = now()
        self.body: Any = None
        self.error: Exception | None = None
        self._write = write
        self._is_over = is_over
        self._socket: socket.socket | None = None
        self._is_abandoned = False

    def note_socket(self, connection: socket.socket) -> None:
        """Runs just before the request is sent. That happens twice if a kept connection breaks."""
        self._socket = connection
        if self._is_abandoned or self._is_over():
            self._is_abandoned = True
            raise RoostError("cancelled", "the request is no longer needed")
        if self._write is not None:
            self._write.note_sent(self.sent_at)

    def run(self, send: Callable[[_Attempt], Any], finished: queue.SimpleQueue[_Attempt | None]) -> None:
        try:
            self.body = send(self)
        except Exception as error:  # noqa: BLE001 (the calling thread handles it)
            self.error = error

        if self._is_abandoned:
            self.node.close()
        finished.put(None if self._is_abandoned else self)

    def abandon(self) -> None:
        self._is_abandoned = True
        if self._socket is not None:
            shut_down(self._socket)
        self.node.close()


class _OpenAttempts:
    """The attempts of one call that are waiting for a response."""

    def __init__(self, send: Callable[[_Attempt], Any]) -> None:
        self._send = send
        self._open: list[_Attempt] = []
        # `None` only wakes the calling thread.
        self._finished: queue.SimpleQueue[_Attempt | None] = queue.SimpleQueue()

    def __len__(self) -> int:
        return len(self._open)

    @contextlib.contextmanager
    def until_cancelled(self, cancellations: Sequence[Cancellation]) -> Iterator[_OpenAttempts]:
        """Abandons all attempts on a cancellation, and at the end of the block."""
        with contextlib.ExitStack() as stack:
            stack.callback(self._abandon)
            for cancellation in cancellations:
                stack.enter_context(cancellation.listen(self._abandon))
            yield self

    def _abandon(self) -> None:
        self._finished.put(None)
        for attempt in self._open.copy():
            attempt.abandon()

    def note_silence(self) -> None:
        for attempt in self._open:
            attempt.node.note_failure()

    def start(self, attempt: _Attempt) -> None:
        if len(self._open) >= OPEN_ATTEMPTS_MAX:
            self._open.pop(1).abandon()
        self._open.append(attempt)

        arguments = self._send, self._finished
        try:
            threading.Thread(target=attempt.run, args=arguments, name="roost request", daemon=True).start()
        except RuntimeError:
            # Python 3.12 starts no threads while the program exits.
            attempt.run(*arguments)

    def take_finished(self, until: float) -> _Attempt | None:
        """Waits for an attempt to finish. May return `None` before `until`."""
        with contextlib.suppress(queue.Empty):
            attempt = self._finished.get(timeout=max(until - now(), 0))
            if attempt is not None and attempt in self._open:
                self._open.remove(attempt)
                return attempt
        return None


def _is_cancelled(cancellations: Sequence[Cancellation]) -> bool:
    return any(cancellation.is_cancelled() for cancellation in cancellations)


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
        since: float | None = None,
        write: Write | None = None,
        cancellations: Sequence[Cancellation] = (),
    ) -> Reply:
        """Returns the first response. Raises the cluster's rejection, or `Unavailable` `timeout` seconds after `since`.

        Another attempt starts whenever the latest one has failed, or has been silent for `stagger` seconds. A request
        that must not be applied twice needs a `write`. Nothing is sent after the deadline or a cancellation.
        """
        deadline = (now() if since is None else since) + timeout
        payload = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        calling_thread = threading.get_ident()

        def silence() -> float:
            return stagger or _default_stagger(timeout, deadline - now(), len(payload or b""))

        def send(attempt: _Attempt) -> Any:
            # An attempt without a thread of its own has to end before the next one can start.
            limit = silence() if threading.get_ident() == calling_thread else timeout
            return attempt.node.exchange(method, url, payload, attempt.headers, limit, attempt.note_socket)

        def is_over() -> bool:
            return now() >= deadline or _is_cancelled(cancellations)

        problem: Exception | None = None
        pause = PAUSE_S_MIN
        next_at = now()
        with _OpenAttempts(send).until_cancelled(cancellations) as attempts:
            while not is_over() and (attempts or next_at < math.inf):
                if now() >= next_at:
                    # Calls that retry in step can get the same node from a round-robin balancer every time.
                    next_at = now() + silence() * random.uniform(1, 1.2)
                    attempts.note_silence()

                    # Behind a load balancer, an idle connection may lead to the node that has just failed.
                    node = self._registry.branch() if attempts or problem else self._take_idle()
                    attempts.start(_Attempt(node, headers or {}, write, is_over))

                if (attempt := attempts.take_finished(min(next_at, deadline))) is None:
                    continue
                problem = attempt.error
                if write is not None:
                    write.note_error(attempt.sent_at, problem)

                if write is not None and isinstance(problem, KeyForgotten):
                    if write.advance(problem, now()):
                        problem = None
                        next_at = now() + silence()
                        attempts.start(_Attempt(attempt.node, headers or {}, write, is_over))
                    else:
                        # Only an attempt that is still open can tell the outcome.
                        next_at = math.inf
                        attempt.node.close()
                elif problem is None or not _is_transient(problem):
                    return self._finish(attempt)
                elif next_at < math.inf:
                    attempt.node.note_failure()

                    # Only a busy node's advice also applies to the other nodes.
                    advised = getattr(problem, "retry_after_ms", 0) / 1000 if error_status(problem) == 429 else 0
                    next_at = now() + max(pause, min(advised, timeout * STAGGER_FRACTION)) * random.uniform(1, 1.5)
                    pause = min(2 * pause, silence(), PAUSE_S_MAX)

        if _is_cancelled(cancellations):
            raise RoostError("cancelled", "the request was cancelled")
        raise self._unavailable(method, problem) from problem

    def _unavailable(self, method: str, problem: Exception | None) -> Unavailable:
        reason = str(problem or "the request timed out")
        # A node that says "not applied" knows nothing about the other attempts.
        if method != "GET" and isinstance(problem, RoostError) and problem.status:
            reason = f"the write may have been applied, although one attempt failed with {reason}"

        message = f"no response from {', '.join(self._registry.endpoints)}: {reason}"
        return Unavailable("unreachable", message, is_temporary=True)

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
