"""Delays the packets between nodes, without losing any.

Not every kernel has netem, so the packets take a detour through TUN devices and a thread.
"""

import collections
import fcntl
import os
import select
import struct
import threading
import time
from collections.abc import Sequence

from partial_network.network import host, inside, run_ip

# From <linux/if_tun.h>.
TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000

PACKET_BYTES_MAX = 65536
# The position of the last byte of the destination in an IPv4 header. That byte is the node's ID.
DESTINATION_NODE_OFFSET = 19


class DelayedLinks:
    """Carries all packets between `nodes` from the moment it is created."""

    def __init__(self, nodes: Sequence[int], round_trip_ms: int) -> None:
        self.delay_s = round_trip_ms / 2 / 1000
        self.paused_until = 0.0
        self.devices = {node: create_tun(node) for node in nodes}
        threading.Thread(target=self.forward, daemon=True).start()

        for node in nodes:
            routes = [f"route add {host(peer)} dev delay{node} src {host(node)}" for peer in nodes if peer != node]
            run_ip(routes, inside(node))

    def pause(self, seconds: float) -> None:
        """Holds back all packets, and returns when they flow again.

        Dropping them would make the pause longer than `seconds`, because TCP backs off.
        """
        self.paused_until = time.monotonic() + seconds
        time.sleep(seconds)

    def forward(self) -> None:
        in_transit: collections.deque[tuple[float, bytes]] = collections.deque()

        while True:
            timeout_s = max(0, in_transit[0][0] - time.monotonic()) if in_transit else None
            readable, _, _ = select.select(list(self.devices.values()), [], [], timeout_s)
            for device in readable:
                packet = os.read(device, PACKET_BYTES_MAX)
                # The kernel also sends IPv6 router solicitations on a new device.
                if packet[0] >> 4 == 4:
                    in_transit.append((max(time.monotonic(), self.paused_until) + self.delay_s, packet))

            while in_transit and in_transit[0][0] <= time.monotonic():
                _, packet = in_transit.popleft()
                os.write(self.devices[packet[DESTINATION_NODE_OFFSET]], packet)


def create_tun(node: int) -> int:
    """Creates a TUN device in the namespace of `node`, and returns its file descriptor."""
    name = f"delay{node}"
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))

    run_ip([f"link set {name} netns node{node}"])
    run_ip([f"link set {name} up"], inside(node))
    return device
