"""The checks that `anvilmq doctor` runs. They only read from the broker."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from functools import partial
from importlib import metadata
from typing import Final

from anvilmq import errors
from anvilmq._transport.channel import is_local
from anvilmq.admin import Admin
from anvilmq.tooling import health, job_reasons, old_approvals, time_text, undone_ticks
from anvilmq.tooling.connection import Settings, proxy_variable, versions
from anvilmq_cli import exits
from anvilmq_cli.admin import gateway_checks
from anvilmq_cli.admin.backup_checks import check_backups
from anvilmq_cli.admin.findings import MAX_NAMES, Finding, list_names
from anvilmq_cli.admin.restore_checks import check_restore
from anvilmq_cli.admin.slot_lines import SlotLines
from anvilmq_cli.admin.unknown_ticks import check_unknown_ticks
from anvilmq_cli.calls.paging import fetch_all
from anvilmq_cli.context import Cli, PoolReport
from anvilmq_cli.output.messages import describe_error
from anvilmq_proto.v1 import system_service_pb2 as system
from anvilmq_proto.v1.flow_service_pb2 import ListApprovalsRequest
from anvilmq_proto.v1.flow_template_service_pb2 import ListFlowTemplatesRequest
from anvilmq_proto.v1.job_service_pb2 import ListJobsRequest
from anvilmq_proto.v1.queue_service_pb2 import ListQueuesRequest, Queue
from anvilmq_proto.v1.scheduler_service_pb2 import ListSchedulersRequest, Scheduler
from anvilmq_proto.v1.types_pb2 import (
    JOB_STATE_ACTIVE,
    REPAIR_STATE_RUNNING,
    REPAIR_STATE_STOPPED,
    Job,
)

_MAX_CLOCK_SKEW_MS: Final = 2_000
_MIN_FREE_BYTES: Final = 256 << 20
_FULL_BYTES: Final = 4 << 20
_LOST_WRITES_SHOWN_MS: Final = 7 * 86_400_000
_MAX_ACTIVE_JOBS: Final = 10_000
"""The number of each queue's oldest active jobs to examine."""
_NOT_READY_REMEDY: Final = "The broker has no active engine. Fetch /statusz from its HTTP port (9090 by default) to see the cause."
_QUEUE_CHECKS: Final[dict[health.QueueCondition, tuple[str, str, str, str]]] = {
    "no_worker": (
        "workers",
        "no queue is missing a worker",
        "ready jobs but no worker",
        "Check the queue names, or start a worker with `anvilmq worker run`.",
    ),
    "failing": (
        "attempts",
        "no queue is failing",
        "most attempts are failing",
        "Run `anvilmq job errors` to see the errors.",
    ),
    "group_halted": (
        "groups",
        "",
        "a failed job has halted a group",
        "Run `anvilmq group list QUEUE --blocked`.",
    ),
    "paused": (
        "pauses",
        "",
        "paused",
        "Run `anvilmq queue resume QUEUE` when the queue may continue.",
    ),
    "backlog": (
        "backlog",
        "",
        "jobs have waited for over five minutes",
        "Add workers, or raise the queue's limits.",
    ),
}
"""For each condition, the name of the check, its text without and with the condition, and the
remedy.
"""


async def run_checks(cli: Cli) -> AsyncIterator[Finding]:
    """Yield each result as it becomes known. If the broker cannot be reached, the last result gives
    the cause.
    """
    try:
        if cli.operator_problem is not None:
            yield _check_operator(cli.operator_problem())
        if outage := cli.broker_outage():
            yield Finding("broker", "failed", outage)
        if loss := cli.lost_data():
            yield Finding("data", "failed", loss)
        for pool in cli.pool_reports():
            yield _check_pool(pool)
        settings = cli.resolve_connection().read_settings()
        async for finding in _check_network(settings):
            yield finding
        chain = b""
        if is_local(settings.host) or not proxy_variable(settings.host):
            chain = await asyncio.to_thread(gateway_checks.fetch_chain, settings)
        for finding in gateway_checks.check_own_certificates(settings, cli.now_ms(), chain):
            yield finding
        async with cli.admin() as admin:
            async for finding in _check_broker(cli, admin):
                yield finding
    except exits.CommandExit as error:
        yield Finding("cluster", "failed", str(error).removeprefix("error: "))
    except socket.gaierror as error:
        remedy = "Check --url. To reach a broker from outside its cluster, use `kubectl anvilmq`."
        yield Finding("dns", "failed", f"cannot resolve {settings.host}: {error.strerror}", remedy)
    except UnicodeError:
        yield Finding("dns", "failed", f"{settings.host} is not a valid host name", "Check --url.")
    except errors.SettingInvalid as error:
        yield Finding("settings", "failed", describe_error(error))
    except errors.Unauthenticated as error:
        yield Finding(
            "token",
            "failed",
            describe_error(error),
            "Set --token-file or ANVILMQ_TOKEN to a valid token.",
        )
    except errors.CallError as error:
        remedy = _NOT_READY_REMEDY if error.reason == "NOT_READY" else ""
        yield Finding("connection", "failed", describe_error(error), remedy)


