"""Tests of the checks and warnings of manifests."""
