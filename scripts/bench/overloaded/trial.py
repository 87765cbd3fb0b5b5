"""What every case receives and returns."""

import pathlib
from collections.abc import Iterator
from dataclasses import dataclass

Figures = dict[str, float]


@dataclass(frozen=True)
class Trial:
    # The roost binaries that run the nodes and `roost bench`.
    binary: pathlib.Path
    generator: pathlib.Path
    scale: float

    def scaled(self, clients: int) -> int:
        return max(1, round(clients * self.scale))


@dataclass(frozen=True)
class Phase:
    name: str
    figures: Figures
    # False if the phase was stopped at its time limit.
    is_complete: bool = True


Phases = Iterator[Phase]
