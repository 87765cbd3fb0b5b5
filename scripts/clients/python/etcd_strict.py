"""Compares a cluster in strict mode with a real etcd, using the keys that roost recognizes as instances.

Protective mode hides such a key when its port is closed or its weight is 0, and keeps it when many leases expire
together. Strict mode must do none of that, so this comparison has no exceptions of its own.
"""

import json
import random
import socket
import urllib.parse
import urllib.request
from collections.abc import Callable
from typing import Any, NamedTuple

from dev_cluster import DevCluster
from etcd_compared import ALL, LEASES, TTL_S, ComparedTest, Requests, Server, Watches, after, text
from suite import PATIENCE_S, wait_for

Json = dict[str, Any]

HOST = "127.0.0.1"
# The providers use ports of the cluster's block that a single node leaves free.
FIRST_PORT_OFFSET = 75
# How many providers of each service stop renewing their leases together. Removal protection would keep eight.
SILENT_PROVIDERS = 10
SHORT_TTL_S = 2


class Registration(NamedTuple):
    service: str
    key: str
    value: str
    # The same instance with a weight of 0, if the format has a weight that can say so.
    disabled_value: str | None = None

    @property
    def directory(self) -> str:
        return self.key[: self.key.rindex("/") + 1]

    def put(self, lease: str) -> Json:
        return {"key": text(self.key), "value": text(self.value), "lease": lease}


def registrations(port: int) -> list[Registration]:
    """Returns the registration of one provider in every format that docs/compatibility/ETCD.md lists."""
    address = f"{HOST}:{port}"

    def kratos(weight: int) -> str:
        instance = {"id": f"k{port}", "name": "kratos", "endpoints": [f"grpc://{address}"]}
        return json.dumps(instance | {"metadata": {"weight": str(weight)}})

    def dubbo(service: str, parameters: str) -> Registration:
        url = f"tri://{address}/{service}?interface={service}&side=provider{parameters}"
        return Registration(service, f"/dubbo/{service}/providers/{urllib.parse.quote(url, safe='')}", "")

    application = {"ID": address, "ServiceName": "application", "Host": HOST, "Port": port, "Enable": True}
    kitex = {"network": "tcp", "address": address, "weight": 10}
    micro = {"name": "micro", "version": "v1", "nodes": [{"id": f"micro-{port}", "address": address}]}
    return [
        Registration("endpoints", f"service/endpoints/{address}", json.dumps({"Op": 0, "Addr": address})),
        Registration("guide", f"service/guide/{address}", json.dumps({"Addr": address})),
        Registration("zero.rpc", f"zero.rpc/75878700943212{port}", address),
        Registration("kratos", f"/microservices/kratos/k{port}", kratos(100), kratos(0)),
        dubbo("org.Demo", ""),
        dubbo("org.Disabled", "&disabled=true"),
        Registration("application", f"/services/application/{address}", json.dumps(application)),
        Registration("kitex", f"kitex/registry-etcd/kitex/{address}", json.dumps(kitex)),
        Registration("micro", f"/micro/registry/micro/micro-{port}", json.dumps(micro)),
    ]


def prefix_range(prefix: str) -> Json:
    return {"key": text(prefix), "range_end": text(after(prefix))}


class RegistryRequests(Requests):
    """Random requests for the keys of registrations, mostly with their frameworks' values."""

    def __init__(self, chance: random.Random, changes: list[int], instances: list[Registration]) -> None:
        super().__init__(chance, changes)
        self.instances = instances

    def range(self) -> Json:
        instance = self.chance.choice(self.instances)
        # No range holds more than 12 keys, beyond which etcd's order of equal keys is undefined.
        top_level = instance.key[: instance.key.index("/", 1) + 1]
        return self.chance.choice([{"key": text(instance.key)}, *map(prefix_range, [instance.directory, top_level])])

    def put(self) -> Json:
        instance = self.chance.choice(self.instances)
        request = super().put() | {"key": text(instance.key)}
        if "value" in request and self.chance.random() < 0.9:
            request["value"] = text(self.chance.choice([instance.value, instance.disabled_value or instance.value]))
        if "ignore_lease" not in request:
            request |= self.maybe(0.7, lease=self.chance.choice(LEASES))
        return request

    def delete(self) -> Json:
        single = {"key": text(self.chance.choice(self.instances).key)}
        return (self.range() if self.chance.random() < 0.2 else single) | self.maybe(0.5, prev_kv=True)


