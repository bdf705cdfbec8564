"""Reconciliation of FlowTemplates and FlowRuns. Most tests use scripted broker responses."""

import asyncio
import copy
import json
from pathlib import Path
from typing import Any

import pytest

from anvilmq import errors
from anvilmq_operator import model
from anvilmq_operator.app import deep_json
from anvilmq_operator.plan.runs import run as plan
from anvilmq_proto.v1 import (
    flow_service_pb2,
    flow_template_service_pb2,
    scheduler_service_pb2,
    system_service_pb2,
    types_pb2,
)
from tests.support.waiting import TIMEOUT_S
from tests.unit.operator_.builders import make_run, make_template
from tests.unit.operator_.harness import OperatorHarness, make_scheduler, running

Run = flow_template_service_pb2.RunFlowTemplateResponse


def make_flow(
    state: types_pb2.JobState, *, done: int = 1, of: int = 3, message: str = ""
) -> flow_service_pb2.FlowSummary:
    return flow_service_pb2.FlowSummary(
        flow_id="flow-1",
        state=state,
        finish_message=message,
        started_at_ms=1_800_000_001_000,
        finished_at_ms=1_800_000_009_000,
        counts=types_pb2.JobCounts(completed=done, waiting=of - done),
    )


def poll_response(*flows: flow_service_pb2.FlowSummary) -> flow_service_pb2.BatchGetFlowsResponse:
    return flow_service_pb2.BatchGetFlowsResponse(flows=flows)


@pytest.fixture
async def flows(harness: OperatorHarness) -> OperatorHarness:
    """Provide a ready broker with one applied template."""
    await with_flows(harness)
    return harness


async def with_flows(harness: OperatorHarness) -> None:
    harness.link.responses |= {
        "GetServerInfo": system_service_pb2.GetServerInfoResponse(version="1.0"),
        "UpsertFlowTemplate": lambda request: flow_template_service_pb2.UpsertFlowTemplateResponse(
            template=request.template, outcome=types_pb2.UPSERT_OUTCOME_CREATED
        ),
        "RunFlowTemplate": Run(flow_id="flow-1"),
        "CancelFlow": flow_service_pb2.CancelFlowResponse(cancelled_count=1),
        "BatchGetFlows": poll_response(make_flow(types_pb2.JOB_STATE_WAITING_CHILDREN)),
    }
    await harness.broker_ready()
    await harness.apply("FlowTemplate", make_template())
    harness.link.calls.clear()
    harness.link.requests.clear()
    harness.api.forget()


async def started(harness: OperatorHarness, **spec: Any) -> None:
    await harness.apply("FlowRun", make_run(**spec))
    assert harness.status("FlowRun", "run-1")["flowId"] == "flow-1"
    harness.link.calls.clear()
    harness.api.forget()


async def poll(harness: OperatorHarness, *result: flow_service_pb2.FlowSummary) -> None:
    harness.link.responses["BatchGetFlows"] = poll_response(*result)
    harness.clock.advance(31_000)
    await harness.reconciler.poller.poll()
    await harness.settle()


# ---------------------------------------------------------------------------------------- templates


async def test_applied_template_reports_its_size_depth_and_queues(harness: OperatorHarness) -> None:
    await with_flows(harness)
    assert harness.conditions("FlowTemplate", "import") == {
        "Ready": "True/Applied",
        "Reconciling": "False/Done",
        "Stalled": "False/OK",
        "Suspended": "False/Active",
    }
    status = harness.status("FlowTemplate", "import")
    assert (status["nodeCount"], status["depth"], status["queues"]) == (3, 3, ["catalogue", "load"])


async def test_a_broker_without_templates_is_too_old(harness: OperatorHarness) -> None:
    harness.link.responses["GetServerInfo"] = system_service_pb2.GetServerInfoResponse(
        version="0.1"
    )
    await harness.broker_ready()
    await harness.apply("FlowTemplate", make_template())
    assert harness.reason("FlowTemplate", "import", "Stalled") == "BrokerTooOld"
    assert "UpsertFlowTemplate" not in harness.link.calls
    await harness.apply("FlowRun", make_run())
    assert harness.reason("FlowRun", "run-1", "Succeeded") == "TemplateNotReady"
    assert "FlowTemplate import needs a newer broker" in str(harness.status("FlowRun", "run-1"))


