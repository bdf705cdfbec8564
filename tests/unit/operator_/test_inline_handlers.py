"""Pods and HTTP requests inside JobSchedulers and FlowTemplates, and their runs' health."""

import asyncio
import copy

import msgspec
import pytest
from structlog.testing import capture_logs

from anvilmq_common import tokens_file
from anvilmq_operator import conditions, model
from anvilmq_operator.clients import statuses
from anvilmq_operator.controllers.context import DEMAND, HEALTH
from anvilmq_operator.controllers.pools import managed_pool
from anvilmq_operator.errors import KubeError
from anvilmq_operator.pools import RunnerConfig
from anvilmq_operator.render import tokens
from anvilmq_pods.handlers import MANAGED_POOL
from anvilmq_proto.v1 import job_service_pb2, scheduler_service_pb2, types_pb2, worker_service_pb2
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse
from tests.support.waiting import until
from tests.unit.operator_.builders import pod
from tests.unit.operator_.harness import NAMESPACE, make_scheduler

pytestmark = pytest.mark.usefixtures("admin")

SCHEDULER, POOL = "JobScheduler", "WorkerPool"
RUNNER = f"anvilmq-pool-{MANAGED_POOL}"


async def apply(harness, name, image="v1", **spec):
    await harness.apply(
        SCHEDULER, make_scheduler(name, **{"jobTemplate": {"pod": pod(image)}, **spec})
    )
    await harness.settle(within_s=1.5)


def images(harness):
    handlers = harness.api.get(POOL, MANAGED_POOL)["spec"]["handlers"]
    return {item["name"]: item["pod"]["spec"]["containers"][0]["image"] for item in handlers}


def served(harness, deployment):
    annotations = harness.api.get("Deployment", deployment)["spec"]["template"]["metadata"][
        "annotations"
    ]
    return {
        item.name: item.queues
        for item in RunnerConfig.decode(annotations["anvilmq.io/runner-config"]).handlers
    }


async def trigger(admin, name):
    return (
        await admin.trigger_scheduler(scheduler_service_pb2.TriggerSchedulerRequest(name=name))
    ).job_id


async def check_health(harness, name):
    await harness.work(model.Key(HEALTH, NAMESPACE, ""))
    await harness.settle(within_s=1.5)
    return harness.reason(SCHEDULER, name, "RunsHealthy"), harness.status(SCHEDULER, name).get(
        "problem", ""
    )


async def resync(harness, name):
    await harness.resync()
    return await check_health(harness, name)


@pytest.fixture
async def applied(harness):
    """Provide the harness once scheduler a is applied."""
    await apply(harness, "a")
    return harness


async def test_resources_share_one_runner_that_no_addition_edit_or_deletion_replaces(applied):
    applied.api.forget()
    steps = [
        {"name": "load", "job": {"pod": pod("etl")}},
        {"name": "mail", "job": {"queue": "mail", "name": "send"}},
    ]
    await applied.apply("FlowTemplate", {"metadata": {"name": "etl"}, "spec": {"steps": steps}})
    await applied.settle(within_s=1.5)
    assert applied.status("FlowTemplate", "etl")["queues"] == ["flowtemplate-etl", "mail"]
    spec = (await applied.scheduler("a")).spec
    assert (spec.job.queue, spec.job.name, spec.job.policy.keep_failed, spec.latest_waits) == (
        "cronjob-a",
        "a",
        20,
        True,
    )
    await apply(applied, "a", "v2")
    assert images(applied) == {"a": "v2", "etl/load": "etl"}
    await applied.remove(SCHEDULER, "a")
    await applied.converge(POOL, MANAGED_POOL)
    assert f"PATCH Deployment/{RUNNER}" not in applied.api.writes()
    runner = applied.api.get("Deployment", RUNNER)["spec"]["template"]["spec"]
    assert (runner["terminationGracePeriodSeconds"], runner["nodeSelector"]) == (
        130,
        {"kubernetes.io/os": "linux"},
    )


async def test_pods_are_published_while_the_pools_crd_is_outdated(harness):
    harness.api.undeclared_in_handlers = {"hasDefaultStartTimeout"}
    with capture_logs() as logs:
        await apply(harness, "a")
        await apply(harness, "b")
        await apply(harness, "a", "v2")
    assert images(harness) == {"a": "v2", "b": "v1"}
    assert harness.reason(SCHEDULER, "a") == "Applied"
    assert [log["event"] for log in logs].count("crd_outdated") == 1
    await harness.remove(SCHEDULER, "b")
    await harness.resync()
    assert images(harness) == {"a": "v2"}

    harness.api.undeclared_in_handlers.clear()
    harness.clock.advance(statuses.RETRY_MS)
    await harness.resync()
    (handler,) = harness.api.get(POOL, MANAGED_POOL)["spec"]["handlers"]
    assert handler["hasDefaultStartTimeout"]


