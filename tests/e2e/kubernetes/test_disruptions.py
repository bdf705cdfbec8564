"""Kill, evict and upgrade a broker under load. Every acknowledged job must finish, and no attempt
may start twice.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.e2e.kubernetes import load, pools, signals
from tests.e2e.kubernetes.load import under_load
from tests.e2e.kubernetes.resources import BROKER, POD, STATEFULSET, broker
from tools.cluster import chart, examples, images
from tools.cluster.kubectl import Kubectl, Object, complete_lines

pytestmark = [pytest.mark.deployed, pytest.mark.exclusive]


@pytest.fixture(scope="module")
def kubectl(shared: Kubectl) -> Kubectl:
    shared.apply(broker(), *examples.worker(load.CODE.read_text(encoding="utf-8")))
    shared.wait("--for=condition=Ready", BROKER)
    shared.wait_for_rollout(examples.WORKER)
    return shared


@contextmanager
def watched(kubectl: Kubectl, field: str) -> Iterator[set[tuple[str, ...]]]:
    """Collect each (uid, field value) of the broker's pod. The set is complete when the block
    exits.
    """
    seen: set[tuple[str, ...]] = set()
    output = f"jsonpath={{.metadata.uid}} {{{field}}}{{'\\n'}}"
    with kubectl.popen("get", POD, "--watch", "-o", output) as watch:
        assert watch.stdout is not None
        seen.add(tuple(watch.stdout.readline().split()))
        yield seen
        watch.kill()
        seen.update(tuple(line.split()) for line in complete_lines(watch))


def container_status(pod: Object) -> Object:
    (status,) = pod["status"]["containerStatuses"]
    return dict(status)


@pytest.mark.thorough
def test_killed_engine_restarts_within_its_container(kubectl: Kubectl) -> None:
    before = container_status(kubectl.get(POD))
    with under_load(kubectl, "engine"):
        signals.signal_engine(kubectl, "SIGKILL")
    assert container_status(kubectl.get(POD))["restartCount"] == before["restartCount"]


@pytest.mark.thorough
def test_killed_container_restarts_within_its_pod(kubectl: Kubectl) -> None:
    before = kubectl.get(POD)
    with under_load(kubectl, "container"):
        signals.kill_container(kubectl)
    after = kubectl.get(POD)
    assert after["metadata"]["uid"] == before["metadata"]["uid"]
    assert container_status(after)["restartCount"] == container_status(before)["restartCount"] + 1
    assert container_status(after)["lastState"]["terminated"]["exitCode"] == 137


@pytest.mark.thorough
def test_broker_exits_cleanly_on_drain_and_returns_after_uncordon(kubectl: Kubectl) -> None:
    before = kubectl.get(POD)
    node, uid = before["spec"]["nodeName"], before["metadata"]["uid"]
    exit_code = ".status.containerStatuses[*].state.terminated.exitCode"
    with under_load(kubectl, "drain"), watched(kubectl, exit_code) as seen:
        try:
            # Evict only the operator and the broker, because the history is read from the worker's
            # log.
            selector = "--pod-selector=app.kubernetes.io/part-of=anvilmq"
            kubectl("drain", node, "--ignore-daemonsets", "--delete-emptydir-data", selector)
            kubectl.wait("--for=create", POD)
            assert "nodeName" not in kubectl.get(POD)["spec"]
        finally:
            kubectl("uncordon", node)
        kubectl.wait("--for=condition=Ready", POD)
        Kubectl(chart.NAMESPACE).wait_for_rollout(chart.OPERATOR)
    assert kubectl.get(POD)["metadata"]["uid"] != uid
    assert (uid, "0") in seen, "the broker must exit cleanly within its grace period"


def wait_for_image(kubectl: Kubectl, image: str) -> None:
    kubectl.wait(f"--for=jsonpath={{.spec.template.spec.containers[0].image}}={image}", STATEFULSET)
    kubectl.wait_for_rollout(STATEFULSET)
    kubectl.wait("--for=condition=Reconciling=False", BROKER)
    kubectl.wait(f"--for=jsonpath={{.status.image}}={image}", BROKER)


def test_upgrade_restarts_the_broker_once(kubectl: Kubectl, request: pytest.FixtureRequest) -> None:
    wait_for_image(kubectl, images.IMAGE)
    before = kubectl.get(STATEFULSET)
    request.addfinalizer(chart.install)
    with under_load(kubectl, "upgrade"), watched(kubectl, ".spec.containers[*].image") as seen:
        chart.install(images.UPGRADE_TAG)
        new_image = images.UPGRADE_IMAGE
        wait_for_image(kubectl, new_image)
    after = kubectl.get(STATEFULSET)
    assert after["metadata"]["generation"] == before["metadata"]["generation"] + 1
    assert sorted(image for _, image in seen) == [images.IMAGE, new_image]
    assert container_status(kubectl.get(POD))["restartCount"] == 0
    assert kubectl.get(BROKER)["status"]["image"] == new_image
    operator_pod = pools.only_pod(Kubectl(chart.NAMESPACE), chart.OPERATOR_SELECTOR)
    assert operator_pod["spec"]["containers"][0]["image"] == images.UPGRADE_IMAGE
