"""How often a ZooKeeper client at a follower misses a write that the leader has acknowledged."""

import contextlib
import time
from collections.abc import Iterator

from deploy import Cluster
from shared_cluster.clients import ZooKeeperClient

from .leaders import find_leader

SESSION_S = 30
PROBES_PER_FOLLOWER = 50
PROBE_INTERVAL_S = 0.01


@contextlib.contextmanager
def connect(cluster: Cluster, number: int) -> Iterator[ZooKeeperClient]:
    host, port = cluster.env["ROOST_ZK"].split(",")[number - 1].split(":")
    client = ZooKeeperClient((host, int(port)), host, SESSION_S)
    try:
        yield client
    finally:
        client.disconnect()


def measure_stale_percent(cluster: Cluster) -> float:
    """Creates znodes at the leader, and looks for each at a follower as soon as it is acknowledged."""
    leader = find_leader(cluster)
    missed = []

    # The leader tells one follower before the other, so both take part.
    for follower in {1, 2, 3} - {leader}:
        with connect(cluster, leader) as writer, connect(cluster, follower) as reader:
            for _ in range(PROBES_PER_FOLLOWER):
                path = f"/probe-{time.monotonic_ns()}"
                writer.create(path, b"", is_ephemeral=False)
                missed.append(not reader.exists(path))
                time.sleep(PROBE_INTERVAL_S)
    return 100 * sum(missed) / len(missed)
