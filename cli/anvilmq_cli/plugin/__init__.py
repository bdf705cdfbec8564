"""The `kubectl anvilmq` plugin. It runs kubectl for all cluster access, so the SDK needs no
Kubernetes client.
"""
