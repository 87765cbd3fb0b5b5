"""Tells how warm a JVM is, from the CPU time of its just-in-time compilers."""

# mypy: allow-untyped-calls

import contextlib
import pathlib
from collections.abc import Sequence

from servers import cpu_s

# Servers are warm once their compilers take at most this share of their CPU time.
WARM_SHARE_MAX = 0.05


def read_compilers_s(pids: Sequence[int]) -> dict[str, float]:
    """Returns the CPU time of each compiler thread. Servers without a JVM have none."""
    times = {}
    for pid in pids:
        for thread in pathlib.Path(f"/proc/{pid}/task").iterdir():
            # Threads can end at any time.
            with contextlib.suppress(OSError):
                if "CompilerThre" in (thread / "comm").read_text():
                    times[thread.name] = cpu_s([f"{pid}/task/{thread.name}"])
    return times


class CompilerMeter:
    """Measures from its creation on."""

    def __init__(self, pids: Sequence[int]) -> None:
        self.pids = pids
        self.total_before_s = cpu_s(pids)
        self.before_s = read_compilers_s(pids)

    def share(self) -> float:
        total_s = float(cpu_s(self.pids) - self.total_before_s)
        compilers_s = sum(now_s - self.before_s.get(name, 0) for name, now_s in read_compilers_s(self.pids).items())
        return round(compilers_s / total_s, 3) if total_s else 0
