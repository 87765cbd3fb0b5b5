"""Programs written in Go, unmodified, against the ensemble that the environment names: Consul's command, Traefik and Prometheus. They
contain Consul's own client and that of ZooKeeper which most programs in Go use."""

import http.client
import http.server
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import threading
import unittest
import uuid

from kazoo.client import KazooClient

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent))
from ports import HOST, Ports  # noqa: E402
from suite import ADDRESSES, PATIENCE_S, SUPER, delete_below, kill, leader, main, start, wait_for  # noqa: E402

CONSUL = os.environ["ROOST_CONSUL"].split(",")
EUREKA = os.environ["ROOST_EUREKA"].split(",")
PROGRAMS = pathlib.Path(os.environ["work"], "go/bin")


def get(address, path):
    """Returns the text of an answer with the status 200, or None."""
    connection = http.client.HTTPConnection(address, timeout=PATIENCE_S)
    try:
        connection.request("GET", path)
        answer = connection.getresponse()
        text = answer.read().decode()
        return text if answer.status == 200 else None
    except OSError:
        return None
    finally:
        connection.close()


class GoTest(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.at = pathlib.Path(directory.name)
        self.service = f"web-{uuid.uuid4().hex[:8]}"
        self.registry = KazooClient(",".join(ADDRESSES), timeout=6, auth_data=[("digest", SUPER)])
        self.registry.start(PATIENCE_S)
        self.addCleanup(self.registry.close)
        self.addCleanup(self.registry.stop)
        ports = Ports()
        self.addCleanup(ports.release)
        self.web, self.api = (f"{HOST}:{ports.base + n}" for n in range(2))

    def consul(self, server, *arguments):
        """Runs Consul's command and returns what it prints."""
        command = [PROGRAMS / "consul", *arguments]
        environment = {**os.environ, "CONSUL_HTTP_ADDR": CONSUL[server - 1]}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE_S)
        self.assertEqual(done.returncode, 0, f"{arguments}: {done.stdout}{done.stderr}")
        return done.stdout

    def register(self, name, port, *options):
        service_id = f"{self.service}-{name}"
        options = (f"-name={self.service}", f"-id={service_id}", "-address=127.0.0.1", f"-port={port}", *options)
        self.consul(1, "services", "register", *options)
        self.addCleanup(self.deregister, service_id)

    def deregister(self, service_id):
        self.consul(1, "services", "deregister", f"-id={service_id}")

    def run_beside(self, *command, **environment):
        """Starts a program that ends with the test. Returns the file that it writes to."""
        output = self.at / command[0]
        with open(output, "w") as file:
            process = subprocess.Popen(
                [PROGRAMS / command[0], *command[1:]], stdout=file, stderr=file, env={**os.environ, **environment}
            )
        self.addCleanup(process.wait, PATIENCE_S)
        self.addCleanup(process.kill)
        return output


class ConsulCommand(GoTest):
    def test_it_registers_finds_and_follows_services(self):
        definition = {
            "name": self.service,
            "id": f"{self.service}-a",
            "port": 8080,
            "tags": ["v1"],
            "checks": [{"name": "alive", "ttl": "300s", "status": "passing"}],
        }
        (self.at / "web.json").write_text(json.dumps({"service": definition}))
        self.consul(1, "services", "register", str(self.at / "web.json"))
        self.addCleanup(self.consul, 1, "services", "deregister", str(self.at / "web.json"))
        self.assertIn([self.service, "v1"], [line.split() for line in self.consul(2, "catalog", "services", "-tags").splitlines()])
        watch = ("watch", "-type=service", f"-service={self.service}", "-passingonly=true", "cat")
        seen = self.run_beside("consul", *watch, CONSUL_HTTP_ADDR=CONSUL[2])

        def ports():
            lists = [json.loads(line) for line in seen.read_text().splitlines() if line.startswith("[")]
            return sorted(entry["Service"]["Port"] for entry in lists[-1]) if lists else None

        wait_for(lambda: ports() == [8080], "the first list")
        self.register("b", 8081)
        wait_for(lambda: ports() == [8080, 8081], "the second instance")
        self.consul(1, "maint", "-enable", f"-service={self.service}-a", "-reason=a test")
        wait_for(lambda: ports() == [8081], "the end of the traffic for the first")
        self.assertIn("a test", self.consul(2, "maint"))

    def test_it_shows_the_members_and_the_state_of_the_cluster(self):
        members = [line.split() for line in self.consul(1, "members").splitlines()]
        self.assertEqual(members[0][:7], ["Node", "Address", "Status", "Type", "Build", "Protocol", "DC"])
        self.assertEqual({(member[2], member[3], member[6]) for member in members[1:]}, {("alive", "server", "dc1")})
        self.assertEqual(len(members), 4)
        self.assertIn("known_datacenters = 1", self.consul(1, "info"))


