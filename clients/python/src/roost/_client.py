"""The entry point to one cluster."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Iterable, Mapping

from ._calls import Caller
from ._children import FollowedChildren
from ._errors import RoostError
from ._lock import Lock
from ._registration import Registration
from ._service import Service
from ._session import Session
from ._settings import Settings, split_endpoints
from ._stream import Registry, path_of
from ._tree import TIMEOUT_S, Tree
from ._value import FollowedValue, holder_url, value_url

# Clients with equal settings share their services.
_shared_service = functools.cache(Service)


class Client(Tree):
    """A client of one cluster. It connects when it is used, and threads and tasks can share it.

    Without `endpoints`, the environment variables provide the defaults. With them, the environment is ignored, so that
    its credentials never go to another cluster. `timeout` limits each operation on znodes, in seconds.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        auth: str | None = None,
        auth_file: str | None = None,
        ca: str | None = None,
        timeout: float = TIMEOUT_S,
    ) -> None:
        settings = Settings.from_environment() if endpoints is None else Settings(split_endpoints(endpoints))
        if not settings.endpoints:
            raise RoostError("bad_endpoint", "`endpoints` is empty: expected at least one HOST:PORT")
        if auth is not None or auth_file is not None:
            settings = dataclasses.replace(settings, auth=auth, auth_file=auth_file)

        self._settings = dataclasses.replace(settings, ca=ca or settings.ca)
        super().__init__(Caller(Registry(self._settings)), timeout)

    def session(self, *, ttl: float = 15, on_lost: Callable[[], object] | None = None) -> Session:
        """Describes a session. `with` opens it, as do `async with` and `open()`.

        Its ephemeral znodes outlast a process that has crashed by `ttl` seconds. `on_lost` works as for a lock.
        """
        return Session(self._settings, self._timeout, ttl, on_lost)

    def follow_children(self, path: str) -> FollowedChildren:
        """Follows the children of the znode at `path`, with their data."""
        return FollowedChildren(path, self._settings)

    def follow(self, name: str, *, store: str | None = None, namespace: str | None = None) -> FollowedValue:
        """Like `roost.follow`, in this client's cluster."""
        return FollowedValue(value_url(name, store, namespace), self._settings)

    def follow_holder(self, path: str) -> FollowedValue:
        """Like `roost.follow_holder`, in this client's cluster."""
        return FollowedValue(holder_url(path), self._settings)

    def lock(
        self,
        path: str,
        *,
        value: str | bytes = "",
        ttl: float = 15,
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Lock:
        """Like `roost.lock`, in this client's cluster."""
        return Lock(path, value, ttl, timeout, on_lost, self._settings, self._timeout)

    def register(
        self,
        name: str,
        *,
        port: int,
        host: str | None = None,
        id: str | None = None,
        weight: int | None = None,
        status: str | None = None,
        metadata: Mapping[str, str] | None = None,
        group: str | None = None,
        namespace: str | None = None,
        ttl: float = 15,
    ) -> Registration:
        """Like `roost.register`, in this client's cluster."""
        fields = {"host": host, "id": id, "weight": weight, "status": status, "metadata": metadata, "group": group}
        given: dict[str, object] = {field: value for field, value in fields.items() if value is not None}
        return Registration(path_of(name, namespace), {"port": port, **given}, ttl, self._settings)

    def service(
        self, name: str, namespace: str | None = None, group: str | None = None, *, allow_stale: bool = True
    ) -> Service:
        """Like `roost.service`, in this client's cluster."""
        return _shared_service(name, namespace, group, allow_stale, self._settings)
