"""What followed values and followed children have in common."""

from __future__ import annotations

import http.client
import weakref
from typing import Generic, TypeVar

from ._errors import RoostError
from ._service import KEEP_ALIVE_MS, KEEP_ALIVE_TIMEOUT_S
from ._settings import Settings
from ._stream import Stream, log
from ._waiting import Condition

# How long a node that has not agreed to send keep-alives may be silent, in seconds.
SILENCE_S = 25.0
# How long the client waits for the first state by default, in seconds.
FIRST_STATE_S = 10.0

# A node without a quorum would start from a state that may be older than the last one.
CONFIRMED = {"consistency": "linearizable"}


class Watch(Stream):
    """A stream that keeps some state up to date. The condition `changed` guards that state."""

    def __init__(self, url: str, settings: Settings | None) -> None:
        self.has_state = False
        self.is_closed = False
        super().__init__("GET", url, SILENCE_S, settings)
        self._headers["Roost-Keep-Alive-Ms"] = str(KEEP_ALIVE_MS)

    def _begin(self) -> None:
        super()._begin()
        self.changed = Condition()
        self.is_current = False
        self._refusal: RoostError | None = None

    def _fields(self) -> None:
        return None

    def _on_response(self, response: http.client.HTTPResponse) -> float:
        if self.is_closed:
            raise ConnectionError("the watch was closed while it was connecting")
        return KEEP_ALIVE_TIMEOUT_S if "Roost-Keep-Alive-Ms" in response.headers else SILENCE_S

    def _confirm(self) -> None:
        with self.changed:
            self.has_state = self.is_current = True
            self._refusal = None
            self.changed.notify_all()

    def _lost(self) -> None:
        self.is_current = False
        if self.is_closed:
            self._closed.set()

    def _refused(self, error: RoostError) -> None:
        # The client keeps trying, because a permission may be granted again.
        if self.has_state and self._refusal is None:
            log.error("cannot follow %s any more, and keeps its last value: %s", self._path, error)
        with self.changed:
            self._refusal = error
            self.changed.notify_all()

    def _is_settled(self) -> bool:
        return self.has_state or self._refusal is not None or self.is_closed

    def _failure(self) -> Exception:
        refusal = self._refusal
        if refusal is None:
            return TimeoutError(self._no_answer())

        # The traceback will refer to the application's object, so the watch must not keep the error that it raises.
        message = str(refusal).removeprefix(f"{refusal.code}: ")
        return type(refusal)(refusal.code, message, refusal.status)

    def wait_for_state(self, timeout: float) -> None:
        if not self.is_closed:
            self._start_thread()

        with self.changed:
            self.changed.wait_for(self._is_settled, timeout)
            if not self.has_state:
                raise self._failure()

    async def wait_for_state_async(self, timeout: float) -> None:
        if not self.is_closed:
            self._start_thread()
        await self.changed.wait_for_async(self._is_settled, timeout)
        self.wait_for_state(0)

    def abandon(self) -> None:
        """Makes the thread end. This takes no lock, because the garbage collector can call it at any point."""
        self.is_closed = True
        self._hang_up()

    def close(self) -> None:
        self.is_closed = True
        self._stop(0)
        with self.changed:
            self.changed.notify_all()


W = TypeVar("W", bound=Watch)
S = TypeVar("S")


class Followed(Generic[W]):
    """The application's side of a watch. The watch's thread does not refer to it, and ends when it is discarded."""

    def __init__(self, watch: W) -> None:
        self._watch = watch
        weakref.finalize(self, watch.abandon).atexit = False

    @property
    def stale(self) -> bool:
        """Whether no node currently confirms the state. The last one stays available meanwhile."""
        return self._watch.is_closed or not self._watch.is_current

    def close(self) -> None:
        """Stops following, and ends all loops over this object."""
        self._watch.close()

    def __enter__(self: S) -> S:  # noqa: PYI019 (Python 3.9 has no Self)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
