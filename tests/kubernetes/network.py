"""Stand-ins for the pod network, the cluster's name server and kube-proxy."""

import ipaddress
import itertools
import random
import socket
import struct
import time
from collections import deque
from pathlib import Path

from control_plane import ControlPlane
from support import GATEWAY, GATEWAY_V6, WORK, run, spawn

# How long it takes for a change of a Service's endpoints to reach its clients.
LAG_S = 1
REFRESH_S = 0.1
# The type of a DNS record, by the length of its address.
RECORD_TYPES = {4: b"\0\x01", 16: b"\0\x1c"}
NXDOMAIN = 3


def create_bridge() -> None:
    run("ip", "-batch", "-", stdin=f"""
        link set lo up
        link add pods address 02:00:00:00:00:01 type bridge
        address add {GATEWAY}/16 dev pods
        address add {GATEWAY_V6}/64 dev pods nodad
        link set pods up
    """)


def resolver_configuration(namespace: str, server: str = GATEWAY) -> str:
    search = f"{namespace}.svc.cluster.local svc.cluster.local cluster.local"
    return f"nameserver {server}\nsearch {search}\noptions ndots:5\n"


def link_of(address: str) -> str:
    return address.replace(":", "-")


class Network:
    """There are no virtual IP addresses: the name of any Service resolves to its ready endpoints."""

    def __init__(self, api: ControlPlane) -> None:
        self.api = api
        self.numbers = itertools.count(2)
        self.records: dict[str, list[str]] = {}
        # How long the name server caches a response, including a negative one.
        self.cache_s = 0
        self.cache: dict[str, tuple[float, list[str]]] = {}
        # Whether new pods get an IPv6 address instead of an IPv4 address.
        self.is_ipv6 = False
        spawn(self.follow_endpoints)
        spawn(self.serve_dns, socket.AF_INET, GATEWAY)
        spawn(self.serve_dns, socket.AF_INET6, GATEWAY_V6)

    def attach(self) -> str:
        """Creates a network namespace with a new address, which is also its name."""
        number = next(self.numbers)
        address = f"fd00:88::{number:x}" if self.is_ipv6 else f"10.88.{number // 256}.{number % 256}"
        options = "/64 nodad" if self.is_ipv6 else "/16"
        run("ip", "netns", "add", address)
        run("ip", "link", "add", link_of(address), "up", "master", "pods", "type", "veth",
            "peer", "eth0", "netns", address)
        run("ip", "-netns", address, "-batch", "-", stdin=f"""
            link set lo up
            address add {address}{options} dev eth0
            link set eth0 up
        """)
        return address

    def detach(self, address: str) -> None:
        run("ip", "link", "delete", link_of(address))

    def resolve(self, name: str) -> list[str]:
        addresses = self.records.get(name.lower(), [])
        return random.sample(addresses, len(addresses))

    def resolve_with_cache(self, name: str) -> list[str]:
        if name not in self.cache or time.monotonic() >= self.cache[name][0] + self.cache_s:
            self.cache[name] = (time.monotonic(), self.resolve(name))
        return self.cache[name][1]

    def follow_endpoints(self) -> None:
        history: deque[tuple[float, dict[str, list[str]]]] = deque()
        while True:
            history.append((time.monotonic() + LAG_S, self.current_records()))
            while history and history[0][0] <= time.monotonic():
                self.records = history.popleft()[1]
            time.sleep(REFRESH_S)

    def current_records(self) -> dict[str, list[str]]:
        records: dict[str, list[str]] = {}
        for endpoint_slice in self.api.all("endpointslices"):
            metadata = endpoint_slice["metadata"]
            service = f"{metadata['labels']['kubernetes.io/service-name']}.{metadata['namespace']}.svc.cluster.local"
            for endpoint in endpoint_slice["endpoints"] or []:
                if endpoint["conditions"]["ready"]:
                    records.setdefault(service, []).extend(endpoint["addresses"])
                    if "hostname" in endpoint:
                        records[f"{endpoint['hostname']}.{service}"] = endpoint["addresses"]
        return records

    def serve_dns(self, family: socket.AddressFamily, address: str) -> None:
        server = socket.socket(family, socket.SOCK_DGRAM)
        server.bind((address, 53))
        while True:
            query, client = server.recvfrom(512)
            server.sendto(self.respond(query), client)

    def respond(self, query: bytes) -> bytes:
        labels = []
        offset = 12
        while length := query[offset]:
            labels.append(query[offset + 1 : offset + 1 + length].decode())
            offset += 1 + length
        question = query[12 : offset + 5]

        addresses = self.resolve_with_cache(".".join(labels))
        record_type = question[-4:-2]
        packed = [ipaddress.ip_address(address).packed for address in addresses]
        answers = [address for address in packed if RECORD_TYPES[len(address)] == record_type]
        header = query[:2] + struct.pack("!5H", 0x8580 | (0 if addresses else NXDOMAIN), 1, len(answers), 0, 0)

        # Each record points back to the name in the question, and has a TTL of 0.
        records = [struct.pack("!H2sHIH", 0xC00C, record_type, 1, 0, len(address)) + address for address in answers]
        return header + question + b"".join(records)


def use_cluster_dns() -> None:
    """Lets the processes outside of pods resolve the names of Services too."""
    (WORK / "resolv.conf").write_text(resolver_configuration("default"))

    # With systemd-resolved, the file is a link into /run, which the test has replaced.
    target = Path("/etc/resolv.conf").resolve()
    if target.is_relative_to("/run"):
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch()
    run("mount", "--bind", WORK / "resolv.conf", target)
