"""Runs the libraries where sockets, threads or name servers do not behave as usual.

The tests with name servers require root, because their programs get their own /etc/resolv.conf.
"""

import contextlib
import enum
import itertools
import os
import pathlib
import random
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import urllib.request
import uuid

import httpx
import httpx_sse
import roost
from behaviours import PROGRAMS, CountingLink, Program
from calls import HERE, MockNode, MockRequest, in_both_languages
from locks import Link, ProcessTest, ask
from name_server import NameServer
from suite import HTTP_ADDRESSES, PATIENCE_S, main, wait_for

MODULES = pathlib.Path(os.environ["work"], "node/node_modules")

# As in the README, this imports roost before a worker patches the standard library.
GUNICORN_CONFIGURATION = """
import roost

def when_ready(server):
    roost.register("gunicorn", port={port}).start_with_server()
"""

# nock 15 needs a function that Node.js 20 lacks. The first address of each name refuses connections.
NOCK_15_SETUP = """
Promise.withResolvers ??= () => {
  const resolvers = {};
  resolvers.promise = new Promise((resolve, reject) => Object.assign(resolvers, { resolve, reject }));
  return resolvers;
};
require("node:dns").lookup = (host, options, done) => {
  setImmediate(done, null, ["127.0.0.2", "127.0.0.1"].map(address => ({ address, family: 4 })));
};
"""


class SecuredLink(Link):
    """Puts TLS in front of a node."""

    request_queue_size = 128

    def __init__(self, folder):
        for kind in ["ca"], ["node", "localhost"]:
            subprocess.run(["roost", "cert", *kind, "--dir", folder], check=True, capture_output=True)
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(folder / "localhost.crt", folder / "localhost.key")

        super().__init__(HTTP_ADDRESSES[0])
        self.address = f"localhost:{self.server_address[1]}"
        self.variables = [f"ROOST_ENDPOINTS=https://{self.address}", f"ROOST_CA={folder}/ca.crt"]

    def finish_request(self, plain, address):
        with contextlib.suppress(OSError), self.context.wrap_socket(plain.dup(), server_side=True) as secured:
            super().finish_request(secured, address)


class Tunnel(Link):
    """A forward proxy that accepts CONNECT requests, all of which lead to one address."""

    is_used = False

    def finish_request(self, client, address):
        with contextlib.suppress(OSError):
            self.is_used |= client.recv(65536).startswith(b"CONNECT ")
            client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            super().finish_request(client, address)


def name_server(is_down=False):
    return NameServer(f"127.53.{random.randrange(256)}.{random.randrange(1, 255)}", {"roost": ["127.0.0.1"]}, is_down)


class EnvironmentTest(ProcessTest):
    def setUp(self):
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def launch(self, *command, **options):
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        program = Program(self.spawn(*command, **pipes, **options))
        program.do("connect", options={})
        return program

    def check_basics(self, variables, *command):
        """Writes, follows, registers, looks up and locks in a program of behaviours.py."""
        program = self.launch("env", *variables, *command)
        name = uuid.uuid4().hex
        path = f"/{name}"

        program.do("create", path=path, data="old")
        program.do("create", path=path, error="node_exists")
        program.do("follow", name="value", kind="value", path=path)
        program.do("set", path=path, data="new")
        wait_for(lambda: program.do("next_state", of="value") == "new", "the change")

        program.do("register", name=name)
        self.assertEqual(program.do("providers", name=name), 1)
        self.assertEqual(program.do("providers", name=f"{name}-other"), 0)
        program.do("lock", path=f"{path}-lock")

        program.do("close")
        wait_for(lambda: not ask("GET", f"/v1/services/{name}").get("providers"), "the deregistration")

    def check_with_and_without_tls(self, *command):
        for variables in [], self.serve(SecuredLink(self.folder)).variables:
            self.check_basics(variables, *command)


