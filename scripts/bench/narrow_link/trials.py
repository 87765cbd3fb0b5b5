"""What happens to a cluster whose node 3 is behind a narrow link. Node 1 is the leader."""

import subprocess
import threading
import time
from collections.abc import Callable
from functools import partial

from imperfect.cluster import NEW_NODE, VOTERS, Setup
from partial_network.catalog import Fault
from partial_network.network import host, set_broken_links
from partial_network.systems import Roost
from partial_network.trial import wait_until

from .cluster import NarrowCluster, Writers, time_until

MB = 1_000_000
SLOW = 3


class Trial:
    """Prints the findings of one trial, and remembers whether all of them were as expected."""

    def __init__(self, setup: Setup, old_nodes: list[int]) -> None:
        self.setup = setup
        self.old_nodes = old_nodes
        self.has_passed = True

    def start_cluster(self, disk_mib: int | None = None) -> NarrowCluster:
        return NarrowCluster(self.setup, self.old_nodes, disk_mib)

    def expect(self, is_met: bool, finding: str) -> None:
        self.has_passed = self.has_passed and is_met
        print(f"  {'ok    ' if is_met else 'FAILED'}  {finding}", flush=True)

    def expect_in_time(self, what: str, condition: Callable[[], bool], limit_s: float) -> None:
        took_s = time_until(condition, limit_s)
        took = "never" if took_s is None else f"after {took_s:.0f} s"
        self.expect(took_s is not None, f"{what} {took} (limit: {limit_s:.0f} s)")

    def expect_output(self, cluster: NarrowCluster, node: int, command: str, phrase: str) -> None:
        """Checks that `roost COMMAND` names the transfer, and gives no advice that would do harm."""
        result = cluster.run(node, *command.split())
        output = result.stdout + result.stderr
        harmful = ("cannot reach a quorum", "restore", "roost transfer", "raft.election_ms")
        is_met = phrase in output and not any(words in output for words in harmful)

        line = next((line for line in output.splitlines() if phrase in line), "") if is_met else f"\n{output}"
        self.expect(is_met, f"`roost {command}` at node {node}: {line}")

    def expect_no_detours(self, cluster: NarrowCluster) -> None:
        detours = cluster.count_detours()
        self.expect(detours == 0, f"{detours} detours")


def return_to_large_state(cluster: NarrowCluster) -> Writers:
    """Makes the slow node return to 18 MB that it can only get from a snapshot, over 1 MB/s."""
    cluster.stop(SLOW)
    cluster.store("state", 180, 100_000)
    writers = Writers(per_s=300, values=5, value_bytes=20)
    cluster.wait_for_purge()

    cluster.start_behind(SLOW, MB)
    return writers


def long_snapshot(trial: Trial) -> None:
    """A snapshot takes 19 s, while clients make 300 small transactions per second."""
    cluster = trial.start_cluster()
    return_to_large_state(cluster)

    trial.expect_in_time("the node is ready", partial(cluster.is_ready, SLOW), 3 * 19)
    trial.expect_no_detours(cluster)


