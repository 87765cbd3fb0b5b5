"""Lets many watches share a stream.

A stream either starts with a snapshot of all its paths, or resumes all of them from one zxid. New watches therefore
start on a feed of their own, where they cannot hold up the others. Once they have their state, they move to an older
feed. That one resumes from the lowest position, and each watch skips the changes that it already has.

A node refuses the whole stream if one path is denied. The feed then splits in halves, until that path is alone.

A watch that needs every change has a feed to itself. A node may replace the changes of a whole stream with a snapshot:
when the permissions of one path change, or when the stream resumes and one path keeps no history.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Any

from ._attempt import Request
from ._errors import RoostError, error_status, is_refusal
from ._settings import Settings
from ._subscription import Subscription
from ._target import Target, affected_by, can_share, stream_url, url_bytes

if TYPE_CHECKING:
    from ._watch import Watch

# A feed restarts for watches that come and go at most this often, in seconds.
RESTART_S = 0.1

# The lock guards this list, and which feed each watch belongs to. It excludes no greenlet if gevent patches the
# process later, as under gunicorn. Its holder must therefore not start a thread, log, or do anything else that waits.
_feeds: list[Feed] = []
_feeds_lock = threading.RLock()


class Feed(Subscription):
    """One stream, and the watches that it keeps up to date."""

    _hold_s = RESTART_S

    def __init__(self, settings: Settings, allows_stale: bool) -> None:
        super().__init__("watch", settings)
        self._allows_stale = allows_stale
        self._watches: dict[Target, list[Watch]] = {}
        self._url_bytes = 0
        # Whether some of those watches have left.
        self._has_departures = False
        # Whether the feed has had no state yet, whether a node confirms it, and whether one of its paths may be denied.
        self._is_new = True
        self._is_current = False
        self._is_refused = False
        # False if its watch needs every change, or if a proxy has refused a longer URL.
        self._may_grow = True

        # The watches in the current request, and how far its response has got.
        self._asked: dict[Target, list[Watch]] = {}
        self._position: int | None = None
        # Those of them that still need the response.
        self._readers: set[Watch] = set()

    def _owns(self, watch: Watch) -> bool:
        return watch.feed is self and not watch.is_closed

    def _all(self) -> list[Watch]:
        with _feeds_lock:
            return [watch for watches in self._watches.values() for watch in watches if self._owns(watch)]

    def _add(self, watches: Iterable[Watch]) -> None:
        for watch in watches:
            if watch.target not in self._watches:
                self._url_bytes += url_bytes([watch.target])
            self._watches.setdefault(watch.target, []).append(watch)
            watch.feed = self

    def _keep_only(self, watches: list[Watch]) -> None:
        self._watches = {}
        self._url_bytes = 0
        self._has_departures = False
        self._add(watches)
        if not watches:
            _feeds.remove(self)
            self._stop(0)

    def release(self, watch: Watch) -> None:
        """Notes that a watch has left. Its path stays in the request for as long as others read the response.

        This takes no lock, because the garbage collector can call it anywhere.
        """
        self._has_departures = True
        self._readers.discard(watch)
        if not self._readers:
            self.outdate()

    def _has_room(self, settings: Settings, targets: Collection[Target]) -> bool:
        is_open = self._may_grow and not self._is_refused and self._registry.settings == settings
        return is_open and can_share(self._watches, self._url_bytes, targets)

    def _is_interrupted(self) -> bool:
        # A watch that joins meanwhile waits for the next request.
        return not self._readers

    def _is_awaited(self) -> bool:
        return any(watch.awaits_refresh or not watch.has_state for watch in self._all())

    def _accepts_stale(self) -> bool:
        return self._allows_stale and self._is_new

    def _request(self) -> Request:
        with _feeds_lock:
            watches = self._all()
            self._keep_only(watches)
            self._asked = {target: group.copy() for target, group in self._watches.items()}
            self._readers = set(watches)
            # A watch can close at any time, and may have left the previous set.
            self._readers.difference_update([watch for watch in watches if watch.is_closed])
        if not watches:
            raise RoostError("cancelled", "all watches are closed")

        # After a failure, a snapshot is the quickest way to the current state, unless somebody needs every change.
        headers = dict(self._headers)
        positions = [watch.position for watch in watches if watch.position is not None]
        is_resumed = self._is_current or any(watch.needs_every_change for watch in watches)
        if is_resumed and len(positions) == len(watches) and watches[0].target.kind != "url":
            headers["Last-Event-ID"] = str(min(positions))

        # A node without a quorum could start from a state that is older than the last one.
        url = f"{stream_url(self._asked)}&consistency={'stale' if self._is_fallback else 'linearizable'}"
        return Request("GET", url, None, headers, is_stream=True)

    def _serve(self) -> None:
        self._position = None
        try:
            super()._serve()
        finally:
            self._save_position()

    def _served(self) -> list[Watch]:
        return [watch for watches in self._asked.values() for watch in watches if self._owns(watch)]

    def _save_position(self) -> None:
        if self._position is not None:
            with _feeds_lock:
                for watch in self._served():
                    watch.position = max(watch.position or 0, self._position)

    def _take(self, event: str, data: Any) -> None:
        if event == "stale" and not self._is_fallback:
            raise RoostError("stale", "the node has lost its quorum", is_temporary=True)

        if event == "change":
            self._dispatch(data["zxid"], data["changes"])
        elif event == "snapshot":
            for watches, state in zip(self._asked.values(), data["watches"]):
                for watch in watches:
                    with watch.changed:
                        if self._owns(watch):
                            watch.position = data["zxid"]
                            watch.replace(state["znodes"])
        elif event == "message":
            value = data["holder"] and (data["holder"]["value"] or {}) if "holder" in data else data["value"]
            for watch in self._served():
                watch.replace([] if value is None else [value])
            # The stream of a key or a lock has no zxids.
            self._reached(0)

    def _dispatch(self, zxid: int, changes: list[Any]) -> None:
        """Gives each watch its part of a transaction at once."""
        parts: dict[Target, list[Any]] = {}
        for change in changes:
            for target in affected_by(change["path"]):
                if target in self._asked:
                    parts.setdefault(target, []).append(change)

        for target, part in parts.items():
            for watch in self._asked[target]:
                with watch.changed:
                    if self._owns(watch) and zxid > (watch.position or 0):
                        watch.apply(part)

    def _reached(self, position: int) -> None:
        is_first = self._position is None
        self._position = position
        if not is_first:
            return

        self._save_position()
        with _feeds_lock:
            self._is_new = self._is_refused = False
            self._is_current = not self._is_fallback
            for watch in self._served():
                watch.confirm(self._is_current)
            late = [_assign(watch) for watch in self._all() if watch.position is None]
            self._merge()
        _start(late)

        if self._is_fallback:
            raise RoostError("stale", "the node has no quorum", is_temporary=True)
        self._note_current()

    def _subjects(self) -> list[str]:
        return [watch.target.path for watch in self._all() if watch.has_state]

    def _merge(self) -> None:
        """Moves the watches to another feed if possible."""
        # The paths of closed watches must not count as taken room.
        for feed in _feeds:
            if feed._has_departures and (watches := feed._all()):
                feed._keep_only(watches)

        started = self._all()
        targets = {watch.target for watch in started}
        other = next((feed for feed in _feeds if started and feed._can_take_over(self, targets)), None)
        if other is not None:
            other._add(started)
            other.outdate()
        self._keep_only(started if other is None else [])

    def _can_take_over(self, feed: Feed, targets: Collection[Target]) -> bool:
        return (
            feed is not self
            and feed._may_grow
            and not self._is_new
            and self._is_current == feed._is_current
            and self._headers.get("Roost-Cluster") == feed._headers.get("Roost-Cluster")
            and self._has_room(feed._registry.settings, targets)
        )

    def _forget_position(self) -> None:
        with _feeds_lock:
            for watch in self._all():
                watch.position = None

    def _lost(self) -> None:
        with _feeds_lock:
            self._is_current = False
            for watch in self._all():
                watch.is_current = False

    def _note_outage(self) -> None:
        for watch in self._all():
            watch.end_refresh()

    def _should_split(self, error: Exception) -> bool:
        # Wrong credentials and certificates affect all paths alike.
        is_shared = len(self._watches) > 1 or len(self._asked) > 1
        return is_shared and is_refusal(error) and error_status(error) not in (0, 401)

    def _note_problem(self, error: Exception) -> None:
        super()._note_problem(error)
        # The other paths should not have to wait until all nodes agree.
        if self._should_split(error):
            raise error

    def _refused(self, error: RoostError) -> None:
        with _feeds_lock:
            halves = self._split(may_grow=error.code != "refused") if self._should_split(error) else []
            # Unless it has split, the feed keeps trying, because a permission may be granted again.
            self._is_refused = True
            refused = self._all()

        _start(halves)
        for watch in refused:
            watch.refuse(error)

    def _split(self, may_grow: bool) -> list[Feed]:
        halves = []
        groups = list(self._watches.values())
        middle = len(groups) // 2
        for half in groups[:middle], groups[middle:]:
            feed = Feed(self._registry.settings, self._allows_stale)
            feed._headers = dict(self._headers)
            feed._is_new = self._is_new
            feed._is_refused = True
            feed._may_grow = may_grow
            feed._add(watch for group in half for watch in group if self._owns(watch))
            halves.append(feed)

        _feeds.extend(halves)
        self._keep_only([])
        return halves


def _start(feeds: Iterable[Feed]) -> None:
    """Starts the feeds that are not running yet. The caller must not hold the lock."""
    for feed in feeds:
        feed._start_thread()


def _assign(watch: Watch) -> Feed:
    """Adds a watch to a feed that has no state yet, and returns that feed for the caller to start."""
    # A stale state could be older than the one that the watch already has.
    allows_stale = watch.allows_stale and not watch.has_state
    for feed in [] if watch.needs_every_change else _feeds:
        is_suitable = feed._is_new and feed._allows_stale == allows_stale
        if is_suitable and feed._has_room(watch.settings, [watch.target]):
            feed._add([watch])
            return feed

    feed = Feed(watch.settings, allows_stale)
    feed._may_grow = not watch.needs_every_change
    feed._add([watch])
    _feeds.append(feed)
    return feed


def subscribe(watch: Watch) -> None:
    """Gives a watch a feed, unless it has one."""
    with _feeds_lock:
        if watch.feed is not None or watch.is_closed:
            return
        feed = _assign(watch)
    _start([feed])


def isolate(watch: Watch) -> None:
    """Restarts a watch on a feed of its own, unless it has one."""
    with _feeds_lock, watch.changed:
        if watch.needs_every_change or watch.is_closed:
            return
        watch.needs_every_change = True
        watch.awaits_refresh = watch.has_state
        watch.position = None

        shared = watch.feed
        feed = _assign(watch)
        if shared is not None:
            feed._node = shared._node
            shared.release(watch)
    _start([feed])


def _reset_in_child() -> None:
    global _feeds_lock
    _feeds_lock = threading.RLock()
    _feeds.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_in_child)
