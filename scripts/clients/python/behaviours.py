"""Runs clients/behaviours.json in Python and JavaScript, and checks how the libraries use their connections.

The tests send steps to behaviours_program.py and ../node/behaviours.mjs, and play the surroundings.
"""

import asyncio
import contextlib
import itertools
import json
import os
import select
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import unittest.mock
import uuid

import roost
from calls import HERE, MockNode, MockRequest, in_both_languages
from locks import Link, ProcessTest, ask, queue_length
from suite import HTTP_ADDRESSES, PATIENCE_S, kill, main, start, wait_for

TABLE = json.loads((HERE.parents[2] / "clients/behaviours.json").read_text())
PROGRAMS = {"python": [sys.executable, HERE / "behaviours_program.py"], "js": ["node", "behaviours.mjs"]}


class CountingLink(Link):
    """Knows the first request of each open connection."""

    request_queue_size = 128

    def __init__(self):
        self.open = {}
        super().__init__(HTTP_ADDRESSES[0])
        self.endpoint = f"127.0.0.1:{self.server_address[1]}"

    def finish_request(self, client, address):
        with contextlib.suppress(OSError):
            self.open[client] = client.recv(65536, socket.MSG_PEEK)
            super().finish_request(client, address)
            del self.open[client]

    def streams(self):
        return [request for request in self.open.copy().values() if request.startswith(b"GET /v1/watch")]

    def wait_for_shared_stream(self, paths):
        wait_for(lambda: [request.count(b"watch=") for request in self.streams()] == [paths], "one shared stream")


class Program:
    def __init__(self, process):
        self.process = process

    def send(self, action, **arguments):
        print(json.dumps({"do": action, **arguments}), file=self.process.stdin, flush=True)

    def receive(self, error=None):
        """Returns the result of a step, or the message of the error that it is expected to raise."""
        assert select.select([self.process.stdout], [], [], 2 * PATIENCE_S)[0], "the step hangs"
        line = self.process.stdout.readline()
        assert line, self.process.stderr.read()

        outcome = json.loads(line)
        assert outcome.get("error") == error, outcome
        return outcome["message" if error else "result"]

    def do(self, action, error=None, **arguments):
        self.send(action, **arguments)
        return self.receive(error)


class ProgramTest(ProcessTest):
    def launch(self, *endpoints):
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        program = Program(self.spawn(*PROGRAMS[self.language], endpoints=endpoints or HTTP_ADDRESSES, **pipes))
        program.do("connect", options={})
        return program


class Table(ProgramTest):
    @in_both_languages
    def test_the_library_behaves_as_the_table_says(self):
        self.link = self.serve(CountingLink())
        program = self.launch(self.link.endpoint)

        for number, row in enumerate(TABLE):
            root = f"{self.path}/{number}"
            program.do("connect", options={})
            program.do("create", path=root)

            # All paths in the table, including those in events, are relative to the root.
            for step in json.loads(json.dumps(row["steps"]).replace('"/', f'"{root}/').replace(" /", f" {root}/")):
                try:
                    self.play(program, **step)
                except AssertionError as error:
                    raise AssertionError(f"{row['name']}: {step}") from error

            program.do("close")
            wait_for(lambda: not self.link.open, "the end of all connections")

    def play(self, program, do, expect=None, count=None, **step):
        if do == "deny":
            acl = [{"scheme": "world", "id": "anyone", "perms": "cdwa"}]
            self.assertIn("stat", ask("PUT", f"/v1/acl{step['path']}", json.dumps({"acl": acl})))
        elif do == "streams":
            wait_for(lambda: len(self.link.streams()) == expect, "the number of streams")
        elif do == "follow":
            name, path = step.pop("as"), step.pop("path")
            for suffix in range(count) if count else [""]:
                program.do(do, name=f"{name}{suffix}", path=f"{path}{suffix}", **step)
        elif do == "state":
            wait_for(lambda: program.do("next_state", **step) == expect, "the state")
        elif do == "events":
            self.assertEqual([program.do("next_event", **step) for _ in expect], expect)
        elif do == "exists" and "error" not in step:
            self.assertEqual(program.do(do, **step), expect)
        else:
            program.do(do, **step)


