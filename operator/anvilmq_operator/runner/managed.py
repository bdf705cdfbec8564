"""Runs the handlers in a namespace's JobSchedulers and FlowTemplates, and follows their changes."""

import contextlib
from typing import Any, Final

import structlog

from anvilmq import Anvil
from anvilmq.context import Job
from anvilmq.jobs import JobDef
from anvilmq.outcomes import Release
from anvilmq_handlers.shares import SharedWorker
from anvilmq_operator import model
from anvilmq_operator.pools import PLACEHOLDER
from anvilmq_operator.runner import revisions, senders
from anvilmq_operator.runner.pod_runner import PodRunner
from anvilmq_pods.handlers import Handler
from anvilmq_pods.notes import Notes

RECHECK_S: Final = 60.0

_log = structlog.get_logger("anvilmq.runner")


class ManagedRunner:
    """Keeps the worker's queues equal to the pool's, and loads a handler only when one of its jobs
    arrives.
    """

    def __init__(self, app: Anvil, worker: SharedWorker, pods: PodRunner) -> None:
        self._worker = worker
        self._app = app
        self._pods = pods
        self._cluster = pods.cluster
        app.registry.resolvers.append(self._resolve)

    async def follow(self) -> None:
        """Keep the worker serving the queues of the pool's current handlers, until cancelled."""
        while True:
            await self._cluster.retry_until_available(
                self._cluster.read_pool, lambda _, error: _log.warning("pool_not_read", error=error)
            )
            handlers = self._cluster.handlers
            with_pods = {queue for (queue, _), handler in handlers.items() if "pod" in handler}
            # Marking a queue as detached tells the broker that its jobs run in pods, outside this
            # process. If this process crashes, the broker then does not treat them as suspects.
            is_detached_by_queue = {queue: queue in with_pods for queue, _ in handlers}
            await self._worker.serve(is_detached_by_queue)
            await self._cluster.wait_for(self._pods.watches.pool_changed, RECHECK_S)

    def _resolve(self, queue: str, name: str) -> JobDef[Any, Any] | None:
        is_known = (queue, name) in self._cluster.handlers or revisions.template_of(
            self._cluster, queue, name
        )
        return JobDef(self._app, queue, name, {}, self._run, ()) if is_known else None

    async def _run(self, job: Job, payload: bytes) -> object:
        try:
            handler = await self._handler_for(job)
            sender = (
                senders.create(self._app, handler.http, is_secret_optional=True)
                if handler.http
                else None
            )
        except (model.Malformed, ValueError) as error:
            return await senders.failing(error)(job, payload)
        if sender is None:
            return await self._pods.handler_for(handler)(job, payload)
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(sender.close)
            if handler.http and not senders.is_mounted(handler.http):
                raise Release("waiting for a runner that mounts the handler's Secret", delay="10s")
            return await sender.run(job, payload)

    async def _handler_for(self, job: Job) -> Handler:
        """Return the version of the handler that runs this job. Raises Malformed, or Release to
        requeue the job.

        During an outage, each read is retried, and the job is shown as blocked until the read
        succeeds.
        """
        key = (job.queue, job.name)
        is_http = "http" in self._cluster.handlers.get(key, ())
        # The cached handlers can lag behind an edit, so read them again. An HTTP handler skips
        # this, so that it works without the API server.
        if not is_http:
            notes = Notes(job)
            await self._cluster.retry_until_available(self._cluster.read_pool, notes.report_blocked)
            notes.clear_blocked()
        # A FlowTemplate's step uses the handler from the revision that its run is pinned to.
        if owner := revisions.template_of(self._cluster, *key):
            notes = Notes(job)
            handler = await self._cluster.retry_until_available(
                lambda: revisions.find_handler(self._app, self._cluster, job, owner),
                notes.report_blocked,
            )
            notes.clear_blocked()
            return model.parse(handler, Handler)
        # After a handler is removed, the operator may list a dummy handler, a placeholder, so that
        # the runner keeps serving the queue. A placeholder must never run.
        if key not in self._cluster.handlers or PLACEHOLDER in job.name:
            raise Release(f"handler {job.name} has been removed", delay="10s")
        return model.parse(self._cluster.handlers[key], Handler)
