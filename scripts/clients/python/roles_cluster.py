"""A secured, strict cluster for the suite `roles`, with the users and grants that the manual prints."""

import base64
import json
import os
import pathlib
import re
import shlex
import ssl
import subprocess
import unittest
import urllib.error
import urllib.request

import roost
from consul import Consul
from dev_cluster import DevCluster
from kazoo.client import KazooClient
from suite import PATIENCE_S

DOCS = pathlib.Path(__file__).parents[3] / "docs"


def manual_commands(page: str, start: str) -> list[str]:
    """Returns the commands on a page that begin with `roost START`, without that first word."""
    # A quoted argument can span lines.
    commands = re.findall(rf"^ *roost ({start}(?:'[^']*'|[^'\n#>])*)", (DOCS / page).read_text(), re.MULTILINE)
    assert commands, f"{page} has no `roost {start}`"
    return commands


def suggested(text: str) -> list[str]:
    """Returns the commands that a message suggests, without the word `roost`."""
    return re.findall(r"`roost ([^`]+)`", text)


class Role:
    """A user, and the clients through which it works."""

    def __init__(self, cluster: DevCluster, login: str) -> None:
        self.ready = cluster.ready
        self.login = login
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("ROOST_")}
        self.environment.update(ROOST_ENDPOINTS=self.ready["endpoints"][0], ROOST_CA=self.ready["ca"], ROOST_AUTH=login)

    def run(self, command: str) -> subprocess.CompletedProcess:
        words = ["roost", "--timeout", f"{PATIENCE_S}s", *shlex.split(command)]
        return subprocess.run(words, env=self.environment, input="", capture_output=True, text=True, check=False)

    def ok(self, command: str) -> str:
        """Runs a command that must succeed, and returns all of its output."""
        result = self.run(command)
        assert result.returncode == 0, f"roost {command}: {result.stdout}{result.stderr}"
        return result.stdout + result.stderr

    def fails(self, command: str) -> str:
        """Runs a command that must be refused, and returns all of its output."""
        result = self.run(command)
        assert result.returncode not in (0, 2), f"roost {command}: {result.stdout}{result.stderr}"
        return result.stdout + result.stderr

    def request(self, method: str, path: str, body: object = None, session: str = "") -> tuple[int, dict]:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.ready["endpoints"][0] + path, data, method=method)
        request.add_header("Authorization", f"Basic {base64.b64encode(self.login.encode()).decode()}")
        if session:
            request.add_header("Roost-Session", session)

        context = ssl.create_default_context(cafile=self.ready["ca"])
        try:
            response = urllib.request.urlopen(request, timeout=PATIENCE_S, context=context)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, json.load(response)

    def open_session(self) -> str:
        """Returns the token of a session that outlasts a test without heartbeats."""
        return self.request("POST", "/v1/sessions", {"timeout_ms": 300_000})[1]["token"]

    def register(self, service: str, port: int = 9001) -> tuple[int, dict]:
        instance = {"id": f"{service}-{port}", "host": "127.0.0.1", "port": port}
        return self.request("POST", f"/v1/services/{service}/providers", instance, self.open_session())

    def statuses(self, service: str) -> list[str]:
        """Returns the status of each instance of a service."""
        status, body = self.request("GET", f"/v1/services/{service}")
        assert status in (200, 404), body
        return [instance["status"] for instance in body.get("providers", [])]


class RolesTest(unittest.TestCase):
    """Each subclass gets a new cluster. It has one node, so that every read sees the latest grant."""

    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster = DevCluster(1, "--secure", "--strict")
        cls.addClassCleanup(cls.cluster.stop)
        cls.ready = cls.cluster.ready

        cls.admin = Role(cls.cluster, cls.ready["auth"])
        cls.owner = cls.add_user("web --group web")
        cls.consumer = cls.add_user("shop")
        cls.on_call = cls.add_user("ann --group on-call")
        cls.admin.ok(manual_commands("operations/SECURITY.md", "access grant steer")[0])

        # The stranger is the owner of another service.
        cls.stranger = cls.add_user("eve")
        cls.admin.ok("access grant register service:other --to user:eve")

    @classmethod
    def add_user(cls, arguments: str) -> Role:
        return Role(cls.cluster, cls.admin.ok(f"access user {arguments}").splitlines()[0])

    def add_service(self, name: str) -> None:
        """Gives a service its owner and its consumer, as the installation guide does for `web`."""
        for command in manual_commands("operations/INSTALL.md", "(?:access grant|policy set admission)"):
            self.admin.ok(re.sub(r"(service:|admission )web", rf"\g<1>{name}", command))

    def kazoo(self, role: Role) -> KazooClient:
        credentials = [("digest", role.login)]
        client = KazooClient(self.ready["zk"], PATIENCE_S, use_ssl=True, ca=self.ready["ca"], auth_data=credentials)
        self.addCleanup(client.close)
        self.addCleanup(client.stop)
        client.start(PATIENCE_S)
        return client

    def consul(self, role: Role) -> Consul:
        host, port = self.ready["consul"].removeprefix("https://").split(":")
        return Consul(host, int(port), token=role.login, scheme="https", verify=self.ready["ca"])

    def library(self, role: Role) -> roost.Client:
        return roost.Client(self.ready["endpoints"], auth=role.login, ca=self.ready["ca"], timeout=PATIENCE_S)

    def start(self, *command: object, **variables: str) -> subprocess.Popen:
        pipe = subprocess.PIPE
        program = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=os.environ | variables)
        self.addCleanup(program.wait)
        self.addCleanup(program.kill)
        return program

    def findings(self) -> list[dict]:
        return json.loads(self.admin.run("--json doctor").stdout)["findings"]