class StrictTest(ComparedTest):
    """Repeats the random comparison with registrations, and adds what only happens over time."""

    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster = DevCluster(1, "--strict")
        cls.addClassCleanup(cls.cluster.stop)
        first = cls.cluster.ports.base + FIRST_PORT_OFFSET
        cls.ports = range(first, first + 1 + SILENT_PROVIDERS)

    def roost_address(self) -> str:
        return self.cluster.ready["etcd"]

    def make_requests(self) -> Requests:
        for lease in LEASES:
            self.compare("lease/grant", {"ID": lease, "TTL": TTL_S})
        return RegistryRequests(self.chance, self.etcd.changes, registrations(self.ports[0]))

    def test_only_expired_leases_remove_instances(self) -> None:
        crashing, *hanging = (self.enterContext(socket.create_server((HOST, port))) for port in self.ports)
        survivors = registrations(self.ports[0])
        silent = [instance for port in self.ports[1:] for instance in registrations(port)]

        self.compare("lease/grant", {"ID": LEASES[0], "TTL": TTL_S})
        for instance in survivors:
            self.compare("kv/put", instance.put(LEASES[0]))
        self.assert_recognized(survivors)

        streams = [Watches(server) for server in self.servers]
        for stream in streams:
            self.addCleanup(stream.close)
        self.ask_both(streams, {"create_request": ALL})

        # The other providers hang with their ports open, and the survivors' port closes. Waiting for the leases
        # also gives roost the time to notice the closed port, if it were to look.
        self.at_once(lambda server: register_briefly(server, silent), self.servers)
        self.assert_never_connected(crashing)
        crashing.close()

        expected = self.keys_of(survivors) | {text("a")}
        for server in self.servers:
            wait_for(holds_exactly(server, expected), f"the end of the expired leases' keys at {server.address}")
        for listener in hanging:
            self.assert_never_connected(listener)

        # Leases that expire together do so in any order, so only compare the events of each key.
        self.compare("kv/put", {"key": text("end")})
        of_etcd, of_roost = (events_by_key(stream) for stream in streams)
        self.assertEqual(of_roost, of_etcd)
        self.assertEqual(of_etcd, {key: ["PUT", "DELETE"] for key in self.keys_of(silent)} | {text("end"): ["PUT"]})

        self.compare("lease/grant", {"ID": LEASES[1], "TTL": TTL_S})
        for instance in survivors:
            self.check_survivor(instance)

    def check_survivor(self, instance: Registration) -> None:
        """Checks that a key whose port is closed is still listed, keeps its lease and counts in a deletion."""
        is_absent = {"key": text(instance.key), "target": "CREATE", "create_revision": 0}
        takeover = {"compare": [is_absent], "success": [{"request_put": instance.put(LEASES[1])}]}
        self.assertNotIn("succeeded", self.compare("kv/txn", takeover))

        directory = prefix_range(instance.directory)
        self.assertEqual(self.compare("kv/range", directory)["count"], "1")
        if instance.disabled_value:
            self.compare("kv/put", instance._replace(value=instance.disabled_value).put(LEASES[0]))
            self.assertEqual(self.compare("kv/range", directory)["count"], "1")
        self.assertEqual(self.compare("kv/deleterange", directory | {"prev_kv": True})["deleted"], "1")

    def keys_of(self, instances: list[Registration]) -> set[str]:
        return {text(instance.key) for instance in instances}

    def assert_recognized(self, instances: list[Registration]) -> None:
        """Checks that roost lists the keys as instances. Plain keys would prove nothing about its registry features."""
        for instance in instances:
            url = f"{self.cluster.ready['endpoints'][0]}/v1/services/{instance.service}"
            with urllib.request.urlopen(url, timeout=PATIENCE_S) as response:
                self.assertEqual([provider["port"] for provider in json.load(response)["providers"]], [self.ports[0]])

    def assert_never_connected(self, listener: socket.socket) -> None:
        listener.setblocking(False)
        with self.assertRaises(BlockingIOError, msg="a server has probed a provider's port"):
            listener.accept()[0].close()


def register_briefly(server: Server, instances: list[Registration]) -> None:
    """Registers each instance under a short lease of its own, which nobody renews."""
    for instance in instances:

        def register(instance: Registration = instance) -> bool:
            _, lease = server.ask("lease/grant", {"TTL": SHORT_TTL_S})
            return server.ask("kv/put", instance.put(lease["ID"]))[0]

        # On a busy machine, a lease can expire before it is used.
        wait_for(register, f"the registration of {instance.key}")


def holds_exactly(server: Server, keys: set[str]) -> Callable[[], bool]:
    """Returns the condition that a range over all keys returns just these."""
    return lambda: {kv["key"] for kv in server.ask("kv/range", ALL | {"keys_only": True})[1].get("kvs", [])} == keys


def events_by_key(stream: Watches) -> dict[str, list[str]]:
    """Returns the types of the events that a stream's first watch gets up to the latest change."""
    types: dict[str, list[str]] = {}
    for event in stream.all_events({"0": len(stream.server.changes)})["0"]:
        types.setdefault(event["kv"]["key"], []).append(event.get("type", "PUT"))
    return types
