"""The list of queues, and the page for one queue."""

from starlette.responses import Response

from anvilmq import errors
from anvilmq_dashboard.pages import lookups
from anvilmq_dashboard.presentation import problem_rows, queue_totals
from anvilmq_dashboard.web import filters
from anvilmq_dashboard.web.context import Context
from anvilmq_monitoring import health
from anvilmq_monitoring.problems import listing, queue_rules, snapshot
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1.worker_service_pb2 import ListWorkersRequest


async def index(context: Context) -> Response:
    return context.render(
        "queues.html", page=await context.admin.list_queues(filters.queues(context))
    )


async def show(context: Context) -> Response:
    request = queue_api.GetQueueRequest(queue=context.param("name"), count_due_as_waiting=True)
    try:
        queue = (await context.admin.get_queue(request)).queue
    except errors.QueueNotFound:
        workers = ListWorkersRequest(queue=request.queue, count_only=True)
        worker_count = (await context.admin.list_workers(workers)).count
        status = 200 if worker_count else 404
        return context.render("new_queue.html", status=status, worker_count=worker_count)
    [report], activity, _ = await lookups.load_details(context, [queue], [queue])
    dead_letter_queues: set[str] = set()
    if "no_worker" in health.queue_conditions(queue):
        dead_letter_queues = health.dead_letter_targets((await lookups.list_queues(context)).queues)
    now_ms = context.info.now_at_ms
    if report.latest_failure is not None:
        snapshot.note_latest_failure(queue, report.latest_failure, now_ms)
    problems = listing.by_severity(queue_rules.of_queue(queue, now_ms, dead_letter_queues))
    return context.render(
        "queue.html",
        queue=queue,
        totals=queue_totals.of([queue]),
        rows=problem_rows.of(problems),
        reports={queue.queue: report},
        activity=activity,
    )
