"""The logic that the CLI, the dashboard and the operator share for people who operate a broker.

This package is internal, and is not part of the public API.
"""
