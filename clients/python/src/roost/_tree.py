"""Reads and writes znodes."""

from __future__ import annotations

import asyncio
import base64
import math
import threading
import urllib.parse
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, TypedDict, TypeVar

from ._calls import IDLE_CONNECTIONS_MAX, Caller, now
from ._cancellation import Cancellation
from ._errors import RoostError
from ._stream import in_thread
from ._write import Write

# How many calls of one event loop are in progress at a time. Further ones wait, because each needs a connection.
ASYNC_CALLS_MAX = IDLE_CONNECTIONS_MAX
# The default timeout of an operation, in seconds.
TIMEOUT_S = 15

T = TypeVar("T")


@dataclass(frozen=True)
class Znode:
    """A znode at one moment. `stat` has its metadata, with the field names of the HTTP API."""

    path: str
    data: bytes
    version: int
    stat: Mapping[str, Any] = field(repr=False, hash=False)

    @property
    def name(self) -> str:
        """The last segment of the path."""
        return self.path.rpartition("/")[2]

    @property
    def text(self) -> str:
        """The data as UTF-8, with replacement characters for invalid bytes."""
        return self.data.decode(errors="replace")


class Op(TypedDict, total=False):
    """One operation of a multi. It needs `op` and `path`."""

    op: Literal["create", "set", "delete", "check"]
    path: str
    data: str | bytes
    version: int | None
    ephemeral: bool
    sequential: bool


@dataclass(frozen=True)
class OpResult:
    """The znode of an operation, and its new version if it was created or set."""

    path: str
    version: int | None


def parse_znode(entry: Mapping[str, Any]) -> Znode:
    text = entry.get("data") or ""
    data = base64.b64decode(text) if entry.get("encoding") == "base64" else text.encode()
    return Znode(entry["path"], data, entry["stat"]["version"], entry["stat"])


def quote_path(path: str) -> str:
    """Returns `path` as part of a URL."""
    # A proxy would resolve `.`, `..` and `//`, and so name another znode.
    if not path.startswith("/") or "//" in path or {".", ".."} & set(path.split("/")):
        raise ValueError(f"{path!r} is not a path such as /config/color")
    return urllib.parse.quote(path)


def _to_bytes(data: str | bytes) -> bytes:
    if not isinstance(data, (str, bytes, bytearray)):
        raise TypeError(f"the data of a znode must be text or bytes, not {type(data).__name__}")
    return data.encode() if isinstance(data, str) else bytes(data)


