"""Lets one thread stop the calls of another."""

from __future__ import annotations

from collections.abc import Callable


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

    def listen(self, listener: Callable[[], None]) -> bool:
        """Adds a listener. Returns `False` if the condition is already true, so that no notification may follow."""
        self._listeners.add(listener)
        return not self.is_cancelled()

    def ignore(self, listener: Callable[[], None]) -> None:
        self._listeners.discard(listener)
