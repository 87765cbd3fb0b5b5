"""Lets one thread stop the calls of another."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator


class Cancellation:
    """A condition that ends calls. They check it before they send anything, and `notify` interrupts their waits.

    It has no lock, so it also works in a signal handler and after a fork.
    """

    def __init__(self, is_cancelled: Callable[[], bool]) -> None:
        self.is_cancelled = is_cancelled
        self._listeners: set[Callable[[], None]] = set()

    def notify(self) -> None:
        """Tells the calls in progress that the condition has become true."""
        for listener in self._listeners.copy():
            listener()

    @contextlib.contextmanager
    def listen(self, listener: Callable[[], None]) -> Iterator[None]:
        self._listeners.add(listener)
        try:
            yield
        finally:
            self._listeners.discard(listener)