async def test_invalid_edit_affects_only_its_owner_and_keeps_the_previous_pod(applied):
    await apply(applied, "b")
    applied.api.fail(
        422, 'Pod "x" is invalid: spec.containers[0].image: bad', method="POST", kind="Pod"
    )
    await apply(applied, "a", "broken")
    await applied.resync()
    message = conditions.find(applied.status(SCHEDULER, "a"), "Ready")["message"]
    assert (
        message
        == "spec.jobTemplate.pod: spec.containers[0].image: bad (generation 1 is still running)"
    )
    assert (applied.reason(SCHEDULER, "a"), applied.reason(SCHEDULER, "b")) == (
        "InvalidTemplate",
        "Applied",
    )
    assert images(applied) == {"a": "v1", "b": "v1"}
    assert (await check_health(applied, "a"))[1] == message


async def test_problem_column_shows_a_rejected_spec_until_it_is_corrected(harness):
    for schedule, problem in (
        ("0 25 * * *", "spec.schedule: hour '25' must be 0 to 23"),
        ("0 2 * * *", None),
    ):
        spec = {"schedule": schedule, "jobTemplate": {"pod": pod("v1")}}
        await harness.apply(SCHEDULER, {"metadata": {"name": "a"}, "spec": spec})
        assert harness.status(SCHEDULER, "a").get("problem") == problem


async def test_policy_that_denies_the_pod_is_reported_while_it_applies_and_does_not_stop_the_schedule(
    harness,
):
    refused = ("PodRefused", "spec.jobTemplate.pod: violates PodSecurity")
    harness.api.fail(403, "violates PodSecurity", times=100, method="POST", kind="Pod")
    await apply(harness, "a")
    assert (harness.reason(SCHEDULER, "a"), harness.status(SCHEDULER, "a")["problem"]) == (
        "Applied",
        refused[1],
    )
    assert await resync(harness, "a") == refused
    harness.api.stop_failing()
    assert await resync(harness, "a") == ("NoResult", "")
    await apply(harness, "a", suspend=True)
    harness.api.fail(403, "violates PodSecurity", times=100, method="POST", kind="Pod")
    harness.clock.advance(managed_pool.DRY_RUN_EVERY_MS)
    assert await resync(harness, "a") == refused


async def test_active_cronjob_with_the_same_name_is_reported_if_the_operator_can_see_it(applied):
    for suspend, reason in ((False, "CronJobActive"), (True, "NoResult")):
        applied.api.put("CronJob", {"metadata": {"name": "a"}, "spec": {"suspend": suspend}})
        assert (await resync(applied, "a"))[0] == reason
    applied.api.fail(403, times=100, kind="CronJob")
    assert await resync(applied, "a") == ("NoResult", "")


async def report_hold(harness, held_at_ms):
    harness.link.responses["GetServerInfo"] = GetServerInfoResponse(
        version="0.11.0", restore_held_at_ms=held_at_ms
    )
    await harness.converge("Broker", "default")


async def test_scheduler_reports_a_restore_hold_until_it_ends(applied):
    await report_hold(applied, 1_000)
    reason, problem = await check_health(applied, "a")
    assert reason == "RunBlocked"
    assert "run `kubectl anvilmq admin resume -n shop`" in problem
    assert applied.reason(SCHEDULER, "a") == "Applied"
    await report_hold(applied, 0)
    assert await check_health(applied, "a") == ("NoResult", "")


@pytest.mark.parametrize("spec", [{"suspend": True}, {"schedule": "@manual"}])
async def test_scheduler_without_a_next_run_names_a_restore_hold_but_is_not_blocked(harness, spec):
    await apply(harness, "a", **spec)
    await report_hold(harness, 1_000)
    reason, problem = await check_health(harness, "a")
    assert reason == "NoResult"
    assert problem.startswith("the broker is on hold after a restore")


async def test_scheduler_reports_a_runner_that_cannot_start_before_any_run_is_due(applied):
    await applied.converge("WorkerPool", "anvilmq-runner")
    runner = applied.api.get("Deployment", RUNNER)
    failure = {
        "type": "ReplicaFailure",
        "status": "True",
        "reason": "FailedCreate",
        "message": "limit of 100Mi",
    }
    for failures, reason in (([failure], "NoWorker"), ([], "NoResult")):
        runner["status"] = {
            "observedGeneration": runner["metadata"]["generation"],
            "conditions": failures,
        }
        await applied.converge("WorkerPool", "anvilmq-runner")
        assert (await resync(applied, "a"))[0] == reason
        assert ("limit of 100Mi" in applied.status(SCHEDULER, "a").get("problem", "")) == bool(
            failures
        )


