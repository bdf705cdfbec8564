"""Network namespaces that are joined by a bridge, one for each replica."""

import os
import subprocess
from contextlib import ExitStack, contextmanager

BRIDGE_HOST = "192.0.2.1"
"""The address of the test process and of PostgreSQL."""


def ip(arguments):
    return subprocess.check_output(["ip", *arguments.split()], text=True)


class Node:
    def __init__(self, index):
        self.host = f"192.0.2.{10 + index}"
        self.namespace = f"anvilmq-{os.getpid()}-{index}"
        self.interface = f"node{index}"

    @contextmanager
    def isolated(self):
        """Silently drop all of the node's packets for the duration of the block."""
        ip(f"link set {self.interface} nomaster")
        try:
            yield
        finally:
            ip(f"link set {self.interface} master switch")


@contextmanager
def network(size):
    assert not ip("route show default"), (
        "run this with `make e2e-failover`, which provides a private network namespace"
    )
    nodes = [Node(index) for index in range(size)]
    with ExitStack() as cleanup:
        # Without a fixed MAC address, the bridge would change its address whenever a node is
        # detached.
        ip("link add name switch address 02:00:00:00:00:01 up type bridge")
        cleanup.callback(ip, "link delete switch")
        ip(f"address add {BRIDGE_HOST}/24 dev switch")
        for node in nodes:
            ip(f"netns add {node.namespace}")
            cleanup.callback(ip, f"netns delete {node.namespace}")
            ip(
                f"link add name {node.interface} up master switch type veth peer name eth0 netns {node.namespace}"
            )
            cleanup.callback(ip, f"link delete {node.interface}")
            for command in (
                f"address add {node.host}/24 dev eth0",
                "link set eth0 up",
                "link set lo up",
            ):
                ip(f"-netns {node.namespace} {command}")
        yield nodes
