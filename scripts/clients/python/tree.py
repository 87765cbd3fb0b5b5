"""Znodes, sessions, followed children and retries in the Python and JavaScript libraries, and docs/guides/TEXTBOOK.md.

Most tests check Python themselves, and then run the same scenario of ../node/tree.mjs.
"""

import asyncio
import collections
import concurrent.futures
import contextlib
import http.server
import itertools
import os
import pathlib
import pickle
import re
import select
import signal
import socket
import subprocess
import sys
import threading
import unittest.mock
import uuid

import roost
from locks import Link, ProcessTest, queue_length
from suite import HTTP_ADDRESSES, PATIENCE_S, control, kill, leader, main, silent_consumer, start, wait_for

TEXTBOOK = (pathlib.Path(__file__).parents[3] / "docs/guides/TEXTBOOK.md").read_text()
INTERPRETERS = {"python": [sys.executable, "-u", "-c"], "js": ["node", "--input-type=module", "-e"]}


def describe(change):
    return f"{change.kind} {change.znode.name} {change.znode.text}"


class BalancedRequest(http.server.BaseHTTPRequestHandler):
    def relay(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        fault = self.server.next_fault((self.command, self.path, self.headers["Idempotency-Key"]))
        if fault == "starting":
            return self.send_error(404)
        if fault == "hanging":
            return self.connection.recv(1)
        if fault == "without a leader":
            self.send_response(503)
            self.send_header("Roost-Node", "1")
            self.end_headers()
            return self.wfile.write(b'{"code": "no_leader", "message": "the request was not applied"}')

        if fault is None:
            self.server.served.append(self.path)
        del self.headers["Connection"]
        head = "".join(f"{name}: {value}\r\n" for name, value in self.headers.items())
        with socket.create_connection(HTTP_ADDRESSES[0].split(":"), source_address=(self.server.source, 0)) as node:
            node.sendall(f"{self.requestline}\r\n{head}Connection: close\r\n\r\n".encode() + body)
            while select.select([node, self.connection], [], [])[0] == [node] and (data := node.recv(65536)):
                if fault == "losing the response":
                    return self.send_error(502)
                self.wfile.write(data)

    do_GET = do_PUT = do_POST = do_DELETE = relay

    def handle(self):
        with contextlib.suppress(OSError):
            super().handle()

    def log_message(self, *_):
        pass


class Balancer(http.server.ThreadingHTTPServer):
    """A proxy that adds no headers, and serves a request only after it has met each of `faults`."""

    def __init__(self, faults=(), host="127.0.0.1", source="127.0.0.1"):
        super().__init__((host, 0), BalancedRequest)
        self.endpoint = f"{host}:{self.server_port}"
        self.source = source
        self.served = []
        self.requests = collections.defaultdict(lambda: iter(faults))
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def next_fault(self, request):
        return next(self.requests[request], None)


class LibraryTest(ProcessTest):
    def setUp(self):
        self.name = uuid.uuid4().hex
        self.path = f"/{self.name}"
        self.client = roost.Client()

    def start_javascript(self, scenario, endpoints="", path=None):
        command = ["node", "tree.mjs", scenario, path or f"/{uuid.uuid4().hex}", endpoints]
        return self.spawn(*command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def finish(self, process):
        process.wait(3 * PATIENCE_S)
        output = process.stdout.read()
        self.assertEqual(process.returncode, 0, output)
        return output

    def javascript(self, scenario, endpoints="", path=None):
        return self.finish(self.start_javascript(scenario, endpoints, path))


class Znodes(LibraryTest):
    def test_znodes_are_read_and_written_with_conditions(self):
        client = self.client
        odd = f"{self.path}/a b?#%+é"
        self.assertRaises(roost.NoNode, client.create, odd)
        self.assertEqual(client.create(odd, b"\xff", parents=True), odd)
        self.assertEqual(client.get(odd).data, b"\xff")
        self.assertRaises(roost.NodeExists, client.create, odd)
        self.assertRaises(roost.NotEmpty, client.delete, self.path)

        self.assertEqual(client.set(odd, "é", version=0), 1)
        self.assertRaises(roost.BadVersion, client.delete, odd, version=0)
        self.assertRaises(ValueError, client.get, f"{self.path}/..")
        self.assertRaisesRegex(roost.RoostError, "^too_large", client.set, odd, bytes(8 << 20))

        create = {"op": "create", "path": f"{self.path}/b", "data": "b"}
        with self.assertRaises(roost.BadVersion) as caught:
            client.multi([create, {"op": "check", "path": odd, "version": 0}])
        self.assertEqual(caught.exception.multi_index, 1)
        results = client.multi([create, {"op": "delete", "path": odd, "version": 1}])
        self.assertEqual(results, [roost.OpResult(create["path"], 0), roost.OpResult(odd, None)])

        async def create_many():
            await asyncio.gather(*(client.create_async(f"{self.path}/n-", sequential=True) for _ in range(100)))
            return await client.children_async(self.path)

        self.assertEqual(len(asyncio.run(create_many())), 101)
        self.assertIn(self.name, client.children("/"))
        self.javascript("znodes")

    def test_a_mistaken_option_does_not_make_a_write_unconditional(self):
        self.javascript("mistakenOptions")

    def test_an_error_can_be_passed_to_another_process(self):
        with self.assertRaises(roost.NoNode) as caught:
            self.client.multi([{"op": "delete", "path": self.path}])

        error = pickle.loads(pickle.dumps(caught.exception))
        self.assertIsInstance(error, roost.NoNode)
        self.assertEqual((str(error), error.code, error.multi_index), (str(caught.exception), "no_node", 0))

    def test_a_rejected_retry_does_not_hide_that_the_write_may_be_applied(self):
        balancer = self.serve(Balancer(["losing the response"] + ["without a leader"] * 100))
        with self.assertRaisesRegex(roost.Unavailable, "may have been applied.*no_leader"):
            roost.Client(balancer.endpoint, timeout=3).create(self.path)

        self.assertEqual(self.client.get(self.path).version, 0)
        self.javascript("unknownOutcome", balancer.endpoint)

    def test_ephemeral_znodes_end_with_their_session(self):
        self.assertRaisesRegex(ValueError, "needs a session", self.client.create, self.path, ephemeral=True)
        with self.client.session() as session:
            session.multi([{"op": "create", "path": self.path, "ephemeral": True}])
            self.assertEqual(self.client.get(self.path).stat["ephemeral_owner"], session.id)

        self.assertRaises(roost.NoNode, self.client.get, self.path)
        self.assertRaises(roost.SessionExpired, session.create, self.path)
        self.javascript("session")

    def test_a_session_and_a_lock_that_are_cut_off_tell_their_event_loop(self):
        link = self.serve(Link(HTTP_ADDRESSES[0]))
        client = roost.Client(f"127.0.0.1:{link.server_address[1]}")

        async def program():
            losses = asyncio.Queue()

            async def on_lost():
                losses.put_nowait(asyncio.get_running_loop())

            async with client.session(ttl=4, on_lost=on_lost) as session, client.lock(self.path, ttl=4, on_lost=on_lost):
                link.is_cut = True
                self.assertTrue(await session.wait_lost_async(PATIENCE_S))
                for _ in range(2):
                    self.assertIs(await asyncio.wait_for(losses.get(), PATIENCE_S), asyncio.get_running_loop())
                link.is_cut = False

        asyncio.run(program())

    def test_a_loop_that_falls_far_behind_gets_the_difference(self):
        client = self.client
        client.create(f"{self.path}/a", "old", parents=True)
        with client.follow_children(self.path) as children:
            changes = iter(children)
            self.assertEqual(describe(next(changes)), "created a old")

            for batch in range(10):
                client.multi({"op": "create", "path": f"{self.path}/{batch}-{index}"} for index in range(1000))
            client.set(f"{self.path}/a", "skipped")
            client.delete(f"{self.path}/a")
            client.create(f"{self.path}/a", "new")
            wait_for(lambda: getattr(children.get().get("a"), "text", None) == "new", "the last change")

            last = [(describe(change), change.from_snapshot) for change in itertools.islice(changes, 10_000, 10_002)]
            self.assertEqual(last, [("deleted a old", True), ("created a new", True)])

        self.assertEqual(list(changes), [])
        self.assertEqual(len(client.children(self.path)), 10_001)
        self.javascript("slowLoop")

    def test_a_service_reports_its_changes(self):
        service = self.client.service(self.name)
        weights = ([provider.weight for provider in providers] for providers in service.changes())
        self.assertEqual(next(weights), [])

        async def update(registration):
            async for providers in service.changes_async():
                if providers[0].weight == 2:
                    return
                registration.update(weight=2)

        with self.client.register(self.name, port=9001, weight=1) as registration:
            self.assertEqual(next(weights), [1])
            asyncio.run(update(registration))
            self.assertEqual(next(weights), [2])
        self.assertEqual(next(weights), [])

        service.close()
        self.assertEqual(list(weights), [])
        self.javascript("serviceChanges")

    def test_a_client_with_endpoints_ignores_the_environment(self):
        with unittest.mock.patch.dict(os.environ, ROOST_ENDPOINTS="ftp://", ROOST_AUTH_FILE=self.path):
            client = roost.Client(HTTP_ADDRESSES)
            with client.register(self.name, port=9001), client.lock(self.path, value="mine"):
                self.assertEqual(client.service(self.name).pick().port, 9001)
                self.assertEqual(client.follow_holder(self.path).get(), "mine")

        self.assertRaisesRegex(roost.RoostError, "bad_credentials", roost.Client(auth_file=self.path).get, "/")
        self.javascript("settings", ",".join(HTTP_ADDRESSES))


class Surroundings(LibraryTest):
    def test_requests_outlast_the_faults_of_a_balancer_and_are_applied_once(self):
        endpoint = self.serve(Balancer(["starting", "hanging", "losing the response"])).endpoint
        javascript = self.start_javascript("balancer", endpoint)

        balanced = roost.Client(endpoint)
        balanced.create(f"{self.path}/n-", sequential=True, parents=True)
        self.assertEqual(len(self.client.children(self.path)), 1)

        with balanced.lock(f"{self.path}/lock"):
            self.assertEqual(queue_length(f"{self.path}/lock"), 1)
        self.assertEqual(queue_length(f"{self.path}/lock"), 0)

        balanced.register(self.name, port=9001, ttl=600).start(PATIENCE_S).close()
        wait_for(lambda: not self.client.service(self.name).providers(), "the deregistration")
        self.finish(javascript)

    def test_a_drain_is_retried_but_waits_for_a_slow_consumer_only_once(self):
        balancer = self.serve(Balancer(["starting"]))
        with silent_consumer(self.name):
            javascript = self.start_javascript("drain", balancer.endpoint, self.path)
            with self.assertLogs("roost", "WARNING") as logs:
                roost.Client(balancer.endpoint).register(self.name, port=9001).start(PATIENCE_S).drain(grace=0)
            for output in "".join(logs.output), self.finish(javascript):
                self.assertIn("not every consumer has confirmed", output)

        self.assertEqual(sum(path.startswith("/v1/drain?") for path in balancer.served), 2)

    def test_a_provider_stops_through_the_connection_of_its_heartbeats(self):
        link = self.serve(Link(HTTP_ADDRESSES[0]))
        client = roost.Client(f"127.0.0.1:{link.server_address[1]}")
        registration = client.register(self.name, port=9001, ttl=600).start(PATIENCE_S)
        wait_for(lambda: registration._registry._idle, "the connection")

        # From now on, new connections wait in the backlog, as they do at an overloaded node.
        link.shutdown()
        with unittest.mock.patch.object(roost._calls, "STAGGER_S_MIN", PATIENCE_S):
            registration.drain(grace=0)

        self.assertEqual(select.select([link], [], [], 0)[0], [])
        wait_for(lambda: not self.client.service(self.name).providers(), "the deregistration")

    def test_another_servers_404_is_not_a_missing_znode(self):
        endpoint = self.serve(Balancer(itertools.repeat("starting"))).endpoint
        javascript = self.start_javascript("wrongPort", endpoint)
        with self.assertRaisesRegex(roost.Unavailable, "404.*roost's HTTP port"):
            roost.Client(endpoint, timeout=2).get(self.path)
        self.finish(javascript)

    def test_an_instance_behind_an_evident_proxy_gets_its_own_address(self):
        endpoint = self.serve(Balancer(host="127.0.0.9", source="127.0.0.9")).endpoint
        with roost.Client(endpoint).register(self.name, port=9001) as registration:
            self.assertEqual(registration.id, "127.0.0.1:9001")
        self.assertEqual(self.javascript("register", endpoint), "127.0.0.1:9001\n")

    def test_an_instance_that_gets_another_address_warns_once(self):
        endpoint = self.serve(Balancer(source="127.0.0.9")).endpoint
        warning = "is registered at 127.0.0.9, although its own address is 127.0.0.1"
        with self.assertLogs("roost", "WARNING") as logs:
            roost.Client(endpoint).register(self.name, port=9001).start(PATIENCE_S).close()

        self.assertEqual("".join(logs.output).count(warning), 1)
        self.assertEqual(self.javascript("register", endpoint).count(warning), 1)

    def test_workers_share_their_registration_without_a_temporary_folder(self):
        programs = {
            "python": f"""if True:
                import roost, tempfile
                tempfile.tempdir = "/dev/null"
                with roost.register("{self.name}", port=9001):
                    input("registered\\n")
            """,
            "js": f"""
                import * as roost from "roost-registry";
                process.env.TMPDIR = "/dev/null";
                const registration = await roost.register("{self.name}", {{ port: 9001 }});
                console.log("registered");
                process.stdin.once("data", () => registration.close().then(() => process.exit()));
            """,
        }
        path = f"/services/{self.name}/providers/127.0.0.1:9001"

        for language, program in programs.items():
            workers = []
            for _ in range(2):
                workers.append(self.spawn(*INTERPRETERS[language], program, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
                self.assertEqual(workers[-1].stdout.readline(), "registered\n")

            registered = self.client.get(path)
            for worker in workers:
                self.assertEqual(self.client.get(path), registered, language)
                print(file=worker.stdin, flush=True)
                self.finish(worker)
            self.assertRaises(roost.NoNode, self.client.get, path)


class Locks(LibraryTest):
    def test_discarded_values_and_cancelled_waits_leave_nothing_behind(self):
        def resources():
            return threading.active_count() + len(os.listdir("/proc/self/fd"))

        async def loop_over(followed):
            async for _ in followed:
                pass

        async def cancel_waits(lock, *followed):
            for wait in lock.wait_lost_async(), *map(loop_over, followed):
                with self.assertRaises(asyncio.TimeoutError):
                    await asyncio.wait_for(wait, 0.01)

        with roost.lock(self.path, value="a") as lock:
            followed = roost.follow_holder(self.path), roost.follow_children(self.path)
            before = resources()
            for _ in range(20):
                self.assertEqual(roost.follow_holder(self.path).get(), "a")
                asyncio.run(cancel_waits(lock, *followed))
            wait_for(lambda: resources() < before + 10, "the end of the threads and connections")
        self.javascript("discarded")

    def test_a_process_remembers_the_node_that_hangs(self):
        hung = self.serve(Balancer(itertools.repeat("hanging")))
        endpoints = f"{hung.endpoint},{HTTP_ADDRESSES[0]}"
        javascript = self.start_javascript("freeLocks", endpoints)
        for _ in range(10):
            roost.Client(endpoints).lock(self.path, ttl=300, timeout=0).acquire().release()
        self.finish(javascript)

        # Each process tries it once, and again only if the other node is slow.
        self.assertLessEqual(len(hung.requests), 4)

    def test_a_mere_attempt_never_joins_the_queue(self):
        with roost.lock(self.path):
            before = self.client.get(self.path).stat["cversion"]
            self.assertRaises(TimeoutError, roost.lock(self.path, timeout=0).acquire)
            self.javascript("attempt", path=self.path)
            self.assertEqual(self.client.get(self.path).stat["cversion"], before)

    def test_a_cancelled_waiter_has_left_the_queue_when_its_task_ends(self):
        # The faults delay the release, so that the test cannot pass by luck.
        client = roost.Client(self.serve(Balancer(["starting"] * 2)).endpoint)

        async def cancel():
            task = asyncio.create_task(client.lock(self.path, ttl=600).__aenter__())
            await asyncio.to_thread(wait_for, lambda: queue_length(self.path) == 2, "the candidate")
            task.cancel()
            with self.assertRaises(asyncio.CancelledError):
                await task
            self.assertEqual(queue_length(self.path), 1)

        with roost.lock(self.path):
            asyncio.run(cancel())

    def test_tasks_and_threads_that_share_a_lock_take_turns(self):
        lock = roost.lock(self.path)
        self.client.create(self.path, "0")

        def increment():
            lock.check()
            self.client.set(self.path, str(int(self.client.get(self.path).text) + 1))

        def in_thread():
            with lock:
                self.assertRaises(RuntimeError, lock.acquire)
                lock.release()
                lock.acquire()
                increment()

        async def in_task():
            async with lock:
                await asyncio.to_thread(increment)

        async def together():
            await asyncio.gather(*(in_task() for _ in range(5)), *(asyncio.to_thread(in_thread) for _ in range(5)))

        asyncio.run(together())
        self.assertEqual((self.client.get(self.path).text, queue_length(self.path)), ("10", 0))

    def test_waiters_queue_again_if_the_folder_is_deleted(self):
        with concurrent.futures.ThreadPoolExecutor() as pool, roost.lock(self.path):
            python = pool.submit(lambda: roost.lock(self.path).acquire().release())
            javascript = self.start_javascript("waiter", path=self.path)
            wait_for(lambda: queue_length(self.path) == 3, "the waiters")

            paths = [f"{self.path}/{name}" for name in self.client.children(self.path)]
            self.client.multi({"op": "delete", "path": path} for path in [*paths, self.path])
            python.result(PATIENCE_S)
            self.finish(javascript)

    def test_javascript_counts_the_time_of_a_suspension(self):
        self.assertIn("may be lost", self.javascript("suspension"))


class Textbook(LibraryTest):
    """The guide's programs as they are printed."""

    FOLDER = "/service/orders/provider"

    def setUp(self):
        super().setUp()
        # A release's copy of this test may use the same cluster, earlier or later.
        self.remove_folder()
        self.addCleanup(self.remove_folder)

    def remove_folder(self):
        if self.client.exists(self.FOLDER):
            self.client.delete(self.FOLDER, recursive=True)

    def run_program(self, language, index):
        """Returns the process, and a list that receives its lines."""
        program = re.findall(rf"^```{language}\n(.*?)^```", TEXTBOOK, re.DOTALL | re.MULTILINE)[index]
        process = self.spawn(*INTERPRETERS[language], program, stdout=subprocess.PIPE)
        lines = []

        def read(descriptor):
            with open(descriptor) as output:
                while line := output.readline():
                    lines.append(line.strip())

        threading.Thread(target=read, args=[os.dup(process.stdout.fileno())], daemon=True).start()
        return process, lines

    def write(self, count):
        for _ in range(count):
            value = str(len(self.expected))
            self.version = self.client.set(f"{self.FOLDER}/counter", value, version=self.version)
            self.expected.append(f"changed counter {value}")

    def check_consumers(self):
        for lines in self.outputs:
            wait_for(lambda lines=lines: len(lines) >= len(self.expected), "all changes")
            self.assertEqual(lines, self.expected)

    def expect_registration(self):
        """Waits for a new provider, and returns how the consumers describe it."""
        names = wait_for(lambda: set(self.client.children(self.FOLDER)) - self.known, "a provider")
        self.known |= names
        znode = self.client.get(f"{self.FOLDER}/{names.pop()}")
        self.expected.append(f"created {znode.name} {znode.text}")
        return f"{znode.name} {znode.text}"

    def test_consumers_see_each_change_once_while_nodes_fail_and_sessions_expire(self):
        self.client.create(f"{self.FOLDER}/counter", "0", parents=True)
        self.version = 0
        self.known = {"counter"}
        self.expected = ["created counter 0"]
        self.outputs = [self.run_program(language, 1)[1] for language in INTERPRETERS]
        self.check_consumers()
        providers = [(self.run_program(language, 0)[0], self.expect_registration()) for language in INTERPRETERS]

        former_leader = leader()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            writing = pool.submit(self.write, 100)
            kill(former_leader)
        try:
            writing.result()
            self.check_consumers()
        finally:
            start(former_leader)

        # Each client is at one of these nodes.
        for node in 1, 2, 3:
            control("POST", f"/pause?server={node}")
            try:
                self.write(10)
                self.check_consumers()
            finally:
                control("POST", f"/resume?server={node}")
            control("POST", f"/start?server={node}")

        # The sessions of frozen providers expire in any order.
        for process, _ in providers:
            process.send_signal(signal.SIGSTOP)
        wait_for(lambda: len(self.outputs[0]) == len(self.expected) + 2, "the expiry")
        self.expected += self.outputs[0][-2:]
        self.assertCountEqual(self.expected[-2:], [f"deleted {description}" for _, description in providers])

        for process, _ in providers:
            process.send_signal(signal.SIGCONT)
            self.expect_registration()
        self.check_consumers()


if __name__ == "__main__":
    main()
