"""A session that renews itself, and knows until when it is certainly alive. Locks and `Session` are built on it."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import math
import os
import secrets
import threading
from collections.abc import Awaitable, Callable

from ._attempt import Attempt, Request
from ._calls import Call
from ._cancellation import Cancellation
from ._errors import RoostError, Unavailable
from ._io import now
from ._registry import Registry
from ._settings import Settings
from ._stream import log
from ._waiting import Condition, start_thread

# How many times a session is renewed per TTL.
RENEWALS_PER_TTL = 4
# How many attempts a silent heartbeat gets per TTL. A load balancer can send several in a row to a node that hangs.
ATTEMPTS_PER_TTL = 16
# The part of the TTL for which a holder relies on a heartbeat. The rest allows for clocks that run at different rates,
# and gives the holder time to stop.
TRUSTED_FRACTION = 0.9
# How long the client tries to open or to close a session, in seconds.
SESSION_PATIENCE_S = 10.0
# How long and how often it then tries to close the session in the background. A cluster that recovers from an outage
# gives each session a new TTL, during which nobody else would get its lock.
BACKGROUND_CLOSE_S_MAX = 3600.0
BACKGROUND_RETRY_S = 1.0
# The longest wait for the deadline. Timers do not count the time in which the machine is suspended.
WAIT_S_MAX = 1.0


class LossHandler:
    """The application's `on_lost`, and the event loop that was running when it asked for the lock or the session."""

    def __init__(self, on_lost: Callable[[], object] | None) -> None:
        self._on_lost = on_lost
        self._loop: asyncio.AbstractEventLoop | None = None
        with contextlib.suppress(RuntimeError):
            self._loop = asyncio.get_running_loop()

    def __call__(self) -> None:
        result = None if self._on_lost is None else self._on_lost()
        if not inspect.isawaitable(result):
            return

        if self._loop is not None and self._loop.is_running():
            asyncio.run_coroutine_threadsafe(self._finish(result), self._loop)
        else:
            asyncio.run(self._finish(result))

    @staticmethod
    async def _finish(result: Awaitable[object]) -> None:
        try:
            await result
        except Exception:  # noqa: BLE001 (nobody else would see it)
            log.exception("on_lost has failed")


