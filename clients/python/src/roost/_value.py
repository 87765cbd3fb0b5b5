"""Follows a single value: that of a key, a znode, or the holder of a lock."""

from __future__ import annotations

import base64
import urllib.parse
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Any

from ._lock import lock_url
from ._plain import plain
from ._settings import Settings
from ._target import Target, znode_target
from ._watch import FIRST_STATE_S, Followed, Watch


def value_target(name: str, store: str | None, namespace: str | None) -> Target:
    """Returns the target for a key or, if `name` is a path and no store is given, a znode."""
    if store is None and namespace is None and name.startswith("/"):
        return znode_target("data", name)

    query = {"store": store or ("nacos" if namespace else "consul"), "key": name, "watch": "true"}
    if namespace:
        query["namespace"] = namespace
    return Target("url", "/v1/key?" + urllib.parse.urlencode({key: plain(value) for key, value in query.items()}))


def holder_target(path: str) -> Target:
    return Target("url", f"{lock_url(path)}?watch=true")


def _decode(payload: Mapping[str, Any] | None) -> str | None:
    if payload is None:
        return None
    text: str = payload.get("data") or ""
    if payload.get("encoding") == "base64":
        return base64.b64decode(text).decode(errors="surrogateescape")
    return text


class _ValueWatch(Watch):
    value: str | None = None

    def replace(self, znodes: list[Any]) -> None:
        self._update(next(iter(znodes), None))

    def apply(self, changes: list[Any]) -> None:
        self._update(None if changes[-1]["kind"] == "deleted" else changes[-1])

    def _update(self, payload: Mapping[str, Any] | None) -> None:
        with self.changed:
            self.value = _decode(payload)
            self.changed.notify_all()


class _Cursor:
    """The value that one loop has last seen."""

    def __init__(self, watch: _ValueWatch) -> None:
        self.value: str | None = None
        self._watch = watch
        self._is_new = True

    def advance(self) -> bool:
        has_moved = self._is_new or self.value != self._watch.value
        self.value = self._watch.value
        self._is_new = False
        return has_moved


class FollowedValue(Followed[_ValueWatch]):
    """A value that is kept up to date in the background, from its first use until it is closed or discarded.

    The value is `None` while the key or znode does not exist, or the lock is free. Iterating yields the current value
    and then each different one. A slow loop skips to the latest value.
    """

    def __init__(self, target: Target, settings: Settings, allows_stale: bool | None) -> None:
        super().__init__(_ValueWatch(target, settings, allows_stale))

    def get(self, timeout: float = FIRST_STATE_S) -> str | None:
        """Returns the latest value. Waits only for the first one, for at most `timeout` seconds."""
        self._watch.wait_for_state(timeout)
        return self._watch.value

    async def get_async(self, timeout: float = FIRST_STATE_S) -> str | None:
        """The asynchronous version of `get`."""
        await self._watch.wait_for_state_async(timeout)
        return self._watch.value

    def __iter__(self) -> Iterator[str | None]:
        cursor = _Cursor(self._watch)
        while self._watch.wait_until(cursor.advance):
            yield cursor.value

    async def __aiter__(self) -> AsyncIterator[str | None]:
        cursor = _Cursor(self._watch)
        while await self._watch.wait_until_async(cursor.advance):
            yield cursor.value
