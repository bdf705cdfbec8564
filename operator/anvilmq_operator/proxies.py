"""Decides which hosts bypass the HTTP proxy of backups and notices."""

from typing import Final

DIRECT: Final = ("localhost", "127.0.0.1", "::1", ".svc", ".cluster.local")
"""The hosts and domains that a proxy cannot reach, in the syntax of NO_PROXY."""


def is_in_cluster(host: str) -> bool:
    """Return whether a host is the pod itself or a Service. A name without a dot is a Service."""
    name = host.removesuffix(".")
    domains = tuple(entry for entry in DIRECT if entry.startswith("."))
    is_short_name = "." not in name and ":" not in name
    return is_short_name or name in DIRECT or name.endswith(domains)
