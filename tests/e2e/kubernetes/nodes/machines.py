"""Faults of the worker nodes, and placement of pods on them."""

from contextlib import contextmanager

from tests.e2e.kubernetes import database, resources
from tools.cluster import lifecycle, settings
from tools.cluster.commands import CommandError, progress
from tools.cluster.kubectl import Kubectl

FIRST, SECOND = WORKERS = (f"{settings.CLUSTER_NAME}-worker", f"{settings.CLUSTER_NAME}-worker2")
REPLICAS = "app.kubernetes.io/component=broker"
RUNNER = "anvilmq.io/pool=anvilmq-runner,app.kubernetes.io/component=worker"
_DROP_ALL = (("PREROUTING", "-i"), ("POSTROUTING", "-o"))


def _filter(node, action):
    for chain, direction in _DROP_ALL:
        rule = (chain, direction, "eth0", "-j", "DROP")
        lifecycle.select_engine()("exec", node, "iptables", "-t", "mangle", action, *rule)


@contextmanager
def cut_off(node):
    """Drop all of a node's packets, while its pods keep running."""
    _filter(node, "-I")
    try:
        yield
    finally:
        _filter(node, "-D")


@contextmanager
def killed(node):
    """Stop a node as a power cut would, without closing its connections, and start it again
    afterwards.
    """
    _filter(node, "-I")
    lifecycle.select_engine()("kill", node)
    try:
        yield
    finally:
        lifecycle.select_engine()("start", node)


def schedule_on(*nodes):
    """Cordon every worker but these."""
    for node in WORKERS:
        Kubectl()("uncordon" if node in nodes else "cordon", node)


def nodes_of(kubectl, selector):
    """Return the node of each pod that is ready and is not being deleted."""
    pods = [
        pod for pod in kubectl.list("pods", selector) if "deletionTimestamp" not in pod["metadata"]
    ]
    states = [
        {(item["type"], item["status"]) for item in pod["status"].get("conditions", ())}
        for pod in pods
    ]
    return sorted(
        pod["spec"]["nodeName"]
        for pod, state in zip(pods, states, strict=True)
        if ("Ready", "True") in state
    )


def apply_postgres_broker(kubectl, **spec):
    broker = resources.broker(storage={"postgres": database.expose(kubectl)}, **spec)
    kubectl.apply(database.CA_SECRET, database.url_secret(), broker)


@contextmanager
def checks():
    """Provide a context for one check. Its failure is raised at the end, because a fault takes
    minutes to repeat.
    """
    failures = []

    @contextmanager
    def check(description):
        try:
            yield
        except (AssertionError, CommandError, ValueError) as error:
            failures.append(f"{description}: {error}")
            progress(
                f"FAILED {failures[-1]}\n{Kubectl()('get', 'pods', '--all-namespaces', '--output=wide')}"
            )
        else:
            progress(f"Passed: {description}")

    yield check
    assert not failures, "\n".join(failures)
