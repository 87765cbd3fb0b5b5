"""The entry point to one cluster."""

from __future__ import annotations

import dataclasses
import functools
import threading
import weakref
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Protocol, TypeVar

from ._attempt import Request
from ._cancellation import Cancellation
from ._children import FollowedChildren, FollowedTree
from ._errors import RoostError
from ._io import Steps
from ._lock import Lock
from ._registration import Registration
from ._registry import Registry
from ._service import Service
from ._session import Session
from ._settings import Settings, split_endpoints
from ._stream import path_of
from ._tree import TIMEOUT_S, Tree
from ._value import FollowedValue, holder_target, value_target
from ._waiting import clean_up

# Clients with equal settings share their services.
_shared_service = functools.cache(Service)


class Closable(Protocol):
    def close(self) -> None: ...


C = TypeVar("C", bound=Closable)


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
        cert: str | None = None,
        key: str | None = None,
        timeout: float = TIMEOUT_S,
    ) -> None:
        settings = Settings.from_environment() if endpoints is None else Settings(split_endpoints(endpoints))
        if not settings.endpoints:
            raise RoostError("bad_endpoint", "`endpoints` is empty: expected at least one HOST:PORT")
        if auth is not None or auth_file is not None:
            settings = dataclasses.replace(settings, auth=auth, auth_file=auth_file)
        if cert is not None or key is not None:
            settings = dataclasses.replace(settings, cert=cert or settings.cert, key=key)

        self._settings = dataclasses.replace(settings, ca=ca or settings.ca)
        self._closed = threading.Event()
        self._closing = Cancellation(self._closed.is_set)
        self._owned: set[weakref.ref[Closable]] = set()
        self._services: set[Service] = set()
        super().__init__(Registry(self._settings), timeout, [self._closing])

    def _check_open(self) -> None:
        if self._closed.is_set():
            raise RoostError("closed", "the client is closed")

    def _adopt(self, resource: C) -> C:
        self._owned.add(weakref.ref(resource, self._owned.discard))
        if self._closed.is_set():
            resource.close()
        self._check_open()
        return resource

    def _send(self, request: Request, made_at: float) -> Steps[Any]:
        try:
            return (yield from super()._send(request, made_at))
        except RoostError as error:
            if error.code == "cancelled":
                self._check_open()
            raise

    def close(self) -> None:
        """Ends this client's calls, subscriptions, sessions, locks and registrations, and closes its connections."""
        self._closed.set()
        self._closing.notify()
        for reference in self._owned.copy():
            if (resource := reference()) is not None:
                resource.close()

        services, self._services = self._services, set()
        for service in services:
            service._clients -= 1
            if not service._clients:
                service.close()
        self._registry.close()

    def __enter__(self) -> Client:  # noqa: PYI034 (Python 3.9 has no Self)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Client:  # noqa: PYI034 (Python 3.9 has no Self)
        return self

    async def __aexit__(self, *_: object) -> None:
        await clean_up(self.close)

    def session(self, *, ttl: float = 15, on_lost: Callable[[], object] | None = None) -> Session:
        """Describes a session. `with` opens it, as do `async with` and `open()`.

        Its ephemeral znodes outlast a process that has crashed by `ttl` seconds. `on_lost` works as for a lock.
        """
        return self._adopt(Session(self._settings, self._timeout, ttl, on_lost))

    def follow_children(self, path: str, *, allow_stale: bool = False) -> FollowedChildren:
        """Like `roost.follow_children`, in this client's cluster."""
        return self._adopt(FollowedChildren(path, self._settings, allow_stale))

    def follow_tree(self, path: str, *, allow_stale: bool = False) -> FollowedTree:
        """Like `roost.follow_tree`, in this client's cluster."""
        return self._adopt(FollowedTree(path, self._settings, allow_stale))

    def follow(
        self, name: str, *, store: str | None = None, namespace: str | None = None, allow_stale: bool = False
    ) -> FollowedValue:
        """Like `roost.follow`, in this client's cluster."""
        return self._adopt(FollowedValue(value_target(name, store, namespace), self._settings, allow_stale))

    def follow_holder(self, path: str) -> FollowedValue:
        """Like `roost.follow_holder`, in this client's cluster."""
        return self._adopt(FollowedValue(holder_target(path), self._settings, None))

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
        return Lock(path, value, ttl, timeout, on_lost, self._settings, self._timeout, self._adopt)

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
        return self._adopt(Registration(path_of(name, namespace), {"port": port, **given}, ttl, self._settings))

    def service(
        self, name: str, namespace: str | None = None, group: str | None = None, *, allow_stale: bool = True
    ) -> Service:
        """Like `roost.service`, in this client's cluster."""
        self._check_open()
        service = _shared_service(name, namespace, group, allow_stale, self._settings)
        if service not in self._services:
            self._services.add(service)
            service._clients += 1
        return service
