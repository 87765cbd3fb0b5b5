"""Lets both threads and asyncio tasks wait for the library's background threads."""

from __future__ import annotations

import asyncio
import contextlib
import os
import threading
from collections.abc import Callable
from typing import Any, TypeVar

T = TypeVar("T")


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


def start_thread(name: str, function: Callable[..., object], *args: Any) -> threading.Thread:
    """Starts a background thread that belongs to this process."""
    pid = os.getpid()

    def run() -> None:
        try:
            function(*args)
        finally:
            # Under gevent, the thread lives on after a fork. `threading` has forgotten it, and would fail if it ended.
            if os.getpid() != pid:
                threading.Event().wait()

    thread = threading.Thread(target=run, name=name, daemon=True)
    thread.start()
    return thread


async def in_thread(function: Callable[..., T], *args: Any) -> T:
    """Calls a function without blocking the event loop. Unlike an executor, this does not delay the program's exit."""
    loop = asyncio.get_running_loop()
    done: asyncio.Future[T] = loop.create_future()

    def settle(result: T | None, error: BaseException | None) -> None:
        if done.done():
            return
        if error is not None:
            done.set_exception(error)
        else:
            done.set_result(result)  # type: ignore[arg-type]

    def run() -> None:
        result, failure = None, None
        try:
            result = function(*args)
        except BaseException as error:  # noqa: BLE001 (the task handles it)
            failure = error
        with contextlib.suppress(RuntimeError):  # The loop has ended.
            loop.call_soon_threadsafe(settle, result, failure)

    threading.Thread(target=run, name="roost call", daemon=True).start()
    return await done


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
