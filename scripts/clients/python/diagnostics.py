"""What the Python and JavaScript libraries say when they are cut off, unreachable or given the wrong files."""

import os
import pathlib
import re
import socket
import subprocess
import sys
import tempfile
import threading
import uuid

import roost
from balancer_network import WORK, Process
from behaviours import CountingLink, accept_registration
from calls import MockNode, MockRequest, in_both_languages
from locks import ProcessTest, ask
from suite import HTTP_ADDRESSES, main, wait_for

# Each program runs the lines of its input. `skip` advances the clock that the libraries use for their deadlines.
PYTHON = """
import roost, sys, time

def skip(seconds):
    read = time.clock_gettime
    time.clock_gettime = lambda clock: read(clock) + seconds

for number, line in enumerate(sys.stdin):
    try:
        exec(line)
    except Exception as error:
        while error:
            print("error:", error, repr(error))
            error = error.__context__
    print(f"<{number}>")
"""
JAVASCRIPT = """
import os from "node:os";
import { createInterface } from "node:readline";
import * as roost from "roost-registry";

function skip(seconds) {
  const read = os.uptime;
  os.uptime = () => read() + seconds;
}

let kept, number = 0;
for await (const line of createInterface({ input: process.stdin })) {
  await eval(`(async () => { ${line} })()`).catch(error => console.log("error:", error));
  console.log(`<${number++}>`);
}
"""
COMMANDS = {"python": [sys.executable, "-u", "-c", PYTHON], "js": ["node", "--input-type=module", "-e", JAVASCRIPT]}

# An address of this machine that a server on 127.0.0.1 does not listen on.
OWN_HOST = "127.0.0.2"


class Interpreter(Process):
    def __init__(self, language, endpoint):
        super().__init__(*COMMANDS[language], endpoint=endpoint)
        self.language = language
        self.count = 0

    def run(self, python, js=None):
        """Runs a line in the program's language, and returns what it has printed meanwhile."""
        start = len(self.output())
        self.send(python if self.language == "python" else js or python)
        self.expect(f"<{self.count}>")
        self.count += 1
        return self.output()[start:]

    def register(self, name, port, status="up"):
        self.run(
            f"roost.register('{name}', host='{OWN_HOST}', port={port}, status='{status}', ttl=4).start(30)",
            f"await roost.register('{name}', {{ host: '{OWN_HOST}', port: {port}, status: '{status}', ttl: 4e3, timeout: 3e4 }})",
        )

    def lines(self, pattern):
        return re.findall(f".*(?:{pattern}).*", self.output())


class DiagnosticsTest(ProcessTest):
    def launch(self, endpoint=HTTP_ADDRESSES[0]):
        program = Interpreter(self.language, endpoint)
        self.addCleanup(program.stop)
        return program

    def reserve_port(self, host=OWN_HOST):
        """Returns a socket that does not listen yet, and its port."""
        server = self.enterContext(socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET))
        server.bind((host, 0))
        return server, server.getsockname()[1]


class Contact(DiagnosticsTest):
    def test_providers_and_consumers_warn_once_when_they_are_cut_off_and_once_when_that_ends(self):
        link = self.serve(CountingLink())
        server, port = self.reserve_port()
        server.listen()
        programs = [self.launch(link.endpoint) for self.language in COMMANDS]
        for program in programs:
            program.register(uuid.uuid4().hex, port)
            program.run(
                "kept = roost.follow('/value'), roost.follow_holder('/lock'); [followed.get() for followed in kept]",
                "kept = [roost.follow('/value'), roost.followHolder('/lock')]; for (const one of kept) await one.get()",
            )
            program.run("roost.service('web').providers()", "await roost.service('web').providers()")

        # The provider's TTL ends long before the consumers' patience.
        link.is_cut = True
        for program in programs:
            program.expect("may no longer be registered")
            self.assertEqual(program.lines("stale|error:"), [])
        for program in programs:
            wait_for(lambda program=program: len(program.lines("is stale")) >= 3, "the consumers' warnings", 60)

        link.is_cut = False
        for program in programs:
            program.expect("is registered now")
            wait_for(lambda program=program: len(program.lines("up to date again")) >= 3, "the consumers' return")
            expected = ["may no longer", "registered now"]
            expected += [f"{name}.* is {state}" for name in ("web", "/value", "/lock") for state in ("stale", "up to")]
            for pattern in expected:
                self.assertEqual(len(program.lines(pattern)), 1, program.output())


