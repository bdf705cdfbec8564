"""Helpers for the tests of templates that limit their concurrent runs."""

import hashlib
import json

from anvilmq_broker.domain.state import WaitReason
from anvilmq_broker.gateway.auth.tokens import SCOPES, Caller, Tokens
from tests.unit.gateway.harness import GatewayHarness


async def run(api, template="migrate", **parameters):
    return (
        await api.call("RunFlowTemplate", template=template, parameters_json=json.dumps(parameters))
    ).flow_id


async def places(api, *flow_ids):
    """Return each run's place in line, or 0 if it is not waiting."""
    waits = [(await api.job(flow_id)).wait for flow_id in flow_ids]
    return [wait.jobs_ahead + 1 if wait.reason == WaitReason.SLOT else 0 for wait in waits]


async def child(api, flow_id, key):
    tree = (await api.call("GetFlow", job_id=flow_id)).root
    return next(node.job for node in tree.children if node.job.node_key == key)


async def team_gateway(api, *queues):
    """Return a gateway that accepts a token for only these queues, and that token's metadata."""
    caller = Caller("team", hashlib.sha256(b"team").digest(), dict.fromkeys(SCOPES, queues))
    link = await api.engine.connect()
    gateway = GatewayHarness(
        api.engine, link, api.clock, authenticator=Tokens({caller.digest: caller})
    )
    return gateway, {"authorization": "Bearer team"}


async def fail_by_call(api, caller, later_step=None):
    """Fail a running job because the call named "call" has failed. It can save another step after
    that failure.
    """
    lease = {"job_id": caller.job_id, "lease_token": caller.lease_token}
    failure = {
        "kind": "CHECKPOINT_KIND_CALL",
        "name": "call",
        "status": "CHECKPOINT_STATUS_FAILED",
        "turn": 1,
    }
    steps = [lease | failure | {"error": {"message": "failed"}}]
    if later_step:
        steps.append(lease | {"name": later_step, "turn": 2, "after_turn": 1})
    await api.call("SaveSteps", steps=steps)
    await api.settle(caller, "FAIL", non_retryable=True, discarded_failures=["call"])
