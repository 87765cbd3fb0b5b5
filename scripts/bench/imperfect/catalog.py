"""The list of conditions."""

import enum
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from rollout.trial import Plan, deploy

from . import load, scenarios, secured
from .clients import SMALL_WRITE_BYTES
from .cluster import Setup
from .rows import Row


class Load(enum.Enum):
    """How much CPU time a condition needs, which decides what may run beside it."""

    # Both binaries run simultaneously, beside other conditions.
    LIGHT = enum.auto()
    # Both binaries run simultaneously, and the nodes of each get a fixed share of a CPU.
    LIMITED = enum.auto()
    # Each binary has the machine to itself.
    HEAVY = enum.auto()


@dataclass(frozen=True)
class Condition:
    name: str
    description: str
    run: Callable[[Setup], list[Row]]
    load: Load = Load.LIGHT


# Conditions start in this order. The longest come first, so that the others can run beside them.
CONDITIONS = (
    Condition(
        "storage-outage",
        "Shared storage stalls for 135 s, while clients write.",
        partial(scenarios.all_disks_stall, stall_s=135, write_bytes=SMALL_WRITE_BYTES),
    ),
    Condition(
        "join-slow-link",
        "A new node loads 5 MB over 2 Mbit/s, with 1.5 s of queueing.",
        partial(scenarios.new_node_joins, is_flapping=False),
    ),
    Condition(
        "join-flapping-link",
        "A new node loads 5 MB over 2 Mbit/s, and its link to the leader is down for 3 s of every 6 s.",
        partial(scenarios.new_node_joins, is_flapping=True),
    ),
    Condition(
        "syncs-400ms",
        "Every sync takes 400 ms, and one takes 4.5 s.",
        partial(scenarios.slow_disks, sync_ms=400),
    ),
    Condition(
        "syncs-1s",
        "Every sync takes 1 s, and one takes 4.5 s.",
        partial(scenarios.slow_disks, sync_ms=1000),
    ),
    Condition(
        "idle-disks-stall",
        "All disks stall for 15 s, and nobody writes.",
        partial(scenarios.all_disks_stall, stall_s=15, write_bytes=None),
    ),
    Condition(
        "maintenance-leader",
        "One node is down, the leader's disk stalls for 5 s, and nobody writes.",
        partial(scenarios.disk_stalls_during_maintenance, is_at_leader=True),
    ),
    Condition(
        "maintenance-follower",
        "One node is down, the other follower's disk stalls for 5 s, and nobody writes.",
        partial(scenarios.disk_stalls_during_maintenance, is_at_leader=False),
    ),
    Condition("leader-disk-hangs", "The leader's disk hangs, while clients write.", scenarios.leader_disk_hangs),
    Condition("mtu-everywhere", "The MTU is wrong on all links, and writes are small.", scenarios.wrong_mtu_everywhere),
    Condition("mtu-at-leader", "The MTU is wrong at the leader, and writes are large.", scenarios.wrong_mtu_at_leader),
    Condition("links-pause", "All links pause for 2 s.", scenarios.all_links_pause),
    Condition("distant-nodes", "The round trip between nodes takes 100 ms.", scenarios.distant_nodes),
    Condition(
        "tls-relay",
        "With TLS and round trips of 150 ms, the link between the leader and a follower breaks.",
        scenarios.distant_link_breaks,
    ),
    Condition("relay-leaves", "One link is broken, and `roost leave` names the relay.", scenarios.only_relay_leaves),
    Condition("rolling-restart", "Each node restarts in turn.", partial(scenarios.rolling_restart, is_upgrade=False)),
    Condition(
        "rolling-upgrade",
        "Each node of a cluster that runs OLD restarts in turn with the column's binary.",
        partial(scenarios.rolling_restart, is_upgrade=True),
    ),
    Condition("quiet", "Nothing fails, and nobody writes.", scenarios.quiet),
    Condition(
        "second-writer",
        "One client writes as fast as it can, beside the usual clients.",
        load.bulk_and_second_writer,
        Load.HEAVY,
    ),
    Condition(
        "second-writer-disks",
        "Every sync takes 10 ms, and one client writes as fast as it can, beside the usual clients.",
        partial(load.bulk_and_second_writer, in_flight=load.BULK_CLIENTS_DELAYED, sync_ms=10),
        Load.HEAVY,
    ),
    Condition(
        "second-writer-far",
        "The round trip between nodes takes 50 ms, and one client writes as fast as it can, beside the usual clients.",
        partial(load.bulk_and_second_writer, in_flight=load.BULK_CLIENTS_DELAYED, round_trip_ms=50),
        Load.HEAVY,
    ),
    Condition(
        "deployment",
        "100 of 1,000 instances are replaced, while the libraries call them and six clients follow the complete list.",
        partial(deploy, plan=Plan(instances=1000, replaced=100, parallel=25, consumers_per_language=1, list_readers=6)),
        Load.HEAVY,
    ),
    Condition(
        "secured-restart",
        "With TLS and a generated password for each service, all nodes are killed and restarted.",
        partial(secured.restart, are_passwords_chosen=False),
        Load.HEAVY,
    ),
    Condition(
        "chosen-passwords",
        "With TLS and a chosen password for each service, all nodes are killed and restarted.",
        partial(secured.restart, are_passwords_chosen=True),
        Load.HEAVY,
    ),
    Condition(
        "storm",
        "ZooKeeper clients all register at once and then reconnect, while the nodes share a third of a core.",
        load.reconnect_storm,
        Load.LIMITED,
    ),
)

BY_NAME = {condition.name: condition for condition in CONDITIONS}
