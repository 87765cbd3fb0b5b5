"""Processes with a log file, and waiting for them."""

import contextlib
import os
import pathlib
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypeVar

from suite import wait_for

ROOT = pathlib.Path(__file__).resolve().parents[4]
# Where scripts/clients/install.sh puts the tools.
WORK = pathlib.Path(os.environ["work"])
# Several JVMs start at once on a small machine, and Eureka's defaults keep a dead instance in use for over two minutes.
PATIENCE_S = 240
POLL_INTERVAL_S = 0.2

T = TypeVar("T")


def eventually(condition: Callable[[], T | None], what: str) -> T:
    """Like `wait_for`, but leaves the CPU to the applications."""
    return wait_for(lambda: condition() or time.sleep(POLL_INTERVAL_S), what, PATIENCE_S)


def accepts_connections(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


def environment_with(variables: Mapping[str, object]) -> dict[str, str]:
    """Returns the environment for a child, without the variables that name the cluster of the other suites."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("ROOST_")}
    return inherited | {name: str(value) for name, value in variables.items()}


@dataclass
class Command:
    words: Sequence[object]
    variables: Mapping[str, object] = field(default_factory=dict)


class Process(subprocess.Popen):
    def __init__(self, command: Command, log: pathlib.Path) -> None:
        self.log = log
        with log.open("ab") as output:
            self._read_up_to = output.tell()
            super().__init__(
                [str(word) for word in command.words],
                env=environment_with(command.variables),
                cwd=log.parent,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )

    def new_lines(self) -> list[str]:
        """Returns the complete lines that were logged since the last call."""
        with self.log.open("rb") as log:
            log.seek(self._read_up_to)
            lines, newline, _ = log.read().rpartition(b"\n")
        self._read_up_to += len(lines + newline)
        return lines.decode(errors="replace").splitlines()

    def assert_running(self) -> None:
        assert self.poll() is None, f"{self.log.stem} has exited:\n{self.log.read_text(errors='replace')[-3000:]}"

    def stop(self) -> None:
        self.terminate()
        self.wait(PATIENCE_S)

    def crash(self) -> None:
        """Kills the process and its children, such as the command of `roost run`."""
        if self.poll() is not None:
            return

        children = subprocess.run(["pgrep", "--parent", str(self.pid)], capture_output=True, check=False).stdout
        self.kill()
        for child in children.split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(child), signal.SIGKILL)
        self.wait()
