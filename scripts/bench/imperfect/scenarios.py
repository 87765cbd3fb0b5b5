"""What happens to a cluster in each condition with light load. Every function returns its rows."""

import base64
import itertools
import os
import subprocess
import time
from functools import partial

from partial_network.network import host
from partial_network.systems import Roost
from partial_network.trial import wait_until
from shared_cluster.clients import encode_key

from . import etcd, links, rows
from .clients import Clients, accepts_write, time_until
from .cluster import NEW_NODE, VOTERS, Cluster, Setup, call, responds
from .delay import DelayedLinks
from .disks import slow_syncs, stalled_syncs
from .rows import Row

ALL_LINKS = list(itertools.combinations(VOTERS, 2))
# How long a lasting fault is observed.
FAULT_S = 20
# How long the clients are observed after a brief fault, whose effects can come later.
AFTERMATH_S = 4
# Far more than one packet.
LARGE_WRITE_BYTES = 20_000

STATE_BYTES = 5_000_000
STATE_ZNODES = 50
# At 2 Mbit/s, the transfer itself takes 21 s.
JOIN_TIMEOUT_S = 60


def quiet(setup: Setup) -> list[Row]:
    cluster = Cluster(setup, uses_real_disk=True)
    clients = Clients(cluster, write_bytes=None)

    before = cluster.bytes_written()
    time.sleep(FAULT_S)
    written = cluster.bytes_written() - before

    return [*clients.finish(), rows.size("Written to disk per node and second", written / len(VOTERS) / FAULT_S)]


def rolling_restart(setup: Setup, is_upgrade: bool) -> list[Row]:
    cluster = Cluster(setup, binary=setup.old if is_upgrade else setup.binary)
    clients = Clients(cluster)

    for node in reversed(cluster.leader_first()):
        cluster.restart(node)
        time.sleep(AFTERMATH_S)
    return clients.finish()


def slow_disks(setup: Setup, sync_ms: int) -> list[Row]:
    cluster = Cluster(setup)
    clients = Clients(cluster)
    disks = list(cluster.disks.values())

    with slow_syncs(disks, sync_ms):
        time.sleep(4)
        with stalled_syncs(disks):
            time.sleep(4.5)
        time.sleep(FAULT_S)
    return clients.finish()


def all_disks_stall(setup: Setup, stall_s: int, write_bytes: int | None) -> list[Row]:
    cluster = Cluster(setup)
    clients = Clients(cluster, write_bytes)

    with stalled_syncs(list(cluster.disks.values())):
        time.sleep(stall_s)
    return clients.finish()


def disk_stalls_during_maintenance(setup: Setup, is_at_leader: bool) -> list[Row]:
    cluster = Cluster(setup)
    leader, follower, stopped = cluster.leader_first()
    cluster.stop(stopped)
    clients = Clients(cluster, write_bytes=None)

    with stalled_syncs([cluster.disks[leader if is_at_leader else follower]]):
        time.sleep(5)
    time.sleep(AFTERMATH_S)
    return clients.finish()


def leader_disk_hangs(setup: Setup) -> list[Row]:
    cluster = Cluster(setup)
    clients = Clients(cluster)
    leader = cluster.leader_first()[0]

    # The faulty node may reject requests. What matters is that the other two serve them.
    cluster.in_service.remove(leader)
    with stalled_syncs([cluster.disks[leader]]):
        time.sleep(FAULT_S)
    return clients.finish(should_clients_move=True)


def wrong_mtu_at_leader(setup: Setup) -> list[Row]:
    cluster = Cluster(setup)
    clients = Clients(cluster, LARGE_WRITE_BYTES)
    leader, *followers = cluster.leader_first()

    # As above, only the other two nodes have to serve requests.
    cluster.in_service.remove(leader)
    with links.wrong_mtu([(leader, follower) for follower in followers]):
        time.sleep(FAULT_S)
    return clients.finish(should_clients_move=True)


def wrong_mtu_everywhere(setup: Setup) -> list[Row]:
    clients = Clients(Cluster(setup))

    with links.wrong_mtu(ALL_LINKS):
        time.sleep(FAULT_S)
    return clients.finish()


