"""The parts of topologies.py, which measures clusters on networks that only partly work."""
