"""Pauses or resumes the queues or groups that matched a filter when the user was asked."""

from collections.abc import Awaitable, Callable
from functools import partial

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.management.action_pages import ActionResult
from anvilmq_dashboard.actions import pauses
from anvilmq_dashboard.web import filters
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import queue_service_pb2 as queue_api


class Listing:
    """Lists the queues or groups to pause or resume, with the interface of ActionPages."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._pause = context.choice("verb", {"pause": True, "resume": False})
        is_queue = context.param("subject") == "queue"
        self._request = filters.queues(context) if is_queue else filters.groups(context)
        self.changes: list[Callable[[], Awaitable[str]]] = []
        self.names: list[str] = []
        self.result = ActionResult()
        self.more = True

    async def send(self, admin: Admin) -> None:
        if isinstance(self._request, queue_api.ListQueuesRequest):
            queues = await admin.list_queues(self._request)
            for queue in queues.queues:
                self._add_queue(queue)
            self._request.page_token = queues.next_page_token
        else:
            groups = await admin.list_groups(self._request)
            for group in groups.groups:
                self._add_group(group)
            self._request.page_token = groups.next_page_token
        self.more = bool(self._request.page_token)
        self.result = ActionResult(changed=len(self.changes))

    def _add_queue(self, queue: queue_api.Queue) -> None:
        if queue.config.paused == self._pause or not self._context.can("admin", queue.queue):
            return
        change = pauses.pause_queue if self._pause else pauses.resume_queue
        self.changes.append(partial(change, self._context, queue.queue))
        self.names.append(queue.queue)

    def _add_group(self, group: queue_api.Group) -> None:
        if bool(group.paused or group.halted_by_job_id) == self._pause:
            return
        if self._pause:
            self.changes.append(partial(pauses.pause_group, self._context, group.group_id))
        else:
            self.changes.append(partial(pauses.resume_group, self._context, group))
        name = group.group_id
        if group.halted_by_job_id and not pauses.has_retried_job(group):
            name += f" (skips job {group.halted_by_job_id})"
        self.names.append(name)


class Changes:
    """Applies the changes that `Listing` has listed, with the interface of ActionPages."""

    def __init__(self, changes: list[Callable[[], Awaitable[str]]]) -> None:
        self._changes = changes
        self.result = ActionResult()
        self.more = True

    async def send(self, _admin: Admin) -> None:
        first = self.result.processed
        for change in self._changes[first : first + filters.PAGE_SIZE]:
            try:
                await change()
                self.result += ActionResult(changed=1)
            except (errors.OwnedByCrd, errors.RevisionMismatch) as error:
                self.result += ActionResult(skipped=1, skip_reasons={error.reason: error.message})
        self.more = self.result.processed < len(self._changes)
