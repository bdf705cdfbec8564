"""The options that decide what happens to a parent when its child is removed."""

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


def required(key, *children, **options):
    """Build a child without which its parent must not run."""
    return node(*children, key=key, job=spec(**options), on_failure=ChildFailure.FAIL_PARENT)


@rule("1.11")
@pytest.mark.parametrize("limit", [1, 100], ids=["first page", "all at once"])
async def test_drain_removes_the_parents_of_required_children_without_failing_them(api, limit):
    await api.call("UpdateQueue", queue="q", config={"dead_letter_queue": "dead"})
    chapters = [required(key, required("left"), required("right")) for key in ("one", "two")]
    await api.call("AddFlow", root=node(*chapters, job=spec()))
    drained = await api.call("DrainQueue", queue="q", remove_parents=True, limit=limit)
    assert drained.removed_count == 7
    assert await stored(api) == []


@rule("1.11")
@pytest.mark.parametrize(
    ("limit", "remaining"), [(1, [("q", State.FAILED), ("q", State.WAITING)]), (2, [])]
)
async def test_clean_that_lists_its_ids_removes_no_child_beyond_its_limit(api, limit, remaining):
    await api.call("AddFlow", root=node(required("one"), required("two"), job=spec()))
    options = {"include_ids": True, "remove_parents": True, "limit": limit}
    await api.call("CleanQueue", queue="q", states=[State.WAITING], **options)
    assert await stored(api) == remaining


@rule("5.7")
@pytest.mark.parametrize(
    ("sibling", "remaining"),
    [({"queue": "other"}, ("other", State.WAITING)), ({"delay_ms": 60_000}, ("q", State.DELAYED))],
)
async def test_drain_fails_a_parent_that_has_another_pending_child(api, sibling, remaining):
    await api.call("AddFlow", root=node(required("one"), required("two", **sibling), job=spec()))
    await api.call("DrainQueue", queue="q", remove_parents=True)
    assert await stored(api) == [("q", State.FAILED), remaining]


@rule("5.7")
@pytest.mark.parametrize(("queue", "remove_parents"), [("q", False), ("parents", True)])
async def test_drain_fails_a_parent_that_it_may_not_remove(api, queue, remove_parents):
    await api.call("AddFlow", root=node(required("one"), job=spec(queue=queue)))
    await api.call("DrainQueue", queue="q", remove_parents=remove_parents)
    assert await stored(api) == [(queue, State.FAILED)]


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