async def test_template_is_applied_after_a_broker_upgrade(harness: OperatorHarness) -> None:
    harness.link.responses["GetServerInfo"] = system_service_pb2.GetServerInfoResponse(
        version="0.1"
    )
    await harness.broker_ready()
    await harness.apply("FlowTemplate", make_template())
    await with_flows(harness)
    await harness.resync()
    assert harness.reason("FlowTemplate", "import") == "Applied"


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (
            errors.from_code(3, "nodes.a: no such parameter", reason="TEMPLATE_INVALID"),
            "InvalidTemplate",
        ),
        (errors.from_code(9, "height 12 of 10", reason="FLOW_TOO_DEEP"), "FlowTooDeep"),
        (errors.from_code(9, "2000 nodes of 1000", reason="FLOW_TOO_LARGE"), "FlowTooLarge"),
        (errors.from_code(3, "too large", reason="PAYLOAD_TOO_LARGE"), "PayloadTooLarge"),
    ],
)
async def test_rejected_template_is_stalled(
    flows: OperatorHarness, error: errors.CallError, reason: str
) -> None:
    flows.link.failures["UpsertFlowTemplate"] = [error]
    await flows.apply("FlowTemplate", make_template("other"))
    assert flows.reason("FlowTemplate", "other", "Stalled") == reason
    assert error.message in str(flows.status("FlowTemplate", "other"))


@pytest.mark.parametrize("node", range(4))
async def test_rejection_names_the_node_and_a_remedy(ready: OperatorHarness, node: int) -> None:
    template = make_template()
    nodes = template["spec"]["nodes"]
    nodes.insert(
        1,
        {
            "name": "thumbnails",
            "parent": "publish",
            "job": {"queue": "images", "name": "thumbnails"},
        },
    )
    nodes[node]["job"]["data"] = {"bulk": "b" * 1_100_000}
    await ready.apply("FlowTemplate", template)
    assert ready.reason("FlowTemplate", "import", "Stalled") == "PayloadTooLarge"
    (status_report,) = [
        one
        for one in ready.status("FlowTemplate", "import")["conditions"]
        if one["type"] == "Stalled"
    ]
    assert status_report["message"].startswith(f"node {nodes[node]['name']}: ")
    assert "raise ANVILMQ_MAX_PAYLOAD_BYTES" in status_report["message"]


async def test_scheduler_is_applied_once_its_template_is_ready(flows: OperatorHarness) -> None:
    body = make_scheduler()
    del body["spec"]["jobTemplate"]
    body["spec"]["flow"] = {"templateRef": {"name": "later"}, "params": {"day": "$(run.date)"}}
    await flows.apply("JobScheduler", body)
    assert flows.reason("JobScheduler", "nightly") == "TemplateNotReady"
    flows.link.responses["UpsertScheduler"] = _upserted
    await flows.apply("FlowTemplate", make_template("later"))
    assert flows.reason("JobScheduler", "nightly") == "Applied"
    (sent,) = [
        item
        for item in flows.link.requests
        if isinstance(item, scheduler_service_pb2.UpsertSchedulerRequest)
    ]
    assert sent.scheduler.spec.flow.parameters_json == '{"day":"$(run.date)"}'


async def test_deleted_template_is_removed_from_the_broker(flows: OperatorHarness) -> None:
    flows.link.responses["DeleteFlowTemplate"] = (
        flow_template_service_pb2.DeleteFlowTemplateResponse(deleted=True)
    )
    await flows.remove("FlowTemplate", "import")
    assert flows.link.calls == ["DeleteFlowTemplate"]


# --------------------------------------------------------------------------------------------- runs


async def test_submission_is_recorded_before_the_flow_starts(flows: OperatorHarness) -> None:
    flows.api.put("FlowRun", make_run())
    await flows.deliver("FlowRun", "run-1")
    assert flows.api.writes() == ["PATCH FlowRun/run-1/status", "PATCH FlowRun/run-1/status"]
    first, second = (body["status"] for body in flows.api.bodies if body and "status" in body)
    assert "submitTime" in first
    assert "flowId" not in first
    assert second["flowId"] == "flow-1"
    (request,) = [
        item
        for item in flows.link.requests
        if isinstance(item, flow_template_service_pb2.RunFlowTemplateRequest)
    ]
    assert request.run_key == flows.api.get("FlowRun", "run-1")["metadata"]["uid"]
    assert request.parameters_json == '{"n":3}'
    assert request.expected_spec_hash == flows.status("FlowTemplate", "import")["appliedHash"]
    assert flows.conditions("FlowRun", "run-1") == {
        "Succeeded": "Unknown/Running",
        "Reconciling": "True/Progressing",
        "Stalled": "False/OK",
    }


