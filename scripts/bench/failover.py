#!/usr/bin/env python3
"""How long writes pause when the leader is killed, stopped or hangs.

    cargo build --profile dist && scripts/bench/failover.py --binary target/dist/roost

Starts three servers on this machine and writes through one that does not lead, one write after the other, over
ZooKeeper's protocol. Then the leader gets a signal. The pause is the longest time without an acknowledgement after it:
the election, and for ZooKeeper the client's new connection. Afterwards the old leader is started again. Prints median and
worst of all rounds.

--binary can be repeated, to compare versions; with --zookeeper Apache ZooKeeper takes part. All take turns in every
round, since the speed of a machine varies.
"""

import argparse
import pathlib
import signal
import socket
import statistics
import struct
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "clients"))
import ensemble  # noqa: E402

SIGNALS = {"killed": signal.SIGKILL, "stopped": signal.SIGTERM, "silent": signal.SIGSTOP}
ACCEPTED = 0
NODE_EXISTS = -110
# Writes that have to be acknowledged before the signal, and in a row after it: then the cluster works.
STEADY_S = 1.0
# Longer than any pause that is expected: a session must outlive it.
SESSION_MS = 30_000
PATH = b"/failover"


def text(value):
    return struct.pack(">i", len(value)) + value


class Client:
    """Speaks as much of ZooKeeper's protocol as one znode and one write at a time need."""

    def __init__(self, ports):
        self.ports = ports
        self.socket = None
        self.xid = 0

    def connect(self):
        self.close()
        self.ports = self.ports[1:] + self.ports[:1]
        self.socket = socket.create_connection((ensemble.HOST, self.ports[0]), timeout=10)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.send(struct.pack(">iqiq", 0, 0, SESSION_MS, 0) + text(bytes(16)) + b"\0")
        self.receive()

    def close(self):
        if self.socket:
            self.socket.close()
        self.socket = None

    def send(self, frame):
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)

    def read(self, length):
        parts = b""
        while len(parts) < length:
            part = self.socket.recv(length - len(parts))
            if not part:
                raise ConnectionError("the server has closed the connection")
            parts += part
        return parts

    def receive(self):
        return self.read(struct.unpack(">i", self.read(4))[0])

    def request(self, kind, body):
        """Returns the error code of the answer."""
        self.xid += 1
        self.send(struct.pack(">ii", self.xid, kind) + body)
        while True:
            xid, _, error = struct.unpack_from(">iqi", self.receive())
            if xid == self.xid:
                return error

    def create(self):
        everyone = struct.pack(">ii", 1, 31) + text(b"world") + text(b"anyone")
        error = self.request(1, text(PATH) + text(b"") + everyone + struct.pack(">i", 0))
        if error not in (ACCEPTED, NODE_EXISTS):
            raise SystemExit(f"failover: create is answered with {error}")

    def write(self):
        """Returns whether a write was acknowledged. If not, the next one uses a new connection."""
        try:
            if self.socket is None:
                self.connect()
            if self.request(5, text(PATH) + text(b"x" * 256) + struct.pack(">i", -1)) == ACCEPTED:
                return True
        except OSError:
            self.close()
        time.sleep(0.002)
        return False


def longest_pause(client, since, is_over):
    """Writes until there was no pause for a while and a condition holds; returns the longest pause, s."""
    last, longest, steady_since = since, 0, since
    while time.monotonic() - steady_since < STEADY_S or not is_over():
        if not client.write():
            steady_since = time.monotonic()
            continue
        now = time.monotonic()
        if now - last > longest:
            longest, steady_since = now - last, now
        last = now
    return longest


def measure(servers, how, client_type=Client):
    """Returns the pause, s, when the leader gets this signal."""
    ends = time.monotonic() + ensemble.SERVE_S
    while not (leader := servers.leader()):
        if time.monotonic() > ends:
            raise SystemExit("failover: there is no leader")
        time.sleep(0.05)
    client = client_type([servers.client_ports[n] for n in ensemble.SERVERS if n != leader])
    client.connect()
    client.create()
    longest_pause(client, time.monotonic(), lambda: True)
    process = servers.processes[leader]
    since = time.monotonic()
    process.send_signal(SIGNALS[how])
    pause = longest_pause(client, since, lambda: how != "stopped" or process.poll() is not None)
    client.close()
    if how == "silent":
        process.send_signal(signal.SIGCONT)
    else:
        process.wait()
    servers.start(leader)
    # So that it has caught up, and is as good a follower as the others.
    time.sleep(1)
    return pause


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", action="append", default=[], help="roost, or several versions of it")
    parser.add_argument("--zookeeper", action="store_true", help="measure Apache ZooKeeper too")
    parser.add_argument("--dir", help="where the servers' files go")
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--only", choices=SIGNALS, help="one way in which the leader goes")
    args = parser.parse_args()
    ways = [args.only] if args.only else list(SIGNALS)
    started = {}
    with tempfile.TemporaryDirectory(prefix="bench-failover-", dir=args.dir) as parent:
        try:
            for binary in args.binary:
                started[binary] = ensemble.Roost(f"{parent}/{len(started)}", True, binary)
            if args.zookeeper:
                started["zookeeper"] = ensemble.ZooKeeper(f"{parent}/zookeeper", True)
            for servers in started.values():
                servers.start_all()
            pauses = {(name, how): [] for name in started for how in ways}
            for _ in range(args.rounds):
                for (name, how), found in pauses.items():
                    found.append(measure(started[name], how))
        finally:
            for servers in started.values():
                servers.stop_all()
    print(f"{'leader':8} {'median ms':>9} {'worst ms':>9}  system")
    for (name, how), found in sorted(pauses.items(), key=lambda pause: ways.index(pause[0][1])):
        print(f"{how:8} {statistics.median(found) * 1e3:9.0f} {max(found) * 1e3:9.0f}  {name}")


if __name__ == "__main__":
    main()
