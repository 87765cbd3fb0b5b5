"""etcd watches under load, over time and across restarts.

`ComparedWatches` runs the same scenario against roost and a real etcd. `GoWatches` checks what
etcd's Go client and its gRPC resolver make of roost's responses. `LongWatches` takes minutes, and
ends by wiping the cluster.
"""

import base64
import contextlib
import http.client
import json
import os
import queue
import signal
import time
import unittest
import uuid

import grpc
from etcd_clients import SERVERS, Program
from etcd_compared import Server, after, start_etcd, text
from suite import PATIENCE_S, control, kill, leader, main, start, wait_for

ENDPOINTS = os.environ["ROOST_ETCD"].split(",")
# More transactions than the queue of one subscriber holds.
BACKLOG = 8_000
# A node's history holds fewer values of this size than `OVERFLOW_PUTS`.
LARGE_VALUE = "x" * 1_000_000
OVERFLOW_PUTS = 10
# roost sends progress notifications after 60 s.
IDLE_S = 65
# roost closes the connection of a client that reads nothing for this long.
UNREAD_S_MAX = 30


def put(server, key, value):
    """Writes a key, and returns the revision."""
    response = server.call("kv/put", {"key": text(key), "value": text(value)}).result()
    return int(response["header"]["revision"])


def put_concurrently(server, pairs):
    for first in range(0, len(pairs), 100):
        requests = [{"key": text(key), "value": text(value)} for key, value in pairs[first : first + 100]]
        for call in [server.call("kv/put", request) for request in requests]:
            call.result()


def delete(server, key):
    server.call("kv/deleterange", {"key": text(key)}).result()


def overflow_history(server):
    """Evicts all earlier transactions from the history of every roost node."""
    for _ in range(OVERFLOW_PUTS):
        put(server, "overflow", LARGE_VALUE)
    delete(server, "overflow")


def restart_all():
    for server in SERVERS:
        kill(server)
        start(server)
    leader()


class Watch:
    """A watch on a prefix. The server can send only 64 KiB ahead of what the test has read."""

    def __init__(self, test, server, prefix, **options):
        channel = grpc.insecure_channel(
            server.address, options=[("grpc.http2.bdp_probe", 0), ("grpc.use_local_subchannel_pool", 1)]
        )
        test.addCleanup(channel.close)
        requests = queue.SimpleQueue()
        test.addCleanup(requests.put, None)

        path, encode, decode = server.method("watch")
        self.responses = channel.stream_stream(path, encode, decode)(iter(requests.get, None), timeout=5 * PATIENCE_S)
        # `Server` translates `start_revision` from a rank, and leaves its JSON name alone.
        requests.put({"create_request": {"key": text(prefix), "range_end": text(after(prefix)), **options}})
        test.assertTrue(next(self.responses)["created"])
        self.prefix = prefix

    def read_until(self, last_key):
        """Returns the events up to that of `last_key`. A cancellation ends them with "compacted"."""
        events = []
        while not events or events[-1][0] != last_key:
            response = next(self.responses)
            if "compact_revision" in response:
                return [*events, "compacted"]
            if "events" not in response:
                raise AssertionError(f"a response without events: {response}")
            events += map(self.describe, response["events"])
        return events

    def describe(self, event):
        key = base64.b64decode(event["kv"]["key"]).decode().removeprefix(self.prefix)
        previous = event.get("prev_kv", {}).get("value")
        return key, event.get("type", "PUT"), event["kv"].get("version"), event["kv"].get("value"), previous


