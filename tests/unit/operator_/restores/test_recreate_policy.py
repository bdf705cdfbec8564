"""A FlowRun's annotation says whether it runs again when it is recreated."""

import copy

import pytest

from anvilmq import errors
from anvilmq_operator import conditions
from anvilmq_proto.v1 import flow_service_pb2, job_service_pb2
from tests.support.rules import rule
from tests.unit.argocd.health_checks import health
from tests.unit.operator_ import runs
from tests.unit.operator_.restores.sites import in_git, site
from tests.unit.operator_.runs import RUN

pytestmark = rule("8.8")

POLICY = "anvilmq.io/recreate-policy"
TOOLS = {
    "kubectl": {},
    "Argo CD": {"argocd.argoproj.io/tracking-id": "run-1"},
    "Helm": {"meta.helm.sh/release-name": "shop"},
    "a hook": {"helm.sh/hook": "pre-install"},
}
STEPS = [
    {"name": "debit", "job": {"queue": "reports", "name": "debit"}},
    {"name": "credit", "dependsOn": ["debit"], "job": {"queue": "reports", "name": "credit"}},
]
PARAMS = [{"name": "month", "default": "May"}]
TEMPLATE = in_git("FlowTemplate", "payout", steps=STEPS, params=PARAMS)
FAIL = {"outcome": "SETTLE_OUTCOME_FAIL", "non_retryable": True, "error": {"message": "declined"}}
RECORDED = "this is the recorded outcome of an earlier FlowRun from "


def flow_run(policy, tool="kubectl", name="run-1", **spec):
    annotations = TOOLS[tool] | ({POLICY: policy} if policy else {})
    return {
        "kind": "FlowRun",
        "metadata": {"name": name, "annotations": annotations},
        "spec": {"templateRef": {"name": "payout"}} | spec,
    }


def succeeded(place, name="run-1"):
    return conditions.find(place.harness.status("FlowRun", name), "Succeeded")


def flow_id(place):
    return place.harness.status(*RUN).get("flowId")


async def complete(place):
    for _ in STEPS:
        await runs.work(place.admin, runs.COMPLETE)
    await runs.poll(place.harness)


async def delete(place):
    await place.harness.delete(*RUN)
    await place.resync()


async def annotate(place, policy):
    """Change the annotation, without a resync."""
    live = place.harness.api.get(*RUN)
    live["metadata"]["annotations"].pop(POLICY, None)
    if policy:
        live["metadata"]["annotations"][POLICY] = policy
    place.harness.reconciler.handle_event("FlowRun", "MODIFIED", copy.deepcopy(live))
    await place.harness.settle()


async def remove_flow(place, job_id):
    await place.admin.delete_job(job_service_pb2.DeleteJobRequest(job_id=job_id))


@pytest.fixture
async def place(tmp_path):
    async with site(tmp_path) as started:
        await started.apply(TEMPLATE)
        yield started


@pytest.mark.parametrize("tool", TOOLS)
async def test_kept_outcome_outlives_the_run_and_its_flow(place, tool):
    await place.apply(flow_run("KeepOutcome", tool))
    await complete(place)
    original = place.harness.status(*RUN)
    await remove_flow(place, original["flowId"])
    for _ in range(2):
        await delete(place)
        await place.advance(3_600_000)
        await place.apply(flow_run("KeepOutcome", tool))
        assert succeeded(place)["reason"] == "Succeeded"
        assert succeeded(place)["message"] == RECORDED + original["completionTime"]
        assert place.harness.status(*RUN)["completionTime"] == original["completionTime"]
        assert await place.flows() == []


async def test_lost_flow_is_reported_again_if_the_run_is_recreated_between_two_polls(place):
    await place.apply(flow_run("KeepOutcome"))
    await place.serve()
    for _ in range(2):
        await place.resync()
        await runs.poll(place.harness)
    assert succeeded(place)["reason"] == "FlowNotFound"
    await place.harness.delete(*RUN)
    await place.harness.apply("FlowRun", flow_run("KeepOutcome"))
    await runs.poll(place.harness)
    assert succeeded(place)["reason"] == "FlowNotFound"
    assert await place.flows() == []


@pytest.mark.parametrize(
    ("tool", "policy"), [("kubectl", "RunAgain"), ("kubectl", None), ("Argo CD", "RunAgain")]
)
async def test_policy_of_the_new_resource_decides(place, tool, policy):
    await place.apply(flow_run("KeepOutcome", tool))
    await complete(place)
    await delete(place)
    await place.apply(flow_run(policy, tool))
    assert len(await place.flows()) == 2


