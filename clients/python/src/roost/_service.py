"""Services that this program calls."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import socket
import threading
import time
from typing import Any, AsyncIterator, Awaitable, Callable, Collection, Iterator, Optional, TypeVar

from ._attempt import Request
from ._calls import Call
from ._errors import RoostError
from ._io import Forked
from ._rules import FAILURES_MAX, Instances, Provider
from ._settings import Settings
from ._stream import ANSWER_S, log
from ._subscription import REFRESH_S, Subscription
from ._waiting import Condition, in_thread

# The registry takes 200, of which each may have several lists.
SERVICES_PER_STREAM = 100
ATTEMPTS = 3
CALL_S = 10.0
PROBE_S = 1.0
# The pause after a node that was stale from the start. The other nodes may be no better.
STALE_PAUSE_MS = 1000
# A list that has had no connection for this long has been through an outage. Moving to another node takes less.
RECONNECT_MS = 3000
# How often a loop over the changes checks whether expired providers are still to be kept.
GUARD_CHECK_S = 1.0
# A service logs at most one avoided provider in this time.
AVOIDANCE_LOG_MS = 60_000
WATCH_PATH = "/v1/watch"

T = TypeVar("T")


class NoProvider(LookupError):
    """No provider of a service accepts traffic."""


def _now_ms() -> int:
    return int(time.monotonic() * 1000)


class Service:
    """A service whose providers are followed in the background from its first use."""

    ended: Optional[RoostError] = None

    def __init__(
        self,
        name: str,
        namespace: Optional[str],
        group: Optional[str],
        allow_stale: bool = True,
        settings: Optional[Settings] = None,
    ) -> None:
        self._settings = settings
        self.name, self._namespace, self._group = name, namespace or "", group
        self._allows_stale = allow_stale
        self._instances = Instances()
        self._feed: Optional[_Feed] = None
        self._since: Optional[int] = None
        self._is_confirmed = False
        self._disconnected_at_ms: Optional[int] = None
        self._lock, self._answered = Condition(), threading.Event()
        # Whether the list is that of the parent process, and whether a caller should still wait for a newer one.
        self._is_inherited = self._awaits_refresh = False
        # How often the service has been closed, and how many open clients have used it.
        self._closings = self._clients = 0
        self._quiet_until_ms = 0

    def _begin(self) -> None:
        """Replaces the locks after a fork, which does not copy their state. The list stays, for the case of an outage."""
        is_known = self._is_inherited = self._awaits_refresh = self._answered.is_set()
        self._since = None
        self._is_confirmed = False
        self._lock, self._answered = Condition(), threading.Event()
        if is_known:
            self._answered.set()

    @property
    def stale(self) -> bool:
        """Whether no node currently confirms the list, because the connection is down or the node has lost its quorum.
        The last list stays in use meanwhile. Also true until the first list has arrived."""
        return not self._is_confirmed

    def _take(self, event: str, data: Any, is_confirmed: bool) -> None:
        upsert, remove = data["upsert"], [*data["remove"], *(one["path"] for one in data.get("unparsable", ()))]
        others = {one["path"] for one in upsert if not self._offers(one)}
        upsert = [one for one in upsert if one["path"] not in others]
        with self._lock:
            self._note_connection()
            if self._is_inherited and is_confirmed:
                # A snapshot does not say why an instance is gone, so a deregistered one could be kept as expired.
                self._instances, self._is_inherited = Instances(), False
            if event == "snapshot":
                self._instances.replace(data["to"], upsert, _now_ms())
            else:
                self._instances.change(data["to"], upsert, [*remove, *others], data.get("silent"), _now_ms())
            self._instances.is_strict = bool(data.get("strict"))
            self._instances.end_guard(_now_ms())
            self._set_confirmed(is_confirmed)
            self._end_refresh()
        self.ended = None
        self._answered.set()

    def _end_refresh(self) -> None:
        with self._lock:
            self._awaits_refresh = False
            self._lock.notify_all()

    def _note_disconnect(self) -> None:
        self._is_confirmed = False
        if self._disconnected_at_ms is None:
            self._disconnected_at_ms = _now_ms()

    def _note_connection(self) -> None:
        since_ms, self._disconnected_at_ms = self._disconnected_at_ms, None
        if since_ms is not None and _now_ms() - since_ms >= RECONNECT_MS:
            self._note_outage()

    def _note_outage(self) -> None:
        # An interrupted list may keep expired instances for a while, which makes it a stale one.
        if self._allows_stale:
            self._instances.interrupt(_now_ms())

    def _set_confirmed(self, is_confirmed: bool) -> None:
        with self._lock:
            self._note_connection()
            if is_confirmed:
                self._instances.resume(_now_ms())
            else:
                self._note_outage()
            self._is_confirmed = is_confirmed

    def _offers(self, one: dict[str, Any]) -> bool:
        """Returns whether a registration is one of this service and group. The lists of an interface of Dubbo have all
        instances of its applications."""
        _, _, place = one["path"].partition("/services/")
        is_other = "/" in place and place.split("/")[0] != self.name and one.get("layout") != "dubbo_application"
        return not is_other and (self._group is None or one.get("group") == self._group)

    def _wait(self, timeout: float) -> None:
        if self.ended is not None:
            self.ended = None
            self._answered.clear()
        feed = self._feed if self._feed is not None and self._feed.is_running() else _follow(self)
        if not self._answered.wait(timeout):
            raise TimeoutError(feed._no_answer())
        if self.ended is not None:
            raise self.ended

        if self._awaits_refresh and timeout != 0:
            with self._lock:
                self._lock.wait_for(lambda: not self._awaits_refresh, min(timeout or REFRESH_S, REFRESH_S))
            self._end_refresh()

    def providers(self, timeout: float = 10) -> tuple[Provider, ...]:
        """Returns the providers that accept traffic. Waits only for the first list."""
        self._wait(timeout)
        with self._lock:
            self._instances.end_guard(_now_ms())
            return self._instances.callable()

    def changes(self) -> Iterator[tuple[Provider, ...]]:
        """Yields the providers now, and again whenever they have changed, until `close`. A slow loop skips to the latest
        list."""
        self._wait(CALL_S)
        cursor = _Cursor(self)
        while not cursor.is_closed():
            if self._awaits_refresh:
                self._wait(CALL_S)
            with self._lock:
                has_moved = self._lock.wait_for(cursor.advance, GUARD_CHECK_S)
            if has_moved and not cursor.is_closed():
                yield cursor.providers

    async def changes_async(self) -> AsyncIterator[tuple[Provider, ...]]:
        """The asynchronous version of `changes`."""
        await in_thread(self._wait, CALL_S)
        cursor = _Cursor(self)
        while not cursor.is_closed():
            if self._awaits_refresh:
                await in_thread(self._wait, CALL_S)
            if await self._lock.wait_for_async(cursor.advance, GUARD_CHECK_S) and not cursor.is_closed():
                yield cursor.providers

    def pick(self, timeout: float = 10) -> Provider:
        """Returns one provider, chosen at random by weight. Avoids providers that were reported as failed. Error:
        `NoProvider`."""
        return self._pick(timeout)

    async def pick_async(self, timeout: float = 10) -> Provider:
        """Does the same without blocking the event loop."""
        return await self._pick_async(timeout)

    def _pick(self, timeout: float, tried: Collection[str] = ()) -> Provider:
        self._wait(timeout)
        with self._lock:
            self._instances.end_guard(_now_ms())
            found, due = self._instances.choose(random.getrandbits(62), tried), self._instances.due(_now_ms())
        for provider in due:
            threading.Thread(target=self._probe, args=[provider], name="roost probe", daemon=True).start()
        if found is None:
            raise NoProvider(f"no provider of {self.name} accepts traffic")
        return found

    async def _pick_async(self, timeout: float, tried: Collection[str] = ()) -> Provider:
        # After a refusal it begins again, and waits.
        has_list = self._answered.is_set() and self.ended is None and not self._awaits_refresh
        return self._pick(timeout, tried) if has_list else await in_thread(self._pick, timeout, tried)

    def _probe(self, provider: Provider) -> None:
        try:
            socket.create_connection((provider.host, provider.port), PROBE_S).close()
        except OSError:
            return
        self.succeeded(provider)

    def failed(self, provider: Provider) -> None:
        """Reports that a call failed because of the provider. After three in a row it is avoided until it accepts
        connections."""
        self._report(provider, False)

    def succeeded(self, provider: Provider) -> None:
        """Reports that a provider has answered."""
        self._report(provider, True)

    def _report(self, provider: Provider, is_ok: bool) -> None:
        with self._lock:
            if not self._instances.report(provider, is_ok, _now_ms()) or _now_ms() < self._quiet_until_ms:
                return
            self._quiet_until_ms = _now_ms() + AVOIDANCE_LOG_MS
        log.warning("avoiding %s of %s after %s failed calls in a row", provider, self.name, FAILURES_MAX)

    def request(self, call: Callable[[Provider], T], attempts: int = ATTEMPTS) -> T:
        """Calls a provider, and if `call` raises an exception, another one. Returns what `call` returns. Give `call` a time
        limit. Use one attempt for calls that must not be repeated."""
        tried: list[str] = []
        while True:
            provider = self._pick(CALL_S, tried)
            with self._attempt(provider, tried, attempts):
                return call(provider)

    async def request_async(
        self, call: Callable[[Provider], Awaitable[T]], attempts: int = ATTEMPTS, timeout: float = CALL_S
    ) -> T:
        """Does the same without blocking the event loop. An attempt that takes longer than `timeout` seconds has failed."""
        tried: list[str] = []
        while True:
            provider = await self._pick_async(CALL_S, tried)
            with self._attempt(provider, tried, attempts):
                return await asyncio.wait_for(call(provider), timeout)

    @contextlib.contextmanager
    def _attempt(self, provider: Provider, tried: list[str], attempts: int) -> Iterator[None]:
        """Reports how a call ends. Its exception is raised only after the last attempt."""
        try:
            yield
        except Exception:
            self.failed(provider)
            tried.append(str(provider))
            if len(tried) >= attempts:
                raise
        else:
            self.succeeded(provider)

    def close(self) -> None:
        """Stops following the service. The next use follows it again."""
        with _feeds_lock:
            self._closings += 1
            feed, self._feed = self._feed, None
            if feed is not None:
                feed.leave(self)
            self._instances, self._since = Instances(), None
            self._is_confirmed = self._is_inherited = self._awaits_refresh = False
            self._answered.clear()
        with self._lock:
            self._lock.notify_all()


class _Cursor:
    """The list that one loop over a service's changes has last seen."""

    def __init__(self, service: Service) -> None:
        self.providers: tuple[Provider, ...] = ()
        self._service = service
        self._closings = service._closings
        self._seen: object = None

    def is_closed(self) -> bool:
        return self._service._closings != self._closings

    def advance(self) -> bool:
        """Moves to the latest list. Returns whether it differs, or the loop has to end. The caller must hold the lock."""
        self._service._instances.end_guard(_now_ms())
        self.providers = self._service._instances.callable()

        # Equality ignores these fields, but a connection pool has to hear of a new process at the same address.
        before = self._seen
        self._seen = [(provider, provider.incarnation, provider.group) for provider in self.providers]
        return self._seen != before or self.is_closed()


