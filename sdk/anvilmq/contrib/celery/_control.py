"""Sends `app.control` and `inspect` commands, and performs the parts that need the broker's
records.

The process that sends a command does some of the workers' work itself. It stores revocations, lists
delayed tasks, and builds replies on behalf of the workers that a broadcast cannot reach.
"""

import contextlib
import functools
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from itertools import batched
from typing import Any, Final

from celery import states
from celery.backends.base import DisabledBackend
from celery.utils.functional import maybe_list
from kombu import matcher
from kombu.serialization import prepare_accept_content

from anvilmq import errors
from anvilmq._producer.client import Client
from anvilmq.app import Anvil
from anvilmq.contrib.celery import _messages
from anvilmq.job_info import JobInfo
from anvilmq.rpc.paging import all_pages
from anvilmq_proto.v1 import job_service_pb2 as jobs
from anvilmq_proto.v1 import worker_service_pb2 as workers
from anvilmq_proto.v1.event_service_pb2 import BroadcastRequest, BroadcastResponse

Info = JobInfo[Any, Any]

_MAX_LISTED: Final = 1_000
_UNFINISHED: Final = ("waiting", "delayed", "active")
_UNSTARTED: Final = (states.PENDING, states.RECEIVED, states.RETRY, states.REJECTED)
_ETA_PRIORITY: Final = 6
"""Celery reports the priority of its timer's entry, which is the same for every task."""
_INSPECTIONS: Final = (
    "ping",
    "active",
    "reserved",
    "scheduled",
    "query_task",
    "registered",
    "active_queues",
    "stats",
)
_REVOCATIONS: Final = ("revoke", "revoke_by_stamped_headers")
_WITH_FALLBACK: Final = (*_INSPECTIONS, *_REVOCATIONS, "shutdown")
"""The commands that the caller can perform through the broker, without reaching the workers."""
_ENDED: Final = (errors.JobNotFound, errors.JobStateConflict)
_FULL_CONTROL: Final = ("admin", "work")


def scopes_for(method: str) -> tuple[str, ...]:
    """Return the scopes of which a command's sender needs one."""
    if method in (*_INSPECTIONS, "revoked", "clock", "heartbeat", "enable_events"):
        return ("read",)
    return ("admin", "produce") if method in _REVOCATIONS else _FULL_CONTROL


def is_authorized(celery: Any, message: Any, scopes: Sequence[str]) -> bool:
    """Check a received command against the scopes that the broker has verified."""
    if set(scopes) <= set(_FULL_CONTROL):
        return True
    # A token that cannot send tasks must not make the worker unpickle anything.
    may_produce = set(scopes) <= {"admin", "produce"}
    message.accept = prepare_accept_content(celery.conf.accept_content if may_produce else ["json"])
    return set(scopes) <= set(scopes_for(message.payload["method"]))


def run(
    anvil: Anvil, celery: Any, command: Mapping[str, Any], request: BroadcastRequest
) -> tuple[int, list[Any]]:
    """Broadcast a command to the workers, and perform the parts that need the broker's records.

    Returns:
        A pair. The first item is the cursor from which to read the workers' replies, or 0 if
        nothing was broadcast. The second lists the replies that this function built on behalf of
        the workers that the broadcast did not reach.
    """
    method = command["method"]
    arguments = command["arguments"]
    sent = _broadcast(anvil, celery, method, request)
    if method == "revoke":
        task_ids = [str(task_id) for task_id in maybe_list(arguments["task_id"]) or () if task_id]
        _revoke(anvil, celery, task_ids, bool(arguments.get("terminate")))
    elif method == "revoke_by_stamped_headers":
        # Without a result backend to store the revocation, only the workers can remember it.
        is_left_to_workers = sent.cursor and isinstance(celery.backend, DisabledBackend)
        if not is_left_to_workers:
            _revoke_stamps(anvil, celery, arguments["headers"], bool(arguments.get("terminate")))
    is_revocation_without_reply = method in _REVOCATIONS and "reply_to" not in command
    if method not in _WITH_FALLBACK or is_revocation_without_reply:
        return sent.cursor, []
    replies = []
    for worker in connected_workers(anvil):
        name = worker.identity.name
        if _is_addressed(name, command) and not _is_reached(worker, sent.queue_patterns):
            replies.append({name: _reply(anvil, celery, worker, method, arguments)})
    return sent.cursor, replies


