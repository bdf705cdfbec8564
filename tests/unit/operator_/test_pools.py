"""Reconciling and scaling WorkerPools against a real broker."""

import msgspec
import pytest

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_operator import conditions, model
from anvilmq_operator.controllers.context import DEMAND, RESYNC
from anvilmq_proto.v1 import job_service_pb2, queue_service_pb2, scheduler_service_pb2, types_pb2
from tests.unit.operator_.harness import NAMESPACE, make_scheduler, running
from tests.unit.operator_.replicas import roll_out as set_rollout_status

POOL, NAME = "WorkerPool", "anvilmq-pool-reports"
APP = {"image": "registry.test/reports:1", "app": "shop:app"}
POD = {
    "name": "dump",
    "pod": {"spec": {"containers": [{"name": "main", "image": "registry.test/dump:1"}]}},
}
HTTP = {"name": "warm", "http": {"url": "http://shop/warm", "headersFrom": {"secretName": "tasks"}}}
ELASTIC = {**APP, "concurrency": 2, "replicas": {"min": 0, "max": 4}}


async def apply(harness, **spec):
    await harness.apply(
        POOL, {"metadata": {"name": "reports"}, "spec": {"queues": ["reports", "mail"], **spec}}
    )


async def poll(harness, after_s=0):
    harness.clock.advance(after_s * 1_000)
    await harness.work(model.Key(DEMAND, NAMESPACE, "reports"))
    await harness.settle()
    return replicas(harness)


def replicas(harness):
    return harness.api.get("Deployment", NAME)["spec"]["replicas"]


def pod_spec(harness):
    return harness.api.get("Deployment", NAME)["spec"]["template"]["spec"]


def message(harness):
    return conditions.find(harness.status(POOL, "reports"), "Ready")["message"]


async def add_jobs(harness, count, queue="reports"):
    request = job_service_pb2.AddJobBulkRequest(
        jobs=[types_pb2.JobSpec(queue=queue, name="build")] * count
    )
    await Admin(harness.link._loopback).add_job_bulk(request)


async def pause(harness, queue="reports"):
    await Admin(harness.link._loopback).pause_queue(
        queue_service_pb2.PauseQueueRequest(queue=queue)
    )


async def roll_out(harness, **counts):
    set_rollout_status(harness, NAME, **counts)
    await harness.converge("Deployment", NAME)


def put_worker(harness, age_s=0, **container):
    template = harness.api.get("Deployment", NAME)["spec"]["template"]["metadata"]
    created = conditions.rfc3339(harness.clock.wall_ms() - age_s * 1_000)
    metadata = {**template, "name": "worker-0", "creationTimestamp": created}
    status = {"phase": "Pending", "containerStatuses": [{"name": "worker", **container}]}
    harness.api.put("Pod", {"metadata": metadata, "status": status})


async def test_app_runs_with_the_broker_address_a_token_and_its_grace_period(ready):
    await apply(
        ready,
        **APP,
        graceSeconds=120,
        tokenSecretName="narrow",
        env=[{"name": "MODE", "value": "fast"}],
    )
    spec = pod_spec(ready)
    (container,) = spec["containers"]
    variables = {item["name"]: item["value"] for item in container["env"]}
    assert container["command"][:5] == [
        "anvilmq",
        "worker",
        "run",
        "shop:app",
        "--queues=reports,mail",
    ]
    assert variables["ANVILMQ_URL"] == "anvilmq://anvilmq.shop.svc:50051"
    assert (
        variables["ANVILMQ_GRACE"],
        spec["terminationGracePeriodSeconds"],
        variables["MODE"],
    ) == (
        "120s",
        130,
        "fast",
    )
    assert [volume["secret"]["secretName"] for volume in spec["volumes"]] == ["narrow"]
    assert spec["automountServiceAccountToken"] is False
    assert (replicas(ready), ready.reason(POOL, "reports")) == (1, "Starting")
    await roll_out(ready)
    assert ready.conditions(POOL, "reports")["Ready"] == "True/Available"
    assert ready.status(POOL, "reports")["workers"] == "1/1"


async def test_pool_alone_gets_a_default_broker(harness):
    await apply(harness, **APP)
    assert harness.reason(POOL, "reports") == "BrokerMissing"
    await harness.settle(within_s=6)
    await harness.broker_ready()
    assert (replicas(harness), harness.reason(POOL, "reports")) == (1, "Starting")


