"""Sends the same requests to roost and to a real Eureka server, and compares the responses.

The random requests avoid the differences that docs/compatibility/EUREKA.md lists, and a second test shows those.
ROOST_OPS sets the number of random requests, and ROOST_SEED selects other ones."""

import collections
import contextlib
import http.client
import itertools
import json
import os
import pathlib
import random
import tempfile
import unittest
import urllib.parse
from dataclasses import dataclass, field
from xml.etree import ElementTree

from applications.cluster import Cluster
from applications.spring_migration import SERVER, start_server
from suite import PATIENCE_S, main

STEPS = int(os.environ.get("ROOST_OPS") or 300)
SEED = int(os.environ.get("ROOST_SEED") or 1)

# Without its two caches, Eureka's responses depend only on the earlier requests.
UNCACHED = (
    "--eureka.server.use-read-only-response-cache=false",
    "--eureka.server.response-cache-auto-expiration-in-seconds=0",
)
INSTANCES = [("SHOP", "h1:shop:8080"), ("SHOP", "shop 2"), ("SHOP", "Shop-3"), ("PAY-V2", "pay_1"), ("PAY-V2", "é")]
VIPS = ["shop", "pay", "shop,pay"]
METADATA = [{}, {"zone": "a"}, {"zone": "b", "management.port": "81"}, {"git_sha": "<&é>", "empty": ""}]
OWN_CENTER = {"@class": "com.netflix.appinfo.InstanceInfo$DefaultDataCenterInfo", "name": "MyOwn"}
# Each server has its own clock and its own versions.
UNCOMPARED = {
    "versions__delta", "lastUpdatedTimestamp", "registrationTimestamp", "lastRenewalTimestamp", "evictionTimestamp",
    "serviceUpTimestamp",
}  # fmt: skip


@dataclass
class Request:
    method: str
    path: str
    instance: dict | None = None
    format: str = "json"


class Server:
    """A registry whose first node gets the writes. The reads go to each node in turn."""

    def __init__(self, addresses):
        self.writer = addresses[0]
        self.readers = itertools.cycle(addresses)

    def send(self, request):
        """Returns the status, and the parsed body of a successful read."""
        headers = {"Accept": f"application/{request.format}", "Content-Type": "application/json"}
        body = request.instance and json.dumps({"instance": request.instance})
        address = next(self.readers) if request.method == "GET" else self.writer
        with contextlib.closing(http.client.HTTPConnection(address, timeout=PATIENCE_S)) as connection:
            connection.request(request.method, "/eureka/" + urllib.parse.quote(request.path, "/?=&:"), body, headers)
            response = connection.getresponse()
            text = response.read()

        if (request.method, response.status) != ("GET", 200):
            return response.status, None
        return 200, json.loads(text) if request.format == "json" else parse_xml(ElementTree.fromstring(text))


def parse_xml(element):
    if len(element) == 0 and not element.attrib and element.tag != "metadata":
        return element.text or ""

    fields = {f"@{name}": value for name, value in element.attrib.items()} | {"$": (element.text or "").strip()}
    for child in element:
        if child.tag in ("application", "instance"):
            fields.setdefault(child.tag, []).append(parse_xml(child))
        else:
            fields[child.tag] = parse_xml(child)
    return fields


def normalize(value):
    """Removes what has no meaning for a client, such as the order of lists."""
    if isinstance(value, list):
        return sorted(map(normalize, value), key=lambda item: item.get("name") or item["instanceId"])
    if not isinstance(value, dict):
        return value

    # `actionType` matters only in a delta, which `Poller` checks.
    fields = {name: normalize(item) for name, item in value.items() if name not in UNCOMPARED | {"actionType"}}
    fields.get("metadata", {}).pop("@class", None)

    # Setting an instance to UP again removes the override in roost.
    for name in ("overriddenStatus", "overriddenstatus"):
        if fields.get(name) == "UP":
            fields[name] = "UNKNOWN"
    return fields


@dataclass
class Poller:
    """A client that keeps its copy of the registry current with deltas alone."""

    server: Server
    copy: dict = field(default_factory=dict)

    def poll(self):
        _, body = self.server.send(Request("GET", "apps/delta"))
        for application in body["applications"]["application"]:
            for instance in application["instance"]:
                if instance["actionType"] == "DELETED":
                    self.copy.pop(instance["instanceId"], None)
                else:
                    self.copy[instance["instanceId"]] = normalize(instance)

        counts = collections.Counter(instance["status"] for instance in self.copy.values())
        own_hash = "".join(f"{status}_{count}_" for status, count in sorted(counts.items()))
        assert own_hash == body["applications"]["apps__hashcode"], f"the copy has the hash code {own_hash}: {body}"
        return self.copy


