"""Tests of manifests in the test environment."""
