"""The figures of a trial, and how much each of them may differ by chance."""

import math
from dataclasses import dataclass

# The duration of something that did not happen before the trial stopped waiting for it.
NEVER = math.inf
# With fewer successful requests, a percentile is mostly chance.
LATENCY_SAMPLES_MIN = 20


@dataclass(frozen=True)
class Row:
    """One figure of one binary."""

    label: str
    value: float
    text: str
    # A difference is noise unless it exceeds `margin` plus `relative_margin` of the old value.
    margin: float = 0
    relative_margin: float = 0
    is_higher_better: bool = False
    # False if the figure is only shown, because a difference says nothing in this condition.
    is_judged: bool = True
    # True if the figure misses a requirement that applies whatever the old binary does.
    has_failed: bool = False

    def is_worse_than(self, old: "Row") -> bool:
        if not (self.is_judged and old.is_judged) or old.value == NEVER:
            return False
        loss = old.value - self.value if self.is_higher_better else self.value - old.value
        return loss > self.margin + self.relative_margin * old.value


def losses(label: str, lost: int, total: int) -> Row:
    """Returns a row in which even one more is worse."""
    return Row(label, lost, f"{lost} of {total}")


def disconnects(label: str, dropped: int, total: int, is_judged: bool) -> Row:
    """Returns a row of clients. Whether a single one is dropped can depend on its last ping."""
    return Row(label, dropped, f"{dropped} of {total}", margin=1, is_judged=is_judged)


def failures(label: str, failed: int, total: int) -> Row:
    """Returns a row of requests. It compares shares, because trials can differ in length."""
    total_or_one = max(total, 1)
    margin = max(0.03, 2 / total_or_one)
    return Row(label, failed / total_or_one, f"{failed} of {total}", margin, relative_margin=0.25)


def latency(label: str, samples_s: list[float], percentile: int) -> Row:
    """Returns a row for a percentile of `samples_s`."""
    label = f"{label}, {percentile}th percentile"
    if not samples_s:
        # The row of failed requests already reports this.
        return Row(label, NEVER, "-", is_judged=False)

    value = sorted(samples_s)[len(samples_s) * percentile // 100]
    is_judged = len(samples_s) >= LATENCY_SAMPLES_MIN
    return Row(label, value, f"{value * 1000:.0f} ms", margin=0.08, relative_margin=0.5, is_judged=is_judged)


def duration(label: str, seconds: float, is_required: bool = False) -> Row:
    """Returns a row for the time until something happened. The margin allows for an election."""
    text = "never" if seconds == NEVER else f"{seconds:.1f} s"
    return Row(label, seconds, text, margin=2, relative_margin=0.25, has_failed=is_required and seconds == NEVER)


def rate(label: str, per_second: float) -> Row:
    return Row(label, per_second, f"{per_second:,.0f}/s", relative_margin=0.25, is_higher_better=True)


def size(label: str, count: float) -> Row:
    return Row(label, count, f"{count / 1000:,.1f} kB", margin=500, relative_margin=0.25)


def remark(label: str, text: str) -> Row:
    return Row(label, 0, text, is_judged=False)
