"""How long writes pause when the leader fails, measured by failover.py."""

# mypy: allow-untyped-calls

import contextlib
import http.client
import io
import json
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from typing import Any, ClassVar

import failover
from failover import ensemble  # type: ignore[attr-defined]

from .programs import CURRENT, VERSIONS
from .results import Figures, Run
from .running import Bench, Clusters, run_in_sequence, take_turns
from .section import Section, Sizes
from .tables import Comparison, Table, format_spread, system_name, values_by_version

PEERS = ("zookeeper", "etcd")
# What happens to the leader, by its name in failover.py.
FAULTS = {"killed": "is killed", "stopped": "shuts down gracefully", "silent": "hangs"}

# An etcd follower does not resend a write that it has forwarded to a failed leader, and reports that
# only after 7 s. The client gives up much sooner, so that the pause shows the election instead.
ETCD_REQUEST_TIMEOUT_S = 0.2
RETRY_DELAY_S = 0.002


def call_etcd(connection: http.client.HTTPConnection, path: str, body: object) -> Any:
    """Returns the response of etcd's JSON gateway, or None if the request fails."""
    try:
        connection.request("POST", path, json.dumps(body))
        response = connection.getresponse()
        content = response.read()
    except (OSError, http.client.HTTPException):
        connection.close()
        return None
    return json.loads(content) if response.status == 200 else None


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
                status = call_etcd(client.connection, "/v3/maintenance/status", {})
            if status and status.get("leader") == status["header"]["member_id"]:
                return int(server)
        return 0


@contextlib.contextmanager
def start_cluster(bench: Bench, system: str) -> Iterator[Any]:
    """Runs three servers with their default settings."""
    with tempfile.TemporaryDirectory(dir=bench.scratch) as directory:
        if system in VERSIONS:
            cluster = ensemble.Roost(directory, True, bench.binaries[system])
        else:
            cluster = (EtcdEnsemble if system == "etcd" else ensemble.ZooKeeper)(directory, True)

        try:
            cluster.start_all()
            yield cluster
        finally:
            cluster.stop_all()
            cluster.reserved.release()


def measure_run(bench: Bench, run: Run, clusters: Clusters) -> Figures:
    cluster = clusters.get(run.system, partial(start_cluster, bench, run.system))

    # ensemble.py takes a graceful shutdown for a crash, and prints the server's log.
    with contextlib.redirect_stderr(io.StringIO()):
        pause_s = failover.measure(cluster, run.test, EtcdClient if run.system == "etcd" else failover.Client)
    return {"pause_ms": round(pause_s * 1000, 1)}


class Failovers(Section):
    NAME = "failover"
    TITLE = "Pause in writes (ms) when the leader"
    FULL: ClassVar[Sizes] = {"rounds": 5, "peer_rounds": 3}
    QUICK: ClassVar[Sizes] = {"rounds": 1, "peer_rounds": 1}

    def plan(self) -> list[Run]:
        runs = []
        for number in range(1, self.sizes["rounds"] + 1):
            systems = take_turns(self.versions, number)
            if number <= self.sizes["peer_rounds"]:
                systems += PEERS
            runs += [Run(fault, system, number) for fault in FAULTS for system in systems]
        return runs

    def measure(self, bench: Bench, runs: list[Run]) -> None:
        run_in_sequence(self.results, runs, partial(measure_run, bench))

    def table(self) -> Table:
        systems = (CURRENT, *PEERS)
        table = [["", *(system_name(self.results.setup, system) for system in systems)]]

        for fault, label in FAULTS.items():
            pauses = [[figures["pause_ms"] for figures in self.results.rounds(fault, system)] for system in systems]
            table.append([label, *(format_spread(values, 0) for values in pauses)])
        return table

    def comparisons(self) -> list[Comparison]:
        return [
            Comparison(f"Pause when the leader {label} (ms)", values_by_version(self.results, fault, "pause_ms"))
            for fault, label in FAULTS.items()
        ]