@pytest.fixture
def deep_objects() -> None:
    """Raise the recursion limit as the operator does at startup."""
    deep_json.install()


@pytest.mark.usefixtures("deep_objects")
async def test_deeply_nested_parameters_reach_the_broker(flows: OperatorHarness) -> None:
    # The API server allows 10,000 levels.
    deep = json.loads("[" * 9_500 + "]" * 9_500)
    flows.api.put("FlowRun", make_run(params={"n": deep}))
    rejection = errors.from_code(3, "n: is nested too deep", reason="PARAMETER_INVALID")
    flows.link.failures["RunFlowTemplate"] = [rejection]
    await flows.converge("FlowRun", "run-1")
    assert flows.link.calls.count("RunFlowTemplate") == 1
    assert flows.reason("FlowRun", "run-1", "Succeeded") == "InvalidParameters"


async def test_a_run_whose_submission_cannot_be_written_is_not_started(
    flows: OperatorHarness,
) -> None:
    flows.api.put("FlowRun", make_run())
    flows.api.fail(500, method="PATCH", kind="FlowRun", subresource="status")
    await flows.deliver("FlowRun", "run-1")
    assert "RunFlowTemplate" not in flows.link.calls


async def test_retry_after_a_lost_response_reuses_the_idempotency_key(
    flows: OperatorHarness,
) -> None:
    flows.api.put("FlowRun", make_run())
    flows.link.failures["RunFlowTemplate"] = [errors.Unavailable("lost")]
    await flows.deliver("FlowRun", "run-1")
    assert flows.conditions("FlowRun", "run-1")["Succeeded"] == "Unknown/BrokerNotReady"
    assert "submitTime" in flows.status("FlowRun", "run-1")
    # Editing the template must not affect the retry.
    flows.api.put("FlowTemplate", make_template(params=[]))
    await flows.resync()
    assert flows.status("FlowRun", "run-1")["flowId"] == "flow-1"
    keys = {
        item.run_key
        for item in flows.link.requests
        if isinstance(item, flow_template_service_pb2.RunFlowTemplateRequest)
    }
    assert len(keys) == 1


async def test_a_submission_that_is_older_than_its_receipt_is_never_repeated(
    flows: OperatorHarness,
) -> None:
    flows.api.put("FlowRun", make_run())
    flows.link.failures["RunFlowTemplate"] = [errors.Unavailable("lost")]
    await flows.deliver("FlowRun", "run-1")
    flows.link.calls.clear()
    flows.clock.advance(plan.RECEIPT_MS + 1_000)
    await flows.converge("FlowRun", "run-1")
    assert flows.conditions("FlowRun", "run-1")["Succeeded"] == "False/SubmissionUnknown"
    assert "RunFlowTemplate" not in flows.link.calls


async def test_invalid_parameters_fail_the_run(flows: OperatorHarness) -> None:
    flows.link.failures["RunFlowTemplate"] = [
        errors.from_code(3, "n: not a number", reason="PARAMETER_INVALID")
    ]
    await flows.apply("FlowRun", make_run())
    assert flows.conditions("FlowRun", "run-1") == {
        "Succeeded": "False/InvalidParameters",
        "Reconciling": "False/Done",
        "Stalled": "True/InvalidParameters",
    }
    flows.link.calls.clear()
    await flows.converge("FlowRun", "run-1")
    assert flows.link.calls == []


async def test_run_is_retried_if_its_template_changes_during_submission(
    flows: OperatorHarness,
) -> None:
    flows.link.failures["RunFlowTemplate"] = [
        errors.from_code(10, "another revision", reason="REVISION_MISMATCH")
    ]
    flows.api.put("FlowRun", make_run())
    await flows.deliver("FlowRun", "run-1")
    assert flows.conditions("FlowRun", "run-1")["Succeeded"] == "Unknown/TemplateNotReady"
    assert "submitTime" not in flows.status("FlowRun", "run-1")
    await flows.settle(within_s=6)
    await flows.settle()
    assert flows.status("FlowRun", "run-1")["flowId"] == "flow-1"