class Snapshots(DiagnosticsTest):
    def follow_slowly(self, start: bytes, python: str, js: str) -> None:
        """Subscribes at a node that sends only `start` in each stream, before it gives up on the client."""
        gives_up = threading.Event()
        self.addCleanup(gives_up.set)

        def respond(request: MockRequest) -> None:
            request.send_response(200)
            request.send_header("Roost-Node", "1")
            request.end_headers()
            request.wfile.write(start)
            gives_up.wait()
            request.disconnect()

        program = self.launch(self.serve(MockNode(respond)).endpoint)
        self.assertIn("no answer", program.run(python, js))
        self.assertEqual(program.lines("incomplete"), [])

        program.run("skip(120)")
        gives_up.set()
        program.expect("a node allows 120 s for it")
        self.assertEqual(len(program.lines("a subscription cannot get its state")), 1)

    @in_both_languages
    def test_a_folder_whose_snapshot_takes_too_long_causes_a_warning(self) -> None:
        self.follow_slowly(
            b'id: 7\nevent: snapshot\ndata: {"zxid": 7, "watches": [',
            "kept = roost.follow_children('/large'); kept.get(timeout=2)",
            "kept = roost.followChildren('/large'); await kept.get(2000)",
        )

    @in_both_languages
    def test_services_whose_snapshots_take_too_long_together_cause_a_warning(self) -> None:
        self.follow_slowly(
            b'event: snapshot\ndata: {"service": "first", "namespace": ""}\n\n',
            "kept = roost.service('last'); kept.pick(timeout=2)",
            "kept = roost.service('last'); await kept.pick(2000)",
        )


class Addresses(DiagnosticsTest):
    def start_provider(self, port, status="up"):
        """Registers at a node that asks for frequent heartbeats."""

        def respond(request):
            accept_registration(request, 200, OWN_HOST) if request.path.endswith("/live") else request.succeed()

        self.node = self.serve(MockNode(respond))
        program = self.launch(self.node.endpoint)
        program.register(self.path[1:], port, status)
        self.wait_for_heartbeats()
        return program

    def wait_for_heartbeats(self):
        count = len(self.node.methods)
        wait_for(lambda: len(self.node.methods) > count + 5, "further heartbeats")

    def test_gunicorn_on_loopback_is_registered_with_a_warning(self):
        listener, port = self.reserve_port("127.0.0.1")
        name = uuid.uuid4().hex
        folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        hook = f"roost.register('{name}', host='{OWN_HOST}', port={port}).start_with_server()"
        (folder / "hooks.py").write_text(f"import roost\ndef when_ready(server): {hook}")

        # This lets gunicorn bind to the reserved port.
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        options = "-c", folder / "hooks.py", "--bind", f"127.0.0.1:{port}", "wsgiref.simple_server:demo_app"
        server = Process(sys.executable, "-m", "gunicorn", *options, endpoint=HTTP_ADDRESSES[0])
        self.addCleanup(server.stop)

        server.expect(f"{name} is registered at {OWN_HOST}:{port}, which refuses connections")
        self.assertEqual(len(ask("GET", f"/v1/services/{name}")["providers"]), 1)

    @in_both_languages
    def test_a_server_that_starts_on_loopback_causes_one_warning(self):
        server, port = self.reserve_port("127.0.0.1")
        program = self.start_provider(port)
        server.listen()

        program.expect(f"although 127.0.0.1:{port} accepts them. Make the server listen on 0.0.0.0")
        self.wait_for_heartbeats()
        self.assertEqual(len(program.lines("refuse")), 1)

    @in_both_languages
    def test_a_server_is_never_connected_to(self):
        for host, count in (OWN_HOST, 0), ("0.0.0.0", 0), ("::", 0), ("127.0.0.1", 1), ("::ffff:127.0.0.1", 1):
            server, port = self.reserve_port(host)
            server.listen()
            program = self.start_provider(port)
            program.run("skip(60)")
            self.wait_for_heartbeats()
            wait_for(lambda program=program, count=count: len(program.lines("refuse")) == count, f"{count} for {host}")

            server.setblocking(False)
            self.assertRaises(BlockingIOError, server.accept)
            program.stop()

    @in_both_languages
    def test_a_port_from_an_environment_variable_causes_no_warning(self):
        server, port = self.reserve_port()
        server.listen()
        program = self.start_provider(f"'{port}'")
        program.run("skip(60)")
        self.wait_for_heartbeats()
        self.assertEqual(program.lines("refuse|error:"), [])

    @in_both_languages
    def test_a_slow_start_and_a_shutdown_are_quiet(self):
        server, port = self.reserve_port("0.0.0.0")
        program = self.start_provider(port)
        server.listen()
        self.wait_for_heartbeats()

        server.close()
        program.run("skip(60)")
        self.wait_for_heartbeats()
        self.assertEqual(program.lines("refuse"), [])

    @in_both_languages
    def test_a_port_that_stays_closed_causes_a_warning_unless_the_instance_is_starting(self):
        for status, count in ("up", 1), ("starting", 0):
            program = self.start_provider(self.reserve_port("0.0.0.0")[1], status)
            program.run("skip(60)")
            self.wait_for_heartbeats()
            self.assertEqual(len(program.lines("has refused connections for 60 s")), count)

    @in_both_languages
    def test_a_consumer_logs_the_first_instance_that_it_avoids(self):
        name = self.path[1:]
        for server, port in self.reserve_port(), self.reserve_port():
            server.listen()
            self.enterContext(roost.register(name, host=OWN_HOST, port=port))

        program = self.launch()
        program.run(f"kept = roost.service('{name}')")
        for count in 0, 0, 1, 1:
            program.run(
                "for provider in kept.providers(): kept.failed(provider)",
                "for (const provider of await kept.providers()) kept.failed(provider)",
            )
            self.assertEqual(len(program.lines(rf"avoiding {OWN_HOST}:\d+ of {name} after 3 failed calls")), count)


