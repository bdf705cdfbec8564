"""Tests that run in one process with a fake clock."""
