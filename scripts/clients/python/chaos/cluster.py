"""Three nodes in strict mode that require TLS and logins, each in its own network namespace."""

import base64
import contextlib
import http.client
import json
import pathlib
import signal
import ssl
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from balancer_network import NODES, PORT, Host, Process, ip
from suite import wait_for

# The suite's own address in the clients' network, where the balancer's clients connect.
FRONT_ADDRESS = "10.1.0.254"
# Only a cluster that has stopped takes this long. A debug build can need a minute to catch up on a busy machine.
PATIENCE_S = 120
POLL_INTERVAL_S = 0.1

T = TypeVar("T")
Headers = dict[str, str] | None


def eventually(condition: Callable[[], T | None], what: str) -> T:
    """Like `wait_for`, but does not keep the nodes busy."""
    return wait_for(lambda: condition() or time.sleep(POLL_INTERVAL_S), what, PATIENCE_S)


def new_key() -> dict[str, str]:
    return {"Idempotency-Key": uuid.uuid4().hex}


def endpoints_of(*nodes: int) -> str:
    return ",".join(f"https://10.0.0.{node}:{PORT}" for node in nodes)


class SecuredCluster:
    """The nodes replicate over a network of their own, so clients still reach a node that is cut off."""

    def __init__(self, directory: pathlib.Path, cleanup: contextlib.ExitStack, settings: str) -> None:
        self.directory = directory
        self.ca = directory / "ca.crt"
        self.admin = ""
        # The nodes without a fault.
        self.healthy = list(NODES)
        self._cleanup = cleanup

        ip("link add name peers up type bridge", f"address add {FRONT_ADDRESS}/24 dev clients")
        ip("address flush dev nodes", "address add 10.0.0.254/24 dev nodes")
        self.command("cert", "ca", "--dir", directory)
        self.processes = {node: self._start(node, settings) for node in NODES}

        tls = ssl.create_default_context(cafile=self.ca)
        self._connections = {
            node: http.client.HTTPSConnection(f"10.0.0.{node}", PORT, timeout=PATIENCE_S, context=tls) for node in NODES
        }
        self.wait_until_all_pass("/healthz")
        members = [f"--member={node}=10.2.0.{node}:7081,10.0.0.{node}:{PORT}" for node in NODES]
        self.command("init", "--strict", *members)
        self.wait_until_all_pass("/readyz")

        self.admin = self._add_user("admin", "administer", "/**")
        self.command("access", "require", "--force")

    def _start(self, node: int, settings: str) -> Process:
        host = Host(node)
        host.plug_in("nodes", f"10.0.0.{node}")
        host.plug_in("peers", f"10.2.0.{node}")
        certificate, key = self.issue_certificate(f"10.0.0.{node}", f"10.2.0.{node}")

        config = self.directory / f"{node}.toml"
        config.write_text(f"""
            node = {{ id = {node}, data_dir = "{self.directory}/{node}" }}
            http = {{ listen = "10.0.0.{node}:{PORT}", tls = "required" }}
            peer = {{ listen = "10.2.0.{node}:7081", tls = "required" }}
            tls = {{ ca = "{self.ca}", certificate = "{certificate}", key = "{key}" }}
            cluster.secret = "only for this suite's namespace"
            {settings}
        """)
        return self.spawn(*host.prefix, "roost", "serve", "--config", config)

    def issue_certificate(self, *addresses: str) -> tuple[str, str]:
        """Returns the files of a new certificate and of its key."""
        self.command("cert", "node", "--dir", self.directory, *addresses)
        return f"{self.directory}/{addresses[0]}.crt", f"{self.directory}/{addresses[0]}.key"

    def _add_user(self, name: str, permission: str, pattern: str) -> str:
        password = f"the-password-of-{name}"
        self.ask("PUT", f"/v1/access/users/{name}", {"password": password})
        self.ask("PUT", f"/v1/access/grants/{name}", {"may": permission, "pattern": pattern, "to": [f"user:{name}"]})
        return f"{name}:{password}"

    def add_application(self, name: str) -> list[str]:
        """Creates a user who may only use `/name`. Returns the prefix that runs a command as that user."""
        return ["env", f"ROOST_CA={self.ca}", f"ROOST_AUTH={self._add_user(name, 'write', f'/{name}/**')}"]

    def spawn(self, *command: object, **options: Any) -> Process:
        """Starts a process that stops with the cluster."""
        process = Process(*command, **options)
        self._cleanup.callback(process.stop)
        return process

    def command(self, *arguments: object) -> None:
        login = [f"ROOST_AUTH={self.admin}"] if self.admin else []
        command = ["env", f"ROOST_CA={self.ca}", *login, "roost", *arguments]
        Process(*command, endpoint=endpoints_of(1)).expect_success()

    def request(self, node: int, method: str, url: str, body: object = None, headers: Headers = None) -> Any:
        """Returns the JSON of a node's response to the administrator, or `None` if the node is unavailable."""
        assert self.processes[node].poll() is None, self.processes[node].describe()
        headers = dict(headers or {})
        if self.admin:
            headers["Authorization"] = f"Basic {base64.b64encode(self.admin.encode()).decode()}"

        connection = self._connections[node]
        try:
            connection.request(method, url, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read()
        except (OSError, http.client.HTTPException):
            connection.close()
            return None

        if response.status == 429 or response.status >= 500:
            return None
        assert response.status < 300, f"{method} {url}: {response.status} {text[:500]!r}"
        return json.loads(text)

    def ask(self, method: str, url: str, body: object = None, headers: Headers = None) -> Any:
        """Sends a request to a healthy node, and waits out an election."""
        return eventually(lambda: self.request(self.healthy[0], method, url, body, headers), f"{method} {url}")

    def create(self, path: str) -> None:
        self.ask("POST", f"/v1/znodes{path}?parents=true", headers=new_key())

    def wait_until_all_pass(self, check: str) -> None:
        eventually(lambda: all(self.request(node, "GET", check) for node in NODES), f"all nodes pass {check}")

    def leader(self) -> int:
        return eventually(lambda: self.ask("GET", "/v1/cluster")["leader"], "a leader")

    def follower(self) -> int:
        return self.leader() % len(NODES) + 1

    @contextlib.contextmanager
    def _without(self, *nodes: int) -> Iterator[None]:
        self.healthy = [node for node in self.healthy if node not in nodes]
        yield
        self.healthy += nodes

    @contextlib.contextmanager
    def cut_off(self, *nodes: int) -> Iterator[None]:
        with self._without(*nodes):
            ip(*(f"link set peers{node} nomaster" for node in nodes))
            yield
            ip(*(f"link set peers{node} master peers" for node in nodes))

    @contextlib.contextmanager
    def frozen(self, node: int) -> Iterator[None]:
        with self._without(node):
            self.processes[node].send_signal(signal.SIGSTOP)
            yield
            self.processes[node].send_signal(signal.SIGCONT)
