"""The clusters that are measured. They keep running between runs, so that they stay warm."""

# mypy: allow-untyped-calls

import contextlib
import pathlib
from collections.abc import Iterator
from dataclasses import dataclass

import deploy
from servers import Servers

ROOST = "roost"
SECURED = "secured roost"
LINEARIZABLE = "linearizable roost"
ZOOKEEPER = "zookeeper"
ETCD = "etcd"


@dataclass(frozen=True)
class System:
    """A cluster and the protocol of its clients, which together make a column of a table."""

    cluster: str
    protocol: str
    # The versions of the setup fill in its placeholders.
    heading: str

    @property
    def name(self) -> str:
        return f"{self.cluster}/{self.protocol}"

    @property
    def server(self) -> str:
        return self.cluster if self.cluster in (ZOOKEEPER, ETCD) else ROOST


ROOST_HTTP = System(ROOST, "http", "roost, HTTP")
ROOST_SECURED = System(SECURED, "http", "roost, HTTP with TLS and logins")
ROOST_ZOOKEEPER = System(ROOST, "zookeeper", "roost, ZooKeeper protocol")
ROOST_LINEARIZABLE = System(LINEARIZABLE, "zookeeper", "roost, linearizable ZooKeeper reads")
ROOST_ETCD = System(ROOST, "etcd", "roost, etcd API")
REAL_ZOOKEEPER = System(ZOOKEEPER, "zookeeper", "ZooKeeper {zookeeper}")
REAL_ETCD = System(ETCD, "etcd", "etcd {etcd}")


class Bench:
    """Starts each cluster when a run first needs it."""

    def __init__(self, binary: pathlib.Path, scratch: pathlib.Path) -> None:
        self.binary = binary
        # A directory on the disk that is measured.
        self.scratch = scratch
        self.clusters: dict[str, deploy.Cluster] = {}
        self.stacks: dict[str, contextlib.ExitStack] = {}
        # For each running cluster, the sections and protocols for which it has been warmed up.
        self.warm_for: dict[str, set[tuple[str, str]]] = {}

    def deployment(self, system: System) -> deploy.Deployment:
        """Describes `system` to deploy.py."""
        return deploy.Deployment(
            server=system.server,
            protocol=system.protocol,
            binary=self.binary,
            generator=self.binary,
            options=[],
            is_secure=system.cluster == SECURED,
            directory=self.scratch,
        )

    @contextlib.contextmanager
    def new_cluster(self, system: System) -> Iterator[deploy.Cluster]:
        if system.cluster == LINEARIZABLE:
            with Servers(ROOST, self.binary, self.scratch, options=["--linearizable-reads"]) as servers:
                yield deploy.Ensemble(servers)
            return

        # One open roost cluster serves all protocols, and only the etcd API has to be turned on.
        with deploy.start_cluster(self.deployment(ROOST_ETCD if system.cluster == ROOST else system)) as cluster:
            yield cluster

    def cluster(self, system: System) -> deploy.Cluster:
        if system.cluster not in self.clusters:
            stack = self.stacks[system.cluster] = contextlib.ExitStack()
            self.clusters[system.cluster] = stack.enter_context(self.new_cluster(system))
        return self.clusters[system.cluster]

    def stop(self, name: str) -> None:
        self.clusters.pop(name, None)
        self.warm_for.pop(name, None)
        if stack := self.stacks.pop(name, None):
            stack.close()

    def close(self) -> None:
        for name in list(self.stacks):
            self.stop(name)
