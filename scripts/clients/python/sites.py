"""Unmodified clients of every protocol, with two linked sites.

In each test, a consumer in west first gets east's instance, then only a local one, and then east's again.
"""

import contextlib
import json
import os
import pathlib
import socket
import subprocess
import sys
import threading
import unittest
import urllib.parse

from dev_cluster import DevCluster
from kazoo.client import KazooClient
from suite import PATIENCE_S, main, wait_for

HERE = pathlib.Path(__file__).parent
CONSUL = pathlib.Path(os.environ["work"]) / "go" / "bin" / "consul"
# The other variables name the shared cluster.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("ROOST_")}

XDS_CONSUMER = """
import time, grpc
ask = grpc.insecure_channel("xds:///shop").unary_unary("/shop.Shop/Ask")
while True:
    try:
        print("listed", ask(b"", timeout=5).decode().split()[0], flush=True)
    except grpc.RpcError:
        print("listed", flush=True)
    time.sleep(0.1)
"""


def run(*command):
    """Runs a command that must succeed, and returns its output."""
    done = subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, timeout=2 * PATIENCE_S, check=False)
    assert done.returncode == 0, done
    return done.stdout


def roost(site, *arguments):
    return run("roost", "--endpoint", site["endpoints"][0], "--timeout", f"{PATIENCE_S}s", *arguments)


def link_states(site):
    return [link["state"] for link in json.loads(roost(site, "--json", "sites"))["links"]]


def json_instance(port):
    return json.dumps({"host": "127.0.0.1", "port": port})


