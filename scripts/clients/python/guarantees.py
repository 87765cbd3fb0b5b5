"""Removal protection, drains and overrides never weaken a lock, a lease or a watch.

The clients are kazoo, Curator, python-etcd3 and the npm package etcd3, all unmodified. The cluster
has the built-in removal policies.
"""

import contextlib
import json
import os
import pathlib
import queue
import signal
import socket
import subprocess
import sys
import threading
import unittest
import uuid

import pyetcd
from kazoo.client import KazooClient
from suite import ADDRESSES, PATIENCE_S, main, wait_for

ETCD = os.environ["ROOST_ETCD"].split(",")[0]
HERE = pathlib.Path(__file__).parent
PROGRAM = [sys.executable, HERE / "guarantees_program.py"]
SPRING_CLASS = "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance"


def roost(*arguments):
    done = subprocess.run(["roost", *arguments], capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    if done.returncode != 0:
        raise AssertionError(f"roost {arguments}: {done.stdout}{done.stderr}")
    return done.stdout


class Relay:
    """Forwards connections to one server, and can be cut without ending the client's session."""

    def __init__(self, address):
        host, port = address.split(":")
        self.target = (host, int(port))
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.sockets = []
        self.is_open = threading.Event()
        self.is_open.set()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            self.is_open.wait()
            server = socket.create_connection(self.target)
            self.sockets += [client, server]
            for pair in ((client, server), (server, client)):
                threading.Thread(target=self.forward, args=pair, daemon=True).start()

    @staticmethod
    def forward(source, destination):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                destination.sendall(data)
            destination.shutdown(socket.SHUT_WR)

    @contextlib.contextmanager
    def cut(self):
        self.is_open.clear()
        while self.sockets:
            with contextlib.suppress(OSError):
                self.sockets.pop().shutdown(socket.SHUT_RDWR)
        yield
        self.is_open.set()


class GuaranteesTest(unittest.TestCase):
    def setUp(self):
        self.name = f"test-{uuid.uuid4().hex[:8]}"

    def spawn(self, *command):
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        return process

    def zookeeper(self):
        client = KazooClient(ADDRESSES[0])
        client.start(PATIENCE_S)
        self.addCleanup(client.close)
        self.addCleanup(client.stop)
        return client

    def etcd(self):
        host, port = ETCD.split(":")
        client = pyetcd.client(host=host, port=int(port), timeout=PATIENCE_S)
        self.addCleanup(client.close)
        return client

    def keys(self, client):
        return [meta.key.decode().removeprefix(f"{self.name}/") for _, meta in client.get_prefix(f"{self.name}/")]

    def watch(self, client):
        """Returns a function that returns the next event under this test's prefix."""
        events = queue.Queue()

        def collect(response):
            for event in getattr(response, "events", []):
                kind = "PUT" if isinstance(event, pyetcd.events.PutEvent) else "DELETE"
                events.put((kind, event.key.decode().removeprefix(f"{self.name}/"), event.version))

        client.add_watch_prefix_callback(f"{self.name}/", collect)
        return lambda: events.get(timeout=PATIENCE_S)

    def take_out_of_service(self):
        roost("override", "set", self.name, "--service", self.name, "--status", "out_of_service", "--reason", "test", "--force")

    def end_override(self):
        roost("override", "rm", self.name, "--reason", "test")


class ZooKeeperTest(GuaranteesTest):
    def hang_ten_sessions(self, variant):
        program = self.spawn(*PROGRAM, "zookeeper", ",".join(ADDRESSES), self.name, variant)
        self.assertEqual(program.stdout.readline(), "ready\n")
        program.send_signal(signal.SIGSTOP)

    def test_a_hung_process_loses_its_locks_although_it_has_instances(self):
        self.hang_ten_sessions("with-locks")

        client = self.zookeeper()
        for number in range(10):
            self.assertTrue(client.Lock(f"/{self.name}/lock-{number}").acquire(timeout=PATIENCE_S))

    def test_a_hung_process_without_locks_is_still_protected(self):
        self.hang_ten_sessions("without-locks")

        client = self.zookeeper()

        def suspects():
            names = client.get_children("/roost/suspects") if client.exists("/roost/suspects") else []
            return [name for name in names if self.name.encode() in client.get(f"/roost/suspects/{name}")[0]]

        wait_for(lambda: len(suspects()) == 8, "eight suspect sessions")
        self.assertEqual(len(client.get_children(f"/services/{self.name}")), 8)

    def test_a_spring_instance_is_never_up_during_an_override_and_keeps_its_own_status(self):
        def instance(name, status):
            payload = {"@class": SPRING_CLASS, "metadata": {"instance_status": status}}
            fields = {"name": self.name, "id": name, "address": "192.0.2.1", "port": ord(name), "payload": payload}
            return json.dumps(fields).encode()

        def status(name):
            return json.loads(client.get(f"{service}/{name}")[0])["payload"]["metadata"]["instance_status"]

        client = self.zookeeper()
        service = f"/services/{self.name}"
        client.create(f"{service}/a", instance("a", "UP"), ephemeral=True, makepath=True)
        self.take_out_of_service()

        # The first version of a new registration already shows the override.
        client.create(f"{service}/b", instance("b", "UP"), ephemeral=True)
        self.assertEqual((status("b"), client.exists(f"{service}/b").version), ("OUT_OF_SERVICE", 0))

        client.set(f"{service}/a", instance("a", "OUT_OF_SERVICE"))
        self.end_override()
        wait_for(lambda: status("b") == "UP", "the end of the override")
        self.assertEqual(status("a"), "OUT_OF_SERVICE")

    def test_a_client_that_restores_its_registration_stays_drained(self):
        client = self.zookeeper()
        path = f"/services/{self.name}/providers/a"
        data = b'{"host":"192.0.2.1","port":80}'
        client.create(path, data, ephemeral=True, makepath=True)

        roost("drain", path, "--deadline", "200ms", "--force")
        wait_for(lambda: not client.exists(path), "the deadline")
        client.create(path, data, ephemeral=True)
        self.assertEqual(json.loads(client.get(path)[0])["status"], "draining")

        roost("drain", "--end", path)
        wait_for(lambda: "status" not in json.loads(client.get(path)[0]), "the end of the drain")

    def test_a_curator_cache_notices_what_was_hidden_or_shown_while_it_was_disconnected(self):
        service = f"/services/{self.name}"
        listener = socket.create_server(("127.0.0.1", 0))
        port = listener.getsockname()[1]
        instance = {"name": self.name, "id": "a", "address": "127.0.0.1", "port": port}
        self.zookeeper().create(f"{service}/a", json.dumps(instance).encode(), ephemeral=True, makepath=True)

        relay = Relay(ADDRESSES[0])
        cache = self.spawn("java", "-XX:TieredStopAtLevel=1", "-cp", os.environ["ROOST_CLASS_PATH"], "CacheReader", relay.address, service)
        observer = self.zookeeper()

        def cached():
            cache.stdin.write("\n")
            cache.stdin.flush()
            return cache.stdout.readline().split()

        def is_hidden():
            # A connection that ends makes the leader probe the instances on that host.
            client = KazooClient(ADDRESSES[0])
            client.start(PATIENCE_S)
            client._connection._socket.shutdown(socket.SHUT_RDWR)
            client.stop()
            client.close()
            return observer.get_children(service) == []

        # A refused connection counts only after the port has accepted one of the same node.
        listener.settimeout(PATIENCE_S)
        for _ in ADDRESSES:
            listener.accept()[0].close()
        wait_for(lambda: cached() == ["a"], "the instance in the cache")

        with relay.cut():
            listener.close()
            wait_for(is_hidden, "the instance to be hidden")
        wait_for(lambda: cached() == [], "the cache to drop the instance")

        with relay.cut():
            self.addCleanup(socket.create_server(("127.0.0.1", port)).close)
            wait_for(lambda: observer.get_children(service) == ["a"], "the instance to be shown")
        wait_for(lambda: cached() == ["a"], "the cache to find the instance")


class EtcdTest(GuaranteesTest):
    def test_locks_and_candidates_expire_with_their_leases(self):
        client = self.etcd()
        for number in range(10):
            client.put(f"{self.name}/job-{number}", '{"host":"127.0.0.1","pid":1}', lease=client.lease(3))

            lease = client.lease(3)
            key = f"{self.name}/election/{lease.id:x}"
            campaign = client.transactions.put(key, f"http://192.0.2.1:{8000 + number}", lease=lease)
            client.transaction(compare=[client.transactions.create(key) == 0], success=[campaign], failure=[])

        wait_for(lambda: not self.keys(client), "all leases to expire")

    def test_draining_a_host_does_not_make_a_second_leader(self):
        def campaign(value):
            return self.spawn("node", HERE.parent / "node/campaign.js", ETCD, self.name, value)

        client = self.etcd()
        first = campaign("127.0.0.5:8080")
        self.assertEqual(first.stdout.readline(), "elected\n")

        # The host also has a real instance, which the drain does hide.
        client.put(f"{self.name}/1", "127.0.0.5:9090", lease=client.lease(60))
        roost("drain", "--ip", "127.0.0.5", "--force", "--reason", "test")
        self.assertEqual(self.keys(client), [])

        second = campaign("127.0.0.6:8080")
        candidates = f"election/{self.name}/"
        wait_for(lambda: len(list(client.get_prefix(candidates))) == 2, "two visible candidates")

        first.kill()
        self.assertEqual(second.stdout.readline(), "elected\n")
        self.assertEqual([value for value, _ in client.get_prefix(candidates)], [b"127.0.0.6:8080"])

    def test_a_restart_ends_a_drain(self):
        client = self.etcd()
        client.put(f"{self.name}/1", "192.0.2.1:80", lease=client.lease(60))
        next_event = self.watch(client)

        roost("drain", "--service", self.name, "1", "--force")
        self.assertEqual(next_event(), ("DELETE", "1", 0))

        client.put(f"{self.name}/1", "192.0.2.1:80", lease=client.lease(60))
        self.assertEqual(next_event(), ("PUT", "1", 1))
        self.assertNotIn(self.name, " ".join(self.zookeeper().get_children("/roost/drains")))

    def test_a_client_that_restores_its_key_stays_drained_until_its_lease_ends(self):
        client = self.etcd()
        lease = client.lease(60)
        key = f"{self.name}/1"
        client.put(key, "192.0.2.1:80", lease=lease)
        next_event = self.watch(client)

        roost("drain", "--service", self.name, "1", "--deadline", "200ms", "--force")
        wait_for(lambda: client.get(key)[0] is None, "the deadline")
        client.put(key, "192.0.2.1:80", lease=lease)
        self.assertEqual(self.keys(client), [])

        lease.revoke()
        client.put(f"{self.name}/last", "")
        self.assertEqual([next_event(), next_event()], [("DELETE", "1", 0), ("PUT", "last", 1)])

        zookeeper = self.zookeeper()
        wait_for(lambda: self.name not in " ".join(zookeeper.get_children("/roost/drains")), "the drain to end")

    def test_an_instance_that_registers_during_an_override_is_never_visible(self):
        client = self.etcd()
        client.put(f"{self.name}/1", "192.0.2.1:80", lease=client.lease(60))
        next_event = self.watch(client)
        self.take_out_of_service()
        self.assertEqual(next_event(), ("DELETE", "1", 0))

        client.put(f"{self.name}/2", "192.0.2.2:80", lease=client.lease(60))
        client.put(f"{self.name}/last", "")
        self.assertEqual(next_event(), ("PUT", "last", 1))

        self.end_override()
        self.assertEqual([next_event(), next_event()], [("PUT", "1", 1), ("PUT", "2", 1)])

    def test_watchers_see_a_killed_provider_disappear_before_its_lease_expires(self):
        next_event = self.watch(self.etcd())
        provider = self.spawn(*PROGRAM, "etcd", ETCD, f"{self.name}/1")
        self.assertEqual([provider.stdout.readline() for _ in range(4)], ["ready\n"] + ["probed\n"] * 3)
        self.assertEqual(next_event(), ("PUT", "1", 1))

        provider.kill()
        self.assertEqual(next_event(), ("DELETE", "1", 0))


if __name__ == "__main__":
    main()