def _broadcast(
    anvil: Anvil, celery: Any, method: str, request: BroadcastRequest
) -> BroadcastResponse:
    """Add the scopes that a command needs to its request, and broadcast it to the workers.

    Returns an empty response if nothing was broadcast. If the broker refuses the broadcast, the
    error is ignored for the commands in `_WITH_FALLBACK`, which `run` can perform without workers.
    """
    request.scopes.extend(scopes_for(method))
    if request.scopes == ["read"] and celery.control.mailbox.serializer not in (None, "json"):
        # This command is not JSON, so require more than the read scope. Workers accept only JSON
        # from a read-only token, because unpickling can run code.
        request.scopes[:] = _FULL_CONTROL
    # Delayed tasks wait in the broker, so workers have nothing to report for "scheduled".
    if method == "scheduled" or not celery.conf.worker_enable_remote_control:
        return BroadcastResponse()
    try:
        return anvil.client.call(BroadcastResponse, request).result()
    except errors.PermissionDenied:
        if method not in _WITH_FALLBACK:
            raise
        return BroadcastResponse()


def _is_reached(worker: workers.Worker, patterns: Sequence[str]) -> bool:
    queues = [queue for pool in worker.pools for queue in pool.queues]
    return all(any(fnmatchcase(queue, pattern) for pattern in patterns) for queue in queues)


def stored_state(backend: Any, task_id: str) -> str:
    return states.PENDING if isinstance(backend, DisabledBackend) else backend.get_state(task_id)  # type: ignore[no-any-return]


def stamp_keys(stamps: Mapping[str, Any] | None) -> set[str]:
    """Return the IDs under which the result backend remembers that these stamps are revoked."""
    pairs = [
        (name, value)
        for name, values in (stamps or {}).items()
        for value in maybe_list(values) or ()
    ]
    return {str(uuid.uuid5(uuid.NAMESPACE_OID, ascii(pair))) for pair in pairs}


def _revoke_stamps(anvil: Anvil, celery: Any, stamps: Any, terminate: bool) -> None:
    if isinstance(celery.backend, DisabledBackend):
        raise NotImplementedError(
            "revoke_by_stamped_headers needs a result backend. Set one, or revoke by task ID."
        )
    # `celery control` sends a list of NAME=VALUE.
    keys = stamp_keys(
        dict(item.split("=", 1) for item in stamps) if isinstance(stamps, list) else stamps
    )
    for key in keys:
        celery.backend.mark_as_revoked(key, "revoked")
    for job in _active(anvil) if terminate else ():
        if keys & stamp_keys(_messages.to_message(job.payload).headers.get("stamps")):
            _revoke(anvil, celery, [job.payload["id"]], terminate)


def _revoke(anvil: Anvil, celery: Any, task_ids: Sequence[str], terminate: bool) -> None:
    """Cancel the tasks' jobs. A worker then sends the signals and fails any chord, as for every
    cancelled job.
    """
    active = functools.cache(lambda: _active(anvil))
    for batch in batched(task_ids, _MAX_LISTED, strict=False):
        unfinished, has_lists = _find_unfinished(anvil, batch)
        # Scheduled jobs, and jobs that reuse a task ID, have no custom ID.
        if missing := set(batch) - {job.payload["id"] for job in unfinished}:
            unfinished += [job for job in active() if job.payload["id"] in missing]
        running, cancelled = set(), []
        for job in unfinished:
            if job.state == "active" and _may_be_running(celery, job) and not terminate:
                running.add(job.payload["id"])
                with contextlib.suppress(*_ENDED):  # The signal prevents the task's retries.
                    anvil.ref(job.queue, job.name).handle(job.id).signal_sync(
                        _messages.REVOKED_SIGNAL
                    )
            else:
                cancelled.append(job)
        _cancel(anvil, cancelled, terminate, has_lists)
        # The stored state also stops a task that has no job yet, such as a later member of a chain.
        stopped = {job.payload["id"] for job in cancelled}
        for task_id in set(batch) - running:
            state = stored_state(celery.backend, task_id)
            if state in _UNSTARTED or (task_id in stopped and state not in states.READY_STATES):
                celery.backend.mark_as_revoked(task_id, "revoked")


