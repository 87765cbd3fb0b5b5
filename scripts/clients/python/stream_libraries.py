"""The consumers in examples/streams, through a large snapshot, broken connections, a restart, a lost quorum and a rebuild.

Each consumer has a relay of its own to the first node. After every step, its list must equal a fresh read.
"""

import os
import pathlib
import random
import subprocess
import sys
import tempfile
import threading
import unittest

import requests
from stream_relay import ChooseCut, Relay
from suite import HTTP_ADDRESSES, PATIENCE_S, control, kill, main, start, wait_for

BUILT = pathlib.Path(os.environ["work"]) / "streams"
JVM_OPTIONS = ["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xverify:none"]
JAVA = ["java", *JVM_OPTIONS, "-cp", "target/classes:target/dependency/*"]
# Each library, with the directory and the command of its consumer.
PROGRAMS = {
    "r3labs/sse": ("go", ["bin/r3labs"]),
    "go-sse": ("go", ["bin/gosse"]),
    "OkHttp": ("java", [*JAVA, "example.OkHttpConsumer"]),
    "WebClient": ("java", [*JAVA, "example.SpringConsumer"]),
    "httpx-sse": ("python", [sys.executable, "httpx_consumer.py"]),
    "aiohttp-sse-client": ("python", [sys.executable, "aiohttp_consumer.py"]),
    "eventsource": ("javascript", ["node", "eventsource.mjs"]),
    "fetch-event-source": ("javascript", ["node", "fetch-event-source.mjs"]),
}

FOLDER = "/stream-libraries"
# With `linearizable`, a node without a quorum responds with 503 in either mode.
WATCH = f"/v1/children{FOLDER}?watch=true&bookmarks=true&consistency=linearizable"
# Their snapshot exceeds every library's default limit.
CHILDREN = 3_000
SEED = int(os.environ.get("ROOST_SEED") or 1)


class Consumer:
    """A running program, and the last list that it has printed."""

    def __init__(self, name: str, relay: Relay) -> None:
        self.name = name
        self.relay = relay
        self.paths: set[str] | None = None
        self.log = tempfile.TemporaryFile()  # noqa: SIM115 - `stop` closes it.

        directory, command = PROGRAMS[name]
        self.process = subprocess.Popen(
            [*command, f"http://{relay.address}{WATCH}"],
            cwd=BUILT / directory,
            env={**os.environ, "PYTHONPATH": "packages"},
            stdout=subprocess.PIPE,
            stderr=self.log,
            text=True,
        )
        threading.Thread(target=self.read_lists, daemon=True).start()

    def read_lists(self) -> None:
        with self.process.stdout:
            for line in self.process.stdout:
                self.paths = set(line.split())

    def describe(self, expected: set[str]) -> str:
        paths = self.paths or set()
        log = os.pread(self.log.fileno(), 1 << 20, 0).decode(errors="replace")[-600:]
        difference = f"lacks {len(expected - paths)} paths, and has {len(paths - expected)} too many"
        return f"{self.name} {difference}, after {self.relay.cuts} breaks:\n{log}"

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()
        self.relay.close()
        self.log.close()