async def test_progress_is_written_on_change_and_rate_limited(flows: OperatorHarness) -> None:
    await started(flows)
    await poll(flows, make_flow(types_pb2.JOB_STATE_WAITING_CHILDREN, done=1))
    assert flows.status("FlowRun", "run-1")["progress"] == "1/3"
    flows.api.forget()
    await poll(flows, make_flow(types_pb2.JOB_STATE_WAITING_CHILDREN, done=1))
    assert flows.api.writes() == []
    flows.link.responses["BatchGetFlows"] = poll_response(
        make_flow(types_pb2.JOB_STATE_WAITING_CHILDREN, done=2)
    )
    await flows.reconciler.poller.poll()
    await flows.settle()
    flows.clock.advance(5_000)
    flows.link.responses["BatchGetFlows"] = poll_response(
        make_flow(types_pb2.JOB_STATE_WAITING_CHILDREN, done=3, of=4)
    )
    await flows.reconciler.poller.poll()
    await flows.settle()
    assert len(flows.api.writes()) <= 1


@pytest.mark.parametrize(
    ("state", "outcome"),
    [
        (types_pb2.JOB_STATE_COMPLETED, "True/Succeeded"),
        (types_pb2.JOB_STATE_FAILED, "False/Failed"),
        (types_pb2.JOB_STATE_CANCELLED, "False/Cancelled"),
    ],
)
async def test_run_reports_the_final_state_of_its_flow(
    flows: OperatorHarness, state: types_pb2.JobState, outcome: str
) -> None:
    await started(flows)
    await poll(flows, make_flow(state, done=3, message="why"))
    status = flows.status("FlowRun", "run-1")
    assert flows.conditions("FlowRun", "run-1")["Succeeded"] == outcome
    assert (status["progress"], status["completionTime"]) == ("3/3", "2027-01-15T08:00:09Z")
    flows.link.calls.clear()
    flows.api.forget()
    await poll(flows, make_flow(state, done=3, message="why"))
    assert flows.link.calls == ([] if state == types_pb2.JOB_STATE_COMPLETED else ["BatchGetFlows"])
    assert flows.api.calls == []
    assert flows.conditions("FlowRun", "run-1")["Succeeded"] == outcome


async def test_missing_flow_is_reported_and_not_resubmitted(flows: OperatorHarness) -> None:
    await started(flows)
    await poll(flows)
    assert flows.conditions("FlowRun", "run-1")["Succeeded"] == "False/FlowNotFound"
    await flows.converge("FlowRun", "run-1")
    assert "RunFlowTemplate" not in flows.link.calls


@pytest.mark.parametrize(
    "before", [[make_flow(types_pb2.JOB_STATE_COMPLETED, done=3)], []], ids=["done", "missing"]
)
async def test_finished_run_follows_its_flow_again_after_a_restore(
    flows: OperatorHarness, before: list[flow_service_pb2.FlowSummary]
) -> None:
    await started(flows)
    await poll(flows, *before)
    await poll(flows, *before)
    flows.link.responses["GetServerInfo"].store_id = "restored"
    await flows.broker_status()

    await poll(flows, make_flow(types_pb2.JOB_STATE_WAITING_CHILDREN))

    assert flows.conditions("FlowRun", "run-1")["Succeeded"] == "Unknown/Running"
    assert "RunFlowTemplate" not in flows.link.calls


async def test_run_stays_unfinished_during_a_broker_outage(flows: OperatorHarness) -> None:
    await started(flows)
    flows.link.is_down = True
    flows.clock.advance(31_000)
    await flows.reconciler.poller.poll()
    await flows.settle()
    assert flows.conditions("FlowRun", "run-1")["Succeeded"] == "Unknown/BrokerNotReady"


async def test_polling_survives_an_api_error_during_endpoint_lookup(flows: OperatorHarness) -> None:
    await started(flows)
    await flows.ctx.brokers.forget("shop")
    flows.api.fail(503, kind="Secret", method="GET")
    await poll(flows, make_flow(types_pb2.JOB_STATE_COMPLETED, done=3))
    assert flows.reason("FlowRun", "run-1", "Succeeded") == "BrokerNotReady"
    await poll(flows, make_flow(types_pb2.JOB_STATE_COMPLETED, done=3))
    assert flows.reason("FlowRun", "run-1", "Succeeded") == "Succeeded"