@pytest.mark.parametrize("change", ["template", "version", "parameters"])
async def test_kept_outcome_does_not_apply_to_other_work(place, change):
    def release(name, version, month):
        template = in_git("FlowTemplate", name, **TEMPLATE["spec"], version=version)
        template["spec"]["updatePolicy"] = "NewRuns"
        reference = {"name": name, "version": version}
        return template, flow_run("KeepOutcome", templateRef=reference, params={"month": month})

    await place.apply(*release("refund", "1", "May"))
    await complete(place)
    await delete(place)
    await place.harness.delete("FlowTemplate", "refund")
    await place.resync()
    changed = {
        "template": ("charge", "1", "May"),
        "version": ("refund", "2", "May"),
        "parameters": ("refund", "1", "June"),
    }
    await place.apply(*release(*changed[change]))
    assert succeeded(place)["reason"] == "Running"
    assert len(await place.flows()) == 2


async def test_returning_run_follows_a_retained_flow(place):
    manifest = flow_run("KeepOutcome", deletionPolicy="Retain")
    await place.apply(manifest)
    await delete(place)
    await place.apply(manifest)
    assert succeeded(place)["reason"] == "Running"
    await complete(place)
    assert succeeded(place)["reason"] == "Succeeded"
    assert await place.flows() == [flow_id(place)]


async def test_run_that_its_deletion_cancelled_names_a_retry_that_keeps_its_steps(place):
    await place.apply(flow_run("KeepOutcome"))
    await runs.work(place.admin, runs.COMPLETE)
    await delete(place)
    await place.apply(flow_run("KeepOutcome"))
    assert succeeded(place)["reason"] == "Cancelled"
    assert f"flow retry {flow_id(place)}" in succeeded(place)["message"]

    await place.admin.retry_flow(flow_service_pb2.RetryFlowRequest(flow_id=flow_id(place)))
    await runs.work(place.admin, runs.COMPLETE)  # Only the second step remains.
    place.harness.clock.advance(600_000)
    assert (await runs.poll(place.harness))["reason"] == "Succeeded"


async def test_run_that_follows_a_flow_until_it_is_cancelled_names_the_retry(place):
    manifest = flow_run("KeepOutcome", deletionPolicy="Retain")
    await place.apply(manifest)
    await delete(place)
    await place.apply(manifest)
    await place.admin.cancel_flow(flow_service_pb2.CancelFlowRequest(flow_id=flow_id(place)))
    assert f"flow retry {flow_id(place)}" in (await runs.poll(place.harness))["message"]


async def test_cancelled_run_names_no_retry_once_its_flow_is_gone(place):
    await place.apply(flow_run("KeepOutcome"))
    cancelled_id = flow_id(place)
    await delete(place)
    await place.apply(flow_run("KeepOutcome"))
    await remove_flow(place, cancelled_id)
    await delete(place)
    await place.apply(flow_run("KeepOutcome"))
    assert succeeded(place)["reason"] == "Cancelled"
    assert "flow retry" not in succeeded(place)["message"]


async def test_record_shows_a_retry_that_happened_while_the_run_was_away(place):
    await place.apply(flow_run("KeepOutcome"))
    await runs.work(place.admin, FAIL)
    assert (await runs.poll(place.harness))["reason"] == "Failed"
    failed_id = flow_id(place)
    await delete(place)
    await place.admin.retry_flow(flow_service_pb2.RetryFlowRequest(flow_id=failed_id))
    await place.apply(flow_run("KeepOutcome"))
    assert (succeeded(place)["reason"], flow_id(place)) == ("Running", failed_id)


@pytest.mark.parametrize("is_rebuilt", [False, True])
async def test_run_that_failed_without_a_flow_stays_failed(place, tmp_path, is_rebuilt):
    manifest = flow_run("KeepOutcome", templateRef={"name": "payout", "version": "2"})
    await place.apply(manifest)
    await place.advance(700_000)
    await place.harness.converge(*RUN)
    failure = succeeded(place)
    assert failure["reason"] == "VersionNotApplied"
    assert failure["message"].endswith("create a FlowRun with another name")
    failed_at = place.harness.status(*RUN)["completionTime"]
    await delete(place)
    template = in_git(
        "FlowTemplate", "payout", **TEMPLATE["spec"], version="2", updatePolicy="NewRuns"
    )

    async def check_return(destination):
        await destination.apply(template, manifest)
        assert succeeded(destination)["reason"] == "VersionNotApplied"
        assert succeeded(destination)["message"] == f"{RECORDED}{failed_at}; {failure['message']}"
        assert await destination.flows() == []

    if is_rebuilt:
        async with site(tmp_path, await place.back_up()) as rebuilt:
            await check_return(rebuilt)
    else:
        await check_return(place)


