"""Sends the same random requests for keys, sessions and transactions to roost and to a real Consul.

ROOST_OPS sets the number of requests, and ROOST_SEED selects other ones."""

import base64
import os
import random
import urllib.parse
from dataclasses import dataclass, field
from typing import Any

from consul_support import ADDRESSES, CONSUL, ProcessTest, Response, request, status_of

STEPS = int(os.environ.get("ROOST_OPS") or 300)
SEED = int(os.environ.get("ROOST_SEED") or 1)

KEYS = ["a", "a/", "a/b", "a/b/c", "a/bc", "a.b", "ab", "=x", "=x/y", "..x/y", "^41", "é/😀", "sp ace+%"]
PREFIXES = ["", "a", "a/", "a/b", "a/b/", "=", "..x", "^", "é", "sp ", "none/"]
VALUES = [b"", b"1", b"2", b'{"n": 1.10}', b"\x00\xff\r\n"]
FLAGS = [0, 0, 0, 7, 2**64 - 1]
VERBS = [
    "set", "set", "cas", "lock", "unlock", "get", "get-tree", "check-index", "check-session", "check-not-exists",
    "delete", "delete-cas", "delete-tree",
]  # fmt: skip
UNKNOWN_SESSION = "00000000-1111-2222-3333-444444444444"
# The number of session slots. Each slot holds the same session on both servers.
SESSIONS = 3


@dataclass
class Server:
    """One of the two servers. Indexes and session ids differ between them, so each request is built per server."""

    address: str
    root: str
    sessions: list[str] = field(default_factory=lambda: [UNKNOWN_SESSION] * SESSIONS)

    def kv(self, method: str, key: str, query: str = "", body: bytes | None = None) -> Response:
        return request(self.address, method, f"/v1/kv/{urllib.parse.quote(self.root + key)}?{query}", body)

    def index(self, key: str, kind: str) -> int:
        """Returns an index for a `cas`: zero, the key's current one, or a wrong one."""
        response = self.kv("GET", key)
        current = response.json()[0]["ModifyIndex"] if response.status == 200 else 1
        return {"zero": 0, "current": current, "wrong": current + 1}[kind]

    def normalize(self, value: Any) -> Any:
        """Removes what legitimately differs between the servers."""
        if isinstance(value, list):
            return [self.normalize(item) for item in value]
        if not isinstance(value, dict):
            return self.sessions.index(value) if value in self.sessions else value

        # Consul resets `LockIndex` at every plain write, whereas roost keeps counting.
        ignored = {"CreateIndex", "ModifyIndex", "LockIndex", "What", "Node", "Index", "LastContact", "KnownLeader"}
        ignored |= {"ConsistencyLevel"}
        # Consul has both `null` and `[]` for an empty list.
        return {name: self.normalize(item) for name, item in value.items() if name not in ignored and item}

    def observe(self, response: Response) -> tuple[int, Any]:
        if response.status not in (200, 409):
            # Clients match on this beginning. The rest of an error's wording is free.
            return response.status, response.body.startswith(b"invalid session")
        if response.headers["Content-Type"] == "application/json":
            return response.status, self.normalize(response.json())
        return response.status, response.body


def random_operation(rng: random.Random, server: Server) -> dict[str, Any]:
    verb = rng.choice(VERBS)
    key = rng.choice(PREFIXES if verb.endswith("tree") else KEYS)
    fields = {
        "Verb": verb,
        "Key": server.root + key,
        "Value": base64.b64encode(rng.choice(VALUES)).decode(),
        "Flags": rng.choice(FLAGS),
        "Session": server.sessions[rng.randrange(SESSIONS)],
    }
    if verb in ("cas", "check-index", "delete-cas"):
        fields["Index"] = server.index(key, rng.choice(["zero", "current", "current", "wrong"]))
    return {"KV": fields}


def random_transaction(rng: random.Random, server: Server) -> Response:
    operations = [random_operation(rng, server) for _ in range(rng.randint(1, 4))]

    # Whether a second write of the same value changes the index depends on the reset of `LockIndex`.
    written: set[str] = set()
    for operation in operations:
        fields = operation["KV"]
        if fields["Key"] in written and "Index" in fields:
            fields["Index"] = 0
        written.add(fields["Key"])
    return request(server.address, "PUT", "/v1/txn", operations)


