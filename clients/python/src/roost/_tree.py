"""Reads and writes znodes."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import math
import threading
import urllib.parse
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, TypedDict, TypeVar

from ._attempt import Request
from ._calls import Call
from ._cancellation import Cancellation
from ._errors import NoNode, NotEmpty, RoostError
from ._io import Steps, now, run, run_async
from ._plain import plain
from ._registry import IDLE_CONNECTIONS_MAX, Registry
from ._write import Write

# How many calls of one event loop are in progress at a time. Further ones wait, because each needs a connection.
ASYNC_CALLS_MAX = IDLE_CONNECTIONS_MAX
# The default timeout of an operation, in seconds.
TIMEOUT_S = 15
# How often a recursive delete empties one znode in which others keep creating children.
DELETE_ROUNDS_MAX = 10
# As in ZooKeeper, this matches every version.
ANY_VERSION = -1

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


def _write(method: str, url: str, body: object, version: int | None = None) -> Request:
    if version is None or version == ANY_VERSION:
        return Request(method, url, body, {}, Write())
    text = str(plain(version))
    if not text.isprintable():
        raise ValueError(f"{version!r} is not a version")
    return Request(method, url, body, {"If-Match": text}, Write())


class Tree:
    """The operations on znodes. Reads are linearizable, and a write is applied once however often it is retried."""

    def __init__(self, registry: Registry, timeout: float, cancellations: Sequence[Cancellation] = ()) -> None:
        self._registry = registry
        self._timeout = timeout
        self._cancellations = cancellations
        self._responded_at = -math.inf
        # A thread with an event loop keeps the semaphore for its calls here.
        self._local = threading.local()

    def _send(self, request: Request, made_at: float) -> Steps[Any]:
        # The wait for a turn counts towards the timeout, but only since the cluster last responded. That wait needs no
        # timer, because the calls ahead of this one have earlier deadlines.
        since = max(made_at, self._responded_at)
        call = Call(self._registry, request, self._timeout, since=since, cancellations=self._cancellations)

        try:
            reply = yield from call.steps()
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
        return run(self._create(now(), path, data, ephemeral, sequential, parents))

    def get(self, path: str) -> Znode:
        """Reads a znode. Raises `NoNode`."""
        return run(self._get(now(), path))

    def exists(self, path: str) -> Znode | None:
        """Reads a znode, or returns `None` if there is none."""
        return run(self._exists(now(), path))

    def set(self, path: str, data: str | bytes, *, version: int | None = None) -> int:
        """Replaces a znode's data, and returns its new version. Raises `NoNode` or `BadVersion`."""
        return run(self._set(now(), path, data, version))

    def delete(self, path: str, *, version: int | None = None, recursive: bool = False) -> None:
        """Deletes a znode. Raises `NoNode`, `BadVersion` or `NotEmpty`.

        With `recursive`, its descendants are deleted first, one at a time.
        """
        run(self._delete(now(), path, version, recursive))

    def children(self, path: str) -> list[str]:
        """Returns the sorted names of a znode's children. Raises `NoNode`."""
        return run(self._children(now(), path))

    def multi(self, ops: Iterable[Op]) -> list[OpResult]:
        """Applies all operations or none. An error's `multi_index` says which one has failed."""
        encoded = [self._encode(op) for op in ops]
        return run(self._multi(now(), encoded))

    def _create(
        self, made_at: float, path: str, data: str | bytes, ephemeral: bool, sequential: bool, parents: bool
    ) -> Steps[str]:
        query = f"mode={self._mode(ephemeral)}&sequential={bool(sequential)}&parents={bool(parents)}".lower()
        request = _write("POST", f"/v1/znodes{quote_path(path)}?{query}", _to_bytes(data))
        return str((yield from self._send(request, made_at))["path"])

    def _get(self, made_at: float, path: str) -> Steps[Znode]:
        return parse_znode((yield from self._send(Request("GET", f"/v1/znodes{quote_path(path)}"), made_at)))

    def _exists(self, made_at: float, path: str) -> Steps[Znode | None]:
        try:
            return (yield from self._get(made_at, path))
        except NoNode:
            return None

    def _set(self, made_at: float, path: str, data: str | bytes, version: int | None) -> Steps[int]:
        request = _write("PUT", f"/v1/znodes{quote_path(path)}", _to_bytes(data), version)
        return int((yield from self._send(request, made_at))["stat"]["version"])

    def _delete(self, made_at: float, root: str, version: int | None, recursive: bool) -> Steps[None]:
        if recursive and root == "/":
            raise ValueError("the root cannot be deleted")

        # The znodes that remain, and how often each has been emptied. The first request checks the root's version.
        pending = [(root, 0)]
        while pending:
            path, rounds = pending.pop()
            request = _write("DELETE", f"/v1/znodes{quote_path(path)}", None, version if path == root else None)
            try:
                yield from self._send(request, made_at)
            except NoNode:
                if path == root and not rounds:
                    raise
            except NotEmpty:
                if not recursive or rounds == DELETE_ROUNDS_MAX:
                    raise
                pending.append((path, rounds + 1))
                with contextlib.suppress(NoNode):
                    names = yield from self._children(made_at, path)
                    pending.extend((f"{path.rstrip('/')}/{name}", 0) for name in names)

    def _children(self, made_at: float, path: str) -> Steps[list[str]]:
        names: list[str] = []
        query = ""
        while True:
            page = yield from self._send(Request("GET", f"/v1/children{quote_path(path)}{query}"), made_at)
            names.extend(child["name"] for child in page["children"])
            if not page.get("next"):
                return names
            query = "?" + urllib.parse.urlencode({"after": page["next"]})

    def _multi(self, made_at: float, ops: list[dict[str, Any]]) -> Steps[list[OpResult]]:
        response = yield from self._send(_write("POST", "/v1/multi", {"ops": ops}), made_at)
        return [
            OpResult(result.get("path") or op["path"], (result.get("stat") or {}).get("version"))
            for op, result in zip(ops, response["results"])
        ]

    def _encode(self, op: Op) -> dict[str, Any]:
        encoded: dict[str, Any] = dict(op)
        if op.get("version") == ANY_VERSION:
            del encoded["version"]
        if encoded.pop("ephemeral", False):
            encoded["mode"] = self._mode(ephemeral=True)
        if op.get("op") in ("create", "set"):
            encoded["data"] = base64.b64encode(_to_bytes(op.get("data", b""))).decode()
            encoded["encoding"] = "base64"
        return encoded

    async def _run_async(self, steps: Steps[T]) -> T:
        loop = asyncio.get_running_loop()
        if getattr(self._local, "loop", None) is not loop:
            self._local.loop = loop
            self._local.turns = asyncio.Semaphore(ASYNC_CALLS_MAX)

        async with self._local.turns:
            return await run_async(steps)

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
        return await self._run_async(self._create(now(), path, data, ephemeral, sequential, parents))

    async def get_async(self, path: str) -> Znode:
        """The asynchronous version of `get`."""
        return await self._run_async(self._get(now(), path))

    async def exists_async(self, path: str) -> Znode | None:
        """The asynchronous version of `exists`."""
        return await self._run_async(self._exists(now(), path))

    async def set_async(self, path: str, data: str | bytes, *, version: int | None = None) -> int:
        """The asynchronous version of `set`."""
        return await self._run_async(self._set(now(), path, data, version))

    async def delete_async(self, path: str, *, version: int | None = None, recursive: bool = False) -> None:
        """The asynchronous version of `delete`."""
        await self._run_async(self._delete(now(), path, version, recursive))

    async def children_async(self, path: str) -> list[str]:
        """The asynchronous version of `children`."""
        return await self._run_async(self._children(now(), path))

    async def multi_async(self, ops: Iterable[Op]) -> list[OpResult]:
        """The asynchronous version of `multi`."""
        encoded = [self._encode(op) for op in ops]
        return await self._run_async(self._multi(now(), encoded))
