"""Runs one binary through one condition, in namespaces that end with the trial."""

import contextlib
import os
import pathlib
import pickle
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from dataclasses import dataclass, field

import storm
from partial_network.network import SANDBOX
from partial_network.trial import POLL_INTERVAL_S, read_cpu_waits

from .catalog import BY_NAME, Condition, Load
from .cluster import Setup
from .load import STORM_CPU_SHARE
from .rows import Row

TRIAL_TIMEOUT_S = 240
NICENESS = -10
# Files in the directory of a trial.
REQUEST_FILE = "request.pickle"
RESULT_FILE = "result.pickle"
OUTPUT_FILE = "trial.log"


@dataclass(frozen=True)
class Result:
    rows: list[Row] = field(default_factory=list)
    # The largest share of the trial that any thread spent waiting for a free CPU.
    cpu_wait_share: float = 0
    # Why there are no rows.
    error: str | None = None


class Launcher:
    """Starts trials from any thread."""

    def __init__(self, old: pathlib.Path, new: pathlib.Path, logs: pathlib.Path | None) -> None:
        self.old = old
        self.new = new
        self.logs = logs
        # Setting this ends all trials.
        self.cancelled = threading.Event()

    def measure(self, condition: Condition, is_new: bool) -> Result:
        with contextlib.ExitStack() as stack:
            directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="roost-conditions-")))

            # A control group outlives the sandbox, so it has to be created and removed out here.
            share = STORM_CPU_SHARE if condition.load is Load.LIMITED else None
            cpu_limit = stack.enter_context(storm.share_of_processor(share))

            setup = Setup(self.new if is_new else self.old, self.old, self.new, directory, cpu_limit)
            (directory / REQUEST_FILE).write_bytes(pickle.dumps((condition.name, setup)))
            self.run_sandbox(directory)

            if self.logs:
                for log in directory.glob("*.log"):
                    shutil.copy(log, self.logs / f"{condition.name}.{'new' if is_new else 'old'}.{log.name}")
            return read_result(directory)

    def run_sandbox(self, directory: pathlib.Path) -> None:
        """Returns when the trial has ended, and none of its processes is left."""
        command = [*SANDBOX, sys.executable, "-m", __name__, str(directory)]
        deadline = time.monotonic() + TRIAL_TIMEOUT_S

        # Leaving the block closes the trial's standard input, which ends it, and waits for it. In a
        # session of its own, the trial does not receive Ctrl-C, and so always ends in this way.
        with (
            (directory / OUTPUT_FILE).open("wb") as output,
            subprocess.Popen(
                command,
                cwd=pathlib.Path(__file__).parent.parent,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                start_new_session=True,
            ) as trial,
        ):
            while trial.poll() is None and time.monotonic() < deadline:
                if self.cancelled.wait(POLL_INTERVAL_S):
                    break


def read_result(directory: pathlib.Path) -> Result:
    if (directory / RESULT_FILE).exists():
        rows, cpu_wait_share = pickle.loads((directory / RESULT_FILE).read_bytes())
        return Result(rows, cpu_wait_share)

    last_line = (directory / OUTPUT_FILE).read_text(errors="replace").strip().rpartition("\n")[2]
    return Result(error=last_line or "the trial ended without a result")


def exit_when_input_ends() -> None:
    os.read(sys.stdin.fileno(), 1)
    print("the trial timed out or was interrupted", flush=True)
    os._exit(1)


def raise_priority() -> None:
    """Puts the trial ahead of other work, such as a compiler, where that is allowed."""
    with contextlib.suppress(OSError):
        os.nice(NICENESS)

    # A kernel with autogroups shares the CPUs between sessions first, whatever their processes ask.
    with contextlib.suppress(OSError):
        pathlib.Path("/proc/self/autogroup").write_text(str(NICENESS))


def run_trial(directory: pathlib.Path) -> None:
    """Runs as the first process in the sandbox. When it exits, the kernel kills all others."""
    if os.getpid() != 1:
        sys.exit("conditions: a trial only runs inside the sandbox")
    threading.Thread(target=exit_when_input_ends, daemon=True).start()
    raise_priority()

    name, setup = pickle.loads((directory / REQUEST_FILE).read_bytes())
    start = time.monotonic()
    rows = BY_NAME[name].run(setup)

    cpu_wait_share = max(read_cpu_waits().values(), default=0) / (time.monotonic() - start)
    (directory / RESULT_FILE).write_bytes(pickle.dumps((rows, cpu_wait_share)))


if __name__ == "__main__":
    run_trial(pathlib.Path(sys.argv[1]))
