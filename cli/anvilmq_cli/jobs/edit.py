"""The `anvilmq job edit` command."""

from collections.abc import Awaitable
from typing import Annotated, TypedDict, Unpack

from anvilmq_cli import exits, pb
from anvilmq_cli.context import Cli
from anvilmq_cli.input import job_specs, times, values
from anvilmq_cli.input.options import option
from anvilmq_cli.jobs.commands import JobId


class EditFlags(TypedDict):
    """The fields to change."""

    data: Annotated[
        str | None,
        option("-d --data JSON|@FILE|-", "New payload. Use @FILE to read a file, or - for stdin."),
    ]
    content_type: Annotated[
        str | None,
        option("--content-type TYPE", "New MIME type. Defaults to JSON if you set --data."),
    ]
    priority: Annotated[
        int | None,
        option("--priority N", "New priority. Lower numbers run first.", min=0, max=2_097_151),
    ]
    lifo: Annotated[
        bool,
        option("--lifo", "With --priority, run before the other jobs that have that priority."),
    ]
    delay: Annotated[str | None, option("--delay DURATION", "New delay, measured from now.")]
    run_at: Annotated[
        str | None, option("--run-at TIME", "New start time, such as 2030-01-31T09:30:00Z.")
    ]


def edit(cli: Cli, job_id: JobId, **flags: Unpack[EditFlags]) -> Awaitable[None]:
    """Change a job's payload, priority or start time.

    The job must be waiting to run. You can also change the payload of a failed or cancelled job
    before you retry it. The command prints the updated job.

    \b
    anvilmq job edit "$JOB_ID" --priority 0 --lifo
    """
    if all(value is None or value is False for value in flags.values()):
        raise exits.UsageError(
            "", "set at least one of --data, --content-type, --priority, --delay and --run-at"
        )
    if flags["delay"] is not None and flags["run_at"] is not None:
        raise exits.UsageError("--run-at", "cannot be combined with --delay")
    request = pb.job.UpdateJobRequest(
        job_id=job_id,
        content_type=flags["content_type"],
        priority=flags["priority"],
        lifo=flags["lifo"],
    )
    if flags["data"] is not None:
        request.content_type = request.content_type or values.JSON_TYPE
        request.data = values.payload("--data", flags["data"], request.content_type, cli.terminal)
    if flags["delay"] is not None:
        request.delay_ms = times.duration_ms("--delay", flags["delay"])
    if flags["run_at"] is not None:
        request.run_at_ms = times.timestamp_ms(
            "--run-at", flags["run_at"], cli.now_ms(), looks_ahead=True
        )
    return _update(cli, request)


async def _update(cli: Cli, request: pb.job.UpdateJobRequest) -> None:
    from anvilmq_cli.output import job_views

    async with cli.admin() as admin:
        with job_specs.naming_flags():
            response = await admin.update_job(request)
    cli.printer.one(response.job, job_views.view(cli.now_ms()))
