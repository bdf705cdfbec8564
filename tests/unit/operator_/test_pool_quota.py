"""Pools give way while a quota leaves the broker with no pod."""

import pytest

from anvilmq.admin import Admin
from anvilmq_operator import conditions
from anvilmq_proto.v1 import job_service_pb2, types_pb2
from tests.unit.operator_ import replicas

DEPLOYMENT = "anvilmq-pool-reports"
APP = {"image": "registry.test/reports:1", "app": "shop:app", "concurrency": 1}
RUNNER = {"handlers": [{"name": "warm", "http": {"url": "http://shop/warm"}}]}
OTHER_BROKER = [{"name": "ANVILMQ_URL", "value": "anvilmq://anvilmq.shared:50051"}]
OVER_QUOTA = 'pods "anvilmq-0" is forbidden: exceeded quota: team'


async def apply_pool(harness, **spec):
    pool = {"metadata": {"name": "reports"}, "spec": {"queues": ["reports"], **spec}}
    await harness.apply("WorkerPool", pool)


@pytest.fixture
async def fixed(harness):
    """Provide a pool with a minimum of four workers."""
    await harness.broker_ready()
    await apply_pool(harness, **APP, replicas={"min": 4, "max": 4})
    return harness


def size(harness):
    return harness.api.get("Deployment", DEPLOYMENT)["spec"]["replicas"]


def workers(harness):
    return sorted(name for kind, _, name in harness.api.objects if kind == "Pod")


def add_worker(harness, name, *, running_s=None):
    """Add a worker that has been running for some time, or is still pending."""
    labels = harness.api.get("Deployment", DEPLOYMENT)["spec"]["template"]["metadata"]["labels"]
    status = {"phase": "Pending"}
    if running_s is not None:
        started = conditions.rfc3339(harness.clock.wall_ms() - running_s * 1_000)
        container = {"name": "worker", "state": {"running": {"startedAt": started}}}
        status = {"phase": "Running", "containerStatuses": [container]}
    harness.api.put("Pod", {"metadata": {"name": name, "labels": labels}, "status": status})


async def refuse_broker(harness, message=OVER_QUOTA):
    subject = harness.api.get("StatefulSet", "anvilmq")["metadata"]
    event = {"involvedObject": subject, "type": "Warning", "message": message}
    harness.api.put("Event", {"metadata": {"name": "failed-create"}, **event})
    harness.pod_ready(ready=False)
    await harness.converge("StatefulSet", "anvilmq")


async def create_broker_pod(harness):
    metadata = {"name": "anvilmq-0", "labels": {"controller-revision-hash": "anvilmq-1"}}
    harness.api.put("Pod", {"metadata": metadata, "status": {"phase": "Pending"}})
    await harness.settle(within_s=5)


async def test_only_the_workers_that_predate_the_outage_stay_until_the_broker_has_a_pod(fixed):
    add_worker(fixed, "busy", running_s=600)
    add_worker(fixed, "new", running_s=0)
    add_worker(fixed, "pending")
    await refuse_broker(fixed)
    assert size(fixed) == 1
    assert workers(fixed) == ["busy"]
    await create_broker_pod(fixed)
    assert size(fixed) == 4


async def test_pool_returns_to_the_size_of_its_last_demand_after_a_long_outage(ready):
    jobs = [types_pb2.JobSpec(queue="reports", name="build")] * 5
    await Admin(ready.link._loopback).add_job_bulk(job_service_pb2.AddJobBulkRequest(jobs=jobs))
    await apply_pool(ready, **APP, replicas={"min": 0, "max": 6})
    await refuse_broker(ready)
    ready.clock.advance(3_600_000)
    await ready.settle(within_s=5)
    assert ready.reason("Broker", "default", "Stalled") == "DeadlineExceeded"
    assert size(ready) == 0
    await create_broker_pod(ready)
    assert size(ready) == 5


async def test_worker_that_stops_during_the_outage_is_not_replaced(fixed):
    add_worker(fixed, "busy", running_s=600)
    await refuse_broker(fixed)
    fixed.clock.advance(60_000)
    fixed.api.drop("Pod", "busy", "shop")
    add_worker(fixed, "replacement", running_s=30)
    await fixed.converge("Deployment", DEPLOYMENT)
    assert size(fixed) == 0


