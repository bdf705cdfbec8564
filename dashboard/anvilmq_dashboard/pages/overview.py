"""The overview, which lists problems first."""

from typing import Final

from starlette.responses import Response

from anvilmq_dashboard.pages import lookups
from anvilmq_dashboard.presentation import health, problem_rows, queue_totals
from anvilmq_dashboard.web.context import Context
from anvilmq_monitoring import undone_ticks
from anvilmq_monitoring.problems import listing, snapshot
from anvilmq_monitoring.problems.model import Kind

_SHOWN_QUEUES: Final = 12
_DESCRIBED_PROBLEMS: Final = 15
_NAMED_PROBLEMS: Final = 30
"""The number of further problems that get only a link."""
_KINDS_WITH_EVIDENCE: Final = (
    Kind.ATTEMPTS_FAILING,
    Kind.RETRYING,
    Kind.FAILED_JOBS,
    Kind.GROUP_HALTED,
)
"""The problems of a queue whose rows quote a job's error."""


async def show(context: Context) -> Response:
    state = await snapshot.read(context.admin, context.info, first_pages_only=True)
    problems = listing.find(state)
    described = problems[:_DESCRIBED_PROBLEMS]
    others = problems[_DESCRIBED_PROBLEMS:]
    names = {one.name for one in described if one.kind in _KINDS_WITH_EVIDENCE}
    reports, activity, worker_count = await lookups.load_details(
        context, [queue for queue in state.queues if queue.queue in names], state.queues
    )
    mentioned = [
        scheduler
        for scheduler in state.schedulers
        if undone_ticks.counts(scheduler) and not undone_ticks.need_attention(scheduler)
    ]
    return context.render(
        "overview.html",
        queue_count=len(state.queues),
        totals=queue_totals.of(state.queues),
        queues=sorted(state.queues, key=health.urgency, reverse=True)[:_SHOWN_QUEUES],
        worker_count=worker_count,
        rows=problem_rows.of(described),
        other_rows=problem_rows.of(others[:_NAMED_PROBLEMS]),
        other_count=len(others),
        reports={report.queue.queue: report for report in reports},
        occasional=[one for one in mentioned if not undone_ticks.are_routine(one)],
        skipping=[one for one in mentioned if undone_ticks.are_routine(one)],
        old_failures=[
            queue
            for queue in state.queues
            if queue.counts.failed and not queue.recent_failures.sources
        ],
        truncated=state.truncated,
        page_size=snapshot.PAGE_SIZE,
        activity=activity,
    )
