"""Prints the results of both binaries side by side."""

from .catalog import Condition, Load
from .rows import Row
from .sandbox import Result

# If a thread waited for a CPU for more of the trial than this, overload may explain the result.
CPU_WAIT_SHARE_MAX = 0.4


def print_line(label: str, old: str, new: str, verdict: str = "") -> None:
    print(f"  {label:54} {old:>14} {new:>14}  {verdict}".rstrip(), flush=True)


def judge(old: Row, new: Row) -> str:
    """Returns the mark of a row that fails the comparison, or an empty string."""
    if new.is_worse_than(old):
        return "WORSE"
    return "FAILS" if new.has_failed else ""


def print_condition(condition: Condition, old: Result, new: Result, is_optimized: bool) -> bool:
    """Prints the table of one condition. Returns whether the new binary has passed."""
    print(f"\n{condition.name}: {condition.description}")
    if condition.load is not Load.LIGHT and not is_optimized:
        print("  These builds are not optimized. The speeds below only mean something with optimized builds.")

    if old.error or new.error:
        for column, result in (("OLD", old), ("NEW", new)):
            if result.error:
                print(f"  No result for {column}: {result.error}", flush=True)
        return False

    print_line("", "OLD", "NEW")
    has_passed = True
    for old_row, new_row in zip(old.rows, new.rows, strict=True):
        verdict = judge(old_row, new_row)
        has_passed = has_passed and not verdict
        # Most counts are zero in most conditions, and would bury the rows that matter.
        if not (is_zero_count(old_row) and is_zero_count(new_row)):
            print_line(
                new_row.label, old_row.text, new_row.text, verdict or ("" if new_row.is_judged else "(not judged)")
            )

    cpu_wait_share = max(old.cpu_wait_share, new.cpu_wait_share)
    if condition.load is Load.LIGHT and cpu_wait_share > CPU_WAIT_SHARE_MAX:
        print(f"  A thread waited for a CPU {cpu_wait_share:.0%} of the time. If in doubt, repeat this with --only.")
    return has_passed


def is_zero_count(row: Row) -> bool:
    return row.text.startswith("0 of ")
