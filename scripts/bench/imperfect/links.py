"""Faults of the links between nodes. None of them affects the links to the clients."""

import contextlib
import pathlib
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence

from partial_network.catalog import Fault
from partial_network.network import host, inside, set_broken_links

Link = tuple[int, int]

# The largest packet that passes a link with the wrong MTU. The interfaces keep an MTU of 1500.
WRONG_MTU = 1200


@contextlib.contextmanager
def cut(links: Sequence[Link]) -> Iterator[None]:
    """Drops all packets on `links` during the block, in both directions."""
    nodes = {node for link in links for node in link}
    set_broken_links(nodes, Fault.CUT, list(links))
    yield
    set_broken_links(nodes, Fault.CUT, [])


def flap(link: Link, up_s: float, down_s: float) -> None:
    """Keeps cutting and repairing `link` from now on."""

    def repeat() -> None:
        while True:
            time.sleep(up_s)
            with cut([link]):
                time.sleep(down_s)

    threading.Thread(target=repeat, daemon=True).start()


@contextlib.contextmanager
def wrong_mtu(links: Sequence[Link]) -> Iterator[None]:
    """Drops large packets on `links` during the block, without telling their sender."""
    directions = [*links, *((second, first) for first, second in links)]
    for source, destination in directions:
        script = [
            "add table ip mtu",
            "add chain ip mtu input { type filter hook input priority 0; }",
            f"add rule ip mtu input ip saddr {host(source)} meta length > {WRONG_MTU} drop",
        ]
        subprocess.run([*inside(destination), "nft", "; ".join(script)], check=True)

    yield

    for node in {node for link in links for node in link}:
        subprocess.run([*inside(node), "nft", "delete table ip mtu"], check=True)


def use_loss_based_congestion_control(node: int) -> None:
    """Makes the node's TCP fill the queue of a slow link, as the usual default, CUBIC, does.

    Some machines default to BBR, which keeps queues short. Reno is the only algorithm that every
    kernel allows in a namespace.
    """
    setting = pathlib.Path("/proc/sys/net/ipv4/tcp_congestion_control")
    subprocess.run([*inside(node), "tee", setting], input=b"reno", stdout=subprocess.DEVNULL, check=True)
