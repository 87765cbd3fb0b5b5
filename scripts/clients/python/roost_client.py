"""The Python client of clients/python, installed from the checkout."""

import asyncio
import collections
import contextlib
import http.client
import http.server
import importlib.metadata
import json
import logging
import multiprocessing
import os
import pathlib
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import unittest.mock

import roost
import roost._rules
import roost._service
import roost._stream

from suite import HTTP_ADDRESSES, PATIENCE_S, control, kill, main, silent_consumer, start, wait_for

# The shortest that the servers grant, and one that leaves time to notice that a node hangs, also on a busy machine.
TTL_S_MIN = 4
TTL_S = 8

CASES = json.loads((pathlib.Path(__file__).parents[3] / "clients/cases.json").read_text())

# What the tests do to registrations is not news.
logging.getLogger("roost").setLevel(logging.CRITICAL)


def ask(address, method, path, body=None):
    connection = http.client.HTTPConnection(address, timeout=60)
    connection.request(method, path, body)
    answer = connection.getresponse()
    text = answer.read().decode()
    connection.close()
    return answer.status, text


def listed(name, node=0):
    """Returns the incarnation of each provider, by id."""
    status, text = ask(HTTP_ADDRESSES[node], "GET", f"/v1/services/{name}")
    return {one["id"]: one["incarnation"] for one in json.loads(text)["providers"]} if status == 200 else {}


def run_child(program):
    """Starts a program that prints a line when it is registered."""
    child = subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    child.stdout.readline()
    return child


