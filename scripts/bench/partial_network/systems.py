"""How to start and query roost, etcd and ZooKeeper."""

import abc
import json
import pathlib
import re
import socket
import subprocess
from typing import Any

from servers import JARS

from .clients import (
    ETCD_PORT,
    REQUEST_TIMEOUT_S,
    ZK_PORT,
    EtcdLease,
    EtcdWriter,
    KazooSession,
    RequestError,
    Session,
    Writer,
    ZkWriter,
    request,
)
from .network import host

# How `roost doctor --json` reports a broken link. The groups are the source and the destination.
BROKEN_LINK_CODE = "broken_link"
BROKEN_LINK_MESSAGE = re.compile(r"node (\d+) cannot reach node (\d+)", re.IGNORECASE)
DOCTOR_TIMEOUT_S = 12


def first_line(command: list[str]) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()[0]


class System(abc.ABC):
    """A kind of server. Methods that contact a node raise OSError if it does not respond."""

    @abc.abstractmethod
    def version(self) -> str:
        """Returns the name and version that the program prints."""

    @abc.abstractmethod
    def configure(self, node: int, nodes: list[int], home: pathlib.Path) -> list[str]:
        """Writes the files of `node` to `home`, and returns its command line."""

    @abc.abstractmethod
    def is_leader(self, node: int) -> bool:
        """Returns whether `node` considers itself the leader."""

    @abc.abstractmethod
    def is_ready(self, node: int) -> bool:
        """Returns whether `node` passes the health check that a load balancer would use."""

    def initialize(self, nodes: list[int]) -> bool:
        """Tries to form a cluster, if that is a separate step. Returns whether it exists."""
        return True

    def writer(self, node: int) -> Writer:
        return ZkWriter(node)

    def session(self, nodes: list[int]) -> Session:
        return KazooSession(nodes)

    def diagnose(self, nodes: list[int]) -> list[dict[str, Any]] | None:
        """Returns the findings of the system's diagnostic command, or None if it has none."""
        return None


class Roost(System):
    """roost in strict mode, with its default settings."""

    HTTP_PORT = 8081
    PEER_PORT = 7081

    def __init__(self, binary: pathlib.Path) -> None:
        self.binary = str(binary.resolve())

    def version(self) -> str:
        return first_line([self.binary, "--version"])

    def configure(self, node: int, nodes: list[int], home: pathlib.Path) -> list[str]:
        lines = [
            f'node = {{ id = {node}, data_dir = "{home}/data" }}',
            f'http.listen = "{host(node)}:{self.HTTP_PORT}"',
            f'peer.listen = "{host(node)}:{self.PEER_PORT}"',
            f'zk.listen = "{host(node)}:{ZK_PORT}"',
            'cluster.secret = "a secret of the benchmark"',
        ]
        (home / "node.toml").write_text("\n".join(lines) + "\n")
        return [self.binary, "serve", "--config", str(home / "node.toml")]

    def initialize(self, nodes: list[int]) -> bool:
        # An earlier attempt may have succeeded although it timed out.
        statuses = [self.status(node) for node in nodes]
        if any(status["cluster_id"] for status in statuses):
            return True

        members = [
            {
                "node": node,
                "peer_addr": f"{host(node)}:{self.PEER_PORT}",
                "http_addr": f"{host(node)}:{self.HTTP_PORT}",
                "zk_addr": f"{host(node)}:{ZK_PORT}",
            }
            for node in nodes
        ]
        body = {"members": members, "mode": "strict"}
        return request(nodes[0], self.HTTP_PORT, "/v1/cluster/init", body, timeout_s=10)[0] == 200

    def status(self, node: int) -> Any:
        status, body = request(node, self.HTTP_PORT, "/v1/cluster?known=true")
        if status != 200:
            raise RequestError(f"{status}: {body}")
        return body

    def is_leader(self, node: int) -> bool:
        return bool(self.status(node)["leader"] == node)

    def is_ready(self, node: int) -> bool:
        return request(node, self.HTTP_PORT, "/readyz")[0] == 200

    def diagnose(self, nodes: list[int]) -> list[dict[str, Any]]:
        endpoints = ",".join(f"http://{host(node)}:{self.HTTP_PORT}" for node in nodes)
        command = [self.binary, "doctor", "--json", "--endpoint", endpoints]
        try:
            # The exit status only says whether a finding is critical.
            result = subprocess.run(command, capture_output=True, text=True, timeout=DOCTOR_TIMEOUT_S, check=False)
        except subprocess.TimeoutExpired:
            return [{"code": "doctor_failed", "message": "timed out"}]

        if not result.stdout:
            return [{"code": "doctor_failed", "message": result.stderr}]
        return list(json.loads(result.stdout)["findings"])