def brief_block(trial: Trial) -> None:
    """A firewall blocks the leader's connections for 5.5 s. A snapshot takes 19 s, but 190 s through node 2."""
    cluster = trial.start_cluster()
    cluster.stop(SLOW)
    cluster.store("state", 180, 100_000)
    writers = Writers(per_s=300, values=5, value_bytes=20)
    cluster.wait_for_purge()
    writers.stopped.set()

    # The transfer has to start on a connection that the leader has opened, or it would survive.
    cluster.narrow_links(SLOW, {1: MB, 2: MB // 10})
    set_broken_links(VOTERS, Fault.BLOCK, [(SLOW, 1), (SLOW, 2), (2, SLOW)])
    cluster.start(SLOW)
    wait_until("the transfer has started", lambda: "receiving a snapshot" in cluster.log(SLOW))

    for blocked, length_s in (([], 6), ([(1, SLOW)], 5.5)):
        set_broken_links(VOTERS, Fault.BLOCK, blocked)
        time.sleep(length_s)
    set_broken_links(VOTERS, Fault.BLOCK, [])

    trial.expect_in_time("the snapshot arrives", lambda: "received a snapshot" in cluster.log(SLOW), 2 * 19)
    trial.expect("stopped sending a snapshot" in cluster.log(1), "the block has broken a transfer")


def never_keeps_up(trial: Trial, is_learner: bool) -> None:
    """Clients overwrite one value at 2 MB/s, the link carries 0.5 MB/s, and disks have 160 MiB."""
    cluster = trial.start_cluster(disk_mib=160)
    slow = NEW_NODE if is_learner else SLOW
    if is_learner:
        cluster.add_node(NEW_NODE)
        join(cluster).wait()
    cluster.narrow(slow, MB // 2)
    writers = Writers(per_s=50, values=1, value_bytes=40_000)

    rates, free_bytes = [], []
    for _ in range(12):
        start = time.monotonic()
        while time.monotonic() < start + 10:
            free_bytes.append(cluster.free_bytes(1))
            time.sleep(0.2)
        rates.append(writers.rate_since(start))

    snapshots = cluster.log(slow).count("receiving a snapshot")
    trial.expect(min(rates) >= 40, f"at least {min(rates):.1f} of 50 writes per second in every 10 s")
    trial.expect(min(free_bytes) >= 40 << 20, f"at least {min(free_bytes) >> 20} MiB free at the leader")
    trial.expect(cluster.count_crashes() == 0, f"{cluster.count_crashes()} nodes have exited")
    trial.expect(snapshots <= 10, f"{snapshots} snapshots in two minutes")

    writers.stopped.set()
    trial.expect_in_time("without writes, the node is ready", partial(cluster.is_ready, slow), 60)
    trial.expect_no_detours(cluster)


def restart_check(trial: Trial) -> None:
    """A follower has missed 8 MB in 80 writes, and returns over 2 Mbit/s."""
    cluster = trial.start_cluster()
    cluster.stop(SLOW)
    cluster.store("state", 80, 100_000)
    cluster.start_behind(SLOW, MB // 4)

    trial.expect_in_time("doctor sees progress", lambda: "is gaining" in cluster.run(1, "doctor").stdout, 15)
    for node in (1, 2):
        # This is the timeout that the Helm chart uses.
        trial.expect_output(cluster, node, "restart-check --node 2 --timeout 4s", "node 3 is catching up")
    trial.expect_output(cluster, 2, "status", "node 3 is catching up")

    def approves() -> bool:
        return cluster.run(1, "restart-check", "--node", "2").returncode == 0

    trial.expect_in_time("the restart is approved", approves, 2 * 32)
    cluster.stop(2)
    start = time.monotonic()
    cluster.store("after", 1, 10)
    took_s = time.monotonic() - start
    trial.expect(took_s < 5, f"a write then takes {took_s:.1f} s")
    trial.expect_no_detours(cluster)


def quorum_waits(trial: Trial) -> None:
    """A follower is receiving a snapshot, and the other follower dies."""
    cluster = trial.start_cluster()
    writers = return_to_large_state(cluster)
    trial.expect_in_time("status sees the snapshot", lambda: "(snapshot: " in cluster.run(1, "status").stdout, 10)
    cluster.kill(2)

    trial.expect_output(cluster, 1, "status", "writes are waiting for a transfer: node 3")
    trial.expect_output(cluster, 1, "doctor", "writes are waiting for a transfer: node 3")
    trial.expect_output(cluster, SLOW, "status", "writes are waiting for a transfer: node 3")

    written = len(writers.acknowledged_at)
    trial.expect_in_time("writes resume", lambda: len(writers.acknowledged_at) > written, 2 * 19)


def large_write(trial: Trial) -> None:
    """All nodes are up, and writes of 1 MB have to cross links of 1 Mbit/s."""
    cluster = trial.start_cluster()
    for node in (2, 3):
        cluster.narrow(node, MB // 8)

    def is_pending() -> bool:
        status = cluster.system.status(1)
        return bool(status["last_log"] > status["committed"])

    for node, command in ((1, "status"), (1, "doctor"), (2, "doctor")):
        # The command takes several seconds, and must end before the writes do.
        for number in range(2):
            threading.Thread(target=cluster.store, args=[f"{command}-{node}-{number}", 1, MB - 1_000]).start()
        time_until(is_pending, 5)
        trial.expect_output(cluster, node, command, "writes are waiting for a transfer")
        trial.expect_in_time("the writes are committed", lambda: not is_pending(), 2 * 16)
    trial.expect_no_detours(cluster)


def join(cluster: NarrowCluster) -> subprocess.Popen[bytes]:
    addresses = ["--peer", f"{host(NEW_NODE)}:{Roost.PEER_PORT}", "--http", f"{host(NEW_NODE)}:{Roost.HTTP_PORT}"]
    time_until(lambda: cluster.run(NEW_NODE, "status").stdout != "", 30)
    command = cluster.command(1, "join", "--learner", "--node", str(NEW_NODE), *addresses)
    return subprocess.Popen(command, stdout=subprocess.DEVNULL)


def slow_join(trial: Trial) -> None:
    """A new node loads 5 MB over 0.28 Mbit/s, which takes 143 s."""
    cluster = trial.start_cluster()
    cluster.store("state", 50, 100_000)
    writers = Writers(per_s=300, values=5, value_bytes=20)
    cluster.wait_for_purge()
    writers.stopped.set()

    cluster.add_node(NEW_NODE)
    cluster.narrow(NEW_NODE, 35_000)
    joining = join(cluster)
    trial.expect_in_time("`roost join` ends", lambda: joining.poll() is not None, 2 * 143)
    trial.expect(joining.returncode == 0, f"its exit status is {joining.returncode}")

    # On such a link, a voter's first probe can fail before it learns of the transfer.
    detours = [cluster.log(node).count("using a detour") for node in VOTERS]
    trial.expect(max(detours) <= 1, f"no route flaps: the voters take {detours} detours")


TRIALS: dict[str, Callable[[Trial], None]] = {
    "long-snapshot": long_snapshot,
    "brief-block": brief_block,
    "never-keeps-up": partial(never_keeps_up, is_learner=False),
    "slow-learner": partial(never_keeps_up, is_learner=True),
    "restart-check": restart_check,
    "quorum-waits": quorum_waits,
    "large-write": large_write,
    "slow-join": slow_join,
}
