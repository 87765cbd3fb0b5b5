"""What followed values and followed children have in common."""

from __future__ import annotations

import os
import weakref
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from ._errors import RoostError
from ._feed import Feed, subscribe
from ._settings import Settings
from ._stream import log
from ._subscription import REFRESH_S
from ._target import Target
from ._waiting import Condition

# How long the client waits for the first state by default, in seconds.
FIRST_STATE_S = 10.0


class Watch:
    """The state of a target, which a feed keeps up to date. The condition `changed` guards that state.

    `allows_stale` is `None` if the application has no such choice.
    """

    needs_every_change = False

    def __init__(self, target: Target, settings: Settings, allows_stale: bool | None) -> None:
        self.target = target
        self.settings = settings
        self.allows_stale = bool(allows_stale)
        self.has_state = False
        self.is_closed = False
        self._could_allow_stale = allows_stale is False
        self._reset()
        _watches.add(self)

    def _reset(self) -> None:
        """Runs at first, and after a fork. A state from the parent is only used during an outage."""
        self.changed = Condition()
        self.feed: Feed | None = None
        # A zxid up to which the state is complete. The feed may be further.
        self.position: int | None = None
        self.is_current = False
        self.awaits_refresh = self.has_state
        self._refusal: RoostError | None = None

    def replace(self, znodes: list[Any]) -> None:
        """Takes a whole state."""
        raise NotImplementedError

    def apply(self, changes: list[Any]) -> None:
        """Takes the changes of one transaction."""
        raise NotImplementedError

    def confirm(self, is_current: bool) -> None:
        self.is_current = is_current
        self.has_state = True
        self._refusal = None
        self.end_refresh()

    def refuse(self, error: RoostError) -> None:
        if self.has_state and self._refusal is None:
            log.error("cannot follow %s any more, and keeps its last value: %s", self.target.path, error)
        self._refusal = error
        self.end_refresh()

    def end_refresh(self) -> None:
        with self.changed:
            self.awaits_refresh = False
            self.changed.notify_all()

    def _is_settled(self) -> bool:
        return (self.has_state and not self.awaits_refresh) or self._refusal is not None or self.is_closed

    def _failure(self) -> Exception:
        if (refusal := self._refusal) is not None:
            # The traceback will refer to the application's object, so the watch must not keep the error that it raises.
            message = str(refusal).removeprefix(f"{refusal.code}: ")
            return type(refusal)(refusal.code, message, refusal.status)
        if self.is_closed or self.feed is None:
            return TimeoutError(f"the subscription to {self.target.path} was closed before its first state")

        hint = "; pass allow_stale=True to start without a quorum" if self._could_allow_stale else ""
        return TimeoutError(self.feed._no_answer() + hint)

    def _begin_wait(self, timeout: float) -> float:
        subscribe(self)
        return min(timeout or REFRESH_S, REFRESH_S) if self.has_state and timeout != 0 else timeout

    def _end_wait(self, timeout: float) -> None:
        if not self.has_state:
            raise self._failure()
        if timeout != 0:
            self.end_refresh()

    def wait_for_state(self, timeout: float) -> None:
        if not self.has_state or self.awaits_refresh:
            timeout = self._begin_wait(timeout)
            with self.changed:
                self.changed.wait_for(self._is_settled, timeout)
            self._end_wait(timeout)

    async def wait_for_state_async(self, timeout: float) -> None:
        if not self.has_state or self.awaits_refresh:
            await self.changed.wait_for_async(self._is_settled, self._begin_wait(timeout))
            self._end_wait(timeout)

    def wait_until(self, is_ready: Callable[[], object]) -> bool:
        """Waits for the next step of a loop. Returns `False` if the watch is closed instead."""
        self.wait_for_state(FIRST_STATE_S)
        with self.changed:
            self.changed.wait_for(lambda: self.is_closed or is_ready())
        return not self.is_closed

    async def wait_until_async(self, is_ready: Callable[[], object]) -> bool:
        await self.wait_for_state_async(FIRST_STATE_S)
        await self.changed.wait_for_async(lambda: self.is_closed or is_ready())
        return not self.is_closed

    def abandon(self) -> None:
        """Makes the feed drop this watch. This takes no lock, because the garbage collector can call it anywhere."""
        was_closed, self.is_closed = self.is_closed, True
        if self.feed is not None and not was_closed:
            self.feed.release(self)

    def close(self) -> None:
        self.abandon()
        self.end_refresh()


_watches: weakref.WeakSet[Watch] = weakref.WeakSet()


def _reset_in_child() -> None:
    for watch in _watches:
        watch._reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_in_child)


W = TypeVar("W", bound=Watch)
S = TypeVar("S")


class Followed(Generic[W]):
    """The application's side of a watch. No feed refers to it, so discarding it ends the watch."""

    def __init__(self, watch: W) -> None:
        self._watch = watch
        weakref.finalize(self, watch.abandon).atexit = False

    @property
    def stale(self) -> bool:
        """Whether no node currently confirms the state. The last one stays available meanwhile."""
        if self._watch.awaits_refresh:
            subscribe(self._watch)
        return self._watch.is_closed or not self._watch.is_current

    def close(self) -> None:
        """Stops following, and ends all loops over this object."""
        self._watch.close()

    def __enter__(self: S) -> S:  # noqa: PYI019 (Python 3.9 has no Self)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
