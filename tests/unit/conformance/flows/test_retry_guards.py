"""Every route to a retry meets every guard."""

import json

import pytest

from anvilmq_broker.gateway.status import Failure
from anvilmq_common.jobs import UNAVAILABLE
from tests.support.bundles import QUEUE
from tests.support.graphs import step
from tests.support.rules import rule
from tests.unit.conformance.limited_runs import fail_by_call, run, team_gateway

ROUTES = "job step flow done filter redrive call".split()
OUTCOMES = {
    # guard       job      step     flow     done     filter   redrive  call
    "none":      "warned   runs     runs     runs     runs     runs     runs",
    "slot":      "warned   refused  refused  refused  skipped  refused  refused",
    "key":       "refused  refused  refused  refused  skipped  refused  refused",
    "undone":    "refused  refused  refused  refused  skipped  refused  refused",
    "workspace": "warned   refused  runs     refused  runs     runs     runs",
    "token":     "refused  refused  refused  refused  skipped  refused  omitted",
    "version":   "warned   refused  refused  refused  skipped  refused  runs",
}  # fmt: skip
"""The `job` route names the called job itself, which never has a slot. A called template requires
no version.
"""
CHARGE = {"queue": "bank", "name": "charge", "idempotency_key": "k", "idempotency_mode": 2}


class FailedRun:
    """A limited run in which `side` failed, `work` failed because its call of `charge` did, and
    `files` completed.
    """

    def __init__(self, api):
        self.api = api

    async def store(self, version):
        steps = step("work"), step("side", job={"queue": "side"}), step("files", template="files")
        await self.api.put_template("migrate", *steps, pinned=True, version=version, concurrency={})

    async def start(self, *, is_called, compensates):
        api, in_files = self.api, {"queue": "files"}
        await api.call(
            "UpdateQueue",
            queue=QUEUE,
            config={"dead_letter_queue": "dead", "dead_letter_job": "letter"},
        )
        await api.put_template(
            "files", step("build", job=in_files), step("publish", "build", job=in_files)
        )
        await self.store("1")
        if is_called:
            await api.call("AddJob", job={"queue": "callers", "name": "caller"})
            (self.caller,) = await api.claim(1, "callers")
            await api.call_child(self.caller, template={"name": "migrate"})
        else:
            self.flow_id = (
                await api.call("RunFlowTemplate", template="migrate", version="1")
            ).flow_id
        await self._use_workspace()
        await api.work(fail=["side"], queue="side")
        (self.work,) = await api.claim(1, QUEUE)
        self.charge_id = await api.call_child(self.work, job=CHARGE)
        await api.work(fail=["charge"], queue="bank")
        await fail_by_call(api, self.work, later_step="refund" if compensates else None)
        if is_called:
            await fail_by_call(api, self.caller)
        return self

    async def _use_workspace(self):
        api = self.api
        for _ in range(2):
            (self.publish,) = await api.claim(1, "files")
            (owner,) = (await api.job(self.publish.job_id)).parent_ids
            progress = json.dumps(
                {"anvilmq.io/workspace": "uid", "anvilmq.io/workspace-scope": owner}
            )
            lease = {"job_id": self.publish.job_id, "lease_token": self.publish.lease_token}
            await api.call("ReportProgress", **lease, progress_json=progress)
            await api.settle(self.publish, result=b"it was lost", result_content_type=UNAVAILABLE)

    async def request(self, route, guard):
        """Return an RPC and its fields. Only a step and a done step can be inside a run that has
        completed.
        """
        if guard == "workspace" and route == "step":
            return "RetryJob", {"job_id": self.publish.job_id}
        if guard == "workspace" and route == "done":
            return "RetryFlow", {
                "flow_id": self.flow_id,
                "done_step": "files.build",
                "done_result_json": "1",
            }
        if route == "call":
            return "RetryJob", {"job_id": self.caller.job_id}
        (letter,) = await self.api.stored(queue="dead")
        return {
            "job": ("RetryJob", {"job_id": self.charge_id}),
            "step": ("RetryJob", {"job_id": self.work.job_id}),
            "flow": ("RetryFlow", {"flow_id": self.flow_id}),
            "done": ("RetryFlow", {"flow_id": self.flow_id, "done_step": "side"}),
            "filter": (
                "RetryJobs",
                {"filter": {"queue": QUEUE, "name": "work"}},
            ),
            "redrive": ("RedriveJob", {"job_id": letter.job_id}),
        }[route]


@rule("9.9")
@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.parametrize("guard", OUTCOMES)
async def test_route_meets_guard(api, guard, route):
    failed = await FailedRun(api).start(is_called=route == "call", compensates=guard == "undone")
    gateway, metadata = api, {}
    if guard == "slot":
        await run(api)
    elif guard == "key":
        await api.call("AddJob", job=CHARGE)
    elif guard == "token":
        gateway, metadata = await team_gateway(api, QUEUE, "side", "files", "dead", "callers")
    elif guard == "version":
        await failed.store("2")
    rpc, fields = await failed.request(route, guard)
    before = await api.stored()
    try:
        response = await gateway.call(rpc, metadata=metadata, **fields)
    except Failure:
        outcome = "refused"
    else:
        if getattr(response, "skipped_count", 0):
            outcome = "skipped"
        elif (await api.job(failed.charge_id)).finished_at_ms:
            outcome = "omitted"
        else:
            outcome = (
                "warned" if response.warnings or getattr(response, "later_steps", ()) else "runs"
            )
    assert outcome == OUTCOMES[guard].split()[ROUTES.index(route)]
    if outcome in ("refused", "skipped"):
        assert await api.stored() == before


@rule("9.9")
async def test_dry_run_names_the_jobs_of_calls_and_changes_nothing(api):
    failed = await FailedRun(api).start(is_called=True, compensates=False)
    before = await api.stored()
    plan = await api.call("PlanRetry", job={"job_id": failed.caller.job_id})
    assert [step.path for step in plan.steps] == [
        "",
        "call",
        "call.work",
        "call.work.call",
        "call.side",
    ]
    assert await api.stored() == before


@rule("9.9")
async def test_dry_run_does_not_name_a_call_outside_the_tokens_queues(api):
    failed = await FailedRun(api).start(is_called=True, compensates=False)
    team, token = await team_gateway(api, "callers", QUEUE)
    plan = await team.call("PlanRetry", metadata=token, job={"job_id": failed.caller.job_id})
    assert [step.name for step in plan.steps] == ["caller"]
