"""FlowTemplates and FlowRuns: what is sent, when, and what the status says. The broker's answers are the test's."""

import asyncio
import copy
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from anvilmq import errors
from anvilmq_operator import model
from anvilmq_operator.app import program
from anvilmq_operator.plan import run as plan
from anvilmq_proto.v1 import (
    flow_service_pb2,
    flow_template_service_pb2,
    scheduler_service_pb2,
    system_service_pb2,
    types_pb2,
)
from tests.unit.operator_.bundle import Bundle, a_scheduler, running

Run = flow_template_service_pb2.RunFlowTemplateResponse


def a_template(name: str = "import", **spec: Any) -> dict[str, Any]:
    nodes = [
        {"name": "publish", "job": {"queue": "catalogue", "name": "publish", "data": {"n": "$(params.n)"}}},
        {"name": "load", "parent": "publish", "onFailure": "FailParent", "job": {"queue": "load", "name": "load"}},
        {"name": "split", "parent": "load", "job": {"queue": "load", "name": "split"}},
    ]
    params = [{"name": "n", "type": "Integer", "default": 2}]
    return {"metadata": {"name": name}, "spec": {"params": params, "nodes": nodes} | spec}


def a_run(**spec: Any) -> dict[str, Any]:
    return {"metadata": {"name": "run-1"}, "spec": {"templateRef": {"name": "import"}, "params": {"n": 3}} | spec}


def a_flow(state: types_pb2.JobState, *, done: int = 1, of: int = 3, message: str = "") -> flow_service_pb2.FlowSummary:
    return flow_service_pb2.FlowSummary(
        flow_id="flow-1",
        state=state,
        finish_message=message,
        started_at_ms=1_800_000_001_000,
        finished_at_ms=1_800_000_009_000,
        counts=types_pb2.JobCounts(completed=done, waiting=of - done),
    )


def a_look(*flows: flow_service_pb2.FlowSummary) -> flow_service_pb2.BatchGetFlowsResponse:
    return flow_service_pb2.BatchGetFlowsResponse(flows=flows)


@pytest.fixture
async def flows(bundle: Bundle) -> Bundle:
    """A broker that has templates and flows, and a template that it holds."""
    await with_flows(bundle)
    return bundle


async def with_flows(bundle: Bundle) -> None:
    bundle.wire.answers |= {
        "GetServerInfo": system_service_pb2.GetServerInfoResponse(
            version="1.0", features=["schedulers", "flows", "templates"]
        ),
        "UpsertFlowTemplate": lambda request: flow_template_service_pb2.UpsertFlowTemplateResponse(
            template=request.template, outcome=types_pb2.UPSERT_OUTCOME_CREATED
        ),
        "RunFlowTemplate": Run(flow_id="flow-1"),
        "CancelFlow": flow_service_pb2.CancelFlowResponse(cancelled_count=1),
        "BatchGetFlows": a_look(a_flow(types_pb2.JOB_STATE_WAITING_CHILDREN)),
    }
    await bundle.broker_ready()
    bundle.api.put("FlowTemplate", a_template())
    await bundle.converge("FlowTemplate", "import")
    bundle.wire.calls.clear()
    bundle.wire.requests.clear()
    bundle.api.forget()


async def started(bundle: Bundle, **spec: Any) -> None:
    bundle.api.put("FlowRun", a_run(**spec))
    await bundle.converge("FlowRun", "run-1")
    assert bundle.status("FlowRun", "run-1")["flowId"] == "flow-1"
    bundle.wire.calls.clear()
    bundle.api.forget()


async def look(bundle: Bundle, *found: flow_service_pb2.FlowSummary) -> None:
    bundle.wire.answers["BatchGetFlows"] = a_look(*found)
    bundle.clock.advance(31_000)
    await bundle.reconciler.follower.turn()
    await bundle.settle()


# ------------------------------------------------------------------------------------------- templates


