"""A retry by filter does no more than the filter says, and its dry run predicts it."""

import pytest

from anvilmq_broker.store.handlers.bulk import bulk_actions
from tests.support.bundles import QUEUE
from tests.support.graphs import step
from tests.support.rules import rule
from tests.unit.conformance.limited_runs import fail_by_call

REFUSED = "connection refused"
UNSAVED = "paid, but the receipt was not saved"


async def fail_with(api, delivery, message):
    await api.settle(
        delivery, "FAIL", non_retryable=True, error={"type": "Error", "message": message}
    )


async def run_payloads(api, queue):
    return [delivery.data.decode() for delivery in await api.claim(100, queue)]


async def retry_all(api, **fields):
    """Retry every failed job after a dry run, check that counts agree, and return the dry run."""
    request = {"filter": fields, "all_queues": "queue" not in fields}
    before = await api.stored()
    plan = await api.call("RetryJobs", **request, dry_run=True)
    assert await api.stored() == before
    response = await api.call("RetryJobs", **request)
    assert response.retried_count == plan.retried_count
    assert response.skipped_count == plan.skipped_count
    return plan


@rule("9.9")
@pytest.mark.parametrize(
    ("conditions", "retried"),
    [
        ({"error_group": f"Error: {REFUSED}"}, ["0"]),
        ({"error": REFUSED}, ["0"]),
        ({"error": UNSAVED}, ["1"]),
        ({"error": REFUSED, "queue": QUEUE}, ["0"]),
        ({"error": f"item '0' failed (and 1 more): Error: {REFUSED}"}, ["0"]),
        ({"error": "step 'pay' failed"}, ["0", "1"]),
        ({"queue": QUEUE}, ["0", "1"]),
    ],
)
async def test_filter_by_error_retries_only_the_items_that_had_it(api, conditions, retried):
    await api.add_graph(
        step("first"), step("pay", "first", data="$(item)", for_each=[0, 1], job={"queue": "bank"})
    )
    await api.work()
    for delivery, message in zip(await api.claim(2, "bank"), (REFUSED, UNSAVED), strict=True):
        await fail_with(api, delivery, message)
    (run,) = (await retry_all(api, **conditions)).planned_runs
    assert run.steps == [f"pay.{item}" for item in retried]
    assert await run_payloads(api, "bank") == retried


@rule("9.9")
@pytest.mark.parametrize("batch_size", [1, 2, 250])
async def test_dry_run_counts_each_job_once_when_flows_are_interleaved(
    api, monkeypatch, batch_size
):
    monkeypatch.setattr(bulk_actions, "MAX_JOBS", batch_size)
    await api.put_template(
        "payroll", step("first"), step("pay", "first", for_each=[0, 1]), step("report", "pay")
    )
    flow_ids = [
        (await api.call("RunFlowTemplate", template="payroll", run_time_ms=at_ms)).flow_id
        for at_ms in (1_000, 2_000)
    ]
    child = {
        "key": "child",
        "job": {"queue": QUEUE, "name": "pay"},
        "on_failure": "CHILD_FAILURE_POLICY_FAIL_PARENT",
    }
    await api.call("AddFlow", root={"job": {"queue": QUEUE, "name": "tree"}, "children": [child]})
    await api.work(fail=["pay"])
    plan = await retry_all(api)
    assert plan.retried_count == 12  # Each run has a root, a loop, two items and a later step.
    assert [
        (run.flow_id, run.name, run.run_time_ms, list(run.steps)) for run in plan.planned_runs
    ] == [
        (flow_ids[0], "payroll", 1_000, ["pay.0", "pay.1", "report"]),
        (flow_ids[1], "payroll", 2_000, ["pay.0", "pay.1", "report"]),
    ]


async def reject(api, flow_id):
    await api.call("DecideApproval", job_id=flow_id, step="approve", reject_reason="too risky")


@rule("9.9")
@pytest.mark.parametrize("states", [["JOB_STATE_FAILED"], ["JOB_STATE_CANCELLED"]])
async def test_filter_does_not_reopen_a_rejected_approval_but_its_flow_id_does(api, states):
    flow_id = await api.add_graph(step("approve", signal=0), step("deploy", "approve"))
    await reject(api, flow_id)
    (run,) = (await retry_all(api, states=states)).planned_runs
    assert (
        run.skip_reason
        == "approval 'approve' was rejected; to ask for it again, retry its flow by its ID"
    )
    assert (await api.call("RetryFlow", flow_id=flow_id)).retried_count == 3


@rule("9.9")
async def test_filter_retries_a_step_beside_a_rejected_approval(api):
    flow_id = await api.add_graph(step("approve", signal=0), step("side"))
    await reject(api, flow_id)
    await api.work(fail=["side"])
    (run,) = (await retry_all(api)).planned_runs
    assert run.steps == ["side"]


@rule("9.9")
async def test_filter_skips_a_step_before_a_rejected_approval(api):
    flow_id = await api.add_graph(
        step("check"), step("approve", "check", signal=0, run_if="finished")
    )
    await api.work(fail=["check"])
    await reject(api, flow_id)
    assert (await retry_all(api, name="check")).retried_count == 0


@rule("9.9")
async def test_redrive_by_filter_does_not_reopen_a_rejected_approval(api):
    await api.call(
        "UpdateQueue",
        queue=QUEUE,
        config={"dead_letter_queue": "dead", "dead_letter_job": "letter"},
    )
    flow_id = await api.add_graph(
        step("check"), step("approve", "check", signal=0, run_if="finished")
    )
    await api.work(fail=["check"])
    await reject(api, flow_id)
    response = await api.call("RedriveJobs", filter={"queue": "dead"})
    assert response.redriven_count == 0
    assert "was rejected" in response.skip_reasons["JOB_STATE"]


@rule("9.9")
async def test_callers_in_one_tree_do_not_repeat_calls_with_one_key_together(api):
    charge = {"queue": "bank", "name": "charge", "idempotency_key": "k", "idempotency_mode": 2}
    children = [{"key": key, "job": {"queue": QUEUE, "name": key}} for key in ("a", "b")]
    await api.call("AddFlow", root={"job": {"queue": QUEUE, "name": "root"}, "children": children})
    for caller in await api.claim(2, QUEUE):
        await api.call_child(caller, job=charge)
        await api.work(fail=["charge"], queue="bank")
        await fail_by_call(api, caller)
    await api.work(fail=["root"])
    await api.call("RetryJobs", filter={"queue": QUEUE, "states": ["JOB_STATE_FAILED"]})
    assert await api.work(queue="bank") == ["charge"]
    assert await api.work() == ["a"]
