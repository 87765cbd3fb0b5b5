"""Follows a single value: that of a key, a znode, or the holder of a lock."""

from __future__ import annotations

import base64
import http.client
import threading
import urllib.parse
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Any

from ._errors import RoostError
from ._lock import lock_url
from ._service import KEEP_ALIVE_MS, KEEP_ALIVE_TIMEOUT_S
from ._stream import Stream, in_thread, log

# How long a node that has not agreed to send keep-alives may be silent, in seconds.
SILENCE_S = 25.0
# How long the client waits for the first value by default, in seconds.
FIRST_VALUE_S = 10.0

# A node without a quorum would start from a value that may be older than the last one.
CONFIRMED = {"consistency": "linearizable"}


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


class FollowedValue(Stream):
    """A value that is kept up to date in the background, from its first use until `close`.

    The value is `None` while the key or znode does not exist, or the lock is free. Iterating yields the current value
    and then each different one. A slow loop skips to the latest value.
    """

    def __init__(self, url: str) -> None:
        self._value: str | None = None
        self._has_value = False
        super().__init__("GET", url, SILENCE_S)
        self._headers["Roost-Keep-Alive-Ms"] = str(KEEP_ALIVE_MS)

    def _begin(self) -> None:
        super()._begin()
        self._changed = threading.Condition()
        self._refusal: RoostError | None = None
        self._is_current = False

    @property
    def stale(self) -> bool:
        """Whether no node currently confirms the value. The last one stays available meanwhile."""
        return not self._is_current

    def _fields(self) -> None:
        return None

    def _on_response(self, response: http.client.HTTPResponse) -> float:
        return KEEP_ALIVE_TIMEOUT_S if "Roost-Keep-Alive-Ms" in response.headers else SILENCE_S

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
        with self._changed:
            self._value = _decode(payload)
            self._has_value = self._is_current = True
            self._refusal = None
            self._changed.notify_all()

    def _lost(self) -> None:
        self._is_current = False

    def _refused(self, error: RoostError) -> None:
        # The client keeps trying, because a permission may be granted again.
        if self._has_value and self._refusal is None:
            log.error("cannot follow %s any more, and keeps its last value: %s", self._path, error)
        with self._changed:
            self._refusal = error
            self._changed.notify_all()

    def get(self, timeout: float = FIRST_VALUE_S) -> str | None:
        """Returns the latest value. Waits only for the first one, for at most `timeout` seconds."""
        if not self._closed.is_set():
            self._start_thread()

        with self._changed:
            self._changed.wait_for(lambda: self._has_value or self._refusal or self._closed.is_set(), timeout)
            if not self._has_value:
                raise self._refusal or TimeoutError(self._no_answer())
            return self._value

    async def get_async(self, timeout: float = FIRST_VALUE_S) -> str | None:
        """The asynchronous version of `get`."""
        return await in_thread(self.get, timeout)

    def _wait_for_other(self, last: str | None) -> str | None:
        with self._changed:
            self._changed.wait_for(lambda: self._value != last or self._closed.is_set())
            return self._value

    def __iter__(self) -> Iterator[str | None]:
        value = self.get()
        while not self._closed.is_set():
            yield value
            value = self._wait_for_other(value)

    async def __aiter__(self) -> AsyncIterator[str | None]:
        value = await self.get_async()
        while not self._closed.is_set():
            yield value
            value = await in_thread(self._wait_for_other, value)

    def close(self) -> None:
        """Stops following the value, and ends all loops over it."""
        self._stop(0)
        self._is_current = False
        with self._changed:
            self._changed.notify_all()

    def __enter__(self) -> FollowedValue:  # noqa: PYI034 (Python 3.9 has no Self)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