def named_links(findings: list[dict[str, Any]]) -> set[tuple[int, int]]:
    """Returns the source and the destination of each link that `roost doctor` reports as broken."""
    messages = [finding["message"] for finding in findings if finding["code"] == BROKEN_LINK_CODE]
    return {(int(match[1]), int(match[2])) for message in messages for match in BROKEN_LINK_MESSAGE.finditer(message)}


class Etcd(System):
    """The first `etcd` on the PATH, with its default settings."""

    PEER_PORT = 2380

    def version(self) -> str:
        return first_line(["etcd", "--version"]).replace(" Version:", "")

    def configure(self, node: int, nodes: list[int], home: pathlib.Path) -> list[str]:
        members = ",".join(f"{member}=http://{host(member)}:{self.PEER_PORT}" for member in nodes)
        return [
            "etcd",
            f"--name={node}",
            f"--data-dir={home}/data",
            f"--listen-client-urls=http://{host(node)}:{ETCD_PORT}",
            f"--advertise-client-urls=http://{host(node)}:{ETCD_PORT}",
            f"--listen-peer-urls=http://{host(node)}:{self.PEER_PORT}",
            f"--initial-advertise-peer-urls=http://{host(node)}:{self.PEER_PORT}",
            f"--initial-cluster={members}",
        ]

    def is_leader(self, node: int) -> bool:
        status, body = request(node, ETCD_PORT, "/v3/maintenance/status", {})
        return status == 200 and body.get("leader") == body["header"]["member_id"]

    def is_ready(self, node: int) -> bool:
        return request(node, ETCD_PORT, "/health")[0] == 200

    def writer(self, node: int) -> Writer:
        return EtcdWriter(node)

    def session(self, nodes: list[int]) -> Session:
        return EtcdLease(nodes)


class ZooKeeper(System):
    """Debian's ZooKeeper, with the timeouts that the chaos suite uses.

    With those of its sample configuration, a server needs 10 s to notice a silent peer. That is
    twice the session timeout, and most of the fault.
    """

    TIMEOUTS = ("tickTime=500", "syncLimit=4", "initLimit=10")
    CLASS_PATH = ":".join(f"{JARS}/{jar}.jar" for jar in ("zookeeper-jute", "zookeeper", "slf4j-simple"))
    # Many JVMs start at once, and none of them has much to do.
    JAVA = ("java", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-cp", CLASS_PATH)

    def version(self) -> str:
        line = first_line([*self.JAVA, "org.apache.zookeeper.version.VersionInfoMain"])
        return "ZooKeeper " + line.partition("version ")[2].split()[0]

    def configure(self, node: int, nodes: list[int], home: pathlib.Path) -> list[str]:
        lines = [
            *self.TIMEOUTS,
            f"dataDir={home}",
            f"clientPort={ZK_PORT}",
            f"maxSessionTimeout={ZkWriter.SESSION_MS}",
            # All clients have the same address.
            "maxClientCnxns=0",
            "admin.enableServer=false",
            *(f"server.{member}={host(member)}:2888:3888" for member in nodes),
        ]
        (home / "zoo.cfg").write_text("\n".join(lines) + "\n")
        (home / "myid").write_text(f"{node}\n")

        # A server looks up the names of its peers. Without a hosts file, it would try DNS.
        (home / "hosts").write_text("".join(f"{host(member)} {host(member)}\n" for member in nodes))
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        return [*self.JAVA, f"-Djdk.net.hosts.file={home}/hosts", main, str(home / "zoo.cfg")]

    def srvr(self, node: int) -> str:
        with socket.create_connection((host(node), ZK_PORT), REQUEST_TIMEOUT_S) as connection:
            connection.sendall(b"srvr")
            with connection.makefile() as response:
                return response.read()

    def is_leader(self, node: int) -> bool:
        return "Mode: leader" in self.srvr(node)

    def is_ready(self, node: int) -> bool:
        return "Mode: " in self.srvr(node)