class Program:
    """A Python program that runs until the end of a `with` block."""

    def __init__(self, *arguments, **environment):
        self.lines = []
        self.process = subprocess.Popen(
            [sys.executable, *map(str, arguments)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env={**ENVIRONMENT, **environment},
        )
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        with self.process.stdout as lines:
            for line in lines:
                self.lines.append(line.split())

    def listed(self):
        """Returns the instances that the program has printed last."""
        return next((words[1:] for words in reversed(self.lines) if words[:1] == ["listed"]), [])

    def leave(self):
        """Makes the program deregister and exit."""
        self.process.stdin.close()
        self.process.wait(PATIENCE_S)

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        self.process.kill()
        self.leave()


class SitesTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        clusters = []
        for _ in range(2):
            clusters.append(DevCluster(1))
            cls.addClassCleanup(clusters[-1].stop)
        cls.east, cls.west = (cluster.ready for cluster in clusters)

        # On an overloaded machine, `link` can give up waiting while the link is still coming up.
        token = roost(cls.east, "site", "invite", "west", "--as", "east").strip()
        with contextlib.suppress(AssertionError):
            roost(cls.west, "site", "link", token)
        wait_for(lambda: link_states(cls.west) == ["linked"], "the link")

        roost(cls.east, "policy", "set", "export", "all", '{"pattern":"/**"}', "--reason", "test")
        roost(cls.west, "policy", "set", "failover", "all", '{"pattern":"/**","back_after_s":0}', "--reason", "test")

    def setUp(self):
        self.stack = contextlib.ExitStack()
        self.addCleanup(self.stack.close)

        # The ports are open, so that a probe finds the instances alive.
        listeners = [self.stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(2)]
        self.remote, self.local = (listener.getsockname()[1] for listener in listeners)

    def expect(self, listed, expected):
        try:
            wait_for(lambda: listed() == [expected], f"the consumer lists only {expected}")
        except AssertionError as error:
            raise AssertionError(f"{error}; it lists {listed()}") from None

    def check_failover(self, register, listed, name=lambda port: port):
        """Runs the scenario. `register(site, port)` returns a function that deregisters the instance, and
        `name(port)` is how `listed()` shows it."""
        register(self.east, self.remote)
        self.expect(listed, name(self.remote))

        deregister = register(self.west, self.local)
        self.expect(listed, name(self.local))

        deregister()
        self.expect(listed, name(self.remote))

    def start(self, *arguments, **environment):
        return self.stack.enter_context(Program(*arguments, **environment))

    def kazoo(self, site, chroot=""):
        client = KazooClient(site["zk"] + chroot, timeout=PATIENCE_S)
        client.start(PATIENCE_S)
        self.stack.callback(client.close)
        self.stack.callback(client.stop)
        return client

    def watch_children(self, path):
        """Returns a function for the children that a watch in west has reported last."""
        consumer = self.kazoo(self.west)
        consumer.ensure_path(path)
        seen = []
        consumer.ChildrenWatch(path, seen.append)
        return lambda: seen[-1]

    def register_by_command(self, service):
        def register(site, port):
            path = f"/services/{service}/providers/{port}"
            roost(site, "create", "--parents", path, json_instance(port))
            return lambda: roost(site, "rm", path)

        return register

    def test_kazoo(self):
        def register(site, port):
            client = self.kazoo(site)
            data = json_instance(port).encode()
            client.create(f"/services/zk/providers/{port}", data, ephemeral=True, makepath=True)
            return client.stop

        names = {self.remote: f"{self.remote}@east", self.local: str(self.local)}
        self.check_failover(register, self.watch_children("/services/zk/providers"), names.get)

    def test_kazoo_watches_a_copy_across_a_restart_of_the_only_instance(self):
        register = self.register_by_command("solo")
        deregister = register(self.east, self.remote)
        consumer = self.kazoo(self.west, "/ns/@east")
        wait_for(lambda: consumer.exists("/services/solo/providers"), "the copy")
        seen = []
        consumer.ChildrenWatch("/services/solo/providers", seen.append)

        deregister()
        wait_for(lambda: seen[-1] == [], "the empty list")
        register(self.east, self.local)
        self.expect(lambda: seen[-1], str(self.local))

    def test_kazoo_with_the_urls_of_dubbo(self):
        providers = "/dubbo/com.example.Pay/providers"

        def name(port):
            return urllib.parse.quote(f"dubbo://127.0.0.1:{port}/com.example.Pay?interface=com.example.Pay", safe="")

        def register(site, port):
            client = self.kazoo(site)
            client.create(f"{providers}/{name(port)}", ephemeral=True, makepath=True)
            return client.stop

        self.check_failover(register, self.watch_children(providers), name)

    def test_etcdctl(self):
        def etcdctl(site, *arguments):
            return run("etcdctl", f"--endpoints={site['etcd']}", f"--command-timeout={PATIENCE_S}s", *arguments).split()

        def register(site, port):
            lease = etcdctl(site, "lease", "grant", "600")[1]
            etcdctl(site, "put", "--lease", lease, f"service/cart/{port}", f"127.0.0.1:{port}")
            return lambda: etcdctl(site, "lease", "revoke", lease)

        def listed():
            return etcdctl(self.west, "get", "--prefix", "service/cart/", "--print-value-only")

        self.check_failover(register, listed, lambda port: f"127.0.0.1:{port}")

    def test_the_consul_command(self):
        def register(site, port):
            options = (f"-http-addr={site['consul']}", f"-id=mail-{port}")
            run(CONSUL, "services", "register", *options, "-name=mail", "-address=127.0.0.1", f"-port={port}")
            return lambda: run(CONSUL, "services", "deregister", *options)

        def listed():
            entries = run(CONSUL, "watch", f"-http-addr={self.west['consul']}", "-type=service", "-service=mail")
            return [entry["Service"]["Port"] for entry in json.loads(entries)]

        self.check_failover(register, listed)
        in_east = run(CONSUL, "catalog", "services", f"-http-addr={self.west['consul']}", "-datacenter=east")
        self.assertIn("mail", in_east.split())

    def test_dig(self):
        host, dns_port = self.west["dns"].split(":")

        def listed(name="web.service.consul"):
            records = run("dig", f"@{host}", "-p", dns_port, "+short", f"+time={PATIENCE_S}", name, "SRV")
            return [int(record.split()[2]) for record in records.splitlines()]

        register = self.register_by_command("web")
        self.check_failover(register, listed)

        # A name with a site selects that site, even while there is a local instance.
        register(self.west, self.local)
        self.expect(listed, self.local)
        self.assertEqual(listed("web.service.east.consul"), [self.remote])

    def test_py_eureka_client(self):
        def register(site, port):
            return self.start(HERE / "eureka_program.py", "stock", port, "none", site["eureka"]).leave

        consumer = self.start(HERE / "eureka_program.py", "till", self.local, "STOCK", self.west["eureka"])
        self.check_failover(register, consumer.listed, {self.remote: "stock-1@east", self.local: "stock-1"}.get)

    def test_the_nacos_sdk(self):
        def register(site, port):
            return self.start(HERE / "nacos_program.py", "orders", port, "none", site["nacos"]).leave

        consumer = self.start(HERE / "nacos_program.py", "front", self.local, "orders", self.west["nacos"])
        self.check_failover(register, consumer.listed, lambda port: f"127.0.0.1:{port}")

    def test_grpc_calls_by_xds(self):
        servers = [self.start(HERE / "grpc_server.py", name) for name in ("east", "west")]
        wait_for(lambda: all(server.lines for server in servers), "the ports of the gRPC servers")
        self.remote, self.local = (int(server.lines[0][0]) for server in servers)

        variable, bootstrap = self.west["xds"].split("=", 1)
        consumer = self.start("-c", XDS_CONSUMER, **{variable: bootstrap.strip("'")})

        names = {self.remote: "east", self.local: "west"}
        self.check_failover(self.register_by_command("shop"), consumer.listed, names.get)


if __name__ == "__main__":
    main()
