"""Shows what ending a restore's hold will do, and which definitions wait for their resources."""

from collections import Counter
from collections.abc import AsyncIterator
from typing import Final

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_cli.admin.findings import Finding, list_names
from anvilmq_cli.calls.paging import fetch_all
from anvilmq_common import ticks, time_text
from anvilmq_proto.v1 import scheduler_service_pb2 as schedulers
from anvilmq_proto.v1 import system_service_pb2 as system
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.flow_service_pb2 import ListFlowsRequest
from anvilmq_proto.v1.job_service_pb2 import ListJobsRequest

NEW_RUNS: Final = "flowruns"
"""The check that lists the runs which the restored data does not know."""
ENDED_SUSPENSIONS: Final = "suspensions"
"""The check that lists the schedulers whose resources have resumed them since the backup."""
_MAX_LISTED: Final = 10_000
_QUEUED: Final = (types.JOB_STATE_WAITING, types.JOB_STATE_DELAYED)
_UNFINISHED: Final = (*_QUEUED, types.JOB_STATE_WAITING_CHILDREN)
_REMOVALS: Final = {
    system.DEFINITION_TYPE_SCHEDULER: "schedule rm",
    system.DEFINITION_TYPE_FLOW_TEMPLATE: "flow template rm",
    system.DEFINITION_TYPE_QUEUE: "queue reset",
}


async def check_restore(info: system.GetServerInfoResponse, admin: Admin) -> AsyncIterator[Finding]:
    """Yield the effects of ending the hold, if there is one, and the waiting definitions."""
    if info.restore_held_at_ms:
        for check in (_check_queued_jobs, _check_runs, _check_suspensions):
            async for finding in check(info, admin):
                yield finding
        yield _describe_unknown_period(info)
    async for finding in _check_waiting(admin):
        yield finding


async def unexamined_definitions(info: system.GetServerInfoResponse, admin: Admin) -> list[str]:
    """Return the restored schedulers that the operator has neither applied nor stopped yet."""
    return [
        definition.name
        for definition in await _restored_definitions(admin)
        if definition.type == system.DEFINITION_TYPE_SCHEDULER
        and definition.owner.namespace == info.namespace
        and not definition.owner.waiting
    ]


async def _check_queued_jobs(
    info: system.GetServerInfoResponse, admin: Admin
) -> AsyncIterator[Finding]:
    request = ListJobsRequest(oldest_first=True, skip_total=True)
    request.filter.states.extend(_QUEUED)
    request.filter.created_before_at_ms = info.restore_held_at_ms + 1
    jobs = await fetch_all(admin.list_jobs, request, lambda page: page.jobs, _MAX_LISTED)
    if not jobs:
        yield Finding("jobs", "ok", "the backup has no job that will start")
        return
    counts = Counter(job.queue for job in jobs).most_common()
    queues = list_names([f"{count:,} in {queue}" for queue, count in counts])
    if len(jobs) == _MAX_LISTED:
        queues += f", among the oldest {_MAX_LISTED:,}"
    detail = f"these will start, even if they have finished since the backup: {queues}"
    remedy = "Cancel those that must not run with `anvilmq job cancel`."
    if started := [job.job_id for job in jobs if job.starts]:
        remedy += f" These had already started: {list_names(started)}."
    yield Finding("jobs", "warning", detail, remedy)


async def _check_runs(info: system.GetServerInfoResponse, admin: Admin) -> AsyncIterator[Finding]:
    """Report the flows that were added during the hold, and the FlowRuns that added none."""
    records = await _run_records(info, admin)
    resources = {record.flow_id: f"FlowRun {record.name}" for record in records}
    request = ListFlowsRequest(root_states=_UNFINISHED)
    new_runs = [
        f"{resources.get(root.job_id, root.name)} ({root.job_id})"
        for root in await fetch_all(admin.list_flows, request, lambda page: page.roots, _MAX_LISTED)
        if root.created_at_ms >= info.restore_held_at_ms
    ]
    if new_runs:
        yield Finding(
            NEW_RUNS,
            "warning",
            f"these are new since the restore, and will run even if they have run before: {', '.join(new_runs)}",
            "They are hooks, have the policy RunAgain, or have no record in the backup. "
            "To stop one, remove its FlowRun from Git, or else run `anvilmq flow cancel FLOW_ID --force`.",
        )
    finished = [
        f"{record.name} ({_describe_outcome(record)})"
        for record in records
        if record.taken_over_at_ms >= info.restore_held_at_ms and record.finished_at_ms
    ]
    if finished:
        yield Finding(
            "outcomes",
            "warning",
            f"these FlowRuns show a recorded outcome, and will not run: {', '.join(finished)}",
            "If one is needed again, such as the migration of a database that was lost too, "
            "give it another name.",
        )


