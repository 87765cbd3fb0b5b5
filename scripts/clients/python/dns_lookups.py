"""Services in DNS: dig, dnsmasq, the resolver of the system, HAProxy and nginx find what is registered."""

import os
import re
import signal
import subprocess

from dns_cluster import DnsTest
from dns_proxies import Proxies  # noqa: F401  Its tests belong to this suite.
from suite import PATIENCE_S, main, wait_for

# An address of this machine whose port 53 nobody uses.
RESOLVER = "127.0.0.153"


class Lookups(DnsTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.register("web", "10.0.0.5", 80, metadata={"tags": "v1,blue"})
        cls.register("web", "10.0.0.6", 81, metadata={"tags": "v2"})
        cls.register("com.shop.Pay", "2001:db8::7", 82)
        cls.register("web", "10.0.0.7", 83, status="starting")

    def dig(self, *question, node=0, server=None):
        """Returns the status, the flags, and the lines of the answer."""
        host, port = server or self.dns[node]
        command = ["dig", f"@{host}", "-p", str(port), "+nosearch", "+noall", "+comments", "+answer", *question]
        ran = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S)
        self.assertEqual(ran.returncode, 0, ran.stdout + ran.stderr)
        status = re.search(r"status: (\w+)", ran.stdout)[1]
        flags = re.search(r"flags: ([\w ]*)", ran.stdout)[1].split()
        lines = [line.split() for line in ran.stdout.splitlines() if line and not line.startswith(";")]
        return status, flags, sorted(" ".join(line[3:]) for line in lines)

    def found(self, expected, *question, **where):
        """Waits until the node has what was registered at another one."""
        wait_for(lambda: self.dig(*question, **where)[2] == expected, f"{question} is {expected}")

    def test_dig_finds_each_name_of_a_service_at_every_node(self):
        both = ["A 10.0.0.5", "A 10.0.0.6"]
        for node in range(3):
            self.found(both, "web.service.consul", node=node)
            self.found(["AAAA 2001:db8::7"], "com.shop.pay.service.consul", "AAAA", node=node)
        for name in ("WEB.service.dc1.consul", "_web._tcp.service.consul", "_web._tcp.consul", "web.query.consul"):
            self.assertEqual(self.dig(name), ("NOERROR", ["qr", "aa", "rd"], both), name)
        self.assertEqual(self.dig("v2.web.service.consul")[2], ["A 10.0.0.6"])
        self.assertEqual(self.dig("_web._blue.service.consul")[2], ["A 10.0.0.5"])
        places = ["SRV 1 65535 80 0a000005.addr.consul.", "SRV 1 65535 81 0a000006.addr.consul."]
        self.assertEqual(self.dig("web.service.consul", "SRV")[2], places)
        self.assertEqual(self.dig("0a000005.addr.consul")[2], ["A 10.0.0.5"])

    def test_the_service_consul_lists_the_nodes(self) -> None:
        wait_for(lambda: len(self.dig("consul.service.consul", "SRV")[2]) == 3, "all nodes are listed")

    def test_a_name_without_such_records_differs_from_one_that_does_not_exist(self):
        self.found(["A 10.0.0.5", "A 10.0.0.6"], "web.service.consul")
        for name, kind, status in (
            ("web.service.consul", "AAAA", "NOERROR"),
            ("service.consul", "A", "NOERROR"),
            ("none.service.consul", "A", "NXDOMAIN"),
            # Resolvers that look up one label after the other stop at a name that does not exist.
            ("pay.service.consul", "A", "NOERROR"),
            ("_tcp.service.consul", "A", "NOERROR"),
            ("v9.web.service.consul", "A", "NXDOMAIN"),
            ("web.service.dc2.consul", "A", "NXDOMAIN"),
        ):
            self.assertEqual(self.dig(name, kind), (status, ["qr", "aa", "rd"], []), name)
            self.assertTrue(self.dig(name, kind, "+authority")[2][0].startswith("SOA ns.consul. "), name)
        self.assertEqual(self.dig("example.org")[0], "REFUSED")

    def test_a_long_answer_comes_over_tcp(self):
        for number in range(1, 201):
            self.register("many", f"10.1.0.{number}", 80)
        many = sorted(f"A 10.1.0.{number}" for number in range(1, 201))
        self.found(many, "many.service.consul")
        _, flags, part = self.dig("+ignore", "many.service.consul")
        self.assertIn("tc", flags)
        self.assertTrue(set(part) < set(many) and len(part) > 10, part)

    def test_a_node_answers_without_a_leader(self):
        self.found(["A 10.0.0.5", "A 10.0.0.6"], "web.service.consul", node=2)
        stopped = [self.dev.pid(node) for node in (0, 1)]
        try:
            for pid in stopped:
                os.kill(pid, signal.SIGSTOP)
            self.assertEqual(self.dig("web.service.consul", node=2)[2], ["A 10.0.0.5", "A 10.0.0.6"])
        finally:
            for pid in stopped:
                os.kill(pid, signal.SIGCONT)

    def test_programs_find_services_through_dnsmasq_and_the_system(self):
        if os.geteuid() != 0:
            self.skipTest("only root may listen on port 53 and replace /etc/resolv.conf")
        host, port = self.dns[0]
        command = ["dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--user=root",
                   "--pid-file=", "--bind-interfaces", f"--listen-address={RESOLVER}", f"--server=/consul/{host}#{port}"]
        forwarder = subprocess.Popen(command)
        try:
            wait_for(lambda: self.is_served((RESOLVER, 53)), "dnsmasq answers")
            self.found(["A 10.0.0.5", "A 10.0.0.6"], "web.service.consul", server=(RESOLVER, 53))
            settings = os.path.join(self.dev.dir.name, "resolv.conf")
            with open(settings, "w") as file:
                file.write(f"nameserver {RESOLVER}\n")
            script = 'mount --bind "$0" /etc/resolv.conf && getent ahostsv4 web.service.consul'
            ran = subprocess.run(["unshare", "--mount", "sh", "-c", script, settings], capture_output=True, text=True,
                                 timeout=PATIENCE_S)
            self.assertEqual({line.split()[0] for line in ran.stdout.splitlines()}, {"10.0.0.5", "10.0.0.6"}, ran.stderr)
        finally:
            forwarder.terminate()
            forwarder.wait(PATIENCE_S)

    def is_served(self, server):
        try:
            return self.dig("+time=1", "+tries=1", "web.service.consul", server=server)[0] == "NOERROR"
        except AssertionError:
            return False


if __name__ == "__main__":
    main()
