"""Slows down or stalls the syncs of a node, with the library in slow_disk.c."""

import contextlib
import pathlib
import subprocess
from collections.abc import Iterator, Sequence


def build_library(directory: pathlib.Path) -> pathlib.Path:
    """Compiles slow_disk.c into `directory`, and returns the path of the library."""
    library = directory / "slow_disk.so"
    source = pathlib.Path(__file__).with_name("slow_disk.c")
    subprocess.run(["cc", "-O2", "-Wall", "-Wextra", "-shared", "-fPIC", "-o", library, source], check=True)
    return library


class Disk:
    """The disk of one node."""

    def __init__(self, home: pathlib.Path, library: pathlib.Path) -> None:
        self.delay_file = home / "sync-delay"
        self.stall_file = home / "sync-stall"
        # The variables with which the node has to be started.
        self.environment = {
            "LD_PRELOAD": str(library),
            "SLOW_DISK_DELAY": str(self.delay_file),
            "SLOW_DISK_STALL": str(self.stall_file),
        }


@contextlib.contextmanager
def slow_syncs(disks: Sequence[Disk], delay_ms: int) -> Iterator[None]:
    """Makes every sync take `delay_ms` during the block."""
    for disk in disks:
        disk.delay_file.write_text(str(delay_ms))
    yield
    for disk in disks:
        disk.delay_file.unlink()


@contextlib.contextmanager
def stalled_syncs(disks: Sequence[Disk]) -> Iterator[None]:
    """Lets no sync finish before the block ends."""
    for disk in disks:
        disk.stall_file.touch()
    yield
    for disk in disks:
        disk.stall_file.unlink()
