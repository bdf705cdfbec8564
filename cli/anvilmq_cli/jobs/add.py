"""The `anvilmq add` command."""

from collections.abc import Awaitable
from typing import Annotated, Unpack

from anvilmq_cli import exits, pb
from anvilmq_cli.context import Cli
from anvilmq_cli.input import job_specs, values
from anvilmq_cli.input.job_specs import JobFlags
from anvilmq_cli.input.options import Log, Wait, argument, option


def add(
    cli: Cli,
    queue: Annotated[
        str, argument("QUEUE", "Queue to add the job to. It is created on first use.")
    ],
    name: Annotated[str, argument("NAME", "Job name, which selects the handler.")],
    *,
    data: Annotated[
        str | None,
        option("-d --data JSON|@FILE|-", "Job payload. Use @FILE to read a file, or - for stdin."),
    ] = None,
    content_type: Annotated[
        str | None, option("--content-type TYPE", "MIME type of the payload. Defaults to JSON.")
    ] = None,
    wait: Wait = False,
    log: Log = False,
    **flags: Unpack[JobFlags],
) -> Awaitable[int]:
    """Add a job and print its ID.

    \b
    anvilmq add images resize -d '{"url": "https://example.org/cat.png"}' --max-attempts 5

    Unset options use the queue's defaults. Of the options declared with @app.job, only max_attempts
    and attempt_timeout apply, and they take precedence over those defaults.

    If the connection fails, the job may or may not have been added. Use --idempotency-key to make
    it safe to retry.
    """
    if log and not wait:
        raise exits.UsageError("--log", "requires --wait")
    content = content_type or ""
    spec = pb.types.JobSpec(
        queue=queue,
        name=name,
        data=values.payload("--data", data, content, cli.terminal),
        content_type=content,
    )
    job_specs.from_flags(spec, flags, cli.now_ms())
    return _add(cli, spec, wait=wait, log=log)


async def _add(cli: Cli, spec: pb.types.JobSpec, *, wait: bool, log: bool) -> int:
    from anvilmq_cli.calls.results import wait_and_print

    async with cli.admin() as admin:
        with job_specs.naming_flags():
            response = await admin.add_job(pb.job.AddJobRequest(job=spec))
        if response.existing:
            names = {
                pb.types.MATCHED_BY_DEDUPLICATION: "deduplication ID",
                pb.types.MATCHED_BY_CUSTOM_ID: "custom ID",
            }
            match = names.get(response.matched_by, "idempotency key")
            cli.terminal.note(f"job {response.job_id} already exists with this {match}")
        elif response.replaced_job_id:
            cli.terminal.note(f"job {response.job_id} replaced {response.replaced_job_id}")
        elif wait:
            cli.terminal.note(f"added {response.job_id}")
        if wait:
            return await wait_and_print(cli, admin, response.job_id, log=log)
    cli.printer.ids([response.job_id], response)
    return exits.SUCCESS