async def test_a_template_is_sent_as_a_tree_and_its_shape_is_told(bundle: Bundle) -> None:
    await with_flows(bundle)
    assert bundle.conditions("FlowTemplate", "import") == {
        "Ready": "True/Applied",
        "Reconciling": "False/Done",
        "Stalled": "False/OK",
        "Suspended": "False/Active",
    }
    status = bundle.status("FlowTemplate", "import")
    assert (status["nodeCount"], status["depth"], status["queues"]) == (3, 3, ["catalogue", "load"])


async def test_a_broker_without_templates_is_too_old(bundle: Bundle) -> None:
    bundle.wire.answers["GetServerInfo"] = system_service_pb2.GetServerInfoResponse(
        version="0.1", features=["schedulers"]
    )
    await bundle.broker_ready()
    bundle.api.put("FlowTemplate", a_template())
    await bundle.converge("FlowTemplate", "import")
    assert bundle.reason("FlowTemplate", "import", "Stalled") == "BrokerTooOld"
    assert "UpsertFlowTemplate" not in bundle.wire.calls
    bundle.api.put("FlowRun", a_run())
    await bundle.converge("FlowRun", "run-1")
    assert bundle.reason("FlowRun", "run-1", "Succeeded") == "TemplateNotReady"


async def test_a_newer_broker_gets_what_the_old_one_could_not_take(bundle: Bundle) -> None:
    bundle.wire.answers["GetServerInfo"] = system_service_pb2.GetServerInfoResponse(
        version="0.1", features=["schedulers"]
    )
    await bundle.broker_ready()
    bundle.api.put("FlowTemplate", a_template())
    await bundle.converge("FlowTemplate", "import")
    await with_flows(bundle)
    await bundle.reconciler.resync.round("shop")
    await bundle.settle()
    assert bundle.reason("FlowTemplate", "import") == "Applied"


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (errors.from_code(3, "nodes.a: no such parameter", reason="TEMPLATE_INVALID"), "InvalidTemplate"),
        (errors.from_code(9, "height 12 of 10", reason="FLOW_TOO_DEEP"), "FlowTooDeep"),
        (errors.from_code(9, "2000 nodes of 1000", reason="FLOW_TOO_LARGE"), "FlowTooLarge"),
        (errors.from_code(3, "too large", reason="PAYLOAD_TOO_LARGE"), "PayloadTooLarge"),
    ],
)
async def test_a_refused_template_is_stalled(flows: Bundle, error: errors.CallError, reason: str) -> None:
    flows.wire.failures["UpsertFlowTemplate"] = [error]
    flows.api.put("FlowTemplate", a_template("other"))
    await flows.converge("FlowTemplate", "other")
    assert flows.reason("FlowTemplate", "other", "Stalled") == reason
    assert error.message in str(flows.status("FlowTemplate", "other"))


@pytest.mark.parametrize("node", range(4))
async def test_a_refusal_names_the_node_that_it_is_about_and_what_to_do(bundle: Bundle, node: int) -> None:
    await bundle.broker_ready()
    template = a_template()
    nodes = template["spec"]["nodes"]
    nodes.insert(1, {"name": "thumbnails", "parent": "publish", "job": {"queue": "images", "name": "thumbnails"}})
    nodes[node]["job"]["data"] = {"bulk": "b" * 1_100_000}
    bundle.api.put("FlowTemplate", template)
    await bundle.converge("FlowTemplate", "import")
    assert bundle.reason("FlowTemplate", "import", "Stalled") == "PayloadTooLarge"
    (told,) = [one for one in bundle.status("FlowTemplate", "import")["conditions"] if one["type"] == "Stalled"]
    assert told["message"].startswith(f"node {nodes[node]['name']}: ")
    assert "raise ANVILMQ_MAX_PAYLOAD_BYTES" in told["message"]


