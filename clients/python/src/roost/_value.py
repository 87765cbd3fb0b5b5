"""Follows a single value: that of a key, a znode, or the holder of a lock."""

from __future__ import annotations

import base64
import functools
import urllib.parse
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Any

from ._lock import lock_url
from ._settings import Settings
from ._watch import CONFIRMED, FIRST_STATE_S, Followed, Watch


def value_url(name: str, store: str | None, namespace: str | None) -> str:
    """Returns the URL that streams a key or, if `name` is a path and no store is given, a znode."""
    if store is None and namespace is None and name.startswith("/"):
        return "/v1/watch?" + urllib.parse.urlencode({"watch": f"data:{name}", **CONFIRMED})

    query = {"store": store or ("nacos" if namespace else "consul"), "key": name, "watch": "true", **CONFIRMED}
    if namespace:
        query["namespace"] = namespace
    return "/v1/key?" + urllib.parse.urlencode(query)


def holder_url(path: str) -> str:
    """Returns the URL that streams the holders of a lock."""
    return f"{lock_url(path)}?" + urllib.parse.urlencode({"watch": "true", **CONFIRMED})


def _decode(payload: Mapping[str, Any] | None) -> str | None:
    if payload is None:
        return None
    text: str = payload.get("data") or ""
    if payload.get("encoding") == "base64":
        return base64.b64decode(text).decode(errors="surrogateescape")
    return text


class _ValueWatch(Watch):
    value: str | None = None

    def _take(self, event: str, data: Any) -> None:
        if event == "message" and "holder" in data:
            self._update(data["holder"] and (data["holder"]["value"] or {}))
        elif event == "message":
            self._update(data["value"])
        elif event == "snapshot":
            self._update(next(iter(data["watches"][0]["znodes"]), None))
        elif event == "change":
            last = data["changes"][-1]
            self._update(None if last["kind"] == "deleted" else last)
        elif event == "stale":
            raise ConnectionError("the node has lost its quorum")

    def _update(self, payload: Mapping[str, Any] | None) -> None:
        with self.changed:
            self.value = _decode(payload)
            self._confirm()


class FollowedValue(Followed[_ValueWatch]):
    """A value that is kept up to date in the background, from its first use until it is closed or discarded.

    The value is `None` while the key or znode does not exist, or the lock is free. Iterating yields the current value
    and then each different one. A slow loop skips to the latest value.
    """

    def __init__(self, url: str, settings: Settings | None = None) -> None:
        super().__init__(_ValueWatch(url, settings))

    def get(self, timeout: float = FIRST_STATE_S) -> str | None:
        """Returns the latest value. Waits only for the first one, for at most `timeout` seconds."""
        self._watch.wait_for_state(timeout)
        return self._watch.value

    async def get_async(self, timeout: float = FIRST_STATE_S) -> str | None:
        """The asynchronous version of `get`."""
        await self._watch.wait_for_state_async(timeout)
        return self._watch.value

    def _can_advance(self, last: str | None) -> bool:
        return self._watch.value != last or self._watch.is_closed

    def __iter__(self) -> Iterator[str | None]:
        value = self.get()
        while not self._watch.is_closed:
            yield value
            with self._watch.changed:
                self._watch.changed.wait_for(functools.partial(self._can_advance, value))
                value = self._watch.value

    async def __aiter__(self) -> AsyncIterator[str | None]:
        last = await self.get_async()
        if not self._watch.is_closed:
            yield last

        while not self._watch.is_closed:
            if (value := self._watch.value) != last:
                last = value
                yield value
            await self._watch.changed.wait_for_async(functools.partial(self._can_advance, last))
