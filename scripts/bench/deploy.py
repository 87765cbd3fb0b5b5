#!/usr/bin/env python3
"""Runs `roost bench deploy` against three new servers, and adds their CPU time and memory to its reports.

    scripts/bench/deploy.py --providers 6000 --consumers 4000
    scripts/bench/deploy.py --server zookeeper --protocol curator --deployments 3
    scripts/bench/deploy.py --secure
    scripts/bench/deploy.py --protocol etcd --batch-percent 25 --drain
    scripts/bench/deploy.py --binary OLD_ROOST --generator target/dist/roost --restart after

roost runs in strict mode, and all servers have their default settings. Any option that is not listed
below is passed on to `roost bench deploy`. ZooKeeper is the version in zookeeper/pom.xml, which Maven
downloads, unless ZOOKEEPER_JARS names the libraries of another.

With --secure, roost is set up as in INSTALL.md: TLS on all ports, and a user, a generated password,
grants and an owner policy for each service. ZooKeeper gets TLS for its clients, and a digest login
and an ACL for each service. Its servers talk to each other without TLS, which can only favor it.

A restart kills all three servers, and starts them again at once. With `--restart after`, the verify
phase measures how long the clients take to return. With `--restart during`, the servers are killed
a second into each deployment.

Exits with status 1 if a phase does not complete.
"""

# mypy: allow-untyped-calls

import argparse
import contextlib
import http.client
import json
import math
import pathlib
import re
import resource
import secrets
import subprocess
import sys
import tempfile
import time
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import prepared
from measurement.running import find_descendants, read_parents
from servers import Servers, cpu_s, use_current_zookeeper

Report = dict[str, Any]

COUNTS = ("lost_sessions", "left_to_expire", "resets", "connections", "copies", "idle_cores")
# The variable of ensemble.py with roost's addresses for each protocol.
ADDRESSES = {
    "http": "ROOST_HTTP",
    "http-0.9": "ROOST_HTTP",
    "zookeeper": "ROOST_ZK",
    "curator": "ROOST_ZK",
    "etcd": "ROOST_ETCD",
}
# The pause before a deployment, in which the servers finish the work of the previous phase.
REST_S = 2
RESTART_DELAY_S = 1
# The defaults of `roost bench deploy`.
PROVIDERS = 3_000
SERVICE_SIZE = 30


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
    providers: int = PROVIDERS
    service_size: int = SERVICE_SIZE
    deployments: int = 1
    is_secure: bool = False
    has_linearizable_reads: bool = False
    # For how long the cost of the idle clients is measured, before the verify phase.
    idle_s: float = 0
    # None, during or after.
    restart: str | None = None
    directory: pathlib.Path | None = None
    rest_s: float = REST_S
    # Whether the providers deregister at the end, so that the servers can be used again.
    should_deregister: bool = False

    def services(self) -> list[str]:
        return [f"bench-deploy-{number}" for number in range(math.ceil(self.providers / self.service_size))]


class Ensemble:
    """The servers of ensemble.py, with the interface of a prepared cluster."""

    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        self.env: dict[str, str] = servers.env
        self.pids: list[int] = servers.pids
        # The folder of a service keeps its ACL, so later deployments need the same logins.
        self.password = secrets.token_hex(10)

    def add_owners(self, services: Sequence[str]) -> list[str]:
        """Returns a login for each service. ZooKeeper has no users, and accepts any."""
        return [f"{name}:{self.password}" for name in services]

    def restart(self) -> None:
        """Kills and starts all servers, without waiting until they serve."""
        for action in ("kill", "spawn"):
            for number in range(1, len(self.pids) + 1):
                self.control(f"/{action}?server={number}")
        self.pids = find_descendants(self.servers.process.pid, read_parents())

    def control(self, path: str) -> None:
        with contextlib.closing(http.client.HTTPConnection(self.env["ROOST_CONTROL"])) as connection:
            connection.request("POST", path)
            response = connection.getresponse()
            body = response.read().decode()
        if response.status != http.client.OK:
            raise SystemExit(f"deploy: {path} has failed: {body}")


Cluster = Ensemble | prepared.PreparedCluster


@contextlib.contextmanager
def start_cluster(deployment: Deployment) -> Iterator[Cluster]:
    if deployment.server == "roost" and deployment.is_secure:
        with prepared.start(deployment.binary, deployment.directory) as cluster:
            yield cluster
        return

    options = ["--etcd"] * (deployment.protocol == "etcd") + ["--secure"] * deployment.is_secure
    options += ["--linearizable-reads"] * deployment.has_linearizable_reads
    with Servers(deployment.server, deployment.binary, deployment.directory, options=options) as servers:
        # The commands get an empty environment, because the user's may describe another cluster.
        if deployment.server == "roost":
            command = [str(deployment.binary), "--endpoints", servers.env["ROOST_HTTP"], "mode", "strict", "--force"]
            subprocess.run(command, env={}, stdout=subprocess.DEVNULL, check=True)
        yield Ensemble(servers)


def endpoints(cluster: Cluster, deployment: Deployment) -> str:
    # ensemble.py reports the addresses of both ZooKeeper and etcd in ROOST_ZK.
    addresses = cluster.env[ADDRESSES[deployment.protocol] if deployment.server == "roost" else "ROOST_ZK"]
    scheme = "https" if deployment.is_secure else "http"
    return ",".join(f"{scheme}://{address}" for address in addresses.split(","))


