#!/usr/bin/env python3
"""Measures what a link between two sites costs.

    cargo build --profile dist && scripts/bench/sites.py --binary target/dist/roost

Starts two clusters on this machine, and links them through proxies that add a round trip of 60 ms. Then it measures
how long a large import takes and how it affects local requests, what the idle link writes and sends, and how soon a
change is visible in the other site.

Exits with status 1 if a target is missed, and 2 if the benchmark cannot finish.
"""

import argparse
import asyncio
import contextlib
import functools
import http.client
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

HOST = "127.0.0.1"
INSTANCES_PER_SERVICE = 20
OPS_PER_MULTI = 500

IMPORT_S_MAX = 30
IDLE_BYTES_PER_S_MAX = 4_000
# How much longer than one round trip a change may take to become visible.
VISIBLE_MS_MAX = 100


class BenchmarkError(Exception):
    """The benchmark cannot continue."""


class Link:
    """Proxies that delay all data by half a round trip, and count it."""

    def __init__(self, round_trip_ms: int) -> None:
        self.delay_s = round_trip_ms / 2_000
        self.bytes = 0
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def proxy(self, port: int) -> str:
        """Starts a proxy for a local port, and returns its address."""
        starting = asyncio.start_server(functools.partial(self.connect, port), HOST, 0)
        server = asyncio.run_coroutine_threadsafe(starting, self.loop).result()
        return f"{HOST}:{server.sockets[0].getsockname()[1]}"

    async def connect(self, port: int, client_in: asyncio.StreamReader, client_out: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError), contextlib.closing(client_out):
            # A real connection needs a round trip before it carries data.
            await asyncio.sleep(2 * self.delay_s)
            node_in, node_out = await asyncio.open_connection(HOST, port)
            await asyncio.gather(self.forward(client_in, node_out), self.forward(node_in, client_out))

    async def forward(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        """Forwards one direction. It keeps reading while data is in flight, so the delay does not limit bandwidth."""
        with contextlib.suppress(OSError):
            while data := await source.read(1 << 16):
                self.bytes += len(data)
                self.loop.call_later(self.delay_s, sink.write, data)

        await asyncio.sleep(self.delay_s)
        sink.close()


class Site:
    """A running cluster. Requests go to its first node."""

    def __init__(self, ports: list[int]) -> None:
        self.ports = ports

    def request(self, method: str, path: str, body: Any = None) -> Any:
        """Returns the JSON response, or None if a GET finds nothing."""
        with contextlib.closing(http.client.HTTPConnection(HOST, self.ports[0], timeout=60)) as connection:
            data = None if body is None else json.dumps(body)
            connection.request(method, path, data, {"Content-Type": "application/json"})
            response = connection.getresponse()
            text = response.read().decode()

        if method == "GET" and response.status == 404:
            return None
        if response.status >= 300:
            raise BenchmarkError(f"{method} {path} failed with status {response.status}: {text}")
        return json.loads(text)

    def link(self) -> Any:
        return self.request("GET", "/v1/sites")["links"][0]

    def log_index(self) -> int:
        return int(self.request("GET", "/v1/cluster")["last_log"])


@contextlib.contextmanager
def start_site(binary: str, nodes: int) -> Iterator[Site]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ROOST_")}
    with tempfile.TemporaryDirectory() as directory:
        command = [binary, "--json", "dev", "--nodes", str(nodes), "--dir", directory]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as process:
            try:
                assert process.stdout is not None
                ready = process.stdout.readline()
                if not ready:
                    raise BenchmarkError("roost dev did not start")
                yield Site([int(url.rsplit(":", 1)[1]) for url in json.loads(ready)["endpoints"]])
            finally:
                process.terminate()


def seconds_until(condition: Callable[[], object], interval_s: float) -> float:
    """Polls until the condition holds. The limit on the whole benchmark bounds the wait."""
    started = time.monotonic()
    while not condition():
        time.sleep(interval_s)
    return time.monotonic() - started


def describe(times_ms: list[float]) -> str:
    p99 = sorted(times_ms)[len(times_ms) * 99 // 100]
    return f"median {statistics.median(times_ms):.1f} ms, p99 {p99:.1f} ms, {len(times_ms)} samples"


def report(text: str, target: str, is_met: bool) -> bool:
    print(f"{text} (target: {target}; {'met' if is_met else 'MISSED'})", flush=True)
    return is_met


def instance(number: int) -> dict[str, Any]:
    """Returns a registration at a loopback address, which nodes do not probe by default."""
    host = f"127.1.{number // 250 % 250}.{number % 250 + 1}"
    return {"host": host, "port": 8080, "metadata": {"version": "1.4.2", "zone": "a"}}


def register_fleet(site: Site, instances: int) -> None:
    ops: list[dict[str, str]] = []
    for number in range(instances):
        service = f"/services/s{number // INSTANCES_PER_SERVICE}"
        if number % INSTANCES_PER_SERVICE == 0:
            ops += [{"op": "create", "path": service}, {"op": "create", "path": f"{service}/providers"}]
        ops.append({"op": "create", "path": f"{service}/providers/i{number}", "data": json.dumps(instance(number))})

    site.request("POST", "/v1/znodes/services/changing/providers?parents=true")
    for first in range(0, len(ops), OPS_PER_MULTI):
        site.request("POST", "/v1/multi", {"ops": ops[first : first + OPS_PER_MULTI]})


def link_sites(east: Site, west: Site, link: Link) -> None:
    invitation = {"site": "west", "as": "east", "via": [link.proxy(port) for port in east.ports]}
    token = east.request("POST", "/v1/sites/invitations", invitation)["token"]
    west.request("POST", "/v1/sites/links", {"token": token, "via": [link.proxy(port) for port in west.ports]})
    seconds_until(lambda: west.link()["state"] == "linked" and east.link()["state"] == "linked", 0.1)


def time_local_requests(site: Site, done: threading.Event) -> list[float]:
    """Times pairs of a write and a linearizable read, in ms, until `done` is set."""
    times_ms = []
    while True:
        started = time.monotonic()
        site.request("PUT", "/v1/znodes/local", "value")
        site.request("GET", "/v1/znodes/local")
        times_ms.append((time.monotonic() - started) * 1e3)
        if done.wait(0.01):
            return times_ms


@contextlib.contextmanager
def local_requests(site: Site, label: str) -> Iterator[None]:
    """Sends local requests while the block runs, and then prints their latency."""
    done = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        timing = pool.submit(time_local_requests, site, done)
        try:
            yield
        finally:
            done.set()
    print(f"local write and read {label}: {describe(timing.result())}", flush=True)


def measure_import(east: Site, west: Site, instances: int) -> bool:
    """Exports the fleet. West has none of its services, so it writes a copy and a failover instance for each."""

    def is_imported() -> bool:
        link = west.link()
        return bool(link["instances"] == instances == sum(service["instances"] for service in link["failovers"]))

    west.request("POST", "/v1/znodes/local")
    with local_requests(west, "before the import"):
        time.sleep(3)

    with local_requests(west, "during the import"):
        policy = {"pattern": "/services/**", "reason": "benchmark"}
        east.request("PUT", "/v1/policies/export/all", policy)
        took_s = seconds_until(is_imported, 0.25)

    text = f"import of {instances} instances, including failover: {took_s:.1f} s"
    return report(text, f"under {IMPORT_S_MAX} s for 40000", took_s < IMPORT_S_MAX)


def measure_idle_link(sites: list[Site], link: Link, seconds: int) -> bool:
    entries_before = sum(site.log_index() for site in sites)
    bytes_before = link.bytes
    time.sleep(seconds)
    rate = (link.bytes - bytes_before) / seconds
    entries = sum(site.log_index() for site in sites) - entries_before

    text = f"idle link: {entries} log entries in {seconds} s, {rate:.0f} bytes/s of TCP payload in both directions"
    target = f"no entries, under {IDLE_BYTES_PER_S_MAX} bytes/s"
    return report(text, target, entries == 0 and rate < IDLE_BYTES_PER_S_MAX)


def measure_changes(east: Site, west: Site, changes: int, round_trip_ms: int) -> bool:
    """Times each registration from its acknowledgement in east until it is in west's ordinary list.

    Each one follows the previous one at once. That is the worst case, because west's next request is still on its way.
    """
    times_ms = []
    for number in range(changes):
        path = f"/v1/znodes/services/changing/providers/i{number}"
        east.request("POST", path, instance(number))
        is_visible = functools.partial(west.request, "GET", f"{path}@east?consistency=stale")
        times_ms.append(seconds_until(is_visible, 0.002) * 1e3)

    limit_ms = round_trip_ms + VISIBLE_MS_MAX
    text = f"a change is visible in the other site: {describe(times_ms)}"
    return report(text, f"all within {limit_ms} ms", max(times_ms) <= limit_ms)


def run(args: argparse.Namespace) -> bool:
    link = Link(args.round_trip_ms)
    with start_site(args.binary, args.nodes) as east, start_site(args.binary, args.nodes) as west:
        register_fleet(east, args.instances)
        link_sites(east, west, link)

        results = [
            measure_import(east, west, args.instances),
            measure_idle_link([east, west], link, args.idle_s),
            measure_changes(east, west, args.changes, args.round_trip_ms),
        ]
    return all(results)


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default="target/dist/roost", help="the roost binary")
    parser.add_argument("--nodes", type=positive, default=3, help="nodes in each site")
    parser.add_argument("--instances", type=positive, default=40_000, help="instances to import")
    parser.add_argument("--changes", type=positive, default=100, help="changes to time")
    parser.add_argument("--round-trip-ms", type=positive, default=60, help="round trip between the sites")
    parser.add_argument("--idle-s", type=positive, default=10, help="how long to observe the idle link")
    parser.add_argument("--limit-s", type=positive, default=300, help="give up after this time")
    args = parser.parse_args()

    def give_up(_signal: int, _frame: object) -> None:
        raise BenchmarkError(f"not finished after {args.limit_s} s")

    signal.signal(signal.SIGALRM, give_up)
    signal.alarm(args.limit_s)
    try:
        return 0 if run(args) else 1
    except (BenchmarkError, OSError) as error:
        print(f"sites.py: {error}", file=sys.stderr)
        return 2


if __name__ == "__main__":
    sys.exit(main())
