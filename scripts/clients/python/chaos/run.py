"""Starts the cluster and its applications, and takes them through the faults."""

import contextlib
import pathlib
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass

from balancer_network import enter_own_network

from .balancer import ENDPOINT, DelayingBalancer, Request
from .cluster import SecuredCluster, eventually
from .flood import evict_results
from .history import History
from .primaries import Primaries
from .writers import Call, slowed_down, start_writers

METHODS = {"set": "PUT", "create": "POST", "delete": "DELETE"}
# A debug build catches up with a flood sooner from the log than from a snapshot.
NO_SNAPSHOTS = "raft.snapshot_log_bytes = 1073741824"


@dataclass(frozen=True)
class Durations:
    # The timeout of the writers' calls.
    call_s: int
    # The least that a fault lasts.
    fault_s: int


# A fault outlasts a call, and the ten seconds for which its write can still land.
SHORT = Durations(call_s=5, fault_s=17)
# Calls have the libraries' default timeout, and a fault also outlasts the timeouts of the balancer.
LONG = Durations(call_s=15, fault_s=75)


class Run:
    def __init__(self, durations: Durations, cleanup: contextlib.ExitStack) -> None:
        self._durations = durations
        self._freezes: list[tuple[float, float]] = []
        self._started_at = time.time()

        enter_own_network()
        directory = pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.cluster = SecuredCluster(directory, cleanup, "" if durations is LONG else NO_SNAPSHOTS)
        self.history = History(self.cluster)
        self.balancer = DelayingBalancer(self.cluster, cleanup)
        self.primaries = Primaries(self.cluster, self.balancer, self.history)
        self.writers = start_writers(self.cluster, durations.call_s)
        self._wait_for_progress()

    def inject_faults(self) -> None:
        cluster = self.cluster
        is_long = self._durations is LONG

        self.primaries.start(is_direct=False)
        self._depose_primaries()
        self.primaries.start(is_direct=True)

        # This fault comes first, because the libraries avoid a node that has failed, and may then all use the same one.
        # A flood takes most of the run's CPU time, so the delayed requests share it.
        fault = self._fault("requests are delayed, and a follower is cut off")
        with fault, self._delayed_writes(), cluster.cut_off(cluster.follower()):
            self._keep_writing(floods=True)

        with self._fault("the quorum is lost"), cluster.cut_off(cluster.leader(), cluster.follower()):
            time.sleep(self._durations.fault_s)
        with self._fault("the leader is cut off"), cluster.cut_off(cluster.leader()):
            self._keep_writing(floods=is_long)

        if is_long:
            with self._fault("the leader is frozen"), self._frozen(cluster.leader()):
                self._keep_writing(floods=True)
            with self._fault("a follower is frozen"), self._frozen(cluster.follower()):
                self._keep_writing(floods=True)
            self._depose_primaries()

    def was_held(self, call: Call) -> bool:
        """Returns whether the request may have waited where no node can tell its age."""
        sent = (METHODS[call.write.op], call.write.path, call.write.data.encode())
        if any((request.method, request.path, request.body) == sent for request in self.balancer.delayed):
            return True
        return any(call.started_at < end and call.ended_at > start for start, end in self._freezes)

    def format_time(self, moment: float) -> str:
        return f"{moment - self._started_at:.1f} s"

    def _log(self, message: str) -> None:
        print(f"{self.format_time(time.time()):>9}  {message}", flush=True)

    def _depose_primaries(self) -> None:
        self._log("each primary is cut off in turn")
        self.primaries.depose_each()

    @contextlib.contextmanager
    def _fault(self, name: str) -> Iterator[None]:
        self._log(name)
        yield

        self._log("the fault has ended")
        self.cluster.wait_until_all_pass("/readyz")
        self.primaries.wait_for_primary(name)

        # A node sends its writes in order. Once a new one has succeeded there, all that it had kept have landed.
        self._wait_for_progress()
        self.history.update()

    @contextlib.contextmanager
    def _frozen(self, node: int) -> Iterator[None]:
        start = time.time()
        with self.cluster.frozen(node):
            yield
        self._freezes.append((start, time.time()))

    @contextlib.contextmanager
    def _delayed_writes(self) -> Iterator[None]:
        """Delays one attempt to set the value, and one to create a job, for each writer behind the balancer."""
        folders = [writer.folder for writer in self.writers if writer.route.endpoints == ENDPOINT]
        remaining = {(method, folder) for method in ("PUT", "POST") for folder in folders}

        def is_first(request: Request) -> bool:
            kind = (request.method, request.path.partition("/job-")[0])
            is_remaining = kind in remaining
            remaining.discard(kind)
            return is_remaining

        with self.balancer.delaying(is_first):
            eventually(lambda: not remaining, "the writes to delay")
            self._wait_for_progress()
            yield

    def _keep_writing(self, *, floods: bool) -> None:
        """Lets a fault last, during which the majority has to serve its clients."""
        end = time.monotonic() + self._durations.fault_s

        # The calls that the fault has interrupted end first, so that the flood evicts their results.
        self._wait_for_progress()
        if floods:
            self._log("the flood starts")
            with slowed_down(self.writers):
                evict_results(self.cluster, self.history)
            self._log("all earlier idempotency results are evicted")

        time.sleep(max(end - time.monotonic(), 0))
        self._wait_for_progress()

    def _wait_for_progress(self) -> None:
        since = time.time()
        for writer in self.writers:
            if writer.route.only_node in (None, *self.cluster.healthy):
                writer.wait_for_progress(since)
