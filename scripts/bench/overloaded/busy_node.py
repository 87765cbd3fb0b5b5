"""The cases in which readers saturate one follower."""

# mypy: allow-untyped-calls

import contextlib
import http.client
import time
from collections.abc import Iterator
from dataclasses import dataclass

import deploy
from servers import cpu_s

from .bystanders import Sessions, observe
from .nodes import call, connect, cpu_limit, http_addresses, read_metric
from .readers import SERVICE_PATH, Readers, ReadLoad, keep_reading
from .trial import Phase, Phases, Trial

INSTANCES = 10
# The instances get no heartbeats, so their session has to outlast every case.
INSTANCE_SESSION_S = 60
# How long the readers run before the measurement, so that the node's queues can fill.
WARM_UP_S = 1
# The live sessions need a few of their timeouts to show that they survive.
OBSERVED_TIMEOUTS = 3
PATIENT_SESSIONS = Sessions()

LOCK_PATH = "/v1/locks/dead"
LOCK_S = 3
LOCK_S_MAX = 35
LOCK_POLL_S = 0.1

BUSY_READERS = 64
BUSY_CORES = 0.5
NEWCOMERS = 500
NEWCOMER_S_MAX = 20


@dataclass(frozen=True)
class BusyNode:
    address: str
    load: ReadLoad
    leader: http.client.HTTPConnection
    cluster: deploy.Cluster


@contextlib.contextmanager
def saturate_follower(
    trial: Trial, readers: int, cores: float, *, keeps_alive: bool, consistency: str = "stale"
) -> Iterator[BusyNode]:
    deployment = deploy.Deployment("roost", "http", trial.binary, trial.generator, options=[])
    with cpu_limit(cores) as throttle, deploy.start_cluster(deployment) as cluster, contextlib.ExitStack() as stack:
        addresses = http_addresses(cluster)
        is_leader = read_metric(cluster, "roost_raft_is_leader")
        follower = is_leader.index(False)
        leader = stack.enter_context(contextlib.closing(connect(addresses[is_leader.index(True)])))

        token = call(leader, "POST", "/v1/sessions", timeout_ms=INSTANCE_SESSION_S * 1000)["token"]
        for number in range(INSTANCES):
            call(leader, "POST", f"{SERVICE_PATH}/providers", token, host=f"127.0.3.{number + 1}", port=8080)

        reading = keep_reading(addresses[follower], trial.scaled(readers), keeps_alive=keeps_alive, consistency=consistency)
        load = stack.enter_context(reading)
        throttle([cluster.pids[follower]])
        time.sleep(WARM_UP_S)
        yield BusyNode(addresses[follower], load, leader, cluster)


def measure_dead_lock_s(leader: http.client.HTTPConnection) -> float:
    """Takes a lock, falls silent, and returns how long the lock lasts."""
    token = call(leader, "POST", "/v1/sessions", timeout_ms=LOCK_S * 1000)["token"]
    call(leader, "POST", LOCK_PATH, token)

    start_s = time.monotonic()
    while call(leader, "GET", LOCK_PATH)["holder"] and time.monotonic() < start_s + LOCK_S_MAX:
        time.sleep(LOCK_POLL_S)
    return time.monotonic() - start_s


def read_beside_sessions(
    trial: Trial, *, readers: int, cores: float, keeps_alive: bool, consistency: str = "stale", sessions: Sessions = PATIENT_SESSIONS
) -> Phases:
    with saturate_follower(trial, readers, cores, keeps_alive=keeps_alive, consistency=consistency) as node:
        with observe(node.address, node.leader, sessions) as observed:
            start_s = time.monotonic()
            cpu_before_s = cpu_s(node.cluster.pids)
            reads_before = node.load.reads.value

            lock_s = measure_dead_lock_s(node.leader)
            time.sleep(max(0, OBSERVED_TIMEOUTS * sessions.timeout_s - lock_s))

            # The duration depends on the lock, so only rates can be compared.
            reads = node.load.reads.value - reads_before
            figures = {
                "lock_s": lock_s,
                "reads_per_s": reads / (time.monotonic() - start_s),
                "read_cpu_us": (cpu_s(node.cluster.pids) - cpu_before_s) * 1e6 / max(reads, 1),
            }
        observed["failed"] += node.load.failures.value
    yield Phase("read", figures | observed, lock_s < LOCK_S_MAX)


def admit_newcomers(trial: Trial) -> Phases:
    count = trial.scaled(NEWCOMERS)
    with saturate_follower(trial, BUSY_READERS, BUSY_CORES, keeps_alive=True) as node:
        start_s = time.monotonic()
        cpu_before_s = cpu_s(node.cluster.pids)
        reads_before = node.load.reads.value

        served = failed = 0
        with contextlib.closing(Readers(node.address, count, "127.0.2")) as newcomers:
            while served < count and time.monotonic() < start_s + NEWCOMER_S_MAX:
                for newcomer, has_succeeded in newcomers.poll():
                    if has_succeeded:
                        served += 1
                        newcomers.poller.unregister(newcomer.connection)
                    else:
                        failed += 1
                        newcomers.reconnect(newcomer)

            figures = {
                "slowest_s": time.monotonic() - start_s,
                "cpu_s": cpu_s(node.cluster.pids) - cpu_before_s,
                "reads_per_newcomer": (node.load.reads.value - reads_before) / max(served, 1),
                "connected": served,
                "failed": failed + node.load.failures.value,
            }
    yield Phase("connect", figures, served == count)
