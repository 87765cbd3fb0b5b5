"""Nodes, commands and libraries while names fail and addresses change.

The suite has its own network and mount namespaces, and its own name server, so it requires root.
"""

import contextlib
import ctypes
import os
import pathlib
import select
import socket
import socketserver
import ssl
import subprocess
import sys
import tempfile
import textwrap
import threading
import time
import unittest
import uuid

from balancer_network import NODES, PORT, WORK, Cluster, Host, Process, enter_own_network, ip
from name_server import NameServer
from suite import PATIENCE_S, main, wait_for

CLONE_NEWNS = 0x20000
NAME_SERVER = "10.0.0.53"
# The only node of another cluster.
STRANGER = "10.0.0.9"
ENDPOINTS = ",".join(f"node{node}.test:{PORT}" for node in NODES)
# The default TTL of the libraries and of `roost lock`.
TTL_MS = 15_000


def python(source):
    return [sys.executable, "-u", "-c", f"import roost\n{source}\nprint('started')\ninput()"]


def javascript(source):
    source = f"import * as roost from 'roost-registry'; {source}; console.log('started'); process.stdin.resume()"
    return ["node", "--input-type=module", "-e", source]


# NAME stands for the name of the service or the lock.
APPLICATION = ["--", "sh", "-c", "echo started; exec cat"]
PROVIDERS = {
    "run": ["roost", "run", "--service=NAME", "--port=9001", f"--timeout-ms={TTL_MS}", *APPLICATION],
    "python-provider": python("roost.register('NAME', port=9001).start()"),
    "js-provider": javascript("await roost.register('NAME', { port: 9001 })"),
}
HOLDERS = {
    "lock": ["roost", "lock", "/NAME", *APPLICATION],
    "python-holder": python("lock = roost.lock('/NAME').acquire()"),
    "js-holder": javascript("await roost.lock('/NAME')"),
}
CONSUMERS = {
    "python-consumer": python("for value in roost.follow('/NAME'): print('started', value)"),
    "js-consumer": javascript("for await (const value of roost.follow('/NAME')) console.log('started', value)"),
}
PROGRAMS = PROVIDERS | HOLDERS | CONSUMERS


class Client(Process):
    def __init__(self, kind, endpoints, prefix):
        self.kind = kind
        self.name = f"{kind}-{uuid.uuid4().hex[:8]}"
        super().__init__(*prefix, *(part.replace("NAME", self.name) for part in PROGRAMS[kind]), endpoint=endpoints)

    def instances(self):
        return cluster.ask("GET", f"/v1/services/{self.name}").get("providers", [])

    def holdings(self):
        """Returns what identifies the registration or the lock. It differs if the client had to get it again."""
        if self.kind in PROVIDERS:
            return [instance["incarnation"] for instance in self.instances()]
        return (cluster.ask("GET", f"/v1/locks/{self.name}").get("holder") or {}).get("token")

    def wait_until_started(self):
        self.expect("started")
        if self.kind not in CONSUMERS:
            self.first_holdings = wait_for(self.holdings, f"the start of {self.name}")

    def check_unharmed(self):
        if self.kind in CONSUMERS:
            cluster.ask("POST", f"/v1/znodes/{self.name}", "changed")
            self.expect("changed")
        else:
            assert self.holdings() == self.first_holdings and "lost" not in self.output(), self.describe()


class Address(socketserver.ThreadingTCPServer):
    """An address that can pass from one node to another. It records what clients send, after any TLS."""

    daemon_threads = True
    block_on_close = False
    # How long the node's responses take to arrive.
    delay_s = 0

    def __init__(self, name, context=None, address=("127.0.0.1", 0)):
        super().__init__(address, None)
        self.name = name
        self.endpoint = f"{'https' if context else 'http'}://{name}:{self.server_address[1]}"
        self.context = context
        self.sockets = []
        self.lead_to("10.0.0.1")
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def lead_to(self, host, on_end=lambda: None):
        """Cuts all connections. Further ones lead to `host`, or are closed if it is `None`."""
        self.received = bytearray()
        self.route = host, self.received, on_end
        for connection in self.sockets.copy():
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def finish_request(self, client, _):
        self.sockets.append(client)
        host, received, on_end = self.route
        if host is None:
            return

        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            if self.context:
                client = stack.enter_context(self.context.wrap_socket(client.dup(), server_side=True))
            node = stack.enter_context(socket.create_connection((host, PORT)))
            while data := (source := select.select([client, node], [], [])[0][0]).recv(65536):
                if source is client:
                    received += data
                else:
                    time.sleep(self.delay_s)
                (node if source is client else client).sendall(data)
        on_end()