class Rules(unittest.TestCase):
    def test_providers_are_chosen_as_the_cases_say(self):
        for case in CASES:
            instances, zxid = roost._rules.Instances(), 0
            instances.is_strict = case.get("strict", False)
            for number, step in enumerate(case["steps"]):
                with self.subTest(case["name"], step=number):
                    zxid += 1
                    self.play(instances, zxid, step)

    def test_calls_and_changes_take_at_most_twice_the_work_in_a_large_service(self) -> None:
        for is_strict in False, True:
            small = self.count_executed_lines(30, is_strict)
            self.assertLessEqual(self.count_executed_lines(3000, is_strict), 2 * small)

    def count_executed_lines(self, size: int, is_strict: bool) -> int:
        """Replaces ten instances between calls, in a service of which a third has expired and a third is failing."""

        def member(number: int) -> dict[str, object]:
            name = str(number)
            return {"id": name, "path": name, "host": name, "port": 80, "weight": 1 + number, "status": "up", "metadata": {}}

        instances = roost._rules.Instances()
        instances.is_strict = is_strict
        instances.replace(1, map(member, range(size)), 0)
        instances.change(2, [], [str(number) for number in range(size * 2 // 3, size)], None, 0)
        for provider in instances.callable()[::2] * 3:
            instances.report(provider, False, 0)

        lines = 0

        def trace(*_: object) -> object:
            nonlocal lines
            lines += 1
            return trace

        sys.settrace(trace)
        try:
            for number in range(10):
                instances.change(3 + number, [member(size + number)], [str(number)], None, 0)
                instances.end_guard(0)
                instances.due(0)
                first = instances.choose(number * 7919)
                instances.report(first, False, 0)
                instances.report(instances.choose(number * 7919, [str(first)]), True, 0)
        finally:
            sys.settrace(None)
        return lines

    def play(self, instances, zxid, step):
        def full(one):
            usual = {"host": one["id"], "port": 80, "weight": 1, "status": "up", "metadata": {}, "incarnation": 1}
            return {**usual, "path": one["id"], "layout": "roost", **one}

        def found(name):
            return next(target.provider for target in instances._targets.values() if target.provider.id == name)

        at_ms = step["at_ms"]
        if "list" in step:
            instances.replace(zxid, map(full, step["list"]), at_ms)
        if "change" in step or "remove" in step:
            remove = step.get("remove", [])
            instances.change(zxid, [full(one) for one in step.get("change", [])], remove, step.get("silent"), at_ms)
        if "confirmed" in step:
            (instances.resume if step["confirmed"] else instances.interrupt)(at_ms)
        instances.end_guard(at_ms)
        for verdict in "succeeded", "failed":
            for name in step.get(verdict, []):
                instances.report(found(name), verdict == "succeeded", at_ms)
        if "due" in step:
            self.assertEqual([one.id for one in instances.due(at_ms)], step["due"])
        if "turns" in step:
            tried = [f"{name}:80" for name in step.get("tried", [])]
            picked = [instances.choose(number, tried) for number in range(sum(step["turns"].values()) or 1)]
            self.assertEqual(collections.Counter(one.id for one in picked if one), step["turns"])


class RoostClient(unittest.TestCase):
    def test_a_provider_is_registered_within_its_block(self):
        with roost.register("py-block", port=9001, host="::1", metadata={"zone": "a"}) as registration:
            found = roost.service("py-block").pick()
            self.assertEqual((str(found), found.metadata), ("[::1]:9001", {"zone": "a"}))
            self.assertEqual(list(listed("py-block")), [registration.id])
            self.assertIs(roost.service("py-block"), roost.service("py-block"))
        self.assertEqual(listed("py-block"), {})
        wait_for(lambda: not roost.service("py-block").providers(), "the news")
        with self.assertRaisesRegex(roost.NoProvider, "py-block"):
            roost.service("py-block").pick()

    def test_asynchronous_programs_do_the_same(self):
        async def program():
            async with roost.register("py-async", port=9001, namespace="red"):
                return await roost.service("py-async", "red").pick_async()

        self.assertEqual(str(asyncio.run(program())), "127.0.0.1:9001")

    def test_a_refusal_is_an_error_at_once(self):
        with self.assertRaises(roost.RoostError) as caught:
            roost.register("py-refused", port=70_000).start()
        self.assertEqual((caught.exception.code, caught.exception.status), ("bad_arguments", 400))
        for _ in range(2):
            with self.assertRaisesRegex(roost.RoostError, "bad_arguments"):
                roost.service("a\0b").pick()

    def test_a_program_learns_that_an_operator_removed_it(self):
        with roost.register("py-removed", port=9001) as registration:
            path = f"/v1/services/py-removed/providers/{registration.id}?force=true"
            self.assertEqual(ask(HTTP_ADDRESSES[0], "DELETE", path)[0], 200)
            self.assertEqual(wait_for(lambda: registration.ended, "the news").code, "deregistered")

    def test_a_blocked_provider_comes_back(self):
        with roost.register("py-blocked", port=9001, ttl=TTL_S_MIN) as registration:
            before = listed("py-blocked")
            block = json.dumps({"instance": "127.0.0.1:9001", "services": ["py-blocked"], "block_ms": 2000})
            self.assertEqual(ask(HTTP_ADDRESSES[0], "POST", "/v1/deregister", block)[0], 200)
            self.assertEqual(listed("py-blocked"), {})
            wait_for(lambda: registration.ended, "the news")
            wait_for(lambda: listed("py-blocked").keys() == before.keys(), "the end of the block")

    def test_a_running_registration_can_change_and_be_replaced(self):
        with roost.register("py-changing", port=9001, status="starting", metadata={"a": "b"}) as registration:
            self.assertEqual(roost.service("py-changing").providers(), ())
            registration.update(status="up", weight=7)
            found = wait_for(lambda: roost.service("py-changing").providers(), "the change")[0]
            self.assertEqual((found.weight, found.metadata, len({found})), (7, {"a": "b"}, 1))
            with self.assertRaisesRegex(roost.RoostError, "status"):
                registration.update(status="lazy")
            before = listed("py-changing")
            # As a cell of a notebook does that runs again.
            with roost.register("py-changing", port=9001, metadata={"a": "c"}):
                changed = lambda: roost.service("py-changing").pick().metadata == {"a": "c"}
                wait_for(changed, "the other metadata")
                registration.close()
                self.assertEqual(listed("py-changing"), before)
        self.assertEqual(listed("py-changing"), {})

    def test_a_frozen_program_is_removed_and_comes_back(self):
        # When it has ended its request, the program has to give signs of life.
        program = f"""
import roost
registration = roost.register('py-frozen', port=9001, ttl={TTL_S_MIN}).start()
print("ready", flush=True)
input()"""
        with run_child(program) as child:
            self.assertEqual(len(listed("py-frozen")), 1)
            child.send_signal(signal.SIGSTOP)
            try:
                wait_for(lambda: not listed("py-frozen"), "the removal")
            finally:
                child.send_signal(signal.SIGCONT)
            wait_for(lambda: listed("py-frozen"), "the registration")
            child.communicate("\n")
        self.assertEqual(listed("py-frozen"), {})

    def test_workers_share_a_registration_that_ends_with_the_last(self):
        program = "import roost; print(roost.register('py-workers', port=9001).start().id, flush=True); input()"
        workers = [run_child(program) for _ in range(2)]
        before = listed("py-workers")
        self.assertEqual(len(before), 1)
        for end in lambda one: one.communicate("\n"), lambda one: one.kill():
            end(workers[0])
            workers.pop(0).communicate()
            self.assertEqual(listed("py-workers"), before, "no other registration, and none was missing")
            workers.append(run_child(program))
        for worker in workers:
            worker.communicate("\n")
        self.assertEqual(listed("py-workers"), {})

    def test_a_child_of_multiprocessing_deregisters(self):
        child = multiprocessing.get_context("fork").Process(target=roost.register("py-child", port=9001).start)
        child.start()
        wait_for(lambda: listed("py-child") or not child.is_alive(), "the registration")
        child.join(PATIENCE_S)
        self.assertEqual((child.exitcode, listed("py-child")), (0, {}))

    def test_a_cancelled_program_deregisters(self):
        async def program():
            async with roost.register("py-cancelled", port=9001):
                await asyncio.sleep(PATIENCE_S)

        async def cancelled():
            for is_registered in True, False:
                task = asyncio.create_task(program())
                while is_registered and not listed("py-cancelled"):
                    await asyncio.sleep(0.01)
                await asyncio.sleep(0)
                task.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await task

        asyncio.run(cancelled())
        wait_for(lambda: not listed("py-cancelled"), "the end of the registration")

    def test_a_failed_call_goes_to_another_provider_which_is_then_preferred(self):
        calls = []

        def call(provider):
            calls.append(provider.port)
            if provider.port == 9001:
                raise ConnectionError("it was killed")
            return provider.port

        async def call_async(provider):
            return call(provider)

        with roost.register("py-calls", port=9001, group="a"), roost.register("py-calls", port=9002, group="b"):
            service = roost.service("py-calls")
            wait_for(lambda: len(service.providers()) == 2, "both")
            self.assertEqual({service.request(call) for _ in range(40)}, {9002})
            self.assertEqual(calls.count(9001), 3)
            self.assertEqual(asyncio.run(service.request_async(call_async)), 9002)
            first = roost.service("py-calls", group="a")
            self.assertEqual([one.port for one in first.providers()], [9001])
            with self.assertRaises(ConnectionError):
                first.request(call)
            first.close()
            self.assertEqual(first.pick().port, 9001)

    def test_a_program_that_ends_without_closing_is_deregistered(self):
        program = "import roost; print(roost.register('py-ending', port=9001).start().id)"
        answer = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True, timeout=60)
        self.assertEqual((answer.stdout, listed("py-ending")), ("127.0.0.1:9001\n", {}))

    def test_a_program_that_was_killed_registers_again(self):
        start = f"roost.register('py-again', port=9001, ttl={TTL_S_MIN}).start()"
        program = f"import roost, os; {start}; os.kill(os.getpid(), 9)"
        subprocess.run([sys.executable, "-c", program], timeout=60)
        before = listed("py-again")
        with roost.register("py-again", port=9001, ttl=TTL_S) as registration:
            known = before.get(registration.id, 0)
            wait_for(lambda: listed("py-again").get(registration.id, 0) > known, "its own registration")

    def test_a_second_process_follows_the_service_too(self):
        with roost.register("py-forked", port=9001) as registration:
            roost.service("py-forked").pick()
            before = listed("py-forked")
            child = os.fork()
            if child == 0:
                try:
                    found = roost.service("py-forked").pick().port
                    registration.close()
                    os._exit(0 if found == 9001 else 1)
                finally:
                    os._exit(2)
            self.assertEqual(os.waitpid(child, 0)[1], 0)
            self.assertEqual(listed("py-forked"), before, "a child does not deregister its parent")

    def test_no_call_fails_while_a_wiped_cluster_fills_up_again(self):
        class Answer(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_):
                pass

        def call(provider):
            connection = http.client.HTTPConnection(str(provider), timeout=PATIENCE_S)
            with contextlib.closing(connection):
                connection.request("GET", "/")
                self.assertEqual(connection.getresponse().status, 204)

        over, failures = threading.Event(), []

        def consume():
            while not over.wait(0.005):
                try:
                    roost.service("py-wiped").request(call, attempts=1)
                except Exception as error:
                    failures.append(error)

        with contextlib.ExitStack() as stack:
            for _ in range(3):
                server = stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Answer))
                threading.Thread(target=server.serve_forever, daemon=True).start()
                stack.callback(server.shutdown)
                stack.enter_context(roost.register("py-wiped", port=server.server_port, ttl=TTL_S_MIN))
            wait_for(lambda: len(roost.service("py-wiped").providers()) == 3, "all")
            consumer = threading.Thread(target=consume)
            consumer.start()
            control("POST", "/wipe")
            wait_for(lambda: len(listed("py-wiped")) == 3, "all in the new cluster")
            wait_for(lambda: len(roost.service("py-wiped").providers()) == 3, "all again")
            over.set()
            consumer.join()
        self.assertEqual(failures, [])

    def test_neither_side_notices_that_nodes_die_or_hang(self):
        over, failures, picked = threading.Event(), [], 0

        def consume():
            nonlocal picked
            while not over.wait(0.005):
                try:
                    roost.service("py-steady").pick()
                    picked += 1
                except Exception as error:
                    failures.append(error)

        with roost.register("py-steady", port=9001, ttl=TTL_S):
            before = listed("py-steady")
            consumer = threading.Thread(target=consume)
            consumer.start()
            for server in (1, 2, 3):
                kill(server) if server != 2 else control("POST", "/pause?server=2")
                # From the last failure on, longer than the registration lives without its client.
                ends = time.monotonic() + (TTL_S / 2 if server < 3 else TTL_S + 1)
                while time.monotonic() < ends:
                    self.assertEqual(listed("py-steady", server % 3), before)
                    time.sleep(0.1)
                start(server) if server != 2 else control("POST", "/resume?server=2")
            over.set()
            consumer.join()
        self.assertEqual((failures, listed("py-steady")), ([], {}))
        self.assertGreater(picked, 100)