class Greenlets(EnvironmentTest):
    def check_gunicorn(self, check, *options, variables=()):
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        port = listener.getsockname()[1]
        configuration = self.folder / "gunicorn.conf.py"
        configuration.write_text(GUNICORN_CONFIGURATION.format(port=port))

        command = [sys.executable, "-m", "gunicorn", "-c", configuration, "--pythonpath", HERE, *options]
        command += ["--bind", f"fd://{listener.fileno()}", "greenlet_app:app"]
        server = self.spawn("env", *variables, *command, pass_fds=[listener.fileno()], start_new_session=True)
        self.addCleanup(os.killpg, server.pid, signal.SIGKILL)

        with urllib.request.urlopen(f"http://127.0.0.1:{port}/{check}", timeout=3 * PATIENCE_S) as response:
            outcome = response.read().decode()
        self.assertTrue(outcome == "ok", outcome)

    def test_concurrent_subscriptions_stay_current_under_gunicorn_with_gevent(self):
        self.check_gunicorn("subscriptions", "-k", "gevent")

    def test_a_preloaded_application_with_tls_looks_up_services_under_gunicorn_with_gevent(self):
        link = self.serve(SecuredLink(self.folder))
        self.check_gunicorn("lookups", "-k", "gevent", "--preload", variables=link.variables)

    def test_services_are_looked_up_under_gunicorn_with_eventlet(self):
        for variables in [], self.serve(SecuredLink(self.folder)).variables:
            self.check_gunicorn("lookups", "-k", "eventlet", variables=variables)

    def test_a_program_works_under_eventlet(self):
        # Reading a step must not block the other greenlets.
        source = (
            "import eventlet; eventlet.monkey_patch(); import eventlet.tpool, runpy, sys;"
            "sys.stdin = eventlet.tpool.Proxy(sys.stdin); runpy.run_path(sys.argv[1])"
        )
        self.check_with_and_without_tls(sys.executable, "-c", source, HERE / "behaviours_program.py")


def member(value):
    """Returns a member of an enumeration that also is an `int` or a `str`, but is formatted as its name."""
    return enum.Enum("Constants", {"NAME": value}, type=type(value)).NAME


class Enumerations(EnvironmentTest):
    def setUp(self):
        self.client = self.enterContext(roost.Client())
        self.name = uuid.uuid4().hex

    def test_members_describe_an_instance(self):
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        fields = {"host": "127.0.0.2", "port": listener.getsockname()[1], "id": "a", "weight": 3, "group": "blue"}
        options = {name: member(value) for name, value in {**fields, "status": "up", "ttl": 15}.items()}

        with self.assertLogs("roost", "INFO") as logs:
            self.client.register(member(self.name), **options).start(PATIENCE_S)
            wait_for(lambda: f"127.0.0.2:{fields['port']}, which refuses" in str(logs.output), "the address check")

        provider = self.client.service(member(self.name), group=member("blue")).pick()
        self.assertEqual({name: getattr(provider, name) for name in fields}, fields)

    def test_members_name_znodes_versions_and_locks(self):
        path = member(f"/{self.name}")
        self.client.create(path, member("old"))
        self.client.set(path, "new", version=member(0))
        self.assertEqual(self.client.follow(path).get(), "new")

        with self.client.lock(member(f"/{self.name}-lock")) as lock:
            lock.delete(path, version=member(1))
        self.assertIsNone(self.client.exists(path))

    def test_members_name_a_key_and_its_store(self):
        ask("PUT", f"/v1/key?store=consul&key={self.name}", "value")
        self.assertEqual(self.client.follow(member(self.name), store=member("consul")).get(), "value")


class JavaScript(EnvironmentTest):
    def test_a_program_works_after_importing_nock_14(self):
        # nock breaks a TLS connection that falls back to a second address, as from ::1 to 127.0.0.1.
        options = "--dns-result-order=ipv4first", "--require", MODULES / "nock"
        self.check_with_and_without_tls("node", *options, "behaviours.mjs")

    def test_a_program_works_after_importing_nock_15(self):
        setup = self.folder / "setup.cjs"
        setup.write_text(NOCK_15_SETUP)
        options = "--require", setup, "--import", MODULES / "nock-15/dist/index.js"
        self.check_with_and_without_tls("node", *options, "behaviours.mjs")

    def test_a_program_works_on_bun(self):
        [bun] = MODULES.glob("@oven/bun-*/bin/bun")
        self.check_with_and_without_tls("DO_NOT_TRACK=1", bun, "behaviours.mjs")

    def test_tls_works_under_global_agent_with_and_without_a_proxy(self):
        link = self.serve(SecuredLink(self.folder))
        tunnel = self.serve(Tunnel(link.address))
        command = "node", "--require", MODULES / "global-agent/bootstrap", "behaviours.mjs"
        self.check_basics(link.variables, *command)

        proxy = f"GLOBAL_AGENT_HTTP_PROXY=http://127.0.0.1:{tunnel.server_address[1]}"
        self.check_basics([*link.variables, proxy], *command)
        self.assertTrue(tunnel.is_used)