class Files(DiagnosticsTest):
    def setUp(self):
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        for kind in ["ca"], ["client", "ann"]:
            subprocess.run(["roost", "cert", *kind, "--dir", self.folder], check=True, capture_output=True)
        self.files = {"ca": f"{self.folder}/ca.crt", "cert": f"{self.folder}/ann.crt", "key": f"{self.folder}/ann.key"}
        self.endpoint = f"https://{HTTP_ADDRESSES[0]}"

    def error_with_options(self, program, **options):
        options = {"endpoints": self.endpoint, **self.files, **options}
        js = f"await new roost.Client({options}).get('/')".replace("auth_file", "authFile")
        return program.run(f"roost.Client(**{options}).get('/')", js)

    def error_with_variables(self, program, **options):
        options = {"endpoints": self.endpoint, "auth_file": "", **self.files, **options}
        variables = {f"ROOST_{option.upper()}": value for option, value in options.items()}
        return program.run(
            f"import os; os.environ.update({variables}); roost.service('a').pick()",
            f"Object.assign(process.env, {variables}); await roost.service('a').pick()",
        )

    @in_both_languages
    def test_errors_name_a_missing_file_but_never_a_secret(self):
        pem = "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----"
        program = self.launch()
        for option in "auth_file", "ca", "cert", "key":
            for secret in pem, pem.replace("\n", " "), "ann:hunter2.key", "/hunter2+Zg==", "hunter2.abc", "hunter2" * 1000:
                self.assertIn("cannot read `", self.error_with_options(program, **{option: secret}))
                self.assertIn(f"cannot read ROOST_{option.upper()}", self.error_with_variables(program, **{option: secret}))
            for path in f"{self.folder}/missing", "./missing", "missing.pem":
                self.assertIn(path, self.error_with_options(program, **{option: path}))
        self.assertNotIn("hunter2", program.output())

    @in_both_languages
    def test_errors_say_what_is_wrong_with_a_key(self):
        cert, key = self.files["cert"], self.files["key"]
        (self.folder / "empty").touch()
        encrypt = "openssl", "pkey", "-in", key, "-aes256", "-passout", "pass:secret", "-out", self.folder / "locked"
        subprocess.run(encrypt, check=True)

        program = self.launch()
        for options, problem in (
            ({"key": f"{self.folder}/locked"}, "is encrypted"),
            ({"key": f"{self.folder}/empty"}, "is empty"),
            ({"key": f"{self.folder}/ca.key"}, "does not belong to the certificate"),
            ({"key": cert}, "has no key"),
            ({"cert": key}, "has no certificate"),
            ({"cert": key, "key": cert}, "are swapped"),
        ):
            self.assertRegex(self.error_with_options(program, **options), f"bad_credentials: .*{problem}")


if __name__ == "__main__":
    os.chdir(WORK / "roost")
    main()