async def test_a_scheduler_waits_for_its_template_and_follows_it(flows: Bundle) -> None:
    body = a_scheduler()
    del body["spec"]["jobTemplate"]
    body["spec"]["flow"] = {"templateRef": {"name": "later"}, "params": {"day": "$(run.date)"}}
    flows.api.put("JobScheduler", body)
    await flows.converge("JobScheduler", "nightly")
    assert flows.reason("JobScheduler", "nightly") == "TemplateNotReady"
    flows.wire.answers["UpsertScheduler"] = _upserted
    flows.api.put("FlowTemplate", a_template("later"))
    await flows.converge("FlowTemplate", "later")
    assert flows.reason("JobScheduler", "nightly") == "Applied"
    (sent,) = [each for each in flows.wire.requests if isinstance(each, scheduler_service_pb2.UpsertSchedulerRequest)]
    assert sent.scheduler.spec.flow.parameters_json == '{"day":"$(run.date)"}'


async def test_a_deleted_template_leaves_the_broker(flows: Bundle) -> None:
    flows.wire.answers["DeleteFlowTemplate"] = flow_template_service_pb2.DeleteFlowTemplateResponse(deleted=True)
    await flows.gone("FlowTemplate", "import")
    await flows.settle()
    assert flows.wire.calls == ["DeleteFlowTemplate"]


# ------------------------------------------------------------------------------------------------ runs


