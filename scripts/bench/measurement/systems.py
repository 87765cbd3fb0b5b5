"""The clusters that are measured. Each column of a table has its own, which stays warm between runs."""

import contextlib
import pathlib
from collections.abc import Collection
from dataclasses import dataclass

import deploy

ROOST = "roost"
SECURED = "secured roost"
LINEARIZABLE = "linearizable roost"
ZOOKEEPER = "zookeeper"
SECURED_ZOOKEEPER = "secured zookeeper"
ETCD = "etcd"


@dataclass(frozen=True)
class System:
    """A kind of cluster and the protocol of its clients, which together make a column of a table."""

    cluster: str
    protocol: str
    # The versions of the setup fill in its placeholders.
    heading: str

    @property
    def name(self) -> str:
        return f"{self.cluster}/{self.protocol}"

    @property
    def server(self) -> str:
        return {ZOOKEEPER: ZOOKEEPER, SECURED_ZOOKEEPER: ZOOKEEPER, ETCD: ETCD}.get(self.cluster, ROOST)

    @property
    def is_secure(self) -> bool:
        return self.cluster in (SECURED, SECURED_ZOOKEEPER)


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
        # For each running cluster, the sections for which it has been warmed up.
        self.warm_for: dict[str, set[str]] = {}

    def deployment(self, system: System) -> deploy.Deployment:
        """Describes `system` to deploy.py."""
        return deploy.Deployment(
            server=system.server,
            protocol=system.protocol,
            binary=self.binary,
            generator=self.binary,
            options=[],
            is_secure=system.is_secure,
            has_linearizable_reads=system.cluster == LINEARIZABLE,
            directory=self.scratch,
        )

    def new_cluster(self, system: System) -> contextlib.AbstractContextManager[deploy.Cluster]:
        return deploy.start_cluster(self.deployment(system))

    def cluster(self, system: System) -> deploy.Cluster:
        if system.name not in self.clusters:
            stack = self.stacks[system.name] = contextlib.ExitStack()
            self.clusters[system.name] = stack.enter_context(self.new_cluster(system))
        return self.clusters[system.name]

    def begin_section(self, names: Collection[str]) -> None:
        """Leaves either all or none of the named clusters running, and stops the others.

        Earlier loads change how fast a cluster is, so all columns of a table must have been through
        the same sections.
        """
        kept = names if all(name in self.clusters for name in names) else ()
        for name in list(self.stacks):
            if name not in kept:
                self.stop(name)

    def stop(self, name: str) -> None:
        self.clusters.pop(name, None)
        self.warm_for.pop(name, None)
        if stack := self.stacks.pop(name, None):
            stack.close()

    def close(self) -> None:
        for name in list(self.stacks):
            self.stop(name)
