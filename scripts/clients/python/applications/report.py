"""Prints one verdict per check, in the format that scripts/clients.sh counts."""

import threading
from collections.abc import Sequence

DETAILS_MAX = 8
DETAIL_LENGTH_MAX = 3_200


class Report:
    def __init__(self) -> None:
        self.passed = 0
        self.failed = 0
        self._lock = threading.Lock()

    def add(self, summary: str, problems: Sequence[str]) -> None:
        with self._lock:
            if problems:
                self.failed += 1
            else:
                self.passed += 1

            details = [f"    {problem[:DETAIL_LENGTH_MAX]}" for problem in problems[:DETAILS_MAX]]
            print(f"{'FAILED' if problems else 'passed'} {summary}", *details, sep="\n", flush=True)
