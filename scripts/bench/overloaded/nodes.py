"""Queries and throttles the nodes of a running cluster."""

# mypy: allow-untyped-calls

import base64
import contextlib
import http.client
import json
import re
import ssl
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import deploy
import prepared
import storm

REQUEST_TIMEOUT_S = 10
REQUEST_ERRORS = (OSError, http.client.HTTPException)


class StatusError(http.client.HTTPException):
    def __init__(self, status: int, path: str, body: bytes) -> None:
        super().__init__(f"{path}: status {status}: {body[:200]!r}")
        self.status = status


def connect(address: str, timeout_s: float = REQUEST_TIMEOUT_S) -> http.client.HTTPConnection:
    """Returns a connection that opens on first use, and again after it has been closed."""
    return http.client.HTTPConnection(address, timeout=timeout_s)


def read_body(connection: http.client.HTTPConnection, path: str) -> bytes:
    response = connection.getresponse()
    body = response.read()
    if response.status >= http.client.BAD_REQUEST:
        raise StatusError(response.status, path, body)
    return body


def call(connection: http.client.HTTPConnection, method: str, path: str, token: str = "", **body: object) -> Any:
    """Sends a request, in the session of `token` if there is one. Returns the JSON response."""
    headers = {"Roost-Session": token} if token else {}
    connection.request(method, path, json.dumps(body).encode() if body else None, headers)
    return json.loads(read_body(connection, path))


def http_addresses(cluster: deploy.Cluster) -> list[str]:
    return cluster.env["ROOST_HTTP"].split(",")


def read_metric(cluster: deploy.Cluster, name: str) -> list[int]:
    """Returns the metric's value on each node."""
    login = cluster.env.get("ROOST_AUTH")
    if isinstance(cluster, prepared.PreparedCluster):
        login = (cluster.directory / "login").read_text().strip()
    headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"} if login else {}

    values = []
    for address in http_addresses(cluster):
        connection = connect(address)
        if login:
            context = ssl.create_default_context(cafile=cluster.env["ROOST_CA"])
            connection = http.client.HTTPSConnection(address, timeout=REQUEST_TIMEOUT_S, context=context)

        with contextlib.closing(connection):
            connection.request("GET", "/metrics", headers=headers)
            text = read_body(connection, "/metrics").decode()
        values.append(int(re.findall(rf"^{name} (\d+)", text, re.MULTILINE)[0]))
    return values


class MetricGrowth:
    """Tracks how much a metric grows from phase to phase. `combine` merges the values of the nodes."""

    def __init__(self, cluster: deploy.Cluster, figure: str, metric: str, combine: Callable[[list[int]], int]) -> None:
        self.figure = figure
        self.read = lambda: combine(read_metric(cluster, metric))
        self.last: int | None = self.read()

    def take(self) -> dict[str, int]:
        """Returns the growth since the last call, or nothing if a node was too busy to respond."""
        before = self.last
        try:
            self.last = self.read()
        except REQUEST_ERRORS:
            self.last = None
        return {} if before is None or self.last is None else {self.figure: self.last - before}


def track_log_entries(cluster: deploy.Cluster) -> MetricGrowth:
    return MetricGrowth(cluster, "entries", "roost_raft_last_log_index", max)


@contextlib.contextmanager
def cpu_limit(cores: float) -> Iterator[Callable[[Sequence[int]], None]]:
    """Yields a function that makes processes share `cores`. They must exit before the block ends.

    A cluster can thus start at full speed, and is only throttled for the measurement.
    """
    group = storm.limited_group(cores)
    if group is None:
        raise SystemExit("throttling requires root, and a writable cgroup file system")

    def throttle(pids: Sequence[int]) -> None:
        for pid in pids:
            (group / "cgroup.procs").write_text(str(pid))

    try:
        yield throttle
    finally:
        group.rmdir()