def restart(node):
    cluster.processes[node].terminate()
    cluster.processes[node].wait(PATIENCE_S)
    cluster.kill(node)
    cluster.start()


def reset_names():
    names.is_failing = names.is_down = False
    names.delay_s = 0
    names.answered.clear()
    names.records = {"local": ["127.0.0.1"], **{f"node{node}": [f"10.0.0.{node}"] for node in NODES}}


def enter_namespaces():
    enter_own_network()
    ip(f"address add {NAME_SERVER}/24 dev nodes", f"address add {STRANGER}/24 dev nodes")
    ip("address add 10.1.0.1/24 dev clients", "address add 2001:db8::ff/64 dev nodes nodad")
    # No interface has this hardware address, so the packets vanish as they would at a firewall.
    ip(*(f"neighbour add 2001:db8::{node} lladdr 02:00:00:00:00:01 dev nodes" for node in NODES))

    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a mount namespace")
    (directory / "resolv.conf").write_text(f"nameserver {NAME_SERVER}\nsearch .\noptions timeout:30\n")
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    subprocess.run(["mount", "--bind", directory / "resolv.conf", "/etc/resolv.conf"], check=True)


def setUpModule():
    global cluster, directory, names, stranger
    directory = pathlib.Path(unittest.enterModuleContext(tempfile.TemporaryDirectory()))
    os.chdir(WORK / "roost")
    enter_namespaces()
    names = NameServer(NAME_SERVER, {})
    reset_names()

    cluster = Cluster(directory)
    stranger = Cluster(directory, nodes=[9])
    for created in cluster, stranger:
        unittest.addModuleCleanup(created.stop)
    cluster.create(host="node{}.test")
    stranger.create()


class NamesTest(unittest.TestCase):
    def setUp(self):
        reset_names()
        cluster.start()

    def launch(self, kind, endpoints=ENDPOINTS, prefix=()):
        client = Client(kind, endpoints, prefix)
        self.addCleanup(client.stop)
        return client

    def serve(self, address):
        self.addCleanup(address.server_close)
        self.addCleanup(address.shutdown)
        return address

    def start_all(self, kinds=PROGRAMS, **options):
        clients = [self.launch(kind, **options) for kind in kinds]
        self.check_each(clients, Client.wait_until_started)
        return clients

    def check_each(self, clients, check):
        """Reports all clients that fail, rather than only the first."""
        failures = []
        for client in clients:
            try:
                check(client)
            except AssertionError as error:
                failures.append(f"{client.kind}: {error}")
        if failures:
            self.fail("\n".join(failures))


class Faults(NamesTest):
    def test_the_leader_restarts_after_the_names_have_gained_addresses_that_drop_packets(self):
        for node in NODES:
            names.records[f"node{node}"].append(f"2001:db8::{node}")
        self.assertEqual(socket.getaddrinfo("node1.test", PORT)[0][0], socket.AF_INET6)

        restart(cluster.leader())
        self.check_each(self.start_all(), Client.check_unharmed)

    def test_the_nodes_restart_in_turn_while_the_name_server_fails(self):
        clients = self.start_all()
        names.is_failing = True
        self.check_restarts(clients)

    def test_the_nodes_restart_in_turn_while_the_name_server_is_silent(self):
        clients = self.start_all()
        names.is_down = True
        self.check_restarts(clients)

    def check_restarts(self, clients):
        for node in NODES:
            restart(node)

        # A session that has had no heartbeat since the restarts expires before this one does.
        source = "roost.Client().session().open().create('/witness', ephemeral=True)"
        witness = Process(*python(source), endpoint=f"10.0.0.1:{PORT}")
        self.addCleanup(witness.stop)
        witness.expect("started")
        witness.stop()
        wait_for(lambda: cluster.ask("GET", "/v1/znodes/witness").get("code") == "no_node", "the end of a TTL")
        self.check_each(clients, Client.check_unharmed)

    def test_clients_start_although_the_name_of_their_first_endpoint_is_gone(self):
        self.check_each(self.start_all(endpoints=f"gone.test:{PORT},{ENDPOINTS}"), Client.check_unharmed)

    def test_a_registration_follows_the_address_of_its_machine(self):
        host = Host(20)
        route = "route add default via 10.1.0.1"
        ip(route, prefix=host.prefix)
        clients = self.start_all(PROVIDERS, prefix=host.prefix)

        def check_host(client, address):
            wait_for(lambda: [found["host"] for found in client.instances()] == [address], f"only {address} is listed")

        self.check_each(clients, lambda client: check_host(client, host.address))
        ip("address flush dev to-clients", "address add 10.1.0.21/24 dev to-clients", route, prefix=host.prefix)
        self.check_each(clients, lambda client: check_host(client, "10.1.0.21"))


