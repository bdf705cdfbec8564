"""A release's FlowRuns, on a real broker: versions, retries, deletion and the event stream."""

import asyncio
import contextlib
from pathlib import Path

import pytest
import yaml
from msgspec.structs import replace

from anvilmq.admin import Admin
from anvilmq_operator import conditions, model
from anvilmq_operator.controllers.runs.flow_events import FlowEvents
from anvilmq_operator.plan.runs import run as plan
from anvilmq_proto.v1 import flow_service_pb2, flow_template_service_pb2, job_service_pb2, types_pb2
from tests.support.waiting import until
from tests.unit.operator_.builders import make_run, pod
from tests.unit.operator_.harness import NAMESPACE, running
from tests.unit.operator_.runs import COMPLETE, RUN, poll, work

FAIL = {"outcome": "SETTLE_OUTCOME_FAIL", "non_retryable": True}
POD = {"pod": pod("v1")}
RECIPE = Path(__file__).resolve().parents[3] / "examples/releases/manifests/migration/migrate.yaml"


def step(name, job=None, **fields):
    return {
        "name": name,
        **({} if "template" in fields else {"job": job or {"queue": "reports", "name": name}}),
        **fields,
    }


async def put_template(harness, *steps, name="import", **spec):
    spec = {"updatePolicy": "NewRuns", "steps": list(steps or [step("schema")]), **spec}
    await harness.apply("FlowTemplate", {"metadata": {"name": name}, "spec": spec})


async def put_run(harness, version=None, annotations=None, **spec):
    run = make_run(
        params={},
        templateRef={"name": "import"} | ({"version": version} if version else {}),
        **spec,
    )
    run["metadata"] |= {
        "creationTimestamp": conditions.rfc3339(harness.clock.wall_ms()),
        "annotations": annotations or {},
    }
    await harness.apply("FlowRun", run)
    return harness.status(*RUN).get("flowId")


def outcome(harness):
    condition = conditions.find(harness.status(*RUN), "Succeeded")
    return condition["reason"], condition["message"]


async def root(admin, flow_id):
    return (await admin.get_flow(flow_service_pb2.GetFlowRequest(job_id=flow_id))).root.job


async def retry(admin, flow_id):
    await admin.retry_flow(flow_service_pb2.RetryFlowRequest(flow_id=flow_id))


async def test_run_waits_for_its_version_and_is_not_retried_under_another(harness, admin):
    await put_template(harness, version="1")
    assert await put_run(harness, "2") is None
    assert outcome(harness) == (
        "TemplateNotReady",
        "waiting for version 2 of FlowTemplate import, which has version 1",
    )
    await put_template(harness, version="2")
    assert (
        harness.status(*RUN)["templateHash"]
        == harness.status("FlowTemplate", "import")["appliedHash"]
    )
    await work(admin, FAIL)
    await put_template(harness, version="3")
    with pytest.raises(
        Exception, match="requires version '2' of template 'import', which has version '3'"
    ):
        await retry(admin, harness.status(*RUN)["flowId"])


async def test_version_does_not_cover_a_nested_template(harness, admin):
    await put_template(harness, name="inner", version="1")
    await put_template(harness, step("nested", template={"name": "inner"}), version="2")
    await put_run(harness, "2")
    await work(admin, COMPLETE)
    assert (await poll(harness))["reason"] == "Succeeded"


async def test_recipe_starts_its_own_version_whichever_resource_is_applied_first(harness, admin):
    for version in ("1.14.0", "1.15.0"):
        template, run = yaml.safe_load_all(RECIPE.read_text().replace("1.14.0", version))
        await harness.apply("FlowRun", run)
        await harness.apply("FlowTemplate", template)
        status = harness.status("FlowRun", f"migrate-{version}")
        assert status["templateHash"] == harness.status("FlowTemplate", "migrate")["appliedHash"]
        assert "flowId" in status