def _find_unfinished(anvil: Anvil, task_ids: Sequence[str]) -> tuple[list[Info], bool]:
    """Return the tasks' unfinished jobs, and whether the broker accepted the IDs as a list."""
    if len(task_ids) > _messages.CONCURRENT_CALLS:
        queues = [
            info.name
            for info in anvil.queues_sync()
            if any(info.counts[state] for state in _UNFINISHED)
        ]
        # A list needs one call for each queue, so it is not always cheaper.
        if len(queues) < len(task_ids):
            return _list_unfinished(
                anvil, [jobs.JobFilter(queue=q, custom_ids=task_ids) for q in queues]
            ), True
    return _list_unfinished(
        anvil, [jobs.JobFilter(custom_id=task_id) for task_id in set(task_ids)]
    ), False


def _list_unfinished(anvil: Anvil, filters: Sequence[jobs.JobFilter]) -> list[Info]:
    listed: list[Info] = []
    for batch in batched(filters, _messages.CONCURRENT_CALLS, strict=False):
        lookups = [_start_listing(anvil, job_filter) for job_filter in batch]
        for lookup in lookups:
            listed += [job for job in lookup() if job.finished_at is None]
    return listed


def _cancel(anvil: Anvil, selected: Sequence[Info], terminate: bool, has_lists: bool) -> None:
    lists, singles = defaultdict(list), []
    for job in selected:
        reason = "terminated" if job.state == "active" and terminate else "revoked"
        if has_lists and job.custom_id:
            lists[job.queue, reason].append(job.custom_id)
        else:
            singles.append(jobs.CancelJobRequest(job_id=job.id, reason=reason))
    for (queue, reason), custom_ids in lists.items():
        request = jobs.CancelJobsRequest(
            filter=jobs.JobFilter(queue=queue, custom_ids=custom_ids), reason=reason
        )
        while (page := anvil.client.call(jobs.CancelJobsResponse, request).result()).more:
            request.page_token = page.next_page_token
    for batch in batched(singles, _messages.CONCURRENT_CALLS, strict=False):
        calls = [anvil.client.call(jobs.CancelJobResponse, single) for single in batch]
        for call in calls:
            with contextlib.suppress(*_ENDED):
                call.result()


def _may_be_running(celery: Any, job: Info) -> bool:
    return bool(job.payload["started"] or getattr(celery.tasks.get(job.name), "acks_late", False))


def _active(anvil: Anvil) -> list[Info]:
    return _start_listing(anvil, jobs.JobFilter(states=["JOB_STATE_ACTIVE"]))()


def _start_listing(anvil: Anvil, job_filter: jobs.JobFilter) -> Callable[[], list[Info]]:
    """Return a function that waits for Celery's jobs in all queues. The payloads of other jobs may
    not be decodable.
    """

    async def fetch(client: Client) -> list[Info]:
        request = jobs.ListJobsRequest(
            filter=job_filter, view="JOB_VIEW_FULL", page_size=_MAX_LISTED, skip_total=True
        )
        listed: list[Info] = []
        async for page in all_pages(request, lambda: client.call(jobs.ListJobsResponse, request)):
            listed += [
                JobInfo(job, anvil.ref(job.queue, job.name))
                for job in page.jobs
                if b'"started":' in job.data
            ]
        return [job for job in listed if _messages.is_message(job.payload)]

    return anvil.client.run(fetch).result


