"""The gRPC plumbing that the SDK shares with the CLI, the dashboard and the operator.

This package is internal, and is not part of the public API.
"""
