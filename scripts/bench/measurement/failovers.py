"""How long writes pause when the leader fails, measured by failover.py."""

# mypy: allow-untyped-calls

import contextlib
import http.client
import io
import tempfile
import time
from collections.abc import Iterator
from typing import Any, ClassVar

import failover
from failover import ensemble  # type: ignore[attr-defined]

from .leaders import call_etcd, is_etcd_leader
from .library_failover import connect_to_leader
from .results import Figures
from .section import ROUNDS, Section, Sizes
from .systems import REAL_ETCD, REAL_ZOOKEEPER, ROOST, Bench, System
from .tables import Metric

ROOST_NODES = System(ROOST, "zookeeper", "roost")
AT_FOLLOWER = "client at a follower"
AT_LEADER = "library at the leader"
# What happens to the leader, by its name in failover.py.
# The shortest pause comes first, because a server that has just restarted can prolong it.
FAULTS = {"stopped": "shuts down gracefully", "killed": "is killed", "silent": "hangs"}

# An etcd follower does not resend a write that it has forwarded to a failed leader, and reports that
# only after 7 s. The client gives up much sooner, so that the pause shows the election instead.
ETCD_REQUEST_TIMEOUT_S = 0.2
RETRY_DELAY_S = 0.002


class EtcdClient:
    """The counterpart of `failover.Client` for etcd."""

    # A key, and a value of the same size as the ZooKeeper client's, in Base64.
    PUT: ClassVar[dict[str, str]] = {"key": "a2V5", "value": "eHh4" * 85 + "eA=="}

    def __init__(self, ports: list[int]) -> None:
        self.connection = http.client.HTTPConnection(ensemble.HOST, ports[0], timeout=ETCD_REQUEST_TIMEOUT_S)

    def connect(self) -> None:
        self.connection.connect()

    def create(self) -> None:
        """Does nothing, because the first write creates the key."""

    def write(self) -> bool:
        if call_etcd(self.connection, "/v3/kv/put", self.PUT) is not None:
            return True
        time.sleep(RETRY_DELAY_S)
        return False

    def close(self) -> None:
        self.connection.close()


class EtcdEnsemble(ensemble.Etcd):  # type: ignore[misc]
    def leader(self) -> int:
        """Returns the number of the server that leads, or 0 if none does."""
        for server in ensemble.SERVERS:
            with contextlib.closing(EtcdClient([self.client_ports[server]])) as client:
                if is_etcd_leader(client.connection):
                    return int(server)
        return 0


@contextlib.contextmanager
def start_cluster(bench: Bench, system: str) -> Iterator[Any]:
    """Runs three servers with their default settings."""
    with tempfile.TemporaryDirectory(dir=bench.scratch) as directory:
        if system == ROOST:
            cluster = ensemble.Roost(directory, True, bench.binary)
        else:
            cluster = (EtcdEnsemble if system == "etcd" else ensemble.ZooKeeper)(directory, True)

        try:
            cluster.start_all()
            yield cluster
        finally:
            cluster.stop_all()
            cluster.reserved.release()


def measure_pause_ms(cluster: Any, fault: str, client_type: Any) -> float:
    # ensemble.py takes a graceful shutdown for a crash, and prints the server's log.
    with contextlib.redirect_stderr(io.StringIO()):
        return round(float(failover.measure(cluster, fault, client_type)) * 1000, 1)


class Failovers(Section):
    NAME = "failover"
    TITLE = "Failover"
    TESTS: ClassVar[dict[str, tuple[System, ...]]] = {
        AT_FOLLOWER: (ROOST_NODES, REAL_ZOOKEEPER, REAL_ETCD),
        AT_LEADER: (ROOST_NODES,),
    }
    METRICS = (
        *(Metric(f"Pause when the leader {label} (ms)", AT_FOLLOWER, fault) for fault, label in FAULTS.items()),
        Metric("Pause when the leader hangs, and is the caller's own node (ms)", AT_LEADER, "silent"),
    )
    FULL: ClassVar[Sizes] = {"rounds": ROUNDS}
    QUICK: ClassVar[Sizes] = {"rounds": 1}
    # A server that has been killed comes back cold anyway.
    USES_WARM_CLUSTERS = False
    RUN_TIMEOUT_S = 120

    def measure(self, bench: Bench, test: str, system: System) -> Figures:
        with start_cluster(bench, system.server) as cluster:
            if test == AT_LEADER:
                client = connect_to_leader(cluster)
                return {"silent": measure_pause_ms(cluster, "silent", lambda _: client)}

            client_type = EtcdClient if system == REAL_ETCD else failover.Client
            return {fault: measure_pause_ms(cluster, fault, client_type) for fault in FAULTS}
