"""End-to-end tests on a kind cluster. See docs/contributing/cluster.md."""