def registration(app, name, number, **changes):
    instance = {
        "instanceId": name,
        "app": app,
        "hostName": f"host-{number}",
        "ipAddr": f"127.0.2.{number}",
        "status": "UP",
        "port": {"$": 8080, "@enabled": "true"},
        "securePort": {"$": 443, "@enabled": "false"},
        "vipAddress": app.lower(),
        "dataCenterInfo": OWN_CENTER,
        "leaseInfo": {"renewalIntervalInSecs": 30, "durationInSecs": 600},
        "lastDirtyTimestamp": "1000",
    }
    fields = {name: value for name, value in (instance | changes).items() if value is not None}
    return Request("POST", f"apps/{app}", fields)


class Instance:
    """Generates the requests about one instance. It remembers just enough to avoid the deliberate differences."""

    def __init__(self, rng, number, app, name):
        self.rng, self.number, self.app, self.name = rng, number, app, name
        self.path = f"apps/{app}/{name}"
        self.dirty = 1000
        # The status that the instance has registered, or None while it is not registered.
        self.status = None
        self.is_taken_out = False
        self.labels = {}

    def next_request(self):
        kinds = [self.register] * 3 + [self.read] * 5 + [self.renew, self.cancel, self.label, self.register_invalid]
        if self.status in ("UP", None):
            kinds += [self.take_out, self.put_back] * 2
        if self.status:
            kinds.append(self.register_late)
        return self.rng.choice(kinds)()

    def _registration(self, **changes):
        choice = self.rng.choice
        amazon = {"@class": "com.netflix.appinfo.AmazonInfo", "name": "Amazon", "metadata": {"instance-id": self.name}}
        fields = {
            "metadata": choice(METADATA) | self.labels,
            "vipAddress": choice(VIPS),
            "secureVipAddress": choice([None, *VIPS]),
            "securePort": {"$": 8443, "@enabled": choice(["true", "false"])},
            "dataCenterInfo": choice([OWN_CENTER, amazon]),
            "leaseInfo": {"renewalIntervalInSecs": choice([5, 30]), "durationInSecs": choice([500, 600])},
            "homePageUrl": choice([None, "http://host/?a=1&b=2"]),
            "healthCheckUrl": choice([None, "http://host/health"]),
            "appGroupName": choice([None, "STORE"]),
            "countryId": choice([None, 2]),
        }
        return registration(self.app, self.name, self.number, **(fields | changes))

    def register(self):
        self.dirty += self.rng.choice([0, 10])
        self.status = "UP" if self.is_taken_out else self.rng.choice(["UP", "UP", "STARTING", "DOWN"])
        return self._registration(status=self.status, lastDirtyTimestamp=str(self.dirty))

    def register_late(self):
        return self._registration(status="DOWN", lastDirtyTimestamp=str(self.dirty - 1))

    def register_invalid(self):
        request = self._registration()
        del request.instance[self.rng.choice(["hostName", "ipAddr", "dataCenterInfo"])]
        return self.rng.choice([request, Request("POST", "apps/OTHER", self._registration().instance)])

    def renew(self):
        query = f"?status={self.status or 'UP'}&lastDirtyTimestamp={self.dirty + self.rng.choice([-1, 0, 1])}"
        return Request("PUT", self.path + self.rng.choice(["", query, query]))

    def cancel(self):
        self.status, self.is_taken_out = None, False
        return Request("DELETE", self.path)

    def label(self):
        color = self.rng.choice(["red", "light blue"])
        if self.status:
            self.labels["color"] = color
        return Request("PUT", f"{self.path}/metadata?color={color}")

    def take_out(self):
        self.is_taken_out = self.status is not None
        return Request("PUT", f"{self.path}/status?value=OUT_OF_SERVICE")

    def put_back(self):
        self.is_taken_out = False
        return Request(self.rng.choice(["PUT", "DELETE"]), f"{self.path}/status?value=UP")

    def read(self):
        vip = self.rng.choice(["shop", "pay", "none"])
        single = [self.path, f"instances/{self.name}"]
        path = self.rng.choice(["apps/", f"apps/{self.app.lower()}", f"vips/{vip}", f"svips/{vip}", *single])

        # Eureka's XML for a single instance has DOWN in place of OUT_OF_SERVICE.
        formats = ["json"] if self.is_taken_out and path in single else ["json", "xml"]
        return Request("GET", path, format=self.rng.choice(formats))