class _Feed(Subscription):
    """The lists of some services over one connection."""

    def __init__(self, place: object, allows_stale: bool = True, settings: Optional[Settings] = None) -> None:
        self._services: list[Service] = []
        super().__init__(WATCH_PATH, settings)
        self._allows_stale = allows_stale
        self.place = place
        self._asked: list[Service] = []
        # Whether the node of the current connection is stale, and whether it has sent all lists.
        self._is_stale = False
        self._has_position = False

    def _begin(self) -> None:
        super()._begin()
        for service in self._services:
            service._begin()

    def is_running(self) -> bool:
        return self._thread is not None and self._thread.is_alive() and not self._closed.is_set()

    def has_room(self) -> bool:
        return len(self._services) < SERVICES_PER_STREAM and not self._closed.is_set()

    def join(self, service: Service) -> None:
        service._feed = self
        if service not in self._services:
            self._services = [*self._services, service]
            self._send_again()
        self._start_thread()

    def leave(self, service: Service) -> None:
        self._services = [one for one in self._services if one is not service]
        if not self._services:
            _feeds.remove(self)
            self._stop(0)

    def _without_list(self) -> list[Service]:
        return [service for service in self._services if not service._answered.is_set()]

    def _is_awaited(self) -> bool:
        return any(service._awaits_refresh or not service._answered.is_set() for service in self._services)

    def _accepts_stale(self) -> bool:
        return self._allows_stale and bool(self._without_list())

    def _request(self) -> Request:
        # A service that has a list keeps it, because it may be newer than this node's.
        self._asked = self._without_list() if self._is_fallback else self._services
        self._is_stale = self._is_fallback
        self._has_position = False

        # A first list must have what was registered before.
        is_first = any(service._awaits_refresh or not service._answered.is_set() for service in self._asked)
        if self._is_fallback:
            self._path = f"{WATCH_PATH}?consistency=stale"
        else:
            self._path = WATCH_PATH if self._allows_stale and not is_first else f"{WATCH_PATH}?consistency=linearizable"
        return self._request_for(self._asked)

    def _request_for(self, services: list[Service]) -> Request:
        return Request("POST", self._path, {"services": [_watched(one) for one in services]}, self._headers, is_stream=True)

    def _note_outage(self) -> None:
        for service in self._services:
            service._end_refresh()

    def _take(self, event: str, data: Any) -> None:
        if event in ("snapshot", "delta"):
            for service in self._asked:
                if (service.name, service._namespace) == (data["service"], data["namespace"]):
                    if event == "snapshot":
                        self._check_order(service, data["to"])
                    service._take(event, data, self._confirms(service))
        elif event == "stale":
            self._is_stale = True
            for service in self._services:
                service._set_confirmed(False)
            # A node that is stale from the start still has its lists to deliver.
            if self._has_position:
                raise RoostError("stale", "the node has lost its quorum", is_temporary=True)
        elif event == "current":
            self._is_stale = self._is_fallback
        elif event == "error":
            raise RoostError(data["code"], f"{data['service']} may not be followed any more", is_temporary=True)

    def _confirms(self, service: Service) -> bool:
        # A service that was closed stays in the request until the next connection.
        return not self._is_stale and service._feed is self

    def _check_order(self, service: Service, zxid: int) -> None:
        """Raises an error if a list at `zxid` is older than the current one. The exception is a cluster that was created
        anew, which a quorum confirms by reporting a zxid below that of the current list."""
        known = service._instances.zxid
        if zxid >= known:
            return
        version = Request("GET", "/v1/version?consistency=linearizable")
        if self._is_stale or Call(self._registry, version, ANSWER_S).run().body["zxid"] >= known:
            raise RoostError("stale", f"the node's list of {service.name} is older than the current one", is_temporary=True)

    def _reached(self, position: int) -> None:
        self._has_position = True
        for service in self._asked:
            service._since = position
            service._set_confirmed(self._confirms(service))
        if self._is_stale:
            raise RoostError("stale", "the node has no quorum", is_temporary=True, retry_after_ms=STALE_PAUSE_MS)
        self._note_current()

    def _subjects(self) -> list[str]:
        return [service.name for service in self._services if service._answered.is_set()]

    def _lost(self) -> None:
        for service in self._services:
            service._note_disconnect()

    def _forget_position(self) -> None:
        for service in self._services:
            service._since = None

    def _refused(self, error: RoostError) -> None:
        """Leaves out the services that are refused, so that the others are followed. A list that was known stays, and is
        asked for again."""
        self._forget_position()
        self._note_outage()

        # Most likely a new one is refused. Each costs a request.
        for service in self._without_list() or self._services:
            refusal = error if len(self._services) == 1 else self._refusal_of(service)
            if refusal is None:
                continue
            if len(self._services) > 1:
                self._send_again()
            if not service._answered.is_set():
                service.ended = refusal
                service._answered.set()
                with _feeds_lock:
                    service._feed = None
                    self.leave(service)
            elif len(self._services) > 1:
                log.warning("the list of %s is not kept up to date: %s", service.name, refusal)
                with _feeds_lock:
                    self.leave(service)
                    _feeds.append(_Feed(None, self._allows_stale, self._registry.settings))
                    _feeds[-1].join(service)

    def _refusal_of(self, service: Service) -> Optional[RoostError]:
        try:
            Call(self._registry, self._request_for([service]), ANSWER_S).run().body.connection.close()
        except Forked:
            raise
        except RoostError as error:
            return None if error.is_temporary else error
        return None


def _watched(service: Service) -> dict[str, object]:
    since = {} if service._since is None else {"since": service._since}
    return {"name": service.name, "namespace": service._namespace, **since}


_feeds: list[_Feed] = []
_feeds_lock = threading.RLock()


def _follow(service: Service) -> _Feed:
    """Follows a service over a connection that others use too."""
    settings = service._settings or Settings.from_environment()
    place = settings, service._allows_stale
    with _feeds_lock:
        feed = service._feed
        if feed is None or feed._closed.is_set():
            feed = next((one for one in _feeds if one.place == place and one.has_room()), None)
            if feed is None:
                feed = _Feed(place, service._allows_stale, settings)
                _feeds.append(feed)
        feed.join(service)
        return feed


def _begin_in_child() -> None:
    global _feeds_lock
    _feeds_lock = threading.RLock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_begin_in_child)
