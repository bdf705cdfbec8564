"""A custom ID belongs to one job of a queue for as long as that job exists (rule 1.17)."""

import asyncio

import pytest

from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import State
from anvilmq_proto.v1 import types_pb2
from tests.support.rules import rule
from tests.unit.gateway.samples import node, spec


@rule("1.17")
@pytest.mark.parametrize("outcome", [None, "COMPLETE", "FAIL"])
@pytest.mark.parametrize("extra", [{}, {"deduplication": {"id": "d"}}, {"idempotency_key": "k"}])
async def test_add_returns_the_existing_job_in_any_state(api, outcome, extra):
    job_id = await api.run(outcome, custom_id="a") if outcome else (await api.add(custom_id="a"))[0]
    await api.restart()
    again = await api.call("AddJob", job=spec(custom_id="a", name="other", data=b"2", **extra))
    assert (again.job_id, again.existing, again.matched_by) == (
        job_id,
        True,
        types_pb2.MATCHED_BY_CUSTOM_ID,
    )
    assert [(job.job_id, job.state) for job in await api.stored()] == [(job_id, again.state)]
    assert not (await api.call("AddJob", job=spec(custom_id="a", queue="other"))).existing


@pytest.mark.parametrize("extra", [{}, {"deduplication": {"id": "d"}}])
async def test_bulk_add_creates_one_job_per_id(api, extra):
    jobs = [spec(custom_id=custom_id) for custom_id in ("a", "b", "a", "", "", "b")]
    added = await api.call("AddJobBulk", jobs=[*jobs, spec(**extra)])
    assert [(item.index, item.state) for item in added.earlier] == [
        (2, State.WAITING),
        (5, State.WAITING),
    ]
    assert (added.job_ids[2], added.job_ids[5]) == (added.job_ids[0], added.job_ids[1])
    assert [delivery.custom_id for delivery in await api.claim(9)] == ["a", "b", "", "", ""]


async def test_concurrent_adds_create_one_job(api):
    added = await asyncio.gather(*(api.call("AddJob", job=spec(custom_id="a")) for _ in range(5)))
    assert [response.existing for response in added] == [False, True, True, True, True]


@rule("1.17")
@pytest.mark.parametrize("policy", [{"retain_completed_ms": 0}, {"keep_completed": 0}, None])
async def test_job_without_retention_releases_its_id_when_it_finishes(api, policy):
    if policy is None:
        await api.call("UpdateQueue", queue="q", config={"defaults": {"retain_completed_ms": 0}})
    job_ids = [await api.run(custom_id="a", policy=policy) for _ in range(3)]
    assert [(event.job_id, event.custom_id) for event in await api.events("COMPLETED")] == [
        (i, "a") for i in job_ids
    ]


async def test_deleting_a_job_releases_its_id_and_its_events_keep_it(api):
    (job_id,) = await api.add(custom_id="a")
    await api.call("DeleteJob", job_id=job_id)
    assert await api.add(custom_id="a") != [job_id]
    assert [event.custom_id for event in await api.events("ADDED", "REMOVED")] == ["a"] * 3
    await api.engine.advance(retention.EVENTS_MAX_AGE_MS + 60_000)
    assert api.store.export()["removed_jobs"] == []


async def test_jobs_are_found_by_custom_id(api):
    (first,), (second,) = (
        await api.add(custom_id="order-1"),
        await api.add(custom_id="order-1", queue="other"),
    )
    await api.add(custom_id="order-12")
    assert (await api.call("GetJob", queue="other", custom_id="order-1")).job.job_id == second
    pages = await api.pages("ListJobs", filter={"custom_id": "order-1"})
    assert [job.job_id for page in pages for job in page.jobs] == [second, first]
    assert len(await api.stored(search="order-1")) == 3
    assert (await api.rejection("GetJob", queue="q", custom_id="order")).reason == "JOB_NOT_FOUND"
    assert (await api.rejection("GetJob", custom_id="order-1")).field == "queue"


async def test_flow_with_an_id_in_use_is_rejected_whole(api):
    child = node(job=spec(custom_id="child"))
    flow = await api.call("AddFlow", root=node(child, job=spec(custom_id="root")))
    assert (await api.call("GetChildrenValues", job_id=flow.flow_id)).children[
        0
    ].custom_id == "child"
    error = await api.rejection("AddFlow", root=node(node(), child))
    assert (error.reason, error.metadata["custom_id"]) == ("CUSTOM_ID_IN_USE", "child")
    assert error.metadata["job_id"] == flow.root.children[0].job_id
    twice = node(job=spec(custom_id="twice"))
    assert (await api.rejection("AddFlowBulk", roots=[twice, twice])).metadata["index"] == "1"
    assert len(await api.stored()) == 2


async def test_invalid_ids_are_rejected(api):
    for custom_id in ("x" * 256, "a\nb"):
        assert (
            await api.rejection("AddJob", job=spec(custom_id=custom_id))
        ).field == "job.custom_id"


async def test_template_renders_the_id_and_rejects_a_second_run_with_it(api):
    root = node(node(job=spec(custom_id="$(run.id)")), job=spec(custom_id="$(params.order)"))
    parameters = [{"name": "order", "type": "PARAMETER_TYPE_STRING"}]
    await api.call(
        "UpsertFlowTemplate", template={"name": "t", "root": root, "parameters": parameters}
    )
    run = await api.call("RunFlowTemplate", template="t", parameters_json='{"order": "a"}')
    assert [job.custom_id for job in await api.stored()] == ["a", run.flow_id]
    for order, reason in (("a", "CUSTOM_ID_IN_USE"), ("", "INVALID_FIELD")):
        error = await api.rejection(
            "RunFlowTemplate", template="t", parameters_json=f'{{"order": "{order}"}}'
        )
        assert error.reason == reason