class Request(http.server.BaseHTTPRequestHandler):
    """A request to a server of a test, which answers with `server.answer`."""

    def handle_request(self):
        self.body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")
        self.server.answer(self)

    do_POST = handle_request

    def do_DELETE(self):
        getattr(self.server, "ended", []).append(self.headers["Roost-Session"])
        self.say(200)

    def do_GET(self):
        self.say(200, '{"zxid": 9}')

    def do_PUT(self):
        lost = self.headers["Roost-Session"] in self.server.lost
        self.say(410 if lost else 200, '{"code": "session_expired"}' if lost else "{}")

    def say(self, status, text="", **headers):
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(text.encode())

    def begin(self, headers: dict[str, str]) -> None:
        """Starts an event stream with these response headers."""
        self.say(200, **headers)
        self.is_begun = True

    def tell(self, **events):
        """Sends events. The answer ends with the call of `answer`."""
        if not hasattr(self, "is_begun"):
            self.say(200)
        self.is_begun = True
        for event, data in events.items():
            self.wfile.write(f"event: {event}\ndata: {json.dumps(data)}\n\n".encode())

    def snapshot(self, *instances):
        for service in self.body["services"]:
            data = {"service": service["name"], "namespace": "", "to": 9, "upsert": instances, "remove": []}
            self.wfile.write(f"event: snapshot\ndata: {json.dumps(data)}\n\n".encode())

    def send_list(self, zxid: int, id: str) -> None:
        """Sends the list of the only service, with one instance."""
        instance = {"id": id, "path": id, "host": id, "port": 80, "weight": 1, "status": "up", "metadata": {}, "incarnation": 1}
        service = self.body["services"][0]["name"]
        self.tell()
        self.wfile.write(f"id: {zxid}\n".encode())
        self.tell(snapshot={"service": service, "namespace": "", "to": zxid, "upsert": [instance], "remove": []})

    def register(self, host="10.0.0.1", token="a"):
        port = self.body["port"]
        told = {"id": f"{host}:{port}", "host": host, "session": "0x1", "token": token, "timeout_ms": 200}
        self.tell(registered=told)

    def wait_until_client_leaves(self):
        with contextlib.suppress(OSError):
            self.connection.recv(1)

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def nodes(answer, count=1, pause_s=0.2, lost=(), ended=None, **variables):
    """Runs servers that answer in this way. Clients that are made in the meantime use them and these variables, and wait at
    most so long before they connect again."""
    servers = [http.server.ThreadingHTTPServer(("127.0.0.1", 0), Request) for _ in range(count)]
    for server in servers:
        # The tokens of expired sessions, and of sessions that were ended by their clients.
        server.answer, server.lost, server.ended = answer, lost, [] if ended is None else ended
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
    endpoints = ",".join(f"127.0.0.1:{server.server_port}" for server in servers)
    environment = unittest.mock.patch.dict(os.environ, ROOST_ENDPOINTS=endpoints, **variables)
    with environment, unittest.mock.patch.object(roost._calls, "PAUSE_S_MAX", pause_s):
        yield endpoints
    for server in servers:
        server.shutdown()
        server.server_close()


