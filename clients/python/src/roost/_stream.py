"""A request to the registry that is always open, at one node or another."""

from __future__ import annotations

import contextlib
import logging
import os
import random
import socket
import threading
import urllib.parse
import weakref
from typing import Iterator, Optional

from . import _calls, _failures
from ._attempt import Request
from ._calls import Call
from ._cancellation import Cancellation
from ._errors import RoostError, Unavailable, error_code
from ._events import Event, EventParser
from ._http import Response, shut_down
from ._io import Forked, Wait, block, now
from ._registry import Registry
from ._settings import Settings
from ._waiting import start_thread

# How long a node may be silent before another one is asked too.
ANSWER_S = 3.0
# How long the attempts to open a stream may take before they start over.
OPEN_S = 30.0
# Changes that come at nearly the same time share one request.
GATHER_S = 0.01

log = logging.getLogger("roost")


class Stream:
    """A request whose answer does not end. A thread reads its events, and sends it again when the connection breaks."""

    # How long a response is read even if the request is outdated, so that frequent changes cannot starve the stream.
    _hold_s = 0.0

    def __init__(self, path: str, silence_s: float, settings: Optional[Settings] = None) -> None:
        self._registry = Registry(settings, is_long_lived=True)
        self._path, self._silence_s = path, silence_s
        self._headers = {"Accept": "text/event-stream"}
        self._begin()
        _streams.add(self)

    def _begin(self) -> None:
        """Notes that nothing runs: at first, and after a fork, which copies neither the thread nor the state of its locks."""
        self._lock = threading.RLock()
        self._thread: Optional[threading.Thread] = None
        self._is_starting = False
        # The node of the last response, unless something has failed since. Returning to it needs no name server.
        self._node: Optional[_failures.Node] = None
        self._socket: Optional[socket.socket] = None
        self._closed, self._wake = threading.Event(), threading.Event()
        self._problem: Optional[Exception] = None
        self._interruption = Cancellation(self._is_interrupted)
        self._is_stopped = self._is_outdated = False
        # Whether the thread waits between two events, and whether the current response has had any.
        self._is_idle = self._has_events = False

    def _is_interrupted(self) -> bool:
        """Returns whether a request that has no response yet is no longer needed."""
        return self._is_stopped or self._is_outdated

    def _new_call(self, request: Request, stagger: float, timeout: float = OPEN_S) -> Call:
        call = Call(self._registry, request, timeout, stagger=stagger, cancellations=[self._interruption])
        call.needs_agreement = True
        call.on_problem = self._note_problem
        return call

    def _note_problem(self, error: Exception) -> None:
        """Called when an attempt has failed or is silent. Raising an error ends the call."""
        self._problem = error
        log.info("%s: trying again after: %s", self._path, error)
        self._node = None
        self._lost()
        self._warn_if_cut_off(error)

    @contextlib.contextmanager
    def _reading(self, response: Response) -> Iterator[None]:
        """Lets other threads interrupt the response. If the block fails, later requests avoid its node."""
        self._socket = response.connection.socket
        try:
            yield
        except Exception:
            if not self._is_stopped and not self._is_outdated:
                _failures.record(response.connection.node)
            response.connection.close()
            raise
        finally:
            if self._socket is response.connection.socket:
                self._socket = None
        self._registry.release(response.connection)

    def _events(self, response: Response, silence_s: float, parser: Optional[EventParser] = None) -> Iterator[Event]:
        """Yields the events of a response until it ends, or is no longer needed."""
        parser = parser or EventParser()
        held_until = now() + self._hold_s
        deadline = now() + silence_s
        reading = response.read_some()

        while not self._is_stopped:
            is_held = now() < held_until
            self._is_idle = not is_held and not parser.is_within_line
            if self._is_idle and self._is_outdated:
                return

            try:
                interest = next(reading)
            except StopIteration as end:
                piece = end.value
            else:
                if now() >= deadline:
                    raise TimeoutError(f"{response.connection.node.endpoint} has gone silent")
                block(Wait([interest], held_until if is_held else deadline))
                continue

            if not piece:
                return
            for event in parser.feed(piece):
                yield event
                self._has_events = True
            self._check_address(response)
            deadline = now() + silence_s
            reading = response.read_some()

    def _check_address(self, response: Response) -> None:
        """Leaves an old address once a late lookup has shown that the name has moved, perhaps to another cluster."""
        node = response.connection.node
        name = self._registry.names.by_host[self._registry.endpoints[node.endpoint].host]
        if response.connection.is_provisional and node.address not in name.last_addresses:
            raise ConnectionError(f"{node.endpoint} no longer has the address {node.address}")

    def _run(self) -> None:
        while not self._closed.is_set():
            self._wake.clear()
            self._is_idle = self._has_events = False
            try:
                self._serve()
            except Forked:
                raise
            except Exception as error:  # A proxy can answer anything. That must not end the thread.
                self._recover(error)

    def _recover(self, error: Exception) -> None:
        if self._closed.is_set():
            return
        if error_code(error) == "cancelled" or self._is_outdated and isinstance(error, (OSError, EOFError)):
            return self._pause(GATHER_S)

        self._node = None
        self._lost()
        if isinstance(error, Unavailable):
            return
        self._problem = error
        log.info("%s: connecting again after: %s", self._path, error)
        if isinstance(error, RoostError) and not error.is_temporary:
            self._refused(error)
        self._warn_if_cut_off(error)

        # All clients of a node lose it at the same moment. If it stops, it completes its answers, perhaps thousands.
        spread_s = min(self._silence_s / 4, _calls.PAUSE_S_MAX)
        if self._has_events and not isinstance(error, EOFError):
            spread_s /= 4
        advised_s = min(getattr(error, "retry_after_ms", 0) / 1000, _calls.BUSY_S_MAX)
        self._pause(advised_s * random.uniform(1, 1.5) or random.uniform(0, spread_s))

    def _pause(self, seconds: float) -> None:
        pid = os.getpid()
        if not self._closed.is_set():
            self._wake.wait(seconds)
        if os.getpid() != pid:
            raise Forked

    def _serve(self) -> None:
        """Sends the request, and handles its response. Raises `EOFError` if the node ends it."""
        raise NotImplementedError

    def _refused(self, error: RoostError) -> None:
        """Takes a refusal in which all nodes that answer agree."""
        raise NotImplementedError

    def _lost(self) -> None:
        """Called when a connection has ended, or could not be opened."""

    def _warn_if_cut_off(self, error: Exception) -> None:
        """Called after each failure. Logs one warning if the failures have lasted for too long."""
        raise NotImplementedError

    def _start_thread(self) -> None:
        # Other greenlets run while a thread starts, and a lock from before gevent's patching does not exclude them.
        with self._lock:
            if self._is_starting or self._thread is not None and self._thread.is_alive():
                return
            self._is_starting = True
            try:
                self._thread = start_thread(f"roost {self._path}", self._run)
            finally:
                self._is_starting = False

    def _send_again(self) -> None:
        """Sends the request again at once, because its fields have changed."""
        self.outdate()
        self._wake.set()

    def outdate(self) -> None:
        """Like `_send_again`, but does not end a pause. The garbage collector can call this at any point."""
        self._is_outdated = True
        self._interruption.notify()
        if self._is_idle:
            self._hang_up()

    def _hang_up(self) -> None:
        if (found := self._socket) is not None:
            shut_down(found)

    def _stop(self, patience_s: float) -> None:
        """Ends the request and its thread."""
        self._closed.set()
        self._is_stopped = True
        self._wake.set()
        self._interruption.notify()
        self._hang_up()
        if patience_s and self._thread is not None and self._thread is not threading.current_thread():
            self._thread.join(patience_s)

    def _no_answer(self) -> str:
        why = "" if self._problem is None else f": {self._problem}"
        return f"no answer from the registry at {', '.join(self._registry.endpoints)}{why}"


# All streams of this process, for the case of a fork.
_streams: weakref.WeakSet[Stream] = weakref.WeakSet()


def _begin_in_child() -> None:
    for stream in _streams:
        stream._begin()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_begin_in_child)


def path_of(name: str, namespace: Optional[str]) -> str:
    space = f"/ns/{urllib.parse.quote(namespace, safe='')}" if namespace else ""
    return f"/v1{space}/services/{urllib.parse.quote(name, safe='')}"
