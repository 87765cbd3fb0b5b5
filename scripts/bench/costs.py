#!/usr/bin/env python3
"""Counts the instructions, allocations and system calls that three nodes spend on each operation.

    scripts/bench/costs.py
    scripts/bench/costs.py --binary OLD_ROOST --generator target/release/roost
    scripts/bench/costs.py --only znodes,providers --profiles /tmp/profiles

The nodes run under Valgrind's callgrind, in strict mode. Unlike times, its counts hardly depend on
what else the machine is doing, so they show whether a change has made an operation cheaper. Use an
optimized build. A run takes a few minutes.

Instructions are those in user space. They include the background work that follows an operation,
but not what an idle cluster spends in the same time. Concurrent requests share log entries and
deliveries, and how many do so depends on timing, so compare only differences of more than a tenth.

To see where the instructions go, keep the profiles, and open one with `callgrind_annotate
--inclusive=yes` or KCachegrind.
"""

# mypy: allow-untyped-calls

import argparse
import contextlib
import http.client
import itertools
import json
import pathlib
import queue
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import astuple, dataclass
from typing import Any

import deploy
from servers import Servers

GROUPS = ("znodes", "providers", "large-service", "deployment", "drained-deployment")

# The number of requests in flight. Each has a connection of its own.
CONNECTIONS = 48
VALUE = "x" * 256
SERVICE_SIZE = 30
LARGE_SERVICE_SIZE = 480
IDLE_S = 2
# The leader and the health checker look at a change within this time.
BACKGROUND_S = 1
REQUEST_TIMEOUT_S = 120

# Valgrind slows a node down so much that it would miss the default deadlines for heartbeats.
RAFT_TIMERS = "\n[raft]\nheartbeat_ms = 1000\nelection_ms_min = 4000\nelection_ms_max = 8000\n"

ALLOCATOR = r"mi_(?:malloc|zalloc|realloc)_aligned"
# Reading the clock is a system call only under Valgrind.
CLOCK = r"clock_gettime(?:@.*)?"
TOTALS = re.compile(r"^(?:summary|totals): (\d+) ?(\d*)", re.MULTILINE)

ROW = "{:<20} {:>20} {:>12} {:>13} {:>12}"


@dataclass(frozen=True)
class Cost:
    instructions: float
    allocations: float
    system_calls: float
    clock_reads: float

    def __sub__(self, other: "Cost") -> "Cost":
        return Cost(*(mine - theirs for mine, theirs in zip(astuple(self), astuple(other), strict=True)))

    def __mul__(self, factor: float) -> "Cost":
        return Cost(*(count * factor for count in astuple(self)))


def count_calls(texts: Sequence[str], function: str) -> int:
    """Returns how often the profiles show a call to a function that matches this expression."""
    call = re.compile(rf"^cfn={function}(?:'\d+)?\ncalls=(\d+)", re.MULTILINE)
    return sum(int(calls) for text in texts for calls in call.findall(text))


def parse_profiles(texts: Sequence[str]) -> Cost:
    """Adds up the counts in the profiles of all nodes."""
    totals = [TOTALS.findall(text)[-1] for text in texts]
    clock_reads = count_calls(texts, CLOCK)
    return Cost(
        instructions=sum(int(instructions) for instructions, _ in totals),
        allocations=count_calls(texts, ALLOCATOR),
        system_calls=sum(int(system_calls or 0) for _, system_calls in totals) - clock_reads,
        clock_reads=clock_reads,
    )


def write_launcher(binary: pathlib.Path, directory: pathlib.Path) -> pathlib.Path:
    """Returns a program that behaves like `binary`, but runs a node under callgrind."""
    callgrind = [
        "valgrind",
        "--tool=callgrind",
        "--instr-atstart=no",
        "--collect-systime=yes",
        "--compress-strings=no",
        "--fair-sched=yes",
        f"--callgrind-out-file={directory}/profile.%p",
    ]

    launcher = directory / "roost"
    launcher.write_text(
        "#!/bin/sh\n"
        'if [ "$1" = serve ]; then\n'
        f'    printf %s {shlex.quote(RAFT_TIMERS)} >>"$3"\n'
        f'    exec {shlex.join([*callgrind, str(binary)])} "$@"\n'
        "fi\n"
        f'exec {shlex.quote(str(binary))} "$@"\n'
    )
    launcher.chmod(0o755)
    return launcher


