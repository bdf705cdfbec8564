"""The operator's state depends on the resources, not on the order of their edits or on outages."""

import pytest

from anvilmq import errors
from anvilmq_operator import conditions, model
from anvilmq_operator.controllers.context import Context
from anvilmq_pods.handlers import MANAGED_POOL
from anvilmq_proto.v1 import flow_service_pb2, job_service_pb2, scheduler_service_pb2, types_pb2
from tests.unit.operator_.builders import pod
from tests.unit.operator_.harness import make_scheduler, manual_reconciler
from tests.unit.operator_.runs import resync

TEMPLATE = "FlowTemplate"
WORK = {"name": "work", "job": {"queue": "work", "name": "run"}}
POD = {"name": "migrate", "job": {"pod": pod("v1")}}
MISSING = {"name": "call", "template": {"name": "missing"}}
DATABASE = {"name": "database"}


@pytest.fixture(autouse=True)
async def admin(harness, admin):
    await harness.reconciler.resync.audit()
    return admin


async def define(harness, name, *steps, **spec):
    await harness.apply(
        TEMPLATE, {"metadata": {"name": name}, "spec": {"steps": list(steps), **spec}}
    )


async def define_inner(harness, *parameters):
    await define(harness, "inner", WORK, params=[{"name": name} for name in parameters])


async def define_user(harness, kind, *parameters):
    arguments = dict.fromkeys(parameters, "x")
    if kind == TEMPLATE:
        await define(
            harness, "user", {"name": "call", "template": {"name": "inner", "params": arguments}}
        )
    else:
        spec = {
            "schedule": "0 2 * * *",
            "flow": {"templateRef": {"name": "inner"}, "params": arguments},
        }
        await harness.apply(kind, {"metadata": {"name": "user"}, "spec": spec})


def put_run(harness, name, template="deploy", second=0, **reference):
    metadata = {"name": name, "creationTimestamp": f"2027-01-15T08:00:{second:02}Z"}
    return harness.api.put(
        "FlowRun", {"metadata": metadata, "spec": {"templateRef": {"name": template, **reference}}}
    )


def announce(harness, run, event_type="ADDED"):
    harness.reconciler.handle_event("FlowRun", event_type, run)


async def submitted(harness, admin):
    """Return the names of the FlowRuns that have a flow, oldest flow first."""
    runs = [item for (kind, _, _), item in harness.api.objects.items() if kind == "FlowRun"]
    names = {run.get("status", {}).get("flowId"): run["metadata"]["name"] for run in runs}
    roots = (await admin.list_flows(flow_service_pb2.ListFlowsRequest())).roots
    return [names[root.job_id] for root in reversed(roots)]


async def state_of(admin, job_id):
    job = (await admin.get_job(job_service_pb2.GetJobRequest(job_id=job_id))).job
    return types_pb2.JobState.Name(job.state).removeprefix("JOB_STATE_")


async def restart(harness):
    """Replace the operator with one that knows only what its watches list."""
    old = harness.ctx
    await old.queue.stop()
    harness.ctx = Context(old.settings, old.kube, old.brokers, old.clock, old.telemetry)
    harness.reconciler = manual_reconciler(harness.ctx)
    await harness.reconciler.load_brokers()


@pytest.mark.parametrize("kind", [TEMPLATE, "JobScheduler"])
async def test_user_of_a_template_follows_its_edits(harness, kind):
    await define_inner(harness)
    await define_user(harness, kind, "region")
    assert harness.reason(kind, "user") == "InvalidSpec"
    await define_inner(harness, "region")
    assert harness.reason(kind, "user") == "Applied"
    await define_inner(harness)
    assert harness.reason(kind, "user") == "InvalidSpec"


async def test_outer_template_waits_for_a_nested_one_that_was_deleted(harness):
    await define_inner(harness)
    await define_user(harness, TEMPLATE)
    await harness.remove(TEMPLATE, "inner")
    assert harness.reason(TEMPLATE, "user") == "TemplateNotReady"
    await define_inner(harness)
    assert harness.reason(TEMPLATE, "user") == "Applied"


async def test_name_conflict_ends_with_the_resource_that_caused_it(harness):
    for name in ("first", "second"):
        await harness.apply("Queue", {"metadata": {"name": name}, "spec": {"queueName": "mail"}})
    assert harness.reason("Queue", "second") == "NameConflict"
    await harness.remove("Queue", "first")
    await resync(harness)
    assert harness.reason("Queue", "second") == "Applied"


