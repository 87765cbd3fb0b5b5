"""What the suites for Consul's keys share: raw requests, child processes, and a load balancer for the ensemble."""

import contextlib
import http.client
import json
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import unittest
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from suite import PATIENCE_S, start, wait_for

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent))
from ports import HOST, Ports

ADDRESSES = os.environ["ROOST_CONSUL"].split(",")
WORK = pathlib.Path(os.environ["work"])
CONSUL = WORK / "go" / "bin" / "consul"

T = TypeVar("T")
Argument = str | pathlib.Path


@dataclass
class Response:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def index(self) -> int:
        return int(self.headers["X-Consul-Index"])

    def json(self) -> Any:
        return json.loads(self.body)


def request(address: str, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Response:
    """Sends one request. A body that is not bytes is sent as JSON."""
    if body is not None and not isinstance(body, bytes):
        body = json.dumps(body).encode()

    with contextlib.closing(http.client.HTTPConnection(address, timeout=2 * PATIENCE_S)) as connection:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())


def status_of(address: str, path: str) -> int | None:
    """Returns the status of a GET request, or None if nothing listens at the address."""
    try:
        return request(address, "GET", path).status
    except (OSError, http.client.HTTPException):
        return None


class ProcessTest(unittest.TestCase):
    """A test with its own key prefix, directory and ports. Its processes end with it."""

    def setUp(self) -> None:
        self.prefix = f"test-{uuid.uuid4().hex[:8]}"
        directory = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        self.dir = pathlib.Path(directory.name)
        self.ports = Ports()
        self.addCleanup(directory.cleanup)
        self.addCleanup(self.ports.release)
        self.addCleanup(start, 1, 2, 3)

    def address(self, offset: int) -> str:
        return f"{HOST}:{self.ports.base + offset}"

    def environment(self, **variables: str) -> dict[str, str]:
        """Returns an environment without the proxies, credentials and settings of whoever runs the test."""
        return {"PATH": os.environ["PATH"], "HOME": str(self.dir), "CHECKPOINT_DISABLE": "1", **variables}

    def spawn(self, name: str, *command: Argument, **variables: str) -> subprocess.Popen[bytes]:
        """Starts a process in its own group. Its output goes to NAME.log in the test's directory."""
        with (self.dir / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                cwd=self.dir,
                env=self.environment(**variables),
                start_new_session=True,
            )
        self.addCleanup(self.kill_group, process)
        return process

    @staticmethod
    def kill_group(process: subprocess.Popen[bytes]) -> None:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def run_command(self, *command: Argument, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            cwd=self.dir,
            env=self.environment(**variables),
            timeout=4 * PATIENCE_S,
            check=False,
        )

    def output_of(self, *command: Argument, **variables: str) -> str:
        """Runs a command that must succeed."""
        result = self.run_command(*command, **variables)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)
        return result.stdout

    def wait_until(self, condition: Callable[[], T], what: str, patience_s: float = 2 * PATIENCE_S) -> T:
        """Waits for a condition. If it never holds, the failure shows the end of each log."""
        try:
            return wait_for(condition, what, patience_s)
        except AssertionError as error:
            logs = sorted(self.dir.glob("*.log"))
            tails = [f"--- {log.name}\n{log.read_text(errors='replace')[-3000:]}" for log in logs]
            raise AssertionError("\n".join([str(error), *tails])) from None

    def start_load_balancer(self) -> str:
        """Starts HAProxy in front of all nodes, as the manual recommends, and returns its address."""
        address = self.address(90)
        servers = "".join(f"  server node{number} {node}\n" for number, node in enumerate(ADDRESSES, 1))
        (self.dir / "haproxy.cfg").write_text(
            "global\n  maxconn 200\n"
            f"listen consul\n  bind {address}\n  mode tcp\n  retries 5\n  option redispatch 1\n"
            f"  timeout connect 5s\n  timeout client 5m\n  timeout server 5m\n{servers}"
        )

        self.spawn("haproxy", WORK / "haproxy" / "usr" / "sbin" / "haproxy", "-db", "-f", "haproxy.cfg")
        self.wait_until(lambda: status_of(address, "/v1/status/leader") == 200, "HAProxy listens")
        return address
