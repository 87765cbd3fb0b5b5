"""The operations on znodes that a lock's holder performs."""

from __future__ import annotations

import urllib.parse
from collections.abc import Mapping
from typing import Any

from ._errors import LockLost, RoostError, Unavailable
from ._lease import Lease
from ._tree import Tree
from ._write import Write


class FencedTree(Tree):
    """The tree for one acquisition of a lock. The cluster applies its writes only while `token` holds the lock."""

    def __init__(self, path: str, token: int, lease: Lease, timeout: float) -> None:
        super().__init__(lease.caller, timeout, [lease.ended])
        self.token = token
        self._path = path
        self._lease = lease

    def _send(self, method: str, url: str, body: object, headers: Mapping[str, str], write: Write | None = None) -> Any:
        if write is not None:
            fence = urllib.parse.quote(f"{self.token}:{self._path}", safe="")
            url += f"{'&' if '?' in url else '?'}fence={fence}"

        try:
            return super()._send(method, url, body, headers, write)
        except RoostError as error:
            is_interrupted = error.code == "cancelled" or isinstance(error, Unavailable)
            if error.code == "lock_lost":
                self._lease.lose()
            elif not (is_interrupted and self._lease.is_over()):
                raise
            raise self._loss(write) from error

    def _loss(self, write: Write | None) -> LockLost:
        message = f"the lock {self._path} was released or may be lost"
        if write is None:
            return LockLost(message)
        if not write.outcome_unknown:
            return LockLost(f"{message}: the write was not applied")

        error = LockLost(f"{message}: the write may have been applied, but only while the lock was held")
        error.outcome_unknown = True
        return error
