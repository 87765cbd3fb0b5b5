"""Which providers to call: rules without clock or network. `clients/cases.json` specifies them for all languages."""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Any, Collection, Iterable, Mapping, Optional

from ._weights import WeightedSet

# Providers with another status accept traffic.
NOT_CALLED = ("starting", "draining", "out_of_service")
LEAVING = ("draining", "out_of_service")
# If an instance is registered in several layouts, the first one counts. Others come last.
LAYOUTS = ("roost", "dubbo", "curator", "spring", "dubbo_application", "motan", "kratos", "serverset")
# Providers that fell silent within this time did so together.
TOGETHER_MS = 60_000
# How long they stay if nobody registers.
GUARD_MS = 600_000
# In strict mode they only stay after an outage, for this long. It is the default `ttl`, within which providers return.
RECOVERY_MS = 15_000
# So many failed calls in a row take a provider out of the choice.
FAILURES_MAX = 3
PROBE_MS = 5_000


@dataclass(frozen=True)
class Provider:
    """An instance of a service. As text it is its address, `host:port`."""

    id: str
    host: str
    port: int
    weight: int
    status: str
    metadata: Mapping[str, str] = field(hash=False)
    group: Optional[str] = field(default=None, compare=False)
    # Another number means another process at this address.
    incarnation: int = field(default=0, compare=False)

    def __str__(self) -> str:
        return _address(self.host, self.port)


@dataclass
class _Target:
    """A provider that accepts traffic."""

    provider: Provider
    is_healthy: bool
    # The number of failed calls since the last success.
    failures: int = 0

    @property
    def rank(self) -> int:
        """0 for the most preferred providers. Failed calls outweigh a failed health check."""
        return 2 * (self.failures >= FAILURES_MAX) + (not self.is_healthy)