async def test_a_run_is_written_down_before_it_is_started(flows: Bundle) -> None:
    flows.api.put("FlowRun", a_run())
    await flows.bring("FlowRun", "run-1")
    assert flows.api.writes() == ["PATCH FlowRun/run-1/status", "PATCH FlowRun/run-1/status"]
    first, second = (body["status"] for body in flows.api.bodies if body and "status" in body)
    assert "submitTime" in first
    assert "flowId" not in first
    assert second["flowId"] == "flow-1"
    (request,) = [
        each for each in flows.wire.requests if isinstance(each, flow_template_service_pb2.RunFlowTemplateRequest)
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
def deep_objects() -> Iterator[None]:
    """As the program sets it."""
    before = sys.getrecursionlimit()
    program.read_deep_objects()
    yield
    sys.setrecursionlimit(before)


@pytest.mark.usefixtures("deep_objects")
async def test_a_run_as_deep_as_the_api_server_takes_is_for_the_broker_to_judge(flows: Bundle) -> None:
    # 10 000 levels with those around it.
    deep = json.loads("[" * 9_990 + "]" * 9_990)
    flows.api.put("FlowRun", a_run(params={"n": deep}))
    refusal = errors.from_code(3, "n: is nested too deep", reason="PARAMETER_INVALID")
    flows.wire.failures["RunFlowTemplate"] = [refusal]
    await flows.converge("FlowRun", "run-1")
    assert flows.wire.calls.count("RunFlowTemplate") == 1
    assert flows.reason("FlowRun", "run-1", "Succeeded") == "InvalidParameters"


async def test_a_run_whose_submission_cannot_be_written_is_not_started(flows: Bundle) -> None:
    flows.api.put("FlowRun", a_run())
    flows.api.fail(500, method="PATCH", kind="FlowRun", subresource="status")
    await flows.bring("FlowRun", "run-1")
    assert "RunFlowTemplate" not in flows.wire.calls


async def test_a_restart_between_the_call_and_its_answer_asks_with_the_same_key(flows: Bundle) -> None:
    flows.api.put("FlowRun", a_run())
    flows.wire.failures["RunFlowTemplate"] = [errors.Unavailable("lost")]
    await flows.bring("FlowRun", "run-1")
    assert flows.conditions("FlowRun", "run-1")["Succeeded"] == "Unknown/BrokerNotReady"
    assert "submitTime" in flows.status("FlowRun", "run-1")
    flows.api.put("FlowTemplate", a_template(params=[]))  # an edit does not matter any more
    await flows.reconciler.resync.round("shop")
    await flows.settle()
    assert flows.status("FlowRun", "run-1")["flowId"] == "flow-1"
    keys = {
        each.run_key
        for each in flows.wire.requests
        if isinstance(each, flow_template_service_pb2.RunFlowTemplateRequest)
    }
    assert len(keys) == 1


async def test_a_submission_that_is_older_than_its_receipt_is_never_repeated(flows: Bundle) -> None:
    flows.api.put("FlowRun", a_run())
    flows.wire.failures["RunFlowTemplate"] = [errors.Unavailable("lost")]
    await flows.bring("FlowRun", "run-1")
    flows.wire.calls.clear()
    flows.clock.advance(plan.RECEIPT_MS + 1_000)
    await flows.converge("FlowRun", "run-1")
    assert flows.conditions("FlowRun", "run-1")["Succeeded"] == "False/SubmissionUnknown"
    assert "RunFlowTemplate" not in flows.wire.calls


async def test_wrong_parameters_end_the_run(flows: Bundle) -> None:
    flows.wire.failures["RunFlowTemplate"] = [errors.from_code(3, "n: not a number", reason="PARAMETER_INVALID")]
    flows.api.put("FlowRun", a_run())
    await flows.converge("FlowRun", "run-1")
    assert flows.conditions("FlowRun", "run-1") == {
        "Succeeded": "False/InvalidParameters",
        "Reconciling": "False/Done",
        "Stalled": "False/OK",
    }
    flows.wire.calls.clear()
    await flows.converge("FlowRun", "run-1")
    assert flows.wire.calls == []


async def test_a_template_that_changed_under_way_is_waited_for(flows: Bundle) -> None:
    flows.wire.failures["RunFlowTemplate"] = [errors.from_code(10, "another revision", reason="REVISION_MISMATCH")]
    flows.api.put("FlowRun", a_run())
    await flows.bring("FlowRun", "run-1")
    assert flows.conditions("FlowRun", "run-1")["Succeeded"] == "Unknown/TemplateNotReady"
    assert "submitTime" not in flows.status("FlowRun", "run-1")
    await flows.settle(within_s=6)
    await flows.settle()
    assert flows.status("FlowRun", "run-1")["flowId"] == "flow-1"


async def test_progress_is_told_on_change_and_not_more_than_every_ten_seconds(flows: Bundle) -> None:
    await started(flows)
    await look(flows, a_flow(types_pb2.JOB_STATE_WAITING_CHILDREN, done=1))
    assert flows.status("FlowRun", "run-1")["progress"] == "1/3"
    flows.api.forget()
    await look(flows, a_flow(types_pb2.JOB_STATE_WAITING_CHILDREN, done=1))
    assert flows.api.writes() == []
    flows.wire.answers["BatchGetFlows"] = a_look(a_flow(types_pb2.JOB_STATE_WAITING_CHILDREN, done=2))
    await flows.reconciler.follower.turn()
    await flows.settle()
    flows.clock.advance(5_000)
    flows.wire.answers["BatchGetFlows"] = a_look(a_flow(types_pb2.JOB_STATE_WAITING_CHILDREN, done=3, of=4))
    await flows.reconciler.follower.turn()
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
async def test_the_end_of_the_flow_is_the_end_of_the_run(
    flows: Bundle, state: types_pb2.JobState, outcome: str
) -> None:
    await started(flows)
    await look(flows, a_flow(state, done=3, message="why"))
    status = flows.status("FlowRun", "run-1")
    assert flows.conditions("FlowRun", "run-1")["Succeeded"] == outcome
    assert (status["progress"], status["completionTime"]) == ("3/3", "2027-01-15T08:00:09Z")
    flows.wire.calls.clear()
    await look(flows, a_flow(types_pb2.JOB_STATE_WAITING))
    assert flows.wire.calls == [], "a final status stays, whatever becomes of the flow"
    assert flows.conditions("FlowRun", "run-1")["Succeeded"] == outcome


async def test_a_flow_that_is_lost_is_told_and_never_made_again(flows: Bundle) -> None:
    await started(flows)
    await look(flows)
    assert flows.conditions("FlowRun", "run-1")["Succeeded"] == "False/FlowNotFound"
    await flows.converge("FlowRun", "run-1")
    assert "RunFlowTemplate" not in flows.wire.calls


async def test_an_outage_is_no_lost_flow(flows: Bundle) -> None:
    await started(flows)
    flows.wire.is_cut = True
    flows.clock.advance(31_000)
    await flows.reconciler.follower.turn()
    await flows.settle()
    assert flows.conditions("FlowRun", "run-1")["Succeeded"] == "Unknown/Running"


async def test_an_api_server_that_is_away_when_the_broker_is_looked_up_is_no_end_of_following(flows: Bundle) -> None:
    await started(flows)
    await flows.ctx.brokers.forget("shop")
    flows.api.fail(503, kind="Secret", method="GET")
    await look(flows, a_flow(types_pb2.JOB_STATE_COMPLETED, done=3))
    assert flows.reason("FlowRun", "run-1", "Succeeded") == "Running"
    await look(flows, a_flow(types_pb2.JOB_STATE_COMPLETED, done=3))
    assert flows.reason("FlowRun", "run-1", "Succeeded") == "Succeeded"


async def test_open_flows_are_looked_at_together(flows: Bundle) -> None:
    for number in range(3):
        body = a_run()
        body["metadata"]["name"] = f"run-{number}"
        flows.api.put("FlowRun", body)
        await flows.converge("FlowRun", f"run-{number}")
    flows.wire.calls.clear()
    await flows.reconciler.follower.turn()
    assert flows.wire.calls == ["BatchGetFlows"]


async def test_a_finished_run_goes_when_its_time_is_over(flows: Bundle) -> None:
    await started(flows, ttlSecondsAfterFinished=60)
    await look(flows, a_flow(types_pb2.JOB_STATE_COMPLETED, done=3))
    assert ("FlowRun", "shop", "run-1") in flows.api.objects
    flows.clock.advance(60_000)
    await flows.settle(within_s=100)
    assert ("FlowRun", "shop", "run-1") not in flows.api.objects


async def test_a_time_to_live_of_zero_is_at_once_and_none_is_for_ever(flows: Bundle) -> None:
    await started(flows, ttlSecondsAfterFinished=0)
    await look(flows, a_flow(types_pb2.JOB_STATE_COMPLETED, done=3))
    await flows.settle(within_s=1)
    assert ("FlowRun", "shop", "run-1") not in flows.api.objects
    await started(flows)
    await look(flows, a_flow(types_pb2.JOB_STATE_COMPLETED, done=3))
    flows.clock.advance(315_360_000_000)
    await flows.settle(within_s=1_000)
    assert ("FlowRun", "shop", "run-1") in flows.api.objects


# -------------------------------------------------------------------------------------------- deletion


def deleted(bundle: Bundle) -> dict[str, Any]:
    body = bundle.api.get("FlowRun", "run-1")
    body["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z"
    return body


async def test_a_deleted_run_has_its_flow_cancelled(flows: Bundle) -> None:
    await started(flows)
    await flows.reconciler.let_go(deleted(flows))
    assert flows.wire.calls == ["CancelFlow"]


async def test_a_run_that_may_have_been_started_is_asked_for_its_flow_first(flows: Bundle) -> None:
    flows.api.put("FlowRun", a_run())
    flows.wire.failures["RunFlowTemplate"] = [errors.Unavailable("lost")]
    await flows.bring("FlowRun", "run-1")
    flows.wire.calls.clear()
    await flows.reconciler.let_go(deleted(flows))
    assert flows.wire.calls == ["RunFlowTemplate", "CancelFlow"]


@pytest.mark.parametrize("way", ["never started", "retained", "no broker", "suspended", "namespace ends"])
async def test_a_run_with_nothing_to_wait_for_goes_at_once(flows: Bundle, way: str) -> None:
    if way != "never started":
        await started(flows, **({"deletionPolicy": "Retain"} if way == "retained" else {}))
    else:
        flows.api.put("FlowRun", a_run())
    if way == "no broker":
        flows.api.drop("Broker", "default")
        flows.ctx.registry.forget_broker("shop")
    if way == "suspended":
        flows.api.put("Broker", {"metadata": {"name": "default"}, "spec": {"suspend": True}})
        await flows.converge("Broker", "default")
    if way == "namespace ends":
        flows.api.get("Namespace", "shop")["metadata"]["deletionTimestamp"] = "2027-01-15T08:00:00Z"
    flows.wire.calls.clear()
    before = flows.clock.wall_ms()
    await flows.reconciler.let_go(deleted(flows))
    assert flows.wire.calls == []
    assert flows.clock.wall_ms() == before


async def test_a_broker_that_does_not_answer_holds_a_run_for_ten_minutes_with_one_write(flows: Bundle) -> None:
    await started(flows)
    flows.wire.is_cut = True
    began = flows.clock.wall_ms()
    await flows.reconciler.let_go(deleted(flows))
    waited_s = (flows.clock.wall_ms() - began) / 1_000
    assert 590 <= waited_s <= 680
    assert flows.api.writes() == ["PATCH FlowRun/run-1/status"]
    assert flows.conditions("FlowRun", "run-1")["Reconciling"] == "True/Deleting"
    assert flows.api.events()[-1] == "BrokerUnavailable"


async def test_a_run_that_waits_to_go_leaves_room_for_other_work(
    flows: Bundle, monkeypatch: pytest.MonkeyPatch
) -> None:
    await started(flows)
    flows.wire.is_cut = True
    waits = asyncio.Event()

    async def sleep(seconds: float) -> None:
        waits.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(flows.clock, "sleep", sleep)
    going = asyncio.create_task(flows.reconciler.let_go(deleted(flows)))
    await waits.wait()
    await asyncio.wait_for(flows.bring("FlowRun", "run-1"), 5)
    going.cancel()


async def test_a_flow_that_is_started_while_its_run_is_deleted_is_cancelled(flows: Bundle) -> None:
    flows.api.put("FlowRun", a_run())
    event = copy.deepcopy(deleted(flows))
    del flows.api.get("FlowRun", "run-1")["metadata"]["deletionTimestamp"]
    await flows.bring("FlowRun", "run-1")
    deleted(flows)
    flows.wire.calls.clear()
    await flows.reconciler.let_go(event)
    assert flows.wire.calls == ["CancelFlow"]


async def test_a_run_that_is_gone_before_it_had_its_finalizer_has_its_flow_cancelled(flows: Bundle) -> None:
    await started(flows)
    await flows.gone("FlowRun", "run-1")
    await flows.settle()
    assert flows.wire.calls == ["CancelFlow"]


async def test_a_bug_while_letting_go_lets_go(flows: Bundle) -> None:
    await started(flows)
    flows.wire.answers["CancelFlow"] = lambda request: 1 / 0
    await flows.reconciler.let_go(deleted(flows))
    assert flows.ctx.telemetry.reconcile_errors.labels("FlowRun")._value.get() == 1


async def test_a_run_holds_on_only_while_it_is_open_and_cancels() -> None:
    def holds(**parts: Any) -> bool:
        return plan.holds_on(model.resource("FlowRun", a_run() | parts))

    over = {"conditions": [{"type": "Succeeded", "status": "True"}]}
    assert holds()
    assert not holds(status=over)
    assert not holds(spec={"deletionPolicy": "Retain"})


async def test_in_a_namespaced_installation_the_cancel_is_best_effort(tmp_path: Path) -> None:
    async with running(tmp_path, namespaces=("shop",)) as bundle:
        await with_flows(bundle)
        await started(bundle)
        await bundle.gone("FlowRun", "run-1")
        await bundle.settle()
        assert "CancelFlow" in bundle.wire.calls


def _upserted(request: Any) -> Any:
    scheduler = scheduler_service_pb2.Scheduler()
    scheduler.CopyFrom(request.scheduler)
    scheduler.next_tick_at_ms = 1_800_000_100_000
    return scheduler_service_pb2.UpsertSchedulerResponse(scheduler=scheduler)
