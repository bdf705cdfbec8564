"""Random workloads that fill a small volume."""
