"""Validation and conversion of steps, waits, signals and calls."""

import pytest

from anvilmq_proto.v1 import types_pb2
from tests.unit.gateway.samples import spec


def lease_of(delivery):
    return {"job_id": delivery.job_id, "lease_token": delivery.lease_token}


async def test_invalid_steps_are_rejected_by_index_and_the_rest_are_saved(harness):
    (running,) = await harness.start_jobs()
    steps = [
        {"name": ""},
        {"name": "kept", "value": b"1"},
        {"name": "large", "value": bytes((256 << 10) + 1)},
        {"name": "stale", "lease_token": "other"},
    ]
    response = await harness.call(
        "SaveSteps", seq=4, steps=[lease_of(running) | step for step in steps]
    )
    errors = [(error.index, error.reason) for error in response.errors]
    assert (response.seq, errors) == (
        4,
        [(0, "INVALID_FIELD"), (2, "PAYLOAD_TOO_LARGE"), (3, "LEASE_LOST")],
    )
    (saved,) = (await harness.job(running.job_id)).checkpoints
    assert (saved.name, saved.value, saved.content_type) == ("kept", b"1", "application/json")


@pytest.mark.parametrize(
    ("waits", "field"),
    [
        ([], "waits"),
        ([{"kind": "CHECKPOINT_KIND_STEP", "name": "a"}], "waits[0].kind"),
        ([{"kind": "CHECKPOINT_KIND_SLEEP"}], "waits[0].name"),
        (
            [{"kind": "CHECKPOINT_KIND_SLEEP", "name": "a", "duration_ms": -1}],
            "waits[0].duration_ms",
        ),
    ],
)
async def test_invalid_wait_is_rejected(harness, waits, field):
    (running,) = await harness.start_jobs()
    item = lease_of(running) | {"outcome": "SETTLE_OUTCOME_SUSPEND", "waits": waits}
    (error,) = (await harness.call("SettleJobs", settlements=[item])).errors
    assert error.field == field


async def test_wait_without_a_timeout_has_no_due_time_and_ends_with_a_signal_sent_by_key(harness):
    (running,) = await harness.start_jobs(idempotency_key="k")
    await harness.settle(
        running, "SUSPEND", waits=[{"kind": "CHECKPOINT_KIND_SIGNAL_WAIT", "name": "go"}]
    )
    job = await harness.job(running.job_id)
    assert (job.state, job.due_at_ms, job.wait.until_at_ms) == (types_pb2.JOB_STATE_DELAYED, 0, 0)
    assert [wait.signal for wait in job.wait.checkpoints] == ["go"]
    sent = await harness.call(
        "SignalJob", key={"queue": "q", "name": "n", "idempotency_key": "k"}, name="go"
    )
    assert sent.job_id == running.job_id
    (resumed,) = await harness.claim()
    assert [
        one.value for one in resumed.checkpoints if one.kind == types_pb2.CHECKPOINT_KIND_SIGNAL
    ] == [b"true"]


async def test_invalid_signal_is_rejected(harness):
    (job_id,) = await harness.add()
    assert (await harness.rejection("SignalJob", name="go")).field == "job_id"
    assert (await harness.rejection("SignalJob", job_id=job_id)).field == "name"
    too_large = await harness.rejection(
        "SignalJob", job_id=job_id, name="go", value=bytes((64 << 10) + 1)
    )
    assert too_large.reason == "PAYLOAD_TOO_LARGE"


async def test_call_needs_a_lease_and_takes_no_failure_policy(harness):
    (running,) = await harness.start_jobs(idempotency_key="k")
    child, key = {"job": spec(), "key": "c"}, {"queue": "q", "name": "n", "idempotency_key": "k"}
    assert (
        await harness.rejection("AddFlowMerge", key=key, call=True, children=[child])
    ).field == "call"
    children = [child | {"on_failure": "CHILD_FAILURE_POLICY_FAIL_PARENT"}]
    error = await harness.rejection(
        "AddFlowMerge", lease=lease_of(running), call=True, children=children
    )
    assert error.field == "children[0].on_failure"
