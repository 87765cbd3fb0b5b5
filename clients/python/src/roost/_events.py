"""Parses server-sent events."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

from ._io import now


class Event(NamedTuple):
    name: str
    data: Any
    # The zxid up to which the stream is complete after this event, if it says so.
    position: int | None


class EventParser:
    """Takes a stream in pieces of any size, and looks at each byte only once.

    An event ends with its blank line. Its ID follows its data if a proxy has changed the request's headers.
    """

    def __init__(self) -> None:
        self._line: list[bytes] = []
        self._name = "message"
        self._data: str | None = None
        self._position: int | None = None
        # The snapshots of several services form a group, of which only the last one has a position.
        self._is_within_group = False
        self._began_at = now()

    @property
    def is_within_line(self) -> bool:
        return bool(self._line)

    @property
    def unfinished_s(self) -> float:
        """For how long the unfinished event, or group of snapshots, has been arriving. It is 0 if there is none."""
        return now() - self._began_at if self._line or self._is_within_group else 0.0

    def feed(self, piece: bytes) -> Iterator[Event]:
        if not self._line and not self._is_within_group:
            self._began_at = now()

        *ends, rest = piece.split(b"\n")
        for end in ends:
            field, _, value = b"".join([*self._line, end]).decode().rstrip("\r").partition(": ")
            self._line.clear()

            if field == "id":
                self._position = int(value)
            elif field == "event":
                self._name = value
            elif field == "data":
                self._data = value
            elif not field and not value and self._data is not None:
                data, self._data = json.loads(self._data), None
                yield Event(self._name, data, self._position)
                self._is_within_group = self._name == "snapshot" and self._position is None
                if not self._is_within_group:
                    self._began_at = now()
                self._name = "message"
                self._position = None

        if rest:
            self._line.append(rest)