def _check_operator(problem: str | None) -> Finding:
    if problem is None:
        return Finding(
            "operator",
            "skipped",
            "this check needs permission to list Deployments in all namespaces",
        )
    # Jobs and schedules keep running without the operator, so this is not a failure.
    return Finding("operator", "warning" if problem else "ok", problem or "running")


def _check_pool(pool: PoolReport) -> Finding:
    detail = f"{pool.name}: {pool.summary}"
    if pool.is_ready:
        return Finding("pool", "ok", detail)
    remedy = f"Run `kubectl describe workerpool {pool.name} -n {pool.namespace}`."
    return Finding("pool", "warning", detail, remedy)


async def _check_network(settings: Settings) -> AsyncIterator[Finding]:
    has_token = bool(settings.token or settings.token_file)
    detail = f"{settings.address}, {'TLS' if settings.tls else 'no TLS'}, {'token set' if has_token else 'no token'}"
    yield Finding("settings", "ok", detail)
    if not is_local(settings.host):
        if has_token and not settings.tls:
            yield Finding(
                "tls",
                "warning",
                "the token is sent unencrypted",
                "Enable TLS and use an anvilmqs:// URL.",
            )
        if variable := proxy_variable(settings.host):
            remedy = f"If the proxy cannot reach the broker, add {settings.host} to no_proxy."
            yield Finding("proxy", "warning", f"connections use the proxy in {variable}", remedy)
            # The proxy resolves the name, so a local lookup would prove nothing.
            return
    records = await asyncio.to_thread(
        socket.getaddrinfo, settings.host, None, type=socket.SOCK_STREAM
    )
    yield Finding("dns", "ok", list_names([str(address[0]) for *_, address in records]))


async def _check_broker(cli: Cli, admin: Admin) -> AsyncIterator[Finding]:
    """Yield the findings of every check that needs the broker. A check that the broker refuses is
    skipped.
    """
    sent_ms = cli.now_ms()
    info = await admin.get_server_info(system.GetServerInfoRequest())
    received_ms = cli.now_ms()
    yield Finding("connection", "ok", f"the broker responded in {received_ms - sent_ms} ms")
    # The broker read its clock at some point during the call, so only a time outside that interval
    # shows skew.
    skew_ms = max(sent_ms - info.now_at_ms, info.now_at_ms - received_ms)
    if skew_ms > _MAX_CLOCK_SKEW_MS:
        remedy = "Enable time synchronization on both machines."
        yield Finding(
            "clock", "warning", f"the broker's clock differs by {time_text.short(skew_ms)}", remedy
        )
    else:
        yield Finding("clock", "ok", "in sync with the broker")
    for finding in (
        *_check_configuration(info),
        *gateway_checks.check_internal_errors(info),
        *gateway_checks.check_certificates(info),
        *gateway_checks.check_load(info),
    ):
        yield finding
    # `names` are the findings to report as skipped if the broker refuses the check. The list is
    # empty for a check that prints nothing unless it finds a problem.
    for names, check in (
        ([], partial(check_restore, info)),
        (["storage"], partial(_check_storage, info)),
        (["workers", "attempts"], partial(_check_queues, info.now_at_ms)),
        (["schedules"], partial(_check_schedules, info)),
        ([], partial(_check_templates, info.now_at_ms)),
        ([], partial(_check_approvals, info.now_at_ms)),
    ):
        try:
            async for finding in check(admin):
                yield finding
        except errors.PermissionDenied as error:
            for name in names:
                yield Finding(
                    name,
                    "skipped",
                    describe_error(error),
                    "Use a token with the read scope on all queues.",
                )
        except errors.Unimplemented:
            for name in names:
                yield Finding(
                    name, "skipped", "the broker does not support this check", "Upgrade the broker."
                )