async def test_outage_that_the_operator_has_missed_starts_at_the_last_status_of_the_workload(fixed):
    entry = {
        "manager": "kube-controller-manager",
        "subresource": "status",
        "time": conditions.rfc3339(fixed.clock.wall_ms()),
    }
    fixed.api.get("StatefulSet", "anvilmq")["metadata"]["managedFields"] = [entry]
    fixed.clock.advance(120_000)
    add_worker(fixed, "busy", running_s=600)
    add_worker(fixed, "new", running_s=100)
    await refuse_broker(fixed)
    assert workers(fixed) == ["busy"]


async def test_outage_starts_with_a_suspension_even_if_its_end_is_noticed_late(fixed):
    async def set_suspended(suspend):
        broker = fixed.api.get("Broker", "default")
        await fixed.apply("Broker", broker | {"spec": {"suspend": suspend}})

    add_worker(fixed, "busy", running_s=600)
    await set_suspended(True)  # The StatefulSet still reports a ready pod.
    fixed.clock.advance(10_000)
    add_worker(fixed, "new", running_s=5)
    fixed.pod_ready(ready=False)
    await set_suspended(False)
    await refuse_broker(fixed)
    assert workers(fixed) == ["busy"]


async def test_pool_keeps_its_size_during_a_rollout_that_may_have_a_busy_worker(fixed):
    add_worker(fixed, "busy", running_s=600)
    add_worker(fixed, "new", running_s=0)
    replicas.roll_out(fixed, DEPLOYMENT, replicas=2, updatedReplicas=1)
    await refuse_broker(fixed)
    assert size(fixed) == 4
    assert workers(fixed) == ["busy", "new"]


async def test_other_pod_errors_change_nothing(fixed):
    await refuse_broker(fixed, "violates PodSecurity")
    assert size(fixed) == 4


async def test_runner_is_exempt(ready):
    await apply_pool(ready, **RUNNER)
    add_worker(ready, "runner", running_s=0)
    await refuse_broker(ready)
    assert size(ready) == 1
    assert workers(ready) == ["runner"]


@pytest.mark.parametrize(
    "override",
    [
        {"env": OTHER_BROKER},
        {"podTemplate": {"spec": {"containers": [{"name": "worker", "env": OTHER_BROKER}]}}},
    ],
    ids=["env", "podTemplate"],
)
async def test_pool_that_serves_another_broker_is_exempt(ready, override):
    await apply_pool(ready, **APP, **override, replicas={"min": 2, "max": 2})
    add_worker(ready, "busy", running_s=0)
    await refuse_broker(ready)
    assert size(ready) == 2
    assert workers(ready) == ["busy"]


async def test_new_pool_starts_without_workers(ready):
    await refuse_broker(ready)
    await apply_pool(ready, **APP)
    assert size(ready) == 0


@pytest.mark.parametrize(
    "edit",
    [
        {"metadata": {"name": "default"}, "spec": {"suspend": True}},
        {
            "metadata": {"name": "default", "annotations": {"anvilmq.io/reconcile": "paused"}},
            "spec": {},
        },
    ],
    ids=["suspended", "paused"],
)
async def test_pool_does_not_wait_for_a_broker_that_the_operator_will_not_start(fixed, edit):
    await refuse_broker(fixed)
    assert size(fixed) == 0
    await fixed.apply("Broker", edit)
    assert size(fixed) == 4


async def test_pool_gives_way_on_postgres_only_while_no_replica_has_a_pod(harness):
    await harness.set_broker(storage=replicas.STORAGE, replicas=2)
    await apply_pool(harness, **APP)
    failure = [{"type": "ReplicaFailure", "message": OVER_QUOTA}]
    replicas.roll_out(harness, replicas=0, updatedReplicas=0, readyReplicas=0, conditions=failure)
    await harness.broker_status()
    assert size(harness) == 0
    replicas.add_pod(harness, "replica", {"phase": "Pending"})
    await harness.broker_status()
    assert size(harness) == 1
