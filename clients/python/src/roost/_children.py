"""Follows the children or the whole subtree of a znode, with their data."""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import AsyncIterator, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Literal

from ._feed import isolate
from ._settings import Settings
from ._target import Kind, Target, znode_target
from ._tree import Znode, parse_znode, quote_path
from ._watch import FIRST_STATE_S, Followed, Watch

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
    # In a subtree, children are deleted before their parents, and created after them.
    for name in sorted(before.keys() - kept, key=lambda name: (-name.count("/"), name)):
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
    def __init__(self, target: Target, settings: Settings, allows_stale: bool) -> None:
        super().__init__(target, settings, allows_stale)
        self.children: dict[str, Znode] = {}
        # How often the children have changed.
        self.revision = 0
        self._cursors: list[_Cursor] = []

    def _key(self, path: str) -> str:
        return path if self.target.kind == "subtree" else path.rpartition("/")[2]

    @contextlib.contextmanager
    def _update(self) -> Iterator[list[ChildChange]]:
        """Passes the changes that the block collects to the loops."""
        with self.changed:
            cursors = self._cursors.copy()
            for cursor in cursors:
                if cursor.skipped_from is None and len(cursor.pending) >= PENDING_CHANGES_MAX:
                    cursor.skipped_from = dict(self.children)

            changes: list[ChildChange] = []
            yield changes

            for cursor in cursors:
                if cursor.skipped_from is None:
                    cursor.pending.extend(changes)
            self.revision += bool(changes)
            self.changed.notify_all()

    def replace(self, znodes: list[Any]) -> None:
        children = {self._key(entry["path"]): parse_znode(entry) for entry in znodes}
        with self._update() as result:
            result.extend(_difference(self.children, children))
            self.children = children

    def apply(self, changes: list[Any]) -> None:
        with self._update() as result:
            for entry in changes:
                key = self._key(entry["path"])
                if entry["kind"] != "deleted":
                    znode = parse_znode(entry)
                    result.append(ChildChange("changed" if key in self.children else "created", znode))
                    self.children[key] = znode
                elif key in self.children:
                    result.append(ChildChange("deleted", self.children.pop(key)))

    @contextlib.contextmanager
    def cursor(self) -> Iterator[_Cursor]:
        cursor = _Cursor()
        with self.changed:
            cursor.pending.extend(_difference({}, self.children))
            self._cursors.append(cursor)
        try:
            isolate(self)
            yield cursor
        finally:
            self._cursors.remove(cursor)

    def can_advance(self, cursor: _Cursor) -> bool:
        """Returns whether a loop has a change. The caller must hold `changed`."""
        if not cursor.pending and cursor.skipped_from is not None:
            cursor.pending.extend(_difference(cursor.skipped_from, self.children))
            cursor.skipped_from = None
        return bool(cursor.pending)


class _StateCursor:
    """The children that one loop over whole states has last seen."""

    def __init__(self, watch: _ChildrenWatch) -> None:
        self.children: dict[str, Znode] = {}
        self._watch = watch
        self._revision = -1

    def advance(self) -> bool:
        if self._revision == self._watch.revision:
            return False
        self._revision = self._watch.revision
        self.children = dict(self._watch.children)
        return True


class FollowedChildren(Followed[_ChildrenWatch]):
    """The children of a znode, which are kept up to date in the background from their first use until `close`.

    Iterating yields each current child as `created`, and then each change once and in order. A znode that does not
    exist has no children.
    """

    _kind: Kind = "children_data"

    def __init__(self, path: str, settings: Settings | None = None, allows_stale: bool = False) -> None:
        quote_path(path)
        target = znode_target(self._kind, path)
        super().__init__(_ChildrenWatch(target, settings or Settings.from_environment(), allows_stale))

    def get(self, timeout: float = FIRST_STATE_S) -> dict[str, Znode]:
        """Returns the latest children by name. Waits only for the first state, for at most `timeout` seconds."""
        self._watch.wait_for_state(timeout)
        with self._watch.changed:
            return dict(self._watch.children)

    async def get_async(self, timeout: float = FIRST_STATE_S) -> dict[str, Znode]:
        """The asynchronous version of `get`."""
        await self._watch.wait_for_state_async(timeout)
        return self.get(0)

    def changes(self) -> Iterator[dict[str, Znode]]:
        """Yields the result of `get` now, and again whenever it has changed. A slow loop skips to the latest state."""
        cursor = _StateCursor(self._watch)
        while self._watch.wait_until(cursor.advance):
            yield cursor.children

    async def changes_async(self) -> AsyncIterator[dict[str, Znode]]:
        """The asynchronous version of `changes`."""
        cursor = _StateCursor(self._watch)
        while await self._watch.wait_until_async(cursor.advance):
            yield cursor.children

    def __iter__(self) -> Iterator[ChildChange]:
        watch = self._watch
        # A loop in a forked process must not start with the parent's state.
        if watch.awaits_refresh:
            watch.wait_for_state(FIRST_STATE_S)

        with watch.cursor() as cursor:
            while watch.wait_until(lambda: watch.can_advance(cursor)):
                yield cursor.pending.popleft()

    async def __aiter__(self) -> AsyncIterator[ChildChange]:
        watch = self._watch
        if watch.awaits_refresh:
            await watch.wait_for_state_async(FIRST_STATE_S)

        with watch.cursor() as cursor:
            while await watch.wait_until_async(lambda: watch.can_advance(cursor)):
                yield cursor.pending.popleft()


class FollowedTree(FollowedChildren):
    """Like `FollowedChildren`, for a znode and all its descendants. The keys of a state are their paths."""

    _kind: Kind = "subtree"