class Subscriptions(ProgramTest):
    @in_both_languages
    def test_abandoned_loops_do_not_pile_up_connections(self):
        link = self.serve(CountingLink())
        program = self.launch(link.endpoint)
        for number in range(12):
            program.do("follow", name=str(number), kind="holder", path=f"{self.path}/{number}", timeout=None)
            self.assertIsNone(program.do("next_state", of=str(number)))
            program.do("discard", of=str(number))

        # JavaScript cannot tell whether the program still has the objects, and keeps the latest ones subscribed.
        wait_for(lambda: len(link.open) == (8 if self.language == "js" else 0), "the end of the connections")
        if self.language == "js":
            program.do("lock", path=f"{self.path}/0")
            wait_for(lambda: program.do("next_state", of="0") is not None, "the state in another loop")

    def test_a_javascript_value_stays_current_after_its_loop(self):
        self.language = "js"
        link = self.serve(CountingLink())
        program = self.launch(link.endpoint)
        path = roost.Client().create(f"/{uuid.uuid4().hex}", "old")

        # Only the first value is read before its loop.
        for name in "first", *"0123456789", "last":
            program.do("follow", name=name, kind="value", path=path, timeout=PATIENCE_S if name == "first" else None)
            program.do("next_state", of=name)
            program.do("discard", of=name)

        # A subscription that had been suspended could not start again now.
        program.do("follow", name="witness", kind="value", path=f"{path}-witness")
        link.wait_for_shared_stream(2)
        link.verify_request = lambda *_: False
        roost.Client().set(path, "new")

        for name in "first", "last":
            wait_for(lambda name=name: program.do("get", of=name) == "new", "the change")

    @in_both_languages
    def test_closing_a_subscription_leaves_the_shared_stream_open(self):
        link = self.serve(CountingLink())
        program = self.launch(link.endpoint)
        path = roost.Client().create(self.path)
        program.do("follow", name="kept", kind="value", path=path)
        program.do("follow", name="closed", kind="value", path=f"{path}-closed")
        link.wait_for_shared_stream(2)

        program.do("unfollow", of="closed")
        for text in map(str, range(100)):
            program.do("set", path=path, data=text)
            wait_for(lambda text=text: program.do("next_state", of="kept") == text, "the change")
        link.wait_for_shared_stream(2)

    @in_both_languages
    def test_a_loop_misses_no_change_because_of_other_subscriptions(self):
        # Without a history, a stream that restarts cannot catch up.
        policy = json.dumps({"pattern": f"{self.path}/**", "keep": False})
        command = ["roost", "policy", "set", "history", self.path[1:], policy, "--reason", "a test"]
        subprocess.run(command, stdin=subprocess.DEVNULL, check=True, capture_output=True)

        program = self.launch()
        child = f"{self.path}/jobs/a"
        program.do("create", path=child)
        program.do("follow", name="other", kind="value", path=f"{self.path}/other")
        program.do("follow", name="jobs", kind="children", path=f"{self.path}/jobs")
        self.assertEqual(program.do("next_event", of="jobs"), f"created {child}")

        for number in range(10):
            program.do("follow", name=str(number), kind="value", path=f"{self.path}/{number}")
            roost.Client().multi([{"op": "set", "path": child}] * 2)
            self.assertEqual([program.do("next_event", of="jobs") for _ in range(2)], [f"changed {child}"] * 2)

    @in_both_languages
    def test_closing_a_client_ends_what_it_has_started(self):
        link = self.serve(CountingLink())
        program = self.launch(link.endpoint)
        name = self.path[1:]
        program.do("register", name=name)
        program.do("session", path=self.path)
        program.do("lock", path=f"{self.path}-lock")
        self.assertEqual(program.do("providers", name=name), 1)

        program.do("close")
        wait_for(lambda: not link.open, "the end of all connections")
        wait_for(lambda: not ask("GET", f"/v1/services/{name}").get("providers"), "the deregistration")
        self.assertEqual((roost.Client().exists(self.path), queue_length(f"{self.path}-lock")), (None, 0))

    def test_without_a_quorum_a_subscription_starts_only_if_it_allows_a_stale_state(self):
        path = f"/{uuid.uuid4().hex}"
        ask("POST", f"/v1/znodes{path}/a?parents=true", "old")
        ask("PUT", f"/v1/key?store=consul&key={path[1:]}", "old")
        cases = {"children": (path, {"a": "old"}), "value": (path[1:], "old")}
        programs = [self.launch() for self.language in PROGRAMS]

        kill(2)
        kill(3)
        try:
            for program in programs:
                for kind, (target, state) in cases.items():
                    program.do("follow", name=kind, kind=kind, path=target, allow_stale=True)
                    self.assertEqual(program.do("next_state", of=kind), state)
                    self.assertTrue(program.do("stale", of=kind))

                message = program.do("follow", name="strict", kind="children", path=path, timeout=0.3, error="timeout")
                self.assertRegex(message, "allow_stale=True|allowStale: true")
                message = program.do("follow", name="holder", kind="holder", path=path, timeout=0.3, error="timeout")
                self.assertNotIn("stale", message.lower())
        finally:
            start(2, 3)

        roost.Client().set(f"{path}/a", "new")
        for program in programs:
            self.assertEqual(program.do("next_state", of="children"), {"a": "new"})
            wait_for(lambda program=program: not program.do("stale", of="children"), "the confirmation")

    def test_a_forked_worker_starts_from_the_current_state_and_gets_each_change_once(self):
        for mode in "threads", "gevent":
            process = self.spawn(sys.executable, HERE / "fork_program.py", mode, stderr=subprocess.PIPE)
            self.assertEqual((process.wait(2 * PATIENCE_S), process.stderr.read()), (0, ""), mode)

    def test_javascript_searches_a_long_event_only_once(self):
        # In quadratic time, this would take hours.
        source = """
            import { EventParser } from "./node_modules/roost-registry/events.js";
            const parser = new EventParser();
            const pieces = ['data: "', ...Array(500_000).fill("x".repeat(40)), '"\\n\\n'];
            console.log(pieces.flatMap(piece => [...parser.feed(piece)])[0].data.length);
        """
        process = self.spawn("node", "--input-type=module", "-e", source, stdout=subprocess.PIPE)
        self.assertEqual((process.wait(2 * PATIENCE_S), process.stdout.read()), (0, "20000000\n"))

    def test_an_id_belongs_to_its_event_whether_it_precedes_or_follows_the_data(self) -> None:
        text = "id: 1\ndata: 0\n\n:\n\ndata: 0\nid: 2\n\ndata: 0\n\ndata: 0\nid: 3\n"
        events = roost._events.EventParser().feed(text.encode())
        self.assertEqual([event.position for event in events], [1, 2, None])

        source = """
            import { EventParser } from "./node_modules/roost-registry/events.js";
            console.log(JSON.stringify([...new EventParser().feed(process.argv[1])].map(event => event.position)));
        """
        process = self.spawn("node", "--input-type=module", "-e", source, text, stdout=subprocess.PIPE)
        self.assertEqual((process.wait(PATIENCE_S), process.stdout.read()), (0, "[1,2,null]\n"))


