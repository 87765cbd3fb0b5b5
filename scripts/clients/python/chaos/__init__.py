"""The guarantees as an application sees them. jepsen-like/README.md describes the faults and the checks."""