class Lease:
    """One session. Until `hold` is called, nothing relies on it, so it outlasts any outage."""

    def __init__(self, settings: Settings, ttl: float, subject: str) -> None:
        self.registry = Registry(settings, is_long_lived=True)
        self.ttl = ttl
        self.token = ""
        self.ended = Cancellation(self.is_over)
        self._subject = subject
        self._pid = os.getpid()
        # How long the last successful heartbeat took.
        self._round_trip = 0.0
        # The thread that sends the heartbeats, and the heartbeat that was in flight when the session was closed.
        self._renewer: threading.Thread | None = None
        self._unfinished: Attempt | None = None

        # The condition guards the fields below it, and is notified when they change.
        self._changed = Condition()
        self._confirmed_at = -math.inf
        # Until when the session cannot expire, or infinity before `hold`. A deadline that has passed never changes.
        self._deadline = math.inf
        # From this zxid on, the session counts as lost if it has no znode.
        self._znode_zxid = math.inf
        self._is_closed = False
        self._closes_in_background = False

    @property
    def id(self) -> str:
        return self.token.partition(".")[0]

    @property
    def headers(self) -> dict[str, str]:
        return {"Roost-Session": self.token}

    def is_over(self) -> bool:
        # After a fork, the session belongs to the parent.
        return now() >= self._deadline or self._pid != os.getpid()

    def is_held(self) -> bool:
        if self._pid != os.getpid():
            return False
        with self._changed:
            return now() < self._deadline < math.inf

    def open(self, timeout: float) -> None:
        """Opens the session, and starts to renew it."""
        # A repeated request returns the session of the first one, so its time counts from now.
        self._confirmed_at = now()
        body = {"timeout_ms": round(self.ttl * 1000)}
        headers = {"Idempotency-Key": secrets.token_hex(16)}
        request = Request("POST", "/v1/sessions", body, headers)
        reply = Call(self.registry, request, timeout, cancellations=[self.ended]).run()

        self.token = reply.body["token"]
        self.ttl = reply.body["timeout_ms"] / 1000
        self._renewer = start_thread(f"roost: {self._subject}", self._renew_until_over)

    def hold(self, on_lost: LossHandler, znode_zxid: float = math.inf) -> bool:
        """Starts to rely on the session. Returns `False` if its last confirmation is too old, as after a pause."""
        with self._changed:
            if self.is_over() or now() >= self._confirmed_at + self.ttl / 2:
                return False
            self._deadline = self._confirmed_at + self.ttl * TRUSTED_FRACTION
            self._znode_zxid = znode_zxid

        start_thread(f"roost: {self._subject}", self._report_loss, on_lost)
        return True

    def confirm(self, sent_at: float) -> None:
        """Records that the leader has confirmed a request of this session."""
        with self._changed:
            self._confirmed_at = max(self._confirmed_at, sent_at)
            if self.is_held():
                self._deadline = self._confirmed_at + self.ttl * TRUSTED_FRACTION

    def renew(self) -> None:
        """Sends a heartbeat."""
        # Early retries help against a node that hangs, but would only add to the load of a slow cluster.
        stagger = min(self.ttl / ATTEMPTS_PER_TTL + 2 * self._round_trip, self.ttl / RENEWALS_PER_TTL)
        request = Request("PUT", f"/v1/sessions/{self.id}", None, self.headers)
        call = Call(self.registry, request, self.ttl, stagger=stagger, cancellations=[self.ended])
        call.due_at = self._confirmed_at + self.ttl * TRUSTED_FRACTION
        call.on_unfinished = self._keep_for_closing
        reply = call.run()
        self._round_trip = now() - reply.sent_at

        # Somebody may have deleted the lock's znode.
        if reply.body.get("ephemerals") == 0 and reply.body["zxid"] >= self._znode_zxid:
            self.lose()
        self.confirm(reply.sent_at)

    def _keep_for_closing(self, heartbeat: Attempt) -> None:
        if self._is_closed:
            self._unfinished = heartbeat
        else:
            heartbeat.close()

    def _renew_until_over(self) -> None:
        while not self._wait_until_over(self._confirmed_at + self.ttl / RENEWALS_PER_TTL - now()):
            try:
                self.renew()
            except RoostError as error:
                if error.status == 410:
                    self.lose()
                self._wait_until_over(self.ttl / ATTEMPTS_PER_TTL)

        # Closing the session needs the connection.
        if not self._is_closed:
            self.registry.close()

    def lose(self) -> None:
        """Stops relying on the session. It stays open, so that the holder has the rest of the TTL to stop."""
        with self._changed:
            self._deadline = -math.inf
            self._changed.notify_all()
        self.ended.notify()

    def _report_loss(self, on_lost: LossHandler) -> None:
        """Waits for the deadline. This has a thread of its own, because a renewal can block for longer."""
        self._wait_until_over(math.inf)
        # A greenlet lives on after a fork, but the session is not the child's to lose.
        is_lost = not self._is_closed and self._pid == os.getpid()
        self.lose()
        if is_lost:
            log.warning("%s may be lost", self._subject)
            on_lost()

    def _wait_until_over(self, timeout: float) -> bool:
        ends = now() + timeout
        with self._changed:
            while not self.is_over():
                if now() >= ends:
                    return False
                self._changed.wait(min(self._deadline - now(), ends - now(), WAIT_S_MAX))
            return True

    def wait_lost(self, timeout: float | None) -> bool:
        """Waits for at most `timeout` seconds until the session is not held, and returns whether that is so."""
        return not self.is_held() or self._wait_until_over(math.inf if timeout is None else timeout)

    async def wait_lost_async(self, timeout: float | None) -> bool:
        return not self.is_held() or await self._changed.wait_for_async(self.is_over, timeout)

    def close(self) -> None:
        """Closes the session. If no node responds in time, that continues in the background."""
        if self._pid != os.getpid():
            return
        with self._changed:
            # A loss that came first is still reported.
            self._is_closed = self._is_closed or not self.is_over()
            self.lose()

        if self._renewer is not None and self._renewer is not threading.current_thread():
            self._renewer.join(WAIT_S_MAX)
        if self.token and not self._closes_in_background and not self._delete(min(self.ttl, SESSION_PATIENCE_S)):
            self._close_in_background()
        self.registry.close()

    def _close_in_background(self) -> None:
        with self._changed:
            if self._closes_in_background:
                return
            self._closes_in_background = True

        with contextlib.suppress(RuntimeError):  # Python 3.12 starts no threads while the program exits.
            start_thread("roost release", self._delete, BACKGROUND_CLOSE_S_MAX, BACKGROUND_RETRY_S)

    def _delete(self, timeout: float, stagger: float | None = None) -> bool:
        """Asks the cluster to close the session. Returns `False` if it is worth trying again."""
        request = Request("DELETE", f"/v1/sessions/{self.id}", None, self.headers)
        call = Call(self.registry, request, timeout, stagger=stagger)
        heartbeat, self._unfinished = self._unfinished, None
        call.first_route = heartbeat
        try:
            call.run()
        except RoostError as error:
            if error.status != 410:
                log.warning("cannot release %s now, so it may last until its ttl ends: %s", self._subject, error)
            return not isinstance(error, Unavailable)
        finally:
            if heartbeat is not None:
                heartbeat.close()
            self.registry.close()
        return True