class Counter:
    """Counts what the nodes do, and prints one row for each operation."""

    def __init__(self, pids: Sequence[int], directory: pathlib.Path, args: argparse.Namespace) -> None:
        self.pids = pids
        self.directory = directory
        self.profiles: pathlib.Path | None = args.profiles
        self.is_json: bool = args.json
        self.idle_per_s = Cost(0, 0, 0, 0)

    def command(self, *words: str) -> None:
        for pid in self.pids:
            subprocess.run(["vgdb", f"--pid={pid}", *words], check=True, capture_output=True)

    def collect(self, name: str) -> Cost:
        """Returns the counts since they were last set to zero."""
        self.command("dump")

        texts = []
        for node, pid in enumerate(self.pids, start=1):
            (profile,) = self.directory.glob(f"profile.{pid}.*")
            texts.append(profile.read_text(errors="replace"))
            if self.profiles:
                shutil.copy(profile, self.profiles / f"{name}.{node}")
            profile.unlink()
        return parse_profiles(texts)

    def measure_idle(self) -> None:
        self.command("zero")
        start = time.monotonic()
        time.sleep(IDLE_S)
        elapsed_s = time.monotonic() - start
        self.idle_per_s = self.collect("idle") * (1 / elapsed_s)

    @contextlib.contextmanager
    def count(self, name: str, operations: int) -> Iterator[None]:
        """Counts a block that performs the operation `name` this many times."""
        self.command("zero")
        start = time.monotonic()
        yield
        time.sleep(BACKGROUND_S)
        elapsed_s = time.monotonic() - start

        self.report(name, (self.collect(name) - self.idle_per_s * elapsed_s) * (1 / operations))

    def report(self, name: str, cost: Cost) -> None:
        if self.is_json:
            row = json.dumps({"operation": name, **{key: round(count, 1) for key, count in vars(cost).items()}})
        else:
            counts = (cost.instructions / 1000, cost.allocations, cost.system_calls, cost.clock_reads)
            row = ROW.format(name, *(f"{count:,.0f}" if count >= 10 else f"{count:.1f}" for count in counts))
        print(row, flush=True)


class Clients:
    """Sends requests over a fixed set of HTTP/1.1 connections, which are spread over `addresses`."""

    def __init__(self, addresses: Sequence[str], connections: int) -> None:
        self.connections = connections
        self.idle: queue.Queue[http.client.HTTPConnection] = queue.Queue(connections)
        for address in itertools.islice(itertools.cycle(addresses), connections):
            self.idle.put(http.client.HTTPConnection(address, timeout=REQUEST_TIMEOUT_S))

    def request(self, method: str, path: str, body: object = None, token: str | None = None) -> Any:
        headers = {"Roost-Session": token} if token else {}
        data = body if body is None or isinstance(body, str) else json.dumps(body)

        connection = self.idle.get()
        connection.request(method, path, data and data.encode(), headers)
        response = connection.getresponse()
        text = response.read().decode()
        self.idle.put(connection)

        if response.status >= http.client.MULTIPLE_CHOICES:
            raise SystemExit(f"costs: {method} {path} has failed: {text}")
        return json.loads(text or "null")

    def repeat(self, count: int, operation: Callable[[int], Any]) -> list[Any]:
        """Calls `operation` with each number up to `count`, on all connections at once."""
        with ThreadPoolExecutor(self.connections) as pool:
            return list(pool.map(operation, range(count)))


def count_znode_operations(counter: Counter, servers: Servers) -> None:
    addresses = servers.env["ROOST_HTTP"].split(",")
    clients = Clients(addresses, CONNECTIONS)
    clients.repeat(CONNECTIONS, lambda number: clients.request("POST", f"/v1/znodes/cost-{number}", VALUE))

    def count(name: str, clients: Clients, operations: int, method: str, body: str | None) -> None:
        def operation(number: int) -> None:
            clients.request(method, f"/v1/znodes/cost-{number % CONNECTIONS}", body)

        clients.repeat(2 * clients.connections, operation)
        with counter.count(name, operations):
            clients.repeat(operations, operation)

    count("read", clients, 2_400, "GET", None)
    count("write", clients, 2_400, "PUT", VALUE)

    # The addresses are in the order of the node IDs, which start at 1.
    leader = clients.request("GET", "/v1/cluster")["leader"]
    count("single-write", Clients([addresses[leader % len(addresses)]], 1), 200, "PUT", VALUE)