class StreamLibraries(unittest.TestCase):
    def setUp(self) -> None:
        print(f"seed {SEED}")
        self.random = random.Random(SEED)
        self.consumers: list[Consumer] = []
        self.replaced = 0

    def request(self, method: str, path: str, **options: object) -> dict:
        """Sends a request to the second node, once that has a quorum."""
        node = f"http://{HTTP_ADDRESSES[1]}"
        wait_for(lambda: requests.get(f"{node}/v1/version", timeout=PATIENCE_S).ok, "a quorum")

        # The key makes it safe to repeat a write whose leader has just been killed.
        headers = {"Idempotency-Key": os.urandom(16).hex()}

        def send() -> list[requests.Response]:
            response = requests.request(method, node + path, headers=headers, timeout=PATIENCE_S, **options)
            return [] if response.status_code == 503 else [response]

        (response,) = wait_for(send, f"a response to {method} {path}")
        self.assertTrue(response.ok, response.text)
        return response.json()

    def apply(self, *ops: tuple[str, str]) -> int:
        """Applies ops to the children with the given names, and returns their zxid."""
        body = {"ops": [{"op": op, "path": f"{FOLDER}/{name}"} for op, name in ops]}
        return self.request("POST", "/v1/multi", json=body)["zxid"]

    def replace_child(self) -> int:
        self.replaced += 1
        return self.apply(("delete", f"old-{self.replaced}"), ("create", f"new-{self.replaced}"))

    def expect_fresh_lists(self, step: str) -> None:
        children = self.request("GET", f"/v1/children{FOLDER}")["children"]
        expected = {f"{FOLDER}/{child['name']}" for child in children}

        try:
            wait_for(lambda: all(consumer.paths == expected for consumer in self.consumers), step)
        except AssertionError:
            outdated = [consumer.describe(expected) for consumer in self.consumers if consumer.paths != expected]
            self.fail("\n".join([f"after {step}:", *outdated]))

    def choose_random_cut(self) -> ChooseCut:
        share = self.random.random()
        return lambda event: int(share * len(event))

    def test_every_consumer_ends_up_with_the_list_of_a_fresh_read(self) -> None:
        self.start_with_a_large_snapshot()
        self.break_connections_within_changes()
        self.restart_the_node()
        zxid = self.lose_the_quorum()
        self.rebuild_the_cluster(zxid)

    def start_with_a_large_snapshot(self) -> None:
        self.request("POST", f"/v1/znodes{FOLDER}")
        for first in range(0, CHILDREN, 500):
            self.apply(*(("create", f"old-{index}") for index in range(first, first + 500)))

        for name in PROGRAMS:
            relay = Relay(HTTP_ADDRESSES[0])
            relay.cut_next("snapshot", self.choose_random_cut())
            self.consumers.append(Consumer(name, relay))
            self.addCleanup(self.consumers[-1].stop)

        for consumer in self.consumers:
            wait_for(lambda relay=consumer.relay: relay.cuts, f"{consumer.name} subscribes")
        self.expect_fresh_lists("a break within a large snapshot")

    def break_connections_within_changes(self) -> None:
        # The first three are before the blank line, within a bookmark, and between the data and the ID.
        edges: list[ChooseCut | None] = [
            lambda event: len(event) - 1,
            lambda event: len(event) - 10,
            lambda event: event.rindex(b"}\n") + 2,
        ]
        for cuts, edge in enumerate([*edges, None, None], start=2):
            for consumer in self.consumers:
                consumer.relay.cut_next("change", edge or self.choose_random_cut())
            self.replace_child()
            wait_for(lambda n=cuts: all(consumer.relay.cuts == n for consumer in self.consumers), f"break {cuts}")

            # A consumer may have applied the broken event. The next change shows that it has reconnected too.
            self.replace_child()
            self.expect_fresh_lists(f"break {cuts}")

    def restart_the_node(self) -> None:
        kill(1)
        try:
            self.replace_child()
        finally:
            start(1)
        self.expect_fresh_lists("a restart")

    def lose_the_quorum(self) -> int:
        before = [consumer.relay.refusals for consumer in self.consumers]

        def are_all_refused() -> bool:
            return all(consumer.relay.refusals > count for consumer, count in zip(self.consumers, before))

        kill(2)
        kill(3)
        try:
            wait_for(are_all_refused, "a refusal for every consumer")
        finally:
            start(2, 3)

        zxid = self.replace_child()
        self.expect_fresh_lists("a lost quorum")
        return zxid

    def rebuild_the_cluster(self, old_zxid: int) -> None:
        for consumer in self.consumers:
            consumer.relay.is_open = False
        control("POST", "/wipe")

        # The new cluster passes the consumers' zxid, and still has the changes after it.
        zxid = self.request("POST", f"/v1/znodes{FOLDER}")["zxid"]
        while zxid <= old_zxid + 10:
            zxid = self.apply(("create", f"rebuilt-{zxid}"))

        for consumer in self.consumers:
            consumer.relay.is_open = True
        self.expect_fresh_lists("a rebuild")


if __name__ == "__main__":
    main()