class NameServers(EnvironmentTest):
    def launch_with(self, language, servers, address=HTTP_ADDRESSES[0]):
        """Starts a program that needs these name servers to find `address`."""
        configuration = self.folder / uuid.uuid4().hex
        configuration.write_text("".join(f"nameserver {server.host}\n" for server in servers))
        wrapper = "unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/resolv.conf && exec "$@"', configuration
        return self.launch(*wrapper, *PROGRAMS[language], endpoints=[address.replace("127.0.0.1", "roost.test")])

    def setUp(self):
        super().setUp()
        # With these, each lookup takes 5 s.
        self.slow_servers = self.serve(name_server(is_down=True)), self.serve(name_server())

    def test_a_program_connects_while_the_first_name_server_is_down(self):
        steps = {
            "exists": {"path": "/"},
            "register": {"name": uuid.uuid4().hex},
            "follow": {"name": "value", "kind": "value", "path": "/"},
        }
        programs = []
        for language, action in itertools.product(PROGRAMS, steps):
            programs.append(self.launch_with(language, self.slow_servers))
            programs[-1].send(action, **steps[action])

        for program in programs:
            program.receive()

    def test_a_call_gets_past_a_hung_node_while_the_first_name_server_is_down(self):
        def hang_once():
            faults = iter([MockRequest.hang])
            return self.serve(MockNode(lambda request: next(faults, MockRequest.succeed)(request)))

        programs = [self.launch_with(language, self.slow_servers, hang_once().endpoint) for language in PROGRAMS]
        for program in programs:
            program.send("delete", path="/a")
        for program in programs:
            program.receive()

    @in_both_languages
    def test_subscriptions_stay_current_while_others_come_and_go_without_a_name_server(self):
        server = self.serve(name_server())
        link = self.serve(CountingLink())
        program = self.launch_with(self.language, [server], link.endpoint)
        for name in "kept", "closed", "looped":
            program.do("follow", name=name, kind="children", path=f"{self.path}/{name}")
        program.do("providers", name=f"{self.path[1:]}-first")
        link.wait_for_shared_stream(3)

        server.is_down = True
        program.do("unfollow", of="closed")
        program.send("next_event", of="looped")
        child = roost.Client().create(f"{self.path}/looped/a", parents=True)
        self.assertEqual(program.receive(), f"created {child}")
        self.assertEqual(program.do("providers", name=f"{self.path[1:]}-second"), 0)

        roost.Client().create(f"{self.path}/kept/a", parents=True)
        wait_for(lambda: program.do("next_state", of="kept") == {"a": ""}, "the change")


class EventStreams(EnvironmentTest):
    def test_httpx_sse_sees_no_empty_event_at_the_start_of_a_stream(self):
        name = uuid.uuid4().hex
        client = self.enterContext(httpx.Client(base_url=f"http://{HTTP_ADDRESSES[0]}", timeout=PATIENCE_S))

        for method, url, body in (
            ("GET", f"/v1/watch?watch=data:/{name}", None),
            ("POST", "/v1/watch", {"services": [{"name": name}]}),
            ("GET", f"/v1/key?store=consul&key={name}&watch=true", None),
            ("GET", f"/v1/locks/{name}?watch=true", None),
            ("POST", f"/v1/services/{name}/live", {"port": 9001}),
        ):
            with httpx_sse.connect_sse(client, method, url, json=body) as source:
                self.assertTrue(next(source.iter_sse()).data, f"{method} {url}")


if __name__ == "__main__":
    main()
