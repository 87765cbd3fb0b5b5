"""Parses server-sent events."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, NamedTuple


class Event(NamedTuple):
    name: str
    data: Any
    # The zxid up to which the stream is complete after this event, if it says so.
    position: int | None


class EventParser:
    """Takes a stream in pieces of any size, and looks at each byte only once."""

    def __init__(self) -> None:
        self._line: list[bytes] = []
        self._name = "message"
        self._position: int | None = None

    @property
    def is_within_line(self) -> bool:
        return bool(self._line)

    def feed(self, piece: bytes) -> Iterator[Event]:
        *ends, rest = piece.split(b"\n")
        for end in ends:
            field, _, value = b"".join([*self._line, end]).decode().rstrip("\r").partition(": ")
            self._line.clear()

            if field == "id":
                self._position = int(value)
            elif field == "event":
                self._name = value
            elif field == "data":
                yield Event(self._name, json.loads(value), self._position)
                self._name = "message"
                self._position = None

        if rest:
            self._line.append(rest)
