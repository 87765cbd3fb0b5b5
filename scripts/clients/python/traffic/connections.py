"""Connections to the ports of one node."""

import http.client
import json
import queue
import socket
import threading
from typing import Any

import grpc
from kazoo.client import KazooClient
from kazoo.protocol.states import KazooState
from suite import PATIENCE_S, wait_for
from v2.nacos.transport.grpcauto.nacos_grpc_service_pb2 import Payload
from v2.nacos.transport.grpcauto.nacos_grpc_service_pb2_grpc import BiRequestStreamStub, RequestStub

HOST = "127.0.0.1"
# Longer than the test, so that nothing expires.
TIMEOUT_S = 600
ATTEMPTS_MAX = 8
# How often a Nacos client shows that its connection is alive.
NACOS_CHECK_INTERVAL_S = 5
# The distance of each listener from the HTTP port of `roost dev`.
OFFSETS = {"http": 0, "zk": 10, "eureka": 20, "consul": 30, "dns": 40, "nacos": 50, "xds": 60, "etcd": 70, "grpc": 1050}


class Node:
    """Sends HTTP requests, over one connection for each thread and listener."""

    def __init__(self, base_port: int) -> None:
        self.ports = {name: base_port + offset for name, offset in OFFSETS.items()}
        self.connections: dict[tuple[int, str], http.client.HTTPConnection] = {}

    def send(self, listener: str, line: str, body: object = None, **headers: str) -> tuple[int, Any]:
        """Returns the status of a request such as `GET /v1/services`, and the body if that is JSON."""
        key = (threading.get_ident(), listener)
        if key not in self.connections:
            self.connections[key] = http.client.HTTPConnection(HOST, self.ports[listener], timeout=PATIENCE_S)
        connection = self.connections[key]

        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        headers |= {"Accept": "application/json"} | ({"Content-Type": "application/json"} if body else {})

        # A request that waits for the leader's overrides can time out on a busy machine. All steps are idempotent.
        for _ in range(ATTEMPTS_MAX):
            connection.request(*line.split(" "), json.dumps(body).encode() if body else None, headers)
            response = connection.getresponse()
            text = response.read()
            if response.status != 503:
                break

        assert response.status < 500, f"{line}: {text!r}"
        return response.status, json.loads(text) if text[:1] in (b"{", b"[") else None

    def get(self, listener: str, line: str, body: object = None) -> Any:
        """Returns the body of a request that must succeed."""
        status, answer = self.send(listener, line, body)
        assert status < 300, f"{line}: {answer}"
        return answer

    def close_connections(self) -> None:
        while self.connections:
            self.connections.popitem()[1].close()


class ZooKeeperLink:
    """The session of a ZooKeeper client."""

    def __init__(self, node: Node) -> None:
        self.client = KazooClient(f"{HOST}:{node.ports['zk']}", timeout=TIMEOUT_S)
        self.client.start(PATIENCE_S)

    def reconnect(self) -> None:
        is_back = threading.Event()
        self.client.add_listener(lambda state: is_back.set() if state == KazooState.CONNECTED else None)
        self.client._connection._socket.shutdown(socket.SHUT_RDWR)
        assert is_back.wait(PATIENCE_S)

    def restart(self) -> None:
        self.client.stop()
        self.client.start(PATIENCE_S)

    def finish_step(self) -> None:
        pass

    def close(self) -> None:
        self.client.stop()
        self.client.close()


class NacosConnection:
    def __init__(self, node: Node) -> None:
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        self.channel = grpc.insecure_channel(f"{HOST}:{node.ports['grpc']}", options)
        self.outbox: queue.Queue[Payload | None] = queue.Queue()
        self.outbox.put(payload("ConnectionSetupRequest", {"clientVersion": "Nacos-Java-Client:v2.4.3"}))
        self.stream = BiRequestStreamStub(self.channel).requestBiStream(iter(self.outbox.get, None))

        # The node rejects requests until it has read the first message of the stream.
        wait_for(lambda: self.request("HealthCheckRequest", {}) == 200, "the connection is set up")
        self.is_closed = threading.Event()
        self.health_checks = threading.Thread(target=self.send_health_checks, daemon=True)
        self.health_checks.start()

    def send_health_checks(self) -> None:
        while not self.is_closed.wait(NACOS_CHECK_INTERVAL_S):
            self.request("HealthCheckRequest", {})

    def request(self, kind: str, fields: dict[str, Any]) -> int:
        """Returns the error code of the response, or 200."""
        response = RequestStub(self.channel).request(payload(kind, fields), timeout=PATIENCE_S)
        return json.loads(response.body.value).get("errorCode") or 200

    def close(self) -> None:
        self.is_closed.set()
        self.health_checks.join()
        self.outbox.put(None)
        self.channel.close()


class NacosLink:
    """A Nacos client over gRPC. It keeps its old connection for one step, because closing that first means an exit."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.connections = [NacosConnection(node)]

    def reconnect(self) -> None:
        self.connections.append(NacosConnection(self.node))

    restart = reconnect

    def finish_step(self) -> None:
        while len(self.connections) > 1:
            self.connections.pop(0).close()

    def close(self) -> None:
        while self.connections:
            self.connections.pop().close()


def payload(kind: str, fields: dict[str, Any]) -> Payload:
    return Payload(metadata={"type": kind}, body={"value": json.dumps(fields).encode()})
