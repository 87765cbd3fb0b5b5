"""Runs network code in the calling thread or task.

That code uses non-blocking sockets, and is written as generators that yield what they are waiting for. The same code
therefore serves threads and asyncio, and a request needs no thread of its own. A generator may be resumed early.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import select
import socket
import threading
import time
from collections.abc import Generator, Sequence
from typing import NamedTuple, TypeVar, Union, cast

from ._cancellation import Cancellation
from ._errors import RoostError
from ._waiting import in_thread

# Most waits are shorter than this, so they need not pay for the sockets that a cancellation would wake them with.
BRIEF_WAIT_S = 0.02
# The longest single wait. The system rejects very long ones.
WAIT_S_MAX = 60.0

BOOT_CLOCK = getattr(time, "CLOCK_BOOTTIME", None)

T = TypeVar("T")

# A file descriptor, and whether it has to become writable rather than readable.
Interest = tuple[int, bool]


class Wait(NamedTuple):
    """A wait that ends when a socket is ready, at a certain time, or with a cancellation."""

    interests: Sequence[Interest]
    until: float
    cancellations: Sequence[Cancellation] = ()

    @staticmethod
    def of(step: Interest | Wait) -> Wait:
        return step if isinstance(step, Wait) else Wait([step], math.inf)

    @staticmethod
    def for_any(waits: Sequence[Wait], cancellations: Sequence[Cancellation] = ()) -> Wait:
        """Combines waits that have no cancellations of their own."""
        interests = [interest for wait in waits for interest in wait.interests]
        return Wait(interests, min(wait.until for wait in waits), cancellations)


# Work on one socket, work that also keeps the time, and work that consists of both.
SocketSteps = Generator[Interest, None, T]
Steps = Generator[Wait, None, T]
MixedSteps = Generator[Union[Interest, Wait], None, T]  # noqa: UP007 (Python 3.9 evaluates this)


class Forked(RoostError):
    """The process was forked during a wait. Unlike a thread, a greenlet lives on in the child."""

    def __init__(self) -> None:
        super().__init__("cancelled", "the request belongs to the parent process")


def now() -> float:
    """Returns a monotonic time that, where possible, keeps running while the machine is suspended."""
    return time.monotonic() if BOOT_CLOCK is None else time.clock_gettime(BOOT_CLOCK)


class Waker:
    """A socket that any thread can make readable."""

    def __init__(self) -> None:
        self._reader, self._writer = socket.socketpair()
        self._lock = threading.RLock()
        self._pid = os.getpid()
        self.interest = self._reader.fileno(), False

    def wake(self) -> None:
        if self._pid == os.getpid():
            with self._lock, contextlib.suppress(OSError):  # The wait is over.
                self._writer.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        with self._lock:
            self._writer.close()
            self._reader.close()


def _poll(interests: Sequence[Interest], until: float) -> bool:
    seconds = min(max(until - now(), 0), WAIT_S_MAX)
    pid = os.getpid()

    if not interests:
        time.sleep(seconds)
        is_ready = False
    elif hasattr(select, "poll"):
        poller = select.poll()
        for descriptor, is_write in interests:
            poller.register(descriptor, select.POLLOUT if is_write else select.POLLIN)
        is_ready = bool(poller.poll(seconds * 1000))
    else:
        readers = [descriptor for descriptor, is_write in interests if not is_write]
        writers = [descriptor for descriptor, is_write in interests if is_write]
        is_ready = any(select.select(readers, writers, writers, seconds))

    if os.getpid() != pid:
        raise Forked
    return is_ready


def block(wait: Wait) -> None:
    """Waits in this thread."""
    if not wait.cancellations:
        _poll(wait.interests, wait.until)
        return
    if _poll(wait.interests, min(wait.until, now() + BRIEF_WAIT_S)):
        return

    try:
        waker = Waker()
    except OSError:
        # A process that has run out of file descriptors must still get its heartbeats through.
        return

    with contextlib.closing(waker):
        try:
            if all(cancellation.listen(waker.wake) for cancellation in wait.cancellations):
                _poll([*wait.interests, waker.interest], wait.until)
        finally:
            for cancellation in wait.cancellations:
                cancellation.ignore(waker.wake)


async def _suspend(wait: Wait) -> None:
    loop = asyncio.get_running_loop()
    woken: asyncio.Future[None] = loop.create_future()

    def wake() -> None:
        if not woken.done():
            woken.set_result(None)

    def wake_from_thread() -> None:
        with contextlib.suppress(RuntimeError):  # The loop has ended.
            loop.call_soon_threadsafe(wake)

    try:
        for descriptor, is_write in wait.interests:
            (loop.add_writer if is_write else loop.add_reader)(descriptor, wake)
    except NotImplementedError:
        # The default event loop on Windows cannot watch sockets.
        return await in_thread(block, wait)

    timer = loop.call_later(min(wait.until - now(), WAIT_S_MAX), wake)
    try:
        if all(cancellation.listen(wake_from_thread) for cancellation in wait.cancellations):
            await woken
    finally:
        timer.cancel()
        for cancellation in wait.cancellations:
            cancellation.ignore(wake_from_thread)
        for descriptor, is_write in wait.interests:
            (loop.remove_writer if is_write else loop.remove_reader)(descriptor)


def run(steps: Steps[T]) -> T:
    """Completes `steps` in this thread."""
    try:
        while True:
            block(next(steps))
    except StopIteration as end:
        return cast(T, end.value)
    finally:
        steps.close()


async def run_async(steps: Steps[T]) -> T:
    """Completes `steps` in this task. They make no further progress once it is cancelled."""
    try:
        while True:
            await _suspend(next(steps))
    except StopIteration as end:
        return cast(T, end.value)
    finally:
        steps.close()