def all_links_pause(setup: Setup) -> list[Row]:
    cluster = Cluster(setup)
    delayed_links = DelayedLinks(ALL_LINKS)
    clients = Clients(cluster)

    delayed_links.pause(2)
    time.sleep(AFTERMATH_S)
    return clients.finish(may_lock_holders_leave=True)


def distant_nodes(setup: Setup) -> list[Row]:
    cluster = Cluster(setup)
    DelayedLinks(ALL_LINKS, round_trip_ms=100)
    clients = Clients(cluster)

    time.sleep(FAULT_S)
    return clients.finish()


def distant_link_breaks(setup: Setup) -> list[Row]:
    cluster = Cluster(setup, uses_tls=True)
    DelayedLinks(ALL_LINKS, round_trip_ms=150)
    clients = Clients(cluster)
    leader, follower, _relay = cluster.leader_first()

    with links.cut([(leader, follower)]):
        cut_at = time.monotonic()
        relay_s = time_until(lambda: all(map(accepts_write, (follower, leader))), FAULT_S)
        time.sleep(max(0, cut_at + FAULT_S - time.monotonic()))

    relay = rows.duration("Both ends of the link accept writes", relay_s, is_required=True)
    return [relay, *clients.finish(should_clients_move=True)]


def only_relay_leaves(setup: Setup) -> list[Row]:
    cluster = Cluster(setup)
    leader, follower, relay = cluster.leader_first()

    with links.cut([(leader, follower)]):
        # Versions before 0.8.0 do not relay, so this may time out.
        time_until(partial(accepts_write, follower), 10)
        leave = subprocess.run(cluster.command(leader, "leave", "--node", str(relay)), check=False)

        # The operator switches off a node that has left, and so it cannot keep relaying.
        if leave.returncode == 0:
            cluster.stop(relay)
        write_s = time_until(lambda: all(map(accepts_write, (leader, follower))), 10)

    return [
        rows.remark("Exit status of `roost leave`", str(leave.returncode)),
        rows.duration("The other nodes accept writes", write_s, is_required=True),
    ]


def store_state_in_snapshot(cluster: Cluster, leader: int) -> None:
    """Writes the state, and makes the leader purge it from its log, as in a cluster of some age."""
    znode_bytes = STATE_BYTES // STATE_ZNODES
    for number in range(STATE_ZNODES):
        # Random data, so that compression could not make the transfer much shorter.
        data = base64.b85encode(os.urandom(znode_bytes))[:znode_bytes].decode()
        call(leader, f"/v1/znodes/state-{number}", data)
    last_index = cluster.system.status(leader)["applied"]

    # A node takes a snapshot when its log is larger than its state, so keep overwriting one key.
    filler = {"key": encode_key("filler"), "value": encode_key("x" * znode_bytes)}

    def write_filler_and_check() -> bool:
        etcd.call(leader, "kv/put", filler)
        return bool((cluster.system.status(leader)["purged"] or 0) >= last_index)

    wait_until("the leader has purged its log", write_filler_and_check)


def new_node_joins(setup: Setup, is_flapping: bool) -> list[Row]:
    cluster = Cluster(setup, settings=["raft.snapshot_log_bytes = 1048576", "raft.log_entries_kept = 1"])
    leader = cluster.leader_first()[0]
    store_state_in_snapshot(cluster, leader)

    cluster.add_node(NEW_NODE)
    wait_until("the new node runs", partial(responds, NEW_NODE, "/healthz"))
    DelayedLinks([(voter, NEW_NODE) for voter in VOTERS], bits_per_s=2e6, queue_s=0.1 if is_flapping else 1.5)
    clients = Clients(cluster)

    addresses = ["--peer", f"{host(NEW_NODE)}:{Roost.PEER_PORT}", "--http", f"{host(NEW_NODE)}:{Roost.HTTP_PORT}"]
    subprocess.Popen(cluster.command(leader, "join", "--learner", "--node", str(NEW_NODE), *addresses))
    if is_flapping:
        links.flap((leader, NEW_NODE), up_s=3, down_s=3)

    last_znode = f"/v1/znodes/state-{STATE_ZNODES - 1}?consistency=stale"
    load_s = time_until(partial(responds, NEW_NODE, last_znode), JOIN_TIMEOUT_S)
    return [rows.duration("The new node has the state", load_s, is_required=True), *clients.finish()]
