"""Finds long waits for the concurrency slots of templates, and runs that wait for each other (rule
9.14).
"""

from collections.abc import AsyncIterator
from typing import Final, NamedTuple

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.management import job_reasons
from anvilmq.rpc import proto_values
from anvilmq_common import time_text
from anvilmq_operations.descriptions import flow_steps
from anvilmq_proto.v1.flow_template_service_pb2 import GetFlowTemplateRequest
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest
from anvilmq_proto.v1.types_pb2 import Job

_LONG_LINE: Final = 100
_LONG_WAIT_MS: Final = 3_600_000
_MAX_FOLLOWED_RUNS: Final = 10


class Problem(NamedTuple):
    detail: str
    remedy: str


class SlotLines:
    """Examines the runs that wait for a template's concurrency slots, and reports each deadlock
    only once.
    """

    def __init__(self, admin: Admin, now_ms: int) -> None:
        self._admin = admin
        self._now_ms = now_ms
        self._reported_flows: set[str] = set()

    async def problems(self, template: str) -> AsyncIterator[Problem]:
        """Yield the problems of a template that has a concurrency limit."""
        try:
            async for problem in self._examine(template):
                yield problem
        except errors.NotFound:
            # The template or one of the runs has been removed since it was listed.
            return

    async def _examine(self, template: str) -> AsyncIterator[Problem]:
        """Yield a template's problems: runs that its limit ignores, long waits and deadlocks."""
        response = await self._admin.get_flow_template(GetFlowTemplateRequest(name=template))
        runs = response.template.runs
        if runs.uncounted:
            yield Problem(
                f"{template}: {job_reasons.uncounted_runs(runs.uncounted)}",
                "Wait for them, or cancel them.",
            )
        if not runs.waiting:
            return
        oldest = (await self._admin.get_job(GetJobRequest(job_id=runs.oldest_waiting_job_id))).job
        if not flow_steps.awaits_slot(oldest):
            return  # It has stopped waiting since the template was read.
        waited_ms = self._now_ms - oldest.wait.since_at_ms
        if runs.waiting >= _LONG_LINE or waited_ms >= _LONG_WAIT_MS:
            # The message says "at least" because the broker examines only 1,000 unfinished runs, so
            # `runs.waiting` can be too low.
            count = "1 run is" if runs.waiting == 1 else f"{runs.waiting:,} runs are"
            yield Problem(
                f"{template}: at least {count} waiting for a concurrency slot, the oldest for {time_text.short(waited_ms)}",
                f"Raise concurrency.limit, or run `anvilmq job why {oldest.job_id}` to find the holder.",
            )
        cycle = await self._find_cycle(oldest)
        if cycle and self._reported_flows.isdisjoint(cycle):
            self._reported_flows.update(cycle)
            yield Problem(
                f"the runs {' and '.join(cycle)} are waiting for each other's slots",
                f"Cancel one of them with `anvilmq flow cancel {cycle[-1]}`.",
            )

    async def _find_cycle(self, waiter: Job) -> list[str]:
        """Return the IDs of the flows that wait for each other's slots, or an empty list if no
        deadlock is found.

        The search goes from `waiter` to the run that holds its slot, then to the run that this
        holder waits for, and so on. Reaching a holder twice shows a cycle.
        """
        flow_by_holder: dict[str, str] = {}
        holder_id = waiter.wait.holder_job_id
        while (
            holder_id
            and holder_id not in flow_by_holder
            and len(flow_by_holder) < _MAX_FOLLOWED_RUNS
        ):
            request = flow_steps.whole_flow(holder_id)
            request.from_root = False
            holder = (await self._admin.get_flow(request)).root
            flow_by_holder[holder_id] = holder.job.flow_id
            waits = [
                node.job.wait
                for node in proto_values.walk(holder)
                if flow_steps.awaits_slot(node.job)
            ]
            # Ignore waits for a slot that is held inside this same run. They occur when a loop's
            # items take turns, which is not a deadlock.
            inside = {node.job.job_id for node in proto_values.walk(holder)}
            outside_holders = [
                wait.holder_job_id for wait in waits if wait.holder_job_id not in inside
            ]
            if not outside_holders:
                return []
            holder_id = outside_holders[0]
        if holder_id not in flow_by_holder:
            return []
        visited = list(flow_by_holder)
        in_cycle = visited[visited.index(holder_id) :]
        return sorted({flow_by_holder[holder] for holder in in_cycle})