async def test_runner_of_only_requests_gets_no_access_to_kubernetes(harness):
    await apply(harness, "a", jobTemplate={"http": {"url": "http://shop/"}})
    assert (served(harness, RUNNER), harness.api.has("RoleBinding", RUNNER)) == (
        {"a": ("cronjob-a",)},
        False,
    )


async def test_malformed_url_is_rejected_with_its_field(harness):
    await apply(harness, "a", jobTemplate={"http": {"url": "http://[shop/"}})
    assert harness.status(SCHEDULER, "a")["problem"].startswith("spec.jobTemplate.http.url: ")


async def test_resource_that_does_not_fit_in_the_pool_is_rejected_alone(harness, monkeypatch):
    names = ("a", "b", "c", "huge", "d")
    write = harness.ctx.kube.apply
    publish = harness.ctx.managed_pools.publish
    arrived = set()

    async def note_arrival(resource):
        arrived.add(resource.key.name)
        await publish(resource)

    async def limited(manifest):
        # The first write lasts until the other resources have arrived, so that they share the next
        # one.
        await until(lambda: arrived, set(names))
        if "huge" in str(manifest):
            raise KubeError(500, "", "etcdserver: request is too large")
        return await write(manifest)

    monkeypatch.setattr(harness.ctx.kube, "apply", limited)
    monkeypatch.setattr(harness.ctx.managed_pools, "publish", note_arrival)
    for name in names:
        harness.api.put(SCHEDULER, make_scheduler(name, jobTemplate={"pod": pod(name)}))
    await asyncio.gather(*(harness.work(model.Key(SCHEDULER, NAMESPACE, name)) for name in names))
    assert list(images(harness)) == list("abcd")
    assert harness.status(SCHEDULER, "huge")["problem"].startswith(
        "WorkerPool anvilmq-runner is full"
    )


async def test_restored_resource_keeps_its_handler_until_it_is_applied(applied):
    applied.api.put(
        SCHEDULER, {"metadata": {"name": "a"}, "spec": applied.api.drop(SCHEDULER, "a")["spec"]}
    )
    await applied.ctx.managed_pools.sync(NAMESPACE)
    assert images(applied) == {"a": "v1"}


async def test_deleting_a_resource_cancels_its_runs_and_the_last_one_removes_the_pool(
    applied, admin
):
    await apply(applied, "b")
    runs = [await trigger(admin, name) for name in "ab"]
    await applied.remove(SCHEDULER, "a")
    jobs = [(await admin.get_job(job_service_pb2.GetJobRequest(job_id=run))).job for run in runs]
    assert [job.state for job in jobs] == [
        types_pb2.JOB_STATE_CANCELLED,
        types_pb2.JOB_STATE_WAITING,
    ]
    assert images(applied) == {"b": "v1"}
    applied.api.drop(SCHEDULER, "b")  # The operator misses this deletion.
    await applied.reconciler.resync.audit()
    await applied.settle()
    # The pool stays until a resync has removed the broker's copy of the scheduler.
    for _ in range(2):
        await applied.resync()
    assert not applied.api.has(POOL, MANAGED_POOL)


async def test_deleted_pool_is_restored(applied):
    for _ in range(2):
        await applied.remove(POOL, MANAGED_POOL)
        assert images(applied) == {"a": "v1"}


async def test_resync_at_rest_reads_no_scheduler_and_no_demand_but_repeats_dry_runs(applied):
    await apply(applied, "b")
    await apply(applied, "a", "v2")
    await check_health(applied, "a")
    applied.api.forget()
    await resync(applied, "a")
    assert applied.api.writes() == []
    applied.clock.advance(managed_pool.DRY_RUN_EVERY_MS)
    await resync(applied, "a")
    await applied.work(model.Key(DEMAND, NAMESPACE, MANAGED_POOL))
    assert applied.api.writes() == ["POST Pod", "POST Pod"]
    assert [call for call in applied.api.calls if call.kind in managed_pool.OWNER_KINDS] == []
    assert "GetQueueDemand" not in applied.link.calls
    assert applied.status(POOL, MANAGED_POOL).keys() & {"demand", "activeJobs"} == set()


async def test_resync_restores_an_edited_pool(applied):
    pool = copy.deepcopy(applied.api.get(POOL, MANAGED_POOL))
    pool["spec"]["handlers"][0]["pod"] = pod("edited")
    applied.api.put(POOL, pool)
    await apply(applied, "b")  # This write must not make the edited pool count as up to date.
    await resync(applied, "a")
    assert images(applied) == {"a": "v1", "b": "v1"}


async def test_managed_pool_reports_a_broker_outage_and_follows_demand_if_its_replicas_can_vary(
    applied, admin
):
    applied.pod_ready(ready=False)
    await applied.broker_status()
    await applied.settle()
    assert applied.reason(POOL, MANAGED_POOL) == "BrokerNotReady"
    await applied.broker_ready()
    await trigger(admin, "a")
    applied.api.get(POOL, MANAGED_POOL)["spec"]["replicas"] = {"min": 0, "max": 1}
    await applied.converge(POOL, MANAGED_POOL)
    assert applied.status(POOL, MANAGED_POOL)["demand"] == 1