async def test_overlay_merges_named_items_and_cannot_change_the_selector(ready):
    source = {"name": "ANVILMQ_URL", "valueFrom": {"secretKeyRef": {"name": "other", "key": "url"}}}
    mounts = [{"name": "data", "mountPath": path} for path in ("/a", "/b")]
    overlay = {
        "metadata": {"labels": {"team": "a", "anvilmq.io/pool": "other"}},
        "spec": {
            "containers": [
                {"name": "worker", "volumeMounts": mounts},
                {"name": "proxy", "image": "proxy"},
            ]
        },
    }
    await apply(ready, **APP, podTemplate=overlay, env=[source])
    worker, proxy = pod_spec(ready)["containers"]
    assert (worker["image"], proxy["image"], worker["env"][0]) == (APP["image"], "proxy", source)
    assert [mount["name"] for mount in worker["volumeMounts"]] == ["anvilmq-token", "data", "data"]
    labels = ready.api.get("Deployment", NAME)["spec"]["template"]["metadata"]["labels"]
    assert (labels["team"], labels["anvilmq.io/pool"]) == ("a", "reports")


async def test_pool_scales_up_at_once_and_down_after_five_minutes(ready):
    await apply(ready, **ELASTIC)
    assert (replicas(ready), ready.reason(POOL, "reports")) == (0, "Idle")
    await add_jobs(ready, 1, "mail")
    assert await poll(ready) == 1
    await add_jobs(ready, 20)
    assert await poll(ready) == 4
    assert ready.status(POOL, "reports")["demand"] == 21
    await pause(ready)
    assert await poll(ready, after_s=299) == 4
    assert await poll(ready, after_s=2) == 1
    await pause(ready, "mail")
    assert await poll(ready, after_s=301) == 0
    assert ready.api.events().count("Scaled") == 4


async def test_broker_outage_keeps_the_size_and_does_not_count_as_low_demand(ready):
    await add_jobs(ready, 6)
    await apply(ready, **ELASTIC)
    await pause(ready)
    ready.link.is_down = True
    assert await poll(ready, after_s=1_000) == 3
    assert ready.reason(POOL, "reports") == "BrokerNotReady"
    assert "demand" not in ready.status(POOL, "reports")
    ready.link.is_down = False
    assert await poll(ready, after_s=1) == 3
    assert await poll(ready, after_s=300) == 0


async def test_restarted_operator_waits_before_scaling_down(ready):
    await add_jobs(ready, 6)
    await apply(ready, **ELASTIC)
    await pause(ready)
    ready.reconciler._pools._states.clear()
    await ready.converge(POOL, "reports")
    assert await poll(ready, after_s=299) == 3
    assert await poll(ready, after_s=2) == 0


async def test_idle_pool_causes_no_writes_even_if_the_server_changes_its_template(ready):
    ready.api.mutate = lambda body: (
        body["kind"] == "Deployment" and body["spec"].pop("revisionHistoryLimit")
    )
    await apply(ready, handlers=[POD])
    await roll_out(ready)
    ready.api.forget()
    await poll(ready, after_s=600)
    assert ready.api.calls == []
    await ready.work(model.Key(RESYNC, NAMESPACE, ""))
    await ready.settle()
    assert ready.api.writes() == []


async def test_manual_changes_to_the_deployment_are_reverted(ready):
    await apply(ready, **APP)
    live = ready.api.get("Deployment", NAME)
    await ready.apply(
        "Deployment",
        live | {"metadata": dict(live["metadata"]), "spec": live["spec"] | {"replicas": 9}},
    )
    assert replicas(ready) == 1


async def test_only_pools_with_pod_handlers_get_permissions(ready):
    await apply(ready, handlers=[HTTP])
    assert not ready.api.has("RoleBinding", NAME)
    await apply(ready, handlers=[HTTP, POD])
    role = ready.api.get("RoleBinding", NAME)["roleRef"]
    assert (role["kind"], role["name"], pod_spec(ready)["serviceAccountName"]) == (
        "ClusterRole",
        "anvilmq-runner",
        NAME,
    )
    await apply(ready, handlers=[HTTP])
    assert not ready.api.has("RoleBinding", NAME)
    assert not ready.api.has("ServiceAccount", NAME)


async def test_namespaced_operator_binds_a_role(tmp_path):
    async with running(tmp_path, namespaces=(NAMESPACE,)) as harness:
        await harness.broker_ready()
        await apply(harness, handlers=[POD])
        assert harness.api.get("RoleBinding", NAME)["roleRef"]["kind"] == "Role"


async def test_invalid_template_is_reported_until_it_passes_while_the_runner_keeps_running(ready):
    ready.api.fail(
        422,
        'Pod "reports-x7k2p" is invalid: spec.containers[0].image: Required value',
        kind="Pod",
        times=99,
    )
    await apply(ready, handlers=[POD, HTTP])
    assert ready.reason(POOL, "reports", "Stalled") == "InvalidTemplate"
    assert message(ready) == "handler dump: spec.containers[0].image: Required value"
    assert replicas(ready) == 1
    ready.api.stop_failing()
    await roll_out(ready)
    assert ready.reason(POOL, "reports") == "Available"


