"""The raw results of a section.

They are stored as JSON lines. Each time the section starts, it appends a header that describes the
programs and the machine. Each attempt at a run then appends one line, and no line is ever changed.
"""

import dataclasses
import json
import pathlib
import re
import statistics
import time
from typing import Any

from .calibration import SPEED_FACTOR_MAX, speed_factor

Figures = dict[str, Any]
Attempt = dict[str, Any]

# How often an invalid run is measured in all. A run is never repeated because its figures are bad.
ATTEMPTS_MAX = 2
# The directories of an absolute path, which say nothing to the readers of an error message.
DIRECTORIES = re.compile(r"(?<![\w:/])/(?:[^\s/'\"]+/)+")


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
        self.attempts: dict[Run, list[Attempt]] = {}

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

    def begin(self, setup: dict[str, Any]) -> None:
        """Appends a header."""
        self.check_setup(setup)

        self.path.parent.mkdir(parents=True, exist_ok=True)
        with self.path.open("ab") as file:
            file.truncate(len(self.read_complete_lines()))
        self.append({"at": now(), "setup": setup})

    def record(self, run: Run, figures: Figures, loops_ms: list[float]) -> None:
        """Appends an attempt, with the times of the calibration loop if its figures depend on them."""
        self.append({**dataclasses.asdict(run), "at": now(), "loops_ms": loops_ms, "figures": figures})

    def record_failure(self, run: Run, error: str) -> None:
        self.append({**dataclasses.asdict(run), "at": now(), "error": DIRECTORIES.sub("", error)})

    def measured(self, run: Run) -> list[Attempt]:
        return [attempt for attempt in self.attempts.get(run, []) if "figures" in attempt]

    def usual_loop_ms(self) -> float | None:
        """Returns the median time of the loop. Repeats do not count, so they cannot move the standard."""
        first_attempts = [attempt for run in self.attempts for attempt in self.measured(run)[:1]]
        times = [time_ms for attempt in first_attempts for time_ms in attempt["loops_ms"]]
        return statistics.median(times) if times else None

    def deviation(self, attempt: Attempt) -> float:
        """Returns by what factor the machine's speed differed from its usual one."""
        usual_ms = self.usual_loop_ms()
        return speed_factor(statistics.mean(attempt["loops_ms"]), usual_ms) if usual_ms else 1

    def is_invalid(self, run: Run) -> bool:
        return min(map(self.deviation, self.measured(run)), default=1) > SPEED_FACTOR_MAX

    def needs_repeat(self, run: Run) -> bool:
        return self.is_invalid(run) and len(self.measured(run)) < ATTEMPTS_MAX

    def figures(self, run: Run) -> Figures | None:
        """Returns the figures of the attempt in which the machine was closest to its usual speed."""
        attempts = self.measured(run)
        return min(attempts, key=self.deviation)["figures"] if attempts else None

    def rounds(self, test: str, system: str) -> list[Figures]:
        """Returns the figures of each round that has any."""
        runs = [run for run in self.attempts if (run.test, run.system) == (test, system)]
        return [figures for run in runs if (figures := self.figures(run))]
