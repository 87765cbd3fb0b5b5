"""The clients that use a cluster during a condition, and the rows that say what they saw."""

import time
from collections.abc import Callable
from functools import partial

from partial_network.trial import POLL_INTERVAL_S, Sample, longest_gap, succeeds, wait_until

from . import rows
from .cluster import VOTERS, Cluster, call, responds
from .etcd import EtcdLock
from .polling import Poller
from .rows import NEVER, Row
from .stream import Subscriber
from .zookeeper import CONFIG_PATH, INSTANCES_PATH, LOCKS_PATH, PING_AFTER_S, JavaLikeClient, Role

ROLES_PER_NODE = (Role.LOCK_HOLDER, Role.PROVIDER, Role.READER, Role.LOCK_HOLDER, Role.IDLE, Role.READER)
WRITE_PATH = "/v1/znodes/writes/write-?sequential=true&parents=true"
SMALL_WRITE_BYTES = 10
# Several clusters share the machine, so the load must be light even for unoptimized builds.
REQUEST_INTERVAL_S = 1.0
HEALTH_INTERVAL_S = 2.0
RECOVERY_TIMEOUT_S = 15


def time_until(condition: Callable[[], bool], timeout_s: float) -> float:
    """Returns the seconds until `condition` holds, or NEVER after `timeout_s`."""
    start = time.monotonic()
    while not succeeds(condition):
        if time.monotonic() > start + timeout_s:
            return NEVER
        time.sleep(POLL_INTERVAL_S)
    return time.monotonic() - start


def accepts_write(node: int) -> bool:
    return responds(node, WRITE_PATH, "")