class OldAddresses(NamesTest):
    def start_with_two_addresses(self, context=None, prefix=()):
        """Starts clients that each have one address in use, and a spare one that they have only looked up."""
        clients = []
        for kind in PROGRAMS:
            addresses = [self.serve(Address(f"local.{kind}-{number}.test", context)) for number in (1, 2)]
            clients.append(self.launch(kind, ",".join(address.endpoint for address in addresses), prefix))
            clients[-1].addresses = addresses

        self.check_each(clients, Client.wait_until_started)
        expected = [address.name for client in clients for address in client.addresses]
        wait_for(lambda: all(map(names.has_resolved, expected)), "a lookup of every name")
        for client in clients:
            client.spare, client.used = sorted(client.addresses, key=lambda address: len(address.received))
        return clients

    def check_failover(self, clients, stranger_context=None):
        """Gives the used addresses to another cluster. A spare address works once its client has tried that cluster."""
        for client in clients:
            def open_spare(spare=client.spare):
                if spare.route[0] is None:
                    spare.lead_to("10.0.0.2")

            client.spare.lead_to(None)
            client.used.context = stranger_context
            client.used.lead_to(STRANGER, on_end=open_spare)

        def check(client):
            wait_for(lambda: b" /v1/" in client.spare.received + client.used.received, "a request")
            self.assertNotRegex(bytes(client.used.received), rb"(?i) /v1/|authorization|roost-session")
            client.check_unharmed()

        self.check_each(clients, check)

    def test_another_cluster_at_an_old_address_gets_no_request(self):
        clients = self.start_with_two_addresses(prefix=["env", "ROOST_AUTH=ann:secret"])
        names.is_failing = True
        self.check_failover(clients)
        self.check_each(clients, lambda client: self.assertIn(b"HEAD /healthz ", client.used.received))

    def test_an_unknown_certificate_at_an_old_address_is_skipped_while_the_name_server_is_silent(self):
        own, other = map(self.create_certificate, [directory / "own", directory / "other"])
        clients = self.start_with_two_addresses(own, ["env", f"ROOST_CA={directory}/own/ca.crt"])
        names.is_down = True
        self.check_failover(clients, other)
        self.check_each(clients, lambda client: self.assertNotIn("ROOST_CA", client.output()))

    def create_certificate(self, folder):
        hosts = [f"local.{kind}-{number}.test" for kind in PROGRAMS for number in (1, 2)]
        for arguments in ["ca"], ["node", *hosts]:
            Process("roost", "cert", *arguments, "--dir", folder).expect_success()

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(folder / f"{hosts[0]}.crt", folder / f"{hosts[0]}.key")
        return context

    def test_a_name_that_resolves_to_another_cluster_is_followed(self):
        clients = self.start_with_two_addresses()
        for client in clients:
            for address in client.addresses:
                address.lead_to(STRANGER)

        def check(client):
            wait_for(lambda: b" /v1/" in client.spare.received + client.used.received, "a request")

        self.check_each(clients, check)


