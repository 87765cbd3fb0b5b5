"""A ZooKeeper client with the timing of the Java client."""

import contextlib
import enum
import itertools
import random
import select
import socket
import struct
import threading
import time

from partial_network.clients import ZK_PORT, RequestError, ZkWriter
from partial_network.network import host
from shared_cluster.clients import ZooKeeperClient as Protocol
from shared_cluster.clients import length_prefixed

SESSION_S = 6
PING_AFTER_S = SESSION_S / 3
GIVE_UP_AFTER_S = SESSION_S * 2 / 3
# The Java client sleeps for a random time up to this before it connects again.
RECONNECT_DELAY_S_MAX = 1.0
# Readers pause for a random time in this range, so that reads fall anywhere between heartbeats.
READ_PAUSE_S = (0.1, 1.9)
EPHEMERAL = struct.pack(">i", 1)

LOCKS_PATH = "/locks"
INSTANCES_PATH = "/services/web/providers"
CONFIG_PATH = "/config"


class Role(enum.Enum):
    # Holds an ephemeral znode that is not an instance. Guarantee 17 in docs/guides/GUARANTEES.md makes
    # a node hold back its replies to such a client while a heartbeat is unconfirmed.
    LOCK_HOLDER = enum.auto()
    # Holds a service instance.
    PROVIDER = enum.auto()
    # Holds nothing, and reads a znode now and then.
    READER = enum.auto()
    # Holds nothing, and only pings.
    IDLE = enum.auto()


class JavaLikeClient:
    """Keeps one session in a thread, and records what happens to it.

    It pings after a third of the timeout without a request, abandons a connection after two thirds
    without a message, and then resumes the session at the next of `nodes`.
    """

    def __init__(self, number: int, role: Role, nodes: list[int]) -> None:
        self.number = number
        self.role = role
        self.nodes = nodes
        # Seeded, so that the clients of both binaries make the same choices.
        self.random = random.Random(number)

        self.session = 0
        self.password = bytes(16)
        self.last_zxid = 0

        self.is_established = False
        self.has_expired = False
        self.last_reply_at = 0.0
        self.disconnects = 0
        self.failed_reads = 0
        self.read_latencies_s: list[float] = []

        threading.Thread(target=self.run, daemon=True).start()

    def run(self) -> None:
        for node in itertools.cycle(self.nodes):
            connect_timeout_s = SESSION_S / len(self.nodes)
            with (
                contextlib.suppress(OSError),
                socket.create_connection((host(node), ZK_PORT), connect_timeout_s) as connection,
            ):
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self.open_session(connection)
                if self.has_expired:
                    return
                self.use_session(connection)

            time.sleep(self.random.uniform(0, RECONNECT_DELAY_S_MAX))

    def open_session(self, connection: socket.socket) -> None:
        """Opens the session, or resumes it if it exists."""
        handshake = struct.pack(">iqiq", 0, self.last_zxid, SESSION_S * 1000, self.session)
        connection.sendall(length_prefixed(handshake + length_prefixed(self.password)))

        _version, timeout_ms, self.session, _length, self.password = struct.unpack_from(
            ">iiqi16s", receive_frame(connection)
        )
        self.has_expired = timeout_ms <= 0
        self.last_reply_at = time.monotonic()

    def use_session(self, connection: socket.socket) -> None:
        """Sends pings or reads until the connection fails, and then raises OSError."""
        if not self.is_established:
            self.create_ephemeral(connection)
            self.is_established = True

        try:
            while True:
                sent_at = time.monotonic()
                if self.role is Role.READER:
                    self.read(connection)
                    pause_s = self.random.uniform(*READ_PAUSE_S)
                else:
                    self.call(connection, Protocol.PING, b"")
                    pause_s = PING_AFTER_S
                idle_until(connection, sent_at + pause_s)
        except OSError:
            self.disconnects += 1
            raise

    def create_ephemeral(self, connection: socket.socket) -> None:
        if self.role is Role.LOCK_HOLDER:
            path = f"{LOCKS_PATH}/lock-{self.number}"
            data = ""
        elif self.role is Role.PROVIDER:
            path = f"{INSTANCES_PATH}/instance-{self.number}"
            data = f'{{"host": "{host(254)}", "port": {9000 + self.number}}}'
        else:
            return

        body = length_prefixed(path.encode()) + length_prefixed(data.encode()) + Protocol.OPEN_ACL + EPHEMERAL
        self.call(connection, Protocol.CREATE, body)

    def read(self, connection: socket.socket) -> None:
        sent_at = time.monotonic()
        try:
            self.call(connection, Protocol.GET_DATA, length_prefixed(CONFIG_PATH.encode()) + b"\0")
        except OSError:
            self.failed_reads += 1
            raise
        self.read_latencies_s.append(time.monotonic() - sent_at)

    def call(self, connection: socket.socket, opcode: int, body: bytes) -> None:
        """Sends a request, and waits for its reply for as long as the Java client would."""
        connection.sendall(Protocol.encode(opcode, body))
        give_up_at = self.last_reply_at + GIVE_UP_AFTER_S

        # The Java client keeps pinging while it waits.
        pending = 1
        ping_at = time.monotonic() + PING_AFTER_S
        while pending:
            if not is_readable_by(connection, min(ping_at, give_up_at)):
                if give_up_at <= ping_at:
                    raise RequestError("the node has been silent for two thirds of the timeout")
                connection.sendall(Protocol.encode(Protocol.PING, b""))
                pending += 1
                ping_at += PING_AFTER_S
                continue

            _xid, zxid, error = struct.unpack_from(">iqi", receive_frame(connection))
            if error != 0:
                raise RequestError(f"ZooKeeper error {error}")
            pending -= 1
            self.last_zxid = max(self.last_zxid, zxid)
            self.last_reply_at = time.monotonic()
            give_up_at = self.last_reply_at + GIVE_UP_AFTER_S


def receive_frame(connection: socket.socket) -> bytes:
    length = int.from_bytes(ZkWriter.receive(connection, 4), "big")
    return ZkWriter.receive(connection, length)


def is_readable_by(connection: socket.socket, deadline: float) -> bool:
    readable, _, _ = select.select([connection], [], [], max(0, deadline - time.monotonic()))
    return bool(readable)


def idle_until(connection: socket.socket, deadline: float) -> None:
    """Sleeps until `deadline`, but raises OSError as soon as the node closes the connection."""
    # No reply is pending and no watch is set, so there is nothing else to read.
    if is_readable_by(connection, deadline):
        raise RequestError("the node closed the connection")
