"""The gateway records the token that decided an approval, whichever call it used."""

import pytest

from tests.unit.isolation.teams import Team, authenticator


@pytest.mark.parametrize(
    ("method", "fields", "approved"),
    [
        ("DecideApproval", {"approve_json": "1"}, True),
        ("DecideApproval", {"reject_reason": ""}, False),
        ("SignalJob", {"name": "approve"}, True),
        ("CancelJob", {}, False),
    ],
)
async def test_the_flow_records_the_deciding_token(start, method, fields, approved):
    harness = await start(authenticator=authenticator())
    owner, approver = Team(harness, "team-a"), Team(harness, "root")
    steps = [
        {"name": "approve", "signal": {}},
        {"name": "next", "depends_on": ["approve"], "job": owner.job()},
    ]
    flow_id = (await owner.call("AddFlow", root={"graph": {"steps": steps}})).flow_id
    assert not (await Team(harness, "team-b").call("ListApprovals")).approvals
    (approval,) = (await approver.call("ListApprovals")).approvals
    await approver.call(method, job_id=approval.job_id, **fields)
    step, _ = (await owner.call("GetFlow", job_id=flow_id)).root.children
    assert (step.decision.approved, step.decision.token_name) == (approved, "root")
    assert step.decision.decided_at_ms == step.job.finished_at_ms
