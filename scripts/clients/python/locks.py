"""Locks and followed values with real processes: the Python and JavaScript libraries, and `roost lock` for Rust."""

import asyncio
import contextlib
import http.client
import json
import logging
import os
import pathlib
import re
import select
import signal
import socket
import socketserver
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import uuid

import roost
from kazoo.client import KazooClient
from suite import ADDRESSES, HTTP_ADDRESSES, PATIENCE_S, control, kill, leader, main, start, wait_for

GUIDE = (pathlib.Path(__file__).parents[3] / "docs/guides/LOCKS.md").read_text()
# JavaScript finds the library above this directory.
PROGRAMS = pathlib.Path(os.environ["work"], "roost")

# A short TTL, and one that leaves time to move to another node on a busy machine.
SHORT_TTL_S = 4
LONG_TTL_S = 12

logging.getLogger("roost").setLevel(logging.CRITICAL)

# Each contender acquires a lock, and then writes its token to the resource for as long as it is sure of the lock.
PYTHON_CONTENDER = """
import roost, socket, sys, time
path, ttl, port = sys.argv[1:]
resource = socket.socket(type=socket.SOCK_DGRAM)
with roost.lock(path, ttl=float(ttl)) as lock:
    while lock.held:
        resource.sendto(str(lock.token).encode(), ("127.0.0.1", int(port)))
        time.sleep(0.05)
    sys.exit(76)
"""
JAVASCRIPT_CONTENDER = """
import { createSocket } from "node:dgram";
import * as roost from "roost-registry";
const [path, ttl, port] = process.argv.slice(1);
const resource = createSocket("udp4");
const lock = await roost.lock(path, { ttl: ttl * 1000 });
const write = () => lock.held && resource.send(`${lock.token}`, Number(port), "127.0.0.1");
setInterval(write, 50);
lock.signal.addEventListener("abort", () => process.exit(76));
"""
# The writer is a daemon that ignores SIGTERM, which is the hardest kind of child to stop.
SHELL_CONTENDER = """
(setsid bash -c 'trap "" TERM; while sleep 0.05; do printf $ROOST_LOCK_TOKEN >/dev/udp/127.0.0.1/$0; done' $0 &)
exec sleep 600
"""
KINDS = ["python", "javascript", "command"]

CURATOR_CONTENDER = """
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.*;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryForever;

public class Contender {
    public static void main(String[] args) throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.newClient(args[0], new RetryForever(100));
        client.start();
        InterProcessMutex mutex = new InterProcessMutex(client, args[1]);
        System.out.println(mutex.acquire(200, TimeUnit.MILLISECONDS));
        mutex.acquire();
        System.out.println("acquired");
        System.in.read();
        mutex.release();
        client.close();
    }
}
"""


def ask(method, url, body=None):
    with contextlib.closing(http.client.HTTPConnection(HTTP_ADDRESSES[0], timeout=PATIENCE_S)) as connection:
        connection.request(method, url, body)
        return json.loads(connection.getresponse().read())


def queue_length(path):
    queue = ask("GET", f"/v1/locks{path}")
    return bool(queue["holder"]) + queue["waiting"]


def new_path():
    return f"/locks/{uuid.uuid4().hex}"