async def test_running_flows_are_polled_in_one_batch(flows: OperatorHarness) -> None:
    for number in range(3):
        body = make_run()
        body["metadata"]["name"] = f"run-{number}"
        await flows.apply("FlowRun", body)
    await flows.reconciler.poller.poll()  # The first poll also looks for blockers.
    flows.link.calls.clear()
    await flows.reconciler.poller.poll()
    assert flows.link.calls == ["BatchGetFlows"]


async def test_finished_run_is_deleted_after_its_ttl(flows: OperatorHarness) -> None:
    await started(flows, ttlSecondsAfterFinished=60)
    await poll(flows, make_flow(types_pb2.JOB_STATE_COMPLETED, done=3))
    assert ("FlowRun", "shop", "run-1") in flows.api.objects
    flows.clock.advance(60_000)
    await flows.settle(within_s=100)
    assert ("FlowRun", "shop", "run-1") not in flows.api.objects


async def test_zero_ttl_deletes_immediately_and_unset_ttl_never_deletes(
    flows: OperatorHarness,
) -> None:
    await started(flows, ttlSecondsAfterFinished=0)
    await poll(flows, make_flow(types_pb2.JOB_STATE_COMPLETED, done=3))
    await flows.settle(within_s=1)
    assert ("FlowRun", "shop", "run-1") not in flows.api.objects
    await started(flows)
    await poll(flows, make_flow(types_pb2.JOB_STATE_COMPLETED, done=3))
    flows.clock.advance(315_360_000_000)
    await flows.settle(within_s=1_000)
    assert ("FlowRun", "shop", "run-1") in flows.api.objects


# ----------------------------------------------------------------------------------------- deletion


