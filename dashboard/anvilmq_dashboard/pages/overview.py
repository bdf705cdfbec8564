"""The overview, which lists problems first."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from operator import itemgetter
from typing import Final

from starlette.responses import Response

from anvilmq.tooling import old_approvals, undone_ticks
from anvilmq.tooling.health import dead_letter_targets, scheduler_conditions
from anvilmq_dashboard.pages import lookups
from anvilmq_dashboard.presentation import health
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api

_SHOWN_QUEUES: Final = 12
_CHECKED_SCHEDULERS: Final = 500
_CHECKED_APPROVALS: Final = 500


async def show(context: Context) -> Response:
    page, schedulers, approvals = await asyncio.gather(
        lookups.list_queues(context),
        context.admin.list_schedulers(
            scheduler_api.ListSchedulersRequest(page_size=_CHECKED_SCHEDULERS, omit_healthy=True)
        ),
        _list_approvals(context),
    )
    ranked = [(health.urgency(queue), queue) for queue in page.queues]
    ranked.sort(key=itemgetter(0), reverse=True)
    queues = [queue for _, queue in ranked]
    troubled = [queue for urgency, queue in ranked if any(urgency)]
    reports, activity, worker_count = await lookups.load_details(
        context, troubled[:_SHOWN_QUEUES], page.queues
    )
    old = [
        report
        for report in reports
        if report.latest_failure
        and not health.queue_problems(report.queue)
        and not health.is_recent(report.latest_failure, context.info.now_at_ms)
    ]
    groups: dict[str, list[scheduler_api.Scheduler]] = defaultdict(list)
    for scheduler in schedulers.schedulers:
        groups[_worst_problem(scheduler)].append(scheduler)
    return context.render(
        "overview.html",
        page=page,
        queues=queues[:_SHOWN_QUEUES],
        other_queues=sorted(troubled[_SHOWN_QUEUES:], key=lambda queue: -queue.counts.failed),
        worker_count=worker_count,
        schedulers=schedulers,
        failing_schedulers=groups["failing"],
        stopped_repairs=groups["repair_stopped"],
        unrepaired=groups["unrepaired"],
        occasional=groups["occasional"],
        skipping=groups["skipping"],
        dead_letter_queues=dead_letter_targets(page.queues),
        approvals=approvals,
        old_approvals=old_approvals.select(approvals.approvals, context.info.now_at_ms),
        max_wait_days=old_approvals.MAX_WAIT_DAYS,
        reports=[report for report in reports if report not in old],
        old_failures=[report.queue for report in old],
        activity=activity,
    )


def _worst_problem(scheduler: scheduler_api.Scheduler) -> str:
    """Return the one group in which the overview lists a scheduler."""
    if health.of_scheduler(scheduler).tone == "danger":
        return "failing"
    if "repair_stopped" in scheduler_conditions(scheduler):
        return "repair_stopped"
    if not undone_ticks.counts(scheduler):
        return "healthy"
    if undone_ticks.need_attention(scheduler):
        return "unrepaired"
    return "skipping" if undone_ticks.are_routine(scheduler) else "occasional"


async def _list_approvals(context: Context) -> flow_api.ListApprovalsResponse:
    request = flow_api.ListApprovalsRequest(page_size=_CHECKED_APPROVALS)
    return await context.admin.list_approvals(request)