class Clients:
    """ZooKeeper sessions, etcd locks, streams, HTTP requests and health checks on every node."""

    def __init__(self, cluster: Cluster, write_bytes: int | None = SMALL_WRITE_BYTES) -> None:
        """Connects all clients. If `write_bytes` is None, nobody writes from then on."""
        self.cluster = cluster
        nodes = sorted(cluster.in_service)
        for path in (CONFIG_PATH, LOCKS_PATH, INSTANCES_PATH):
            call(nodes[0], f"/v1/znodes{path}?parents=true", "")

        # Each client starts at one of the nodes in service, but knows all voters.
        orders = [[*VOTERS[VOTERS.index(node) :], *VOTERS[: VOTERS.index(node)]] for node in nodes]
        self.subscribers = [Subscriber(order) for order in orders]
        self.etcd_locks = [EtcdLock(order) for order in orders]

        # Spread the pings evenly, so that the result does not depend on when a fault begins.
        self.sessions: list[JavaLikeClient] = []
        for role in ROLES_PER_NODE:
            for order in orders:
                self.sessions.append(JavaLikeClient(len(self.sessions), role, order))
                time.sleep(PING_AFTER_S / len(ROLES_PER_NODE) / len(orders))
        wait_until("all sessions exist", lambda: all(session.is_established for session in self.sessions))
        wait_until("all streams are open", lambda: all(stream.is_subscribed for stream in self.subscribers))

        self.first_term = self.read_term()
        self.started_at = time.monotonic()
        self.reads = Poller(cluster, f"/v1/znodes{CONFIG_PATH}", REQUEST_INTERVAL_S)
        self.liveness = Poller(cluster, "/healthz", HEALTH_INTERVAL_S)
        self.readiness = {path: Poller(cluster, path, HEALTH_INTERVAL_S) for path in ("/readyz", "/readyz?stale=true")}
        self.writes = None
        if write_bytes is not None:
            self.writes = Poller(cluster, WRITE_PATH, REQUEST_INTERVAL_S, "x" * write_bytes)

    def read_term(self) -> int:
        return max(int(self.cluster.system.status(node)["term"]) for node in self.cluster.in_service)

    def finish(self, should_clients_move: bool = False, may_lock_holders_leave: bool = False) -> list[Row]:
        """Stops the requests, waits until the cluster has recovered, and returns all rows.

        If `should_clients_move`, one node was at fault, and was right to disconnect its clients.
        If `may_lock_holders_leave`, the nodes could not confirm heartbeats for a while. Guarantee 17
        then makes them hold back their replies to lock holders, who may give up their connections.
        """
        ended_at = time.monotonic()
        pollers = [self.reads, self.liveness, *self.readiness.values(), *([self.writes] if self.writes else [])]
        for poller in pollers:
            poller.stopping.set()

        recovery_s = time_until(lambda: all(map(accepts_write, self.cluster.in_service)), RECOVERY_TIMEOUT_S)
        for poller in pollers:
            poller.stop()

        # A client only learns that its session has expired when it reaches a node again.
        recovered_at = time.monotonic()
        time_until(partial(self.know_their_fate, recovered_at), RECOVERY_TIMEOUT_S)

        elections = self.read_term() - self.first_term
        return [
            *self.request_rows(ended_at),
            *self.zookeeper_rows(recovered_at, should_clients_move, may_lock_holders_leave),
            *self.etcd_and_stream_rows(is_judged=not should_clients_move),
            *self.health_rows(),
            Row("Rise of the term", elections, str(elections), margin=2, is_judged=not should_clients_move),
            rows.duration("All nodes accept writes afterwards", recovery_s),
        ]

    def know_their_fate(self, since: float) -> bool:
        """Returns whether every session and lease has been confirmed or lost after `since`."""
        sessions_know = all(session.has_expired or session.last_reply_at > since for session in self.sessions)
        return sessions_know and all(lock.is_lost or lock.renewed_at > since for lock in self.etcd_locks)

    def request_rows(self, ended_at: float) -> list[Row]:
        result = [
            rows.failures("HTTP reads that failed", *self.reads.count_failures()),
            rows.latency("HTTP reads", self.reads.latencies_s(), 50),
        ]
        if self.writes:
            samples = [Sample(outcome.ended_at, outcome.is_ok) for outcome in self.writes.outcomes]
            result += [
                rows.failures("HTTP writes that failed", *self.writes.count_failures()),
                rows.latency("HTTP writes", self.writes.latencies_s(), 50),
                rows.duration("Longest time without a write", longest_gap(samples, self.started_at, ended_at)),
            ]
        return result

    def zookeeper_rows(self, recovered_at: float, should_clients_move: bool, may_lock_holders_leave: bool) -> list[Row]:
        lock_holders = [session for session in self.sessions if session.role is Role.LOCK_HOLDER]
        others = [session for session in self.sessions if session.role is not Role.LOCK_HOLDER]
        groups = [
            ("ZooKeeper lock holders", lock_holders, not (should_clients_move or may_lock_holders_leave)),
            ("Other ZooKeeper clients", others, not should_clients_move),
        ]

        result = []
        for name, group, is_judged in groups:
            dropped = sum(session.disconnects > 0 for session in group)
            lost = sum(session.has_expired or session.last_reply_at < recovered_at for session in group)
            result.append(rows.disconnects(f"{name} disconnected", dropped, len(group), is_judged))
            result.append(rows.losses(f"{name} that lost their session", lost, len(group)))

        latencies_s = [sample for session in self.sessions for sample in session.read_latencies_s]
        failed = sum(session.failed_reads for session in self.sessions)
        result.append(rows.failures("ZooKeeper reads that failed", failed, failed + len(latencies_s)))
        result.append(rows.latency("ZooKeeper reads", latencies_s, 90))
        return result

    def etcd_and_stream_rows(self, is_judged: bool) -> list[Row]:
        lost = sum(lock.is_lost for lock in self.etcd_locks)
        dropped = sum(subscriber.disconnects > 0 for subscriber in self.subscribers)
        return [
            rows.losses("etcd locks lost", lost, len(self.etcd_locks)),
            rows.disconnects("HTTP streams disconnected", dropped, len(self.subscribers), is_judged),
        ]

    def health_rows(self) -> list[Row]:
        unhealthy = {outcome.node for outcome in self.liveness.outcomes if not outcome.is_ok}
        result = [
            rows.losses("Nodes that crashed", self.cluster.count_crashes(), len(self.cluster.processes)),
            rows.losses("Nodes that failed /healthz", len(unhealthy), len(VOTERS)),
        ]

        # A single node that is not ready does no harm, because a load balancer avoids it.
        for path, poller in self.readiness.items():
            result.append(rows.failures(f"Checks of {path} that all nodes failed", *poller.count_failed_rounds()))
        return result
