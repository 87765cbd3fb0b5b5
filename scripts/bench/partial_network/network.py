"""A private network with a namespace for each node, and the nftables rules that break its links."""

import pathlib
import subprocess
from collections.abc import Iterable

from .catalog import Fault

# Runs a command in new network, mount and process namespaces. When the command or its parent ends,
# even by SIGKILL, the kernel removes every process, interface and mount inside them.
SANDBOX = (
    *("setpriv", "--pdeathsig", "KILL"),
    *("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"),
)
# A file system in memory that only exists inside the sandbox.
SCRATCH = pathlib.Path("/run")
SUBNET = "10.77.0"
# All servers listen on these ports, which are below those of outgoing connections.
SERVER_PORTS = "1-9999"


def host(node: int) -> str:
    return f"{SUBNET}.{node}"


def inside(node: int) -> list[str]:
    """Returns the prefix that runs a command in the namespace of `node`."""
    return ["nsenter", f"--net={SCRATCH}/netns/node{node}"]


def run_ip(commands: list[str], prefix: Iterable[str] = ()) -> None:
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def create(nodes: Iterable[int]) -> None:
    """Connects a namespace for each node to a bridge. The caller must be in the sandbox.

    The clients stay in the caller's namespace, whose address no rule ever matches.
    """
    subprocess.run(["mount", "--no-mtab", "-t", "tmpfs", "tmpfs", SCRATCH], check=True)
    run_ip(["link set lo up", "link add hub up type bridge", f"address add {SUBNET}.254/24 dev hub"])

    for node in nodes:
        run_ip(
            [
                f"netns add node{node}",
                f"link add port{node} type veth peer name eth0 netns node{node}",
                f"link set port{node} master hub up",
            ]
        )
        run_ip(["link set lo up", f"address add {host(node)}/24 dev eth0", "link set eth0 up"], inside(node))


def rule(fault: Fault, source: int) -> str:
    """Returns the rule that applies `fault` to the packets that arrive from `source`."""
    # These two match the port, not the SYN flag, so they also end the connections that `source` has
    # already opened. Otherwise, the fault would have no effect until a node happened to reconnect.
    if fault is Fault.BLOCK:
        return f"ip saddr {host(source)} tcp dport {SERVER_PORTS} drop"
    if fault is Fault.REFUSE:
        return f"ip saddr {host(source)} tcp dport {SERVER_PORTS} reject with tcp reset"
    return f"ip saddr {host(source)} drop"


def set_broken_links(nodes: Iterable[int], fault: Fault, links: list[tuple[int, int]]) -> None:
    """Breaks `links`, each of which is a source and a destination, and repairs all others."""
    if fault is Fault.CUT:
        links = links + [(destination, source) for source, destination in links]

    # Filter at the receiver, because a sender would get an error for a packet that it drops itself.
    # Update all nodes in parallel, so that the intermediate topologies are as brief as possible.
    updates = []
    for node in nodes:
        script = [
            "flush ruleset",
            "add table ip faults",
            "add chain ip faults input { type filter hook input priority 0; }",
        ]
        script += [f"add rule ip faults input {rule(fault, source)}" for source, to in links if to == node]
        updates.append(subprocess.Popen([*inside(node), "nft", "; ".join(script)]))

    for update in updates:
        if update.wait() != 0:
            raise subprocess.CalledProcessError(update.returncode, update.args)