async def test_run_that_was_neither_submitted_nor_finished_runs_when_it_returns(place):
    place.harness.link.failures["RunFlowTemplate"] = [
        errors.from_code(5, "", reason="TEMPLATE_NOT_FOUND")
    ]
    await place.harness.apply("FlowRun", flow_run("KeepOutcome"))
    await delete(place)
    assert (await place.records())["run-1"].flow_id == ""
    await place.apply(flow_run("KeepOutcome"))
    assert await place.flows() == [flow_id(place)]


@pytest.mark.parametrize(
    ("policy", "reason", "flow_count"),
    [
        ("KeepOutcome", "Succeeded", 1),
        (None, "RecreatePolicyRequired", 1),
        ("RunAgain", "Running", 2),
    ],
)
async def test_policy_decides_after_a_restore_too(place, tmp_path, policy, reason, flow_count):
    await place.apply(flow_run(policy, "Argo CD"))
    await complete(place)
    async with site(tmp_path, await place.back_up()) as rebuilt:
        await rebuilt.apply(TEMPLATE, flow_run(policy, "Argo CD"))
        assert len(await rebuilt.flows()) == flow_count
        assert succeeded(rebuilt)["reason"] == reason


@pytest.mark.parametrize(("policy", "flow_count"), [("KeepOutcome", 1), (None, 1), ("RunAgain", 2)])
async def test_only_run_again_ignores_the_annotation_in_a_cluster_backup(place, policy, flow_count):
    await place.apply(flow_run(policy))
    await complete(place)
    saved = flow_run(policy)
    saved["metadata"]["annotations"] = place.harness.api.get(*RUN)["metadata"]["annotations"]
    await delete(place)
    await place.apply(saved)
    assert len(await place.flows()) == flow_count


async def test_concurrency_keeps_a_repeat_behind_the_restored_flow(place, tmp_path):
    template = in_git("FlowTemplate", "payout", **TEMPLATE["spec"], concurrency={"limit": 1})
    await place.apply(template, flow_run("RunAgain"))
    async with site(tmp_path, await place.back_up()) as rebuilt:
        await rebuilt.apply(template, flow_run("RunAgain"))
        await rebuilt.resume()
        await complete(rebuilt)  # Each claim finds one job, which belongs to the restored flow.
        assert succeeded(rebuilt)["reason"] == "Running"
        await complete(rebuilt)
        assert succeeded(rebuilt)["reason"] == "Succeeded"


@pytest.mark.parametrize("policy", ["KeepOutcome", "RunAgain"])
@pytest.mark.parametrize("is_finished", [False, True])
async def test_adding_a_policy_starts_nothing_and_is_confirmed_once(place, policy, is_finished):
    await place.apply(flow_run(None))
    if is_finished:
        await complete(place)
    await annotate(place, policy)
    assert (await place.records())["run-1"].kept == (policy == "KeepOutcome")
    await place.resync()
    await place.harness.converge(*RUN)
    assert await place.flows() == [flow_id(place)]
    assert place.harness.api.events().count("RecreatePolicyApplied") == 1


@pytest.mark.parametrize(
    ("policy", "is_kept"), [("RunAgain", False), (None, False), ("Keep", True)]
)
async def test_only_a_valid_change_ends_the_protection(place, policy, is_kept):
    await place.apply(flow_run("KeepOutcome"))
    await complete(place)
    await annotate(place, policy)
    assert ("RecreatePolicyIgnored" in place.harness.api.events()) == is_kept
    await place.resync()
    await delete(place)
    assert ("run-1" in await place.records()) == is_kept


async def test_policy_that_was_added_during_an_outage_takes_effect_afterwards(place):
    await place.apply(flow_run(None))
    await complete(place)
    place.harness.pod_ready(ready=False)
    await place.cluster.step()
    await annotate(place, "KeepOutcome")
    assert "RecreatePolicyApplied" not in place.harness.api.events()
    place.harness.pod_ready()
    await place.cluster.step()
    await place.resync()
    assert "RecreatePolicyApplied" in place.harness.api.events()
    assert (await place.records())["run-1"].kept


async def test_restore_from_before_the_annotation_does_not_end_the_protection(place):
    backup = await place.back_up()
    await place.apply(flow_run("KeepOutcome"))
    await complete(place)
    await place.serve(backup)
    await place.cluster.step()
    await place.resync()
    await delete(place)
    await place.apply(flow_run("KeepOutcome"))
    assert succeeded(place)["reason"] == "Succeeded"
    assert await place.flows() == []


