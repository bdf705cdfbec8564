"""The rules for pod and HTTP handlers that the operator's runner shares with local runs.

This package is internal, and is not part of the public API.
"""