def deleted(harness: OperatorHarness) -> dict[str, Any]:
    body = harness.api.get("FlowRun", "run-1")
    body["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z"
    return body


async def test_deleting_a_run_cancels_its_flow(flows: OperatorHarness) -> None:
    await started(flows)
    await flows.reconciler.finalize(deleted(flows))
    assert flows.link.calls == ["CancelFlow"]


async def test_finalizer_recovers_an_unknown_flow_id_before_cancelling(
    flows: OperatorHarness,
) -> None:
    flows.api.put("FlowRun", make_run())
    flows.link.failures["RunFlowTemplate"] = [errors.Unavailable("lost")]
    await flows.deliver("FlowRun", "run-1")
    flows.link.calls.clear()
    await flows.reconciler.finalize(deleted(flows))
    assert flows.link.calls == ["RunFlowTemplate", "CancelFlow"]


@pytest.mark.parametrize(
    "scenario", ["never started", "retained", "no broker", "suspended", "namespace terminating"]
)
async def test_finalizer_returns_immediately_when_cancellation_can_be_skipped(
    flows: OperatorHarness, scenario: str
) -> None:
    if scenario != "never started":
        await started(flows, **({"deletionPolicy": "Retain"} if scenario == "retained" else {}))
    else:
        flows.api.put("FlowRun", make_run())
    if scenario == "no broker":
        flows.api.drop("Broker", "default")
        flows.ctx.registry.forget_broker("shop")
    if scenario == "suspended":
        await flows.apply("Broker", {"metadata": {"name": "default"}, "spec": {"suspend": True}})
    if scenario == "namespace terminating":
        flows.api.get("Namespace", "shop")["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z"
    flows.link.calls.clear()
    before = flows.clock.wall_ms()
    await flows.reconciler.finalize(deleted(flows))
    assert flows.link.calls == []
    assert flows.clock.wall_ms() == before


async def test_finalizer_gives_up_after_ten_minutes_with_one_status_write(
    flows: OperatorHarness,
) -> None:
    await started(flows)
    flows.link.is_down = True
    began = flows.clock.wall_ms()
    await flows.reconciler.finalize(deleted(flows))
    waited_s = (flows.clock.wall_ms() - began) / 1_000
    assert 590 <= waited_s <= 680
    assert flows.api.writes() == ["PATCH FlowRun/run-1/status"]
    assert flows.conditions("FlowRun", "run-1")["Reconciling"] == "True/Deleting"
    assert flows.api.events()[-1] == "BrokerUnavailable"


async def test_waiting_finalizer_does_not_block_reconciliation(
    flows: OperatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    await started(flows)
    flows.link.is_down = True
    waits = asyncio.Event()

    async def sleep(seconds: float) -> None:
        waits.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(flows.clock, "sleep", sleep)
    going = asyncio.create_task(flows.reconciler.finalize(deleted(flows)))
    await waits.wait()
    await asyncio.wait_for(flows.deliver("FlowRun", "run-1"), TIMEOUT_S)
    going.cancel()


async def test_flow_started_during_deletion_is_cancelled(flows: OperatorHarness) -> None:
    flows.api.put("FlowRun", make_run())
    event = copy.deepcopy(deleted(flows))
    del flows.api.get("FlowRun", "run-1")["metadata"]["deletionTimestamp"]
    await flows.deliver("FlowRun", "run-1")
    deleted(flows)
    flows.link.calls.clear()
    await flows.reconciler.finalize(event)
    assert flows.link.calls == ["CancelFlow"]


async def test_flow_is_cancelled_if_the_run_is_deleted_before_it_has_a_finalizer(
    flows: OperatorHarness,
) -> None:
    await started(flows)
    await flows.remove("FlowRun", "run-1")
    assert flows.link.calls == ["CancelFlow"]


async def test_unexpected_exception_releases_the_finalizer(flows: OperatorHarness) -> None:
    await started(flows)
    flows.link.responses["CancelFlow"] = lambda request: 1 / 0
    await flows.reconciler.finalize(deleted(flows))
    assert flows.ctx.telemetry.reconcile_errors.labels("FlowRun")._value.get() == 1


async def test_only_unfinished_runs_with_the_cancel_policy_need_cancellation() -> None:
    def cancels(**parts: Any) -> bool:
        return plan.needs_cancellation(model.resource("FlowRun", make_run() | parts))

    over = {"conditions": [{"type": "Succeeded", "status": "True"}]}
    assert cancels()
    assert not cancels(status=over)
    assert not cancels(spec={"deletionPolicy": "Retain"})


async def test_namespaced_installation_cancels_without_a_finalizer(tmp_path: Path) -> None:
    async with running(tmp_path, namespaces=("shop",)) as harness:
        await with_flows(harness)
        await started(harness)
        await harness.remove("FlowRun", "run-1")
        assert "CancelFlow" in harness.link.calls


def _upserted(request: Any) -> Any:
    scheduler = scheduler_service_pb2.Scheduler()
    scheduler.CopyFrom(request.scheduler)
    scheduler.next_tick_at_ms = 1_800_000_100_000
    return scheduler_service_pb2.UpsertSchedulerResponse(scheduler=scheduler)


async def test_running_flow_reports_an_outage_once_and_recovers(flows: OperatorHarness) -> None:
    await started(flows)
    for is_down, reason in ((False, "Running"), (True, "BrokerNotReady"), (False, "Running")):
        flows.link.is_down = is_down
        flows.api.forget()
        for _ in range(2):
            await poll(flows, make_flow(types_pb2.JOB_STATE_WAITING_CHILDREN))
        assert flows.conditions("FlowRun", "run-1")["Succeeded"] == f"Unknown/{reason}"
        assert flows.api.writes() == ["PATCH FlowRun/run-1/status"]


@pytest.mark.parametrize(
    ("metadata", "kept"),
    [
        ({"annotations": {"argocd.argoproj.io/tracking-id": "shop"}}, True),
        ({"managedFields": [{"manager": "argocd-controller"}]}, True),
        ({"managedFields": [{"manager": "argocd-application-controller"}]}, True),
        (
            {
                "annotations": {
                    "argocd.argoproj.io/tracking-id": "shop",
                    "argocd.argoproj.io/hook": "PostSync",
                }
            },
            False,
        ),
        ({"labels": {"app.kubernetes.io/instance": "shop"}}, False),
        ({"labels": {"kustomize.toolkit.fluxcd.io/name": "shop"}}, True),
        ({"annotations": {"meta.helm.sh/release-name": "shop"}}, True),
        (
            {
                "annotations": {"helm.sh/hook": "post-install"},
                "labels": {"helm.toolkit.fluxcd.io/name": "shop"},
            },
            False,
        ),
    ],
)
async def test_ttl_does_not_delete_a_run_that_a_deployment_tool_would_recreate(
    flows: OperatorHarness, metadata, kept
) -> None:
    await started(flows, ttlSecondsAfterFinished=5)
    flows.api.get("FlowRun", "run-1")["metadata"] |= metadata
    await poll(flows, make_flow(types_pb2.JOB_STATE_COMPLETED))
    assert (("FlowRun", "shop", "run-1") in flows.api.objects) == kept
    assert ("TTLIgnored" in flows.api.events()) == kept
