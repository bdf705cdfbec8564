"""Reports of a lost node, and the settings that let pods leave a node."""

import pytest

from anvilmq_operator import conditions
from tests.unit.operator_.harness import NAMESPACE, make_scheduler
from tests.unit.operator_.replicas import STORAGE, add_pod, roll_out, template

REMEDY = (
    "the broker's node n1 is not responding; confirm that its machine is powered off, or data can be corrupted, "
    "then run `kubectl taint node n1 node.kubernetes.io/out-of-service=nodeshutdown:NoExecute`"
)
METRIC = 'anvilmq_operator_broker_node_lost{broker_namespace="shop",lost_node="n1"} 1.0'
RUNNER = {"handlers": [{"name": "warm", "http": {"url": "http://shop/warm"}}]}


def running(ready="False", containers_ready="True"):
    states = {"Ready": ready, "ContainersReady": containers_ready}
    return {
        "phase": "Running",
        "conditions": [{"type": name, "status": value} for name, value in states.items()],
    }


async def stop_serving(harness, status, overdue_s=None, **spec):
    metadata = {"name": "anvilmq-0", "labels": {"controller-revision-hash": "anvilmq-1"}}
    if overdue_s is not None:
        metadata["deletionTimestamp"] = conditions.rfc3339(
            harness.clock.wall_ms() - overdue_s * 1_000
        )
    harness.pod_ready(ready=False)
    harness.api.objects.pop(("Pod", NAMESPACE, "anvilmq-0"), None)
    harness.api.put(
        "Pod", {"metadata": metadata, "spec": {"nodeName": "n1", **spec}, "status": status}
    )
    return await harness.broker_status()


async def apply_pool(harness, **spec):
    await harness.apply(
        "WorkerPool", {"metadata": {"name": "web"}, "spec": {"queues": ["web"], **spec}}
    )


@pytest.mark.parametrize(
    ("status", "overdue_s", "spec", "is_lost"),
    [
        (running(), None, {}, True),
        (running(containers_ready="False"), 61, {}, True),
        (running(containers_ready="False"), None, {}, False),
        (running(containers_ready="False"), 10, {}, False),
        (running(), None, {"readinessGates": [{"conditionType": "mesh"}]}, False),
        ({"phase": "Succeeded"}, 600, {}, False),
    ],
)
async def test_broker_on_a_volume_names_a_lost_node_and_leaves_its_pod_alone(
    ready, status, overdue_s, spec, is_lost
):
    result = await stop_serving(ready, status, overdue_s, **spec)
    assert (result["Ready"] == f"False/NodeNotReady: {REMEDY}") == is_lost
    assert result.get("lostNode") == ("n1" if is_lost else None)
    assert "DELETE Pod/anvilmq-0" not in ready.api.writes()


async def test_schedulers_and_the_metric_follow_the_loss_and_the_recovery(harness):
    async def report():
        await harness.reconciler.resync.check_health(NAMESPACE)
        await harness.settle(1)
        harness.reconciler.resync._measure()
        return harness.status("JobScheduler", "nightly").get(
            "problem"
        ), METRIC in harness.ctx.telemetry.text().decode()

    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())
    await stop_serving(harness, running())
    assert await report() == (REMEDY, True)
    await harness.apply("JobScheduler", make_scheduler("new"))
    assert harness.status("JobScheduler", "new")["problem"] == REMEDY

    await stop_serving(harness, {"phase": "Pending"})
    assert await report() == ("no run can start while the Broker is not ready", False)
    await harness.broker_ready()
    assert await report() == (None, False)


async def test_replica_on_a_lost_node_is_named_without_the_taint(harness):
    await harness.set_broker(storage=STORAGE, replicas=2)
    add_pod(harness, "a", running())["spec"] = {"nodeName": "n1"}
    roll_out(harness, readyReplicas=1)
    status = await harness.broker_status()
    assert status["Reconciling"].endswith(
        "1 ready of 2 desired replicas; node n1 of pod a is not responding"
    )
    assert "lostNode" not in status


@pytest.mark.parametrize(("second", "is_reported"), [("n1", True), ("n2", False)])
async def test_replicas_that_share_a_node_are_reported(harness, second, is_reported):
    await harness.set_broker(storage=STORAGE, replicas=2)
    for name, node in (("a", "n1"), ("b", second)):
        add_pod(harness, name, running("True"))["spec"] = {"nodeName": node}
    roll_out(harness)
    ready = (await harness.broker_status())["Ready"]
    assert ready.startswith("True/Available: all replicas are on node n1") == is_reported


async def test_pool_names_the_lost_node_of_its_worker(ready):
    await apply_pool(ready, **RUNNER)
    metadata = template(ready, "anvilmq-pool-web")["metadata"] | {"name": "a"}
    ready.api.put("Pod", {"metadata": metadata, "spec": {"nodeName": "n1"}, "status": running()})
    await ready.converge("WorkerPool", "web")
    ready = conditions.find(ready.status("WorkerPool", "web"), "Ready")
    assert ready["message"].endswith("node n1 of pod a is not responding")


@pytest.mark.parametrize(
    ("own", "added"),
    [
        ([], ["not-ready", "unreachable"]),
        ([{"operator": "Exists", "effect": "NoSchedule"}], ["not-ready", "unreachable"]),
        ([{"key": "node.kubernetes.io/unreachable", "operator": "Exists"}], ["not-ready"]),
        ([{"operator": "Exists"}], []),
    ],
)
async def test_replicas_and_runners_leave_a_lost_node_early_unless_the_user_covers_the_taint(
    harness, own, added
):
    await harness.set_broker(storage=STORAGE, podTemplate={"tolerations": own})
    await apply_pool(harness, **RUNNER, podTemplate={"spec": {"tolerations": own}})
    brief = {"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 20}
    expected = own + [{"key": f"node.kubernetes.io/{key}", **brief} for key in added]
    assert [
        template(harness, name)["spec"]["tolerations"] for name in ("anvilmq", "anvilmq-pool-web")
    ] == [expected] * 2


async def test_workers_and_a_broker_on_a_volume_keep_the_clusters_tolerations(ready):
    await apply_pool(ready, image="registry.test/web:1", app="shop:app")
    assert "tolerations" not in template(ready, "anvilmq-pool-web")["spec"]
    assert "tolerations" not in ready.api.get("StatefulSet", "anvilmq")["spec"]["template"]["spec"]


@pytest.mark.parametrize("spec", [RUNNER, {"image": "registry.test/web:1", "app": "shop:app"}])
async def test_pools_have_no_local_volume_that_would_hold_back_an_autoscaler(ready, spec):
    await apply_pool(ready, **spec)
    volumes = template(ready, "anvilmq-pool-web")["spec"]["volumes"]
    assert {kind for volume in volumes for kind in volume} <= {"name", "secret", "downwardAPI"}


@pytest.mark.parametrize("tolerations", ["system", ["system"], [{"key": ["system"]}]])
async def test_malformed_tolerations_are_reported(ready, tolerations):
    await apply_pool(ready, **RUNNER, podTemplate={"spec": {"tolerations": tolerations}})
    ready = conditions.find(ready.status("WorkerPool", "web"), "Ready")
    assert (ready["reason"], ready["message"].partition(":")[0]) == (
        "InvalidSpec",
        "spec.podTemplate.spec.tolerations",
    )
