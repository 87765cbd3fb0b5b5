"""Follows the children of a znode, with their data."""

from __future__ import annotations

import contextlib
import http.client
import urllib.parse
from collections import deque
from collections.abc import AsyncIterator, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Literal

from ._settings import Settings
from ._tree import Znode, parse_znode, quote_path
from ._watch import CONFIRMED, FIRST_STATE_S, Followed, Watch

# How many changes can wait for a slow loop. Beyond that, it gets the difference to the current children instead.
PENDING_CHANGES_MAX = 10_000


@dataclass(frozen=True)
class ChildChange:
    """A change of one child. After a deletion, `znode` is the child's last state."""

    kind: Literal["created", "changed", "deleted"]
    znode: Znode
    # Whether the change is the difference between two states, so that steps in between may be missing.
    from_snapshot: bool = False


def _difference(before: Mapping[str, Znode], after: Mapping[str, Znode]) -> Iterator[ChildChange]:
    kept = {name for name, old in before.items() if name in after and after[name].stat["czxid"] == old.stat["czxid"]}
    for name in sorted(before.keys() - kept):
        yield ChildChange("deleted", before[name], from_snapshot=True)

    for name, new in sorted(after.items()):
        if name not in kept:
            yield ChildChange("created", new, from_snapshot=True)
        elif new.version != before[name].version or new.data != before[name].data:
            yield ChildChange("changed", new, from_snapshot=True)


class _Cursor:
    """The position of one loop."""

    def __init__(self) -> None:
        self.pending: deque[ChildChange] = deque()
        # The children after all pending changes, if later changes have been skipped.
        self.skipped_from: dict[str, Znode] | None = None


class _ChildrenWatch(Watch):
    def __init__(self, path: str, settings: Settings | None) -> None:
        self.children: dict[str, Znode] = {}
        self._parent = path
        self._cursors: list[_Cursor] = []
        query = urllib.parse.urlencode({"watch": f"children_data:{path}", **CONFIRMED})
        super().__init__(f"/v1/watch?{query}", settings)

    def _on_response(self, response: http.client.HTTPResponse) -> float:
        # A zxid means nothing in another cluster.
        cluster = response.headers.get("Roost-Cluster")
        if cluster is not None and cluster != self._headers.get("Roost-Cluster"):
            self._headers["Roost-Cluster"] = cluster
            self._forget_position()
        return super()._on_response(response)

    def _reached(self, position: int) -> None:
        self._headers["Last-Event-ID"] = str(position)
        self._confirm()

    def _forget_position(self) -> None:
        self._headers.pop("Last-Event-ID", None)

    def _take(self, event: str, data: Any) -> None:
        if event == "stale":
            raise ConnectionError("the node has lost its quorum")
        if event not in ("snapshot", "change"):
            return

        with self.changed:
            cursors = self._cursors.copy()
            for cursor in cursors:
                if cursor.skipped_from is None and len(cursor.pending) >= PENDING_CHANGES_MAX:
                    cursor.skipped_from = dict(self.children)

            changes = self._replace(data) if event == "snapshot" else self._apply(data)
            for cursor in cursors:
                if cursor.skipped_from is None:
                    cursor.pending.extend(changes)

    def _replace(self, snapshot: Any) -> list[ChildChange]:
        znodes = [parse_znode(entry) for entry in snapshot["watches"][0]["znodes"]]
        before = self.children
        self.children = {znode.name: znode for znode in znodes}
        return list(_difference(before, self.children))

    def _apply(self, transaction: Any) -> list[ChildChange]:
        changes = []
        for entry in transaction["changes"]:
            # The stream also reports the creation and the deletion of the parent.
            if entry["path"] == self._parent:
                continue

            name = entry["path"].rpartition("/")[2]
            if entry["kind"] != "deleted":
                znode = parse_znode(entry)
                changes.append(ChildChange("changed" if name in self.children else "created", znode))
                self.children[name] = znode
            elif name in self.children:
                changes.append(ChildChange("deleted", self.children.pop(name)))
        return changes

    @contextlib.contextmanager
    def cursor(self) -> Iterator[_Cursor]:
        cursor = _Cursor()
        with self.changed:
            cursor.pending.extend(_difference({}, self.children))
            self._cursors.append(cursor)
        try:
            yield cursor
        finally:
            self._cursors.remove(cursor)

    def can_advance(self, cursor: _Cursor) -> bool:
        """Returns whether a loop has a change or has to end. The caller must hold `changed`."""
        if not cursor.pending and cursor.skipped_from is not None:
            cursor.pending.extend(_difference(cursor.skipped_from, self.children))
            cursor.skipped_from = None
        return bool(cursor.pending) or self.is_closed


class FollowedChildren(Followed[_ChildrenWatch]):
    """The children of a znode, which are kept up to date in the background from their first use until `close`.

    Iterating yields each current child as `created`, and then each change once and in order. A znode that does not
    exist has no children.
    """

    def __init__(self, path: str, settings: Settings | None = None) -> None:
        quote_path(path)
        super().__init__(_ChildrenWatch(path, settings))

    def get(self, timeout: float = FIRST_STATE_S) -> dict[str, Znode]:
        """Returns the latest children by name. Waits only for the first state, for at most `timeout` seconds."""
        self._watch.wait_for_state(timeout)
        with self._watch.changed:
            return dict(self._watch.children)

    async def get_async(self, timeout: float = FIRST_STATE_S) -> dict[str, Znode]:
        """The asynchronous version of `get`."""
        await self._watch.wait_for_state_async(timeout)
        return self.get()

    def __iter__(self) -> Iterator[ChildChange]:
        watch = self._watch
        with watch.cursor() as cursor:
            watch.wait_for_state(FIRST_STATE_S)
            while True:
                with watch.changed:
                    watch.changed.wait_for(lambda: watch.can_advance(cursor))
                if watch.is_closed:
                    return
                yield cursor.pending.popleft()

    async def __aiter__(self) -> AsyncIterator[ChildChange]:
        watch = self._watch
        with watch.cursor() as cursor:
            await watch.wait_for_state_async(FIRST_STATE_S)
            while True:
                await watch.changed.wait_for_async(lambda: watch.can_advance(cursor))
                if watch.is_closed:
                    return
                yield cursor.pending.popleft()