@pytest.mark.parametrize(
    ("spec", "problem"),
    [
        (None, "does not exist"),
        ({}, "has no version"),
        ({"version": "1"}, "has version 1"),
        ({"version": "2", "steps": [step("a", dependsOn=["a"])]}, "has version 2 and is not ready"),
    ],
)
async def test_run_fails_if_its_version_is_not_applied_in_time(harness, admin, spec, problem):
    if spec is not None:
        await put_template(harness, **spec)
    await put_run(harness, "2")
    harness.clock.advance(598_000)
    await harness.converge(*RUN)
    assert outcome(harness)[0] == "TemplateNotReady"
    harness.clock.advance(2_000)
    await harness.settle(within_s=3)
    assert harness.conditions(*RUN)["Stalled"] == "True/VersionNotApplied"
    assert (
        f"waited 600 seconds for version 2 of FlowTemplate import, which {problem};"
        in outcome(harness)[1]
    )


async def test_outage_of_the_operator_does_not_fail_a_run_whose_version_is_about_to_be_applied(
    harness, admin
):
    await put_run(harness, "2", versionTimeoutSeconds=5)
    harness.clock.advance(60_000)
    spec = {"updatePolicy": "NewRuns", "version": "2", "steps": [step("schema")]}
    harness.api.put("FlowTemplate", {"metadata": {"name": "import"}, "spec": spec})
    await harness.deliver(*RUN)
    await harness.converge("FlowTemplate", "import")
    assert outcome(harness)[0] == "Running"


@pytest.mark.parametrize(
    ("hook", "version", "template_is_hook", "warnings"),
    [
        ({"argocd.argoproj.io/hook": "PreSync"}, None, False, 1),
        ({"helm.sh/hook": "pre-install, pre-upgrade"}, None, False, 1),
        ({"argocd.argoproj.io/hook": "PreSync"}, "1", False, 0),
        ({"argocd.argoproj.io/hook": "PreSync"}, None, True, 0),
        ({"argocd.argoproj.io/hook": "PostSync"}, None, False, 0),
    ],
)
async def test_early_hook_without_a_version_gets_one_warning(
    harness, admin, hook, version, template_is_hook, warnings
):
    await put_template(harness, version="1")
    harness.api.get("FlowTemplate", "import")["metadata"]["annotations"] = (
        hook if template_is_hook else {}
    )
    await harness.converge("FlowTemplate", "import")
    assert await put_run(harness, version, hook)
    await harness.converge(*RUN)
    assert harness.api.events().count("UnversionedHook") == warnings


@pytest.mark.parametrize(
    ("annotations", "version", "warnings"),
    [
        ({"argocd.argoproj.io/tracking-id": "shop"}, None, 1),
        ({"meta.helm.sh/release-name": "shop"}, None, 1),
        ({"argocd.argoproj.io/tracking-id": "shop"}, "1", 0),
        (
            {"argocd.argoproj.io/tracking-id": "shop", "argocd.argoproj.io/hook": "PostSync"},
            None,
            0,
        ),
        ({}, None, 0),
    ],
)
async def test_run_from_git_without_a_version_starts_with_one_warning(
    harness, admin, annotations, version, warnings
):
    await put_template(harness, version="1")
    assert await put_run(harness, version, annotations)
    await harness.converge(*RUN)
    assert harness.api.events().count("UnversionedRun") == warnings


async def test_run_names_the_missing_template_whose_steps_have_no_runner(harness, admin):
    await put_template(harness, step("schema", POD))
    await put_run(harness)
    # In a rebuilt namespace, the FlowRun can arrive first.
    for kind, name in (("FlowTemplate", "import"), ("WorkerPool", "anvilmq-runner")):
        harness.api.drop(kind, name)
        harness.ctx.registry.forget(model.Key(kind, NAMESPACE, name))
    assert (await poll(harness))["message"] == (
        "FlowTemplate import does not exist, so its steps cannot start; apply it, or delete this FlowRun"
    )
    harness.api.forget()
    await poll(harness)
    assert harness.api.writes() == []


async def fail_run(harness, admin, **spec):
    await put_template(harness)
    flow_id = await put_run(harness, **spec)
    await work(admin, FAIL)
    assert (await poll(harness))["reason"] == "Failed"
    return flow_id