class Resource(socketserver.UDPServer):
    """Rejects the writes of former holders, as a resource that is protected by a lock should."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), None)
        self.tokens = []
        self.rejected = 0
        self.written_at = 0
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def finish_request(self, request, _):
        token = int(request[0])
        if self.tokens and token < self.tokens[-1]:
            self.rejected += 1
            return

        if token not in self.tokens:
            self.tokens.append(token)
        self.written_at = time.monotonic()


class Link(socketserver.ThreadingTCPServer):
    """A proxy to one node. Once it is cut, it swallows all data without closing a connection."""

    daemon_threads = True
    block_on_close = False

    def __init__(self, node):
        super().__init__(("127.0.0.1", 0), None)
        self.node = node.split(":")
        self.is_cut = False
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def finish_request(self, client, _):
        with contextlib.suppress(OSError), socket.create_connection(self.node) as node:
            while True:
                for source in select.select([client, node], [], [])[0]:
                    data = source.recv(65536)
                    if not data:
                        return
                    if not self.is_cut:
                        (node if source is client else client).sendall(data)


class ProcessTest(unittest.TestCase):
    def spawn(self, *command, endpoints=HTTP_ADDRESSES, **options):
        environment = {**os.environ, "ROOST_ENDPOINTS": ",".join(endpoints)}
        options = {"stdin": subprocess.DEVNULL, "stderr": subprocess.DEVNULL, **options}
        process = subprocess.Popen(command, env=environment, cwd=PROGRAMS, text=True, **options)
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        return process

    def serve(self, server):
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return server

    def contend(self, kind, path, ttl, resource, **options):
        port = str(resource.server_address[1])
        command = {
            "python": [sys.executable, "-c", PYTHON_CONTENDER, path, str(ttl), port],
            "javascript": ["node", "--input-type=module", "-e", JAVASCRIPT_CONTENDER, path, str(ttl), port],
            "command": ["roost", "lock", path, "--ttl", str(ttl), "--", "bash", "-c", SHELL_CONTENDER, port],
        }
        return self.spawn(*command[kind], **options)

    def contest(self, kind, ttl, **holder_options):
        """Starts a holder and a waiter for a new lock. Returns the holder, and the resource that both write to."""
        path = new_path()
        resource = self.serve(Resource())
        holder = self.contend(kind, path, ttl, resource, **holder_options)
        wait_for(lambda: resource.tokens, f"{kind} holds the lock")

        self.contend(kind, path, LONG_TTL_S, resource)
        wait_for(lambda: queue_length(path) == 2, f"{kind} waits for the lock")
        return holder, resource


class Faults(ProcessTest):
    def test_a_frozen_holder_finds_out_when_it_resumes(self):
        contests = {kind: self.contest(kind, SHORT_TTL_S) for kind in KINDS}
        for holder, _ in contests.values():
            holder.send_signal(signal.SIGSTOP)

        for kind, (holder, resource) in contests.items():
            wait_for(lambda resource=resource: len(resource.tokens) == 2, f"the successor of {kind}")
            holder.send_signal(signal.SIGCONT)
            self.assertEqual(holder.wait(PATIENCE_S), 76, kind)

            # A library's caller may have been frozen between its check and its write. A command is stopped meanwhile.
            self.assertLessEqual(resource.rejected, 0 if kind == "command" else 1, kind)

    def test_a_holder_that_is_cut_off_stops_before_its_successor_starts(self):
        links = [self.serve(Link(node)) for node in HTTP_ADDRESSES]
        endpoints = [f"127.0.0.1:{link.server_address[1]}" for link in links]
        contests = {kind: self.contest(kind, SHORT_TTL_S, endpoints=endpoints) for kind in KINDS}
        for link in links:
            link.is_cut = True

        for kind, (holder, resource) in contests.items():
            wait_for(lambda resource=resource: len(resource.tokens) == 2, f"the successor of {kind}")
            self.assertEqual((holder.wait(PATIENCE_S), resource.rejected), (76, 0), kind)

    def test_holders_keep_their_locks_while_nodes_freeze_and_the_leader_dies(self):
        contests = {kind: self.contest(kind, LONG_TTL_S) for kind in KINDS}

        def keep_writing(seconds):
            until = time.monotonic() + seconds
            for kind, (holder, resource) in contests.items():
                wait_for(lambda resource=resource: resource.written_at > until, f"{kind} keeps writing")
                self.assertEqual((holder.poll(), len(resource.tokens)), (None, 1), kind)

        # One of these is each holder's own node. In half a TTL, a heartbeat is due and times out.
        for node in 1, 2, 3:
            control("POST", f"/pause?server={node}")
            try:
                keep_writing(LONG_TTL_S / 2)
            finally:
                control("POST", f"/resume?server={node}")
            control("POST", f"/start?server={node}")

        former_leader = leader()
        kill(former_leader)
        try:
            keep_writing(LONG_TTL_S / 2)
        finally:
            start(former_leader)

    def test_a_command_is_stopped_if_roost_lock_or_its_guard_is_killed(self):
        contests = [self.contest("command", SHORT_TTL_S) for _ in range(2)]
        contests[0][0].kill()
        guard = subprocess.check_output(["pgrep", "--parent", str(contests[1][0].pid)])
        os.kill(int(guard), signal.SIGKILL)

        for _, resource in contests:
            wait_for(lambda resource=resource: len(resource.tokens) == 2, "the successor")
            until = time.monotonic() + 0.5
            wait_for(lambda resource=resource, until=until: resource.written_at > until, "the successor's writes")
            self.assertEqual(resource.rejected, 0)

    def test_a_holder_learns_that_an_operator_has_deleted_its_lock(self):
        holders = {}
        for kind in KINDS:
            path = new_path()
            resource = self.serve(Resource())
            holders[kind] = self.contend(kind, path, SHORT_TTL_S, resource)
            wait_for(lambda resource=resource: resource.tokens, f"{kind} holds the lock")
            ask("DELETE", f"/v1/znodes{ask('GET', f'/v1/locks{path}')['holder']['znode']}")

        for kind, holder in holders.items():
            self.assertEqual(holder.wait(PATIENCE_S), 76, kind)


class Waiting(ProcessTest):
    def setUp(self):
        self.path = new_path()
        self.lock = roost.lock(self.path, ttl=60).acquire()
        self.addCleanup(self.lock.release)

    def test_a_python_wait_that_ends_leaves_no_candidate(self):
        for timeout in 0, 0.2:
            with self.assertRaisesRegex(TimeoutError, "another client holds it"):
                roost.lock(self.path, timeout=timeout).acquire()
            self.assertEqual(queue_length(self.path), 1)

        async def wait():
            async with roost.lock(self.path, ttl=600):
                self.fail("the lock is held")

        async def cancel():
            task = asyncio.create_task(wait())
            await asyncio.to_thread(wait_for, lambda: queue_length(self.path) == 2, "the candidate")
            task.cancel()

        asyncio.run(cancel())
        wait_for(lambda: queue_length(self.path) == 1, "the candidate is gone")

    def test_a_javascript_wait_that_ends_leaves_no_candidate(self):
        program = """
            import * as roost from "roost-registry";
            const path = process.argv[1];
            await roost.lock(path, { timeout: 0 }).catch(error => console.log(error.code));
            const cancel = new AbortController();
            process.on("SIGTERM", () => cancel.abort());
            console.log("waiting");
            await roost.lock(path, { ttl: 600_000, signal: cancel.signal }).catch(error => console.log(error.name));
        """
        waiter = self.spawn("node", "--input-type=module", "-e", program, self.path, stdout=subprocess.PIPE)
        self.assertEqual([waiter.stdout.readline() for _ in range(2)], ["timeout\n", "waiting\n"])
        wait_for(lambda: queue_length(self.path) == 2, "the candidate")

        waiter.terminate()
        self.assertEqual((waiter.stdout.read(), queue_length(self.path)), ("AbortError\n", 1))

    def test_a_command_that_stops_waiting_leaves_no_candidate(self):
        self.assertEqual(self.spawn("roost", "lock", self.path, "--wait", "0", "--", "true").wait(PATIENCE_S), 75)

        waiter = self.spawn("roost", "lock", self.path, "--ttl", "10m", "--", "true")
        wait_for(lambda: queue_length(self.path) == 2, "the candidate")
        waiter.terminate()
        self.assertEqual((waiter.wait(PATIENCE_S), queue_length(self.path)), (128 + signal.SIGTERM, 1))

        self.lock.release()
        self.assertEqual(self.spawn("roost", "lock", self.path, "--", "sh", "-c", "exit 7").wait(PATIENCE_S), 7)
        self.assertEqual(queue_length(self.path), 0)
        self.assertEqual(self.spawn("roost", "lock", self.path, "--").wait(PATIENCE_S), 2)

    def test_curator_shares_the_queue(self):
        with tempfile.NamedTemporaryFile("w", suffix=".java") as source:
            source.write(CURATOR_CONTENDER)
            source.flush()
            java = ["java", "-XX:TieredStopAtLevel=1", "-cp", os.environ["ROOST_CLASS_PATH"], source.name]
            curator = self.spawn(*java, ",".join(ADDRESSES), self.path, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            self.assertEqual(curator.stdout.readline(), "false\n")

        self.lock.release()
        self.assertEqual(curator.stdout.readline(), "acquired\n")
        self.assertRaises(TimeoutError, roost.lock(self.path, timeout=0).acquire)

        print(file=curator.stdin, flush=True)
        with roost.lock(self.path, timeout=PATIENCE_S) as successor:
            self.assertGreater(successor.token, self.lock.token)

    def test_kazoo_shares_the_queue_with_the_option_of_the_guide(self):
        client = KazooClient(",".join(ADDRESSES))
        client.start(PATIENCE_S)
        self.addCleanup(client.close)
        self.addCleanup(client.stop)

        self.assertIn('extra_lock_patterns=["-lock-"]', GUIDE)
        theirs = client.Lock(self.path, extra_lock_patterns=["-lock-"])
        self.assertFalse(theirs.acquire(blocking=False))

        self.lock.release()
        with theirs:
            self.assertRaises(TimeoutError, roost.lock(self.path, timeout=0).acquire)

        # kazoo never creates the folder again, so the folder has to outlast that of a lock that was released later.
        unshared = new_path()
        roost.lock(unshared).acquire().release()
        wait_for(lambda: not client.exists(unshared), "the removal of an unused lock's folder")
        self.assertTrue(theirs.acquire(blocking=False))


class Values(ProcessTest):
    def test_python_follows_keys_znodes_and_holders(self):
        for name, url in ("py/port", "/v1/key?store=consul&key=py/port"), ("/py-port", "/v1/znodes/py-port"):
            with roost.follow(name) as followed:
                values = iter(followed)
                self.assertIsNone(next(values))
                ask("PUT" if "key=" in url else "POST", url, "80")
                self.assertEqual(next(values), "80")
                ask("PUT", url, b"\xff")
                self.assertEqual(next(values).encode(errors="surrogateescape"), b"\xff")
                ask("DELETE", url)
                self.assertIsNone(next(values))

        path = new_path()
        with roost.follow_holder(path) as holder:
            self.assertIsNone(holder.get())
            with roost.lock(path, value="a"):
                wait_for(lambda: holder.get() == "a", "the holder")
            wait_for(lambda: holder.get() is None, "the release")

    def test_javascript_follows_a_znode(self):
        program = """
            import * as roost from "roost-registry";
            for await (const value of roost.follow("/js-port")) console.log(value);
        """
        follower = self.spawn("node", "--input-type=module", "-e", program, stdout=subprocess.PIPE)
        self.assertEqual(follower.stdout.readline(), "null\n")
        for method, value, expected in ("POST", "80", "80\n"), ("PUT", "81", "81\n"), ("DELETE", None, "null\n"):
            ask(method, "/v1/znodes/js-port", value)
            self.assertEqual(follower.stdout.readline(), expected)

    def test_the_programs_of_the_guide_work(self):
        commands = {"python": [sys.executable, "-u", "-c"], "js": ["node", "--input-type=module", "-e"]}
        for language, command in commands.items():
            ask("PUT", "/v1/key?store=consul&key=app/port", "8080")
            program = re.findall(rf"^```{language}\n(.*?)^```", GUIDE, re.DOTALL | re.MULTILINE)[-1]
            reader = self.spawn(*command, program, stdout=subprocess.PIPE)

            self.assertIn("the leader is 10.0.0.1:5432\n", iter(reader.stdout.readline, ""))
            self.assertEqual(reader.stdout.readline(), "the port is 8080\n")
            ask("PUT", "/v1/key?store=consul&key=app/port", "8081")
            self.assertEqual(reader.stdout.readline(), "the port is 8081\n")


if __name__ == "__main__":
    main()