class WatchTest(unittest.TestCase):
    def setUp(self):
        self.name = f"test-{uuid.uuid4().hex[:8]}"
        self.prefix = f"{self.name}/"
        self.addCleanup(start, *SERVERS)
        self.roost = self.connect()

    def connect(self):
        server = Server(ENDPOINTS[0])
        self.addCleanup(server.close)
        wait_for(server.is_ready, "a node that serves etcd clients")
        return server

    def program(self, service="unused", **options):
        program = Program(service, **options)
        self.addCleanup(program.end)
        return program

    def check_resolvers_catch_up(self, outage):
        """Replaces an instance, and causes an outage, while two resolvers cannot receive events."""
        service = f"{self.name}/shop"
        provider = self.program(service)
        old = provider.do("start")
        consumers = [self.program(target) for target in (service, f"roost/{service}")]
        for consumer in consumers:
            self.assertEqual(consumer.do("call"), old)

        with contextlib.ExitStack() as paused:
            for consumer in consumers:
                consumer.process.send_signal(signal.SIGSTOP)
                paused.callback(consumer.process.send_signal, signal.SIGCONT)
            # Closes their streams, so that no event waits in a socket.
            restart_all()
            # The old server keeps running, so a resolver that keeps its address still calls it.
            provider.do(f"stop {old}")
            new = provider.do("start")
            outage(self.connect())

        for consumer in consumers:
            wait_for(lambda consumer=consumer: consumer.do("call") == new, "calls to the new server only")
        newest = provider.do("start")
        for consumer in consumers:
            wait_for(lambda consumer=consumer: newest in consumer.do("call"), "a resolver that is still watching")


class ComparedWatches(WatchTest):
    def setUp(self):
        super().setUp()
        self.etcd = start_etcd(self)

    def test_a_reader_behind_the_history_gets_a_prefix_of_the_events_and_is_canceled(self):
        def scenario(server):
            watch = Watch(self, server, self.prefix)
            for _ in range(2 * OVERFLOW_PUTS):
                put(server, f"{self.prefix}large", LARGE_VALUE)
            put(server, f"{self.prefix}end", "")
            return [event if event == "compacted" else event[:3] for event in watch.read_until("end")]

        expected, (*events, last) = scenario(self.etcd), scenario(self.roost)
        self.assertEqual((events, last), (expected[: len(events)], "compacted"))

    def test_a_watch_from_an_old_revision_gets_the_same_events_or_is_canceled(self):
        def write_history(server):
            for key in ("once/changed", "once/deleted", "twice/changed", "idle/key"):
                revision = put(server, self.prefix + key, "0")
            for key in ("once/changed", "once/created", "twice/changed", "twice/changed"):
                put(server, self.prefix + key, "1")
            delete(server, f"{self.prefix}once/deleted")
            overflow_history(server)
            for key in ("idle/key", "idle/key", "once/end", "twice/end", "idle/end"):
                put(server, self.prefix + key, "2")
            return revision + 1

        def read(server, revision, directory, **options):
            return Watch(self, server, f"{self.prefix}{directory}/", startRevision=revision, **options).read_until("end")

        etcd_start, roost_start = write_history(self.etcd), write_history(self.roost)
        for is_restarted in (False, True):
            if is_restarted:
                kill(1)
                start(1)
                self.connect()
            for directory, options in (("once", {}), ("idle", {"prev_kv": True})):
                expected = read(self.etcd, etcd_start, directory, **options)
                self.assertEqual(read(self.roost, roost_start, directory, **options), expected)
            self.assertEqual(read(self.roost, roost_start, "twice"), ["compacted"])

    def test_a_barrier_that_is_held_twice_keeps_its_revision(self):
        key = text(f"{self.prefix}barrier")
        hold = {"compare": [{"key": key, "target": "VERSION", "version": 0}], "success": [{"request_put": {"key": key}}]}

        def keeps_revision(server):
            delete(server, f"{self.prefix}barrier")
            first, second = (server.call("kv/txn", hold).result() for _ in range(2))
            return first["header"]["revision"] == second["header"]["revision"]

        self.assertTrue(keeps_revision(self.etcd))
        # The leases of earlier tests can expire in between, which is a write.
        wait_for(lambda: keeps_revision(self.roost), "an unchanged revision")