@pytest.mark.parametrize("is_seen_running", [True, False])
async def test_retried_run_ends_with_the_new_outcome(harness, admin, is_seen_running):
    await retry(admin, await fail_run(harness, admin))
    if is_seen_running:
        await poll(harness)
        resource = model.resource("FlowRun", harness.api.get(*RUN))
        assert (harness.conditions(*RUN)["Stalled"], outcome(harness)[0]) == ("False/OK", "Running")
        assert "completionTime" not in resource.status
        assert plan.needs_cancellation(resource)
        assert "Failed" not in resource.annotations[model.RUN_RECORD]
    await work(admin, COMPLETE)
    assert (await poll(harness))["status"] == "True"
    assert [item["state"] for item in harness.status(*RUN)["steps"]] == ["Succeeded"]
    assert "Succeeded" in harness.api.get(*RUN)["metadata"]["annotations"][model.RUN_RECORD]


async def test_failed_run_succeeds_when_its_step_is_marked_as_done(harness, admin):
    flow_id = await fail_run(harness, admin)
    await admin.retry_flow(
        flow_service_pb2.RetryFlowRequest(flow_id=flow_id, done_step="schema", done_result_json="1")
    )
    assert (await poll(harness))["status"] == "True"
    assert [item["state"] for item in harness.status(*RUN)["steps"]] == ["Succeeded"]


async def test_failed_run_keeps_its_outcome_during_an_outage_and_after_its_flow_is_deleted(
    harness, admin
):
    await fail_run(harness, admin)
    harness.link.is_down = True
    assert (await poll(harness))["reason"] == "Failed"
    harness.link.is_down = False
    harness.link.responses["BatchGetFlows"] = flow_service_pb2.BatchGetFlowsResponse()
    assert (await poll(harness))["reason"] == "Failed"
    harness.link.calls.clear()
    await poll(harness)
    assert harness.link.calls == []


async def test_ttl_does_not_delete_a_run_that_has_just_been_retried(harness, admin):
    await retry(admin, await fail_run(harness, admin, ttlSecondsAfterFinished=100))
    harness.clock.advance(100_000)
    await harness.converge(*RUN)
    assert (await poll(harness))["reason"] == "Running"


async def make_broker_unready(harness):
    harness.pod_ready(ready=False)
    await harness.deliver("StatefulSet", "anvilmq")
    await harness.converge("Broker", "default")


async def test_ttl_waits_for_a_restarting_broker_that_may_have_retried_the_run(harness, admin):
    flow_id = await fail_run(harness, admin, ttlSecondsAfterFinished=100)
    await retry(admin, flow_id)
    await make_broker_unready(harness)
    harness.clock.advance(100_000)
    await harness.converge(*RUN)
    await harness.broker_ready()
    assert (await poll(harness))["reason"] == "Running"
    assert (await root(admin, flow_id)).state != types_pb2.JOB_STATE_CANCELLED


async def test_ttl_applies_once_the_broker_is_ready_again(harness, admin):
    await fail_run(harness, admin, ttlSecondsAfterFinished=100)
    await make_broker_unready(harness)
    harness.clock.advance(100_000)
    await harness.converge(*RUN)
    assert harness.reason(*RUN, "Succeeded") == "Failed"
    await harness.broker_ready()
    await harness.settle(within_s=60)
    assert "FlowRun" not in {kind for kind, *_ in harness.api.objects}


@pytest.mark.parametrize(("policy", "is_cancelled"), [("Cancel", True), ("Retain", False)])
async def test_deletion_policy_applies_to_a_run_that_has_just_been_retried(
    harness, admin, policy, is_cancelled
):
    flow_id = await fail_run(harness, admin, deletionPolicy=policy)
    await retry(admin, flow_id)
    await harness.remove(*RUN)
    assert ((await root(admin, flow_id)).state == types_pb2.JOB_STATE_CANCELLED) == is_cancelled


async def delete_during_run(harness, **spec):
    spec = {"finally": [step("unlock")], "finallyTimeoutSeconds": 3_600} | spec
    await put_template(harness, **{name: value for name, value in spec.items() if value})
    flow_id = await put_run(harness, deletionPolicy="CancelAndWait")
    metadata = harness.api.get(*RUN)["metadata"]
    metadata |= {
        "deletionTimestamp": conditions.rfc3339(harness.clock.wall_ms()),
        "finalizers": [model.FINALIZER],
    }
    return flow_id