async def test_backlog_is_submitted_by_time_and_then_by_name(harness, admin):
    await define(harness, "deploy", WORK, concurrency=DATABASE)
    await define(harness, "outer", {"name": "call", "template": {"name": "deploy"}})
    harness.link.is_down = True
    for name, template, second in [
        ("z", "deploy", 1),
        ("y", "outer", 2),
        ("x", "deploy", 2),
        ("a", "deploy", 3),
    ]:
        announce(harness, put_run(harness, name, template, second))
    await harness.settle()
    waiting = conditions.find(harness.status("FlowRun", "a"), "Succeeded")
    assert waiting["message"].startswith("waiting for the earlier FlowRun ")
    harness.link.is_down = False
    await resync(harness)
    assert await submitted(harness, admin) == ["z", "x", "y", "a"]


async def test_runs_that_arrive_in_one_second_keep_their_order(harness, admin):
    await define(harness, "deploy", WORK, concurrency={})
    for name in "cba":
        announce(harness, put_run(harness, name))
    await harness.settle()
    assert await submitted(harness, admin) == ["c", "b", "a"]


async def test_restarted_operator_does_not_submit_the_first_run_that_its_watch_lists(
    harness, admin
):
    await define(harness, "deploy", WORK, concurrency={})
    put_run(harness, "older", second=1)
    await restart(harness)
    announce(harness, put_run(harness, "newer", second=2), None)
    await harness.settle()
    assert await submitted(harness, admin) == ["older", "newer"]


@pytest.mark.parametrize(
    "obstacle", ["template", "version", "parameters", "pause", "policy", "deletion"]
)
async def test_run_that_cannot_start_is_passed_over(harness, admin, obstacle):
    await define(harness, "deploy", WORK, concurrency=DATABASE)
    await define(harness, "broken", MISSING, concurrency=DATABASE)
    reference = {"version": "2"} if obstacle == "version" else {}
    first = put_run(harness, "first", "broken" if obstacle == "template" else "deploy", **reference)
    if obstacle == "parameters":
        first["spec"]["params"] = {"unknown": 1}
    if obstacle == "pause":
        first["metadata"]["annotations"] = {model.PAUSE: "paused"}
    if obstacle in ("policy", "deletion"):
        harness.api.fail(
            403 if obstacle == "policy" else 500, times=100, method="PATCH", name="first"
        )
    announce(harness, first)
    announce(harness, put_run(harness, "second", second=1))
    await harness.settle()
    if obstacle == "deletion":
        assert await submitted(harness, admin) == []
        await harness.remove("FlowRun", "first")
    assert await submitted(harness, admin) == ["second"]


def edit_without_reconciling(harness, name, *steps, **spec):
    """Edit a template, and let the operator see that without applying it yet."""
    edited = harness.api.put(
        TEMPLATE, {"metadata": {"name": name}, "spec": {"steps": list(steps), **spec}}
    )
    harness.ctx.registry.remember(model.resource(TEMPLATE, edited))


@pytest.mark.parametrize(
    ("edited_step", "expected"), [(WORK, ["first", "second"]), (MISSING, ["second"])]
)
async def test_run_keeps_its_place_until_the_edit_of_its_template_is_decided(
    harness, admin, edited_step, expected
):
    for name in ("deploy", "report"):
        await define(harness, name, WORK, concurrency=DATABASE)
    edit_without_reconciling(
        harness, "deploy", edited_step | {"name": "edited"}, concurrency=DATABASE
    )
    announce(harness, put_run(harness, "first", "deploy"))
    announce(harness, put_run(harness, "second", "report", second=1))
    await harness.work(model.Key("FlowRun", "shop", "second"))
    assert await submitted(harness, admin) == []
    await harness.converge(TEMPLATE, "deploy")
    assert await submitted(harness, admin) == expected


