"""The guarantees as an application sees them. jepsen-like/WORKLOADS.md describes the faults and the checks."""
