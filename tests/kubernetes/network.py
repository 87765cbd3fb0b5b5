"""Stand-ins for the pod network, the cluster's name server and kube-proxy."""

import itertools
import random
import socket
import struct
import time
from collections import deque
from pathlib import Path

from control_plane import ControlPlane
from support import GATEWAY, WORK, run, spawn

# How long it takes for a change of a Service's endpoints to reach its clients.
LAG_S = 1
REFRESH_S = 0.1
TYPE_A = b"\0\1"
NXDOMAIN = 3


def create_bridge() -> None:
    run("ip", "-batch", "-", stdin=f"""
        link set lo up
        link add pods address 02:00:00:00:00:01 type bridge
        address add {GATEWAY}/16 dev pods
        link set pods up
    """)


def resolver_configuration(namespace: str) -> str:
    search = f"{namespace}.svc.cluster.local svc.cluster.local cluster.local"
    return f"nameserver {GATEWAY}\nsearch {search}\noptions ndots:5\n"


class Network:
    """There are no virtual IP addresses: the name of any Service resolves to its ready endpoints."""

    def __init__(self, api: ControlPlane) -> None:
        self.api = api
        self.numbers = itertools.count(2)
        self.records: dict[str, list[str]] = {}
        # How long the name server caches a response, including a negative one.
        self.cache_s = 0
        self.cache: dict[str, tuple[float, list[str]]] = {}
        spawn(self.follow_endpoints)
        spawn(self.serve_dns)

    def attach(self) -> str:
        """Creates a network namespace with a new address, which is also its name."""
        number = next(self.numbers)
        address = f"10.88.{number // 256}.{number % 256}"
        run("ip", "netns", "add", address)
        run("ip", "link", "add", address, "up", "master", "pods", "type", "veth", "peer", "eth0", "netns", address)
        run("ip", "-netns", address, "-batch", "-", stdin=f"""
            link set lo up
            address add {address}/16 dev eth0
            link set eth0 up
        """)
        return address

    def detach(self, address: str) -> None:
        run("ip", "link", "delete", address)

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

    def serve_dns(self) -> None:
        server = socket.socket(type=socket.SOCK_DGRAM)
        server.bind((GATEWAY, 53))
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
        answers = addresses if question[-4:-2] == TYPE_A else []
        header = query[:2] + struct.pack("!5H", 0x8580 | (0 if addresses else NXDOMAIN), 1, len(answers), 0, 0)

        # Each record points back to the name in the question, and has a TTL of 0.
        record = struct.pack("!3HIH", 0xC00C, 1, 1, 0, 4)
        return header + question + b"".join(record + socket.inet_aton(address) for address in answers)


def use_cluster_dns() -> None:
    """Lets the processes outside of pods resolve the names of Services too."""
    (WORK / "resolv.conf").write_text(resolver_configuration("default"))

    # With systemd-resolved, the file is a link into /run, which the test has replaced.
    target = Path("/etc/resolv.conf").resolve()
    if target.is_relative_to("/run"):
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch()
    run("mount", "--bind", WORK / "resolv.conf", target)
