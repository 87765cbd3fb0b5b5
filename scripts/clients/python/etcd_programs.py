"""Clients of etcd in Python and JavaScript, and Traefik, unmodified, against the ensemble that the environment names, and `roost mirror` with a real
etcd. The suite `etcd` has programs in Go."""

import itertools
import os
import pathlib
import subprocess
import unittest
import uuid

import grpc
import pyetcd
from etcd_compared import start_etcd
from go_programs import TraefikTest, get
from suite import PATIENCE_S, kill, leader, main, start, wait_for

ETCD = os.environ["ROOST_ETCD"].split(",")
SERVERS = (1, 2, 3)
JAVASCRIPT = pathlib.Path(__file__).parents[1] / "node/etcd.js"


def connect(test, address):
    """Returns a client that ends with a test."""
    host, port = address.split(":")
    client = pyetcd.client(host=host, port=int(port), timeout=PATIENCE_S)
    test.addCleanup(client.close)
    return client


class Clients(unittest.TestCase):
    def setUp(self):
        self.name = f"test-{uuid.uuid4().hex[:8]}"

    def test_python(self):
        client, key = connect(self, ETCD[0]), f"{self.name}/colour"
        events, cancel = client.watch_prefix(f"{self.name}/")
        with client.lock(self.name, ttl=5) as lock:
            self.assertTrue(lock.is_acquired())
            lease = client.lease(60)
            client.put(key, "red", lease=lease)
        is_red = client.transactions.value(key) == "red"
        change = client.transactions.put(key, "blue", lease=lease)
        self.assertTrue(client.transaction(compare=[is_red], success=[change], failure=[])[0])
        lease.revoke()
        seen = [(type(event).__name__, event.value) for event in itertools.islice(events, 3)]
        self.assertEqual(seen, [("PutEvent", b"red"), ("PutEvent", b"blue"), ("DeleteEvent", b"")])
        cancel()

    def test_a_burst_of_compressed_keep_alives_is_answered_in_order(self):
        client = connect(self, ETCD[0])
        lease = client.lease(600)
        self.addCleanup(lease.revoke)
        expected = [(lease.id, 600), (1, 0)] * 750
        requests = (pyetcd.etcdrpc.LeaseKeepAliveRequest(ID=lease_id) for lease_id, _ in expected)
        responses = client.leasestub.LeaseKeepAlive(requests, PATIENCE_S, compression=grpc.Compression.Gzip)
        self.assertEqual([(response.ID, response.TTL) for response in responses], expected)

    def test_javascript_hears_of_all_changes_while_the_leader_is_killed(self):
        self.addCleanup(start, *SERVERS)
        command = ["node", JAVASCRIPT, f"{self.name}/count", *ETCD]
        program = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.addCleanup(program.wait)
        self.addCleanup(program.kill)
        self.assertEqual(program.stdout.readline(), "ready\n")
        kill(leader())
        leader()
        output, _ = program.communicate(timeout=PATIENCE_S)
        self.assertRegex(output, r"^[1-9]\d* changes, not heard of: none\n$")


class Traefik(TraefikTest):
    def test_it_reads_its_routes_from_keys_also_after_the_leader_is_killed(self):
        self.addCleanup(start, *SERVERS)

        def add(server, path, text):
            client = connect(self, ETCD[server - 1])
            for key, value in self.route(path, self.serve(text)).items():
                client.put(key, value)

        add(1, "/shop", "a")
        self.start({"etcd": {"endpoints": ETCD, "rootKey": self.service}})
        wait_for(lambda: get(self.web, "/shop") == "a", "the first route")
        killed = leader()
        kill(killed)
        add(killed % 3 + 1, "/other", "b")
        wait_for(lambda: get(self.web, "/other") == "b", "a route that came later")


class Mirror(unittest.TestCase):
    def test_both_halves_of_a_fleet_find_each_other(self):
        old = start_etcd(self)
        there = connect(self, old.address)
        here = connect(self, ETCD[0])
        root = f"test-{uuid.uuid4().hex[:8]}/"
        self.addCleanup(here.delete_prefix, root)
        command = ["roost", "mirror", "--etcd", f"http://{old.address}", "--to", ",".join(ETCD)]
        mirror = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        self.addCleanup(mirror.wait, PATIENCE_S)
        self.addCleanup(mirror.terminate)

        def register(client, name):
            lease = client.lease(600)
            client.put(root + name, f"the address of {name}", lease=lease)
            return lease

        def names(client):
            found = {key.key.decode().removeprefix(root): value.decode() for value, key in client.get_prefix(root)}
            self.assertTrue(all(value == f"the address of {name}" for name, value in found.items()), found)
            return sorted(found)

        moves, ends = register(there, "moves"), register(there, "ends")
        register(here, "new")
        wait_for(lambda: names(there) == names(here) == ["ends", "moves", "new"], "the same keys on both sides")
        ends.revoke()
        wait_for(lambda: names(there) == names(here) == ["moves", "new"], "the end of a copy")
        # A program that has moved replaces its copy, and is copied back.
        register(here, "moves")
        moves.revoke()
        wait_for(lambda: names(there) == ["moves", "new"], "the copy of the program that has moved")
        self.assertEqual(names(here), ["moves", "new"])


if __name__ == "__main__":
    main()
