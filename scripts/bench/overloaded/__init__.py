"""The parts of overload.py, which compares roost binaries under more load than they can serve."""
