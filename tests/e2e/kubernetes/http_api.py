"""Reaches the HTTP API of a namespace."""

from contextlib import contextmanager

DASHBOARD = "anvilmq-dashboard"


@contextmanager
def forwarded_api(kubectl, port):
    kubectl.wait_for_rollout(f"deployment/{DASHBOARD}")
    with kubectl.popen(
        "port-forward", "--address=127.0.0.1", f"service/{DASHBOARD}", f"{port}:8080"
    ) as tunnel:
        assert tunnel.stdout.readline()
        yield
