"""Deadlines, cancellation, forgotten keys and a lock's writes in the Python and JavaScript libraries.

Each test runs the same scenario of calls_program.py and of ../node/calls.mjs, and plays the surroundings.
"""

import contextlib
import functools
import http.server
import json
import pathlib
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import uuid

import roost
from locks import GUIDE, ProcessTest, ask, queue_length
from suite import HTTP_ADDRESSES, PATIENCE_S, main, wait_for
from tree import INTERPRETERS, Balancer

HERE = pathlib.Path(__file__).parent
EXAMPLES = HERE.parents[2] / "examples"
PROGRAMS = {"python": [sys.executable, "-u", HERE / "calls_program.py"], "js": ["node", "calls.mjs"]}


class MockRequest(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def serve(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append((self.path, self.headers))
        self.server.methods.append(self.command)
        self.server.respond(self)

    do_GET = do_PUT = do_POST = do_DELETE = serve

    def reply(self, status, body, zxid=7, remembered_ms=0):
        text = json.dumps(body).encode()
        headers = {"Roost-Node": 1, "Roost-Zxid": zxid, "Roost-Remembered-Ms": remembered_ms, "Content-Length": len(text)}
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(text)

    def succeed(self):
        self.reply(200, {"stat": {"version": 1}, "token": "1.secret", "timeout_ms": 2000, "zxid": 7})

    def forget(self, remembered_ms=0):
        self.reply(409, {"code": "key_forgotten"}, 90, remembered_ms)

    def disconnect(self):
        self.close_connection = True

    def hang(self):
        self.connection.recv(1)

    def handle(self):
        with contextlib.suppress(OSError):
            super().handle()

    def log_message(self, *_):
        pass


class MockNode(http.server.ThreadingHTTPServer):
    request_queue_size = 512

    def __init__(self, respond):
        super().__init__(("127.0.0.1", 0), MockRequest)
        self.endpoint = f"127.0.0.1:{self.server_port}"
        self.respond = respond
        self.requests = []
        self.methods = []
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def paths(self):
        return {path for path, _ in self.requests}


def in_both_languages(test):
    @functools.wraps(test)
    def run(self):
        for self.language in PROGRAMS:
            self.path = f"/{uuid.uuid4().hex}"
            try:
                test(self)
            except AssertionError as error:
                raise AssertionError(f"in {self.language}") from error

    return run


class ScenarioTest(ProcessTest):
    def start(self, scenario, endpoint, argument=None):
        command = [*PROGRAMS[self.language], scenario, endpoint, argument or self.path]
        self.process = self.spawn(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)

        # A scenario that hangs must not block `expect` for ever.
        watchdog = threading.Timer(2 * PATIENCE_S, self.process.kill)
        watchdog.start()
        self.addCleanup(watchdog.cancel)

    def expect(self, line):
        self.assertEqual(self.process.stdout.readline() or self.process.stderr.read(), f"{line}\n")

    def proceed(self):
        print(file=self.process.stdin, flush=True)

    def finish(self):
        errors = self.process.stderr.read()
        self.assertEqual(self.process.wait(), 0, errors)
        self.assertNotIn("Warning", errors)


class Deadlines(ScenarioTest):
    @in_both_languages
    def test_the_wait_for_a_turn_counts_towards_the_timeout(self):
        node = self.serve(MockNode(MockRequest.hang))
        self.start("expire", node.endpoint)
        self.expect("expired")
        node.respond = MockRequest.succeed
        self.proceed()

        self.finish()
        self.assertLessEqual(len(node.paths()), 32)

    @in_both_languages
    def test_a_batch_may_take_longer_than_the_timeout(self):
        def respond_slowly(request):
            time.sleep(0.5)
            request.succeed()

        self.start("batch", self.serve(MockNode(respond_slowly)).endpoint)
        self.finish()

    @in_both_languages
    def test_a_busy_node_gets_no_copy_until_it_falls_silent(self):
        requests_while_busy = []

        def respond(request):
            if len(node.requests) > 1:
                return request.succeed()

            # This outlasts the silence after which a client sends a copy.
            for _ in range(15):
                request.wfile.write(b"HTTP/1.1 102 Processing\r\n\r\n")
                time.sleep(0.2)
            requests_while_busy.extend(node.requests)
            return request.hang()

        node = self.serve(MockNode(respond))
        self.start("write", node.endpoint, "0")
        self.expect("applied")
        self.finish()

        [(_, headers)] = requests_while_busy
        self.assertIn("roost-processing", headers["Keep-Alive"])

    @in_both_languages
    def test_cancelled_writes_are_neither_started_nor_repeated(self):
        node = self.serve(MockNode(MockRequest.hang))
        self.start("cancel", node.endpoint)
        wait_for(lambda: len(node.paths()) == 32, "the first calls")
        self.proceed()

        self.finish()
        self.assertEqual(len(node.paths()), 32)

    @in_both_languages
    def test_the_connection_of_an_abandoned_write_is_reset(self):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        # Unread tickets would make the kernel reset the connection anyway.
        context.num_tickets = 0
        folder = self.enterContext(tempfile.TemporaryDirectory())
        options = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=mock -addext subjectAltName=IP:127.0.0.1"
        command = f"openssl req -x509 {options} -keyout key -out crt".split()
        subprocess.run(command, cwd=folder, check=True, capture_output=True)
        context.load_cert_chain(f"{folder}/crt", f"{folder}/key")

        for scheme in "http", "https":
            listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
            listener.settimeout(PATIENCE_S)
            self.start("abandon", f"{scheme}://127.0.0.1:{listener.getsockname()[1]}", f"{folder}/crt")
            connection = listener.accept()[0]

            with context.wrap_socket(connection, server_side=True) if scheme == "https" else connection as peer:
                peer.recv(1)
                self.proceed()
                self.finish()
                wait_for(lambda peer=peer: peer.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR), f"a reset of {scheme}")


class Forgetting(ScenarioTest):
    def write(self, outcome, *responses, size=1_000_000):
        """Responds to the copies of a client's second write, and returns the zxid that each of them has stated.

        A large write is not repeated for over 20 s of silence, so a busy machine causes no further copies.
        """
        script = iter(responses)
        node = self.serve(MockNode(lambda request: next(script)(request) if "second" in request.path else request.succeed()))
        self.start("write", node.endpoint, str(size))
        self.expect(outcome)
        self.finish()

        copies = [headers for path, headers in node.requests if "second" in path]
        self.assertEqual(len({headers["Idempotency-Key"] for headers in copies}), 1)
        return [int(headers["Roost-Sent-After"]) for headers in copies]

    @in_both_languages
    def test_a_write_that_was_not_applied_is_sent_again(self):
        def reject(request):
            request.reply(503, {"code": "no_leader"}, zxid=50)

        self.assertEqual(self.write("applied", reject, MockRequest.forget, MockRequest.succeed), [7, 7, 90])

    @in_both_languages
    def test_a_write_whose_result_would_still_be_stored_is_sent_again(self):
        forget = functools.partial(MockRequest.forget, remembered_ms=600_000)
        self.assertEqual(self.write("applied", MockRequest.disconnect, forget, MockRequest.succeed), [7, 7, 90])

    @in_both_languages
    def test_a_write_whose_result_may_be_evicted_is_not_sent_again(self):
        self.assertEqual(self.write("unknown", MockRequest.disconnect, MockRequest.forget), [7, 7])

    @in_both_languages
    def test_an_open_attempt_can_still_tell_the_outcome(self):
        rejected = threading.Event()

        def succeed_later(request):
            rejected.wait(PATIENCE_S)
            request.succeed()

        def forget(request):
            request.forget()
            rejected.set()

        self.assertEqual(self.write("applied", succeed_later, *[forget] * 10, size=0)[-2:], [7, 7])

    @in_both_languages
    def test_the_copies_of_a_drain_share_a_key(self):
        balancer = self.serve(Balancer(["losing the response"]))
        self.start("drain", balancer.endpoint)
        self.finish()

        [key] = [key for _, path, key in balancer.requests if path.endswith("/drain")]
        self.assertIsNotNone(key)


class Releases(ScenarioTest):
    def fail_to_close(self):
        node = self.serve(MockNode(lambda request: request.hang() if request.command == "DELETE" else request.succeed()))
        self.start("close", node.endpoint)
        self.expect("closed")
        return node

    @in_both_languages
    def test_a_release_continues_in_the_background(self):
        node = self.fail_to_close()

        # One request of the first try may still be on its way.
        before = len(node.requests)
        node.respond = MockRequest.disconnect
        wait_for(lambda: len(node.requests) > before + 1, "further attempts")
        self.assertEqual(node.requests[-1][0], "/v1/sessions/1")

    @in_both_languages
    def test_a_release_in_the_background_lets_the_program_exit(self):
        node = self.fail_to_close()
        before = len(node.requests)
        wait_for(lambda: len(node.requests) > before, "another attempt")
        self.proceed()
        self.finish()


def depose(path):
    ask("DELETE", f"/v1/znodes{ask('GET', f'/v1/locks{path}')['holder']['znode']}")


class Fences(ScenarioTest):
    @in_both_languages
    def test_a_lock_writes_only_while_it_is_held(self):
        self.start("fence", HTTP_ADDRESSES[0])
        self.finish()

    @in_both_languages
    def test_the_loss_of_a_lock_ends_a_write_whose_outcome_is_unknown(self):
        balancer = self.serve(Balancer())
        balancer.next_fault = lambda request: "losing the response" if "fence=" in request[1] else None
        self.start("interrupt", balancer.endpoint)
        wait_for(lambda: "stat" in ask("GET", f"/v1/znodes{self.path}"), "the write")
        self.proceed()
        self.finish()

    def test_a_coroutine_is_bound_to_the_acquisition_of_its_call(self):
        self.language = "python"
        self.start("reacquire", HTTP_ADDRESSES[0], f"/{uuid.uuid4().hex}")
        self.finish()

    def test_an_empty_segment_does_not_name_another_lock(self):
        self.assertRaises(ValueError, roost.lock, "//migrate")

    def test_the_primaries_of_the_example_succeed_each_other(self):
        sources = {"python": (EXAMPLES / "shards.py").read_text(), "js": (EXAMPLES / "shards.mjs").read_text()}
        self.assertIn(sources["python"].partition("\n\n")[2], GUIDE)

        # The example's path is fixed, and the released version of this test may use this cluster next.
        self.addCleanup(roost.Client().delete, "/shards/workers", recursive=True)
        for worker in "ab":
            roost.Client().create(f"/shards/workers/{worker}", parents=True)
        for language, source in sources.items():
            self.spawn(*INTERPRETERS[language], source, stdout=subprocess.DEVNULL)

        def has_primary():
            holder = ask("GET", "/v1/locks/shards/primary")["holder"]
            assignment = json.loads(ask("GET", "/v1/znodes/shards/assignment").get("data") or "{}")
            return holder and assignment == {"token": holder["token"], "owners": list("abab")}

        for _ in range(3):
            wait_for(lambda: queue_length("/shards/primary") == 2 and has_primary(), "a primary and a candidate")
            depose("/shards/primary")


if __name__ == "__main__":
    main()
