"""Three roost nodes in strict mode, each in its own network namespace."""

import os
import pathlib
import re
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from partial_network import network
from partial_network.clients import ETCD_PORT, RequestError, request
from partial_network.network import host
from partial_network.systems import Roost
from partial_network.trial import TrialError, wait_until

from .disks import Disk, build_library
from .links import use_loss_based_congestion_control

VOTERS = (1, 2, 3)
# A node that only runs in the conditions that add a member.
NEW_NODE = 4
# A namespace without a node, for a client that needs an address of its own.
OTHER_CLIENT = 9
REQUEST_TIMEOUT_S = 5
STOP_TIMEOUT_S = 30


@dataclass(frozen=True)
class Setup:
    """What one trial runs, and where."""

    # The binary that is measured, which is either `old` or `new`.
    binary: pathlib.Path
    old: pathlib.Path
    # Also generates the load for both binaries, so that only the servers differ.
    new: pathlib.Path
    # An empty directory on a real disk.
    directory: pathlib.Path
    # The prefix that limits a command's CPU time. It is empty if the condition needs no limit.
    cpu_limit: list[str]


def call(node: int, path: str, body: object = None, timeout_s: float = REQUEST_TIMEOUT_S) -> None:
    """Sends a GET to the HTTP API, or a POST if there is a `body`. Raises OSError if it fails."""
    status, response = request(node, Roost.HTTP_PORT, path, body, timeout_s)
    if status not in (200, 201):
        raise RequestError(f"{status}: {response}")


def responds(node: int, path: str, body: object = None) -> bool:
    """Like `call`, for use as a condition to wait for."""
    call(node, path, body)
    return True


class Cluster:
    """A running cluster. The caller must be in the sandbox, which also stops the nodes."""

    def __init__(
        self,
        setup: Setup,
        *,
        binary: pathlib.Path | None = None,
        settings: Sequence[str] = (),
        uses_tls: bool = False,
        uses_real_disk: bool = False,
    ) -> None:
        """Starts the voters, with `settings` as additional lines in their configuration.

        By default, the data is in memory, so that other users of the disk cannot add stalls.
        """
        self.setup = setup
        self.system = Roost(binary or setup.binary)
        self.settings = settings
        self.uses_tls = uses_tls
        self.root = setup.directory if uses_real_disk else network.SCRATCH
        self.library = build_library(setup.directory)
        self.disks: dict[int, Disk] = {}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        # The nodes to which a load balancer would send requests.
        self.in_service = set(VOTERS)

        network.create([*VOTERS, NEW_NODE, OTHER_CLIENT])
        if uses_tls:
            self.issue_certificate("ca")
        for node in VOTERS:
            self.add_node(node)

        wait_until("the cluster exists", partial(self.system.initialize, list(VOTERS)))
        for node in VOTERS:
            self.wait_until_ready(node)

    def issue_certificate(self, *arguments: str) -> None:
        command = [self.system.binary, "cert", *arguments, "--dir", str(self.root / "certs")]
        subprocess.run(command, stdout=subprocess.DEVNULL, check=True)

    def add_node(self, node: int) -> None:
        """Configures and starts `node`, without making it a member."""
        home = self.root / f"node{node}"
        home.mkdir()
        self.disks[node] = Disk(home, self.library)
        use_loss_based_congestion_control(node)

        lines = [f'etcd.listen = "{host(node)}:{ETCD_PORT}"', *self.settings]
        if self.uses_tls:
            self.issue_certificate("node", host(node))
            lines += [
                'peer.tls = "required"',
                f'tls.ca = "{self.root}/certs/ca.crt"',
                f'tls.certificate = "{self.root}/certs/{host(node)}.crt"',
                f'tls.key = "{self.root}/certs/{host(node)}.key"',
            ]

        self.system.configure(node, list(VOTERS), home)
        with (home / "node.toml").open("a") as config:
            config.writelines(f"{line}\n" for line in lines)
        self.start(node, self.system.binary)

    def start(self, node: int, binary: str) -> None:
        command = [*network.inside(node), binary, "serve", "--config", f"{self.root}/node{node}/node.toml"]
        environment = {**os.environ, **self.disks[node].environment}
        with (self.setup.directory / f"node{node}.log").open("ab") as log:
            self.processes[node] = subprocess.Popen(
                command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def stop(self, node: int) -> None:
        """Takes `node` out of service, and shuts it down gracefully."""
        self.in_service.discard(node)
        process = self.processes.pop(node)
        process.terminate()
        process.wait(STOP_TIMEOUT_S)

    def restart(self, node: int) -> None:
        """Restarts `node` with the measured binary, and waits until it is ready."""
        self.stop(node)
        self.start(node, str(self.setup.binary))
        self.wait_until_ready(node)
        self.in_service.add(node)

    def wait_until_ready(self, node: int) -> None:
        wait_until(f"node {node} is ready", partial(responds, node, "/readyz"))

    def command(self, node: int, *arguments: str) -> list[str]:
        """Returns the command line that runs the measured binary as a client of `node`."""
        return [str(self.setup.binary), "--endpoint", f"http://{host(node)}:{Roost.HTTP_PORT}", *arguments]

    def leader_first(self) -> list[int]:
        """Returns the voters in the order in which clients try them, starting at the leader."""
        for index, node in enumerate(VOTERS):
            if node in self.in_service and self.system.is_leader(node):
                return [*VOTERS[index:], *VOTERS[:index]]
        raise TrialError("the cluster has no leader before the fault")

    def count_crashes(self) -> int:
        return sum(process.poll() is not None for process in self.processes.values())

    def bytes_written(self) -> int:
        """Returns how much the running nodes have written to a real disk since they started."""
        texts = [pathlib.Path(f"/proc/{process.pid}/io").read_text() for process in self.processes.values()]
        return sum(int(count) for text in texts for count in re.findall(r"^write_bytes: (\d+)", text, re.MULTILINE))