def replace_session(rng: random.Random, server: Server, slot: int) -> Response:
    request(server.address, "PUT", f"/v1/session/destroy/{server.sessions[slot]}")
    settings = {"Name": "n", "LockDelay": "0s", "Behavior": rng.choice(["release", "delete"]), "TTL": "24h"}
    server.sessions[slot] = request(server.address, "PUT", "/v1/session/create", settings).json()["ID"]
    return request(server.address, "GET", f"/v1/session/info/{server.sessions[slot]}")


def random_request(rng: random.Random, server: Server) -> tuple[str, Response]:
    """Sends one request, which depends only on `rng`. Returns its description and the response."""
    key, prefix, value = rng.choice(KEYS), rng.choice(PREFIXES), rng.choice(VALUES)
    flags = f"flags={rng.choice(FLAGS)}"
    slot = rng.randrange(SESSIONS)
    session = server.sessions[slot]
    index_kind = rng.choice(["zero", "current", "current", "wrong"])
    separator = rng.choice(["", "/", "b", "/b"])

    requests = {
        "get": lambda: server.kv("GET", key),
        "raw": lambda: server.kv("GET", key, "raw"),
        "recurse": lambda: server.kv("GET", prefix, "recurse"),
        "keys": lambda: server.kv("GET", prefix, f"keys&separator={separator}"),
        "put": lambda: server.kv("PUT", key, flags, value),
        "cas": lambda: server.kv("PUT", key, f"{flags}&cas={server.index(key, index_kind)}", value),
        "acquire": lambda: server.kv("PUT", key, f"{flags}&acquire={session}", value),
        "release": lambda: server.kv("PUT", key, f"{flags}&release={session}", value),
        "txn": lambda: random_transaction(rng, server),
        "delete": lambda: server.kv("DELETE", key),
        "delete-cas": lambda: server.kv("DELETE", key, f"cas={server.index(key, index_kind)}"),
        "delete-tree": lambda: server.kv("DELETE", prefix, "recurse"),
        "create": lambda: replace_session(rng, server, slot),
        "renew": lambda: request(server.address, "PUT", f"/v1/session/renew/{session}"),
        "destroy": lambda: request(server.address, "PUT", f"/v1/session/destroy/{session}"),
    }
    weights = [3, 2, 3, 4, 8, 4, 8, 4, 10, 2, 2, 0.5, 3, 1, 1]
    [name] = rng.choices(list(requests), weights)
    return f"{name} of {key!r} or {prefix!r}", requests[name]()


class Compared(ProcessTest):
    def start_consul(self) -> str:
        base = self.ports.base
        ports = f"http = {base}, server = {base + 1}, serf_lan = {base + 2}, serf_wan = -1, dns = -1, grpc = -1"
        settings = ["-hcl", "disable_update_check = true", "-hcl", f"ports {{ {ports} }}"]
        self.spawn("consul", CONSUL, "agent", "-dev", "-bind", "127.0.0.1", "-log-level", "warn", *settings)

        # A session needs the check that the agent registers once it has a leader.
        address = self.address(0)
        self.wait_until(lambda: status_of(address, "/v1/health/state/passing") == 200, "Consul listens")
        self.wait_until(lambda: request(address, "GET", "/v1/health/state/passing").json(), "Consul is ready")
        return address

    def test_random_requests_get_the_same_responses_as_from_consul(self) -> None:
        consul = Server(self.start_consul(), f"{self.prefix}/")
        roost = Server(ADDRESSES[0], f"{self.prefix}/")
        last_results: dict[tuple[str, str], Response] = {}
        self.maxDiff = None

        for step in range(STEPS):
            # Each response must include the previous writes, whichever node they went to.
            roost.address = ADDRESSES[step % len(ADDRESSES)]
            what, expected = random_request(random.Random(f"{SEED} {step}"), consul)
            _, actual = random_request(random.Random(f"{SEED} {step}"), roost)
            context = f"step {step} of seed {SEED}, {what}: {actual.body!r} instead of {expected.body!r}"
            self.assertEqual(roost.observe(actual), consul.observe(expected), context)

            states = [server.observe(server.kv("GET", "", "recurse")) for server in (roost, consul)]
            self.assertEqual(*states, f"the keys after {context}")

            # Blocking queries rely on this: an index never falls, and it rises with every change.
            rng = random.Random(step)
            for query in ((rng.choice(KEYS), ""), (rng.choice(PREFIXES), "recurse")):
                result = roost.kv("GET", *query)
                before = last_results.get(query, result)
                lowest = before.index + (result.body != before.body)
                self.assertGreaterEqual(result.index, lowest, f"the index of {query} after {context}")
                last_results[query] = result