def _check_configuration(info: system.GetServerInfoResponse) -> Iterator[Finding]:
    """Yield findings about the broker's version, limits, leader, durability and holds."""
    if (version := metadata.version("anvilmq")) == info.version:
        yield Finding("version", "ok", version)
    elif problem := versions.problem(info.version):
        yield Finding("version", "failed", problem, "Back up the broker, and then upgrade it.")
    else:
        remedy = "Upgrade the older one to use all features."
        yield Finding("version", "warning", f"client {version}, broker {info.version}", remedy)
    limits = info.limits
    yield Finding(
        "limits",
        "ok",
        f"{limits.max_payload_bytes:,} bytes per payload, {limits.max_flow_nodes:,} jobs per flow",
    )
    if info.leader:
        yield Finding(
            "leader", "ok", f"{info.leader} (epoch {info.epoch}), reached through {info.replica}"
        )
    if info.durability == system.DURABILITY_RELAXED:
        remedy = "Set the broker's durability to full."
        yield Finding("durability", "warning", "a power failure can lose acknowledged jobs", remedy)
    if info.restore_held_at_ms:
        remedy = "Run `anvilmq admin resume` once you have repeated the signals and cancellations that the restore lost."
        yield Finding(
            "restore", "failed", "the broker is on hold after a restore, so no jobs start", remedy
        )
    if info.maintenance:
        remedy = "Run `anvilmq admin maintenance off` when the maintenance is finished."
        yield Finding(
            "maintenance", "failed", "the broker is not accepting or starting jobs", remedy
        )


