"""Puts the applications in examples/ through a week of deployments and faults, and counts the calls that fail."""
