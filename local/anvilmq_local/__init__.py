"""Runs manifests without a cluster, for `anvilmq try`, `anvilmq dev` and `anvilmq.testing`.

This package is internal, and is not part of the public API.
"""
