"""The instances of the service. Each has its own address, session and connection, but one server answers for all."""

import atexit
import contextlib
import importlib
import ipaddress
import pathlib
import random
import re
import socket
import sys
import threading
import time
from collections import defaultdict
from typing import Any

from imperfect.cluster import VOTERS
from partial_network import network
from partial_network.clients import request
from partial_network.systems import Roost

PYTHON_LIBRARY = pathlib.Path(__file__).resolve().parents[3] / "clients/python/src"
SERVICE = "web"
ADDRESSES = ipaddress.ip_network("10.78.0.0/16")
PORT = 8000
SERVER_THREADS = 8
# One process sends all heartbeats, so they are rarer than by default.
TTL_S = 40
START_TIMEOUT_S = 60
# The libraries' defaults for a drain.
DRAIN_S = 5
GRACE_S = 1

# What an instance answers. A stopped one answers too, so that no retry can hide the call.
OLD = "old"
NEW = "new"
STOPPED = "the instance has stopped"


class Fleet:
    """The caller must be in the sandbox, and must have set ROOST_ENDPOINTS."""

    def __init__(self, size: int) -> None:
        sys.path.insert(0, str(PYTHON_LIBRARY))
        self.library = importlib.import_module("roost")
        self.size = size

        # All three are keyed by host.
        self.registrations: dict[str, Any] = {}
        self.answers: dict[str, str] = {}
        self.drained_at: dict[str, float] = {}

        self.unconfirmed_drains: list[str] = []
        # For each language, how long after a confirmed drain its calls to that instance arrived.
        self.late_calls_s: defaultdict[str, list[float]] = defaultdict(list)

        network.run_ip([f"route add local {ADDRESSES} dev lo"])
        self.listener = socket.create_server(("", PORT))
        for _ in range(SERVER_THREADS):
            threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        while True:
            connection, _ = self.listener.accept()
            with connection, contextlib.suppress(OSError):
                self.answer(connection)

    def answer(self, connection: socket.socket) -> None:
        # Only the Rust example sends no User-Agent.
        agent = re.search(r"User-Agent: (\w+)", connection.recv(4096).decode())
        host = connection.getsockname()[0]
        if host in self.drained_at:
            self.late_calls_s[agent[1] if agent else "Rust"].append(time.monotonic() - self.drained_at[host])

        body = self.answers[host]
        head = f"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n"
        connection.sendall((head + body).encode())

    def start(self, number: int) -> None:
        host = str(ADDRESSES[number + 1])
        self.answers[host] = OLD if number < self.size else NEW
        registration = self.library.register(SERVICE, host=host, port=PORT, id=host, ttl=TTL_S)
        self.registrations[host] = registration.start(timeout=START_TIMEOUT_S)

        # The cluster ends with this process, so deregistering thousands of instances would only delay the exit.
        atexit.unregister(registration.close)

    def replace(self, number: int) -> None:
        """Starts a successor, and then shuts the instance down gracefully."""
        self.start(self.size + number)

        host = str(ADDRESSES[number + 1])
        if drain(host):
            self.drained_at[host] = time.monotonic()
        else:
            self.unconfirmed_drains.append(host)

        time.sleep(GRACE_S)
        self.answers[host] = STOPPED
        self.registrations.pop(host).close()


def drain(host: str) -> bool:
    """Drains an instance, and returns whether the registry has confirmed that. The library does not report it."""
    path = f"/v1/services/{SERVICE}/providers/{host}/drain"
    try:
        status, report = request(random.choice(VOTERS), Roost.HTTP_PORT, path, {"wait_ms": DRAIN_S * 900}, DRAIN_S)
    except OSError:
        return False
    return status == 200 and not report["lagging"] and not report.get("unknown")
