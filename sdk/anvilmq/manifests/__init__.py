"""Manifest specs and their conversion to protobuf, shared by the CLI and the operator."""
