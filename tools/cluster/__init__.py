"""A kind cluster for the end-to-end tests and the demo. See docs/contributing/cluster.md."""