class Instances:
    """The instances of one service, as the registry and the calls describe them. Times are ms from any fixed moment.

    A change only updates the addresses that it affects, and a choice does not visit all providers."""

    def __init__(self) -> None:
        self._zxid = -1
        self._members: dict[str, dict[str, Any]] = {}
        # Instances that left without announcing it, and when, oldest first.
        self._departed: OrderedDict[str, tuple[int, dict[str, Any]]] = OrderedDict()
        self._guarded_since_ms: Optional[int] = None
        self.is_strict = False
        # Whether an outage keeps the list from being confirmed, and when the last one ended.
        self._is_interrupted = False
        self._resumed_at_ms: Optional[int] = None

        # The members, or the instances that the guard keeps, by address and path.
        self._registrations: dict[str, dict[str, dict[str, Any]]] = {}
        # The addresses whose registrations have changed since their targets were updated.
        self._changed: set[str] = set()
        self._targets: dict[str, _Target] = {}
        self._by_rank = [WeightedSet() for _ in range(4)]
        # When to probe each failing address. The interval is fixed, so the order of insertion is also that of time.
        self._probes: OrderedDict[str, int] = OrderedDict()
        self._callable: Optional[tuple[Provider, ...]] = None

    @property
    def zxid(self) -> int:
        """The zxid of the newest state that the list reflects, or -1 if there is no list yet."""
        return self._zxid

    def replace(self, zxid: int, members: Iterable[dict[str, Any]], now_ms: int) -> None:
        """Takes a whole list."""
        before, self._members = self._members, {one["path"]: one for one in members}
        self._zxid = zxid
        for path, instance in before.items():
            self._record_departure(path, instance, now_ms)
        for path in self._members:
            self._departed.pop(path, None)

        self._update_guard(now_ms)
        self._reindex()
        self._update_targets()

    def change(
        self,
        zxid: int,
        upsert: Iterable[dict[str, Any]],
        remove: Collection[str],
        silent: Optional[Collection[str]],
        now_ms: int,
    ) -> None:
        """Takes changes. `silent` names the removed ones that did not deregister, if the registry says so."""
        if zxid <= self._zxid:
            return
        self._zxid = zxid

        expired = set(remove if silent is None else silent)
        for path in remove:
            if removed := self._members.pop(path, None):
                self._unindex(removed)
                self._record_departure(path, removed, now_ms)
            if path not in expired and path in self._departed:
                self._unindex(self._departed.pop(path)[1])

        for instance in upsert:
            path = instance["path"]
            previous = self._members.get(path)
            # An instance that keeps its address also keeps its place, which decides between equal registrations.
            if previous and (previous["host"], previous["port"]) != (instance["host"], instance["port"]):
                self._unindex(previous)
            self._departed.pop(path, None)
            self._members[path] = instance
            self._index(instance)

        guarded_since_ms = self._guarded_since_ms
        self._update_guard(now_ms)
        if self._guarded_since_ms != guarded_since_ms:
            self._reindex()
        self._update_targets()

    def _record_departure(self, path: str, instance: dict[str, Any], now_ms: int) -> None:
        if instance["status"] not in LEAVING:
            self._departed[path] = (now_ms, instance)

    def _update_guard(self, now_ms: int) -> None:
        """Keeps instances that fell silent together, if nobody else is left: the cause is usually the network."""
        if self._members or self._guarded_since_ms is None:
            while self._departed and next(iter(self._departed.values()))[0] < now_ms - TOGETHER_MS:
                self._departed.popitem(last=False)
            self._guarded_since_ms = None if self._members else now_ms
        if not self._departed:
            self._guarded_since_ms = None

    def interrupt(self, now_ms: int) -> None:
        """Notes that no node confirms the list, if there is one."""
        self.end_guard(now_ms)
        self._is_interrupted = self._zxid >= 0

    def resume(self, now_ms: int) -> None:
        """Notes that a node confirms the list."""
        if self._is_interrupted:
            self._is_interrupted = False
            self._resumed_at_ms = now_ms

    def end_guard(self, now_ms: int) -> None:
        """Forgets providers that have been silent for too long."""
        # In strict mode, a timeout is an upper bound on how long an instance is called. After an outage, however, consumers
        # hear of the expiry before the providers have been able to register again.
        is_recovering = self._resumed_at_ms is not None and now_ms - self._resumed_at_ms < RECOVERY_MS
        is_over = self._guarded_since_ms is not None and now_ms - self._guarded_since_ms >= GUARD_MS
        if self._departed and (is_over or self.is_strict and not self._is_interrupted and not is_recovering):
            self._departed.clear()
            if self._guarded_since_ms is not None:
                self._guarded_since_ms = None
                self._reindex()
                self._update_targets()

    def _index(self, instance: dict[str, Any]) -> None:
        address = _address(instance["host"], instance["port"])
        self._registrations.setdefault(address, {})[instance["path"]] = instance
        self._changed.add(address)

    def _unindex(self, instance: dict[str, Any]) -> None:
        address = _address(instance["host"], instance["port"])
        registrations = self._registrations.get(address, {})
        if registrations.pop(instance["path"], None) and not registrations:
            del self._registrations[address]
        self._changed.add(address)

    def _reindex(self) -> None:
        """Rebuilds the index after a complete list, and when the guard starts or ends."""
        self._changed.update(self._registrations)
        self._registrations = {}

        kept = [instance for _, instance in self._departed.values()] if self._guarded_since_ms is not None else []
        for instance in [*self._members.values(), *kept]:
            self._index(instance)

    def _update_targets(self) -> None:
        for address in self._changed:
            self._update_target(address)
        self._changed.clear()
        self._callable = None

    def _update_target(self, address: str) -> None:
        previous = self._targets.pop(address, None)
        if previous:
            self._by_rank[previous.rank].discard(address)

        instance = min(self._registrations.get(address, {}).values(), key=_precedence, default=None)
        if instance is None or instance["weight"] <= 0 or instance["status"] in NOT_CALLED:
            self._probes.pop(address, None)
            return

        provider = Provider(**{name: instance[name] for name in Provider.__dataclass_fields__ if name in instance})
        target = self._targets[address] = _Target(provider, instance.get("health") != "unhealthy")
        # Failed calls do not count against another process at the same address.
        if previous and previous.provider.incarnation == provider.incarnation:
            target.failures = previous.failures
        else:
            self._probes.pop(address, None)
        self._by_rank[target.rank].add(address, provider.weight)

    def callable(self) -> tuple[Provider, ...]:
        """Returns the providers that accept traffic, without the unhealthy ones unless all are."""
        if self._callable is None:
            healthy = [target.provider for target in self._targets.values() if target.is_healthy]
            providers = healthy or [target.provider for target in self._targets.values()]
            self._callable = tuple(sorted(providers, key=lambda provider: f"{provider.host}:{provider.port}"))
        return self._callable

    def choose(self, random: int, tried: Collection[str] = ()) -> Optional[Provider]:
        """Returns one provider by weight. Avoids the addresses that were tried, failing and unhealthy ones, if there are
        others."""
        for excluded in tried, ():
            for addresses in self._by_rank:
                if address := addresses.choose(random, excluded):
                    return self._targets[address].provider
        return None

    def report(self, provider: Provider, is_ok: bool, now_ms: int) -> bool:
        """Notes how a call ended, and returns whether that starts the avoidance. One success is enough to be chosen again."""
        address = str(provider)
        target = self._targets.get(address)
        if target is None or target.provider.incarnation != provider.incarnation:
            return False

        previous_rank = target.rank
        target.failures = 0 if is_ok else target.failures + 1
        if target.rank == previous_rank:
            return False

        self._by_rank[previous_rank].discard(address)
        self._by_rank[target.rank].add(address, target.provider.weight)
        if is_ok:
            del self._probes[address]
        else:
            self._probes[address] = now_ms + PROBE_MS
        return not is_ok

    def due(self, now_ms: int) -> list[Provider]:
        """Returns the failing providers to probe now. Each is due again some time later."""
        due = []
        while self._probes and next(iter(self._probes.values())) <= now_ms:
            address, _ = self._probes.popitem(last=False)
            self._probes[address] = now_ms + PROBE_MS
            due.append(self._targets[address].provider)
        return due


def _address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _precedence(one: dict[str, Any]) -> tuple[int, int]:
    """Orders the registrations of one address: the first one counts."""
    layout = one.get("layout")
    return LAYOUTS.index(layout) if layout in LAYOUTS else len(LAYOUTS), -one.get("incarnation", 0)
