"""Converts arguments whose type is a subclass of `str` or `int`."""

from __future__ import annotations


def plain(value: object) -> object:
    """Returns the value of a member of an enumeration, which would be formatted as its name. Leaves other types alone."""
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int) and not isinstance(value, bool):
        return int.__int__(value)
    return value
