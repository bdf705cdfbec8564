"""Handles `app.control` and `inspect` calls in the calling process, using the broker's records."""

from __future__ import annotations

import contextlib
import uuid
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from celery import states
from celery.backends.base import DisabledBackend
from celery.utils.functional import maybe_list
from kombu import matcher

from anvilmq import errors
from anvilmq.app import Anvil
from anvilmq.contrib.celery import _messages
from anvilmq.job_info import JobInfo
from anvilmq_proto.v1 import job_service_pb2 as jobs
from anvilmq_proto.v1 import worker_service_pb2 as workers

Info = JobInfo[Any, Any]

_MAX_LISTED: Final = 1_000
_IGNORED: Final = ("hello", "heartbeat", "election", "enable_events", "disable_events")
"""Commands that Celery's own programs send, for example while they drain the old broker."""
_SUPPORTED: Final = (
    "revoke revoke_by_stamped_headers ping active reserved scheduled query_task registered active_queues stats shutdown"
).split()


def run(anvil: Anvil, celery: Any, command: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Perform a command, and return one reply for each worker that it addresses."""
    method, arguments = command["method"], command["arguments"]
    if method in _IGNORED:
        return []
    if method not in _SUPPORTED:
        raise NotImplementedError(
            f"the control command {method!r} is not supported on AnvilMQ, which has {', '.join(_SUPPORTED)}. "
            "Use `anvilmq queue` and `anvilmq job` to pause, limit or cancel work."
        )
    if method == "revoke":
        _revoke(anvil, celery, maybe_list(arguments["task_id"]), bool(arguments.get("terminate")))
    elif method == "revoke_by_stamped_headers":
        _revoke_stamps(anvil, celery, arguments["headers"], bool(arguments.get("terminate")))
    if method.startswith("revoke") and "reply_to" not in command:
        return []
    addressed = [worker for worker in _workers(anvil) if _is_addressed(worker.identity.name, command)]
    return [{worker.identity.name: _reply(anvil, celery, worker, method, arguments)} for worker in addressed]


def stored_state(backend: Any, task_id: str) -> str:
    return states.PENDING if isinstance(backend, DisabledBackend) else backend.get_state(task_id)  # type: ignore[no-any-return]


def stamp_keys(stamps: Mapping[str, Any] | None) -> set[str]:
    """Return the IDs under which the result backend remembers that these stamps are revoked."""
    pairs = [(name, value) for name, values in (stamps or {}).items() for value in maybe_list(values) or ()]
    return {str(uuid.uuid5(uuid.NAMESPACE_OID, ascii(pair))) for pair in pairs}


def _revoke_stamps(anvil: Anvil, celery: Any, stamps: Any, terminate: bool) -> None:
    if isinstance(celery.backend, DisabledBackend):
        raise NotImplementedError("revoke_by_stamped_headers needs a result backend. Set one, or revoke by task ID.")
    # `celery control` sends a list of NAME=VALUE.
    keys = stamp_keys(dict(item.split("=", 1) for item in stamps) if isinstance(stamps, list) else stamps)
    for key in keys:
        celery.backend.mark_as_revoked(key, "revoked")
    for job in _list(anvil, jobs.JobFilter(states=["JOB_STATE_ACTIVE"])) if terminate else ():
        if keys & stamp_keys(_messages.to_message(job.payload).headers.get("stamps")):
            _revoke(anvil, celery, [job.payload["id"]], terminate)


def _revoke(anvil: Anvil, celery: Any, task_ids: Sequence[str], terminate: bool) -> None:
    """Cancel the tasks' jobs. A worker then sends the signals and fails any chord, as for every cancelled job."""
    for task_id in task_ids:
        keeps_running = False
        for job in _unfinished_jobs(anvil, task_id):
            handle = anvil.ref(job.queue, job.name).handle(job.id)
            with contextlib.suppress(errors.JobNotFound, errors.JobStateConflict):
                if job.state == "active" and job.payload["started"] and not terminate:
                    keeps_running = True
                    handle.signal_sync(_messages.REVOKED_SIGNAL)  # This prevents its retries.
                else:
                    handle.cancel_sync("terminated" if job.state == "active" and terminate else "revoked")
        # The stored state also stops a task that has no job yet, such as a later member of a chain.
        if not keeps_running and stored_state(celery.backend, task_id) not in states.READY_STATES:
            celery.backend.mark_as_revoked(task_id, "revoked")


def _unfinished_jobs(anvil: Anvil, task_id: str) -> list[Info]:
    unfinished = [job for job in _list(anvil, jobs.JobFilter(custom_id=task_id)) if job.finished_at is None]
    # Scheduled jobs, and jobs that reuse a task ID, have no custom ID.
    candidates = unfinished or _list(anvil, jobs.JobFilter(states=["JOB_STATE_ACTIVE"]))
    return [job for job in candidates if job.payload["id"] == task_id]


def _list(anvil: Anvil, job_filter: jobs.JobFilter) -> list[Info]:
    """List Celery's jobs in all queues. Other jobs may have payloads that cannot be decoded here."""
    request = jobs.ListJobsRequest(filter=job_filter, view="JOB_VIEW_FULL", page_size=_MAX_LISTED, skip_total=True)
    listed: list[Info] = []
    while True:
        page = anvil.client.call(jobs.ListJobsResponse, request).result()
        listed += [JobInfo(job, anvil.ref(job.queue, job.name)) for job in page.jobs if b'"started":' in job.data]
        if not page.next_page_token:
            return [job for job in listed if _messages.is_message(job.payload)]
        request.page_token = page.next_page_token


def _workers(anvil: Anvil) -> Iterator[workers.Worker]:
    request = workers.ListWorkersRequest(page_size=_MAX_LISTED)
    while True:
        page = anvil.client.call(workers.ListWorkersResponse, request).result()
        yield from (worker for worker in page.workers if worker.session and "@" in worker.identity.name)
        if not page.next_page_token:
            return
        request.page_token = page.next_page_token


def _is_addressed(name: str, command: Mapping[str, Any]) -> bool:
    if command.get("destination"):
        return name in command["destination"]
    return not command.get("pattern") or bool(matcher.match(name, command["pattern"], command["matcher"]))


def _reply(anvil: Anvil, celery: Any, worker: workers.Worker, method: str, arguments: Mapping[str, Any]) -> object:
    queues = [queue for pool in worker.pools for queue in pool.queues]

    def requests(selected: Sequence[str], **options: Any) -> list[tuple[Info, dict[str, Any]]]:
        listed = [job for queue in selected for job in anvil.queue(queue).jobs_sync(limit=_MAX_LISTED, **options)]
        return [(job, _describe(job, worker.identity.name)) for job in listed if _messages.is_message(job.payload)]

    match method:
        case "active" | "reserved" | "query_task":
            held = requests(queues, states=["active"], worker_id=worker.identity.worker_id)
            labelled = [("active" if job.payload["started"] else "reserved", request) for job, request in held]
            if method == "query_task":
                return {
                    request["id"]: [state, request] for state, request in labelled if request["id"] in arguments["ids"]
                }
            return [request for state, request in labelled if state == method]
        case "scheduled":
            # Delayed jobs wait in the broker, so the first worker of each queue reports them.
            owners = {
                q: other for other in reversed(list(_workers(anvil))) for pool in other.pools for q in pool.queues
            }
            own = [queue for queue in queues if owners.get(queue, worker).identity == worker.identity]
            return [
                {"eta": job.due_at and job.due_at.isoformat(), "priority": job.priority, "request": request}
                for job, request in requests(own, states=["delayed"])
            ]
        case "registered":
            celery.loader.import_default_modules()
            return sorted(name for name in celery.tasks if not name.startswith("celery."))
        case "active_queues":
            return [{"name": queue, "routing_key": queue, "exchange": {"name": queue}} for queue in queues]
        case "stats":
            return {"pool": {"max-concurrency": sum(pool.concurrency for pool in worker.pools)}, "total": {}}
        case "shutdown":
            request = workers.DrainWorkerRequest(worker_id=worker.identity.worker_id, reason="control.shutdown")
            anvil.client.call(workers.DrainWorkerResponse, request).result()
    return {"ok": "pong" if method == "ping" else method}


def _describe(job: Info, hostname: str) -> dict[str, Any]:
    """Describe a job as `Request.info` does. Arguments that are not JSON are shown as text, and never unpickled."""
    message, started = _messages.to_message(job.payload), job.payload["started"]
    return {
        "id": job.payload["id"],
        "name": job.name,
        "type": job.name,
        "args": job.payload.get("args", message.headers.get("argsrepr")),
        "kwargs": job.payload.get("kwargs", message.headers.get("kwargsrepr")),
        "hostname": hostname,
        "time_start": job.started_at.timestamp() if started and job.started_at else None,
        "acknowledged": started,
        "delivery_info": message.delivery_info,
        "worker_pid": None,
    }
