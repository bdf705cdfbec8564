"""A scheduler keeps its flows by count, with all of their jobs."""

from collections import Counter

from anvilmq_broker.store.handlers.maintenance import pruning, run_history
from tests.support.bundles import QUEUE
from tests.support.faulty_transport import run_until_idle
from tests.support.graphs import step
from tests.support.rules import rule

DAY_MS = 86_400_000


async def schedule(api, name, **flow):
    spec = {"schedule": {"cron": "@manual"}, "flow": {"template": "outer", **flow}}
    return (await api.call("UpsertScheduler", scheduler={"name": name, "spec": spec})).scheduler


async def run(api, name, fail=()):
    flow_id = (await api.call("TriggerScheduler", name=name)).flow_id
    await api.work(fail)
    await wait_days(api, 8)
    return flow_id


async def wait_days(api, days):
    for step_ms in (days * DAY_MS, *[1_000] * 6):
        api.clock.advance(step_ms)
        await run_until_idle()


@rule("6.14")
async def test_each_scheduler_keeps_its_newest_runs_whole(api):
    await api.put_template("inner", step("parse"))
    await api.put_template(
        "outer", step("load", template="inner", for_each=[1]), step("check", "load")
    )
    stored = await schedule(api, "weekly", history={"completed": 2, "failed": 1})
    assert (stored.spec.flow.history.completed, stored.spec.flow.history.failed) == (2, 1)
    await schedule(api, "hourly", history={"completed": 1})
    await schedule(api, "plain")
    weekly = [await run(api, "weekly") for _ in range(3)]
    failed = [await run(api, "weekly", ["check"]) for _ in range(2)]
    hourly = [await run(api, "hourly") for _ in range(2)]
    await run(api, "hourly", ["check"])
    plain = [await run(api, "plain") for _ in range(4)]
    assert Counter(job.flow_id for job in await api.stored()) == dict.fromkeys(
        [*weekly[1:], failed[1], hourly[1], *plain[1:]], 5
    )


@rule("6.14")
async def test_deleting_a_scheduler_gives_its_runs_the_retention_of_their_queue(api, monkeypatch):
    monkeypatch.setattr(run_history, "PAGE_SIZE", 2)
    await api.put_template("outer", step("check"))
    for name in ("kept", "deleted"):
        await schedule(api, name, history={"completed": 5, "failed": 5})
    kept = await run(api, "kept")
    _, _, failed, _ = [await run(api, "deleted", failing) for failing in ([], [], ["check"], [])]
    unfinished = (await api.call("TriggerScheduler", name="deleted")).flow_id
    await api.call("DeleteScheduler", name="deleted")
    await api.work()
    await api.engine.advance(120_000)
    assert {job.flow_id for job in await api.stored()} == {kept, failed, unfinished}
    await wait_days(api, 2)
    assert {job.flow_id for job in await api.stored()} == {kept, failed}
    assert (await api.call("GetJob", job_id=failed)).job.is_old_failure


async def counted_template(api):
    child = {"queue": QUEUE, "name": "child", "policy": {"retain_completed_ms": 0}}
    root = {
        "queue": QUEUE,
        "name": "root",
        "policy": {"keep_completed": 1, "retain_completed_ms": -1},
    }
    tree = {"job": root, "children": [{"key": "child", "job": child}]}
    await api.call("UpsertFlowTemplate", template={"name": "outer", "root": tree})


@rule("1.18")
async def test_scheduled_flows_without_history_share_their_queues_count_and_lose_their_children(
    api,
):
    await counted_template(api)
    for name in ("weekly", "hourly"):
        await schedule(api, name)
        newest = await run(api, name)
    assert [job.job_id for job in await api.stored()] == [newest]


@rule("6.14")
async def test_history_and_the_counts_of_other_jobs_do_not_affect_each_other(api):
    async def counted_job():
        (job_id,) = await api.add(
            queue=QUEUE, policy={"keep_completed": 2, "retain_completed_ms": -1}
        )
        await api.work()
        return job_id

    await counted_template(api)
    await schedule(api, "weekly", history={"completed": 1})
    kept = []
    for _ in range(2):
        kept += [await run(api, "weekly"), await counted_job()]
    await wait_days(api, 1)
    assert [job.job_id for job in await api.stored() if job.name != "child"] == kept[1:]
    others = [await counted_job() for _ in range(2)]
    await wait_days(api, 1)
    assert [job.job_id for job in await api.stored() if job.name != "child"] == [kept[2], *others]
    assert (await api.call("GetJob", job_id=kept[2])).job.policy.retain_completed_ms == -1


@rule("6.14")
async def test_lowered_history_is_trimmed_in_several_batches(api, monkeypatch):
    monkeypatch.setattr(pruning, "MAX_TRIMMED", 1)
    await api.put_template("outer", step("work"))
    await schedule(api, "nightly", history={"completed": 5, "failed": 1})
    for _ in range(3):
        await run(api, "nightly")
    await schedule(api, "nightly", history={"completed": 1, "failed": 1})
    newest = await run(api, "nightly")
    assert {job.flow_id for job in await api.stored()} == {newest}