def run(deployment: Deployment) -> Iterator[Report]:
    with start_cluster(deployment) as cluster:
        yield from run_clients(cluster, deployment)


def run_clients(cluster: Cluster, deployment: Deployment) -> Generator[Report, None, None]:
    """Yields the report of each phase, up to the first one that does not complete."""
    command = [str(deployment.generator), "--json", "bench", "deploy", "--step", f"--protocol={deployment.protocol}"]
    command += [f"--providers={deployment.providers}", f"--service-size={deployment.service_size}", *deployment.options]
    # The clients of version 0.10.0 do not know this option.
    if deployment.deployments != 1:
        command.append(f"--deployments={deployment.deployments}")

    with tempfile.NamedTemporaryFile("w") as logins:
        if deployment.is_secure:
            print(*cluster.add_owners(deployment.services()), sep="\n", file=logins, flush=True)
            command += [f"--ca={cluster.env['ROOST_CA']}", f"--logins={logins.name}"]
        command.append(f"--endpoints={endpoints(cluster, deployment)}")

        with subprocess.Popen(command, env={}, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as generator:
            try:
                yield from run_phases(generator, cluster, deployment)
                if deployment.should_deregister:
                    generator.wait()
            finally:
                generator.kill()


def restart(cluster: Cluster) -> float:
    """Restarts the servers, and returns the CPU time of the old processes."""
    used_s = float(cpu_s(cluster.pids))
    cluster.restart()
    return used_s


def read_memory_mib(pids: Sequence[int], field: str) -> int:
    """Returns the largest value that a server has in this field of its status."""
    text = "".join(pathlib.Path(f"/proc/{pid}/status").read_text() for pid in pids)
    return max(map(int, re.findall(rf"^{field}:\s*(\d+)", text, re.MULTILINE))) // 1024


def measure_idle_cores(cluster: Cluster, seconds: float) -> float:
    time.sleep(REST_S)
    before_s = cpu_s(cluster.pids)
    time.sleep(seconds)
    return round(float(cpu_s(cluster.pids) - before_s) / seconds, 3)


def run_phases(generator: subprocess.Popen[bytes], cluster: Cluster, deployment: Deployment) -> Iterator[Report]:
    assert generator.stdin and generator.stdout

    for phase in ("start", *["deploy"] * deployment.deployments, "verify"):
        idle = {}
        if phase == "deploy":
            time.sleep(deployment.rest_s)
        elif phase == "verify" and deployment.idle_s:
            idle["idle_cores"] = measure_idle_cores(cluster, deployment.idle_s)
        cpu_before_s = cpu_s(cluster.pids)

        if phase == "verify" and deployment.restart == "after":
            cpu_before_s -= restart(cluster)
        if phase != "start":
            generator.stdin.write(b"\n")
            generator.stdin.flush()
        if phase == "deploy" and deployment.restart == "during":
            time.sleep(RESTART_DELAY_S)
            cpu_before_s -= restart(cluster)

        report = json.loads(generator.stdout.readline() or "{}")
        if report.get("phase") != phase:
            raise SystemExit(f"deploy: the clients have failed in the {phase} phase")
        yield {
            **report,
            **idle,
            "server_cpu_ms": round((cpu_s(cluster.pids) - cpu_before_s) * 1000),
            "server_memory_mib": read_memory_mib(cluster.pids, "VmRSS"),
            "server_peak_memory_mib": read_memory_mib(cluster.pids, "VmHWM"),
        }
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
        "; ".join(f"{name.replace('_', ' ')}: {report[name]:,}" for name in COUNTS if name in report),
        f"memory of the largest server: {report['server_memory_mib']:,} MiB, at most {report['server_peak_memory_mib']:,}",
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
    parser.add_argument("--providers", type=int, default=PROVIDERS, help="default: %(default)s")
    parser.add_argument("--service-size", type=int, default=SERVICE_SIZE, help="default: %(default)s")
    parser.add_argument("--deployments", type=int, default=1, help="how many run on the same servers (default: 1)")
    parser.add_argument("--secure", action="store_true", help="use TLS, and a user for each service")
    parser.add_argument("--idle", type=float, default=0, metavar="SECONDS", help="also measure what idle clients cost")
    parser.add_argument("--restart", choices=["during", "after"], help="restart all servers under the load")
    parser.add_argument("--dir", type=pathlib.Path, help="where the servers' files go")
    parser.add_argument("--json", action="store_true", help="print one line of JSON for each phase")
    args, options = parser.parse_known_args()

    protocol = args.protocol or ("http" if args.server == "roost" else args.server)
    if args.server not in ("roost", "zookeeper" if protocol == "curator" else protocol):
        parser.error(f"{args.server} only serves its own protocol")
    if args.secure and protocol == "etcd":
        parser.error("--secure does not work with the etcd protocol")
    if args.server == "zookeeper":
        use_current_zookeeper()

    # Every client needs a socket on its server.
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    deployment = Deployment(
        server=args.server,
        protocol=protocol,
        binary=args.binary,
        generator=args.generator or args.binary,
        options=options,
        providers=args.providers,
        service_size=args.service_size,
        deployments=args.deployments,
        is_secure=args.secure,
        idle_s=args.idle,
        restart=args.restart,
        directory=args.dir,
    )
    is_complete = False
    for report in run(deployment):
        print(json.dumps(report) if args.json else format_report(report), flush=True)
        is_complete = report["is_complete"]
    return 0 if is_complete else 1


if __name__ == "__main__":
    sys.exit(main())
