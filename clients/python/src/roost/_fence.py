"""The operations on znodes that a lock's holder performs."""

from __future__ import annotations

import urllib.parse
from typing import Any

from ._attempt import Request
from ._errors import LockLost, RoostError, Unavailable
from ._io import Steps
from ._lease import Lease
from ._plain import plain
from ._tree import Tree
from ._write import Write


class FencedTree(Tree):
    """The tree for one acquisition of a lock. The cluster applies its writes only while `token` holds the lock."""

    def __init__(self, path: str, token: int, lease: Lease, timeout: float) -> None:
        super().__init__(lease.registry, timeout, [lease.ended])
        self.token = token
        self._path = path
        self._lease = lease

    def _send(self, request: Request, made_at: float) -> Steps[Any]:
        if request.write is not None:
            fence = urllib.parse.quote(f"{self.token}:{plain(self._path)}", safe="")
            url = f"{request.url}{'&' if '?' in request.url else '?'}fence={fence}"
            request = request._replace(url=url, is_fenced=True)

        try:
            return (yield from super()._send(request, made_at))
        except RoostError as error:
            is_interrupted = error.code == "cancelled" or isinstance(error, Unavailable)
            if error.code == "lock_lost":
                self._lease.lose()
            elif not (is_interrupted and self._lease.is_over()):
                raise
            raise self._loss(request.write) from error

    def _loss(self, write: Write | None) -> LockLost:
        message = f"the lock {self._path} was released or may be lost"
        if write is None:
            return LockLost(message)
        if not write.outcome_unknown:
            return LockLost(f"{message}: the write was not applied")

        error = LockLost(f"{message}: the write may have been applied, but only while the lock was held")
        error.outcome_unknown = True
        return error