def _describe_outcome(record: system.RunRecord) -> str:
    state = types.JobState.Name(record.state).removeprefix("JOB_STATE_").lower()
    return f"{record.failure_reason or state} at {time_text.iso(record.finished_at_ms)}"


async def _run_records(info: system.GetServerInfoResponse, admin: Admin) -> list[system.RunRecord]:
    if not info.namespace:
        return []
    request = system.ListRunRecordsRequest(namespace=info.namespace)
    try:
        return await fetch_all(admin.list_run_records, request, lambda page: page.records)
    except errors.PermissionDenied:
        return []  # The other checks also work with a token that has only some queues.


async def _check_suspensions(
    info: system.GetServerInfoResponse, admin: Admin
) -> AsyncIterator[Finding]:
    """Report the suspensions that a rebuild has ended, because they were never in Git."""
    request = schedulers.ListSchedulersRequest()
    stored = await fetch_all(
        admin.list_schedulers, request, lambda page: page.schedulers, _MAX_LISTED
    )
    active = [scheduler.name for scheduler in stored if not scheduler.spec.suspended]
    names = [name for name in active if await _was_suspended(info, admin, name)]
    if names:
        yield Finding(
            ENDED_SUSPENSIONS,
            "warning",
            "these schedulers were suspended at their last tick before the backup, "
            f"but they will now fire: {', '.join(names)}",
            "If they must stay suspended, set spec.suspend in their resources before you resume.",
        )


async def _was_suspended(info: system.GetServerInfoResponse, admin: Admin, name: str) -> bool:
    # The ticks between the backup and the restore share one record.
    request = schedulers.ListTicksRequest(name=name, to_at_ms=info.restore_held_at_ms, page_size=2)
    records = (await admin.list_ticks(request)).ticks
    known = [record for record in records if record.outcome != schedulers.TICK_OUTCOME_UNKNOWN]
    return bool(known) and known[0].message == ticks.SUSPENDED


def _describe_unknown_period(info: system.GetServerInfoResponse) -> Finding:
    period = "between the backup and the restore"
    if info.HasField("restore_origin"):
        origin = info.restore_origin
        period = (
            f"from {time_text.iso(origin.backup_at_ms)} to {time_text.iso(origin.restored_at_ms)}"
        )
    return Finding(
        "unknown",
        "warning",
        f"nothing is known of the work {period}, and its ticks will not run",
        "Find them with `anvilmq schedule history NAME`, and backfill those that did not run. "
        "A FlowRun from that period runs again, and is listed only once it and its template are applied. "
        "Schedules that are not suspended catch up on their ticks since the restore.",
    )


async def _check_waiting(admin: Admin) -> AsyncIterator[Finding]:
    for definition in await _restored_definitions(admin):
        owner = definition.owner
        if not owner.waiting:
            continue
        detail = f"the stored {owner.kind} {owner.name} is waiting for its resource"
        if definition.type == system.DEFINITION_TYPE_SCHEDULER and not owner.retain:
            detail += ", and does not fire"
        command = f"anvilmq {_REMOVALS[definition.type]} {definition.name}"
        remedy = f"Apply or fix the resource, or remove the definition with `{command}`."
        yield Finding("waiting", "warning", detail, remedy)


async def _restored_definitions(admin: Admin) -> list[system.Definition]:
    request = system.ListDefinitionsRequest()
    try:
        stored = await fetch_all(admin.list_definitions, request, lambda page: page.definitions)
    except errors.PermissionDenied:
        return []  # Listing them needs the operate scope.
    return [definition for definition in stored if definition.owner.restored]