# Each case has its steps, a field of the instance, and that field's final value in Eureka and in roost. A step is either
# the fields of a registration, or a request below the instance's path.
DIFFERENCES = [
    ([{}, "PUT /status?value=DOWN"], "status", "DOWN", "OUT_OF_SERVICE"),
    ([{}, "PUT /status?value=UNKNOWN"], "status", "UNKNOWN", "UP"),
    ([{}, "PUT /status?value=OUT_OF_SERVICE", "PUT /status?value=UP"], "overriddenStatus", "UP", "UNKNOWN"),
    ([{}, "PUT /status?value=OUT_OF_SERVICE", {"status": "DOWN"}], "status", "DOWN", "OUT_OF_SERVICE"),
    ([{"status": "STARTING"}, "PUT /status?value=UP", {"status": "DOWN"}], "overriddenStatus", "UP", "UNKNOWN"),
    ([{}, "PUT /status?value=OUT_OF_SERVICE", "DELETE /status"], "status", "UNKNOWN", "UP"),
    ([{}, "PUT /status?value=OUT_OF_SERVICE", "DELETE /status?value=DOWN"], "status", "DOWN", "UP"),
    ([{}, {"status": "OUT_OF_SERVICE"}], "status", "UP", "OUT_OF_SERVICE"),
    ([{"status": "OUT_OF_SERVICE"}, {}], "status", "OUT_OF_SERVICE", "UP"),
    ([{"overriddenStatus": "OUT_OF_SERVICE"}], "status", "OUT_OF_SERVICE", "UP"),
    ([{"status": "STARTING"}, "PUT ?status=UP&lastDirtyTimestamp=1000"], "status", "STARTING", "UP"),
    ([{}, "PUT /metadata?zone=b", {"metadata": {"zone": "a"}}], "metadata", {"zone": "a"}, {"zone": "b"}),
    ([{"securePort": None}], "securePort", {"$": 7002, "@enabled": "false"}, {"$": 443, "@enabled": "false"}),
    ([{"appGroupName": "store"}], "appGroupName", "STORE", "store"),
    ([{"sid": "na"}], "sid", None, "na"),
]
# Each case has its steps, and the HTTP status of the last one in Eureka and in roost.
STATUS_DIFFERENCES = [
    ([{"status": "UNKNOWN"}, "PUT "], 404, 200),
    ([{"status": "ASLEEP"}], 204, 400),
    ([{"port": {"$": 0, "@enabled": "true"}}], 204, 400),
    ([{}, "PUT /status?value=ASLEEP"], 500, 400),
]


class ComparedTest(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        SERVER.update()
        directory = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cluster = Cluster(directory, cls.enterClassContext(contextlib.ExitStack()), is_secured=False)
        eureka = urllib.parse.urlsplit(start_server(cluster, *UNCACHED)).netloc
        cls.servers = [Server([eureka]), Server(cluster.addresses("eureka"))]
        cls.numbers = itertools.count(1)

    def send_to_both(self, request):
        responses = [server.send(request) for server in self.servers]
        return [{"status": status, "body": body} for status, body in responses]

    def test_random_requests_get_the_same_responses(self):
        rng = random.Random(SEED)
        instances = [Instance(rng, next(self.numbers), *names) for names in INSTANCES]
        # The second pair of clients misses many changes between its polls.
        pollers = {interval: [Poller(server) for server in self.servers] for interval in (2, 25)}
        recent = collections.deque(maxlen=10)

        for step in range(STEPS):
            recent.append(rng.choice(instances).next_request())
            context = f"Eureka (-) and roost (+) at step {step} of seed {SEED}, after:\n" + "\n".join(map(str, recent))
            self.assertEqual(*map(normalize, self.send_to_both(recent[-1])), context)

            for interval, (eureka, roost) in pollers.items():
                if step % interval == 0:
                    self.assertEqual(eureka.poll(), roost.poll(), context)

    def play(self, steps):
        """Takes a new instance through the steps, and returns both servers' responses to the last one."""
        number = next(self.numbers)
        path = f"apps/CASES/case-{number}"
        self.addCleanup(self.send_to_both, Request("DELETE", path))

        for step in steps:
            if isinstance(step, dict):
                responses = self.send_to_both(registration("CASES", f"case-{number}", number, **step))
            else:
                method, suffix = step.split(" ")
                responses = self.send_to_both(Request(method, path + suffix))
        return responses

    def test_the_same_reports_prevail_over_the_override_up(self):
        statuses = ["DOWN", "STARTING", "OUT_OF_SERVICE"]
        for before, report in itertools.product(statuses, statuses):
            responses = self.play([{"status": before}, "PUT /status?value=UP", {"status": report}, "GET "])
            self.assertEqual(*[each["body"]["instance"]["status"] for each in responses], (before, report))

    def test_the_deliberate_differences(self):
        for steps, name, *expected in DIFFERENCES:
            with self.subTest(steps):
                self.assertEqual([each["body"]["instance"].get(name) for each in self.play([*steps, "GET "])], expected)

        for steps, *expected in STATUS_DIFFERENCES:
            with self.subTest(steps):
                self.assertEqual([each["status"] for each in self.play(steps)], expected)

        responses = self.send_to_both(Request("GET", "vips/CASES"))
        self.assertEqual([len(each["body"]["applications"]["application"]) for each in responses], [0, 1])


if __name__ == "__main__":
    main()
