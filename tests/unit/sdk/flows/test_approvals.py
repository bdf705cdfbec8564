"""Approvals in the Python SDK, against the test environment's broker."""

from datetime import timedelta

import pytest

from anvilmq import Graph, errors, testing
from tests.unit.sdk.flows.sample_jobs import Jobs


def release(jobs):
    graph = Graph("release", labels={"team": "web"})
    plan = graph.step("plan", jobs.echo, {"changes": 3})
    approve = graph.signal("approve", timeout="1h", depends_on=[plan])
    graph.step("deploy", jobs.echo, {"version": "1.2", "note": approve.result})
    return graph


async def test_an_approver_lists_inspects_and_decides():
    jobs = Jobs()
    async with testing.env(jobs.app) as env:
        first, second = await jobs.app.add_flow_bulk([release(jobs), release(jobs)])
        await env.advance("1s")
        newer, older = await jobs.app.approvals()
        assert (older.flow_id, older.flow_name, older.flow_labels, older.step) == (
            first.id,
            "release",
            {"team": "web"},
            "approve",
        )
        assert (older.inputs, older.next_steps["deploy"]["version"]) == (
            {"plan": {"changes": 3}},
            "1.2",
        )
        assert older.expires_at - older.started_at == timedelta(hours=1)
        assert [one.id for one in await jobs.app.approvals(limit=1)] == [newer.id]
        assert [one.id for one in await jobs.app.approvals(flow_id=first.id)] == [older.id]

        decision = await older.approve("go")
        assert await jobs.app.flow(first.id).result() == {
            "deploy": {"version": "1.2", "note": "go"}
        }
        assert [node.decision for node in (await first.tree()).root.children] == [
            None,
            decision,
            None,
        ]
        with pytest.raises(errors.JobStateConflict, match="was already approved"):
            await older.reject()

        assert not (await second.reject("approve", "too risky")).approved
        with pytest.raises(errors.JobFailed, match="too risky"):
            await second.result()
        await second.retry()
        with pytest.raises(errors.JobStateConflict, match="review it again"):
            await newer.approve()


def test_blocking_calls_and_mistakes():
    jobs = Jobs()
    with testing.env_sync(jobs.app):
        flow = jobs.app.flow(jobs.app.add_flow_sync(release(jobs)).id)
        with pytest.raises(errors.InvalidArgument, match=r"step: .*'aprove'; .*: approve"):
            flow.reject_sync("aprove")
        with pytest.raises(errors.PayloadInvalid, match="must be JSON"):
            flow.approve_sync("approve", b"bytes")
        with pytest.raises(TypeError, match="pass a flow ID"):
            jobs.app.flow(jobs.echo)
        assert flow.approve_sync("approve").approved
        assert (flow.result_sync()["deploy"]["note"], jobs.app.approvals_sync()) == (True, [])
