"""Runs the deployment, and counts the calls that it loses. The caller must be in the sandbox."""

import collections
import concurrent.futures
import contextlib
import dataclasses
import http.client
import json
import os
import pathlib
import resource
import subprocess
import sys
import threading
import time
from collections.abc import Iterable

from imperfect import rows
from imperfect.clients import time_until
from imperfect.cluster import VOTERS, Cluster, Setup
from imperfect.rows import Row
from partial_network import network
from partial_network.systems import Roost
from partial_network.trial import POLL_INTERVAL_S, wait_until

from .fleet import NEW, OLD, PYTHON_LIBRARY, SERVICE, Fleet

HERE = pathlib.Path(__file__).resolve().parent
CALL_INTERVAL_MS = 10
# More calls than the Rust example can make in any run.
RUST_CALLS = 10**9
CATCH_UP_TIMEOUT_S = 20


@dataclasses.dataclass(frozen=True)
class Plan:
    instances: int
    replaced: int
    # How many instances are being replaced at any time.
    parallel: int
    consumers_per_language: int
    # Clients that receive the complete list after each change.
    list_readers: int = 0
    # The compiled examples/consumer.rs.
    rust_consumer: pathlib.Path | None = None


class Consumer:
    """A process that calls the service, and prints the answer or the error of each call."""

    def __init__(self, language: str, command: list[str], log: pathlib.Path) -> None:
        self.language = language
        self.log = log

        # Other variables could name a proxy, which does not exist in the sandbox.
        environment = {name: os.environ[name] for name in ("PATH", "ROOST_ENDPOINTS")}
        environment["PYTHONPATH"] = str(PYTHON_LIBRARY)
        with log.open("wb") as output:
            self.process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=output)

    def outcomes(self) -> list[str]:
        # The last line may be incomplete.
        return [line.removeprefix("consumer: ") for line in self.log.read_text().split("\n")[:-1]]

    def has_reached(self, version: str) -> bool:
        return self.process.poll() is None and version in self.outcomes()


class ListReader:
    """Follows the complete list. All readers use one node, where they compete for the same response."""

    def __init__(self) -> None:
        self.latest = b'{"providers": []}'
        threading.Thread(target=self.follow, daemon=True).start()

    def follow(self) -> None:
        while True:
            connection = http.client.HTTPConnection(network.host(VOTERS[0]), Roost.HTTP_PORT)
            with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
                connection.request("GET", f"/v1/services/{SERVICE}?watch=true", headers={"Accept": "text/event-stream"})
                for line in connection.getresponse():
                    if b'"providers"' in line and line.endswith(b"\n"):
                        self.latest = line.removeprefix(b"data: ")
            time.sleep(POLL_INTERVAL_S)

    def lists(self, hosts: Iterable[str]) -> bool:
        return {provider["host"] for provider in json.loads(self.latest)["providers"]} == set(hosts)


def start_consumers(plan: Plan, directory: pathlib.Path) -> list[Consumer]:
    commands = {
        "Python": [sys.executable, str(HERE / "consumer.py"), SERVICE],
        "JavaScript": ["node", str(HERE / "consumer.mjs"), SERVICE],
    }
    if plan.rust_consumer:
        commands["Rust"] = [str(plan.rust_consumer), SERVICE, str(RUST_CALLS)]

    return [
        Consumer(language, [*command, str(CALL_INTERVAL_MS)], directory / f"{language}{number}.log")
        for language, command in commands.items()
        for number in range(plan.consumers_per_language)
    ]


def forbidden_losses(label: str, lost: int, total: int) -> Row:
    return dataclasses.replace(rows.losses(label, lost, total), has_failed=lost > 0)


def count_calls(language: str, consumers: list[Consumer], fleet: Fleet) -> list[Row]:
    outcomes = [outcome for consumer in consumers if consumer.language == language for outcome in consumer.outcomes()]
    lost = [outcome for outcome in outcomes if outcome not in (OLD, NEW)]
    for reason, count in collections.Counter(lost).most_common(3):
        print(f"{language}, {count} calls: {reason}", file=sys.stderr)

    late_s = fleet.late_calls_s[language]
    late = f"{len(late_s)}, up to {max(late_s) * 1000:.0f} ms" if late_s else "0"
    return [
        forbidden_losses(f"{language} calls lost", len(lost), len(outcomes)),
        rows.remark(f"{language} calls that arrived after a drain", late),
    ]


def deploy(setup: Setup, plan: Plan) -> list[Row]:
    # Each registration holds a connection and a lock file.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    Cluster(setup)
    os.environ["ROOST_ENDPOINTS"] = ",".join(f"{network.host(node)}:{Roost.HTTP_PORT}" for node in VOTERS)
    os.environ["TMPDIR"] = str(network.SCRATCH)
    fleet = Fleet(plan.instances)

    with concurrent.futures.ThreadPoolExecutor(plan.parallel) as pool:
        list(pool.map(fleet.start, range(plan.instances)))
        consumers = start_consumers(plan, setup.directory)
        wait_until("all consumers call the service", lambda: all(consumer.has_reached(OLD) for consumer in consumers))
        readers = [ListReader() for _ in range(plan.list_readers)]

        started_at = time.monotonic()
        list(pool.map(fleet.replace, range(plan.replaced)))
        deployment_s = time.monotonic() - started_at

    def are_all_current() -> bool:
        have_lists = all(reader.lists(fleet.registrations) for reader in readers)
        return have_lists and all(consumer.has_reached(NEW) for consumer in consumers)

    current_s = time_until(are_all_current, CATCH_UP_TIMEOUT_S)
    result = [
        rows.remark(f"Time to replace {plan.replaced:,} of {plan.instances:,} instances", f"{deployment_s:.1f} s"),
        rows.duration("All consumers have caught up", current_s, is_required=True),
        rows.failures("Drains that were not confirmed", len(fleet.unconfirmed_drains), plan.replaced),
    ]
    for language in dict.fromkeys(consumer.language for consumer in consumers):
        result += count_calls(language, consumers, fleet)
    return result
