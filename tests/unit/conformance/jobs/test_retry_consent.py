"""A retry that may repeat work or give a wrong result needs the user's consent."""

import pytest

from anvilmq_broker.domain.state import State
from tests.support.rules import rule

pytestmark = rule("1.5")


def needs_force(failure):
    return failure.metadata["needs_force"]


@pytest.mark.parametrize(
    "consent", [{"force": True}, {"restart": True}, {"if_state": "JOB_STATE_COMPLETED"}]
)
async def test_completed_job_is_repeated_only_with_consent(api, consent):
    (job_id,) = await api.add()
    await api.settle(*await api.claim(), "COMPLETE")
    assert needs_force(await api.rejection("RetryJob", job_id=job_id)) == "completed"
    assert needs_force(await api.rejection("PlanRetry", job={"job_id": job_id})) == "completed"
    assert (await api.call("RetryJob", job_id=job_id, **consent)).state == State.WAITING


async def failed_tree(api):
    """Return the IDs of a root, its child and its grandchild, whose failure has failed them."""

    def node(queue, *children):
        policy = "CHILD_FAILURE_POLICY_FAIL_PARENT"
        return {"job": {"queue": queue, "name": "n"}, "on_failure": policy, "children": children}

    root = {"job": {"queue": "parents", "name": "n"}, "children": [node("parents", node("q"))]}
    await api.call("AddFlow", root=root)
    (leaf,) = await api.claim()
    await api.settle(leaf, "FAIL", non_retryable=True)
    return *sorted(job.job_id for job in await api.stored(queue="parents")), leaf.job_id


@pytest.mark.parametrize("is_removed", [False, True])
async def test_parent_is_retried_without_its_failed_child_only_by_force(api, is_removed):
    _, parent, leaf = await failed_tree(api)
    if is_removed:
        await api.call("DeleteJob", job_id=leaf)
    assert needs_force(await api.rejection("RetryJob", job_id=parent)) == "failed_child"
    result = await api.call("RetryJobs", filter={"queue": "parents"})
    assert (result.retried_count, result.skipped_count) == (0, 2)
    assert result.skip_reasons["JOB_STATE"].endswith("to retry it anyway, name it by its ID")
    assert (await api.call("RetryJob", job_id=parent, force=True)).state == State.WAITING


async def test_parents_are_retried_once_their_child_has_been(api):
    root, parent, leaf = await failed_tree(api)
    await api.call("RetryJob", job_id=leaf)
    assert (await api.call("RetryJobs", filter={"queue": "parents"})).retried_count == 2
    assert await api.states([root, parent]) == [State.WAITING_CHILDREN] * 2
