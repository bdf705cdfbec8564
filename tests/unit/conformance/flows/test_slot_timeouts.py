"""In a run that holds a slot, a timed-out attempt stays active until its handler has stopped."""

import pytest

from anvilmq_broker.domain.state import AttemptOutcome, FinishReason, InterruptCause, State
from tests.support.bundles import QUEUE
from tests.support.graphs import step
from tests.support.rules import rule
from tests.unit.conformance.limited_runs import places, run

pytestmark = rule("9.14")
POLICY = {"policy": {"max_attempts": 1, "attempt_timeout_ms": 1_000, "lease_ms": 5_000}}


async def start(api):
    """Return a running attempt that has one second, and the run that waits for its slot."""
    await api.put_template("migrate", step("work", job=POLICY), concurrency={})
    await run(api)
    (delivery,) = await api.claim(1, QUEUE)
    return delivery, await run(api)


async def report(api, delivery, outcome, **fields):
    lease = {"job_id": delivery.job_id, "lease_token": delivery.lease_token}
    response = await api.call(
        "SettleJobs", settlements=[lease | {"outcome": f"SETTLE_OUTCOME_{outcome}", **fields}]
    )
    return [error.reason for error in response.errors]


async def assert_timed_out(api, delivery):
    job = await api.job(delivery.job_id)
    assert (job.state, job.finish_reason) == (State.FAILED, FinishReason.ATTEMPT_TIMEOUT)
    assert [attempt.outcome for attempt in job.attempts] == [AttemptOutcome.TIMED_OUT]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("outcome", ["FAIL", "RELEASE"])
async def test_other_report_ends_the_attempt_as_a_timeout_and_frees_the_slot(
    api, outcome, restarts
):
    delivery, waiter = await start(api)
    await api.engine.advance(1_100)
    await api.engine.advance(20_000)
    if restarts:
        await api.restart()
    assert (await api.states([delivery.job_id]), await places(api, waiter)) == ([State.ACTIVE], [1])
    assert await report(api, delivery, outcome) == ["LEASE_LOST"]
    await assert_timed_out(api, delivery)
    assert await places(api, waiter) == [0]


@pytest.mark.parametrize("restarts", [False, True])
async def test_late_success_completes_the_run_and_frees_the_slot(api, restarts):
    delivery, waiter = await start(api)
    await api.engine.advance(1_100)
    if restarts:
        await api.restart()
    assert await report(api, delivery, "COMPLETE") == []
    assert await api.states([delivery.job_id, delivery.flow_id]) == [State.COMPLETED] * 2
    assert await places(api, waiter) == [0]


async def test_cancellation_overrides_a_late_success(api):
    delivery, _ = await start(api)
    await api.engine.advance(1_100)
    await api.call("CancelFlow", flow_id=delivery.flow_id)
    await report(api, delivery, "COMPLETE")
    assert await api.states([delivery.job_id]) == [State.CANCELLED]


async def test_worker_that_never_reports_is_interrupted_and_costs_30_seconds(api):
    delivery, waiter = await start(api)
    await api.engine.advance(1_000)
    renewed = await api.call(
        "RenewLeases", leases=[{"job_id": delivery.job_id, "lease_token": delivery.lease_token}]
    )
    assert [interrupt.cause for interrupt in renewed.interrupts] == [InterruptCause.ATTEMPT_TIMEOUT]
    await api.engine.advance(29_900)
    assert await places(api, waiter) == [1]
    await api.engine.advance(200)
    await assert_timed_out(api, delivery)
    assert await places(api, waiter) == [0]


async def test_worker_that_notices_the_timeout_first_does_not_release_the_job(api):
    delivery, _ = await start(api)
    await api.engine.advance(990)
    await report(api, delivery, "RELEASE", timed_out=True)
    await assert_timed_out(api, delivery)


async def test_next_attempt_waits_for_the_handler_and_can_complete(api):
    policy = POLICY["policy"] | {"max_attempts": 2, "backoff": {"delay_ms": 1}}
    await api.put_template("migrate", step("work", job={"policy": policy}), concurrency={})
    flow_id = await run(api)
    (first,) = await api.claim(1, QUEUE)
    await api.engine.advance(1_000)
    await api.engine.advance(10_000)
    assert await api.work() == []
    await report(api, first, "RELEASE", timed_out=True)
    await api.engine.advance(10)
    assert (await api.work(), await api.states([flow_id])) == (["work"], [State.COMPLETED])


async def test_step_outside_a_limited_run_times_out_at_once(api):
    await start(api)
    await api.add_graph(step("other", job=POLICY))
    (delivery,) = await api.claim(1, QUEUE)
    await api.engine.advance(1_000)
    await assert_timed_out(api, delivery)
