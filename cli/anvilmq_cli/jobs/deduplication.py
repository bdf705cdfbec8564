"""The `anvilmq dedup` commands."""

from typing import Annotated

from anvilmq.rpc import proto_values
from anvilmq_cli import exits, pb
from anvilmq_cli.context import Cli
from anvilmq_cli.input.options import QueueName, argument, option
from anvilmq_cli.output.printer import View
from anvilmq_common import time_text

DeduplicationId = Annotated[str, argument("ID", "Deduplication ID.")]


async def get(cli: Cli, queue: QueueName, deduplication_id: DeduplicationId) -> None:
    """Show which job holds a deduplication ID, and for how long."""
    async with cli.admin() as admin:
        request = pb.queue.GetDeduplicationRequest(queue=queue, deduplication_id=deduplication_id)
        response = await admin.get_deduplication(request)
    details = [
        ("Job", response.job_id),
        ("Pending job", response.pending_job_id),
        (
            "Mode",
            proto_values.enum_label(pb.types.DeduplicationMode, response.mode).replace("_", "-"),
        ),
        (
            "Expires",
            time_text.relative(response.expires_at_ms, cli.now_ms()) or "when the job finishes",
        ),
    ]
    cli.printer.one(
        response, View(columns=(), details=lambda _: details, name=lambda _: response.job_id)
    )


async def release(
    cli: Cli,
    queue: QueueName,
    deduplication_id: DeduplicationId,
    *,
    job_id: Annotated[
        str | None, option("--job-id ID", "Release the ID only if this job holds it.")
    ] = None,
) -> int:
    """Release a deduplication ID so that the next add creates a job.

    No job is cancelled, and a pending keep-last job stops waiting. The command succeeds if the ID
    is not in use. The exit code is 4 if a job other than --job-id holds it.
    """
    if job_id == "":
        raise exits.UsageError("--job-id", "is empty; provide a job ID or omit the option")
    request = pb.queue.ReleaseDeduplicationRequest(
        queue=queue, deduplication_id=deduplication_id, expected_job_id=job_id
    )
    async with cli.admin() as admin:
        response = await admin.release_deduplication(request)
    if not cli.printer.format.is_table:
        cli.printer.message(response)
    if response.job_id:
        cli.terminal.error(
            f"error: cannot release {deduplication_id}: it is held by job {response.job_id}"
        )
        return exits.CONFLICT
    cli.terminal.note(
        f"released {deduplication_id}" if response.released else f"{deduplication_id} is not in use"
    )
    return exits.SUCCESS