def count_provider_operations(counter: Counter, servers: Servers, service_size: int, suffix: str = "") -> None:
    """Takes providers through their whole life, without any consumer."""
    names = [f"{name}{suffix}" for name in ("registration", "heartbeat", "drain", "close")]
    clients = Clients(servers.env["ROOST_HTTP"].split(","), CONNECTIONS)

    def providers_path(number: int) -> str:
        return f"/v1/services/cost{suffix}-{number // service_size}/providers"

    def register(number: int) -> Any:
        session = clients.request("POST", "/v1/sessions", {"timeout_ms": 600_000})
        instance = {"id": f"provider-{number}", "host": f"10.0.{number // 250}.{number % 250 + 1}", "port": 8080}
        clients.request("POST", providers_path(number), instance, session["token"])
        return session

    def send_to_session(method: str, number: int) -> None:
        session = sessions[number % len(sessions)]
        clients.request(method, f"/v1/sessions/{session['session']}", token=session["token"])

    def drain(number: int) -> None:
        path = f"{providers_path(number)}/provider-{number}/drain"
        clients.request("POST", path, {"deadline_ms": 600_000}, sessions[number]["token"])

    count = LARGE_SERVICE_SIZE
    with counter.count(names[0], count):
        sessions = clients.repeat(count, register)
    with counter.count(names[1], 2 * count):
        clients.repeat(2 * count, lambda number: send_to_session("PUT", number))
    with counter.count(names[2], count):
        clients.repeat(count, drain)
    with counter.count(names[3], count):
        clients.repeat(count, lambda number: send_to_session("DELETE", number))


def count_replacements(counter: Counter, servers: Servers, generator: pathlib.Path, should_drain: bool) -> None:
    """Replaces the providers of five services, each of which has a hundred consumers."""
    name = "drained-replacement" if should_drain else "replacement"
    deployment = deploy.Deployment(
        server="roost",
        protocol="http",
        binary=generator,
        generator=generator,
        options=["--consumers=100", "--timeout-ms=600000", *["--drain"] * should_drain],
        providers=5 * SERVICE_SIZE,
        rest_s=0,
    )
    phases = deploy.run_clients(deploy.Ensemble(servers), deployment)

    with contextlib.closing(phases):
        next(phases)
        with counter.count(name, deployment.providers):
            if not next(phases)["is_complete"]:
                raise SystemExit(f"costs: the {name} has not completed")


@contextlib.contextmanager
def start_cluster(args: argparse.Namespace) -> Iterator[tuple[Counter, Servers]]:
    with tempfile.TemporaryDirectory(prefix="roost-costs-") as name:
        directory = pathlib.Path(name)
        with Servers("roost", write_launcher(args.binary, directory), directory) as servers:
            command = [str(args.binary), "--endpoints", servers.env["ROOST_HTTP"], "mode", "strict", "--force"]
            subprocess.run(command, env={}, stdout=subprocess.DEVNULL, check=True)

            counter = Counter(servers.pids, directory, args)
            counter.command("instrumentation", "on")
            counter.measure_idle()
            yield counter, servers


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--binary", type=deploy.parse_binary, default="target/release/roost", help="roost (default: %(default)s)"
    )
    parser.add_argument("--generator", type=deploy.parse_binary, help="another roost binary for the clients")
    parser.add_argument("--only", default=",".join(GROUPS), help="the groups to run (default: %(default)s)")
    parser.add_argument("--profiles", type=pathlib.Path, help="a directory in which to keep callgrind's profiles")
    parser.add_argument("--json", action="store_true", help="print one line of JSON for each operation")
    args = parser.parse_args()

    groups = args.only.split(",")
    if unknown := [group for group in groups if group not in GROUPS]:
        parser.error(f"there is no group named {unknown[0]}: expected {', '.join(GROUPS)}")
    if not shutil.which("valgrind"):
        sys.exit("costs: install Valgrind")
    if args.profiles:
        args.profiles.mkdir(parents=True, exist_ok=True)
    if not args.json:
        print(ROW.format("Operation", "Instructions (1,000)", "Allocations", "System calls", "Clock reads"), flush=True)

    # Each group gets a new cluster, or it would pay for the background work of the previous ones.
    for group in groups:
        with start_cluster(args) as (counter, servers):
            if group == "znodes":
                count_znode_operations(counter, servers)
            elif group == "providers":
                count_provider_operations(counter, servers, SERVICE_SIZE)
            elif group == "large-service":
                count_provider_operations(counter, servers, LARGE_SERVICE_SIZE, f"-of-{LARGE_SERVICE_SIZE}")
            else:
                count_replacements(counter, servers, args.generator or args.binary, group == "drained-deployment")


if __name__ == "__main__":
    main()
