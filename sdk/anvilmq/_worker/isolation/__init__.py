"""Runs handlers in child processes, while the worker holds their leases."""
