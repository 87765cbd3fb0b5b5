"""The raw results of a section.

They are stored as JSON lines. Each time the section starts, it appends a header that describes the
programs and the machine. Each attempt at a run then appends one line, and no line is ever changed.
"""

import dataclasses
import enum
import json
import pathlib
import re
import time
from typing import Any

Figures = dict[str, Any]

# The number of attempts at a run. A run is never repeated because its figures are bad.
ATTEMPTS_MAX = 3
# The directories of an absolute path, which say nothing to the readers of an error message.
DIRECTORIES = re.compile(r"(?<![\w:/])/(?:[^\s/'\"]+/)+")


class Status(str, enum.Enum):
    OK = "ok"
    # The run has figures, but a lack of CPU time may have caused them.
    OVERLOADED = "overloaded"
    # The run has no figures.
    FAILED = "failed"


@dataclasses.dataclass(frozen=True)
class Run:
    """Identifies one measurement within a section."""

    test: str
    system: str
    round: int = 1

    def __str__(self) -> str:
        return f"{self.test}, {self.system}, round {self.round}"


class OtherSetupError(Exception):
    """The stored results come from other programs, other sizes or another machine."""


def now() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


class Results:
    """The results file of one section."""

    def __init__(self, path: pathlib.Path) -> None:
        self.path = path
        self.headers: list[dict[str, Any]] = []
        self.attempts: dict[Run, list[dict[str, Any]]] = {}

        for line in self.read_complete_lines().splitlines():
            self.index(json.loads(line))

    def read_complete_lines(self) -> bytes:
        """Returns the file without its last line, if a crash has cut that line short."""
        content = self.path.read_bytes() if self.path.exists() else b""
        return content[: content.rfind(b"\n") + 1]

    def index(self, line: dict[str, Any]) -> None:
        if "setup" in line:
            self.headers.append(line)
        else:
            self.attempts.setdefault(Run(line["test"], line["system"], line["round"]), []).append(line)

    def append(self, line: dict[str, Any]) -> None:
        with self.path.open("a") as file:
            file.write(json.dumps(line, separators=(",", ":")) + "\n")
        self.index(line)

    @property
    def setup(self) -> dict[str, Any]:
        """What all results in this file were measured with. It is empty if there are none."""
        return self.headers[0]["setup"] if self.headers else {}

    def check_setup(self, setup: dict[str, Any]) -> None:
        """Raises OtherSetupError unless runs with `setup` may be added to the stored ones."""
        differences = [key for key in setup if self.headers and setup[key] != self.setup.get(key)]
        if differences:
            raise OtherSetupError(f"the results in {self.path} differ from this run in: {', '.join(differences)}")

    def begin(self, setup: dict[str, Any], **details: object) -> None:
        """Appends a header. Unlike `setup`, the `details` may differ from those of earlier ones."""
        self.check_setup(setup)

        self.path.parent.mkdir(parents=True, exist_ok=True)
        with self.path.open("ab") as file:
            file.truncate(len(self.read_complete_lines()))
        self.append({"at": now(), "setup": setup, **details})

    def record(self, run: Run, status: Status, figures: Figures) -> None:
        """Appends an attempt. The figures of a failed one consist of its `error`."""
        if status is Status.FAILED:
            figures = {"error": DIRECTORIES.sub("", figures["error"])}

        attempt = len(self.attempts.get(run, [])) + 1
        line = {**dataclasses.asdict(run), "attempt": attempt, "status": status.value, "at": now()}
        self.append({**line, "commit": self.setup["commit"], "figures": figures})

    def count(self, run: Run, status: Status) -> int:
        return sum(attempt["status"] == status for attempt in self.attempts.get(run, []))

    def is_due(self, run: Run) -> bool:
        """Returns whether `run` needs an attempt.

        A run that has only failed stays due, so that resuming retries it after its cause is fixed.
        """
        return not self.count(run, Status.OK) and self.count(run, Status.OVERLOADED) < ATTEMPTS_MAX

    def figures(self, run: Run) -> Figures | None:
        """Returns the figures of the last attempt that has any."""
        usable = [attempt for attempt in self.attempts.get(run, []) if attempt["status"] != Status.FAILED]
        return usable[-1]["figures"] if usable else None

    def rounds(self, test: str, system: str) -> list[Figures]:
        """Returns the figures of each round that has any."""
        runs = [run for run in self.attempts if (run.test, run.system) == (test, system)]
        return [figures for run in runs if (figures := self.figures(run))]
