"""A cluster in which the link to a node can be narrowed, and the clients that write to it."""

import base64
import contextlib
import http.client
import json
import os
import pathlib
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Callable
from functools import partial

from imperfect.cluster import Cluster, Setup, responds
from partial_network.clients import request
from partial_network.network import host
from partial_network.systems import Roost
from partial_network.trial import TrialError, wait_until

# How long a packet may wait in front of a narrow link before it is dropped.
QUEUE_MS = 400
WRITE_TIMEOUT_S = 60
POLL_INTERVAL_S = 0.2


class NarrowCluster(Cluster):
    """Three nodes with default settings. Node 1 is the leader."""

    def __init__(self, setup: Setup, old_nodes: list[int], disk_mib: int | None = None) -> None:
        """`old_nodes` run the old binary. With `disk_mib`, each node has a disk of that size."""
        self.old_nodes = old_nodes
        self.disk_mib = disk_mib
        self.earlier_detours = 0
        super().__init__(setup)
        subprocess.run(self.command(1, "transfer", "--to", "1"), stdout=subprocess.DEVNULL, check=True)

    def data_dir(self, node: int) -> pathlib.Path:
        return self.root / f"node{node}" / "data"

    def start(self, node: int, binary: str | None = None) -> None:
        if self.disk_mib and not self.data_dir(node).exists():
            self.data_dir(node).mkdir()
            options = f"size={self.disk_mib}m,mode=700"
            subprocess.run(["mount", "--no-mtab", "-t", "tmpfs", "-o", options, "tmpfs", self.data_dir(node)], check=True)
        super().start(node, str(self.setup.old if node in self.old_nodes else self.setup.new))

    def start_behind(self, node: int, bytes_per_s: int) -> None:
        """Starts a stopped node behind a narrow link."""
        self.narrow(node, bytes_per_s)
        self.start(node)

        # The links to a node that was down count as broken until it has started.
        wait_until(f"node {node} runs", partial(responds, node, "/healthz"))
        self.earlier_detours += self.count_detours()

    def count_detours(self) -> int:
        return sum(count_departures(self.log(node)) for node in self.disks) - self.earlier_detours

    def kill(self, node: int) -> None:
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def narrow(self, node: int, bytes_per_s: int) -> None:
        """Limits everything that is sent to `node`, as its network card would."""
        limits = ["rate", f"{bytes_per_s}bps", "burst", "16kb", "latency", f"{QUEUE_MS}ms"]
        subprocess.run(["tc", "qdisc", "replace", "dev", f"port{node}", "root", "tbf", *limits], check=True)

    def narrow_links(self, node: int, bytes_per_s: dict[int, int]) -> None:
        """Limits what is sent to `node` separately for each sender in `bytes_per_s`."""
        port = f"dev port{node}"
        commands = [f"qdisc add {port} root handle 1: htb"]
        for sender, rate in bytes_per_s.items():
            commands += [
                f"class add {port} parent 1: classid 1:{sender} htb rate {rate}bps burst 16kb",
                f"qdisc add {port} parent 1:{sender} bfifo limit {rate * QUEUE_MS // 1000 + 16_000}",
                f"filter add {port} parent 1: protocol ip u32 match ip src {host(sender)}/32 flowid 1:{sender}",
            ]
        subprocess.run(["tc", "-batch", "-"], input="\n".join(commands), text=True, capture_output=True, check=True)

    def is_ready(self, node: int) -> bool:
        with contextlib.suppress(OSError):
            return self.system.is_ready(node)
        return False

    def free_bytes(self, node: int) -> int:
        return shutil.disk_usage(self.data_dir(node)).free

    def log(self, node: int) -> str:
        return (self.setup.directory / f"node{node}.log").read_text(errors="replace")

    def run(self, node: int, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs the `roost` command against `node`, and returns its result."""
        return subprocess.run(self.command(node, *arguments), capture_output=True, text=True, check=False)

    def store(self, prefix: str, count: int, value_bytes: int) -> None:
        """Creates `count` znodes through the leader."""
        for number in range(count):
            path = f"/v1/znodes/{prefix}-{number}"
            status, body = request(1, Roost.HTTP_PORT, path, random_text(value_bytes), WRITE_TIMEOUT_S)
            if status != 201:
                raise TrialError(f"cannot create {path}: {status}: {body}")

    def wait_for_purge(self) -> None:
        """Waits until the leader has purged all that is in its log now. Clients must be writing."""
        index = self.system.status(1)["last_log"]
        if time_until(lambda: (self.system.status(1)["purged"] or 0) > index, 120) is None:
            raise TrialError("the leader has not purged its log")


def count_departures(log: str) -> int:
    """Counts how often a node has left a direct link for a detour.

    A change from one detour to another does not count. A member that has just started is often reached
    over a detour at first, and a snapshot can fill its link before the return to the direct route.
    """
    departures = 0
    detoured: set[str] = set()
    for event, member in re.findall(r"(using a detour|works again).* node=(\d+)", log):
        if event == "works again":
            detoured.discard(member)
        elif member not in detoured:
            detoured.add(member)
            departures += 1
    return departures


def random_text(length: int) -> str:
    """Returns text that compression could not make much shorter."""
    return base64.b85encode(os.urandom(length))[:length].decode()


def time_until(condition: Callable[[], bool], limit_s: float) -> float | None:
    """Returns how long it has taken until `condition` holds, or None if that exceeds `limit_s`."""
    start = time.monotonic()
    while not condition():
        if time.monotonic() - start > limit_s:
            return None
        time.sleep(POLL_INTERVAL_S)
    return time.monotonic() - start


class Writers:
    """Clients of the leader that together overwrite `values` values at a steady rate."""

    CLIENTS = 4

    def __init__(self, per_s: int, values: int, value_bytes: int) -> None:
        paths = [f"/busy-{number}" for number in range(values)]
        for path in paths:
            request(1, Roost.HTTP_PORT, f"/v1/znodes{path}", "")
        self.body = json.dumps({"ops": [{"op": "set", "path": it, "data": random_text(value_bytes)} for it in paths]})

        self.interval_s = self.CLIENTS / per_s
        self.acknowledged_at: list[float] = []
        self.stopped = threading.Event()
        for number in range(self.CLIENTS):
            threading.Thread(target=self.keep_writing, args=[number / per_s], daemon=True).start()

    def keep_writing(self, delay_s: float) -> None:
        connection = http.client.HTTPConnection(host(1), Roost.HTTP_PORT, timeout=WRITE_TIMEOUT_S)
        due = time.monotonic() + delay_s

        while not self.stopped.wait(max(0, due - time.monotonic())):
            # A client that has had to wait for long does not make up for it.
            due = max(due + self.interval_s, time.monotonic() - 1)
            try:
                connection.request("POST", "/v1/multi", self.body, {"Content-Type": "application/json"})
                response = connection.getresponse()
                response.read()
                if response.status == 200:
                    self.acknowledged_at.append(time.monotonic())
            except (OSError, http.client.HTTPException):
                connection.close()

    def rate_since(self, start: float) -> float:
        return sum(at >= start for at in self.acknowledged_at) / (time.monotonic() - start)