async def _check_storage(
    info: system.GetServerInfoResponse, admin: Admin
) -> AsyncIterator[Finding]:
    storage = await admin.get_storage_info(system.GetStorageInfoRequest(skip_counts=True))
    detail = (
        f"{storage.database_bytes >> 20:,} MiB used, {storage.disk_free_bytes >> 20:,} MiB free"
    )
    if storage.disk_full:
        sizes = f" ({detail})" if storage.database_bytes else ""
        remedy = (
            "Expand the volume, or delete jobs with `anvilmq queue clean` or `anvilmq job rm`. "
            "That leaves their idempotency keys until they expire, and the history of each schedule."
        )
        if storage.waiting_dead_letters:
            remedy += (
                " A deleted job's dead letter takes its space, so also empty the dead-letter queue."
            )
        yield Finding("storage", "failed", f"the disk is full, so adds fail{sizes}", remedy)
    elif not storage.database_bytes:
        yield Finding("storage", "skipped", "this store does not use a data volume")
    elif storage.disk_free_bytes < _FULL_BYTES:
        remedy = "Expand the volume, or move other files, such as backups, off it."
        yield Finding("storage", "failed", detail, remedy)
    elif storage.disk_free_bytes < max(_MIN_FREE_BYTES, storage.database_bytes // 5):
        yield Finding(
            "storage",
            "warning",
            detail,
            "Expand the volume, or remove old jobs with `anvilmq queue clean`.",
        )
    else:
        yield Finding("storage", "ok", detail)
    if storage.waiting_dead_letters:
        detail = f"failed jobs that wait for their dead letters: {storage.waiting_dead_letters:,}"
        remedy = "The broker adds the letters while it has disk space, and keeps their jobs."
        yield Finding("letters", "warning", detail, remedy)
    if storage.deleted_failure_count:
        age = time_text.short(info.now_at_ms - storage.first_deleted_failure_at_ms)
        detail = (
            f"old failed jobs that were deleted for space in the last {age}: "
            f"{storage.deleted_failure_count:,}, from {', '.join(storage.deleted_failure_queues)}"
        )
        remedy = (
            "Their work was not done. Review the remaining ones with `anvilmq job list --state "
            "failed`, and retry or delete them."
        )
        yield Finding("failures", "warning", detail, remedy)
    if (
        storage.lost_transactions
        and (age_ms := info.now_at_ms - storage.lost_writes_at_ms) < _LOST_WRITES_SHOWN_MS
    ):
        cause, remedy = (
            ("a damaged write-ahead log", "check the disk")
            if storage.database_bytes
            else ("PostgreSQL", "use synchronous replication")
        )
        detail = f"{cause} lost at least {storage.lost_transactions:,} acknowledged transactions {time_text.short(age_ms)} ago"
        yield Finding("writes", "warning", detail, f"Add the missing jobs again, and {remedy}.")
    async for finding in check_backups(admin, info, storage):
        yield finding


async def _check_queues(now_ms: int, admin: Admin) -> AsyncIterator[Finding]:
    """Yield findings about unhealthy queues, blocked jobs, long waits in groups and absent
    workers.
    """
    request = ListQueuesRequest(count_due_as_waiting=True)
    queues = await fetch_all(admin.list_queues, request, lambda page: page.queues)
    conditions = {queue.queue: health.queue_conditions(queue) for queue in queues}
    for condition, (check, healthy_text, problem_text, remedy) in _QUEUE_CHECKS.items():
        affected = [name for name, current in conditions.items() if condition in current]
        if affected:
            advice = (
                _advise_on_workers(queues, affected, remedy) if condition == "no_worker" else remedy
            )
            yield Finding(check, "warning", f"{problem_text}: {list_names(affected)}", advice)
        elif healthy_text:  # A check without this text reports only problems.
            yield Finding(check, "ok", healthy_text)
    with_blocked_jobs = [queue for queue in queues if "blocked" in conditions[queue.queue]]
    for queue in with_blocked_jobs[:MAX_NAMES]:
        yield _blocked_job_warning(queue)
    with_held_groups = [queue for queue in queues if "group_held" in conditions[queue.queue]]
    for queue in with_held_groups[:MAX_NAMES]:
        yield _group_wait_warning(queue)
    kept = [job for queue in queues for job in await _jobs_in_restart_grace(admin, queue)]
    if kept:
        yield _restart_grace_warning(kept, now_ms)


def _advise_on_workers(queues: list[Queue], unserved: list[str], remedy: str) -> str:
    """Return the remedy for queues without workers. A dead-letter queue may not need one."""
    targets = health.dead_letter_targets(queues)
    with_dead_letters = [name for name in unserved if name in targets]
    if not with_dead_letters:
        return remedy
    advice = (
        f"The jobs in {list_names(with_dead_letters)} are dead letters. Fix their cause, and then "
        "run `anvilmq job redrive --queue QUEUE`."
    )
    return advice if with_dead_letters == unserved else f"{remedy} {advice}"


async def _jobs_in_restart_grace(admin: Admin, queue: Queue) -> list[Job]:
    if not queue.counts.active:
        return []
    request = ListJobsRequest(oldest_first=True, skip_total=True)
    request.filter.queue = queue.queue
    request.filter.states.append(JOB_STATE_ACTIVE)
    jobs = await fetch_all(admin.list_jobs, request, lambda page: page.jobs, _MAX_ACTIVE_JOBS)
    return [job for job in jobs if job.in_restart_grace]


def _restart_grace_warning(kept: list[Job], now_ms: int) -> Finding:
    """Return the warning for jobs that are kept for workers that have not returned since a
    restart.
    """
    names = [f"{job.job_id} in {job.queue}" for job in kept]
    workers = sorted({job.worker_id for job in kept})
    left_ms = max(0, max(job.lease_expires_at_ms for job in kept) - now_ms)
    return Finding(
        "restart",
        "warning",
        f"jobs wait for workers that have not returned since the broker's restart: {list_names(names)}",
        f"Check these workers: {list_names(workers)}. If they have exited, their jobs are released "
        f"when the restart grace period ends in {time_text.short(left_ms)}.",
    )


def _check_repairs(schedulers: list[Scheduler]) -> Iterator[Finding]:
    """Report the repairs that have stopped, and those that run while their schedule is overdue."""
    stopped = [one.name for one in schedulers if one.health.repair.state == REPAIR_STATE_STOPPED]
    running = [one for one in schedulers if one.health.repair.state == REPAIR_STATE_RUNNING]
    if stopped:
        remedy = (
            "Run `anvilmq schedule get NAME` to see the cause. Then repeat the repair, or dismiss "
            "it with `anvilmq schedule repair NAME --cancel`."
        )
        yield Finding("repairs", "warning", f"a repair has stopped: {list_names(stopped)}", remedy)
    if overdue := [one.name for one in running if one.health.overdue]:
        remedy = "Run `anvilmq schedule get NAME` to see what the repair is waiting for."
        detail = f"overdue during a repair: {list_names(overdue)}"
        yield Finding("repairs", "warning", detail, remedy)


def _check_undone_ticks(schedulers: list[Scheduler]) -> Iterator[Finding]:
    """Name the schedules with ticks that did not complete, even if their latest runs did."""
    serious = []
    occasional = []
    routine = []
    outcomes: set[str] = set()
    for scheduler in schedulers:
        text = f"{scheduler.name} ({undone_ticks.describe(scheduler)})"
        if undone_ticks.need_attention(scheduler):
            serious.append(text)
            outcomes.update(undone_ticks.counts(scheduler))
        elif not undone_ticks.are_routine(scheduler):
            occasional.append(text)
        elif undone_ticks.counts(scheduler):
            routine.append(text)
    if serious:
        command = "anvilmq schedule repair NAME --from DATE"
        if included := sorted(outcomes - {"failed"}):
            command += f" --include {','.join(included)}"
        remedy = (
            f"Run them with `{command}`, or use `anvilmq schedule mark-done` if they need no run."
        )
        yield Finding("ticks", "warning", f"not completed: {list_names(serious)}", remedy)
    if occasional:
        yield Finding("ticks", "ok", f"a few ticks did not complete: {list_names(occasional)}")
    if routine:
        yield Finding("ticks", "ok", f"only skipped or replaced: {list_names(routine)}")


def _blocked_job_warning(queue: Queue) -> Finding:
    """Return the warning for a queue with a job that is on hold, or is running but blocked."""
    blocked = queue.blocked
    if blocked.reason == "Held":
        explanation = f"Job {blocked.job_id} is held, because {blocked.message}"
        detail = f"at least one job is held: {queue.queue}"
    elif blocked.reason == "TimedOut":
        explanation = f"In job {blocked.job_id}, {blocked.message}."
        detail = f"a timed-out handler blocks its group: {queue.queue}"
    else:
        explanation = f"Its worker reports {job_reasons.describe_blocked(blocked)}"
        detail = f"a running job is blocked: {queue.queue}"
    return Finding("blocked", "warning", detail, explanation)


def _group_wait_warning(queue: Queue) -> Finding:
    """Return the warning for a queue in which one job keeps the rest of its group waiting."""
    wait = queue.group_wait
    detail = (
        f"jobs have waited {time_text.short(wait.age_ms)} behind job {wait.holder_job_id} "
        f"in group {wait.group_id!r}: {queue.queue}"
    )
    return Finding("groups", "warning", detail, f"Run `anvilmq job why {wait.holder_job_id}`.")


async def _check_schedules(
    info: system.GetServerInfoResponse, admin: Admin
) -> AsyncIterator[Finding]:
    request = ListSchedulersRequest()
    schedulers = await fetch_all(admin.list_schedulers, request, lambda page: page.schedulers)
    for finding in (*_check_repairs(schedulers), *_check_undone_ticks(schedulers)):
        yield finding
    has_unknown_ticks = False
    async for finding in check_unknown_ticks(info, admin, schedulers):
        has_unknown_ticks = True
        yield finding
    unhealthy = [
        scheduler.name
        for scheduler in schedulers
        if set(health.scheduler_conditions(scheduler)) - {"suspended", "repair_stopped"}
    ]
    if unhealthy:
        remedy = "Run `anvilmq schedule get NAME` to see the cause."
        if advice := next(filter(None, map(health.old_queue_advice, schedulers)), None):
            remedy += f" {advice}"
        yield Finding(
            "schedules", "warning", f"stopped or failing: {list_names(unhealthy)}", remedy
        )
    elif has_unknown_ticks or any(map(undone_ticks.need_attention, schedulers)):
        yield Finding("schedules", "ok", "no schedule is stopped or failing now")
    else:
        yield Finding("schedules", "ok", "no schedule reports a problem")


async def _check_templates(now_ms: int, admin: Admin) -> AsyncIterator[Finding]:
    """Yield each template's warnings, and the problems of runs that wait for its concurrency
    slots.
    """
    slot_lines = SlotLines(admin, now_ms)
    request = ListFlowTemplatesRequest()
    for template in await fetch_all(
        admin.list_flow_templates, request, lambda page: page.templates
    ):
        for warning in template.warnings:
            detail = f"{template.name}: {warning}"
            yield Finding("templates", "warning", detail, "Correct and apply the template.")
        if template.HasField("concurrency"):
            async for detail, remedy in slot_lines.problems(template.name):
                yield Finding("slots", "warning", detail, remedy)


async def _check_approvals(now_ms: int, admin: Admin) -> AsyncIterator[Finding]:
    """Yield a warning if approvals have gone unanswered for a long time."""
    request = ListApprovalsRequest()
    approvals = await fetch_all(admin.list_approvals, request, lambda page: page.approvals)
    old = old_approvals.select(approvals, now_ms)
    if not old:
        return
    names = [
        f"{approval.step} in flow {approval.flow_id} ({time_text.age(approval.started_at_ms, now_ms)})"
        for approval in old
    ]
    yield Finding(
        "approvals",
        "warning",
        f"unanswered for {old_approvals.MAX_WAIT_DAYS} days or more: {list_names(names)}",
        "Run `anvilmq flow approvals`, and approve or reject each one.",
    )
