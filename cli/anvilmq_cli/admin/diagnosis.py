"""The checks that `anvilmq doctor` runs. They only read from the broker."""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterator
from functools import partial
from typing import Final

from anvilmq import __version__, errors
from anvilmq._transport.channel import is_local
from anvilmq.admin import Admin
from anvilmq.rpc.connection import Settings, proxy_variable, versions
from anvilmq_cli import exits
from anvilmq_cli.admin import gateway_checks, problem_findings
from anvilmq_cli.admin.backup_checks import check_backups
from anvilmq_cli.admin.findings import Finding, list_names
from anvilmq_cli.admin.restore_checks import check_restore
from anvilmq_cli.admin.slot_lines import SlotLines
from anvilmq_cli.admin.unknown_ticks import check_unknown_ticks
from anvilmq_cli.calls.paging import fetch_all
from anvilmq_cli.context import Cli, PoolReport
from anvilmq_cli.output.messages import describe_error
from anvilmq_common import time_text
from anvilmq_monitoring import undone_ticks
from anvilmq_monitoring.problems import listing, snapshot
from anvilmq_proto.v1 import system_service_pb2 as system
from anvilmq_proto.v1.flow_template_service_pb2 import ListFlowTemplatesRequest
from anvilmq_proto.v1.job_service_pb2 import ListJobsRequest
from anvilmq_proto.v1.queue_service_pb2 import Queue
from anvilmq_proto.v1.scheduler_service_pb2 import Scheduler
from anvilmq_proto.v1.types_pb2 import (
    JOB_STATE_ACTIVE,
    Job,
)

_MAX_CLOCK_SKEW_MS: Final = 2_000
_MIN_FREE_BYTES: Final = 256 << 20
_FULL_BYTES: Final = 4 << 20
_MAX_ACTIVE_JOBS: Final = 10_000
"""The number of each queue's oldest active jobs to examine."""
_SCOPE_REMEDY: Final = "Use a token with the read scope on all queues."
_NOT_READY_REMEDY: Final = "The broker has no active engine. Fetch /statusz from its HTTP port (9090 by default) to see the cause."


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
        (["workers", "attempts", "schedules"], partial(_check_work, info)),
        ([], partial(check_restore, info)),
        ([], partial(check_unknown_ticks, info)),
        ([], partial(_check_templates, info.now_at_ms)),
    ):
        try:
            async for finding in check(admin):
                yield finding
        except errors.PermissionDenied as error:
            for name in names:
                yield Finding(name, "skipped", describe_error(error), _SCOPE_REMEDY)
        except errors.Unimplemented:
            for name in names:
                yield Finding(
                    name, "skipped", "the broker does not support this check", "Upgrade the broker."
                )


def _check_configuration(info: system.GetServerInfoResponse) -> Iterator[Finding]:
    """Yield findings about the broker's version, limits, leader and durability."""
    if info.version == __version__:
        yield Finding("version", "ok", __version__)
    elif problem := versions.problem(info.version):
        yield Finding("version", "failed", problem, "Back up the broker, and then upgrade it.")
    else:
        remedy = "Upgrade the older one to use all features."
        yield Finding("version", "warning", f"client {__version__}, broker {info.version}", remedy)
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


async def _check_work(info: system.GetServerInfoResponse, admin: Admin) -> AsyncIterator[Finding]:
    """Yield the broker's problems, and the other findings that follow from the same state."""
    try:
        state = await snapshot.read(admin, info)
    except errors.PermissionDenied:
        # Every token can see that the broker is on hold, and the admin scope can read its storage.
        storage = await snapshot.read_storage(admin)
        state = snapshot.Snapshot(info, storage, queues=[], schedulers=[], approvals=[])
        for finding in problem_findings.of_problems(listing.find(state)):
            yield finding
        async for finding in _check_storage(admin, state):
            yield finding
        raise
    problems = listing.find(state)
    for finding in (
        *problem_findings.of_problems(problems),
        *problem_findings.of_healthy_checks(problems),
        *_mention_undone_ticks(state.schedulers),
    ):
        yield finding
    async for finding in _check_storage(admin, state):
        yield finding
    kept = [job for queue in state.queues for job in await _jobs_in_restart_grace(admin, queue)]
    if kept:
        yield _restart_grace_warning(kept, info.now_at_ms)


async def _check_storage(admin: Admin, state: snapshot.Snapshot) -> AsyncIterator[Finding]:
    """Yield the findings about the disk and the backups that the list of problems lacks."""
    if state.storage is None:
        yield Finding("storage", "skipped", "the token cannot read every queue", _SCOPE_REMEDY)
        return
    if not state.storage.disk_full:
        yield _check_space(state.storage)
    async for finding in check_backups(admin, state.info, state.storage):
        yield finding


def _check_space(storage: system.GetStorageInfoResponse) -> Finding:
    detail = (
        f"{storage.database_bytes >> 20:,} MiB used, {storage.disk_free_bytes >> 20:,} MiB free"
    )
    if not storage.database_bytes:
        return Finding("storage", "skipped", "this store does not use a data volume")
    if storage.disk_free_bytes < _FULL_BYTES:
        remedy = "Expand the volume, or move other files, such as backups, off it."
        return Finding("storage", "failed", detail, remedy)
    if storage.disk_free_bytes < max(_MIN_FREE_BYTES, storage.database_bytes // 5):
        remedy = "Expand the volume, or remove old jobs with `anvilmq queue clean`."
        return Finding("storage", "warning", detail, remedy)
    return Finding("storage", "ok", detail)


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


def _mention_undone_ticks(schedulers: list[Scheduler]) -> Iterator[Finding]:
    """Name the schedules whose undone ticks are too few or too ordinary to be a problem."""
    occasional = []
    routine = []
    for scheduler in schedulers:
        if undone_ticks.need_attention(scheduler) or not undone_ticks.counts(scheduler):
            continue
        text = f"{scheduler.name} ({undone_ticks.describe(scheduler)})"
        if undone_ticks.are_routine(scheduler):
            routine.append(text)
        else:
            occasional.append(text)
    if occasional:
        yield Finding("ticks", "ok", f"a few ticks did not complete: {list_names(occasional)}")
    if routine:
        yield Finding("ticks", "ok", f"only skipped or replaced: {list_names(routine)}")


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
