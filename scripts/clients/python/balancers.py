"""roost's own clients behind HAProxy and nginx, which are configured as in docs/operations/LOAD_BALANCER.md.

Every kind of client runs behind both balancers at once. Under a fault, nothing may expire, end or be misreported that would
not without a balancer. `roost run`, `roost lock` and `roost render` stand for the Rust SDK, on which they are built.
"""

import itertools
import json
import pathlib
import subprocess
import sys
import tempfile
import time
import unittest

from balancer_network import NODES, PORT, WORK, ClientHost, Cluster, HAProxy, Nginx, Process, enter_own_network
from suite import PATIENCE_S, main, wait_for

# The short TTL leaves time to move to another node on a busy machine. The long one outlasts any test.
SHORT_TTL_S = 12
LONG_TTL_S = 300

LIBRARIES = {
    "python": [sys.executable, pathlib.Path(__file__).with_name("balanced_client.py")],
    "javascript": ["node", WORK / "roost/balanced-client.mjs"],
}
INSTANCE_PORTS = {"python": 9001, "javascript": 9002, "command": 9003}
SERVICE_NUMBERS = itertools.count()


class BalancerTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        enter_own_network()
        directory = tempfile.TemporaryDirectory()
        cls.addClassCleanup(directory.cleanup)
        cls.directory = pathlib.Path(directory.name)
        # nginx's workers keep large responses there, and do not run as root.
        cls.directory.chmod(0o755)

        cls.cluster = Cluster(cls.directory)
        cls.addClassCleanup(cls.cluster.stop)
        cls.cluster.create()

        # Each balancer has two clients' hosts. The first one holds the locks for which the second one waits.
        cls.balancers = [HAProxy(10, cls.directory), Nginx(20, cls.directory)]
        cls.first_hosts = [ClientHost(balancer.number + 1, balancer) for balancer in cls.balancers]
        cls.second_hosts = [ClientHost(balancer.number + 2, balancer) for balancer in cls.balancers]

    def setUp(self):
        self.service = f"web{next(SERVICE_NUMBERS)}"
        self.folder = f"/services/{self.service}/providers"
        self.cluster.start()
        self.cluster.ask("POST", f"/v1/znodes/{self.service}")
        for balancer in self.balancers:
            self.addCleanup(balancer.stop)
            balancer.restart()

    def spawn(self, host, *command):
        process = Process(*host.prefix, *command, endpoint=host.endpoint)
        self.addCleanup(process.stop)
        return process

    def lock_path(self, host, kind):
        return f"/locks/{self.service}/{kind}-{host.endpoint.split(':')[0]}"

    def start_library(self, host, kind, ttl_s, *commands):
        arguments = [self.service, INSTANCE_PORTS[kind], self.lock_path(host, kind), ttl_s]
        process = self.spawn(host, *LIBRARIES[kind], *arguments)
        for command in commands:
            process.send(command)
        return process

    def start_render(self, host):
        """Starts `roost render`, which prints its file after every change."""
        directory = pathlib.Path(tempfile.mkdtemp(dir=self.directory))
        template = directory / "list.j2"
        template.write_text(f'{{% for it in service("{self.service}") %}}{{{{ it.addr }}}} {{% endfor %}}')
        return self.spawn(host, "roost", "render", template, "-o", directory / "list", "--exec", f"cat '{directory}/list'")

    def start_watch(self, host):
        return self.spawn(host, "roost", "watch", self.folder)

    def start_providers(self, hosts, ttl_s):
        """Starts a provider and a contender for a lock of each kind on `hosts`, and returns the contenders."""
        contenders = []
        for host in hosts:
            commands = ["register", "acquire", "subscribe", "tree"]
            libraries = [self.start_library(host, kind, ttl_s, *commands) for kind in LIBRARIES]
            self.libraries += libraries

            options = ["--service", self.service, "--port", INSTANCE_PORTS["command"], "--timeout-ms", ttl_s * 1000]
            self.runs.append(self.spawn(host, "roost", "run", *options, "--", "cat"))

            job = ["sh", "-c", "echo holding; read command; echo done: $command"]
            lock = self.spawn(host, "roost", "lock", self.lock_path(host, "command"), "--ttl", ttl_s, "--", *job)
            self.addCleanup(lock.stdin.close)
            contenders += [*libraries, lock]
        return contenders

    def start_clients(self, ttl_s):
        """Starts every kind of client behind each balancer, and records the registrations and the locks' queues."""
        self.libraries = []
        self.runs = []
        self.holders = self.start_providers(self.first_hosts, ttl_s)
        for holder in self.holders:
            holder.expect("holding")

        self.waiters = self.start_providers(self.second_hosts, ttl_s)
        self.watches = [self.start_watch(host) for host in self.first_hosts]
        self.subscribers = self.libraries + self.watches + [self.start_render(host) for host in self.first_hosts]
        wait_for(lambda: all(len(queue) == 2 for queue in self.queues().values()), "a waiter for each lock")
        for run in self.runs:
            run.expect("roost: registered")

        # No provider has named its host, and each one is listed at its own address.
        hosts = self.first_hosts + self.second_hosts
        addresses = [f"{host.address}:{port}" for host in hosts for port in INSTANCE_PORTS.values()]
        for subscriber, address in itertools.product(self.subscribers, addresses):
            subscriber.expect(address)
        for library, address in itertools.product(self.libraries, addresses):
            library.expect(f"created {self.folder}/{address}")
            library.expect(f"current {address}")

        self.initial_instances = self.instances()
        self.initial_queues = self.queues()

    def children(self, path):
        """Returns the zxid at which each child was created, which changes if the child expires and returns."""
        children = self.cluster.ask("GET", f"/v1/children{path}?stats=true").get("children", [])
        return {child["name"]: child["stat"]["czxid"] for child in children}

    def instances(self):
        return self.children(self.folder)

    def queues(self):
        paths = [self.lock_path(host, kind) for host in self.first_hosts for kind in INSTANCE_PORTS]
        return {path: self.children(path) for path in paths}

    def start_writes(self):
        """Starts a write for each node behind each balancer. A write that is applied twice leaves two znodes."""
        command = ["roost", "--timeout", f"{PATIENCE_S}s", "create", "-s"]
        return [self.spawn(host, *command, f"/{self.service}/{node}-", "x") for host in self.first_hosts for node in NODES]

    def assert_applied_once(self, writes):
        for write in writes:
            write.expect_success()
        self.assertEqual(len(self.children(f"/{self.service}")), len(writes))

    def outlast_short_ttl(self):
        """Waits until a session without heartbeats has expired, as that of any client would have by then."""
        session = self.cluster.ask("POST", "/v1/sessions", json.dumps({"timeout_ms": SHORT_TTL_S * 1000}))["session"]
        self.wait_slowly(lambda: "code" in self.cluster.ask("GET", f"/v1/sessions/{session}"), "the expiry")

    def wait_slowly(self, condition, what):
        """Waits for a timeout in the cluster, without keeping the nodes busy."""
        wait_for(lambda: condition() or time.sleep(0.2), what, 2 * PATIENCE_S)

    def assert_clients_unharmed(self):
        for client in self.holders + self.waiters + self.subscribers + self.runs:
            self.assertIsNone(client.poll(), client.describe())
        self.assertEqual(self.instances(), self.initial_instances)
        self.assertEqual(self.queues(), self.initial_queues)
        self.assertEqual(len(self.children(f"/members/{self.service}")), len(self.libraries))

        # Every subscriber still learns of a change, and no watch has repeated one.
        added = f"/v1/znodes{self.folder}/added"
        self.cluster.ask("POST", added, json.dumps({"host": "10.1.0.99", "port": 80}))
        for subscriber in self.subscribers:
            subscriber.expect("10.1.0.99")
        for watch, name in itertools.product(self.watches + self.libraries, self.instances()):
            watch.expect(f"{self.folder}/{name}")
            self.assertEqual(watch.output().count(f"{self.folder}/{name}"), 1, watch.describe())
        self.cluster.ask("DELETE", added)

        # Every holder is still sure of its lock, and passes it on.
        for holder in self.holders:
            holder.send("release")
        for holder, waiter in zip(self.holders, self.waiters):
            holder.expect("done: release")
            waiter.expect("holding")

    def test_clients_outlast_a_hung_follower(self):
        self.start_clients(SHORT_TTL_S)
        self.cluster.hang(self.cluster.leader() % len(NODES) + 1)
        writes = self.start_writes()

        self.outlast_short_ttl()
        self.assert_applied_once(writes)
        self.assert_clients_unharmed()

    def test_clients_outlast_a_killed_leader_and_a_reload(self):
        self.start_clients(SHORT_TTL_S)
        writes = self.start_writes()
        self.cluster.kill(self.cluster.leader())
        self.assert_applied_once(writes)

        writes += self.start_writes()
        for balancer in self.balancers:
            balancer.reload()

        self.outlast_short_ttl()
        self.assert_applied_once(writes)
        self.assert_clients_unharmed()

    def test_the_errors_of_a_balancer_are_not_taken_for_answers(self):
        self.start_clients(LONG_TTL_S)
        for balancer in self.balancers:
            balancer.restart(is_broken=True)
        writes = self.start_writes()

        # Repair each balancer once its log shows that it has failed every kind of request.
        for balancer, host in zip(self.balancers, self.first_hosts):
            locks = [f"POST /v1/locks{self.lock_path(host, kind)}" for kind in INSTANCE_PORTS]
            creates = [f"POST /v1/znodes/{self.service}/{node}-" for node in NODES]
            for request in ["GET /v1/watch", "POST /v1/watch", *creates, *locks]:
                balancer.process.expect(request)
            balancer.restart()

        self.assert_applied_once(writes)
        self.assert_clients_unharmed()

    def test_providers_deregister_right_after_a_node_hangs(self):
        self.start_clients(LONG_TTL_S)
        self.cluster.hang(self.cluster.leader() % len(NODES) + 1)

        for library in self.libraries:
            library.send("drain" if library in self.holders else "close")
        for run in self.runs:
            run.terminate()
        for address in self.initial_instances:
            self.watches[0].expect(f"- {self.folder}/{address}")

    def test_consumers_start_without_a_quorum(self):
        self.start_clients(LONG_TTL_S)
        self.cluster.kill(1)
        self.cluster.kill(2)
        self.balancers[0].process.expect("ready/roost-3 is DOWN")

        address = min(self.initial_instances)
        libraries = []
        commands = []
        for host in self.first_hosts:
            libraries += [self.start_library(host, kind, LONG_TTL_S, "subscribe") for kind in LIBRARIES]
            commands += [self.start_watch(host), self.start_render(host)]
            commands.append(self.spawn(host, "roost", "--stale", "service", "get", self.service))

        for library in self.libraries + libraries:
            library.expect(f"stale {address}")
        for command in commands:
            command.expect(address)

        self.cluster.start()
        for library in libraries:
            library.expect(f"current {address}")
        self.assert_clients_unharmed()

    def test_a_lone_consumer_starts_while_most_nodes_hang(self):
        self.cluster.ask("POST", f"/v1/znodes{self.folder}/a?parents=true", '{"host": "10.1.0.11", "port": 80}')
        wait_for(lambda: self.cluster.request(3, "GET", f"/v1/znodes{self.folder}/a"), "the instance at node 3")
        self.cluster.hang(1)
        self.cluster.hang(2)

        # There are no heartbeats from which nginx could learn which nodes hang.
        for kind, host in itertools.product(LIBRARIES, self.first_hosts):
            self.start_library(host, kind, LONG_TTL_S, "subscribe").expect("stale 10.1.0.11:80")

    def test_a_command_gets_past_a_hung_node_behind_a_dns_name(self):
        self.cluster.hang(1)
        hosts_file = self.directory / "hosts"
        hosts_file.write_text("".join(f"10.0.0.{node} roost.test\n" for node in NODES))

        # Only this command's own mount namespace sees the file.
        script = f'mount --bind "$0" /etc/hosts && exec roost create -s /{self.service}/write- x'
        write = Process("unshare", "--mount", "sh", "-c", script, hosts_file, endpoint=f"roost.test:{PORT}")
        self.addCleanup(write.stop)
        self.assert_applied_once([write])

    def test_a_node_learns_that_the_client_of_a_write_has_left(self):
        body = "x" * 5000

        def count_waiting_writes():
            command = ["ss", "--no-header", "--tcp", "--numeric", "state", "established", f"sport = {PORT}"]
            return sum(int(line.split()[0]) > len(body) for line in subprocess.check_output(command).splitlines())

        # A hung node leaves the request unread, which tells its connection from those of the health checks.
        for node in NODES:
            self.cluster.hang(node)
        url = f"/v1/znodes/{self.service}"
        writes = [self.spawn(host, "curl", "-X", "PUT", "-d", body, host.endpoint + url) for host in self.first_hosts]
        wait_for(lambda: count_waiting_writes() == len(writes), "a write through each balancer")

        for write in writes:
            write.stop()
        wait_for(lambda: count_waiting_writes() == 0, "the balancers close their connections to the nodes")

    def test_the_live_registration_of_an_unplugged_host_expires(self):
        hosts = [ClientHost(balancer.number + 3, balancer) for balancer in self.balancers]
        for host in hosts:
            url = f"http://{host.endpoint}/v1/services/{self.service}/live?timeout_ms=2000"
            self.spawn(host, "curl", "-sSN", "-d", f"host={host.address}&port=80", url).expect("event: registered")
            host.unplug()

        self.wait_slowly(lambda: not self.instances(), "the expiry of both instances")

    def test_the_console_reports_that_all_nodes_are_down(self):
        endpoints = [host.endpoint for host in self.first_hosts]
        browser = self.spawn(self.first_hosts[0], "node", WORK / "node/balanced-console.mjs", *endpoints)

        def assert_shown(text):
            browser.send(text)
            browser.expect(f"shown: {text}")

        assert_shown("The cluster is accepting writes")
        self.cluster.stop()
        assert_shown("This node is not responding")
        self.cluster.start()
        assert_shown("All 3 nodes are reachable")

        browser.stdin.close()
        browser.expect_success()


if __name__ == "__main__":
    main()
