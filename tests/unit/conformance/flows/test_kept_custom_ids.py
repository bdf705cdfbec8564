"""A job that is kept only for its graph or its scheduler does not hold its custom ID."""

import pytest

from tests.support.bundles import QUEUE
from tests.support.graphs import step
from tests.support.rules import rule

pytestmark = rule("1.17")

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
SYNC = {"queue": QUEUE, "name": "sync", "custom_id": "acme"}


async def schedule(api, **flow):
    """Schedule a template whose first step has a custom ID, on Fridays at 09:00."""
    await api.put_template("sync", step("sync", job=SYNC), step("report", "sync"))
    spec = {"schedule": {"cron": "0 9 * * FRI"}, "flow": {"template": "sync", **flow}}
    await api.call("UpsertScheduler", scheduler={"name": "weekly", "spec": spec})
    await api.engine.advance(2 * HOUR_MS)


async def failed_run(api):
    """Return a failed scheduled run whose retention has ended."""
    await schedule(api)
    await api.work(fail=["sync"])
    await api.call("SetSchedulerSuspended", name="weekly", suspended=True)
    await api.engine.advance(8 * DAY_MS)
    return (await api.stored())[0].flow_id


async def add(api):
    return await api.call("AddJob", job=SYNC)


async def test_weekly_run_with_a_fixed_custom_id_starts_every_week(api):
    await schedule(api)
    for _ in range(5):
        assert await api.work() == ["sync", "report"]
        await api.engine.advance(7 * DAY_MS)


async def test_nested_step_of_a_failed_run_frees_its_id_after_a_day(api):
    await api.put_template("inner", step("sync", job=SYNC))
    await api.add_graph(step("first", template="inner"), step("report", "first"))
    await api.work(fail=["report"])
    await api.engine.advance(23 * HOUR_MS)
    kept = await add(api)
    assert kept.existing

    await api.engine.advance(2 * HOUR_MS)
    assert await api.stored(custom_id="acme") == []
    added = await add(api)
    assert await api.work() == ["sync"]
    assert (await api.call("GetJob", queue=QUEUE, custom_id="acme")).job.job_id == added.job_id
    assert (await api.job(kept.job_id)).former_custom_id == "acme"


async def test_step_holds_its_id_until_the_retention_of_its_failed_parent_ends(api):
    await schedule(api)
    await api.work(fail=["report"])
    await api.call("SetSchedulerSuspended", name="weekly", suspended=True)
    await api.engine.advance(7 * DAY_MS - HOUR_MS)
    assert (await add(api)).existing
    await api.engine.advance(2 * HOUR_MS)
    assert not (await add(api)).existing


async def test_run_in_an_explicit_history_holds_its_id(api):
    await schedule(api, history={"completed": 1})
    await api.work()
    await api.engine.advance(3 * DAY_MS)
    assert (await add(api)).existing


async def test_step_that_halts_its_group_holds_its_id(api):
    config = {"on_group_failure": "GROUP_FAILURE_POLICY_HALT"}
    await api.call("ApplyQueue", queue=QUEUE, config=config)
    await api.add_graph(step("sync", job=SYNC | {"group_id": "acme"}))
    await api.work(fail=["sync"])
    await api.engine.advance(9 * DAY_MS)
    assert (await add(api)).existing


async def test_repair_from_the_start_reuses_the_id_of_the_run_that_it_replaces(api):
    await failed_run(api)
    await api.call("SetSchedulerSuspended", name="weekly", suspended=False)
    await api.engine.advance(HOUR_MS)
    await api.work()
    await api.engine.advance(2 * DAY_MS)
    await api.call("RepairScheduler", name="weekly", from_at_ms=1, from_start=True)
    await api.engine.advance(2_000)
    assert await api.work() == ["sync", "report"]


@pytest.mark.parametrize("method", ["RetryFlow", "RetryJob", "RetryJobs"])
async def test_retry_warns_about_the_new_holder_and_leaves_it_the_id(api, method):
    flow_id = await failed_run(api)
    holder = await add(api)
    await api.work()
    await api.restart()
    requests = {
        "RetryFlow": {"flow_id": flow_id},
        "RetryJob": {"job_id": flow_id},
        "RetryJobs": {"filter": {"queue": QUEUE}},
    }
    [warning] = (await api.call(method, **requests[method])).warnings
    assert f"custom ID 'acme' now belongs to job {holder.job_id}" in warning
    [delivery] = await api.claim(1, QUEUE)
    assert delivery.custom_id == "acme"
    assert (await add(api)).job_id == holder.job_id


async def test_dry_run_warns_about_the_new_holder(api):
    await failed_run(api)
    holder = await add(api)
    [warning] = (await api.call("RetryJobs", filter={"queue": QUEUE}, dry_run=True)).warnings
    assert holder.job_id in warning


async def test_retry_takes_back_an_id_that_is_free_again(api):
    flow_id = await failed_run(api)
    await api.call("DeleteJob", job_id=(await add(api)).job_id)
    assert (await api.call("RetryFlow", flow_id=flow_id)).warnings == []
    assert (await api.job((await add(api)).job_id)).flow_id == flow_id
