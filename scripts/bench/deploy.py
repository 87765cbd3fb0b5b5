#!/usr/bin/env python3
"""Runs `roost bench deploy` against three new servers, and adds their CPU time to its reports.

    scripts/bench/deploy.py --providers 6000 --consumers 4000
    scripts/bench/deploy.py --server zookeeper
    scripts/bench/deploy.py --protocol etcd --batch-percent 25 --drain
    scripts/bench/deploy.py --binary OLD_ROOST --generator target/dist/roost --restart after

roost runs in strict mode, and all servers have their default settings. Any option that is not listed
below is passed on to `roost bench deploy`.

A restart kills all three servers, and starts them again at once. With `--restart after`, the verify
phase measures how long the clients take to return. With `--restart during`, the servers are killed
a second into the deployment.

Exits with status 1 if a phase does not complete.
"""

# mypy: allow-untyped-calls

import argparse
import contextlib
import http.client
import json
import pathlib
import resource
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from measurement.running import find_descendants, read_parents
from servers import Servers

Report = dict[str, Any]

PHASES = ("start", "deploy", "verify")
# The variable of ensemble.py with roost's addresses for each protocol.
ADDRESSES = {"http": "ROOST_HTTP", "http-0.9": "ROOST_HTTP", "zookeeper": "ROOST_ZK", "etcd": "ROOST_ETCD"}
# The pause before the deployment, in which the servers finish the work of the start phase.
REST_S = 2
RESTART_DELAY_S = 1


@dataclass(frozen=True)
class Deployment:
    # roost, zookeeper or etcd.
    server: str
    protocol: str
    # The roost binaries that run the nodes and the clients.
    binary: pathlib.Path
    generator: pathlib.Path
    # Further options for `roost bench deploy`.
    options: Sequence[str]
    # None, during or after.
    restart: str | None = None
    directory: pathlib.Path | None = None


class RestartableServers:
    """Restarts the servers of an ensemble, and adds up their CPU time across restarts."""

    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        self.earlier_cpu_s = 0.0

    def cpu_s(self) -> float:
        return self.earlier_cpu_s + float(self.servers.cpu_s())

    def restart(self) -> None:
        """Kills and starts all servers, without waiting until they serve."""
        self.earlier_cpu_s = self.cpu_s()
        for action in ("kill", "spawn"):
            for number in range(1, len(self.servers.pids) + 1):
                self.control(f"/{action}?server={number}")
        self.servers.pids = find_descendants(self.servers.process.pid, read_parents())

    def control(self, path: str) -> None:
        with contextlib.closing(http.client.HTTPConnection(self.servers.env["ROOST_CONTROL"])) as connection:
            connection.request("POST", path)
            response = connection.getresponse()
            body = response.read().decode()
        if response.status != http.client.OK:
            raise SystemExit(f"deploy: {path} has failed: {body}")


def run(deployment: Deployment) -> Iterator[Report]:
    """Yields the report of each phase, up to the first one that does not complete."""
    is_roost = deployment.server == "roost"
    options = ["--etcd"] if deployment.protocol == "etcd" else []

    with Servers(deployment.server, deployment.binary, deployment.directory, options=options) as servers:
        # The commands get an empty environment, because the user's may describe another cluster.
        if is_roost:
            command = [str(deployment.binary), "--endpoints", servers.env["ROOST_HTTP"], "mode", "strict", "--force"]
            subprocess.run(command, env={}, stdout=subprocess.DEVNULL, check=True)

        # ensemble.py reports the addresses of both ZooKeeper and etcd in ROOST_ZK.
        endpoints = servers.env[ADDRESSES[deployment.protocol] if is_roost else "ROOST_ZK"]
        command = [str(deployment.generator), "--json", "--endpoints", endpoints, "bench", "deploy", "--step"]
        command += ["--protocol", deployment.protocol, *deployment.options]

        with subprocess.Popen(command, env={}, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as generator:
            try:
                yield from run_phases(generator, RestartableServers(servers), deployment.restart)
            finally:
                # The servers are about to be deleted, so the clients need not deregister.
                generator.kill()


def run_phases(generator: subprocess.Popen[bytes], cluster: RestartableServers, restart: str | None) -> Iterator[Report]:
    assert generator.stdin and generator.stdout

    for phase in PHASES:
        if phase == "deploy":
            time.sleep(REST_S)
        cpu_before_s = cluster.cpu_s()

        if phase == "verify" and restart == "after":
            cluster.restart()
        if phase != "start":
            generator.stdin.write(b"\n")
            generator.stdin.flush()
        if phase == "deploy" and restart == "during":
            time.sleep(RESTART_DELAY_S)
            cluster.restart()

        report = json.loads(generator.stdout.readline() or "{}")
        if report.get("phase") != phase:
            raise SystemExit(f"deploy: the clients have failed in the {phase} phase")
        yield {**report, "server_cpu_ms": round((cluster.cpu_s() - cpu_before_s) * 1000)}
        if not report["is_complete"]:
            return


def format_counts(counts: dict[str, int]) -> str:
    return ", ".join(f"{name} {count:,}" for name, count in counts.items() if count) or "none"


def format_report(report: Report) -> str:
    if report["current_ms"] is None:
        consumers = f"only {report['current_consumers']:,} consumers current"
    else:
        consumers = f"all consumers current after {report['current_ms'] / 1000:.1f} s"
    providers = f"{report['live_providers']:,} providers live after {report['elapsed_ms'] / 1000:.1f} s"

    lines = [
        f"{report['phase']}: {consumers}, {providers}",
        f"CPU time: servers {report['server_cpu_ms'] / 1000:.1f} s, clients {report['client_cpu_ms'] / 1000:.1f} s",
        f"timeouts: {format_counts(report['timeouts'])}; errors: {format_counts(report['errors'])}",
        f"lost sessions: {report['lost_sessions']:,}; resets: {report['resets']:,}",
    ]
    for activity, latency in report["latencies"].items():
        quantiles = (f"{name} {latency[f'{name}_us'] / 1000:,.0f} ms" for name in ("p50", "p99", "max"))
        lines.append(f"{activity}: {', '.join(quantiles)}")
    return "\n  ".join(lines)


def parse_binary(text: str) -> pathlib.Path:
    path = pathlib.Path(text).resolve()
    if not path.is_file():
        raise argparse.ArgumentTypeError(f"{text} does not exist")
    return path


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False
    )
    parser.add_argument("--server", choices=["roost", "zookeeper", "etcd"], default="roost")
    parser.add_argument("--protocol", choices=list(ADDRESSES), help="default: http for roost, or the server's own")
    parser.add_argument("--binary", type=parse_binary, default="target/dist/roost", help="roost (default: %(default)s)")
    parser.add_argument("--generator", type=parse_binary, help="another roost binary for the clients")
    parser.add_argument("--restart", choices=["during", "after"], help="restart all servers under the load")
    parser.add_argument("--dir", type=pathlib.Path, help="where the servers' files go")
    parser.add_argument("--json", action="store_true", help="print one line of JSON for each phase")
    args, options = parser.parse_known_args()

    protocol = args.protocol or ("http" if args.server == "roost" else args.server)
    if args.server not in ("roost", protocol):
        parser.error(f"{args.server} only serves its own protocol")

    # Every client needs a socket on its server.
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    is_complete = False
    generator = args.generator or args.binary
    for report in run(Deployment(args.server, protocol, args.binary, generator, options, args.restart, args.dir)):
        print(json.dumps(report) if args.json else format_report(report), flush=True)
        is_complete = report["is_complete"]
    return 0 if is_complete else 1


if __name__ == "__main__":
    sys.exit(main())
