"""A strict cluster of three nodes with all listeners, either open or secured as docs/operations/INSTALL.md describes."""

import contextlib
import json
import pathlib
import re
import shlex
import ssl
import subprocess
import threading
import urllib.request

from ports import APART, BLOCK, HOST, Ports
from suite import PATIENCE_S

from .process import WORK, Command, Process, accepts_connections, environment_with, eventually

NODES = (1, 2, 3)
LISTENERS = ("http", "peer", "zk", "etcd", "consul", "eureka", "nacos", "xds")

ONE_MACHINE = """
# Consul's health checks may target a loopback address only if its network is listed.
[probe]
networks = ["127.0.0.0/8"]

# JVMs that start can stall the nodes for longer than the defaults allow, which would add outages to every step.
[raft]
heartbeat_ms = 300
election_ms_min = 1500
election_ms_max = 3000
"""


class Cluster:
    def __init__(self, directory: pathlib.Path, cleanup: contextlib.ExitStack, is_secured: bool) -> None:
        self.directory = directory
        self.is_secured = is_secured
        self.scheme = "https" if is_secured else "http"
        self._prepared = directory / "cluster"
        self.ca = self._prepared / "ca.crt"
        self._cleanup = cleanup
        self._variables: dict[str, object] = {}
        self._nodes: dict[int, Process] = {}
        self._balancers: dict[str, str] = {}
        self._balancers_lock = threading.Lock()

        self._ports = Ports()
        cleanup.callback(self._ports.release)
        self._free_ports = list(range(self._ports.base - APART, self._ports.base - APART + BLOCK - 1))

        self.roost(f"prepare {HOST},localhost --dir {self._prepared} --config-dir {self._prepared / HOST}")
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca))
        self._http = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)
        self._variables["ROOST_ENDPOINTS"] = ",".join(self.urls("http"))
        if is_secured:
            self._variables.update(ROOST_CA=self.ca, ROOST_AUTH_FILE=self._prepared / "login")

        self._initialize()

    def _initialize(self) -> None:
        for node in NODES:
            (self.directory / f"node-{node}.toml").write_text(self._configuration(node))
        self.start(*NODES, check="/healthz")

        members = zip(NODES, self.addresses("peer"), self.addresses("http"), self.addresses("zk"))
        self.roost("init --strict " + " ".join("--member {}={},{},{}".format(*member) for member in members))
        self._wait_until_all_pass("/readyz")

    def _configuration(self, node: int) -> str:
        """Adapts the file from `roost prepare`, so that three nodes fit on one machine."""
        text = (self._prepared / HOST / "node.toml").read_text()
        text = text.replace("\nid = 1\n", f"\nid = {node}\n").replace("/var/lib/roost", f"{self.directory}/node-{node}")
        for listener in LISTENERS:
            address = f"{HOST}:{self._port(listener, node)}"
            text = re.sub(rf"(\[{listener}\]\n)(# )?listen = .*", rf'\1listen = "{address}"', text)

        if not self.is_secured:
            text = re.sub(r"(?m)^(tls|certificate|key|ca|administrator) = .*", "", text)
        return text + ONE_MACHINE

    def _port(self, listener: str, node: int) -> int:
        return self._ports.base + 10 * LISTENERS.index(listener) + node

    def addresses(self, listener: str) -> list[str]:
        return [f"{HOST}:{self._port(listener, node)}" for node in NODES]

    def urls(self, listener: str) -> list[str]:
        return [f"{self.scheme}://{address}" for address in self.addresses(listener)]

    def balanced(self, listener: str) -> str:
        """Returns one address that leads to all nodes, which the manual asks for with Consul and xDS clients."""
        with self._balancers_lock:
            if listener not in self._balancers:
                self._balancers[listener] = self._start_balancer(listener)
            return self._balancers[listener]

    def _start_balancer(self, listener: str) -> str:
        address = f"{HOST}:{self.free_port()}"
        tls = f"check-ssl verify required ca-file {self.ca}" if self.is_secured else ""
        lines = [
            "global", "maxconn 500", "nbthread 1",
            "defaults", "mode tcp", "timeout connect 2s", "timeout client 1h", "timeout server 1h",
            "listen roost", f"bind {address}", "option httpchk GET /readyz", "option allbackups", "option redispatch 1",
        ]  # fmt: skip
        for node, target in zip(NODES, self.addresses(listener)):
            lines.append(f"server roost-{node} {target} check port {self._port('http', node)} inter 2s fall 2 {tls}")
            lines.append(f"server stale-{node} {target} backup")

        config = self.directory / f"haproxy-{listener}.cfg"
        config.write_text("\n".join(lines) + "\n")
        self.spawn(config.stem, Command([WORK / "haproxy/usr/sbin/haproxy", "-db", "-f", config]))
        eventually(lambda: accepts_connections(address), f"HAProxy listens on {address}")
        return address

    def free_port(self) -> int:
        return self._free_ports.pop()

    def spawn(self, name: str, command: Command) -> Process:
        """Starts a process that logs to NAME.log, and ends with the cluster."""
        process = Process(command, self.directory / f"{name}.log")
        self._cleanup.callback(process.crash)
        return process

    def roost(self, arguments: str, check: bool = True) -> str:
        """Runs `roost` as the administrator, and returns its standard output."""
        words = ["roost", "--timeout", f"{PATIENCE_S}s", *shlex.split(arguments)]
        environment = environment_with(self._variables)
        result = subprocess.run(words, env=environment, input="", capture_output=True, text=True, check=False)
        assert result.returncode == 0 or not check, f"roost {arguments}: {result.stdout}{result.stderr}"
        return result.stdout

    def add_user(self, name: str, *grants: str) -> str:
        """Creates a user with grants such as `follow service:web`. Returns NAME:PASSWORD, or "" in an open cluster."""
        if not self.is_secured:
            return ""

        login = self.roost(f"access user {name} --group {name}").splitlines()[0]
        for grant in grants:
            self.roost(f"access grant {grant} --to user:{name}")
        return login

    def add_owner(self, name: str, service: str, *grants: str) -> str:
        """Like `add_user`, and also reserves a service for the user's group, as the installation guide does."""
        login = self.add_user(name, *grants)
        if self.is_secured:
            rule = json.dumps({"pattern": f"service:{service}", "allow": [{"who": [f"group:{name}"]}]})
            self.roost(f"access grant register service:{service} --to group:{name}")
            self.roost(f"policy set admission {name} '{rule}' --reason ownership")
        return login

    def instances(self, service: str) -> list[dict]:
        return json.loads(self.roost(f"--json service get {service}", check=False) or "{}").get("providers", [])

    def leader(self) -> int:
        healthy = re.compile(r"accepts writes.*?leader (\d)")
        return int(eventually(lambda: healthy.match(self.roost("status", check=False)), "a leader")[1])

    def start(self, *nodes: int, check: str = "/readyz") -> None:
        for node in nodes:
            self._nodes[node] = self.spawn(f"node-{node}", Command(["roost", "serve", "--config", f"node-{node}.toml"]))
        self._wait_until_all_pass(check)

    def stop(self, node: int) -> None:
        self._nodes[node].stop()

    def kill(self, node: int) -> None:
        self._nodes[node].crash()

    def _wait_until_all_pass(self, check: str) -> None:
        eventually(lambda: all(self._passes(node, check) for node in NODES), f"all nodes pass {check}")

    def _passes(self, node: int, check: str) -> bool:
        self._nodes[node].assert_running()
        try:
            self._http.open(self.urls("http")[node - 1] + check, timeout=PATIENCE_S).close()
        except OSError:
            return False
        return True