async def test_unknown_policy_waits_without_delaying_other_runs(place):
    template = in_git("FlowTemplate", "payout", **TEMPLATE["spec"], concurrency={"limit": 1})
    await place.apply(template, flow_run("keepOutcome"), flow_run(None, name="run-2"))
    assert succeeded(place)["reason"] == "InvalidRecreatePolicy"
    assert "must be KeepOutcome or RunAgain, got 'keepOutcome'" in succeeded(place)["message"]
    assert succeeded(place, "run-2")["reason"] == "Running"
    await annotate(place, "KeepOutcome")
    assert succeeded(place)["reason"] == "Running"


async def test_resync_leaves_a_record_that_a_waiting_run_will_take_over(place):
    await place.apply(flow_run(None, "Argo CD"))
    await complete(place)
    await place.harness.delete(*RUN)
    place.harness.link.failures["ListRunRecords"] = [errors.Unavailable("down")]
    replacement = flow_run("KeepOutcome", "Argo CD")
    replacement["metadata"]["uid"] = "replacement"
    await place.harness.apply("FlowRun", replacement)
    await place.resync()
    assert succeeded(place)["reason"] == "Succeeded"


@pytest.mark.parametrize("tool", ["Argo CD", "Helm"])
@pytest.mark.parametrize(
    ("policy", "reason", "flow_count"),
    [("KeepOutcome", "Succeeded", 1), ("RunAgain", "Running", 2)],
)
async def test_recreated_run_without_a_policy_waits_for_one(
    place, tool, policy, reason, flow_count
):
    await place.apply(flow_run(None, tool))
    await complete(place)
    await delete(place)
    await place.advance(3_600_000)
    await place.apply(flow_run(None, tool))
    assert place.harness.conditions(*RUN)["Stalled"] == "True/RecreatePolicyRequired"
    assert health("FlowRun", place.harness.api.get(*RUN))["status"] == "Degraded"
    assert len(await place.flows()) == 1

    await annotate(place, policy)
    assert succeeded(place)["reason"] == reason
    assert place.harness.conditions(*RUN)["Stalled"] == "False/OK"
    assert len(await place.flows()) == flow_count


@pytest.mark.parametrize("tool", ["kubectl", "a hook"])
async def test_hook_and_run_that_was_created_by_hand_run_again(place, tool):
    await place.apply(flow_run(None, tool))
    await complete(place)
    await delete(place)
    await place.apply(flow_run(None, tool))
    assert len(await place.flows()) == 2


async def test_recreated_run_needs_no_policy_if_the_earlier_one_started_nothing(place):
    manifest = flow_run(None, "Argo CD", templateRef={"name": "payout", "version": "2"})
    await place.apply(manifest)
    await place.advance(700_000)
    await place.harness.converge(*RUN)
    assert succeeded(place)["reason"] == "VersionNotApplied"
    await delete(place)
    spec = TEMPLATE["spec"] | {"version": "2", "updatePolicy": "NewRuns"}
    await place.apply(in_git("FlowTemplate", "payout", **spec), manifest)
    assert succeeded(place)["reason"] == "Running"


@pytest.mark.parametrize(
    ("policy", "reason"), [("KeepOutcome", "Succeeded"), (None, "RecreatePolicyRequired")]
)
@pytest.mark.parametrize(
    ("params", "outcome", "flow_count"),
    [({"unknown": 1}, "InvalidParameters", 1), ({"month": "June"}, "Running", 2)],
)
async def test_revert_after_a_namesake_does_not_repeat_the_original(
    place, policy, reason, params, outcome, flow_count
):
    await place.apply(flow_run(policy, "Argo CD"))
    await complete(place)
    await delete(place)
    await place.apply(flow_run(policy, "Argo CD", params=params))
    assert succeeded(place)["reason"] == outcome
    await delete(place)
    await place.apply(flow_run(policy, "Argo CD"))
    assert succeeded(place)["reason"] == reason
    assert len(await place.flows()) == flow_count


async def test_misspelled_annotation_gets_a_warning(place):
    manifest = flow_run(None)
    manifest["metadata"]["annotations"]["anvilmq.io/recreate_policy"] = "KeepOutcome"
    await place.apply(manifest)
    assert "RecreatePolicyIgnored" in place.harness.api.events()


async def test_ttl_deletes_a_run_only_after_its_record_is_kept(place):
    await place.apply(flow_run(None, ttlSecondsAfterFinished=60))
    await complete(place)
    place.harness.pod_ready(ready=False)
    await place.cluster.step()
    await place.advance(120_000)
    await annotate(place, "KeepOutcome")
    assert succeeded(place)["reason"] == "Succeeded"
    place.harness.pod_ready()
    await place.cluster.step()
    await place.resync()
    assert not any(key[0] == "FlowRun" for key in place.harness.api.objects)
    await place.apply(flow_run("KeepOutcome", ttlSecondsAfterFinished=60))
    assert len(await place.flows()) == 1
