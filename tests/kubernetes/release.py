"""One installation of the chart, as its operator and its clients see it."""

import base64
import itertools
import json
import re
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException

from kubelet import Kubelet, Pod
from support import TIMEOUT_S, Json, run, spawn, wait_until

CHART = "packaging/helm/roost"
WAIT = ("--wait", "--wait-for-jobs", f"--timeout={TIMEOUT_S}s")
WRITE_INTERVAL_S = 0.1
# The number of writes that must succeed before and after an event.
WRITES_AROUND = 5


class Release:
    def __init__(self, kubelet: Kubelet, namespace: str) -> None:
        self.kubelet = kubelet
        self.api = kubelet.api
        self.namespace = namespace
        self.tls_secret = "roost"
        self.numbers = itertools.count()
        self.acknowledged: list[str] = []

        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.api.request("POST", "/api/v1/namespaces", {"metadata": {"name": namespace, "labels": labels}})

    def kubectl(self, *args: str, stdin: str = "") -> str:
        return run("kubectl", "-n", self.namespace, *args, stdin=stdin)

    def helm(self, *args: str) -> str:
        return run("helm", "-n", self.namespace, *args)

    def deploy(self, *values: str, wait: bool = True, chart: str = CHART) -> None:
        """Installs or upgrades the chart."""
        flags = [f"--set={value}" for value in values]
        if wait:
            flags += WAIT
        self.helm("upgrade", "--install", "--reset-then-reuse-values", "roost", chart, *flags)

    def uninstall(self) -> None:
        self.helm("uninstall", "roost")
        wait_until("the pods are gone", lambda: not any(pod.metadata() for pod in self.history()))

    def discard(self) -> None:
        self.kubelet.network.cache_s = 0
        self.kubelet.network.is_ipv6 = False
        self.kubelet.held.clear()
        self.kubectl("delete", "statefulsets,deployments,replicasets,cronjobs,jobs,pods", "--all", "--force", "--wait=false")

    def history(self) -> list[Pod]:
        """Returns all pods, including the deleted ones."""
        return [pod for pod in list(self.kubelet.pods.values()) if pod.namespace == self.namespace]

    def pod(self, ordinal: int) -> Pod:
        return [pod for pod in self.history() if pod.name == f"roost-{ordinal}"][-1]

    def wait_for_pods(self) -> None:
        """Waits until the three pods of a new StatefulSet exist, whether or not they can run."""
        names = {f"roost-{ordinal}" for ordinal in range(3)}
        wait_until("the pods exist", lambda: names <= {pod.name for pod in self.history() if not pod.is_deleted()})

    def endpoints(self, service: str = "roost") -> list[str]:
        return self.kubelet.network.resolve(f"{service}.{self.namespace}.svc.cluster.local")

    def secret(self, key: str, name: str = "roost") -> str:
        secret = wait_until(f"the Secret {name} exists", lambda: self.api.get("secrets", self.namespace, name))
        return base64.b64decode(secret["data"][key]).decode().strip()

    def roost(self, *args: str) -> str:
        """Runs a command in the first pod, as the administrator."""
        return self.kubectl("exec", "roost-0", "--", "roost", "--auth-file", "/etc/roost/login", *args)

    def request(self, method: str, path: str, body: bytes = b"", address: str = "", token: str | None = None) -> bytes:
        """Sends one request on a new connection, by default through the Service. It is never retried."""
        addresses = [address] if address else self.endpoints()
        if not addresses:
            raise OSError("the Service has no endpoints")

        headers = {}
        if token is None:
            headers["Authorization"] = f"Basic {base64.b64encode(self.secret('login').encode()).decode()}"
        elif token:
            headers["Authorization"] = f"Bearer {token}"

        host = f"roost.{self.namespace}.svc"
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(cadata=self.secret("ca.crt", self.tls_secret))
        try:
            with closing(HTTPConnection(host, 8081)) as connection:
                plain = socket.create_connection((addresses[0], 8081), timeout=30)
                connection.sock = tls.wrap_socket(plain, server_hostname=host)
                connection.request(method, path, body, headers)
                response = connection.getresponse()
                if response.status >= 300:
                    raise OSError(f"status {response.status}: {response.read().decode()}")
                return response.read()
        except (OSError, HTTPException) as error:
            raise OSError(f"{method} {path} to {addresses[0]}: {error}") from error

    def cluster(self) -> Json:
        return json.loads(wait_until("a node responds", lambda: self.request("GET", "/v1/cluster")))

    def voters(self) -> dict[int, str]:
        """Returns the names of the voters' pods, by node id."""
        members = self.cluster()["members"]
        return {item["node"]: item["peer_addr"].split(".")[0] for item in members if item["role"] == "voter"}

    def wait_for_voters(self, count: int) -> None:
        names = [f"roost-{ordinal}" for ordinal in range(count)]
        wait_until(f"the voters are {names}", lambda: sorted(self.voters().values()) == names)
        wait_until(
            "the Service routes to exactly these pods",
            lambda: set(self.endpoints()) == {self.pod(ordinal).address for ordinal in range(count)},
        )

    def restart(self, *ordinals: int, flags: tuple[str, ...] = ()) -> None:
        """Deletes pods, and waits until their successors have started."""
        old = [self.pod(ordinal) for ordinal in ordinals]
        self.kubectl("delete", "pod", "--wait=false", *flags, *[pod.name for pod in old])
        wait_until("new pods run", lambda: all(pod not in old and pod.address for pod in map(self.pod, ordinals)))

    def lose_volumes(self, *ordinals: int, flags: tuple[str, ...] = ("--grace-period=1",)) -> None:
        self.kubectl("delete", "pvc", "--wait=false", *[f"data-roost-{ordinal}" for ordinal in ordinals])
        self.restart(*ordinals, flags=flags)

    def missing_writes(self) -> set[str]:
        return set(self.acknowledged) - set(re.findall(r"write-\d+", self.roost("ls", "/")))

    def write(self) -> None:
        name = f"write-{next(self.numbers)}"
        self.request("POST", f"/v1/znodes/{name}")
        self.acknowledged.append(name)

    def wait_for_writes(self) -> None:
        target = len(self.acknowledged) + WRITES_AROUND
        wait_until("writes succeed", lambda: len(self.acknowledged) >= target)

    @contextmanager
    def writing(self, may_fail: bool = False, may_be_lost: bool = False) -> Iterator[None]:
        """Keeps writing through the Service during the block, and then checks the outcomes."""
        stop = threading.Event()
        failures = []
        count_before = len(self.acknowledged)

        def keep_writing() -> None:
            while not stop.wait(WRITE_INTERVAL_S):
                try:
                    self.write()
                except OSError as error:
                    failures.append(f"{time.strftime('%T', time.gmtime())} {error}")

        writer = spawn(keep_writing)
        try:
            self.wait_for_writes()
            yield
            self.wait_for_writes()
        finally:
            stop.set()
            writer.join()

        print(f"       {len(self.acknowledged) - count_before} writes succeeded, {len(failures)} failed")
        assert may_fail or not failures, f"writes failed: {failures[:5]}"
        assert may_be_lost or not self.missing_writes(), f"writes were lost: {self.missing_writes()}"