def send_event(request, name, data, headers=""):
    text = f"id: 7\nevent: {name}\ndata: {json.dumps(data)}\n\n"
    request.wfile.write(f"HTTP/1.1 200 OK\r\n{headers}Transfer-Encoding: chunked\r\n\r\n{len(text):x}\r\n{text}\r\n".encode())


def accept_registration(request, ttl_ms, host="127.0.0.1"):
    registered = {"id": "a", "host": host, "session": "1", "token": "1.secret", "timeout_ms": ttl_ms}
    send_event(request, "registered", registered, f"Roost-Heartbeats: {request.headers['Roost-Heartbeats']}\r\n")
    request.wfile.write(b"0\r\n\r\n")


class Connections(ProgramTest):
    """A mock's request object stands for its connection. On a busy machine, a client may send further copies."""

    def serve_one_connection(self, respond):
        """Starts a node at which only the first connection gets responses."""
        first = {}

        def respond_to_first(request):
            respond(request) if first.setdefault("connection", request) is request else request.hang()

        return self.serve(MockNode(respond_to_first))

    @in_both_languages
    def test_a_registration_needs_only_one_connection(self):
        served = []

        def respond(request):
            served.append(request.command)
            accept_registration(request, 600_000) if request.path.endswith("/live") else request.succeed()

        program = self.launch(self.serve_one_connection(respond).endpoint)
        program.do("register", name=self.path[1:])
        program.do("drain")
        wait_for(lambda: served == ["POST", "POST", "DELETE"], "the drain and the deregistration")

    @in_both_languages
    def test_a_deregistration_uses_the_connection_of_a_heartbeat_in_flight(self):
        served = []

        def respond(request):
            served.append(request.command)
            if request.path.endswith("/live"):
                return accept_registration(request, 2000)
            if request.command == "PUT":
                wait_for(lambda: "DELETE" in node.methods, "the copy on a new connection")
            request.succeed()

        node = self.serve_one_connection(respond)
        program = self.launch(node.endpoint)
        program.do("register", name=self.path[1:])
        wait_for(lambda: "PUT" in served, "the heartbeat")
        program.do("close")
        wait_for(lambda: served == ["POST", "PUT", "DELETE"], "the deregistration")

    @in_both_languages
    def test_a_deregistration_is_sent_even_if_the_heartbeat_gets_no_response(self):
        heartbeats = []
        pipelined = []

        def respond(request):
            if request.path.endswith("/live"):
                return accept_registration(request, 2000)
            heartbeats.append(request)
            pipelined.append(request.rfile.read().decode())

        program = self.launch(self.serve_one_connection(respond).endpoint)
        program.do("register", name=self.path[1:])
        wait_for(lambda: heartbeats, "the heartbeat")
        program.do("close")

        wait_for(lambda: pipelined, "the end of the connection")
        self.assertRegex(pipelined[0], r"(?s)^DELETE /v1/sessions/.*\r\n\r\n$")
        self.assertIn(heartbeats[0].headers["Roost-Session"], pipelined[0])

    @in_both_languages
    def test_a_provider_registers_again_only_when_its_session_has_expired(self):
        def reject(request):
            request.reply(503, {"code": "no_leader"})

        def respond(request):
            if request.path.endswith("/live"):
                return accept_registration(request, 200)
            next(faults, MockRequest.succeed)(request)

        faults = iter([MockRequest.disconnect, MockRequest.disconnect, reject])
        node = self.serve(MockNode(respond))
        program = self.launch(node.endpoint)
        program.do("register", name=self.path[1:])
        wait_for(lambda: node.methods.count("PUT") > 4, "the heartbeats after the faults")
        self.assertNotIn("POST", node.methods[node.methods.index("PUT") :])

        faults = itertools.repeat(lambda request: request.reply(410, {"code": "session_expired"}))
        wait_for(lambda: "POST" in node.methods[node.methods.index("PUT") :], "the registration")
        program.do("close")

    @in_both_languages
    def test_a_slow_node_can_still_serve_a_first_list_and_causes_no_survey(self):
        def respond(request):
            wait_for(lambda: len(node.requests) > 1, "the copy")
            send_event(request, "snapshot", {"service": "a", "namespace": "", "to": 7, "upsert": [], "remove": []})
            request.hang()

        node = self.serve_one_connection(respond)
        self.assertEqual(self.launch(node.endpoint).do("providers", name="a"), 0)
        self.assertEqual(node.paths(), {"/v1/watch?consistency=linearizable"})

    @in_both_languages
    def test_a_cluster_whose_nodes_are_all_silent_gets_few_copies(self):
        def respond(request):
            if request.path.endswith("/live"):
                return accept_registration(request, 200)
            request.hang() if request.command == "PUT" else request.succeed()

        # A single endpoint may be a load balancer, so it keeps getting copies.
        balancer, *nodes = (self.serve(MockNode(respond)) for _ in range(4))
        programs = self.launch(*(node.endpoint for node in nodes)), self.launch(balancer.endpoint)
        for program in programs:
            program.do("register", name=self.path[1:])

        wait_for(lambda: balancer.methods.count("PUT") >= 20, "the copies at the balancer")
        self.assertLess(sum(node.methods.count("PUT") for node in nodes), 12)
        for program in programs:
            program.do("close")

    @in_both_languages
    def test_a_response_that_ends_early_is_retried(self):
        starts = iter([b"", b"Roost-No", b"Content-Length: 9\r\n\r\n{}", b"Transfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n"])

        def respond(request):
            if (text := next(starts, None)) is None:
                return request.reply(404, {"code": "no_node"})
            request.wfile.write(b"HTTP/1.1 200 OK\r\n" + text)
            request.disconnect()

        self.launch(self.serve(MockNode(respond)).endpoint).do("delete", path="/a", error="no_node")

    def test_a_python_call_needs_no_thread(self):
        with roost.Client() as client, unittest.mock.patch.object(threading.Thread, "start") as start_thread:
            self.assertEqual(client.get("/").path, asyncio.run(client.get_async("/")).path)
        start_thread.assert_not_called()