async def test_previous_version_keeps_scaling_after_an_invalid_edit(ready):
    await apply(ready, **ELASTIC)
    await apply(ready, **ELASTIC, podTemplate={"metadata": {"labels": "wrong"}})
    assert ready.reason(POOL, "reports") == "InvalidSpec"
    await add_jobs(ready, 3)
    assert await poll(ready) == 2


async def test_deployment_of_another_owner_is_left_alone(ready):
    ready.api.put("Deployment", {"metadata": {"name": NAME}, "spec": {"replicas": 7}})
    await apply(ready, **APP)
    assert (ready.reason(POOL, "reports"), replicas(ready)) == ("NameConflict", 7)


async def test_old_broker_is_reported(ready):
    ready.link.failures["GetQueueDemand"] = [errors.Unimplemented("unknown method")] * 9
    await apply(ready, **APP)
    assert ready.reason(POOL, "reports") == "BrokerTooOld"


@pytest.mark.parametrize(
    ("container", "age_s", "text"),
    [
        (
            {"state": {"waiting": {"reason": "ErrImagePull", "message": "not found"}}},
            0,
            "ErrImagePull: not found",
        ),
        (
            {"lastState": {"terminated": {"exitCode": 1, "message": "ImportError:\n x"}}},
            0,
            "code 1: ImportError: x",
        ),
        ({"state": {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}}, 0, "was OOMKilled"),
        ({"state": {"waiting": {"reason": "CrashLoopBackOff"}}}, 0, "keeps exiting"),
        ({"state": {"waiting": {"reason": "ContainerCreating"}}}, 301, "no worker is ready"),
    ],
)
async def test_status_gives_the_cause_of_a_failing_worker(ready, container, age_s, text):
    await apply(ready, **APP)
    put_worker(ready, age_s, **container)
    await roll_out(ready, readyReplicas=0)
    assert ready.conditions(POOL, "reports")["Stalled"] == "True/WorkerFailed"
    assert text in message(ready)
    assert "WorkerFailed" in ready.api.events()


async def test_failing_pod_of_the_previous_version_does_not_stall_its_fix(ready):
    await apply(ready, **APP)
    put_worker(ready, state={"waiting": {"reason": "ErrImagePull"}})
    await apply(ready, **APP | {"image": "registry.test/reports:2"})
    assert ready.reason(POOL, "reports") == "Starting"


async def test_scheduler_reports_no_worker_only_if_its_pool_has_failed(ready):
    async def health():
        await ready.work(model.Key(RESYNC, NAMESPACE, ""))
        await ready.settle(within_s=1)
        return ready.reason("JobScheduler", "nightly", "RunsHealthy")

    await apply(ready, **APP)
    await ready.apply("JobScheduler", make_scheduler())
    await Admin(ready.link._loopback).trigger_scheduler(
        scheduler_service_pb2.TriggerSchedulerRequest(name="nightly")
    )
    assert await health() == "NoResult"
    put_worker(ready, state={"waiting": {"reason": "ErrImagePull"}})
    await roll_out(ready, readyReplicas=0)
    assert await health() == "NoWorker"


async def test_deleted_pool_is_no_longer_polled(ready):
    await apply(ready, **APP)
    await ready.remove(POOL, "reports")
    await ready.work(model.Key(DEMAND, NAMESPACE, "reports"))
    assert not [key for key in ready.waiting() if key.kind == DEMAND]


async def test_runner_has_the_documented_requests(ready):
    await apply(ready, handlers=[POD])
    assert pod_spec(ready)["containers"][0]["resources"]["requests"] == {
        "cpu": "50m",
        "memory": "128Mi",
    }


async def test_runner_takes_the_charts_defaults_unless_the_pool_overrides_them(ready):
    limits = {"limits": {"memory": "256Mi"}}
    defaults = model.RunnerDefaults(
        resources=limits, node_selector={"pool": "system"}, tolerations=[{"key": "system"}]
    )
    ready.ctx.settings = msgspec.structs.replace(ready.ctx.settings, runner_defaults=defaults)
    await apply(ready, handlers=[POD], podTemplate={"spec": {"nodeSelector": {"pool": "jobs"}}})
    spec = pod_spec(ready)
    assert (spec["containers"][0]["resources"], spec["nodeSelector"]) == (
        limits,
        {"pool": "jobs", "kubernetes.io/os": "linux"},
    )
    assert spec["tolerations"][0] == {"key": "system"}


async def test_handler_can_be_bound_only_to_the_pools_own_queues(ready):
    await apply(ready, handlers=[POD | {"queues": ["other"]}])
    assert message(ready) == "handler dump: queue other is not in spec.queues; add it there"