class GoWatches(WatchTest):
    def test_resolvers_catch_up_beyond_the_history_of_the_nodes(self):
        self.check_resolvers_catch_up(overflow_history)

    def test_only_a_watch_that_requires_a_leader_ends_without_quorum(self):
        key = f"{self.prefix}key"
        strict, plain = (self.program(endpoints=ENDPOINTS[0]) for _ in range(2))
        strict.do(f"strict {key}")
        plain.do(f"watch {key}")

        kill(2)
        kill(3)
        self.assertEqual(strict.do("next"), "etcdserver: no leader")
        strict.do(f"strict {key}")
        self.assertEqual(strict.do("next"), "etcdserver: no leader")

        start(2, 3)
        put(self.connect(), key, "back")
        self.assertEqual(plain.do("next"), "back")


class LongWatches(WatchTest):
    def test_a_slow_reader_gets_every_event_of_a_burst(self):
        def scenario(server):
            revision = put(server, "before-the-burst", "")
            watch = Watch(self, server, self.prefix)
            began = time.monotonic()
            put_concurrently(server, [(f"{self.prefix}{n % 10}", "x" * 500) for n in range(BACKLOG)])
            put(server, f"{self.prefix}end", "")

            try:
                events = watch.read_until("end")
            except grpc.RpcError as error:
                # On a busy machine, the burst outlasts the connection. etcd's clients then resume the watch.
                self.assertEqual(error.code(), grpc.StatusCode.UNAVAILABLE)
                self.assertGreaterEqual(time.monotonic() - began, UNREAD_S_MAX)
                events = Watch(self, server, self.prefix, startRevision=revision + 1).read_until("end")

            # The order of concurrent writes differs, but that of each key's versions does not.
            return sorted(events, key=lambda event: event[0])

        expected, events = scenario(start_etcd(self)), scenario(self.roost)
        self.assertEqual(len(events), len(expected))
        self.assertTrue(events == expected)

    def test_an_idle_watch_gets_no_empty_response(self):
        servers = (start_etcd(self), self.roost)
        key = f"{self.prefix}key"
        programs = [self.program(endpoints=server.address) for server in servers]
        for program in programs:
            program.do(f"watch {key}")
        notified = Watch(self, self.roost, self.prefix, progress_notify=True)
        for server in servers:
            put(server, "elsewhere", "")

        # The passing of time is the subject of this test.
        time.sleep(IDLE_S)
        for server in servers:
            put(server, key, "first")
        self.assertEqual([program.do("next") for program in programs], ["first", "first"])
        self.assertNotIn("events", next(notified.responses))

    def test_resolvers_catch_up_after_many_writes_and_a_rolling_restart(self):
        def outage(server):
            put_concurrently(server, [("elsewhere", "x")] * 9_000)
            # Enough for a snapshot, which is all that a node has after its restart.
            for _ in range(8):
                overflow_history(server)
            restart_all()

        self.check_resolvers_catch_up(outage)

    def test_a_watch_with_credentials_survives_when_logins_become_required(self):
        self.addCleanup(control, "POST", "/wipe")
        user, key = "ann:open-sesame", f"{self.prefix}key"
        with_credentials, anonymous = self.program(user=user), self.program()
        for program in (with_credentials, anonymous):
            program.do(f"watch {key}-count")

        for path, body in (
            ("grants/ann", {"may": "administer", "pattern": "/**", "to": ["user:ann"]}),
            ("users/ann", {"password": "open-sesame"}),
            ("logins", {"required": True}),
        ):
            connection = http.client.HTTPConnection(os.environ["ROOST_HTTP"].split(",")[0], timeout=PATIENCE_S)
            with contextlib.closing(connection):
                headers = {"Authorization": f"Basic {text(user)}", "Content-Type": "application/json"}
                connection.request("PUT", f"/v1/access/{path}", json.dumps(body), headers)
                self.assertEqual(connection.getresponse().status, 200)

        # The counter of a lock is a key that the program writes with its credentials.
        writer = self.program(user=user)
        self.assertEqual(writer.do(f"lock {key}"), "0")
        self.assertEqual(with_credentials.do("next"), "1")
        self.assertEqual(anonymous.do("next"), "etcdserver: user name is empty")


if __name__ == "__main__":
    main()