class SecuredNode(MockNode):
    """Requires a client certificate. Unlike a real node, it selects the protocol that marks an urgent connection."""

    def __init__(self, folder, respond):
        self.context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=f"{folder}/ca.crt")
        self.context.load_cert_chain(f"{folder}/127.0.0.1.crt", f"{folder}/127.0.0.1.key")
        self.context.verify_mode = ssl.CERT_REQUIRED
        self.context.set_alpn_protocols(["roost-session"])
        super().__init__(respond)

    def finish_request(self, plain, address):
        with contextlib.suppress(OSError), self.context.wrap_socket(plain.dup(), server_side=True) as secured:
            return super().finish_request(secured, address)

        # Closing a connection with unread data would reset it, and could discard the alert.
        with contextlib.suppress(OSError):
            while plain.recv(65536):
                pass


class Certificates(ProgramTest):
    @in_both_languages
    def test_a_client_presents_its_certificate_and_marks_the_connections_of_its_session(self):
        folder = self.enterContext(tempfile.TemporaryDirectory())
        for kind in ["ca"], ["node", "127.0.0.1"], ["client", "ann"]:
            subprocess.run(["roost", "cert", *kind, "--dir", folder], check=True, capture_output=True)
        protocols = {}

        def respond(request):
            protocols[request.command] = request.connection.selected_alpn_protocol()
            accept_registration(request, 200) if request.path.endswith("/live") else request.succeed()
            request.disconnect()

        endpoint = f"https://{self.serve(SecuredNode(folder, respond)).endpoint}"
        ca, cert, key = (f"{folder}/{name}" for name in ("ca.crt", "ann.crt", "ann.key"))
        with unittest.mock.patch.dict(os.environ, ROOST_CA=ca, ROOST_CERT=cert, ROOST_KEY=key):
            program = self.launch(endpoint)
        program.do("register", name=self.path[1:])
        wait_for(lambda: "PUT" in protocols, "a heartbeat")
        program.do("close")
        wait_for(lambda: "DELETE" in protocols, "the deregistration")
        self.assertEqual(protocols, {"POST": None, "PUT": "roost-session", "DELETE": "roost-session"})

        for options, error in (
            ({"cert": cert, "key": key}, None),
            ({}, "bad_certificate"),
            ({"cert": cert}, "bad_credentials"),
            ({"cert": cert, "key": f"{folder}/ca.key"}, "bad_credentials"),
        ):
            program.do("connect", options={"endpoints": endpoint, "ca": ca, **options})
            program.do("delete", path="/a", error=error)


if __name__ == "__main__":
    main()