def connected_workers(anvil: Anvil, queue: str = "") -> Iterator[workers.Worker]:
    request = workers.ListWorkersRequest(queue=queue, page_size=_MAX_LISTED)
    while True:
        page = anvil.client.call(workers.ListWorkersResponse, request).result()
        yield from (
            worker for worker in page.workers if worker.session and "@" in worker.identity.name
        )
        if not page.next_page_token:
            return
        request.page_token = page.next_page_token


def _is_addressed(name: str, command: Mapping[str, Any]) -> bool:
    if command.get("destination"):
        return name in command["destination"]
    return not command.get("pattern") or bool(
        matcher.match(name, command["pattern"], command["matcher"])
    )


def _reply(
    anvil: Anvil, celery: Any, worker: workers.Worker, method: str, arguments: Mapping[str, Any]
) -> object:
    queues = [queue for pool in worker.pools for queue in pool.queues]

    def requests(selected: Sequence[str], **options: Any) -> list[tuple[Info, dict[str, Any]]]:
        listed = [
            job
            for queue in selected
            for job in anvil.queue(queue).jobs_sync(limit=_MAX_LISTED, **options)
        ]
        return [
            (job, _describe(job, worker.identity.name))
            for job in listed
            if _messages.is_message(job.payload)
        ]

    match method:
        case "active" | "reserved" | "query_task":
            held = requests(queues, states=["active"], worker_id=worker.identity.worker_id)
            labelled = [
                ("active" if _may_be_running(celery, job) else "reserved", request)
                for job, request in held
            ]
            if method == "query_task":
                return {
                    request["id"]: [state, request]
                    for state, request in labelled
                    if request["id"] in arguments["ids"]
                }
            return [request for state, request in labelled if state == method]
        case "scheduled":
            # Delayed jobs wait in the broker, so the first worker of each queue reports them.
            owners = {
                q: other
                for other in reversed(list(connected_workers(anvil)))
                for pool in other.pools
                for q in pool.queues
            }
            own = [
                queue for queue in queues if owners.get(queue, worker).identity == worker.identity
            ]
            return [
                {"eta": eta.isoformat(), "priority": _ETA_PRIORITY, "request": request}
                for job, request in requests(own, states=["delayed"])
                if (eta := _eta(celery, job))
            ]
        case "registered":
            celery.loader.import_default_modules()
            return sorted(name for name in celery.tasks if not name.startswith("celery."))
        case "active_queues":
            return [
                {"name": queue, "routing_key": queue, "exchange": {"name": queue}}
                for queue in queues
            ]
        case "stats":
            size, uptime = (
                sum(pool.concurrency for pool in worker.pools),
                (anvil.client.clock.now_ms() - worker.connected_at_ms) / 1_000,
            )
            return {"pool": {"max-concurrency": size}, "total": {}, "uptime": round(uptime)}
        case "shutdown":
            request = workers.DrainWorkerRequest(
                worker_id=worker.identity.worker_id, reason="control.shutdown"
            )
            anvil.client.call(workers.DrainWorkerResponse, request).result()
    return {"ok": "pong" if method == "ping" else method}


def _eta(celery: Any, job: Info) -> datetime | None:
    """Return when a delayed job is due, or None if a worker has postponed it, for example for a
    rate limit.
    """
    eta = _messages.eta(celery, _messages.to_message(job.payload).headers)
    if eta and eta > datetime.now(UTC):
        return eta
    return None if job.started_at else job.due_at


def _describe(job: Info, hostname: str) -> dict[str, Any]:
    """Describe a job as `Request.info` does. Arguments that are not JSON are shown as text, and
    never unpickled.
    """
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
        "delivery_info": message.delivery_info | {"priority": message.properties.get("priority")},
        "worker_pid": None,
    }
