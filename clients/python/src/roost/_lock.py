"""Exclusive locks.

Each acquisition has a session of its own, so closing that session both releases the lock and cancels a wait.
"""

from __future__ import annotations

import asyncio
import atexit
import functools
import math
import os
import threading
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from ._attempt import Request
from ._calls import STAGGER_S_MAX, Call
from ._errors import LockLost, RoostError, Unavailable
from ._fence import FencedTree
from ._io import now
from ._lease import SESSION_PATIENCE_S, Lease, LossHandler
from ._settings import Settings
from ._tree import TIMEOUT_S, Tree, quote_path
from ._waiting import Condition, clean_up, in_thread

if TYPE_CHECKING:
    from typing_extensions import Concatenate, ParamSpec  # noqa: UP035 (Python 3.9 has neither)

    P = ParamSpec("P")
    T = TypeVar("T")

# How long one request waits in the lock's queue, in seconds. A node that hangs meanwhile is only noticed afterwards.
POLL_S = 4.0
# How long the cluster has to grant a free lock, even if the timeout is shorter.
ACQUISITION_S_MIN = 2.0
# How long the client waits beyond its timeout, for the response that says whether it has left the queue.
LAST_RESPONSE_S = 0.5


def lock_url(path: str) -> str:
    """Returns the URL path of the lock at `path`."""
    if not path.startswith("/") or path == "/":
        raise ValueError(f"{path!r} is not a path such as /locks/backup")
    return f"/v1/locks{quote_path(path)}"


class _Acquisition:
    """One wait for a lock, and the time for which it is then held."""

    def __init__(self, path: str, new_lease: Callable[[], Lease], timeout: float | None, on_lost: LossHandler) -> None:
        self.lease = new_lease()
        self.is_released = False
        # Who asked for the lock, and whether that was with a `with` block.
        self.thread = threading.current_thread()
        self.task: object = None
        self.is_block = False
        self._path = path
        self._new_lease = new_lease
        self._on_lost = on_lost

        # When the client leaves the queue, and when the call returns even if no node responds. A timeout of 0 only
        # says that the client does not want to queue.
        wait = math.inf if timeout is None else timeout
        self._give_up_at = now() + wait
        self._return_at = now() + (max(wait, ACQUISITION_S_MIN) + LAST_RESPONSE_S if wait else SESSION_PATIENCE_S)

    def _patience(self) -> float:
        return min(self._return_at - now(), SESSION_PATIENCE_S)

    def acquire(self, value: bytes) -> int:
        """Waits in the lock's queue, and returns the fencing token."""
        self.lease.open(self._patience())

        is_queued = False
        reason = "the cluster responds too slowly"
        while not self.is_released and now() < self._return_at:
            # The request that joins the queue does not wait, so that a node that hangs cannot delay a free lock.
            left = max(self._give_up_at - now(), 0)
            wait = min(left, POLL_S) if is_queued else 0
            is_last = wait == left
            is_queued = False

            try:
                if token := self._request(value, wait, is_last):
                    return token
            except RoostError as error:
                is_queued = error.code == "node_exists"
                reason = "another client holds it" if is_queued else str(error)
                if is_queued and is_last:
                    break

                # A client whose session has expired, or whose znode was deleted, starts again at the end of the queue.
                if error.status == 410:
                    self.lease.lose()
                elif not isinstance(error, Unavailable) and error.code not in ("node_exists", "no_node", "cancelled"):
                    raise

        if self.is_released:
            raise RoostError("cancelled", f"the wait for the lock {self._path} was cancelled")
        raise TimeoutError(f"cannot acquire the lock {self._path}: {reason}")

    def _request(self, value: bytes, wait: float, is_last: bool) -> int | None:
        """Asks for the lock. Returns the fencing token, or `None` if the response is too old to prove anything."""
        if self.lease.is_over():
            self.lease = self._new_lease()
        if self.is_released:
            return None
        if not self.lease.token:
            self.lease.open(self._patience())

        # The last request leaves the queue, or else the client could become the holder after it has given up.
        url = f"{lock_url(self._path)}?wait_ms={math.ceil(wait * 1000)}{'' if is_last else '&keep_place=true'}"
        lease = self.lease
        stagger = wait + STAGGER_S_MAX if wait else None
        request = Request("POST", url, value, lease.headers)
        reply = Call(lease.registry, request, self._patience(), stagger=stagger, cancellations=[lease.ended]).run()

        lease.confirm(reply.sent_at)
        return int(reply.body["token"]) if lease.hold(self._on_lost, reply.body["zxid"]) else None

    def close(self) -> None:
        if not self.is_released:
            self.is_released = True
            self.lease.close()
            atexit.unregister(self.close)

    def give_up(self) -> None:
        """Closes the session after a failed wait. That continues in the background once the call has to return."""
        self.is_released = True
        atexit.unregister(self.close)
        closing = threading.Thread(target=self.lease.close, name="roost release", daemon=False)
        closing.start()
        closing.join(max(self._patience(), 0))


