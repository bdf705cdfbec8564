"""The form that adds a job to a queue, either from scratch or as an edited copy of another job."""

import secrets
from collections.abc import Mapping, Sequence
from typing import Final

from starlette.exceptions import HTTPException
from starlette.responses import RedirectResponse, Response

from anvilmq import errors
from anvilmq_common import time_text
from anvilmq_dashboard.actions import inputs
from anvilmq_dashboard.presentation import offers
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.queue_service_pb2 import ListQueuesRequest
from anvilmq_proto.v1.worker_service_pb2 import ListWorkersRequest

_LABELS: Final = {
    "queue": "Queue",
    "name": "Name",
    "data": "Data",
    "delay_ms": "Delay",
    "priority": "Priority",
    "policy.max_attempts": "Attempts",
    "policy.attempt_timeout_ms": "Timeout",
    "group_id": "Group",
    "custom_id": "Custom ID",
}
"""The form's inputs, which have the names of the fields of a JobSpec."""
_TRACE_HEADERS: Final = ("traceparent", "tracestate", "baggage")


async def show_form(context: Context) -> Response:
    form = {"data": "{}"}
    if original := await _load_original(context):
        timeout_ms = original.policy.attempt_timeout_ms
        form = {
            "name": original.name,
            "data": original.data.decode(errors="replace"),
            "priority": str(original.priority),
            "policy.max_attempts": str(original.policy.max_attempts),
            "policy.attempt_timeout_ms": time_text.exact(timeout_ms) if timeout_ms else "",
            "group_id": original.group_id,
        }
    queues = [] if context.param("queue") else await _known_queues(context)
    if len(queues) == 1:
        form["queue"] = queues[0]
    return _render(context, form | {"key": _new_key()}, queues=queues)


async def _known_queues(context: Context) -> list[str]:
    """Return the queues to suggest, including those that have a worker but no job yet."""
    stored = await context.admin.list_queues(ListQueuesRequest(names_only=True))
    workers = await context.admin.list_workers(ListWorkersRequest())
    names = {queue.queue for queue in stored.queues}
    for worker in workers.workers:
        names.update(name for pool in worker.pools for name in pool.queues)
    return sorted(name for name in names if context.can("produce", name))


async def add(context: Context) -> Response:
    """Add the job and redirect to it, or show the form again with a warning."""
    form = dict(await context.form())
    spec = _to_spec(context.param("queue"), form, await _load_original(context))
    try:
        response = await context.admin.add_job(job_api.AddJobRequest(job=spec))
    except errors.IdempotencyKeyReused:
        warning = (
            "This form has already added a job with other values. Submit it again to add another."
        )
        return _render(context, form | {"key": _new_key()}, warning)
    except errors.InvalidArgument as error:
        raise inputs.with_label(error, _LABELS, prefix="job.") from None
    if response.matched_by == types.MATCHED_BY_CUSTOM_ID:
        raise HTTPException(
            409, f"Job {response.job_id} already has this custom ID, so no job was added."
        )
    return RedirectResponse(f"/jobs/{response.job_id}", 303)


def _to_spec(queue: str, form: Mapping[str, str], original: types.Job | None) -> types.JobSpec:
    values = {name: form.get(name, "").strip() for name in _LABELS}
    spec = types.JobSpec(
        queue=queue or values["queue"],
        name=values["name"],
        data=inputs.json_text(values["data"], "data"),
        group_id=values["group_id"],
        custom_id=values["custom_id"],
        idempotency_key=form.get("key", ""),
    )
    if original is not None:
        spec.labels.update(original.labels)
        spec.policy.CopyFrom(original.policy)
        spec.policy.ClearField("max_attempts")
        spec.policy.ClearField("attempt_timeout_ms")
        for name, value in original.headers.items():
            if name not in _TRACE_HEADERS:
                spec.headers[name] = value
    if text := values["delay_ms"]:
        spec.delay_ms = inputs.duration_ms(text, "Delay")
    if text := values["priority"]:
        spec.priority = inputs.whole_number(text, "Priority")
    if text := values["policy.max_attempts"]:
        spec.policy.max_attempts = inputs.whole_number(text, "Attempts")
    if text := values["policy.attempt_timeout_ms"]:
        spec.policy.attempt_timeout_ms = inputs.duration_ms(text, "Timeout")
    return spec


async def _load_original(context: Context) -> types.Job | None:
    """Return the job that the form copies, if the URL names one."""
    if not (job_id := context.param("copy")):
        return None
    job = (await context.admin.get_job(job_api.GetJobRequest(job_id=job_id))).job
    if not offers.can_copy(job):
        raise HTTPException(409, "Only a single job with a JSON payload can be copied.")
    return job


def _render(
    context: Context, form: Mapping[str, str], warning: str = "", queues: Sequence[str] = ()
) -> Response:
    status = 409 if warning else 200
    return context.render(
        "new_job.html", status=status, form=form, labels=_LABELS, warning=warning, queues=queues
    )


def _new_key() -> str:
    """The form carries the job's idempotency key, so submitting it twice adds one job."""
    return f"dashboard-{secrets.token_hex(12)}"
