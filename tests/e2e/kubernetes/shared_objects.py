"""Cluster-wide objects that a test creates."""

from contextlib import contextmanager


@contextmanager
def cluster_objects(kubectl, *manifests):
    try:
        kubectl.apply(*manifests)
        yield
    finally:
        kubectl(
            "delete",
            "--ignore-not-found",
            *(f"{item['kind']}/{item['metadata']['name']}" for item in manifests),
        )
