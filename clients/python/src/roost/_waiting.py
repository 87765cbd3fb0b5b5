"""Lets both threads and asyncio tasks wait for the library's background threads."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable


class Condition(threading.Condition):
    """A condition that tasks can wait for too. They need no thread, so a cancelled wait leaves nothing behind."""

    def __init__(self) -> None:
        super().__init__()
        self._tasks: dict[asyncio.Event, asyncio.AbstractEventLoop] = {}

    def notify_all(self) -> None:
        super().notify_all()
        while self._tasks:
            event, loop = self._tasks.popitem()
            with contextlib.suppress(RuntimeError):  # The loop has ended.
                loop.call_soon_threadsafe(event.set)

    async def wait_for_async(self, predicate: Callable[[], object], timeout: float | None = None) -> bool:
        """Like `wait_for`, except that the caller must not hold the lock."""
        loop = asyncio.get_running_loop()
        woken = asyncio.Event()
        is_late = False

        def expire() -> None:
            nonlocal is_late
            is_late = True
            woken.set()

        timer = None if timeout is None else loop.call_later(timeout, expire)
        try:
            while True:
                with self:
                    if predicate():
                        return True
                    if is_late:
                        return False
                    woken.clear()
                    self._tasks[woken] = loop
                await woken.wait()
        finally:
            if timer is not None:
                timer.cancel()
            with self:
                self._tasks.pop(woken, None)


async def clean_up(function: Callable[[], None]) -> None:
    """Runs a blocking cleanup, and delays a cancellation until it is complete.

    Servers often end their process as soon as their cancelled tasks have finished.
    """
    loop = asyncio.get_running_loop()
    finished = asyncio.Event()

    def run() -> None:
        try:
            function()
        finally:
            with contextlib.suppress(RuntimeError):  # The loop has ended.
                loop.call_soon_threadsafe(finished.set)

    threading.Thread(target=run, name="roost cleanup", daemon=False).start()
    try:
        await finished.wait()
    except asyncio.CancelledError:
        await finished.wait()
        raise
