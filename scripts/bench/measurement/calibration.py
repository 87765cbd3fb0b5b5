"""Measures the machine's speed, which on a virtual machine depends on the other guests of its host."""

import os
import statistics
import subprocess
import sys

# A run is invalid if the machine was slower or faster than usual by more than this factor.
SPEED_FACTOR_MAX = 1.2
# The median ignores a brief disturbance, such as the start of the other loops.
LOOP = "import timeit; print(sorted(timeit.repeat(number=5_000_000, repeat=5))[2])"


def time_loop_ms() -> float:
    """Returns how long a fixed loop takes while it runs on every core."""
    loops = [
        subprocess.Popen(["taskset", "--cpu-list", str(core), sys.executable, "-S", "-c", LOOP], stdout=subprocess.PIPE)
        for core in os.sched_getaffinity(0)
    ]
    return round(statistics.mean(float(loop.communicate()[0]) for loop in loops) * 1000, 1)


def speed_factor(loop_ms: float, usual_ms: float) -> float:
    """Returns by what factor two times differ. An unusually fast machine would flatter a system."""
    return max(loop_ms / usual_ms, usual_ms / loop_ms)