async def test_handlers_are_off_without_the_policy_and_a_users_pool_is_not_overwritten(harness):
    harness.api.put(
        POOL,
        {"metadata": {"name": MANAGED_POOL}, "spec": {"queues": ["q"], "image": "i", "app": "a:b"}},
    )
    await apply(harness, "a")
    assert harness.reason(SCHEDULER, "a") == "NameConflict"
    harness.ctx.managed_pools._settings = msgspec.structs.replace(
        harness.ctx.settings, inline_handlers=False
    )
    await apply(harness, "b")
    assert harness.reason(SCHEDULER, "b") == "HandlersDisabled"
    assert [item.name for item in await harness.definitions()] == ["a"]


async def test_earlier_import_is_bound_to_its_queues_and_gives_up_those_that_are_imported_again(
    harness,
):
    spec = {
        "queues": ["cronjob-a", "cronjob-b"],
        "handlers": [{"name": name, "pod": pod("old")} for name in "ab"],
    }
    await harness.apply(POOL, {"metadata": {"name": "cronjobs"}, "spec": spec})
    assert served(harness, "anvilmq-pool-cronjobs") == {"a": ("cronjob-a",), "b": ("cronjob-b",)}
    await apply(harness, "a")
    assert served(harness, "anvilmq-pool-cronjobs") == {"b": ("cronjob-b",)}
    await apply(harness, "b")
    assert harness.api.get("Deployment", "anvilmq-pool-cronjobs")["spec"]["replicas"] == 0


async def test_missing_runner_blocked_run_and_broker_outage_are_reported_between_resyncs(
    applied, admin
):
    await trigger(admin, "a")
    reason, problem = await check_health(applied, "a")
    assert (reason, problem.startswith("the runner is not ready")) == ("NoWorker", True)

    worker = worker_service_pb2.WorkerIdentity(worker_id="w")
    claim = worker_service_pb2.ClaimJobsRequest(worker=worker, queues=["cronjob-a"], max_jobs=1)
    (job,) = (await admin.claim_jobs(claim)).deliveries
    for cause in ("exceeded quota", "secret not found"):
        blocked = types_pb2.Blocked(reason="PodNotStarting", message=cause)
        lease = {"job_id": job.job_id, "lease_token": job.lease_token}
        await admin.report_progress(
            worker_service_pb2.ReportProgressRequest(**lease, blocked=blocked)
        )
        assert await check_health(applied, "a") == (
            "RunBlocked",
            f"PodNotStarting: {cause} (job {job.job_id})",
        )
    blocked.message = "no such image " * 40
    await admin.report_progress(worker_service_pb2.ReportProgressRequest(**lease, blocked=blocked))
    _, problem = await check_health(applied, "a")
    assert (len(problem), problem[:14], problem.endswith(f"(job {job.job_id})")) == (
        240,
        "PodNotStarting",
        True,
    )

    overdue_ms = conditions.parse_ms(applied.status(SCHEDULER, "a")["overdueTime"])
    assert applied.reason(SCHEDULER, "a", "Overdue") == "OnTime"
    applied.pod_ready(ready=False)
    await applied.broker_status()
    applied.clock.advance(max(0, overdue_ms - applied.clock.wall_ms()))
    assert (await check_health(applied, "a"))[0] == "BrokerNotReady"
    assert applied.reason(SCHEDULER, "a", "Overdue") == "Overdue"
    applied.reconciler.resync._measure()
    assert (
        'overdue_timestamp_seconds{scheduler="a",scheduler_namespace="shop"}'
        in applied.ctx.telemetry.text().decode()
    )


async def test_viewer_token_can_only_read_and_is_added_without_losing_comments(harness):
    file = "# Ours.\n- {name: admin, token: aaaa, scopes: [{scope: admin}]}\n- {name: binding, token: bbbb, scopes: [{scope: read}]}\n"
    harness.api.get("Secret", "anvilmq-admin")["data"] = tokens.encoded(
        {"token": "aaaa", "tokens.yaml": file}
    )
    harness.api.get("Secret", "anvilmq-binding")["data"] |= tokens.encoded({"token": "bbbb"})
    await harness.broker_status()
    text = tokens.decoded(harness.api.get("Secret", "anvilmq-admin"), "tokens.yaml")
    viewer = tokens_file.parse(text)[-1]
    assert text.startswith(file)
    assert viewer.token == tokens.decoded(harness.api.get("Secret", "anvilmq-viewer"), "token")
    assert [grant.scope for grant in viewer.scopes] == ["read"]
