"""Starts and stops Spring Cloud Consul providers without a quorum, with the settings from docs/compatibility/MIGRATION.md."""

import contextlib
import pathlib
import re
import tempfile
import unittest

from suite import main

from .cluster import Cluster
from .process import ROOT, Command, Process, eventually
from .spring_build import Build

PROVIDER = Build(source=ROOT / "scripts/clients/spring-consul")
SERVICE = "spring-quorum"
# By default, Spring gives up after this many attempts to register.
DEFAULT_ATTEMPTS = 6


def manual_properties() -> dict[str, str]:
    manual = (ROOT / "docs/compatibility/MIGRATION.md").read_text()
    block = re.search(r"(?s)\n## Before you start\n.*?```properties\n(.*?)```", manual)[1]
    # Wait only for the shortest timeout that Consul allows.
    block = block.replace("critical-timeout=10m", "critical-timeout=1m")
    return dict(line.split("=", 1) for line in block.splitlines() if not line.startswith("#"))


def start_provider(cluster: Cluster, port: int) -> Process:
    """Starts a provider that uses the first node."""
    host, consul_port = cluster.addresses("consul")[0].split(":")
    properties = {
        "spring.application.name": SERVICE,
        "server.address": host,
        "server.port": port,
        "spring.cloud.consul.host": host,
        "spring.cloud.consul.port": consul_port,
        "spring.cloud.consul.discovery.hostname": host,
        # Keys need a quorum in Consul too.
        "spring.cloud.consul.config.enabled": "false",
        **manual_properties(),
    }

    java = PROVIDER.java(f"-Djava.io.tmpdir={cluster.directory}")
    arguments = [f"--{key}={value}" for key, value in properties.items()]
    return cluster.spawn(f"provider-{port}", Command([*java, *arguments]))


def count_rejections(provider: Process) -> int:
    provider.assert_running()
    return provider.log.read_text().count("Error registering service with consul")


def is_only_instance(cluster: Cluster, provider: Process, port: int) -> bool:
    provider.assert_running()
    listed = [(instance["port"], instance["status"], instance["health"]) for instance in cluster.instances(SERVICE)]
    return listed == [(port, "up", "healthy")]


class QuorumTest(unittest.TestCase):
    def test_a_provider_is_replaced_during_an_outage(self) -> None:
        PROVIDER.update()

        with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as cleanup:
            cluster = Cluster(pathlib.Path(directory), cleanup, is_secured=False)
            old_port, new_port = cluster.free_port(), cluster.free_port()
            old = start_provider(cluster, old_port)
            eventually(lambda: is_only_instance(cluster, old, old_port), "the old provider is listed")

            cluster.kill(2)
            cluster.kill(3)
            new = start_provider(cluster, new_port)
            eventually(lambda: count_rejections(new), "the new provider is rejected")
            old.stop()
            eventually(lambda: count_rejections(new) > DEFAULT_ATTEMPTS, "the new provider keeps trying")

            cluster.start(2, 3)
            self.assertIn(old_port, [instance["port"] for instance in cluster.instances(SERVICE)])
            eventually(lambda: is_only_instance(cluster, new, new_port), "only the new provider is listed")


if __name__ == "__main__":
    main()