class Machine(unittest.TestCase):
    """What the client needs of its surroundings."""

    def test_its_version_is_that_of_the_registry(self):
        version = subprocess.run(["roost", "--version"], check=True, capture_output=True, text=True).stdout.split()[1]
        self.assertEqual(importlib.metadata.version("roost-registry"), version)

    def test_it_runs_in_each_python_of_this_machine(self):
        program = """
import asyncio, os, roost

async def program():
    async with roost.register("py-version", port=9002):
        assert await roost.service("py-version").request_async(call) in (9001, 9002)

async def call(provider):
    return provider.port

with roost.register("py-version", port=9001):
    assert roost.service("py-version").request(str) == "127.0.0.1:9001"
    asyncio.run(program())
    child = os.fork()
    if child == 0:
        os._exit(roost.service("py-version").pick().port not in (9001, 9002))
    assert os.waitpid(child, 0)[1] == 0
"""
        source = pathlib.Path(roost.__file__).parents[1]
        # The commands of pyenv in PATH run only the selected version.
        pyenv = pathlib.Path(os.environ.get("PYENV_ROOT", pathlib.Path.home() / ".pyenv"))
        path = os.pathsep.join([*map(str, pyenv.glob("versions/*/bin")), os.environ["PATH"]])
        pythons = [python for minor in range(9, 30) if (python := shutil.which(f"python3.{minor}", path=path))]
        self.assertTrue(pythons)
        for python in pythons:
            with self.subTest(python):
                variables = {**os.environ, "PYTHONPATH": str(source)}
                # From 3.12 on, Python warns of each fork in a program with threads.
                command = [python, "-W", "ignore::DeprecationWarning", "-c", program]
                ended = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=60)
                self.assertEqual((ended.returncode, ended.stderr), (0, ""))
        self.assertEqual(listed("py-version"), {})

    def test_it_runs_with_greenlets(self):
        program = """
import gevent.monkey
gevent.monkey.patch_all()
import gevent, roost
with roost.register("py-gevent", port=9001) as registration:
    picked = gevent.joinall([gevent.spawn(roost.service("py-gevent").pick) for _ in range(20)], raise_error=True)
    assert {one.value.port for one in picked} == {9001}
    registration.drain(grace=0)
"""
        ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60)
        self.assertEqual((ended.returncode, ended.stderr, listed("py-gevent")), (0, "", {}))

    def test_the_next_address_of_a_name_is_tried_if_the_first_one_does_not_answer(self):
        # The system answers no connection beyond the queue. For a frozen node, it accepts connections.
        for waiting in 4, 0:
            with self.subTest(waiting=waiting):
                self.reach_next_address(waiting)

    def reach_next_address(self, connections):
        def listen():
            """Returns a silent server, and one that answers at the same port of another address, if that is free."""
            silent = socket.create_server(("127.0.0.2", 0), backlog=0 if connections else 100)
            try:
                return silent, http.server.ThreadingHTTPServer(("127.0.0.1", silent.getsockname()[1]), Request)
            except OSError:
                silent.close()

        with contextlib.ExitStack() as stack:
            silent, server = map(stack.enter_context, wait_for(listen, "a port that is free at both addresses"))
            port = server.server_port
            for _ in range(connections):
                waiting = stack.enter_context(socket.socket())
                waiting.setblocking(False)
                waiting.connect_ex(silent.getsockname())
            server.answer, server.lost = lambda request: request.register(), ()
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            stack.callback(server.shutdown)
            look_up = socket.getaddrinfo

            def found(name, *place, **options):
                names = ("127.0.0.2", "127.0.0.1") if name == "registry.example" else (name,)
                return [address for one in names for address in look_up(one, *place, **options)]

            stack.enter_context(unittest.mock.patch.object(socket, "getaddrinfo", found))
            stack.enter_context(unittest.mock.patch.dict(os.environ, ROOST_ENDPOINTS=f"registry.example:{port}"))
            with roost.register("py-addresses", port=9001).start(timeout=PATIENCE_S) as registration:
                self.assertEqual(registration.id, "10.0.0.1:9001")


