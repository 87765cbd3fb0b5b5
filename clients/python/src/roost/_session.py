"""Sessions, which own ephemeral znodes."""

from __future__ import annotations

import asyncio
import atexit
from collections.abc import Callable
from typing import Any

from ._attempt import Request
from ._errors import RoostError, SessionExpired
from ._io import Steps
from ._lease import Lease, LossHandler
from ._settings import Settings
from ._tree import Tree
from ._waiting import clean_up, in_thread


class Session(Tree):
    """A session that renews itself within a `with` block, or from `open` to `close`.

    It has the same operations as a client, and can also create ephemeral znodes. A lost session never comes back.
    """

    def __init__(self, settings: Settings, timeout: float, ttl: float, on_lost: Callable[[], object] | None) -> None:
        self._lease = Lease(settings, ttl, "the session")
        self._on_lost = on_lost
        super().__init__(self._lease.registry, timeout)

    @property
    def id(self) -> str:
        """The session's ID, as in the `ephemeral_owner` of its znodes."""
        return self._lease.id

    @property
    def alive(self) -> bool:
        """Whether this process can still be sure that the session exists. It comes from the local monotonic clock."""
        return self._lease.is_held()

    def check(self) -> None:
        """Raises `SessionExpired` unless the session is `alive`."""
        if not self.id:
            raise RuntimeError("the session has not been opened: use `with`, or call `open()`")
        if not self.alive:
            raise SessionExpired("session_expired", f"the session {self.id} is closed or may be lost")

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the session is no longer `alive`. Returns `False` if it still is after `timeout` seconds."""
        return self._lease.wait_lost(timeout)

    async def wait_lost_async(self, timeout: float | None = None) -> bool:
        """The asynchronous version of `wait_lost`."""
        return await self._lease.wait_lost_async(timeout)

    def _mode(self, ephemeral: bool) -> str:
        return "ephemeral" if ephemeral else "persistent"

    def _send(self, request: Request, made_at: float) -> Steps[Any]:
        self.check()
        request = request._replace(headers={**request.headers, **self._lease.headers})
        try:
            return (yield from super()._send(request, made_at))
        except SessionExpired:
            self._lease.lose()
            raise

    def open(self) -> Session:
        """Opens the session. Raises `Unavailable` if no node responds within the client's timeout."""
        self._open(LossHandler(self._on_lost))
        return self

    def _open(self, on_lost: LossHandler) -> None:
        if self.id:
            raise RuntimeError("a session can be opened only once: call `client.session()` for another")

        try:
            self._lease.open(self._timeout)
            while not self._lease.hold(on_lost):
                self._lease.renew()
        except BaseException as error:
            self.close()
            # The background heartbeats may have been the first to find that the session has expired.
            if isinstance(error, RoostError) and error.code == "cancelled":
                raise SessionExpired("session_expired", "the session ended while it was being opened") from None
            raise
        atexit.register(self.close)

    def close(self) -> None:
        """Closes the session, which deletes its ephemeral znodes. During an outage, that goes on in the background."""
        self._lease.close()
        atexit.unregister(self.close)

    def __enter__(self) -> Session:  # noqa: PYI034 (Python 3.9 has no Self)
        return self.open()

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Session:  # noqa: PYI034 (Python 3.9 has no Self)
        try:
            await in_thread(self._open, LossHandler(self._on_lost))
        except asyncio.CancelledError:
            await clean_up(self.close)
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await clean_up(self.close)
