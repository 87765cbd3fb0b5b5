"""The parts of fairness.py, which measures well-behaved clients beside a buggy one."""
