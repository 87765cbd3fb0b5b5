"""The programs in examples/go, with the settings and grants of docs/guides/REGISTER.md."""

import re
from collections.abc import Mapping

from .application import Application
from .cluster import Cluster
from .process import WORK, Command

PROGRAMS = WORK / "go-programs"


class GoApplication(Application):
    is_drained_during_restart = True
    example: str
    # What the example and its library log when they lose a node.
    reconnect_complaint: str
    complaint = re.compile(r'\b(WARN|WARNING|ERROR|FATAL|warning|panic|roost: cannot)\b|"level":"(warn|error)"')

    def __init__(self, cluster: Cluster) -> None:
        name = f"go-{self.example}"
        super().__init__(cluster, name, name)
        self.provider_login = cluster.add_owner(name, self.service)
        self.consumer_login = cluster.add_user(f"{name}-consumer", self.consumer_grant())

    def consumer_grant(self) -> str:
        return f"follow service:{self.service}"

    def settings(self, login: str) -> dict[str, object]:
        secured = {"ROOST_CA": self.cluster.ca, "ROOST_AUTH": login} if login else {}
        return {"ROOST_ENDPOINTS": ",".join(self.cluster.urls("http")), **secured}

    def command(self, role: str, port: int, settings: Mapping[str, object]) -> Command:
        return Command([PROGRAMS / self.example, role], {"SERVICE": self.service, "PORT": port, **settings})

    def provider(self, port: int) -> Command:
        return self.command("provider", port, self.settings(self.provider_login))

    def consumer(self, port: int) -> Command:
        return self.command("consumer", port, self.settings(self.consumer_login))

    def expected_complaints(self) -> Mapping[str, str]:
        return {"leader": self.reconnect_complaint}


class Http(GoApplication):
    example = "http"
    reconnect_complaint = r"trying the next node (?!.*error=.4\d\d)"


class Etcd(GoApplication):
    example = "etcd"
    reconnect_complaint = (
        r"^(?!.*watch failed)"
        r".*(Unavailable|EOF|etcdserver: (no leader|request timed out|server stopped)|context (deadline|canceled))"
    )

    def consumer_grant(self) -> str:
        return f"follow etcd:service/{self.service}/**"

    def settings(self, login: str) -> dict[str, object]:
        secured = {"ETCD_CACERT": self.cluster.ca, "ETCD_USER": login} if login else {}
        return {"ETCD_ENDPOINTS": ",".join(self.cluster.urls("etcd")), **secured}


class Consul(GoApplication):
    example = "consul"
    reconnect_complaint = r"has failed.*(response code: 5\d\d|EOF|timeout|connection|broken pipe)"

    def settings(self, login: str) -> dict[str, object]:
        secured = {"CONSUL_CACERT": self.cluster.ca, "CONSUL_HTTP_TOKEN": login} if login else {}
        return {"CONSUL_HTTP_ADDR": f"{self.cluster.scheme}://{self.cluster.balanced('consul')}", **secured}


class Xds(GoApplication):
    example = "xds"
    reconnect_complaint = "cannot keep the command registered"

    def provider(self, port: int) -> Command:
        server = super().provider(port)
        wrapper = ["roost", "run", "--service", self.service, "--addr", f"127.0.0.1:{port}", "--check", "grpc", "--"]
        return Command([*wrapper, *server.words], server.variables)

    def consumer(self, port: int) -> Command:
        cluster = self.cluster
        options = ""
        if cluster.is_secured:
            files = cluster.ca.parent / self.name
            cluster.roost(f"cert client --dir {files.parent} {self.name}")
            cluster.roost(f"access grant {self.consumer_grant()} --to x509:CN={self.name}")
            options = f"--ca {cluster.ca} --cert {files}.crt --key {files}.key"

        bootstrap = cluster.directory / f"xds-{port}.json"
        bootstrap.write_text(cluster.roost(f"xds bootstrap {options} {cluster.balanced('xds')}"))
        return self.command("consumer", port, {"GRPC_XDS_BOOTSTRAP": bootstrap})


def build(is_long: bool) -> None:
    """scripts/clients/install.sh has built the examples, because other suites need the same libraries."""


def applications(cluster: Cluster, is_long: bool) -> list[Application]:
    return [Http(cluster), Etcd(cluster), Consul(cluster), Xds(cluster)]
