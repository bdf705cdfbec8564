"""Verify the artifacts in dist/. `make release` and `make release-cluster` run these tests."""
