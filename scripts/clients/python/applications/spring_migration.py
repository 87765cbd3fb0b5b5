"""Moves Spring providers from a real Eureka server to roost and back, following docs/compatibility/MIGRATION.md.

A consumer on each side keeps calling, because the guide lets applications move in any order.
"""

import contextlib
import json
import pathlib
import tempfile
import unittest
import urllib.request
from collections.abc import Mapping

from suite import PATIENCE_S, main

from .cluster import Cluster
from .deployment import CONCLUSIVE_CALLS
from .load import Load, Reply, get
from .process import ROOT, Command, Process, eventually
from .spring import Eureka
from .spring_build import Build

SERVER = Build(source=ROOT / "scripts/clients/eureka-server")
SERVICE = "spring-migration"


class OnEurekaServer(Eureka):
    def __init__(self, cluster: Cluster, url: str) -> None:
        super().__init__(cluster, SERVICE, is_long=False)
        self.url = url

    def address_properties(self) -> Mapping[str, str]:
        return {"eureka.client.service-url.defaultZone": self.url}

    def drain(self, port: int, options: str = "") -> None:
        self._request("PUT", f"apps/{SERVICE.upper()}/{self.originals()[port]}/status?value=OUT_OF_SERVICE")

    def originals(self) -> dict[int, str]:
        """Returns the IDs of the instances that are not the mirror's copies, by port."""
        applications = json.loads(self._request("GET", "apps"))["applications"]["application"]
        instances = [instance for application in applications for instance in application["instance"]]
        return {each["port"]["$"]: each["instanceId"] for each in instances if "roost-mirror" not in each["metadata"]}

    def _request(self, method: str, path: str) -> bytes:
        request = urllib.request.Request(self.url + path, method=method, headers={"Accept": "application/json"})
        with urllib.request.urlopen(request, timeout=PATIENCE_S) as response:
            return response.read()


class Migration:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.old = OnEurekaServer(cluster, start_server(cluster))
        self.new = Eureka(cluster, SERVICE, is_long=False)
        self.ports = {cluster.free_port(), cluster.free_port()}
        self.providers: dict[int, Process] = {}
        self.loads: list[Load] = []

    def run(self) -> list[Reply]:
        """Returns the replies that both consumers got while the providers moved."""
        for port in self.ports:
            self._start_provider(port, self.old)
        self._start_mirror()
        self._start_consumer(self.old)
        self._start_consumer(self.new)
        self._wait_until_called(self.ports)
        starts = [load.next_call() for load in self.loads]

        self._move(self.old, self.new)
        eventually(lambda: self.ports.isdisjoint(self.old.originals()), "Eureka has only copies of the providers")
        self._move(self.new, self.old)
        eventually(lambda: self.ports.issubset(self.old.originals()), "Eureka has the originals again")

        for load in self.loads:
            load.stop()
        return [reply for load, start in zip(self.loads, starts) for reply in load.replies[start:]]

    def _start_mirror(self) -> None:
        words = ["roost", "mirror", "--eureka", self.old.url, "--to", ",".join(self.cluster.addresses("eureka"))]
        mirror = self.cluster.spawn("mirror", Command(words))
        eventually(lambda: any(line.startswith("current") for line in mirror.new_lines()), "the mirror is current")

    def _start_provider(self, port: int, side: Eureka) -> None:
        self.providers[port] = self.cluster.spawn(f"{SERVICE}-provider-{port}", side.provider(port))

    def _start_consumer(self, side: Eureka) -> None:
        port = self.cluster.free_port()
        self.cluster.spawn(f"{SERVICE}-consumer-{port}", side.consumer(port))
        self.loads.append(Load(port))

    def _move(self, source: Eureka, target: Eureka) -> None:
        for port in self.ports:
            source.drain(port)
            self._wait_until_called(self.ports - {port})

            self.providers[port].stop()
            self._start_provider(port, target)
            self._wait_until_called(self.ports)

    def _wait_until_called(self, ports: set[int]) -> None:
        """Waits until the recent calls of both consumers have reached exactly these providers."""

        def called_by(load: Load) -> set[int]:
            return {port for port in self.ports for reply in load.replies[-CONCLUSIVE_CALLS:] if reply.is_from(port)}

        eventually(lambda: all(called_by(load) == ports for load in self.loads), f"both consumers call {ports}")


def start_server(cluster: Cluster, *options: str) -> str:
    """Starts a Eureka server without peers, and returns its URL."""
    port = cluster.free_port()
    url = f"http://127.0.0.1:{port}/eureka/"
    properties = [
        "--server.address=127.0.0.1",
        f"--server.port={port}",
        "--eureka.instance.hostname=127.0.0.1",
        "--eureka.client.register-with-eureka=false",
        "--eureka.client.fetch-registry=false",
        f"--eureka.client.service-url.defaultZone={url}",
        *options,
    ]

    cluster.spawn("eureka-server", Command([*SERVER.java(f"-Djava.io.tmpdir={cluster.directory}"), *properties]))
    eventually(lambda: get(port, "/eureka/apps").is_ok, "the Eureka server responds")
    return url


class MigrationTest(unittest.TestCase):
    def test_no_call_fails_on_the_way_to_roost_and_back(self) -> None:
        SERVER.update()
        Build(Eureka.registry).update()

        with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as cleanup:
            replies = Migration(Cluster(pathlib.Path(directory), cleanup, is_secured=False)).run()

        failures = [reply for reply in replies if not reply.is_ok]
        print(f"{len(failures)} of {len(replies)} calls failed")
        self.assertEqual(failures[:3], [])


if __name__ == "__main__":
    main()
