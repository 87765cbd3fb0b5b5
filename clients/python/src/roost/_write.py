"""Keeps the copies of a write from being applied twice.

The cluster recognizes a copy by its idempotency key, but only stores a limited number of results. Each copy therefore
states a zxid up to which the write had not been applied. A cluster that has evicted newer results rejects the copy.
"""

from __future__ import annotations

import secrets

from ._errors import KeyForgotten, RoostError

# The errors that prove that one copy had no effect, without saying anything about the others.
NOT_APPLIED = ("busy", "no_leader", "key_forgotten", "lock_lost")


class Write:
    """The key of one write, and what is known about its copies."""

    def __init__(self) -> None:
        self._key = secrets.token_hex(16)
        self._sent_after: int | None = None
        # When each copy that may have been applied was sent.
        self._in_doubt: list[float] = []

    @property
    def outcome_unknown(self) -> bool:
        return bool(self._in_doubt)

    def headers(self, seen_zxid: int) -> dict[str, str]:
        """Returns the headers of the next copy. Only a zxid that was seen before the first copy counts."""
        if self._sent_after is None:
            self._sent_after = seen_zxid
        return {"Idempotency-Key": self._key, "Roost-Sent-After": str(self._sent_after)}

    def note_sent(self, sent_at: float) -> None:
        self._in_doubt.append(sent_at)

    def note_error(self, sent_at: float, error: Exception | None) -> None:
        if isinstance(error, RoostError) and error.code in NOT_APPLIED:
            self._in_doubt.remove(sent_at)

    def advance(self, error: KeyForgotten, now: float) -> bool:
        """Moves on to the error's zxid, if the write cannot have been applied before it. Returns whether it did."""
        if any(now - sent_at >= error.remembered_ms / 1000 for sent_at in self._in_doubt):
            return False
        self._sent_after = error.zxid
        return True
