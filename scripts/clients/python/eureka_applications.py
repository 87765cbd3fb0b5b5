"""Applications that also register with Dubbo, have a short lease, or are set to UP by a deployment script."""

import json
import subprocess
import sys
import time
import unittest
import urllib.parse

import dns.message
import dns.query
from dev_cluster import DevCluster
from eureka import HERE, Script, ask
from kazoo.client import KazooClient
from suite import PATIENCE_S, main, wait_for

# The distance of each listener from the HTTP port of `roost dev`.
OFFSETS = {"http": 0, "zk": 10, "eureka": 20, "consul": 30, "dns": 40, "nacos": 50}
READERS = ("eureka", "consul", "nacos", "dns")


class ApplicationsTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cluster = DevCluster(1, "--strict")
        cls.addClassCleanup(cluster.stop)
        cls.ports = {name: cluster.ports.base + offset for name, offset in OFFSETS.items()}

        cls.zookeeper = KazooClient(f"127.0.0.1:{cls.ports['zk']}", timeout=PATIENCE_S)
        cls.zookeeper.start(PATIENCE_S)
        cls.addClassCleanup(cls.zookeeper.close)
        cls.addClassCleanup(cls.zookeeper.stop)

    def send(self, listener, method, path, body=None):
        status, text = ask(f"127.0.0.1:{self.ports[listener]}", path, method, body and json.dumps(body))
        self.assertLess(status, 300, f"{method} {path}: {text}")
        return text

    def get(self, listener, path):
        return json.loads(self.send(listener, "GET", path))

    def register(self, app, **changes):
        instance = {
            "instanceId": "web",
            "app": app,
            "hostName": "localhost",
            "ipAddr": "127.0.0.1",
            "port": 8080,
            "dataCenterInfo": {"name": "MyOwn"},
        }
        self.send("eureka", "POST", f"/eureka/apps/{app}", {"instance": instance | changes})

    def register_dubbo(self, app, host, port, protocol):
        metadata = {"dubbo.endpoints": json.dumps([{"port": port, "protocol": protocol}])}
        entry = {"name": app, "address": host, "port": port, "payload": {"metadata": metadata}}
        path = f"/services/{app}/{host}:{port}"
        self.zookeeper.create(path, json.dumps(entry).encode(), ephemeral=True, makepath=True)

    def start_client(self, app: str, **settings: object) -> Script:
        """Starts py-eureka-client, by default with the instance `web`, and waits until it has registered."""
        url = f"http://127.0.0.1:{self.ports['eureka']}/eureka/"
        settings = {"instance_id": "web"} | settings
        environment = {"EUREKA_SETTINGS": json.dumps(settings)}
        client = Script(sys.executable, str(HERE / "eureka_program.py"), app, "8080", app, url, env=environment)
        self.addCleanup(client.end)

        wait_for(lambda: f"listed {settings['instance_id']}" in client.lines, "the client lists itself")
        return client

    def instance(self, app):
        return self.get("eureka", f"/eureka/apps/{app}/web")["instance"]

    def providers(self, app):
        return self.get("http", f"/v1/services/{app}")["providers"]

    def listed_ports(self, reader, app):
        if reader == "eureka":
            return [each["port"]["$"] for each in self.get(reader, f"/eureka/apps/{app}")["application"]["instance"]]
        if reader == "consul":
            return [each["Service"]["Port"] for each in self.get(reader, f"/v1/health/service/{app}")]
        if reader == "nacos":
            return [each["port"] for each in self.get(reader, f"/nacos/v1/ns/instance/list?serviceName={app}")["hosts"]]

        query = dns.message.make_query(f"{app}.service.consul", "SRV")
        response = dns.query.tcp(query, "127.0.0.1", PATIENCE_S, self.ports["dns"])
        return [record.port for records in response.answer for record in records]

    def assert_listed(self, app, expected, readers=READERS):
        for reader in readers:
            self.assertCountEqual(self.listed_ports(reader, app), expected, reader)

    def test_a_dubbo_port_is_listed_only_while_its_service_has_nothing_else(self):
        self.register_dubbo("orders", "127.0.0.2", 9001, "dubbo")
        self.assert_listed("orders", [9001])

        self.register("orders")
        self.register_dubbo("orders", "127.0.0.1", 9002, "dubbo")
        self.assert_listed("orders", [8080])
        self.assertEqual(len(self.providers("orders")), 3)

        self.register("orders", status="DOWN")
        self.assert_listed("orders", [8080], ["eureka", "consul"])

        self.send("eureka", "DELETE", "/eureka/apps/orders/web")
        self.assert_listed("orders", [9001, 9002])

    def test_a_provider_that_dubbo_has_not_registered_yet_does_not_hide_the_others(self) -> None:
        self.register_dubbo("billing", "127.0.0.2", 9001, "dubbo")

        # `roost run` and the Kubernetes mirror can list a provider before Dubbo does.
        early = json.dumps({"host": "127.0.0.3", "port": 9001}).encode()
        self.zookeeper.create("/services/billing/providers/early", early, ephemeral=True, makepath=True)
        self.assert_listed("billing", [9001, 9001])

    def test_eureka_hides_the_dubbo_port_of_a_name_with_capitals(self):
        self.register_dubbo("userService", "127.0.0.1", 9001, "dubbo")
        self.register("userService")
        self.assert_listed("userService", [8080], ["eureka"])

    def test_triple_is_hidden_only_if_it_shares_a_host_with_an_instance_of_the_readers_registry(self):
        self.register("cart")
        self.register_dubbo("cart", "127.0.0.2", 20880, "tri")
        self.assert_listed("cart", [8080, 20880])

        self.register_dubbo("cart", "127.0.0.1", 9001, "tri")
        self.assert_listed("cart", [8080], ["eureka"])
        self.assert_listed("cart", [8080, 9001, 20880], ["consul", "nacos", "dns"])

        self.send("consul", "PUT", "/v1/agent/service/register", {"Name": "cart", "Address": "127.0.0.1", "Port": 8080})
        self.assert_listed("cart", [8080], ["consul", "dns"])

        self.zookeeper.delete("/services/cart/127.0.0.1:9001")
        self.assert_listed("cart", [8080, 20880])

    def test_dubbo_on_nacos_stays_visible_to_nacos_clients(self):
        metadata = {"dubbo.endpoints": json.dumps([{"port": 9001, "protocol": "dubbo"}])}
        metadata |= {"preserved.heart.beat.timeout": "90000", "preserved.ip.delete.timeout": "90000"}
        fields = {"serviceName": "pay", "ip": "127.0.0.1", "port": 9001, "metadata": json.dumps(metadata)}
        self.send("nacos", "POST", f"/nacos/v1/ns/instance?{urllib.parse.urlencode(fields)}")
        self.register("pay")

        self.assert_listed("pay", [8080, 9001], ["nacos"])
        self.assert_listed("pay", [8080], ["eureka", "consul", "dns"])

    def test_a_mirror_does_not_copy_a_hidden_dubbo_port(self) -> None:
        # Another cluster stands for the old Eureka server.
        old = DevCluster(1)
        self.addCleanup(old.stop)
        old_address = urllib.parse.urlsplit(old.ready["eureka"]).netloc

        def copied_ports() -> list[int]:
            status, text = ask(old_address, "/eureka/apps/stock")
            instances = json.loads(text)["application"]["instance"] if status == 200 else []
            return [each["port"]["$"] for each in instances]

        self.register_dubbo("stock", "127.0.0.1", 9001, "dubbo")
        command = ["roost", "mirror", "--eureka", old.ready["eureka"], "--to", f"127.0.0.1:{self.ports['eureka']}"]
        mirror = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        self.addCleanup(mirror.wait, PATIENCE_S)
        self.addCleanup(mirror.terminate)
        wait_for(lambda: copied_ports() == [9001], "the only port is copied")

        self.start_client("stock")
        wait_for(lambda: copied_ports() == [8080], "only the HTTP port is copied")

    def test_a_client_whose_lease_equals_its_heartbeat_interval_is_not_evicted(self) -> None:
        self.start_client("short", renewal_interval_in_secs=5, duration_in_secs=5)
        [before] = self.providers("short")

        time.sleep(16)
        self.assertEqual([each["incarnation"] for each in self.providers("short")], [before["incarnation"]])

    def test_a_client_whose_id_is_a_url_stays_drained_and_can_deregister(self) -> None:
        def heartbeats() -> float:
            return float(self.send("http", "GET", "/metrics").split("\nroost_eureka_heartbeats ")[1].split()[0])

        client = self.start_client("slashes", instance_id="http://127.0.0.1:8080/")
        [provider] = self.providers("slashes")
        self.send("http", "POST", "/v1/drain", {"instance": provider["path"], "deadline_ms": 600_000, "wait": "none"})

        before = heartbeats()
        wait_for(lambda: heartbeats() >= before + 3, "further heartbeats")
        self.assertEqual([each["status"] for each in self.providers("slashes")], ["draining"])

        client.end()
        self.assertEqual(self.providers("slashes"), [])

    def test_a_client_that_was_set_to_up_can_report_that_it_is_down(self) -> None:
        client = self.start_client("report")

        for status in ("STARTING", "DOWN"):
            print(status, file=client.process.stdin, flush=True)
            wait_for(lambda status=status: self.instance("report")["status"] == status, status)

            self.send("eureka", "PUT", "/eureka/apps/report/web/status?value=UP")
            self.assertEqual(self.instance("report")["status"], "UP")

    def test_a_lease_lasts_for_two_heartbeats_but_at_most_twice_its_duration(self):
        for interval_s, expected_s in [(None, 50), (10, 50), (25, 50), (30, 60), (50, 100), (80, 100)]:
            self.register("lease", leaseInfo={"renewalIntervalInSecs": interval_s, "durationInSecs": 50})

            [provider] = self.providers("lease")
            session = self.get("http", f"/v1/sessions/{provider['session']}")
            self.assertEqual(session["timeout_ms"], expected_s * 1000, interval_s)
            self.assertEqual(self.instance("lease")["leaseInfo"]["durationInSecs"], 50)

    def test_an_instance_that_was_set_to_up_is_believed_when_it_reports_otherwise(self):
        cases = [("DOWN", "DOWN"), ("STARTING", "DOWN"), ("DOWN", "STARTING"), ("OUT_OF_SERVICE", "UNKNOWN")]
        for before, report in cases:
            self.register("status", status=before, lastDirtyTimestamp=2)
            self.send("eureka", "PUT", "/eureka/apps/status/web/status?value=UP")

            self.register("status", status=report, lastDirtyTimestamp=1)
            self.assertEqual(self.instance("status")["status"], "UP", "an outdated report")

            self.register("status", status=report, lastDirtyTimestamp=2)
            self.assertEqual(self.instance("status")["status"], report, before)
            self.assertNotEqual(self.providers("status")[0]["status"], "up")

    def test_a_restart_does_not_end_out_of_service(self):
        self.register("restart")
        self.send("eureka", "PUT", "/eureka/apps/restart/web/status?value=OUT_OF_SERVICE")

        for status in ("DOWN", "STARTING", "UP"):
            self.register("restart", status=status)
            self.assertEqual(self.instance("restart")["status"], "OUT_OF_SERVICE")

    def test_an_instance_with_a_wildcard_address_is_registered_by_its_host_name(self):
        self.register("wildcard", ipAddr="0.0.0.0")
        self.assertEqual(self.instance("wildcard")["ipAddr"], "0.0.0.0")
        self.assertEqual(self.providers("wildcard")[0]["host"], "localhost")


if __name__ == "__main__":
    main()
