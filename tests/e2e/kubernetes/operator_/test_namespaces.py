"""Namespace-scoped permissions and namespace deletion."""

import pytest

from tests.e2e.kubernetes.operator_.process import mark_broker_ready
from tests.e2e.kubernetes.resources import BROKER, run, scheduler


def apply_scheduler(kubectl, *others):
    kubectl.apply(scheduler(), *others)
    mark_broker_ready(kubectl)
    kubectl.wait_for_reason("jobscheduler/example", "Applied")


def assert_namespace_can_be_deleted(kubectl):
    kubectl("delete", "namespace", kubectl.namespace, "--timeout=120s")
    assert not kubectl.exists(f"namespace/{kubectl.namespace}")


def test_namespaced_operator_needs_only_a_role(kubectl, operator):
    apply_scheduler(kubectl)
    assert operator.metric("anvilmq_operator_api_requests_total", 'code="200"') > 0
    assert operator.metric("anvilmq_operator_api_requests_total", 'code="403"') == 0


@pytest.mark.thorough
def test_namespaced_operator_does_not_block_deletion_of_the_namespace_with_its_role(
    kubectl, start_operator
):
    start_operator()
    apply_scheduler(kubectl, run())
    assert "finalizers" not in kubectl.get("flowrun/example")["metadata"]
    assert_namespace_can_be_deleted(kubectl)


@pytest.mark.exclusive
@pytest.mark.thorough
def test_namespace_with_a_scheduler_can_be_deleted(kubectl, operator):
    apply_scheduler(kubectl)
    assert_namespace_can_be_deleted(kubectl)


@pytest.mark.exclusive
def test_namespace_with_an_unfinished_run_can_be_deleted_after_its_broker(kubectl, start_operator):
    start_operator()
    apply_scheduler(kubectl, run())
    kubectl.wait("--for=jsonpath={.metadata.finalizers[0]}", "flowrun/example")
    kubectl("delete", BROKER, "--wait=false")
    assert_namespace_can_be_deleted(kubectl)
