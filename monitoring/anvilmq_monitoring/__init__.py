"""The list of a broker's problems, and the notices that report them.

The dashboard, `anvilmq doctor`, `anvilmq monitor` and the operator all use it. This package is
internal, and is not part of the public API.
"""
