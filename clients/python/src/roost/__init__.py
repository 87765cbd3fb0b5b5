"""Client of the roost service registry.

with roost.register("web", port=9001):
    serve()

response = roost.service("web").request(lambda web: requests.get(f"http://{web}/", timeout=3))
"""

from __future__ import annotations

import functools
from typing import Callable, Mapping, Optional, Union

from ._children import ChildChange, FollowedChildren, FollowedTree
from ._client import Client
from ._errors import BadVersion, LockLost, NodeExists, NoNode, NotEmpty, RoostError, SessionExpired, Unavailable
from ._lock import Lock
from ._registration import Registration
from ._rules import Provider
from ._service import NoProvider, Service
from ._session import Session
from ._tree import Op, OpResult, Znode
from ._value import FollowedValue

__all__ = ["NoProvider", "Provider", "Registration", "RoostError", "Service", "register", "service"]
__all__ += ["FollowedValue", "Lock", "LockLost", "follow", "follow_holder", "lock"]
__all__ += ["ChildChange", "Client", "FollowedChildren", "Op", "OpResult", "Session", "Znode", "follow_children"]
__all__ += ["FollowedTree", "follow_tree"]
__all__ += ["BadVersion", "NoNode", "NodeExists", "NotEmpty", "SessionExpired", "Unavailable"]


def register(
    name: str,
    *,
    port: int,
    host: Optional[str] = None,
    id: Optional[str] = None,
    weight: Optional[int] = None,
    status: Optional[str] = None,
    metadata: Optional[Mapping[str, str]] = None,
    group: Optional[str] = None,
    namespace: Optional[str] = None,
    ttl: float = 15,
) -> Registration:
    """Describes a provider. `with` registers it, as do `async with` and `start()`. After `ttl` seconds without a sign of life
    the provider is removed."""
    return Client().register(
        name,
        port=port,
        host=host,
        id=id,
        weight=weight,
        status=status,
        metadata=metadata,
        group=group,
        namespace=namespace,
        ttl=ttl,
    )


def lock(
    path: str,
    *,
    value: Union[str, bytes] = "",
    ttl: float = 15,
    timeout: Optional[float] = None,
    on_lost: Optional[Callable[[], object]] = None,
) -> Lock:
    """Describes the lock at `path`. `with` acquires it, as do `async with` and `acquire()`.

    Observers see `value` while the lock is held. The lock outlasts a holder that has crashed by `ttl` seconds. The wait ends
    after `timeout` seconds, or at once if that is 0. If the lock may be lost, `on_lost` is called on another thread. An
    `async def` runs in the event loop that acquired the lock.
    """
    return Lock(path, value, ttl, timeout, on_lost)


def follow(name: str, *, store: Optional[str] = None, namespace: Optional[str] = None, allow_stale: bool = False) -> FollowedValue:
    """Follows a key in the store `consul` (the default), `etcd` or `nacos`. Without a store, a path names a znode.

    If no node has a quorum, `allow_stale=True` starts from the newest value that a node has, instead of waiting."""
    return Client().follow(name, store=store, namespace=namespace, allow_stale=allow_stale)


def follow_holder(path: str) -> FollowedValue:
    """Follows the value of whoever holds the lock at `path`, such as the address of an elected leader."""
    return Client().follow_holder(path)


def follow_children(path: str, *, allow_stale: bool = False) -> FollowedChildren:
    """Follows the children of the znode at `path`, with their data. `allow_stale` works as for `follow`."""
    return Client().follow_children(path, allow_stale=allow_stale)


def follow_tree(path: str, *, allow_stale: bool = False) -> FollowedTree:
    """Follows the znode at `path` and all its descendants, with their data. `allow_stale` works as for `follow`."""
    return Client().follow_tree(path, allow_stale=allow_stale)


@functools.lru_cache(maxsize=None)
def service(name: str, namespace: Optional[str] = None, group: Optional[str] = None, *, allow_stale: bool = True) -> Service:
    """Returns a service, which is followed in the background from its first use. With a group, only its providers count.

    If no node has a quorum, the first list is the newest one that a node has. `allow_stale=False` waits for a quorum instead."""
    return Service(name, namespace, group, allow_stale)
