"""Drains of instances whose ZooKeeper session deletes their znode and creates it again."""

import json
import socket
import threading
import urllib.request
from collections.abc import Iterator
from typing import Any

from kazoo.client import KazooClient
from kazoo.protocol.states import KazooState
from suite import HTTP_ADDRESSES, PATIENCE_S, EnsembleTest, main, wait_for

SPRING_PAYLOAD = "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance"
CURATOR = {"name": "web", "id": "a", "address": "10.0.0.1", "port": 80, "registrationTimeUTC": 1}

# The path of an instance in its namespace, and its data.
LAYOUTS = {
    "native": ("services/web/providers/a", json.dumps({"host": "10.0.0.1", "port": 80})),
    "textbook": ("service/web/provider/a", "10.0.0.1:80"),
    "textbook-by-name": ("service/web/provider/10.0.0.1:80", ""),
    "curator": ("services/web/a", json.dumps(CURATOR)),
    "spring": ("services/web/a", json.dumps({**CURATOR, "payload": {"@class": SPRING_PAYLOAD, "metadata": {}}})),
}
# Long enough that no test reaches it.
DISTANT_MS = 600_000


def request(path: str, body: dict[str, Any] | None = None) -> Any:
    data = json.dumps(body).encode() if body else None
    headers = {"Content-Type": "application/json"}
    prepared = urllib.request.Request(f"http://{HTTP_ADDRESSES[0]}{path}", data, headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(prepared, timeout=PATIENCE_S) as response:
        return json.load(response)


class Worker:
    """An instance that a supervisor registers in its own session."""

    def __init__(self, client: KazooClient, namespace: str, layout: str) -> None:
        relative, data = LAYOUTS[layout]
        self.client, self.namespace = client, namespace
        self.path, self.data = f"/ns/{namespace}/{relative}", data.encode()

    def register(self) -> None:
        self.client.create(self.path, self.data, ephemeral=True, makepath=True)

    def register_again(self) -> None:
        self.client.delete(self.path)
        self.register()

    def restart(self) -> None:
        """Only the layouts with a start time register other data for a new process."""
        self.data = self.data.replace(b'"registrationTimeUTC": 1', b'"registrationTimeUTC": 2')

    def drain(self, deadline_ms: int) -> None:
        request("/v1/drain", {"instance": self.path, "deadline_ms": deadline_ms, "wait": "none"})

    def is_up(self) -> bool:
        service = request(f"/v1/services/web?namespace={self.namespace}&consistency=linearizable")
        [provider] = service["providers"]
        return provider["status"] == "up"


def reconnect(client: KazooClient) -> None:
    """Breaks the client's connection, and waits until it has resumed its session."""
    session = client.client_id
    is_back = threading.Event()

    def on_state(state: str) -> None:
        if state == KazooState.CONNECTED:
            is_back.set()

    client.add_listener(on_state)
    client._connection._socket.shutdown(socket.SHUT_RDWR)
    assert is_back.wait(PATIENCE_S) and client.client_id == session
    client.remove_listener(on_state)


class Drains(EnsembleTest):
    def drained_workers(self) -> Iterator[tuple[str, Worker]]:
        client = self.connect(chroot="", timeout=PATIENCE_S)
        for layout in LAYOUTS:
            worker = Worker(client, f"{self.root[1:]}-{layout}", layout)
            worker.register()
            worker.drain(DISTANT_MS)
            yield layout, worker

    def test_a_worker_that_is_restarted_in_the_same_session_gets_traffic(self) -> None:
        is_up = {}
        for layout, worker in self.drained_workers():
            self.assertFalse(worker.is_up(), layout)
            worker.restart()
            worker.register_again()
            is_up[layout] = worker.is_up()

        self.assertEqual(is_up, dict.fromkeys(LAYOUTS, True))

    def test_a_reconnect_while_the_worker_is_down_does_not_keep_it_drained(self) -> None:
        for layout, worker in self.drained_workers():
            worker.client.delete(worker.path)
            reconnect(worker.client)
            worker.restart()
            worker.register()
            self.assertTrue(worker.is_up(), layout)

    def test_a_client_that_registers_again_after_a_reconnect_stays_drained(self) -> None:
        for layout, worker in self.drained_workers():
            reconnect(worker.client)
            worker.register_again()
            self.assertFalse(worker.is_up(), layout)

            worker.drain(1)
            wait_for(lambda worker=worker: not worker.client.exists(worker.path), "the deadline removes the znode")


if __name__ == "__main__":
    main()