class RareAnswers(unittest.TestCase):
    """What nodes and proxies answer only in trouble, from servers of the test."""

    def test_a_refusal_counts_if_all_nodes_agree_and_until_the_password_is_replaced(self):
        password, asked, lost = "Basic YW5uOm9uZQ==", [], []

        def answer(request):
            asked.append(request.server)
            # The first node has lost its disk, and knows no user.
            if request.server is asked[0] or request.headers["Authorization"] != password:
                return request.say(401, '{"code": "auth_failed", "message": "the password is wrong"}')
            request.register(token=password)

        variables = {"ROOST_AUTH": "", "ROOST_AUTH_FILE": ""}
        with (
            tempfile.NamedTemporaryFile("w") as file,
            nodes(answer, 2, lost=lost, **{**variables, "ROOST_AUTH_FILE": file.name}),
        ):
            print("ann:one", file=file, flush=True)
            with roost.register("py-login", port=9001) as registration:
                lost.append(password)
                password = "Basic YW5uOnR3bw=="
                self.assertEqual(wait_for(lambda: registration.ended, "the refusal").code, "auth_failed")
                file.seek(0)
                print("ann:two", file=file, flush=True)
                wait_for(lambda: not registration.ended, "the registration")

    def test_whitespace_around_a_token_is_ignored(self):
        logins = set()

        def answer(request):
            logins.add(request.headers["Authorization"])
            request.register()

        with tempfile.NamedTemporaryFile("w") as file, nodes(answer, 1, ROOST_AUTH="", ROOST_AUTH_FILE=file.name):
            print(" secret \n  ", file=file, flush=True)
            with roost.register("py-token", port=9001):
                self.assertEqual(logins, {"Bearer secret"})

    def test_a_registration_comes_back_when_the_new_authority_is_known(self):
        with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
            for name in "old", "new":
                for command in ["ca"], ["node", "127.0.0.1"]:
                    command = ["roost", "cert", *command, "--dir", f"{directory}/{name}"]
                    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=60)
            tls, known = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), f"{directory}/ca.crt"

            def load(name):
                tls.load_cert_chain(f"{directory}/{name}/127.0.0.1.crt", f"{directory}/{name}/127.0.0.1.key")

            load("old")
            shutil.copyfile(f"{directory}/old/ca.crt", known)
            server = stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Request))
            server.socket = tls.wrap_socket(server.socket, server_side=True)
            server.answer, server.lost = lambda request: request.register(), ()
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            stack.callback(server.shutdown)
            variables = {"ROOST_ENDPOINTS": f"https://127.0.0.1:{server.server_port}", "ROOST_CA": known}
            stack.enter_context(unittest.mock.patch.dict(os.environ, variables))
            with roost.register("py-authority", port=9001) as registration:
                load("new")
                self.assertEqual(wait_for(lambda: registration.ended, "the refusal").code, "bad_certificate")
                shutil.copyfile(f"{directory}/new/ca.crt", known)
                wait_for(lambda: not registration.ended, "the registration")

    def test_an_asynchronous_program_that_waits_ends_when_it_is_interrupted(self):
        asked = threading.Event()

        def answer(request):
            asked.set()
            request.wait_until_client_leaves()

        # A shell lets what it starts in the background ignore the signal.
        program = """
import asyncio, roost, signal
signal.signal(signal.SIGINT, signal.default_int_handler)
asyncio.run(roost.service("py-interrupted").pick_async(timeout=600))"""
        with nodes(answer), subprocess.Popen([sys.executable, "-c", program], stderr=subprocess.DEVNULL) as child:
            try:
                self.assertTrue(asked.wait(PATIENCE_S))
                child.send_signal(signal.SIGINT)
                child.wait(PATIENCE_S)
            finally:
                child.kill()

    def test_a_registration_that_is_only_described_says_so(self):
        with unittest.mock.patch.object(roost._registration, "PATIENCE_S", 0), self.assertLogs("roost", "WARNING") as logs:
            roost.register("py-described", port=9001)._reminder.join(PATIENCE_S)
        self.assertTrue(any("py-described is not registered" in line for line in logs.output), logs.output)

    def test_a_worker_takes_calls_for_a_while_although_others_go_on_with_its_registration(self):
        registration = roost.register("py-leaving", port=9001).start()
        leave = registration._holders.leave
        with unittest.mock.patch.object(registration._holders, "leave", side_effect=lambda: leave() and False):
            began = time.monotonic()
            registration.drain(grace=1)
        self.assertGreaterEqual(time.monotonic() - began, 1)
        self.assertEqual(len(listed("py-leaving")), 1)

    def test_a_drained_provider_stays_drained_in_a_new_session_until_it_restarts(self) -> None:
        def status() -> str:
            return json.loads(ask(HTTP_ADDRESSES[0], "GET", "/v1/services/py-drained")[1])["providers"][0]["status"]

        with roost.register("py-drained", port=9001, id="a", ttl=4) as registration:
            registration.update(weight=7)
            ask(HTTP_ADDRESSES[0], "POST", "/v1/services/py-drained/providers/a/drain", '{"wait": "none"}')
            session = registration._session
            registration._call("DELETE", f"/v1/sessions/{session}", None, PATIENCE_S)
            wait_for(lambda: registration._session != session, "a new session")
            self.assertEqual(status(), "draining")

        with roost.register("py-drained", port=9001, id="a"):
            self.assertEqual(status(), "up")

    def test_a_drain_warns_if_a_consumer_has_not_confirmed_it(self) -> None:
        registration = roost.register("py-unconfirmed", port=9001).start()
        with silent_consumer("py-unconfirmed"), self.assertLogs("roost", "WARNING") as logs:
            registration.drain(timeout=1, grace=0)
        # On a busy machine, the request may time out before the report arrives.
        self.assertRegex(logs.output[0], "not every consumer has confirmed|cannot tell the consumers")

    def test_a_server_that_is_not_registered_says_why(self):
        with contextlib.ExitStack() as stack:
            stack.enter_context(nodes(lambda _: None))
            stack.enter_context(unittest.mock.patch.object(roost._registration, "PATIENCE_S", 0.5))
            # Only the main program has handlers of signals.
            stack.enter_context(unittest.mock.patch.object(roost.Registration, "drain_on_signal"))
            server = stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Request))
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            stack.callback(server.shutdown)
            for port, why in (server.server_port, "no answer from the registry"), (1, "port 1 does not answer"):
                with self.subTest(port), self.assertLogs("roost", "WARNING") as logs:
                    registration = roost.register("py-away", port=port)
                    registration.start_with_server()
                    registration._reminder.join(PATIENCE_S)
                    registration.close()
                self.assertIn(why, logs.output[-1])

    def test_credentials_that_cannot_be_read_are_an_error_at_once(self):
        for variables in {"ROOST_AUTH_FILE": "/nowhere"}, {"ROOST_AUTH": "two\nlines"}:
            with nodes(None, **{"ROOST_AUTH": "", **variables}), self.assertRaises(roost.RoostError) as caught:
                roost.register("py-login", port=9001).start()
            self.assertEqual(caught.exception.code, "bad_credentials")
            self.assertNotIn("lines", str(caught.exception))

    def test_a_program_goes_on_without_a_registry_and_registers_later(self):
        is_away, asked = True, []

        def answer(request):
            asked.append(request.path)
            if not is_away:
                request.register()
                request.wait_until_client_leaves()

        with nodes(answer) as endpoints, unittest.mock.patch.object(roost._registration, "PATIENCE_S", 0.1):
            with self.assertRaises(TimeoutError):
                roost.register("py-late", port=9001).start(timeout=0.1)
            # A gateway has the registry below a path. An empty entry is none.
            with unittest.mock.patch.dict(os.environ, ROOST_ENDPOINTS=f"http://{endpoints}/registry/,"):
                registration = roost.register("py-late", port=9001)
            with registration:
                self.assertIsNone(registration.id)
                is_away = False
                wait_for(lambda: registration.id, "the registration")
            self.assertEqual(asked[-1], "/registry/v1/services/py-late/live")

    def test_endpoints_that_cannot_be_right_are_an_error_at_once(self):
        with nodes(lambda _: None) as endpoints:
            for wrong in "127.0.0.1:abc", "ftp://127.0.0.1", f"https://{endpoints}":
                with unittest.mock.patch.dict(os.environ, ROOST_ENDPOINTS=wrong):
                    with self.assertRaisesRegex(roost.RoostError, "ROOST_ENDPOINTS"):
                        roost.register("py-wrong", port=9001).start(timeout=PATIENCE_S)

    def test_a_registration_survives_whatever_is_answered(self):
        unknown = {"code": "outcome_unknown", "message": "the leader has changed"}
        chunk = "40\r\nevent: alive\ndata: "
        answers = {
            "an unknown outcome": lambda request: (request.register(), request.tell(ended=unknown)),
            "text as JSON": lambda request: request.say(502, '"Bad gateway"'),
            "null": lambda request: request.say(404, "null"),
            "a page": lambda request: request.say(403, "<html>Forbidden</html>"),
            "a page instead of events": lambda request: request.say(200, "<html>Welcome</html>"),
            "other events": lambda request: request.tell(registered="yes"),
            "nothing": lambda request: request.say(503),
            "not even a status": lambda request: None,
            "a redirection": lambda request: request.say(302, Location="http://127.0.0.1/login"),
            "half a chunk": lambda request: request.say(200, chunk, **{"Transfer-Encoding": "chunked"}),
        }
        for name, rare in answers.items():
            asked = []

            def answer(request):
                asked.append(request.headers["Idempotency-Key"])
                if len(asked) == 2:
                    return rare(request)
                request.register(token=f"{len(asked)}")

            # The first session ends, and that of the rare answer.
            lost = ["1", "a"]
            with self.subTest(name), nodes(answer, lost=lost), roost.register("py-rare", port=9001, ttl=1) as registration:
                wait_for(lambda: len(asked) > 2 and not registration.ended, "another attempt")
                self.assertEqual(len(set(asked)), 1)

    def test_a_provider_gets_a_new_host_only_if_its_machine_has_a_new_address(self):
        asked, lost, hosts = [], [], ["10.0.0.1", "127.0.0.1", "10.0.0.2"]

        def answer(request):
            asked.append(request)
            request.register(request.body.get("host") or hosts[len(asked) - 1], str(len(asked)))

        with nodes(answer, lost=lost), roost.register("py-moved", port=9001) as registration:
            lost.append("1")
            wait_for(lambda: registration._token == "2", "another connection")
            # An address for documentation, which no machine has.
            registration._address = ("192.0.2.1", 0)
            lost.append("2")
            wait_for(lambda: registration.id == "10.0.0.2:9001", "another registration")
            self.assertEqual([request.body.get("host") for request in asked], [None, "10.0.0.1", None])

    def test_a_program_that_ends_while_it_registers_again_deregisters(self):
        asked, lost, ended, is_ending = [], [], [], threading.Event()

        def answer(request):
            asked.append(request)
            if len(asked) == 2:
                # Consumers find it already, and the answer is on its way.
                is_ending.wait(PATIENCE_S)
            request.register(token=str(len(asked)))

        with nodes(answer, lost=lost, ended=ended):
            registration = roost.register("py-ending", port=9001).start()
            lost.append("1")
            wait_for(lambda: len(asked) == 2, "another registration")
            end = threading.Thread(target=registration.close)
            end.start()
            wait_for(registration._closed.is_set, "the end")
            is_ending.set()
            end.join()
            self.assertEqual(ended, ["2"])

    def test_a_list_of_a_cluster_that_has_begun_anew_replaces_the_old_one(self):
        over = threading.Event()

        def answer(request):
            if "since" in request.body["services"][0]:
                # It waits for a state that it will not reach.
                return request.wait_until_client_leaves()
            statuses = ["up"] if over.is_set() else ["up", "serving", "starting", "draining", "out_of_service"]
            one = {"id": "a", "host": "a", "weight": 1, "metadata": {}, "incarnation": 1}
            request.say(200, "id: 9\n")
            request.snapshot(*({**one, "path": it, "port": port, "status": it} for port, it in enumerate(statuses, 1)))
            over.wait()

        with nodes(answer), unittest.mock.patch.object(roost._stream, "ANSWER_S", 0.5):
            service = roost.service("py-anew")
            self.assertEqual([one.status for one in service.providers()], ["up", "serving"])
            over.set()
            wait_for(lambda: len(service.providers()) == 1, "the new list")

    def test_a_list_is_stale_until_another_node_confirms_it_and_never_gets_older(self) -> None:
        partitioned, healed = threading.Event(), threading.Event()
        ports: list[int] = []

        def answer(request: Request) -> None:
            ports.append(request.server.server_port)
            if len(ports) == 1:
                request.send_list(9, "a")
                partitioned.wait()
                request.tell(stale={"age_ms": 2500})
            elif len(ports) == 2:
                request.tell(stale={"age_ms": None})
                request.send_list(3, "old")
            else:
                healed.wait()
                request.send_list(12, "b")
            request.wait_until_client_leaves()

        with nodes(answer, count=2):
            service = roost.service("py-stale")
            self.assertEqual((service.pick().id, service.stale), ("a", False))
            partitioned.set()
            wait_for(lambda: len(ports) > 2, "the third connection")
            self.assertEqual((service.pick().id, service.stale), ("a", True))
            self.assertNotEqual(ports[0], ports[1])
            healed.set()
            wait_for(lambda: not service.stale, "the confirmation")
            self.assertEqual(service.pick().id, "b")
            service.close()

    def test_a_silent_node_is_left_early_only_if_it_has_agreed_to_send_keep_alives(self) -> None:
        requests: list[Request] = []

        def answer(request: Request) -> None:
            requests.append(request)
            if len(requests) == 1:
                request.begin({"Roost-Keep-Alive-Ms": request.headers["Roost-Keep-Alive-Ms"]})
            request.send_list(8 + len(requests), "a" if len(requests) == 1 else "b")
            request.wait_until_client_leaves()

        timeouts = unittest.mock.patch.multiple(roost._subscription, KEEP_ALIVE_TIMEOUT_S=0.1, SILENCE_S=3600.0)
        reads = unittest.mock.patch.object(roost._service._Feed, "_events", autospec=True, side_effect=roost._stream.Stream._events)
        with nodes(answer, 2), timeouts, reads as events:
            service = roost.service("py-hung")
            wait_for(lambda: service.pick().id == "b", "the list of the other node")
            self.assertIsNot(requests[0].server, requests[1].server)
            self.assertEqual([call.args[2] for call in events.call_args_list if call.args[0] is service._feed], [0.1, 3600])
            service.close()

    def test_a_position_is_only_used_in_the_cluster_that_it_comes_from(self) -> None:
        resumed: list[tuple[object, object]] = []

        def answer(request: Request) -> None:
            resumed.append((request.headers["Roost-Cluster"], request.body["services"][0].get("since")))
            request.begin({"Roost-Cluster": "old" if len(resumed) == 1 else "new"})
            # The second connection breaks before its list.
            if len(resumed) == 1:
                request.send_list(9, "a")
            elif len(resumed) == 3:
                request.send_list(20, "b")
                request.wait_until_client_leaves()

        with nodes(answer):
            service = roost.service("py-moved")
            wait_for(lambda: service.pick().id == "b", "the list of the new cluster")
            self.assertEqual(resumed, [(None, None), ("old", 9), ("new", None)])
            service.close()

    def test_expired_instances_are_not_kept_in_strict_mode(self) -> None:
        expired = threading.Event()

        def answer(request: Request) -> None:
            request.send_list(9, "a")
            expired.wait()
            removal = {"to": 10, "upsert": [], "remove": ["a"], "silent": ["a"], "strict": True}
            request.tell(delta={"service": "py-strict", "namespace": "", **removal})
            request.wait_until_client_leaves()

        with nodes(answer):
            service = roost.service("py-strict")
            self.assertEqual(service.pick().id, "a")
            expired.set()
            wait_for(lambda: not service.providers(), "the empty list")
            service.close()

    def test_strict_mode_keeps_expired_instances_only_after_an_outage_and_if_stale_lists_are_allowed(self) -> None:
        for is_outage, allow_stale in (False, True), (True, True), (True, False):
            requests: list[Request] = []

            def answer(request: Request) -> None:
                requests.append(request)
                if len(requests) == 1:
                    request.send_list(9, "a")
                    return request.tell(stale={"age_ms": 2500}) if is_outage else None
                removal = {"to": 10, "upsert": [], "remove": ["a"], "silent": ["a"], "strict": True}
                request.tell(delta={"service": "py-heal", "namespace": "", **removal})
                request.wait_until_client_leaves()

            with nodes(answer), unittest.mock.patch.object(roost._service, "RECONNECT_MS", 3_600_000):
                service = roost.service("py-heal", allow_stale=allow_stale)
                service.providers()
                wait_for(lambda: service._instances.zxid == 10 and not service.stale, "the expiry")
                self.assertEqual([one.id for one in service.providers()], ["a"] if is_outage and allow_stale else [])
                service.close()

    def test_a_node_without_a_quorum_provides_a_first_list_that_is_marked_as_stale(self) -> None:
        healed = threading.Event()

        def answer(request: Request) -> None:
            if not healed.is_set():
                request.tell(stale={"age_ms": None})
            request.send_list(9, "a")
            request.wait_until_client_leaves()

        with nodes(answer), unittest.mock.patch.object(roost._service, "STALE_PAUSE_MS", 10):
            service = roost.service("py-stale-first")
            self.assertEqual((service.pick().id, service.stale), ("a", True))
            healed.set()
            wait_for(lambda: not service.stale, "the confirmation")
            service.close()

    def test_without_a_quorum_the_first_list_comes_from_the_newest_node_unless_that_is_forbidden(self) -> None:
        healed = threading.Event()
        zxids: dict[int, int] = {}

        def is_refused(request: Request) -> bool:
            if healed.is_set() or request.path.endswith("=stale"):
                return False
            request.say(503, '{"code": "no_leader"}', **{"Roost-Node": "1"})
            return True

        def version(request: Request) -> None:
            if request.server.server_port not in zxids:
                request.wait_until_client_leaves()
            elif not is_refused(request):
                request.say(200, json.dumps({"zxid": zxids[request.server.server_port]}))

        def answer(request: Request) -> None:
            if is_refused(request):
                return
            if healed.is_set():
                request.send_list(9, "current")
            else:
                request.tell(stale={"age_ms": 5000})
                zxid = zxids[request.server.server_port]
                request.send_list(zxid, f"at-{zxid}")
            request.wait_until_client_leaves()

        with nodes(answer, count=3) as endpoints, unittest.mock.patch.object(Request, "do_GET", version):
            # The third node hangs.
            zxids.update(zip((int(one.split(":")[1]) for one in endpoints.split(",")), (7, 8)))
            strict, service = roost.service("py-outage", allow_stale=False), roost.service("py-outage")
            with self.assertRaises(TimeoutError):
                strict.pick(0)
            self.assertEqual((service.pick().id, service.stale), ("at-8", True))
            healed.set()
            self.assertEqual(strict.pick().id, "current")
            wait_for(lambda: not service.stale, "the confirmation")
            self.assertEqual(service.pick().id, "current")
            strict.close()
            service.close()

    def test_a_provider_stops_within_its_drain_timeout_while_the_nodes_hang(self) -> None:
        with nodes(Request.register), unittest.mock.patch.object(Request, "do_DELETE", Request.wait_until_client_leaves):
            registration = roost.register("py-hurry", port=9001).start()
            with unittest.mock.patch.object(Request, "do_POST", lambda request: request.say(503)):
                # With the usual patience, this would not end in time for the suite.
                with unittest.mock.patch.object(roost._stream, "ANSWER_S", 3600.0):
                    registration.drain(grace=0)
            self.assertEqual(registration._token, "")

    def test_a_subscriber_keeps_its_position_when_a_node_is_silent(self) -> None:
        resumed: list[object] = []

        def answer(request: Request) -> None:
            if since := request.body["services"][0].get("since"):
                resumed.append(since)
                return request.wait_until_client_leaves()
            request.begin({"Roost-Cluster": "same"})
            request.send_list(9 + len(resumed), "a")

        with nodes(answer, count=3):
            service = roost.service("py-queued")
            service.pick()
            wait_for(lambda: len(resumed) >= 2, "the attempt at another node")
            service.close()
        self.assertEqual(resumed[:2], [9, 9])

    def test_a_late_heartbeat_moves_to_another_node_without_a_new_registration(self) -> None:
        registrations: list[Request] = []
        heartbeats: list[Request] = []
        lost: list[str] = []
        renew = Request.do_PUT

        def answer(request: Request) -> None:
            registrations.append(request)
            request.register(token=f"late-{len(registrations)}")

        def ignore_first(request: Request) -> None:
            if request.headers["Roost-Session"] == "late-1":
                heartbeats.append(request)
            request.wait_until_client_leaves() if heartbeats == [request] else renew(request)

        with nodes(answer, count=3, lost=lost), unittest.mock.patch.object(Request, "do_PUT", ignore_first):
            with roost.register("py-late-heartbeat", port=9001):
                wait_for(lambda: len(heartbeats) > 2, "more heartbeats of the same session")
                self.assertIsNot(heartbeats[0].server, heartbeats[1].server)
                self.assertEqual(len(registrations), 1)

                lost.append("late-1")
                wait_for(lambda: len(registrations) == 2, "a registration after the expiry")

    def test_a_client_comes_back_when_a_busy_node_says_so(self):
        asked = []

        def answer(request):
            asked.append(time.monotonic())
            if len(asked) > 2:
                return request.register()
            # The client ignores a value that is not a number.
            busy = {"code": "busy", "message": "", "retry_after_ms": 300 if len(asked) == 1 else "soon"}
            request.say(429, json.dumps(busy), **{"Retry-After": "1"})

        with nodes(answer), roost.register("py-busy", port=9001):
            self.assertGreater(asked[1] - asked[0], 0.3)
            self.assertGreater(asked[2] - asked[1], 1)

    def test_clients_of_a_node_that_stops_do_not_come_back_all_at_once(self):
        over, came = threading.Event(), []

        def answer(request):
            is_back = over.is_set()
            request.say(200)
            request.snapshot()
            if is_back:
                came.append(time.monotonic())
                request.wait_until_client_leaves()
            over.wait()

        with nodes(answer, pause_s=1):
            # Each client has one connection.
            clients = [roost._service._Feed(number) for number in range(12)]
            for number, client in enumerate(clients):
                service = roost._service.Service(f"py-many-{number}", None, None)
                client.join(service)
                service.providers()
            over.set()
            wait_for(lambda: len(came) == 12, "the clients")
        self.assertGreater(max(came) - min(came), 0.1)

    def test_the_end_of_a_program_is_noticed_although_its_child_lives(self):
        left = threading.Event()

        def answer(request):
            request.register()
            request.wait_until_client_leaves()
            left.set()

        program = """
import os, sys, roost
registration = roost.register("py-parent", port=9001).start()
if os.fork():
    os.kill(os.getpid(), 9)
sys.stdin.read()
"""
        with nodes(answer), subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE):
            self.assertTrue(left.wait(PATIENCE_S))


if __name__ == "__main__":
    main()