@pytest.mark.parametrize(("edited_step", "expected"), [(WORK, "edited"), (MISSING, "work")])
async def test_run_waits_until_the_edit_of_a_nested_template_is_decided(
    harness, admin, edited_step, expected
):
    await define_inner(harness)
    await define_user(harness, TEMPLATE)
    await define(harness, "deploy", {"name": "call", "template": {"name": "user"}})
    edit_without_reconciling(harness, "inner", edited_step | {"name": "edited"})
    announce(harness, put_run(harness, "run"))
    await harness.work(model.Key("FlowRun", "shop", "run"))
    waiting = conditions.find(harness.status("FlowRun", "run"), "Succeeded")
    assert waiting["message"] == "the nested FlowTemplate inner is being applied"
    await harness.converge(TEMPLATE, "inner")
    request = flow_service_pb2.GetFlowRequest(job_id=harness.status("FlowRun", "run")["flowId"])
    (user,) = (await admin.get_flow(request)).root.children
    (inner,) = user.children
    assert [step.job.node_key for step in inner.children] == [expected]


async def test_template_that_lacked_a_nested_one_is_being_applied_once_that_exists(harness):
    await define_inner(harness)
    await define(harness, "deploy", {"name": "call", "template": {"name": "inner"}})
    await define(harness, "inner", MISSING)
    assert harness.ctx.registry.find_applying_nested("shop", "deploy") == ""
    edit_without_reconciling(harness, "missing", WORK)
    assert harness.ctx.registry.find_applying_nested("shop", "deploy") == "inner"
    await harness.converge(TEMPLATE, "missing")
    assert harness.ctx.registry.find_applying_nested("shop", "deploy") == ""


async def test_template_that_is_deleted_during_an_outage_frees_its_slot_after_a_restart(
    harness, admin
):
    approve = {"name": "approve", "signal": {}}
    await define(harness, "deploy", approve, POD | {"dependsOn": ["approve"]}, concurrency=DATABASE)
    announce(harness, put_run(harness, "holder"))
    await harness.settle()
    flow_id = harness.status("FlowRun", "holder")["flowId"]
    harness.link.is_down = True
    await harness.delete(TEMPLATE, "deploy")
    await resync(harness)
    await restart(harness)
    harness.link.is_down = False
    await harness.settle()
    await harness.reconciler.resync.audit()
    for _ in range(2):
        await resync(harness)
    assert await state_of(admin, flow_id) == "FAILED"
    assert not harness.api.has("WorkerPool", MANAGED_POOL)


async def test_cancellation_of_a_deleted_schedulers_job_is_repeated(harness, admin):
    await harness.apply("JobScheduler", make_scheduler(jobTemplate={"pod": pod("v1")}))
    job_id = (
        await admin.trigger_scheduler(scheduler_service_pb2.TriggerSchedulerRequest(name="nightly"))
    ).job_id
    harness.link.failures["CancelJobs"] = [errors.Unavailable("simulated outage")]
    await harness.remove("JobScheduler", "nightly")
    assert await state_of(admin, job_id) == "WAITING"
    await resync(harness)
    assert await state_of(admin, job_id) == "CANCELLED"


async def test_cancellation_of_a_run_that_was_deleted_without_a_finalizer_is_repeated(
    harness, admin
):
    await define(harness, "deploy", WORK)
    announce(harness, put_run(harness, "run"))
    await harness.settle()
    flow_id = harness.status("FlowRun", "run")["flowId"]
    harness.link.failures["CancelFlow"] = [errors.Unavailable("simulated outage")]
    await harness.remove("FlowRun", "run")
    await harness.settle(within_s=5)
    assert await state_of(admin, flow_id) == "CANCELLED"


async def test_denial_of_a_sample_value_is_only_a_warning(harness):
    harness.api.fail(403, "unknown tag", times=100, method="POST", kind="Pod")
    template = pod("registry.example.com/app:$(data.tag)")
    await harness.apply(
        "JobScheduler", make_scheduler(jobTemplate={"pod": template, "data": {"tag": "1"}})
    )
    pool = {"queues": ["batch"], "handlers": [{"name": "run", "pod": template}]}
    await harness.apply("WorkerPool", {"metadata": {"name": "batch"}, "spec": pool})
    assert harness.reason("JobScheduler", "nightly", "RunsHealthy") == "NoResult"
    assert harness.status("JobScheduler", "nightly")["warnings"][-1].endswith(
        "may be refused too: unknown tag"
    )
    assert harness.reason("WorkerPool", "batch", "Stalled") != "InvalidTemplate"