async def finalize(harness, monkeypatch, during_wait):
    """Run the finalizer, and return the minutes that it took. Each pause lasts ten minutes."""
    began = harness.clock.wall_ms()

    async def sleep(_):
        harness.clock.advance(600_000)
        await during_wait((harness.clock.wall_ms() - began) // 60_000)

    monkeypatch.setattr(harness.clock, "sleep", sleep)
    await harness.reconciler.finalize(harness.api.get(*RUN))
    assert harness.ctx.telemetry.reconcile_errors.labels("FlowRun")._value.get() == 0
    return (harness.clock.wall_ms() - began) // 60_000


async def test_deletion_waits_for_a_long_clean_up_through_an_outage_and_an_audit(
    harness, admin, monkeypatch
):
    async def during_wait(minutes):
        harness.link.is_down = minutes == 20
        await harness.reconciler.resync.audit()
        assert harness.api.get(*RUN)["metadata"]["finalizers"] == [model.FINALIZER]
        if minutes == 40:
            assert (
                "waiting for the flow's clean-up"
                in conditions.find(harness.status(*RUN), "Reconciling")["message"]
            )
            await work(admin, COMPLETE)

    flow_id = await delete_during_run(harness)
    assert await finalize(harness, monkeypatch, during_wait) == 40
    assert (await root(admin, flow_id)).state == types_pb2.JOB_STATE_CANCELLED


@pytest.mark.parametrize(
    ("event", "minutes"), [("namespace", 10), ("suspension", 10), ("outage", 70), ("nothing", 60)]
)
async def test_wait_for_clean_up_always_ends(harness, admin, monkeypatch, event, minutes):
    async def during_wait(_):
        harness.link.is_down = event == "outage"
        if event == "namespace":
            harness.api.get("Namespace", NAMESPACE)["metadata"]["deletionTimestamp"] = (
                "2027-01-15T08:00:00Z"
            )
        elif event == "suspension":
            await harness.set_broker(suspend=True)

    await delete_during_run(harness)
    assert await finalize(harness, monkeypatch, during_wait) == minutes
    assert ("CleanupUnfinished" in harness.api.events()) == (minutes == 70)


@pytest.mark.parametrize(("is_lost", "minutes"), [(False, 20), (True, 40)])
async def test_deletion_waits_for_a_terminating_pod_of_a_flow_without_clean_up(
    harness, admin, monkeypatch, is_lost, minutes
):
    async def during_wait(elapsed):
        assert (
            "pod migrate to stop" in conditions.find(harness.status(*RUN), "Reconciling")["message"]
        )
        if elapsed == 20 and not is_lost:
            harness.api.drop("Pod", "migrate")

    flow_id = await delete_during_run(harness, **{"finally": [], "finallyTimeoutSeconds": None})
    deadline = conditions.rfc3339(harness.clock.wall_ms() + 35 * 60_000)
    metadata = {
        "name": "migrate",
        "labels": {"anvilmq.io/flow-id": flow_id},
        "deletionTimestamp": deadline,
    }
    harness.api.put("Pod", {"metadata": metadata, "status": {"phase": "Running"}})
    assert await finalize(harness, monkeypatch, during_wait) == minutes


async def test_namespaced_installation_cancels_without_waiting(tmp_path):
    async with running(tmp_path, namespaces=(NAMESPACE,)) as harness:
        await harness.broker_ready()
        await put_template(harness, **{"finally": [step("unlock")]})
        flow_id = await put_run(harness, deletionPolicy="CancelAndWait")
        await harness.remove(*RUN)
        job = await root(Admin(harness.link._loopback), flow_id)
        assert (job.cancel_requested, job.finished_at_ms) == (True, 0)


@pytest.mark.parametrize(
    ("scan", "deleted"),
    [
        (step("scan", POD), "import"),
        (step("scan", POD, forEach=[1, 2], maxFailures=2), "import"),
        (step("scan", POD, forEach=[1, 2], dependsOn=["build"]), "import"),
        (step("scan", template={"name": "inner"}), "inner"),
        (step("scan", template={"name": "inner"}, dependsOn=["build"]), "inner"),
        (
            step("scan", template={"name": "inner"}, forEach=[1, 2], parallelism=1, maxFailures=2),
            "inner",
        ),
    ],
    ids=["step", "loop", "later loop", "nested", "later nested", "loop of nested"],
)
async def test_deleting_a_template_fails_the_runs_that_need_its_pods(harness, admin, scan, deleted):
    await put_template(harness, step("tool", POD), name="inner")
    await put_template(
        harness,
        step("build"),
        scan | {"optional": True},
        step("deploy", dependsOn=["build", "scan"]),
    )
    await put_run(harness)
    await harness.remove("FlowTemplate", deleted)
    await work(admin, COMPLETE)
    await poll(harness)
    assert (outcome(harness)[0], harness.status(*RUN)["steps"][-1]["state"]) == (
        "Failed",
        "Skipped",
    )
    assert f"FlowTemplate {deleted} no longer defines" in outcome(harness)[1]
    assert "CleanupPrevented" not in harness.api.events()


async def test_deleting_a_template_reports_the_clean_up_that_it_prevents(harness, admin):
    await put_template(
        harness, step("test", POD), **{"finally": [step("destroy", POD), step("alert")]}
    )
    await put_run(harness)
    await harness.remove("FlowTemplate", "import")
    await work(admin, COMPLETE)
    await poll(harness)
    assert "clean-up step 'destroy'" in outcome(harness)[1]
    assert [item["state"] for item in harness.status(*RUN)["steps"]] == [
        "Cancelled",
        "Cancelled",
        "Succeeded",
    ]
    assert harness.api.events().count("CleanupPrevented") == 1


async def test_deleting_a_template_leaves_a_run_that_does_not_need_its_pods(harness, admin):
    await put_template(harness, step("build"))
    flow_id = (
        await admin.run_flow_template(
            flow_template_service_pb2.RunFlowTemplateRequest(template="import")
        )
    ).flow_id
    await put_template(harness, step("build", POD))
    await harness.remove("FlowTemplate", "import")
    await work(admin, COMPLETE)
    assert (await root(admin, flow_id)).state == types_pb2.JOB_STATE_COMPLETED


async def test_events_report_an_outcome_and_a_retry_without_waiting_for_a_poll(
    harness, admin, monkeypatch
):
    async def reason():
        await harness.settle()
        return outcome(harness)[0]

    def is_succeeded_run_checked():
        """Return whether the poller has handled the first response of the stream of retries."""
        return (
            is_watching_retries.is_set()
            and not events._changed
            and key in harness.reconciler.poller._checked_ms
        )

    async def watch_events(self, request):
        async with contextlib.aclosing(real_watch_events(self, request)) as responses:
            async for response in responses:
                yield response
                if not request.job_ids:
                    is_watching_retries.set()

    key = model.Key(RUN[0], NAMESPACE, RUN[1])
    events = harness.reconciler.poller._events
    is_watching_retries = asyncio.Event()
    real_watch_events = type(admin).watch_events
    monkeypatch.setattr(type(admin), "watch_events", watch_events)
    await put_template(harness)
    flow_id = await put_run(harness)
    # The operator's clock stands still, so a flow of this age is never due for a second periodic
    # poll.
    harness.clock.advance(60_000)
    harness.ctx.settings = replace(harness.ctx.settings, poll_seconds=0.01)
    poller = asyncio.create_task(harness.reconciler.poller.run())
    try:
        await until(lambda: harness.link.calls.count("BatchGetFlows"), 2)
        await work(admin, FAIL)
        await until(reason, "Failed")
        await retry(admin, flow_id)
        await until(reason, "Running")
        await work(admin, COMPLETE)
        await until(reason, "Succeeded")
        await until(lambda: not events._streams)
        await until(is_succeeded_run_checked)
        assert harness.link.calls.count("WatchEvents") == 2
        tree = (await admin.get_flow(flow_service_pb2.GetFlowRequest(job_id=flow_id))).root
        step_id = tree.children[0].job.job_id
        await admin.retry_job(job_service_pb2.RetryJobRequest(job_id=step_id, force=True))
        await until(reason, "Running")
        await work(admin, FAIL)
        await until(reason, "Failed")
    finally:
        poller.cancel()
        await asyncio.wait([poller])


async def test_a_stream_that_is_reopened_for_a_new_run_reports_only_that_flow(harness, admin):
    await put_template(harness)
    flow_id = await put_run(harness)
    first = harness.ctx.registry.entries[model.Key(RUN[0], NAMESPACE, RUN[1])]
    request = flow_template_service_pb2.RunFlowTemplateRequest(template="import")
    second = replace(first, flow_id=(await admin.run_flow_template(request)).flow_id)
    deadline = asyncio.get_running_loop().time() + 60
    async with contextlib.aclosing(FlowEvents(harness.ctx)) as events:
        await events.watch([first])
        assert await events.changed_flows(deadline) == {flow_id}
        await events.watch([first, second])
        assert await events.changed_flows(deadline) == {second.flow_id}


async def test_waiting_run_gives_its_place_in_line_until_it_starts(harness, admin):
    await put_template(harness, concurrency={})
    holder = await admin.run_flow_template(
        flow_template_service_pb2.RunFlowTemplateRequest(template="import")
    )
    await put_run(harness)
    message = (
        f"the run is waiting for a concurrency slot (number 1 in line, held by {holder.flow_id})"
    )
    assert (await poll(harness))["message"] == message
    assert "startTime" not in harness.status(*RUN)
    await admin.cancel_flow(flow_service_pb2.CancelFlowRequest(flow_id=holder.flow_id))
    assert "slot" not in (await poll(harness))["message"]


async def test_successful_run_is_not_polled(harness, admin):
    await put_template(harness)
    await put_run(harness)
    await work(admin, COMPLETE)
    assert (await poll(harness))["reason"] == "Succeeded"
    harness.link.calls.clear()
    await poll(harness)
    assert harness.link.calls == []


async def test_paused_run_is_reconciling_until_it_has_finished(harness, admin):
    await put_template(harness)
    await put_run(harness)
    harness.api.get(*RUN)["metadata"]["annotations"][model.PAUSE] = "paused"
    await harness.converge(*RUN)
    assert harness.conditions(*RUN)["Reconciling"] == "True/Paused"
    await work(admin, COMPLETE)
    await poll(harness)
    assert harness.conditions(*RUN)["Reconciling"] == "False/Done"


@pytest.mark.parametrize(
    ("ending", "version", "warnings"), [(COMPLETE, "1", 1), (COMPLETE, "2", 0), (FAIL, "1", 0)]
)
async def test_edit_under_a_version_that_has_run_gives_a_warning(
    harness, admin, ending, version, warnings
):
    def count():
        return sum(
            "had run version 1" in one
            for one in harness.status("FlowTemplate", "import").get("warnings", ())
        )

    await put_template(harness, version="1")
    await put_run(harness, "1")
    await work(admin, ending)
    await poll(harness)
    await put_template(harness, step("edited"), version=version)
    await harness.converge("FlowTemplate", "import")
    assert (count(), harness.api.events().count("VersionReused")) == (warnings, warnings)
    await put_template(harness, step("edited"), version="3")
    assert count() == 0


async def test_run_names_a_clean_up_step_that_was_skipped_for_a_missing_result(harness, admin):
    destroy = step(
        "destroy", {"queue": "reports", "name": "destroy", "data": "$(steps.build.result)"}
    )
    await put_template(harness, step("build"), **{"finally": [destroy]})
    await put_run(harness)
    await work(admin, FAIL)
    await poll(harness)
    assert harness.status(*RUN)["warnings"] == [
        "clean-up step 'destroy': skipped because it needs the result of step 'build', which failed"
    ]


async def test_waiting_run_names_the_flow_run_that_holds_its_slot(harness, admin):
    await put_template(harness, concurrency={})
    holder = make_run(params={}, templateRef={"name": "import"})
    holder["metadata"] |= {
        "name": "earlier",
        "creationTimestamp": conditions.rfc3339(harness.clock.wall_ms()),
    }
    await harness.apply("FlowRun", holder)
    await put_run(harness)
    assert (await poll(harness))["message"].endswith("(number 1 in line, held by FlowRun earlier)")


async def test_template_counts_the_runs_outside_its_limit_until_they_end(harness, admin):
    await put_template(harness, updatePolicy="AllRuns")
    flow_id = await put_run(harness)
    await put_template(harness, updatePolicy="AllRuns", concurrency={})
    assert harness.status("FlowTemplate", "import")["uncountedRuns"] == 1
    await admin.cancel_flow(flow_service_pb2.CancelFlowRequest(flow_id=flow_id))
    await harness.converge("FlowTemplate", "import")
    assert "uncountedRuns" not in harness.status("FlowTemplate", "import")
