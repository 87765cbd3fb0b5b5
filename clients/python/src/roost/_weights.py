"""A weighted random choice that stays cheap in a large set that keeps changing."""

from __future__ import annotations

from collections.abc import Iterable


class WeightedSet:
    """Addresses with positive weights. Every operation takes logarithmic time.

    The addresses lie side by side on a line, each as wide as its weight, and a choice is a point on that line. A
    Fenwick tree finds the address at a point: entry `i` is the total weight of the `i & -i` slots up to slot `i`.
    """

    def __init__(self) -> None:
        self._total = 0
        self._slots: dict[str, int] = {}
        # Slots count from 1, so both lists start with a placeholder.
        self._entries = [("", 0)]
        self._sums = [0]

    def add(self, address: str, weight: int) -> None:
        """Adds an address that is not in the set."""
        slot = len(self._entries)
        self._slots[address] = slot
        self._entries.append((address, weight))

        self._total += weight
        self._sums.append(self._total - self._weight_up_to(slot & (slot - 1)))

    def discard(self, address: str) -> None:
        """Removes an address, if it is in the set."""
        slot = self._slots.pop(address, None)
        if slot is None:
            return

        _, weight = self._entries[slot]
        self._total -= weight
        last_address, last_weight = self._entries.pop()
        self._sums.pop()
        if last_address == address:
            return

        # The last entry fills the gap.
        self._entries[slot] = last_address, last_weight
        self._slots[last_address] = slot
        while slot < len(self._sums):
            self._sums[slot] += last_weight - weight
            slot += slot & -slot

    def choose(self, random: int, excluded: Iterable[str]) -> str | None:
        """Maps a random number to an address that is not excluded, in proportion to the weights."""
        skipped = sorted({self._slots[address] for address in excluded if address in self._slots})
        total = self._total - sum(self._entries[slot][1] for slot in skipped)
        if not total:
            return None

        # Choose a point on the line without the excluded addresses, and then move it past those that come before it.
        point = random % total
        for slot in skipped:
            if point >= self._weight_up_to(slot - 1):
                point += self._entries[slot][1]
        return self._address_at(point)

    def _weight_up_to(self, slot: int) -> int:
        weight = 0
        while slot:
            weight += self._sums[slot]
            slot &= slot - 1
        return weight

    def _address_at(self, point: int) -> str:
        count = len(self._slots)
        passed = 0
        step = 1 << count.bit_length()
        while step := step >> 1:
            if passed + step <= count and self._sums[passed + step] <= point:
                passed += step
                point -= self._sums[passed]
        return self._entries[passed + 1][0]
