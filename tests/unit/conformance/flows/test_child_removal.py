"""The ways of removing a child that the "child_removal" feature adds."""

import pytest

from anvilmq_broker.domain.state import ChildFailure, State
from tests.support.rules import rule
from tests.unit.gateway.samples import node, spec

EXPENDABLE = {"anvilmq-expendable": "true"}


async def add_parent(api, queue="parents", **options):
    """Add a parent with one child that blocks it on failure, and return both IDs."""
    child = node(job=spec(**options), on_failure=ChildFailure.BLOCK_PARENT)
    root = (await api.call("AddFlow", root=node(child, job=spec(queue=queue)))).root
    return root.job_id, root.children[0].job_id


async def finish(api, outcome="COMPLETE", **fields):
    await api.settle(*await api.claim(), outcome, **fields)


async def stored(api):
    return [(job.queue, job.state) for job in await api.stored()]


@rule("1.11")
@pytest.mark.parametrize(
    ("queue", "remove_parents", "remaining"),
    [
        ("q", False, [("q", State.WAITING)]),
        ("q", True, []),
        ("parents", True, [("parents", State.WAITING)]),
    ],
)
async def test_clean_can_remove_the_parents_in_its_queue(api, queue, remove_parents, remaining):
    await add_parent(api, queue)
    await finish(api, "FAIL", non_retryable=True)
    await api.call(
        "CleanQueue",
        queue="q",
        states=[State.FAILED],
        remove_parents=remove_parents,
        keep_for_parent=True,
    )
    assert await stored(api) == remaining


@rule("5.7")
@pytest.mark.parametrize("policy", [{}, {"retain_completed_ms": -1}, {"retain_completed_ms": 0}])
@pytest.mark.parametrize("method", ["DeleteJob", "CleanQueue", "ObliterateQueue"])
async def test_completed_child_can_be_kept_until_its_parent_completes(api, method, policy):
    parent, child = await add_parent(api, policy=policy)
    await finish(api, result=b"7")
    target = {
        "DeleteJob": {"job_id": child},
        "CleanQueue": {"queue": "q", "states": [State.COMPLETED]},
        "ObliterateQueue": {"queue": "q", "confirm": "q"},
    }[method]
    for _ in range(2):
        await api.call(method, **target, keep_for_parent=True)
        await api.engine.advance(60_000)
    assert [
        item.value for item in (await api.call("GetChildrenValues", job_id=parent)).children
    ] == [b"7"]
    await api.settle(*await api.claim(queue="parents"))
    await api.engine.advance(60_000)
    assert await stored(api) == [("parents", State.COMPLETED)]


@rule("5.7")
@pytest.mark.parametrize(
    "policy", [{"keep_failed": 0}, {"keep_failed": 1}, {"retain_failed_ms": 1_000}]
)
@pytest.mark.parametrize(
    ("headers", "state"), [({}, State.WAITING_CHILDREN), (EXPENDABLE, State.WAITING)]
)
async def test_retention_removes_only_an_expendable_child_that_blocks_its_parent(
    api, policy, headers, state
):
    parent, _ = await add_parent(api, headers=headers, policy=policy)
    await finish(api, "FAIL", non_retryable=True)
    await api.engine.advance(1)
    await api.run("FAIL", policy={"max_attempts": 1, **policy})
    await api.engine.advance(60_000)
    assert (await api.job(parent)).state == state
    assert len((await api.call("GetChildrenValues", job_id=parent)).children) == (not headers)


@rule("5.7")
async def test_queue_retention_keeps_an_expendable_child(api):
    parent, _ = await add_parent(api, headers=EXPENDABLE)
    await finish(api, "FAIL", non_retryable=True)
    await api.engine.advance(8 * 86_400_000)
    assert (await api.job(parent)).state == State.WAITING_CHILDREN