def _fenced(method: Callable[Concatenate[Tree, P], T]) -> Callable[Concatenate[Lock, P], T]:
    """Gives a lock a method of the tree. The call chooses the acquisition, even if its coroutine only starts later."""

    @functools.wraps(method)
    def call(lock: Lock, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return method(lock._latest_tree(), *args, **kwargs)

    return call


class Lock:
    """A lock that is held within a `with` block, or from `acquire` to `release`.

    It has a client's operations on znodes. They raise `LockLost` unless the lock is held, and the cluster applies their
    writes only while it is. Threads or tasks that share one object take turns. The lock is not reentrant.
    """

    create = _fenced(Tree.create)
    get = _fenced(Tree.get)
    exists = _fenced(Tree.exists)
    set = _fenced(Tree.set)
    delete = _fenced(Tree.delete)
    children = _fenced(Tree.children)
    multi = _fenced(Tree.multi)

    create_async = _fenced(Tree.create_async)
    get_async = _fenced(Tree.get_async)
    exists_async = _fenced(Tree.exists_async)
    set_async = _fenced(Tree.set_async)
    delete_async = _fenced(Tree.delete_async)
    children_async = _fenced(Tree.children_async)
    multi_async = _fenced(Tree.multi_async)

    def __init__(
        self,
        path: str,
        value: str | bytes,
        ttl: float,
        timeout: float | None,
        on_lost: Callable[[], object] | None,
        settings: Settings | None = None,
        call_timeout: float = TIMEOUT_S,
        adopt: Callable[[_Acquisition], object] = lambda _: None,
    ) -> None:
        lock_url(path)
        if not isinstance(value, (str, bytes)):
            raise TypeError(f"the value of a lock must be text or bytes, not {type(value).__name__}")

        self.path = path
        self._value = value.encode() if isinstance(value, str) else value
        self._ttl = ttl
        self._timeout = None if timeout == math.inf else timeout
        self._on_lost = on_lost
        self._settings = settings
        self._call_timeout = call_timeout
        self._adopt = adopt
        self._tree: FencedTree | None = None
        self._reset()

    def _reset(self) -> None:
        self._pid = os.getpid()
        # One acquisition for each thread or task that uses this object. Only the first one contacts the cluster.
        self._queue: deque[_Acquisition] = deque()
        self._changed = Condition()

    @property
    def _acquisition(self) -> _Acquisition | None:
        # After a fork, the acquisitions belong to the parent.
        if self._pid != os.getpid():
            return None
        with self._changed:
            return self._queue[0] if self._queue else None

    @property
    def token(self) -> int:
        """The fencing token of the latest acquisition. Every later holder of the lock has a higher one."""
        return self._latest_tree().token

    def _latest_tree(self) -> FencedTree:
        if self._tree is None:
            raise RuntimeError(f"the lock {self.path} has not been acquired: use `with`, or call `acquire()`")
        return self._tree

    @property
    def held(self) -> bool:
        """Whether this process can still be sure that it holds the lock. It comes from the local monotonic clock."""
        return not self.wait_lost(0)

    def check(self) -> None:
        """Raises `LockLost` unless the lock is `held`."""
        if not self.held:
            raise LockLost(f"the lock {self.path} may be lost")

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lock is no longer `held`. Returns `False` if it still is after `timeout` seconds."""
        acquisition = self._acquisition
        return acquisition is None or acquisition.lease.wait_lost(timeout)

    async def wait_lost_async(self, timeout: float | None = None) -> bool:
        """The asynchronous version of `wait_lost`."""
        acquisition = self._acquisition
        return acquisition is None or await acquisition.lease.wait_lost_async(timeout)

    def _begin(self, is_block: bool, task: object = None) -> _Acquisition:
        if self._pid != os.getpid():
            self._reset()

        settings = self._settings or Settings.from_environment()
        acquisition = _Acquisition(
            self.path,
            lambda: Lease(settings, self._ttl, f"the lock {self.path}"),
            self._timeout,
            LossHandler(self._on_lost),
        )
        acquisition.task = task
        acquisition.is_block = is_block
        self._adopt(acquisition)

        with self._changed:
            first = self._acquisition
            if first is None or first.thread is not acquisition.thread or (task and first.task not in (None, task)):
                self._queue.append(acquisition)
            elif first.is_released:
                # A block has released the lock early, and acquires it again within its turn.
                self._queue.appendleft(acquisition)
            else:
                raise RuntimeError(f"this object already holds or awaits {self.path}: call `roost.lock` for another")

        atexit.register(acquisition.close)
        return acquisition

    def _acquire(self, acquisition: _Acquisition) -> None:
        try:
            if self._acquisition is not acquisition and not acquisition.is_released:
                raise TimeoutError(f"cannot acquire the lock {self.path}: another thread or task holds or awaits it")
            token = acquisition.acquire(self._value)
            self._tree = FencedTree(self.path, token, acquisition.lease, self._call_timeout)
        except BaseException:
            acquisition.give_up()
            raise

    def _wait_and_acquire(self, acquisition: _Acquisition) -> None:
        try:
            with self._changed:
                self._changed.wait_for(lambda: self._is_due(acquisition), self._timeout)
            self._acquire(acquisition)
        except BaseException:
            self._end(acquisition)
            raise

    def _is_due(self, acquisition: _Acquisition) -> bool:
        return self._acquisition is acquisition or acquisition.is_released

    def _end(self, acquisition: _Acquisition) -> None:
        """Closes the acquisition's session, and gives the next thread or task its turn."""
        try:
            acquisition.close()
        finally:
            with self._changed:
                if acquisition in self._queue:
                    self._queue.remove(acquisition)
                self._changed.notify_all()

    def acquire(self) -> Lock:
        """Waits for the lock. Clients get it in the order of their requests.

        Raises `TimeoutError` if the lock's `timeout` passes first. Raises `RoostError` if the cluster rejects the
        request, or cannot be reached at the start. Later outages only make the wait longer.
        """
        self._wait_and_acquire(self._begin(is_block=False))
        return self

    def release(self) -> None:
        """Releases the lock, or cancels another thread's wait for it. Does nothing if there is neither."""
        if (acquisition := self._acquisition) is None:
            return

        # A block keeps its turn until it ends, or else it could mistake its successor's lock for its own.
        if acquisition.is_block:
            acquisition.close()
        else:
            self._end(acquisition)

    def __enter__(self) -> Lock:  # noqa: PYI034 (Python 3.9 has no Self)
        self._wait_and_acquire(self._begin(is_block=True))
        return self

    def __exit__(self, *_: object) -> None:
        # The block may have released the lock, and called `acquire` again.
        while (acquisition := self._acquisition) is not None:
            self._end(acquisition)
            if acquisition.is_block:
                break

    async def __aenter__(self) -> Lock:  # noqa: PYI034 (Python 3.9 has no Self)
        acquisition = self._begin(is_block=True, task=asyncio.current_task())
        try:
            await self._changed.wait_for_async(lambda: self._is_due(acquisition), self._timeout)
            await in_thread(self._acquire, acquisition)
        except (Exception, asyncio.CancelledError):
            await clean_up(lambda: self._end(acquisition))
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await clean_up(self.__exit__)