class TraefikTest(GoTest):
    """A proxy that takes its routes from a registry."""

    def start(self, providers):
        configuration = {
            "global": {"checkNewVersion": False, "sendAnonymousUsage": False},
            "entryPoints": {"web": {"address": self.web}, "traefik": {"address": self.api}},
            "api": {"insecure": True},
            "providers": providers,
        }
        # JSON is YAML.
        (self.at / "traefik.yml").write_text(json.dumps(configuration))
        self.run_beside("traefik", f"--configFile={self.at / 'traefik.yml'}")

    def serve(self, text):
        """Starts a program that answers each request with this text. Returns its port."""

        class Page(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                self.send_response(200)
                self.send_header("Content-Length", str(len(text)))
                self.end_headers()
                self.wfile.write(text.encode())

            def log_message(self, *_):
                pass

        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Page)
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        self.addCleanup(lambda: (server.shutdown(), server.server_close(), thread.join()))
        return server.server_port

    def route(self, path, port):
        """Returns the keys of a route with their values."""
        name = path.strip("/")
        return {
            f"{self.service}/http/routers/{name}/rule": f"PathPrefix(`{path}`)",
            f"{self.service}/http/routers/{name}/service": name,
            f"{self.service}/http/services/{name}/loadbalancer/servers/0/url": f"http://127.0.0.1:{port}",
        }


class Traefik(TraefikTest):
    def answers(self):
        """Returns the answers to some requests through the proxy."""
        return {get(self.web, "/shop") for _ in range(6)}

    def test_it_calls_the_instances_in_the_catalog_of_consul(self):
        self.start({"consulCatalog": {"endpoint": {"address": CONSUL[1]}, "exposedByDefault": False, "watch": True}})
        tags = ("-tag=traefik.enable=true", f"-tag=traefik.http.routers.{self.service}.rule=PathPrefix(`/shop`)")
        self.register("a", self.serve("a"), *tags)
        wait_for(lambda: self.answers() == {"a"}, "answers of the first instance")
        self.register("b", self.serve("b"), *tags)
        wait_for(lambda: self.answers() == {"a", "b"}, "answers of both")
        self.consul(3, "maint", "-enable", f"-service={self.service}-a")
        wait_for(lambda: self.answers() == {"b"}, "no answer of the instance in maintenance mode")

    def test_it_reads_its_routes_from_znodes_also_after_the_leader_is_killed(self):
        root = f"/{self.service}"
        self.addCleanup(start, 1, 2, 3)
        self.addCleanup(delete_below, self.registry, root)

        def add(path, port):
            """Adds a route. Traefik only notices changes of the children of its root."""
            for key, value in self.route(path, port).items():
                self.registry.create(f"/{key}", value.encode(), makepath=True)
            self.registry.create(f"{root}/changed-", sequence=True)

        add("/shop", self.serve("a"))
        self.start({"zooKeeper": {"endpoints": ADDRESSES, "rootKey": self.service}})
        wait_for(lambda: get(self.web, "/shop") == "a", "the first route")
        kill(leader())
        leader()
        self.registry.sync("/")
        add("/other", self.serve("b"))
        wait_for(lambda: get(self.web, "/other") == "b", "a route that came later")


class Prometheus(GoTest):
    def test_it_finds_its_targets_through_consul_eureka_and_zookeeper(self):
        # If another test opened and closed this port, roost would take the instance for dead. So it is a reserved one.
        self.register("a", self.web.split(":")[1], "-tag=v1", "-meta=zone=a", "-meta=a_b=<&>")
        member = {"serviceEndpoint": {"host": "127.0.0.1", "port": 9002}, "additionalEndpoints": {}, "status": "ALIVE", "shard": 0}
        self.registry.create(f"/{self.service}/member_0", json.dumps(member).encode(), makepath=True)
        self.addCleanup(delete_below, self.registry, f"/{self.service}")
        often = {"refresh_interval": "1s"}
        discoveries = {
            "consul": {"server": CONSUL[1], "services": [self.service], **often},
            "eureka": {"server": f"http://{EUREKA[1]}/eureka", **often},
            "serverset": {"servers": ADDRESSES, "paths": [f"/{self.service}"]},
        }
        jobs = [{"job_name": name, f"{name}_sd_configs": [options]} for name, options in discoveries.items()]
        (self.at / "prometheus.yml").write_text(json.dumps({"scrape_configs": jobs}))
        options = (f"--config.file={self.at / 'prometheus.yml'}", f"--storage.tsdb.path={self.at / 'data'}", f"--web.listen-address={self.api}")
        self.run_beside("prometheus", *options)

        def targets():
            """Returns the labels of this test's targets, by the way in which they were found."""
            answer = get(self.api, "/api/v1/targets?state=active")
            found = [target["discoveredLabels"] for target in json.loads(answer)["data"]["activeTargets"]] if answer else []
            return {
                labels["job"]: labels
                for labels in found
                if labels["job"] != "eureka" or labels["__meta_eureka_app_name"] == self.service.upper()
            }

        wait_for(lambda: len(targets()) == 3, "a target of each")
        found = targets()
        addresses = {job: labels["__address__"] for job, labels in found.items()}
        self.assertEqual(addresses, {"consul": self.web, "eureka": self.web, "serverset": "127.0.0.1:9002"})
        self.assertEqual(found["consul"]["__meta_consul_tags"], ",v1,")
        self.assertEqual(found["consul"]["__meta_consul_service_metadata_zone"], "a")
        self.assertEqual(found["eureka"]["__meta_eureka_app_instance_status"], "UP")
        # As with Netflix's server, underscores in names are doubled. Prometheus shows a text as XML has it.
        self.assertEqual(found["eureka"]["__meta_eureka_app_instance_metadata_a__b"], "&lt;&amp;&gt;")
        self.consul(1, "maint", "-enable", f"-service={self.service}-a")
        # A busy Prometheus may not answer.
        status = lambda: targets().get("eureka", {}).get("__meta_eureka_app_instance_status")
        wait_for(lambda: status() == "OUT_OF_SERVICE", "the new status")


if __name__ == "__main__":
    main()