class Tree:
    """The operations on znodes. Reads are linearizable, and a write is applied once however often it is retried."""

    def __init__(self, caller: Caller, timeout: float, cancellations: Sequence[Cancellation] = ()) -> None:
        self._caller = caller
        self._timeout = timeout
        self._cancellations = cancellations
        self._responded_at = -math.inf
        # A thread with an event loop keeps the semaphore for its calls here. A thread that runs one of those calls
        # keeps when it was made, and what cancels it.
        self._local = threading.local()

    def _send(self, method: str, url: str, body: object, headers: Mapping[str, str], write: Write | None = None) -> Any:
        # The wait for a turn counts towards the timeout, but only since the cluster last responded. That wait needs no
        # timer, because the calls ahead of this one have earlier deadlines.
        since = max(getattr(self._local, "made_at", now()), self._responded_at)
        cancellations = getattr(self._local, "cancellations", self._cancellations)

        try:
            reply = self._caller.call(
                method, url, body, headers, timeout=self._timeout, since=since, write=write, cancellations=cancellations
            )
        except RoostError as error:
            if error.status:
                self._note_response(since)
            raise
        self._note_response(since)
        return reply.body

    def _note_response(self, since: float) -> None:
        # A response that has waited for a paused process must not revive the calls that expired meanwhile.
        if (responded_at := now()) < since + self._timeout:
            self._responded_at = responded_at

    def _write(self, method: str, url: str, body: object, version: int | None = None) -> Any:
        headers = {} if version is None else {"If-Match": str(version)}
        return self._send(method, url, body, headers, Write())

    def _mode(self, ephemeral: bool) -> str:
        if ephemeral:
            raise ValueError("an ephemeral znode needs a session: create it through `client.session()`")
        return "persistent"

    def create(
        self,
        path: str,
        data: str | bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        parents: bool = False,
    ) -> str:
        """Creates a znode, and returns its path with any sequence number. Raises `NodeExists` or `NoNode`."""
        query = f"mode={self._mode(ephemeral)}&sequential={bool(sequential)}&parents={bool(parents)}".lower()
        return str(self._write("POST", f"/v1/znodes{quote_path(path)}?{query}", _to_bytes(data))["path"])

    def get(self, path: str) -> Znode:
        """Reads a znode. Raises `NoNode`."""
        return parse_znode(self._send("GET", f"/v1/znodes{quote_path(path)}", None, {}))

    def set(self, path: str, data: str | bytes, *, version: int | None = None) -> int:
        """Replaces a znode's data, and returns its new version. Raises `NoNode` or `BadVersion`."""
        return int(self._write("PUT", f"/v1/znodes{quote_path(path)}", _to_bytes(data), version)["stat"]["version"])

    def delete(self, path: str, *, version: int | None = None) -> None:
        """Deletes a znode. Raises `NoNode`, `BadVersion` or `NotEmpty`."""
        self._write("DELETE", f"/v1/znodes{quote_path(path)}", None, version)

    def children(self, path: str) -> list[str]:
        """Returns the sorted names of a znode's children. Raises `NoNode`."""
        names: list[str] = []
        query = ""
        while True:
            page = self._send("GET", f"/v1/children{quote_path(path)}{query}", None, {})
            names.extend(child["name"] for child in page["children"])
            if not page.get("next"):
                return names
            query = "?" + urllib.parse.urlencode({"after": page["next"]})

    def multi(self, ops: Iterable[Op]) -> list[OpResult]:
        """Applies all operations or none. An error's `multi_index` says which one has failed."""
        encoded = [self._encode(op) for op in ops]
        results = self._write("POST", "/v1/multi", {"ops": encoded})["results"]
        return [
            OpResult(result.get("path") or op["path"], (result.get("stat") or {}).get("version"))
            for op, result in zip(encoded, results)
        ]

    def _encode(self, op: Op) -> dict[str, Any]:
        encoded: dict[str, Any] = dict(op)
        if encoded.pop("ephemeral", False):
            encoded["mode"] = self._mode(ephemeral=True)
        if op.get("op") in ("create", "set"):
            encoded["data"] = base64.b64encode(_to_bytes(op.get("data", b""))).decode()
            encoded["encoding"] = "base64"
        return encoded

    async def _run_async(self, call: Callable[[], T]) -> T:
        loop = asyncio.get_running_loop()
        if getattr(self._local, "loop", None) is not loop:
            self._local.loop = loop
            self._local.turns = asyncio.Semaphore(ASYNC_CALLS_MAX)

        made_at = now()
        result: asyncio.Future[T] = loop.create_future()
        cancellation = Cancellation(result.cancelled)

        def run() -> T:
            self._local.made_at = made_at
            self._local.cancellations = [*self._cancellations, cancellation]
            return call()

        async with self._local.turns:
            try:
                return await in_thread(run, future=result)
            except asyncio.CancelledError:
                cancellation.notify()
                raise

    async def create_async(
        self,
        path: str,
        data: str | bytes = b"",
        *,
        ephemeral: bool = False,
        sequential: bool = False,
        parents: bool = False,
    ) -> str:
        """The asynchronous version of `create`."""
        return await self._run_async(
            lambda: self.create(path, data, ephemeral=ephemeral, sequential=sequential, parents=parents)
        )

    async def get_async(self, path: str) -> Znode:
        """The asynchronous version of `get`."""
        return await self._run_async(lambda: self.get(path))

    async def set_async(self, path: str, data: str | bytes, *, version: int | None = None) -> int:
        """The asynchronous version of `set`."""
        return await self._run_async(lambda: self.set(path, data, version=version))

    async def delete_async(self, path: str, *, version: int | None = None) -> None:
        """The asynchronous version of `delete`."""
        await self._run_async(lambda: self.delete(path, version=version))

    async def children_async(self, path: str) -> list[str]:
        """The asynchronous version of `children`."""
        return await self._run_async(lambda: self.children(path))

    async def multi_async(self, ops: Iterable[Op]) -> list[OpResult]:
        """The asynchronous version of `multi`."""
        return await self._run_async(lambda: self.multi(ops))
