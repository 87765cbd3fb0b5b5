"""Consul's clients, unmodified, against the ensemble that the environment names: py-consul and the watch of the npm package `consul`.
Requests of clients that cannot be installed are sent as their sources build them."""

import contextlib
import http.client
import http.server
import itertools
import json
import os
import pathlib
import queue
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import urllib.parse
import uuid

import consul

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent))
from ports import HOST, Ports  # noqa: E402
from suite import PATIENCE_S, kill, leader, main, start, wait_for  # noqa: E402

ADDRESSES = os.environ["ROOST_CONSUL"].split(",")
HERE = pathlib.Path(__file__).parent
NODE_SCRIPT = HERE.parent / "node" / "consul-watch.js"


def client(server):
    host, port = ADDRESSES[server - 1].split(":")
    return consul.Consul(host=host, port=int(port))


def ask(server, method, path, body=None):
    """Returns the status, the headers and the text of an answer."""
    connection = http.client.HTTPConnection(ADDRESSES[server - 1], timeout=PATIENCE_S)
    with contextlib.closing(connection):
        connection.request(method, path, body and json.dumps(body))
        answer = connection.getresponse()
        return answer.status, answer.headers, answer.read().decode()


class Health(http.server.BaseHTTPRequestHandler):
    """The health page of a program."""

    status = 200
    headers_seen = None
    delay_s = 0.0

    def do_GET(self):
        type(self).headers_seen = self.headers
        time.sleep(self.delay_s)
        self.send_response(type(self).status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


class ConsulTest(unittest.TestCase):
    def setUp(self):
        self.service = f"web-{uuid.uuid4().hex[:8]}"
        self.ids = []
        # Of two instances with the same address, only the newer one is listed.
        self.ports = itertools.count(8080)
        self.addCleanup(self.clean_up)

    def clean_up(self):
        start(1, 2, 3)
        for service_id in self.ids:
            ask(1, "PUT", f"/v1/agent/service/deregister/{service_id}")

    def register(self, server, name, **options):
        service_id = f"{self.service}-{name}"
        self.ids.append(service_id)
        options = {"port": next(self.ports), "check": consul.Check.ttl("30s"), **options}
        self.assertTrue(client(server).agent.service.register(self.service, service_id=service_id, **options))
        return service_id

    def passing(self, server):
        _, entries = client(server).health.service(self.service, passing=True)
        return sorted(entry["Service"]["ID"] for entry in entries)

    def follow(self, server):
        """Starts the watch of the npm package. Returns a queue of what it prints."""
        host, port = ADDRESSES[server - 1].split(":")
        watch = subprocess.Popen(["node", NODE_SCRIPT, host, port, self.service], stdout=subprocess.PIPE, text=True)
        lines = queue.Queue()

        def read():
            for line in watch.stdout:
                lines.put(json.loads(line))

        reader = threading.Thread(target=read)
        reader.start()

        def stop():
            watch.kill()
            watch.wait()
            reader.join()
            watch.stdout.close()

        self.addCleanup(stop)
        return lines

    def next_ids(self, lines):
        """Returns the next list of a watch. It may meet errors while a server is down, but must not end."""
        while True:
            line = lines.get(timeout=PATIENCE_S)
            self.assertNotIn("ended", line)
            if "ids" in line:
                return line["ids"]


class PyConsul(ConsulTest):
    def test_a_service_is_registered_reported_found_and_deregistered(self):
        service_id = self.register(1, "a", tags=["v1"], meta={"zone": "a"})
        self.assertEqual(self.passing(2), [])
        self.assertTrue(client(1).agent.check.ttl_pass(f"service:{service_id}", "fine"))
        self.assertEqual(self.passing(2), [service_id])
        _, entries = client(3).health.service(self.service, passing=True, tag="v1")
        self.assertEqual(entries[0]["Service"]["Meta"], {"zone": "a"})
        self.assertEqual(client(2).catalog.services()[1][self.service], ["v1"])
        self.assertIn(service_id, client(3).agent.services())
        self.assertTrue(client(2).agent.service.maintenance(service_id, True, "test"))
        self.assertEqual(self.passing(3), [])
        self.assertTrue(client(2).agent.service.maintenance(service_id, False))
        self.assertEqual(self.passing(3), [service_id])
        self.assertTrue(client(3).agent.service.deregister(service_id))
        self.assertEqual(self.passing(1), [])
        status, headers, _ = ask(1, "POST", "/v1/agent/service/register")
        self.assertEqual((status, headers["Allow"]), (405, "PUT"))

    def test_the_index_is_the_same_on_all_nodes(self):
        self.register(1, "a", check=None)
        indexes = {client(server).health.service(self.service)[0] for server in (1, 2, 3)}
        self.assertEqual(len(indexes), 1, indexes)
        self.assertGreater(int(indexes.pop()), 1)


class PythonConsul(ConsulTest):
    def test_an_instance_is_registered_renewed_found_and_removed(self):
        environment = {**os.environ, "PYTHONPATH": os.path.join(os.environ["work"], "python-consul")}
        script = [sys.executable, HERE / "python_consul.py", *ADDRESSES[0].split(":"), self.service]
        subprocess.run(script, env=environment, check=True, timeout=PATIENCE_S)


class Failover(ConsulTest):
    def test_no_client_registers_again_and_no_watch_goes_silent_while_the_leader_is_killed(self):
        dead = leader()
        alive = [server for server in (1, 2, 3) if server != dead]
        service_id = self.register(alive[0], "a", check=consul.Check.ttl("5s"))
        report = client(alive[0]).agent.check.ttl_pass
        report(f"service:{service_id}")
        watches = [self.follow(server) for server in alive]
        for watch in watches:
            self.assertEqual(self.next_ids(watch), [service_id])
        # As Spring Cloud Consul follows all services.
        index = ask(alive[0], "GET", "/v1/catalog/services?wait=2s")[1]["X-Consul-Index"]
        created = client(alive[1]).health.service(self.service)[1][0]["Service"]["CreateIndex"]
        kill(dead)
        # Longer than the TTL: only the reports keep the instance.
        ends = time.monotonic() + 7
        while time.monotonic() < ends:
            self.assertTrue(report(f"service:{service_id}"), "an error would make the program register again")
            time.sleep(0.5)
        other = self.register(alive[1], "b", check=None, tags=["new"])
        for watch in watches:
            self.assertEqual(self.next_ids(watch), [service_id, other])
        status, headers, text = ask(alive[0], "GET", f"/v1/catalog/services?wait=30s&index={index}")
        self.assertEqual((status, json.loads(text)[self.service]), (200, ["new"]))
        self.assertGreater(int(headers["X-Consul-Index"]), int(index))
        _, entries = client(alive[1]).health.service(self.service)
        self.assertEqual(entries[0]["Service"]["CreateIndex"], created)


class Mirror(ConsulTest):
    def halves(self, address):
        """Returns the addresses of the instances that consumers of a registry call."""
        connection = http.client.HTTPConnection(address, timeout=PATIENCE_S)
        with contextlib.closing(connection):
            connection.request("GET", f"/v1/health/service/{self.service}?passing")
            return sorted(entry["Service"]["Port"] for entry in json.loads(connection.getresponse().read()))

    def start_consul(self):
        """Starts an agent of Consul. Returns its address."""
        ports = Ports()
        self.addCleanup(ports.release)
        http, server, serf = range(ports.base, ports.base + 3)
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        configuration = {
            "bind_addr": HOST,
            "disable_update_check": True,
            "ports": {"http": http, "server": server, "serf_lan": serf, "serf_wan": -1, "dns": -1, "grpc": -1},
        }
        file = pathlib.Path(directory.name, "consul.json")
        file.write_text(json.dumps(configuration))
        command = [pathlib.Path(os.environ["work"], "go/bin/consul"), "agent", "-dev", "-config-file", file]
        agent = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        self.addCleanup(agent.wait, PATIENCE_S)
        # Consul 1.7 sometimes ignores SIGTERM, because its signal handler for startup is still running and consumes it.
        self.addCleanup(agent.kill)

        def has_a_leader():
            with contextlib.suppress(OSError):
                return consul.Consul(host=HOST, port=http).status.leader()

        wait_for(has_a_leader, "the leader of Consul")
        return f"{HOST}:{http}"

    def test_it_shows_both_halves_of_a_fleet_to_each_other(self):
        there, here = self.start_consul(), ADDRESSES[0]
        mirror = subprocess.Popen(
            ["roost", "mirror", "--consul", f"http://{there}", "--to", ",".join(ADDRESSES)], stdout=subprocess.DEVNULL
        )
        self.addCleanup(lambda: (mirror.terminate(), mirror.wait(PATIENCE_S)))
        host, port = there.split(":")
        agent = consul.Consul(host=host, port=int(port)).agent
        for name, own in (("old-1", 7001), ("old-2", 7002)):
            agent.service.register(self.service, service_id=name, port=own)
        self.register(1, "new-1", port=7003, check=None)
        wait_for(lambda: self.halves(here) == self.halves(there) == [7001, 7002, 7003], "the same list on both sides")
        agent.service.deregister("old-2")
        wait_for(lambda: self.halves(here) == self.halves(there) == [7001, 7003], "the end of a copy")
        # A program that has moved replaces its copy.
        self.register(1, "old-1", port=7001, check=None)
        agent.service.deregister("old-1")
        wait_for(lambda: self.halves(there) == [7001, 7003], "the copy of the program that has moved")
        self.assertEqual(self.halves(here), [7001, 7003])
        # Nothing is left of its former copy.
        check = f"/v1/agent/check/pass/roost-mirror-{self.service}-{HOST}:7001"
        wait_for(lambda: ask(1, "PUT", check)[0] == 404, "the end of its former copy")
        mirror.terminate()
        mirror.wait(PATIENCE_S)
        ask(1, "PUT", f"/v1/agent/service/deregister/{self.service}-old-1")
        self.ids.remove(f"{self.service}-old-1")
        self.assertEqual(self.halves(here), [7003])


class Replayed(ConsulTest):
    """Requests of clients that are written in C# and Go."""

    def serve_health(self):
        page = type("Page", (Health,), {})
        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), page)
        thread = threading.Thread(target=server.serve_forever)
        thread.start()

        def stop():
            server.shutdown()
            server.server_close()
            thread.join()

        self.addCleanup(stop)
        return server.server_port, page

    def put(self, path, body=None):
        status, _, text = ask(1, "PUT", path, body)
        self.assertEqual(status, 200, text)

    def test_steeltoe_registers_with_capitals_and_looks_up_without(self):
        port, page = self.serve_health()
        service_id = f"{self.service}-{port}"
        self.ids.append(service_id)
        registration = {
            "ID": service_id,
            "Name": self.service.capitalize(),
            "Tags": ["secure=false"],
            "Port": port,
            "Address": "localhost",
            "EnableTagOverride": False,
            "Check": {
                "Interval": "1s",
                "Timeout": "10s",
                "HTTP": f"http://localhost:{port}/actuator/health",
                "Header": {"X-Probe": ["consul"]},
                "TLSSkipVerify": False,
                "DeregisterCriticalServiceAfter": "1800s",
            },
        }
        self.put("/v1/agent/service/register", registration)
        wait_for(lambda: self.passing(2) == [service_id], "the health page answers")
        # Web servers choose an application by the host, and some accept no other.
        seen = [page.headers_seen[name] for name in ("Host", "User-Agent", "Accept", "X-Probe")]
        self.assertEqual(seen, [f"localhost:{port}", "Consul Health Check", "text/plain, text/*, */*", "consul"])
        page.status = 429
        checks = f"/v1/health/checks/{self.service}"
        wait_for(lambda: json.loads(ask(2, "GET", checks)[2])[0]["Status"] == "warning", "the program is busy")
        self.assertEqual(ask(2, "GET", f"/v1/agent/health/service/id/{service_id}")[0], 429)

    def register_with_check(self, port: int, check: dict[str, str]) -> str:
        """Registers an instance without an address through py-consul, and returns its ID."""
        service_id = f"{self.service}-{port}"
        self.ids.append(service_id)
        self.assertTrue(client(1).agent.service.register(self.service, service_id, port=port, check=check))
        return service_id

    def test_a_health_page_may_take_longer_than_the_interval(self) -> None:
        port, page = self.serve_health()
        page.delay_s = 1.5
        service_id = self.register_with_check(port, consul.Check.http(f"http://localhost:{port}/", "1s", "5s"))
        wait_for(lambda: self.passing(2) == [service_id], "the health page answers")

    def test_spring_with_prefer_agent_address_is_checked_at_the_registering_host(self) -> None:
        port, page = self.serve_health()
        service_id = self.register_with_check(port, consul.Check.http(f"http://laptop.invalid:{port}/health", "1s"))
        wait_for(lambda: self.passing(2) == [service_id], "the health page answers")
        self.assertEqual(page.headers_seen["Host"], f"laptop.invalid:{port}")

    def test_proxies_find_instances_of_all_interfaces(self):
        service_id = self.register(1, "a", port=9001, check=None, tags=["urlprefix-/a"])
        # Fabio: all checks, then the instances of the services that pass.
        status, headers, text = ask(2, "GET", "/v1/health/state/any?consistent=")
        self.assertEqual(status, 200)
        own = [check for check in json.loads(text) if check["ServiceID"] == service_id]
        self.assertEqual([(check["ServiceName"], check["Status"]) for check in own], [(self.service, "passing")])
        # HAProxy's Data Plane API.
        query = urllib.parse.urlencode({"filter": f'ServiceName matches "^{self.service[:-1]}.$"'})
        self.assertEqual(list(json.loads(ask(2, "GET", f"/v1/catalog/services?{query}")[2])), [self.service])

    def test_nomad_and_go_micro_ask_for_the_agent(self):
        agent = json.loads(ask(1, "GET", "/v1/agent/self")[2])
        version = tuple(map(int, agent["Config"]["Version"].split(".")))
        self.assertGreaterEqual(version, (1, 7, 0))
        self.assertEqual(agent["Member"]["Tags"]["build"].split(":")[0], agent["Config"]["Version"])
        self.assertIs(agent["DebugConfig"]["ConnectEnabled"], False)
        status, _, text = ask(1, "GET", "/v1/agent/host")
        self.assertEqual((status, json.loads(text)["Host"]["hostname"]), (200, agent["Config"]["NodeName"]))

    def test_kratos_registers_with_a_check_of_each_address_and_a_ttl(self):
        port, _ = self.serve_health()
        other, _ = self.serve_health()
        service_id = f"{self.service}-k"
        self.ids.append(service_id)
        address = f"127.0.0.1:{port}"
        tcp = [
            {"TCP": at, "Interval": "1s", "Timeout": "5s", "DeregisterCriticalServiceAfter": "600s"}
            for at in (address, f"127.0.0.1:{other}")
        ]
        ttl = {"CheckID": f"service:{service_id}", "TTL": "20s", "DeregisterCriticalServiceAfter": "600s"}
        registration = {
            "ID": service_id,
            "Name": self.service,
            "Tags": ["version=v1"],
            "Port": port,
            "Address": "127.0.0.1",
            "TaggedAddresses": {
                "http": {"Address": f"http://{address}", "Port": port},
                "grpc": {"Address": f"grpc://127.0.0.1:{other}", "Port": other},
            },
            "Meta": {"region": "a"},
            "Check": None,
            "Checks": [*tcp, ttl],
        }
        self.put("/v1/agent/service/register", registration)
        self.put(f"/v1/agent/check/update/service:{service_id}", {"Status": "passing", "Output": "pass"})
        wait_for(lambda: self.passing(2) == [service_id], "all checks pass")
        index = ask(2, "GET", f"/v1/health/service/{self.service}?passing=1&wait=55000ms")[1]["X-Consul-Index"]
        query = urllib.parse.urlencode({"index": index, "passing": "1", "wait": "100ms"})
        status, headers, text = ask(2, "GET", f"/v1/health/service/{self.service}?{query}")
        self.assertEqual((status, headers["X-Consul-Index"]), (200, index))
        service = json.loads(text)[0]["Service"]
        self.assertEqual(service["TaggedAddresses"], registration["TaggedAddresses"])
        self.assertEqual(service["Tags"], ["version=v1"])


class GoClient(ConsulTest):
    def test_it_registers_with_a_grpc_check_and_reads_the_agent(self):
        self.ids.append(self.service)
        program = pathlib.Path(os.environ["work"], "go-programs/consul-agent")
        environment = os.environ | {"CONSUL_HTTP_ADDR": ADDRESSES[0]}
        seen = json.loads(subprocess.check_output([program, self.service], env=environment, timeout=PATIENCE_S))

        weights = {"Passing": 3, "Warning": 1}
        self.assertEqual(seen, {"before serving": "critical", "weights": weights, "same hash": True, "has blocked": True})


if __name__ == "__main__":
    main()