class ReplacedCluster(NamesTest):
    """A name moves to another cluster while the old one keeps running. The name server is healthy, but far away."""

    def move(self, label, address, delay_s=0.15):
        names.delay_s = delay_s
        names.records[label] = [address]

    def test_a_new_lock_is_taken_in_the_new_cluster(self):
        python_source = """
            with roost.Client() as client:
                client.get("/")
            print("ready")
            input()
            lock = roost.lock("/moved-python").acquire()
        """
        javascript_source = """
            const client = new roost.Client();
            await client.get("/");
            await client.close();
            console.log("ready");
            await new Promise(resolve => process.stdin.once("data", resolve));
            await roost.lock("/moved-js")
        """
        names.records["moving"] = ["10.0.0.1"]
        programs = []
        for kind, command in ("python", python(textwrap.dedent(python_source))), ("js", javascript(javascript_source)):
            programs.append(Process(*command, endpoint=f"moving.test:{PORT}"))
            self.addCleanup(programs[-1].stop)
            programs[-1].kind = kind
            programs[-1].expect("ready")

        def check(program):
            program.send("")
            program.expect("started")
            self.assertTrue(stranger.ask("GET", f"/v1/locks/moved-{program.kind}").get("holder"))

        self.move("moving", STRANGER)
        self.check_each(programs, check)

    def test_a_registration_waits_for_a_slow_name_server(self) -> None:
        python_source = """
            with roost.Client() as client:
                client.get("/")
            print("ready")
            input()
            provider = roost.register("NAME", port=9001).start(TIMEOUT)
        """
        javascript_source = """
            const client = new roost.Client();
            await client.get("/");
            await client.close();
            console.log("ready");
            await new Promise(resolve => process.stdin.once("data", resolve));
            await roost.register("NAME", { port: 9001, timeout: TIMEOUT })
        """
        for name, run, source, timeout, delay_s in (
            ("hurried-python", python, python_source, "2", 0.4),
            ("patient-python", python, python_source, "None", 2),
            ("hurried-js", javascript, javascript_source, "2000", 0.4),
            ("patient-js", javascript, javascript_source, "undefined", 2),
        ):
            self.move(name, "10.0.0.1", 0)
            command = run(textwrap.dedent(source).replace("NAME", name).replace("TIMEOUT", timeout))
            program = Process(*command, endpoint=f"{name}.test:{PORT}")
            self.addCleanup(program.stop)
            program.expect("ready")

            self.move(name, STRANGER, delay_s)
            program.send("")
            program.expect("started")
            self.assertTrue(stranger.ask("GET", f"/v1/services/{name}").get("providers"), name)

    def test_a_read_that_has_not_waited_for_the_name_server_leads_no_write_to_the_old_cluster(self) -> None:
        python_source = """
            with roost.Client() as client:
                client.get("/")
            print("ready")
            input()
            client = roost.Client(timeout=1)
            client.get("/")
            client.create("/written-python", "")
        """
        javascript_source = """
            const first = new roost.Client();
            await first.get("/");
            await first.close();
            console.log("ready");
            await new Promise(resolve => process.stdin.once("data", resolve));
            const client = new roost.Client({ timeout: 1000 });
            await client.get("/");
            await client.create("/written-js", "")
        """
        for kind, command in ("python", python(textwrap.dedent(python_source))), ("js", javascript(javascript_source)):
            names.records[kind] = ["10.0.0.1"]
            program = Process(*command, endpoint=f"{kind}.test:{PORT}")
            self.addCleanup(program.stop)
            program.expect("ready")

            self.move(kind, STRANGER)
            program.send("")
            program.expect("started")
            self.assertIn("stat", stranger.ask("GET", f"/v1/znodes/written-{kind}"), kind)

    def test_clients_that_reconnect_do_not_return_to_the_old_cluster(self):
        self.check_reconnects(PROGRAMS, 0.15)

    def test_consumers_that_reconnect_wait_for_a_slow_name_server(self):
        self.check_reconnects(CONSUMERS, 1)

    def test_a_new_subscription_leaves_the_old_cluster_after_a_late_lookup(self):
        python_source = """
            with roost.Client() as client:
                client.get("/")
            print("ready")
            input()
            for value in roost.follow("/late"):
                print(value)
        """
        javascript_source = """
            const client = new roost.Client();
            await client.get("/");
            await client.close();
            console.log("ready");
            await new Promise(resolve => process.stdin.once("data", resolve));
            for await (const value of roost.follow("/late")) console.log(value)
        """
        stranger.ask("POST", "/v1/znodes/late", "in the new cluster")
        for kind, command in ("python", python(textwrap.dedent(python_source))), ("js", javascript(javascript_source)):
            self.move(f"late-{kind}", "10.0.0.1", 0)
            program = Process(*command, endpoint=f"late-{kind}.test:{PORT}")
            self.addCleanup(program.stop)
            program.expect("ready")

            self.move(f"late-{kind}", STRANGER, 0.6)
            program.send("")
            program.expect("in the new cluster")

    def check_reconnects(self, kinds, delay_s):
        clients = []
        for kind in kinds:
            old = self.serve(Address(f"local.{kind}.test"))
            new = self.serve(Address(old.name, address=("127.0.0.2", old.server_address[1])))
            new.lead_to(STRANGER)
            clients.append(self.launch(kind, old.endpoint))
            clients[-1].old, clients[-1].new = old, new
        self.check_each(clients, Client.wait_until_started)

        def check(client):
            wait_for(lambda: b" /v1/" in client.old.received + client.new.received, "a request")
            self.assertNotIn(b" /v1/", client.old.received)

        self.move("local", "127.0.0.2", delay_s)
        for client in clients:
            client.old.lead_to("10.0.0.1")
        self.check_each(clients, check)


