"""The parts of conditions.py, which compares two binaries under ordinary, imperfect conditions."""
