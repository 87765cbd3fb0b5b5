"""Three nodes as INSTALL.md sets them up: with `roost prepare`, and with a user for each service."""

# mypy: allow-untyped-calls

import base64
import contextlib
import http.client
import json
import pathlib
import re
import shlex
import socket
import ssl
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator
from typing import Any

HOSTS = ("127.0.0.1", "127.0.0.2", "127.0.0.3")
# The ports that `roost prepare` chooses for HTTP, for the other nodes, and for ZooKeeper clients.
DEFAULT_PORTS = ("8081", "7081", "2181")
START_S = 60


class PreparedCluster:
    """The nodes differ from installed ones only in the addresses on which they listen."""

    def __init__(self, binary: pathlib.Path, directory: pathlib.Path, ports: dict[str, int]) -> None:
        self.binary = binary
        self.directory = directory
        self.ports = ports
        self.processes: list[subprocess.Popen[bytes]] = []

        command = [str(binary), "prepare", "--dir", str(directory), *HOSTS]
        subprocess.run(command, env={}, stdout=subprocess.DEVNULL, check=True)
        for host in HOSTS:
            home = directory / host
            config = self.replace_ports((home / "node.toml").read_text()).replace("0.0.0.0", host)
            config = config.replace("/etc/roost", str(home)).replace("/var/lib/roost", str(home / "data"))
            (home / "node.toml").write_text(config)

        words = shlex.split(self.replace_ports((directory / "env").read_text()), comments=True)
        self.env = dict(word.split("=", 1) for word in words if word != "export")
        for name, port in (("ROOST_HTTP", ports["8081"]), ("ROOST_ZK", ports["2181"])):
            self.env[name] = ",".join(f"{host}:{port}" for host in HOSTS)

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]

    def replace_ports(self, text: str) -> str:
        return re.sub(rf":({'|'.join(self.ports)})\b", lambda match: f":{self.ports[match[1]]}", text)

    def kill(self) -> None:
        for process in self.processes:
            process.kill()
        while self.processes:
            self.processes.pop().wait()

    def restart(self) -> None:
        """Kills the nodes that are running, and starts all of them. Does not wait until they serve."""
        self.kill()
        for host in HOSTS:
            home = self.directory / host
            command = ["setpriv", "--pdeathsig", "KILL", str(self.binary), "serve", "--config", str(home / "node.toml")]
            with (home / "log").open("ab") as log:
                self.processes.append(subprocess.Popen(command, env={}, stdout=log, stderr=log))

    def connect(self, host: str) -> contextlib.closing[http.client.HTTPSConnection]:
        context = ssl.create_default_context(cafile=self.env["ROOST_CA"])
        return contextlib.closing(http.client.HTTPSConnection(host, self.ports["8081"], timeout=START_S, context=context))

    def responds(self, host: str, path: str) -> bool:
        with contextlib.suppress(OSError), self.connect(host) as connection:
            connection.request("GET", path)
            return connection.getresponse().status == http.client.OK
        return False

    def wait_for(self, path: str) -> None:
        deadline = time.monotonic() + START_S
        for host, process in zip(HOSTS, self.processes):
            while not self.responds(host, path):
                if process.poll() is not None or time.monotonic() > deadline:
                    raise SystemExit(f"bench: a node does not start: {(self.directory / host / 'log').read_text()}")
                time.sleep(0.1)

    def initialize(self) -> None:
        self.wait_for("/healthz")
        subprocess.run([str(self.binary), "init", "--strict"], env=self.env, stdout=subprocess.DEVNULL, check=True)
        self.wait_for("/readyz")

    def add_owners(self, services: Iterable[str], chosen_password: str | None = None) -> list[str]:
        """Gives each service a user who owns it, and who may follow all services. Returns their logins."""
        administrator = (self.directory / "login").read_bytes().strip()
        headers = {"Authorization": f"Basic {base64.b64encode(administrator).decode()}"}

        def put(path: str, **body: object) -> Any:
            # A busy machine can cause an election.
            deadline = time.monotonic() + START_S
            while True:
                connection.request("PUT", f"/v1/{path}", json.dumps(body), headers)
                response = connection.getresponse()
                result = json.load(response)
                if response.status < http.client.INTERNAL_SERVER_ERROR or time.monotonic() > deadline:
                    break
                time.sleep(0.1)

            if response.status >= http.client.BAD_REQUEST:
                raise SystemExit(f"bench: {path}: {result}")
            return result

        logins = []
        with self.connect(HOSTS[0]) as connection:
            for name in services:
                user = put(f"access/users/{name}", password=chosen_password, new_password=not chosen_password, groups=[name])
                logins.append(f"{name}:{chosen_password or user['password']}")

                team = [f"group:{name}"]
                put(f"access/grants/{name}-register", may="register", pattern=f"service:{name}", to=team)
                put(f"access/grants/{name}-follow", may="follow", pattern="service:*", to=team)
                put(f"policies/admission/{name}", pattern=f"service:{name}", allow=[{"who": team}], reason="ownership")
        return logins


@contextlib.contextmanager
def reserve_port() -> Iterator[int]:
    """Keeps the kernel from giving a port to anybody else. A node can still listen on it."""
    with socket.socket() as holder:
        holder.bind(("", 0))
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        yield holder.getsockname()[1]


@contextlib.contextmanager
def start(binary: pathlib.Path, parent: pathlib.Path | None) -> Iterator[PreparedCluster]:
    """Runs a cluster in strict mode, with its files below `parent`."""
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-roost-", dir=parent))
        ports = {default: stack.enter_context(reserve_port()) for default in DEFAULT_PORTS}
        cluster = PreparedCluster(binary, pathlib.Path(directory).resolve() / "cluster", ports)

        stack.callback(cluster.kill)
        cluster.restart()
        cluster.initialize()
        yield cluster
