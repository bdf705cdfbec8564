"""Prints a job's result, failure reason and log."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anvilmq.rpc import proto_values
from anvilmq_cli import exits
from anvilmq_cli.calls.retrying import Retrier
from anvilmq_cli.calls.waiting import LogReader, Waiter
from anvilmq_cli.output import job_views
from anvilmq_common import time_text
from anvilmq_proto.v1 import types_pb2 as types

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq_cli.context import Cli


async def wait_and_print(cli: Cli, admin: Admin, job_id: str, *, log: bool) -> int:
    """Wait for a job and print its outcome. Return the exit code."""
    waiter = create_waiter(cli, admin)
    reader = LogReader(admin, job_id)

    async def show() -> None:
        for line in await reader.read():
            cli.terminal.error(log_text(line))

    return print_outcome(cli, await waiter.wait(job_id, show if log else None))


async def print_log(cli: Cli, admin: Admin, job_id: str, *, follow: bool) -> None:
    """Print a job's log to stdout. With `follow`, continue until the job finishes."""
    reader = LogReader(admin, job_id)

    async def show() -> None:
        for line in await reader.read():
            if cli.printer.format.is_table:
                cli.terminal.out(log_text(line))
            else:
                cli.printer.message(line)
        cli.terminal.flush()

    if follow:
        await create_waiter(cli, admin).wait(job_id, show)
    else:
        await show()
    if reader.is_empty:
        cli.terminal.note(
            f"job {job_id} has no log lines; a Python handler writes them with job.log, "
            "or adds anvilmq.JobLogHandler() to its logger"
        )


def create_waiter(cli: Cli, admin: Admin) -> Waiter:
    """Create a waiter that honours --timeout."""
    return Waiter(
        admin, cli.clock, Retrier(cli.clock, cli.terminal.note), timeout_s=cli.connection.timeout_s
    )


def print_outcome(cli: Cli, job: types.Job) -> int:
    """Print a finished job's result, or the whole job in JSON and YAML output. Return the exit
    code.
    """
    problem = proto_values.unavailable_result(job)
    if not cli.printer.format.is_table:
        cli.printer.one(job, job_views.view(cli.now_ms()))
    elif job.result and not problem:
        cli.terminal.out_bytes(job.result)
    if job.state == types.JOB_STATE_COMPLETED:
        if problem:
            cli.terminal.error(f"job {job.job_id} completed, but {problem}")
            return exits.FAILED
        return exits.SUCCESS
    reason = proto_values.enum_label(types.FinishReason, job.finish_reason)
    why = job.finish_message or job_views.last_error(job)
    cli.terminal.error(
        ": ".join(
            part for part in (f"job {job.job_id} {job_views.state_text(job)}", reason, why) if part
        )
    )
    return exits.FAILED


def log_text(line: types.JobLogLine) -> str:
    """Format a log line with its time, level and attempt number."""
    return f"{time_text.iso(line.at_ms)} {line.level or '-'} [{line.attempt}] {line.line}"