class Lookups(NamesTest):
    """These programs replace the resolver, so that they decide when a lookup ends."""

    def check(self, command, endpoint=f"node1.test:{PORT}"):
        program = Process(*command, endpoint=endpoint)
        self.addCleanup(program.stop)
        program.expect("started")

    def test_python_tasks_share_a_hung_lookup_but_a_forked_child_starts_its_own(self):
        source = """
            import asyncio, os, socket, threading
            roost.Client().get("/")
            resolve, lookups = socket.getaddrinfo, []
            socket.getaddrinfo = lambda *args, **_: lookups.append(args) or threading.Event().wait()

            async def read():
                await asyncio.gather(*(roost.Client().get_async("/") for _ in range(5)))
            asyncio.run(read())
            assert len(lookups) == 1, lookups

            if os.fork():
                os._exit(os.wait()[1])
            asked = threading.Event()
            socket.getaddrinfo = lambda *args, **options: asked.set() or resolve(*args, **options)
            roost.Client().get("/")
            asked.wait()
        """
        self.check(python(textwrap.dedent(source)))

    def test_subscriptions_and_registrations_with_a_short_timeout_do_not_wait_for_a_hung_lookup(self) -> None:
        prelude = """
            import socket, threading
            roost.Client().get("/")
            socket.getaddrinfo = lambda *_, **__: threading.Event().wait()
        """
        for call in (
            "roost.register('hung', port=9001).start(timeout=2)",
            "roost.service('hung').pick(timeout=2)",
            "roost.follow('/').get(timeout=2)",
        ):
            self.check(python(textwrap.dedent(prelude) + call))

        prelude = """
            import dns from "node:dns";
            const first = new roost.Client();
            await first.get("/");
            await first.close();
            dns.lookup = () => {};
        """
        for call in (
            "await roost.register('hung', { port: 9002, timeout: 2000 })",
            "await roost.service('hung').pick(2000)",
            "await new roost.Client().get('/', { signal: AbortSignal.timeout(2000) })",
        ):
            self.check(javascript(prelude + call))

    def test_the_only_name_with_an_old_address_is_tried_before_the_other_names(self) -> None:
        python_source = """
            import socket, threading
            with roost.Client() as client:
                client.get("/")
            socket.getaddrinfo = lambda *_, **__: threading.Event().wait()
            roost.service("hung").pick(timeout=2)
        """
        javascript_source = """
            import dns from "node:dns";
            const first = new roost.Client();
            await first.get("/");
            await first.close();
            dns.lookup = () => {};
            await roost.service("hung").pick(2000)
        """
        self.check(python("roost.register('hung', port=9001).start()"))

        # With this many endpoints, several further attempts start before a lookup counts as slow.
        aliases = [f"alias{number}" for number in range(50)]
        names.records.update({alias: ["10.0.0.1"] for alias in aliases})
        endpoints = ",".join(f"{alias}.test:{PORT}" for alias in aliases)

        # Each process tries its endpoints in a random order.
        for command in [python(textwrap.dedent(python_source)), javascript(javascript_source)] * 5:
            self.check(command, endpoints)

    def test_attempts_with_hung_lookups_do_not_displace_one_that_has_reached_a_distant_node(self) -> None:
        # The first client starts with the first endpoint, and the subscription with the last one.
        python_source = """
            import random, socket, threading
            random.sample = lambda items, _: list(items)
            with roost.Client() as client:
                client.get("/")
            socket.getaddrinfo = lambda *_, **__: threading.Event().wait()
            random.sample = lambda items, _: list(items)[::-1]
            roost.service("distant").pick(timeout=10)
        """
        javascript_source = """
            import dns from "node:dns";
            Math.random = () => 0;
            const first = new roost.Client();
            await first.get("/");
            await first.close();
            dns.lookup = () => {};
            let rank = 1;
            Math.random = () => (rank *= 0.99);
            await roost.service("distant").pick(10_000)
        """
        self.check(python("roost.register('distant', port=9001).start()"))

        address = self.serve(Address("local.test"))
        address.delay_s = 0.2
        endpoints = ",".join([address.endpoint, *(f"alias{number}.test:{PORT}" for number in range(50))])
        for command in python(textwrap.dedent(python_source)), javascript(javascript_source):
            self.check(command, endpoints)

    def test_nodes_that_hang_do_not_displace_an_attempt_with_a_slow_lookup(self) -> None:
        source = f"""
            import random, socket
            hung = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
            endpoints = [f"127.0.0.1:{{server.getsockname()[1]}}" for server in hung] + "{ENDPOINTS}".split(",")

            # This keeps the endpoints in their order.
            random.sample = lambda items, _: list(items)
            roost.Client(",".join(endpoints), timeout=15).get("/")
        """
        names.delay_s = 3
        self.check(python(textwrap.dedent(source)))

    def test_nodes_that_begin_to_hang_do_not_displace_an_attempt_with_a_slow_lookup(self) -> None:
        # This name needs no name server.
        self.check_hung_nodes("localhost")

    def test_nodes_that_hang_at_old_addresses_do_not_displace_an_attempt_with_a_slow_lookup(self) -> None:
        self.check_hung_nodes("local.test")

    def check_hung_nodes(self, name: str) -> None:
        """Clients have used `name`. Its two nodes then hang, and each lookup outlasts the start of the next attempt."""
        python_source = """
            import random
            # This keeps the endpoints in their order.
            random.sample = lambda items, _: list(items)
            with roost.Client() as client:
                client.get("/")
            print("ready")
            input()
            roost.Client(timeout=15).get("/")
        """
        javascript_source = """
            // This keeps the endpoints in their order.
            Math.random = () => 0;
            const first = new roost.Client();
            await first.get("/");
            await first.close();
            console.log("ready");
            await new Promise(resolve => process.stdin.once("data", resolve));
            await new roost.Client({ timeout: 15_000 }).get("/")
        """
        addresses = [self.serve(Address(name)) for _ in range(2)]
        # With this many endpoints, none gets a second attempt, which would find its name resolved.
        aliases = [f"alias{number}" for number in range(20)]
        names.records.update({alias: ["10.0.0.1"] for alias in aliases})
        endpoints = [address.endpoint for address in addresses] + [f"{alias}.test:{PORT}" for alias in aliases]

        programs = []
        for kind, command in ("python", python(textwrap.dedent(python_source))), ("js", javascript(javascript_source)):
            programs.append(Process(*command, endpoint=",".join(endpoints)))
            self.addCleanup(programs[-1].stop)
            programs[-1].kind = kind
            programs[-1].expect("ready")

        self.enterContext(socket.create_server(("127.0.0.3", PORT)))
        for address in addresses:
            address.lead_to("127.0.0.3")
        names.delay_s = 3

        for program in programs:
            program.send("")
        self.check_each(programs, lambda program: program.expect("started"))

    def test_a_first_lookup_that_gets_no_response_is_repeated(self):
        source = """
            import socket, threading
            resolve, asked = socket.getaddrinfo, set()

            def lose_first(host, *args, **options):
                if host not in asked:
                    asked.add(host)
                    threading.Event().wait()
                return resolve(host, *args, **options)

            socket.getaddrinfo = lose_first
            roost.Client().get("/")
        """
        self.check(python(textwrap.dedent(source)))

        source = """
            import dns from "node:dns";
            const resolve = dns.lookup, asked = new Set();
            dns.lookup = (host, ...rest) => (asked.has(host) ? resolve(host, ...rest) : asked.add(host));
            await new roost.Client().get("/")
        """
        self.check(javascript(source))

    def test_javascript_calls_share_a_hung_lookup(self):
        source = """
            import assert from "node:assert";
            import dns from "node:dns";
            const first = new roost.Client();
            await first.get("/");
            await first.close();

            let lookups = 0;
            dns.lookup = () => lookups++;
            await Promise.all([1, 2, 3, 4, 5].map(() => new roost.Client().get("/")));
            assert.equal(lookups, 1)
        """
        self.check(javascript(source))


if __name__ == "__main__":
    main()
