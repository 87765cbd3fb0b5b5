"""The plan, the programs and the results of faults.py."""
