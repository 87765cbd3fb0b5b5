"""The cases in which all clients connect at once."""

# mypy: allow-untyped-calls

import contextlib
import json
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass

import deploy
import storm
from servers import Servers, cpu_s

from .nodes import MetricGrowth, cpu_limit, track_log_entries
from .trial import Phase, Phases, Trial

SESSION_S = 10
PING_INTERVAL_S = SESSION_S / 3
PHASE_S_MAX = 30
STARVED_CORES = 0.33
# One process can run this many with a limit of 20,000 open files.
STARVED_CLIENTS = 19_900


@dataclass(frozen=True)
class Storm:
    protocol: str
    clients: int
    is_secure: bool = False


@contextlib.contextmanager
def start_cluster(trial: Trial, plan: Storm) -> Iterator[deploy.Cluster]:
    options = ["--secure"] * plan.is_secure + ["--etcd"] * (plan.protocol == "etcd")
    with Servers("roost", trial.binary, None, options=options) as servers:
        yield deploy.Ensemble(servers)


@contextlib.contextmanager
def start_clients(trial: Trial, cluster: deploy.Cluster, plan: Storm) -> Iterator[Phases]:
    """Yields the storm's two phases. The clients stay connected until the second is requested."""
    scheme = "https" if plan.is_secure else "http"
    addresses = cluster.env[storm.PROTOCOLS[plan.protocol]].split(",")
    endpoints = ",".join(f"{scheme}://{address}" for address in addresses)
    command = [str(trial.generator), "--json", f"--endpoints={endpoints}", "bench", "reconnect", "--step"]
    command += [f"--protocol={plan.protocol}", f"--clients={plan.clients}"]
    command += [f"--timeout-ms={SESSION_S * 1000}", f"--limit={PHASE_S_MAX}s"]

    entries = track_log_entries(cluster)
    expired = MetricGrowth(cluster, "expired", "roost_sessions_expired_silent", sum)

    def run_phases(generator: subprocess.Popen[bytes]) -> Phases:
        assert generator.stdin
        while True:
            phase = await_phase(generator, cluster, plan)
            phase.figures.update(entries.take() | expired.take())
            yield phase
            if phase.name == "return" or not phase.is_complete:
                return

            time.sleep(storm.REST_S)
            generator.stdin.write(b"\n")
            generator.stdin.flush()

    with subprocess.Popen(command, env=cluster.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as generator:
        try:
            yield run_phases(generator)
        finally:
            generator.kill()


def await_phase(generator: subprocess.Popen[bytes], cluster: deploy.Cluster, plan: Storm) -> Phase:
    assert generator.stdout
    cpu_before_s = cpu_s(cluster.pids)
    report = json.loads(generator.stdout.readline() or "{}")
    if not report:
        raise SystemExit("the clients have failed")

    lost = report["errors"].pop("expired", 0)
    figures = {
        "time_s": report["elapsed_ms"] / 1000,
        "cpu_s": cpu_s(cluster.pids) - cpu_before_s,
        "client_cpu_s": report["client_cpu_us_per_op"] * report["ops"] / 1e6,
        "connected": report["ops"],
        "failed": sum(report["errors"].values()),
    }
    # The HTTP clients register again without noticing that their session has expired.
    if plan.protocol != "http":
        figures["lost"] = lost
    return Phase(report["load"], figures, report["ops"] >= plan.clients)


def reconnect(trial: Trial, *, protocol: str, clients: int, is_secure: bool = False) -> Phases:
    plan = Storm(protocol, trial.scaled(clients), is_secure)
    with start_cluster(trial, plan) as cluster, start_clients(trial, cluster, plan) as phases:
        yield from phases


def register_starved(trial: Trial) -> Phases:
    plan = Storm("curator", trial.scaled(STARVED_CLIENTS))
    with cpu_limit(STARVED_CORES) as throttle, start_cluster(trial, plan) as cluster:
        throttle(cluster.pids)
        with start_clients(trial, cluster, plan) as phases:
            registration = next(phases)
    yield registration

    if sessions := int(registration.figures["connected"]):
        yield measure_pings(trial, sessions)


def measure_pings(trial: Trial, sessions: int) -> Phase:
    """Measures what idle sessions cost a starved cluster, without any clients that are trying to get in."""
    plan = Storm("zookeeper", sessions)
    with (
        cpu_limit(STARVED_CORES) as throttle,
        start_cluster(trial, plan) as cluster,
        start_clients(trial, cluster, plan) as phases,
    ):
        is_complete = next(phases).is_complete
        throttle(cluster.pids)
        cores = deploy.measure_idle_cores(cluster, 2 * PING_INTERVAL_S)

    figures = {"quota_percent": 100 * cores / STARVED_CORES, "ping_us": cores * PING_INTERVAL_S / sessions * 1e6}
    return Phase("pings", figures, is_complete)
