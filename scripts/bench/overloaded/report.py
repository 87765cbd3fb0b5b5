"""Formats the results, one at a time and side by side."""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass

from .trial import Figures

# A median would hide a session that was lost in only one round.
WORST_OF_ROUNDS = ("lost", "expired")


@dataclass(frozen=True)
class Result:
    binary: str
    round: int
    case: str
    phase: str
    is_complete: bool
    figures: Figures


def format_number(value: float) -> str:
    return f"{value:.0f}" if value >= 100 else f"{value:.3g}"


def format_line(result: Result) -> str:
    words = [f"{result.case}/{result.phase}", f"{result.binary}:"]
    words += [f"{name}={format_number(value)}" for name, value in result.figures.items()]
    return " ".join(words if result.is_complete else [*words, "INCOMPLETE"])


def format_cells(results: Sequence[Result], figure: str, binaries: Sequence[str]) -> list[str]:
    """Returns a cell for each binary. All of `results` have the figure, and belong to one phase."""
    cells = []
    baseline = 0.0
    for binary in binaries:
        rounds = [result for result in results if result.binary == binary]
        if not rounds:
            cells.append("-")
            continue

        values = [result.figures[figure] for result in rounds]
        value = max(values) if figure in WORST_OF_ROUNDS else statistics.median(values)
        mark = "" if all(result.is_complete for result in rounds) else "*"
        ratio = f" ({value / baseline:.2f}x)" if baseline else ""
        cells.append(f"{format_number(value)}{mark}{ratio}")
        if binary == binaries[0]:
            baseline = value
    return cells


def format_table(results: Sequence[Result], binaries: Sequence[str]) -> str:
    groups: dict[tuple[str, str], list[Result]] = {}
    for result in results:
        for figure in result.figures:
            groups.setdefault((f"{result.case}/{result.phase}", figure), []).append(result)

    rows = [["phase", "figure", *binaries]]
    rows += [[phase, figure, *format_cells(group, figure, binaries)] for (phase, figure), group in groups.items()]
    widths = [max(map(len, column)) for column in zip(*rows)]
    lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]

    if not all(result.is_complete for result in results):
        lines.append("* Stopped at the time limit in at least one round.")
    return "\n".join(lines)
