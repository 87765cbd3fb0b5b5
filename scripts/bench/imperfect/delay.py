"""Delays the packets between nodes, and limits their bandwidth.

The packets take a detour through TUN devices and a thread. Not every kernel has netem, and the
queue of tc's token bucket never fills, because TCP limits what it queues on its own machine.
"""

import collections
import fcntl
import heapq
import math
import os
import select
import struct
import threading
import time
from collections.abc import Sequence

from partial_network.network import host, inside, run_ip

from .links import Link

# From <linux/if_tun.h>.
TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000

PACKET_BYTES_MAX = 65536
# The positions of the last bytes of the addresses in an IPv4 header. Those are the nodes' IDs.
SOURCE_NODE_OFFSET = 15
DESTINATION_NODE_OFFSET = 19


class DelayedLinks:
    """Carries all packets on `links` from the moment it is created."""

    def __init__(
        self, links: Sequence[Link], round_trip_ms: int = 0, bits_per_s: float = math.inf, queue_s: float = 0
    ) -> None:
        """Each link carries `bits_per_s`, and drops packets once its queue exceeds `queue_s`."""
        self.delay_s = round_trip_ms / 2 / 1000
        self.bits_per_s = bits_per_s
        self.queue_s = queue_s
        self.paused_until = 0.0

        nodes = {node for link in links for node in link}
        self.devices = {node: create_tun(node) for node in nodes}
        # When the queue from each source to each destination will be empty.
        self.busy_until: collections.defaultdict[Link, float] = collections.defaultdict(float)
        # A heap of packets, ordered by when they arrive and then by when they were sent.
        self.in_transit: list[tuple[float, int, bytes]] = []
        threading.Thread(target=self.forward, daemon=True).start()

        for link in links:
            for node, peer in (link, link[::-1]):
                run_ip([f"route add {host(peer)} dev delay{node} src {host(node)}"], inside(node))

    def pause(self, seconds: float) -> None:
        """Holds back all packets, and returns when they flow again.

        Dropping them would make the pause longer than `seconds`, because TCP backs off.
        """
        self.paused_until = time.monotonic() + seconds
        time.sleep(seconds)

    def forward(self) -> None:
        while True:
            timeout_s = max(0, self.in_transit[0][0] - time.monotonic()) if self.in_transit else None
            readable, _, _ = select.select(list(self.devices.values()), [], [], timeout_s)
            for device in readable:
                self.enqueue(os.read(device, PACKET_BYTES_MAX))

            while self.in_transit and self.in_transit[0][0] <= time.monotonic():
                _, _, packet = heapq.heappop(self.in_transit)
                os.write(self.devices[packet[DESTINATION_NODE_OFFSET]], packet)

    def enqueue(self, packet: bytes) -> None:
        # The kernel also sends IPv6 router solicitations on a new device.
        if packet[0] >> 4 != 4:
            return

        link = (packet[SOURCE_NODE_OFFSET], packet[DESTINATION_NODE_OFFSET])
        queued_at = max(time.monotonic(), self.paused_until)
        if self.busy_until[link] - queued_at > self.queue_s:
            return

        self.busy_until[link] = max(self.busy_until[link], queued_at) + len(packet) * 8 / self.bits_per_s
        heapq.heappush(self.in_transit, (self.busy_until[link] + self.delay_s, time.monotonic_ns(), packet))


def create_tun(node: int) -> int:
    """Creates a TUN device in the namespace of `node`, and returns its file descriptor."""
    name = f"delay{node}"
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))

    run_ip([f"link set {name} netns node{node}"])
    run_ip([f"link set {name} up"], inside(node))
    return device
