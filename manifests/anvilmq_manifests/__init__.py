"""Manifest specs and their conversion to protobuf, shared by the CLI and the operator.

This package is internal, and is not part of the public API.
"""
