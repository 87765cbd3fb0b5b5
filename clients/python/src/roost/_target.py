"""What can be followed, and which of those things can share a stream."""

from __future__ import annotations

import urllib.parse
from collections.abc import Collection, Iterator
from typing import Literal, NamedTuple

# The longest URL of a shared stream. nginx accepts 8 KiB, including any prefix.
URL_BYTES_MAX = 7800

Kind = Literal["data", "children_data", "subtree", "url"]


class Target(NamedTuple):
    """A kind of watch and a znode's path, or else the URL that streams the states of a key or a lock."""

    kind: Kind
    path: str


def znode_target(kind: Kind, path: str) -> Target:
    # A path that cannot be encoded must fail here, rather than on a stream that others share.
    path.encode()
    # Changes name a znode without a trailing slash.
    return Target(kind, path.removesuffix("/") or "/")


def stream_url(targets: Collection[Target]) -> str:
    first = next(iter(targets))
    if first.kind == "url":
        return first.path
    return "/v1/watch?" + "&".join(f"watch={kind}:{urllib.parse.quote(path)}" for kind, path in targets)


def url_bytes(targets: Collection[Target]) -> int:
    """Returns how much the targets add to the length of a URL."""
    return len(stream_url(targets).partition("?")[2]) + 1


def _listing(path: str) -> Iterator[Target]:
    """Yields the targets that include `path` as a descendant."""
    if path != "/":
        yield Target("children_data", path.rpartition("/")[0] or "/")
    while path != "/":
        path = path.rpartition("/")[0] or "/"
        yield Target("subtree", path)


def affected_by(path: str) -> list[Target]:
    """Returns the targets that include the znode at `path`."""
    return [Target("data", path), Target("subtree", path), *_listing(path)]


def _overlaps(targets: Collection[Target], others: Collection[Target]) -> bool:
    roots = (target.path for target in targets if target.kind != "children_data")
    return any(listing in others for root in roots for listing in _listing(root))


def can_share(present: Collection[Target], size: int, added: Collection[Target]) -> bool:
    """Returns whether a stream can take further targets. `size` is the `url_bytes` of the present ones."""
    new = {target for target in added if target not in present}
    if not new:
        return True
    if "url" in (next(iter(present)).kind, next(iter(new)).kind) or size + url_bytes(new) > URL_BYTES_MAX:
        return False

    # A stream that lists a drained instance reports it as deleted, even though its znode still exists.
    return not _overlaps(new, present) and not _overlaps(present, new)
