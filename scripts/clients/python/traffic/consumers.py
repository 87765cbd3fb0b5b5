"""Which kinds of consumer would call an instance. Each kind has a letter."""

import base64
import json
import urllib.parse
from collections.abc import Callable

import dns.message
import dns.query
from kazoo.client import KazooClient
from kazoo.exceptions import NoNodeError
from suite import PATIENCE_S

from .connections import HOST, Node
from .ways import Dubbo, EtcdUnleased, Provider, ZooKeeper, encode

# The number of the status `HEALTHY` in xDS.
XDS_HEALTHY = 1


def service_api(node: Node, service: str) -> set[int]:
    _, answer = node.send("http", f"GET /v1/services/{service}?healthy_only=true")
    return {each["port"] for each in answer.get("providers", []) if each["status"] == "up" and each["weight"]}


def consul(node: Node, service: str) -> set[int]:
    return {each["Service"]["Port"] for each in node.get("consul", f"GET /v1/health/service/{service}?passing")}


def srv_records(node: Node, service: str) -> set[int]:
    query = dns.message.make_query(f"{service}.service.consul", "SRV")
    response = dns.query.tcp(query, HOST, PATIENCE_S, node.ports["dns"])
    return {record.port for records in response.answer for record in records}


def eureka(node: Node, service: str) -> set[int]:
    status, answer = node.send("eureka", f"GET /eureka/apps/{service}")
    instances = answer["application"]["instance"] if status == 200 else []
    return {each["port"]["$"] for each in instances if each["status"] == "UP"}


def nacos(node: Node, service: str) -> set[int]:
    hosts = node.get("nacos", f"GET /nacos/v1/ns/instance/list?serviceName={service}")["hosts"]
    return {each["port"] for each in hosts if each["healthy"] and each["enabled"] and each["weight"]}


def xds(node: Node, service: str) -> set[int]:
    answer = node.get("xds", "POST /v3/discovery:endpoints", {"resource_names": [service]})
    groups = [group for resource in answer.get("resources", []) for group in resource.get("endpoints", [])]
    endpoints = [each for group in groups for each in group.get("lb_endpoints", [])]
    healthy = [each for each in endpoints if each.get("health_status") in (None, "HEALTHY", XDS_HEALTHY)]
    return {each["endpoint"]["address"]["socket_address"]["port_value"] for each in healthy}


def etcd_range(node: Node, directory: str) -> list[dict[str, str]]:
    keys = {"key": encode(f"{directory}/"), "range_end": encode(f"{directory}0")}
    return node.get("etcd", "POST /v3/kv/range", keys).get("kvs", [])


def etcd(node: Node, service: str) -> set[int]:
    values = [base64.b64decode(each["value"]) for each in etcd_range(node, f"roost/{service}")]
    return {int(json.loads(value)["Addr"].split(":")[1]) for value in values}


# Each returns the ports that its consumers would call.
READERS: dict[str, Callable[[Node, str], set[int]]] = {
    "A": service_api,
    "C": consul,
    "D": srv_records,
    "E": eureka,
    "K": etcd,
    "N": nacos,
    "X": xds,
}


def is_called_in_own_layout(zookeeper: KazooClient, provider: Provider) -> bool:
    """Reads the provider's own key or znode. For the native layout, that is the entry that Curator sees."""
    if isinstance(provider, EtcdUnleased):
        listed = etcd_range(provider.node, provider.FOLDER.format(provider.service).removeprefix("/etcd/"))
        return any(each["key"] == provider.key for each in listed)

    path = provider.path if isinstance(provider, ZooKeeper) else f"/services/{provider.service}/{provider.name}"
    try:
        data = zookeeper.get(path)[0].replace(b" ", b"")
    except NoNodeError:
        return False

    rules = f"/dubbo/{provider.service}/configurators"
    if isinstance(provider, Dubbo) and zookeeper.exists(rules):
        return not any("disabled=true" in urllib.parse.unquote(rule) for rule in zookeeper.get_children(rules))
    return b'"enabled":false' not in data and b'"instance_status":"OUT_OF_SERVICE"' not in data


def callers(zookeeper: KazooClient, providers: dict[str, Provider]) -> dict[str, str]:
    """Returns the letters of the consumers that would call each of the `providers`."""
    nodes = {provider.service: provider.node for provider in providers.values()}
    ports = {name: {letter: read(node, name) for letter, read in READERS.items()} for name, node in nodes.items()}

    def letters(provider: Provider) -> str:
        found = "".join(letter for letter, called in ports[provider.service].items() if provider.port in called)
        return found + "Z" * is_called_in_own_layout(zookeeper, provider)

    return {way: letters(provider) for way, provider in providers.items()}
