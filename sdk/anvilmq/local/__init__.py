"""Runs manifests without a cluster, for `anvilmq try`, `anvilmq dev` and `anvilmq.testing`. See DESIGN.md."""
