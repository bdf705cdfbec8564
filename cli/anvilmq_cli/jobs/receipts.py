"""The `anvilmq receipt` commands. A receipt records which job holds an idempotency key."""

from typing import Annotated, Unpack

from anvilmq.rpc import proto_values
from anvilmq_cli import exits, pb
from anvilmq_cli.calls import paging
from anvilmq_cli.calls.paging import PageFlags
from anvilmq_cli.context import Cli
from anvilmq_cli.input.options import QueueName, argument, option
from anvilmq_cli.output.printer import View
from anvilmq_cli.output.tables import Column
from anvilmq_common import time_text

Name = Annotated[str, argument("NAME", "Job name.")]
Key = Annotated[str, argument("KEY", "Idempotency key.")]


async def list_receipts(
    cli: Cli,
    queue: QueueName,
    *,
    name: Annotated[
        str | None, option("--name NAME", "Only list receipts for jobs with this name.")
    ] = None,
    prefix: Annotated[
        str | None, option("--prefix TEXT", "Only list keys that start with this text.")
    ] = None,
    **flags: Unpack[PageFlags],
) -> None:
    """List a queue's receipts, sorted by job name and key."""
    request = pb.receipt.ListReceiptsRequest(queue=queue, name=name or "", key_prefix=prefix or "")
    async with cli.admin() as admin:
        listing = cli.printer.listing(_view(cli.now_ms()))
        await paging.print_pages(
            listing, flags, admin.list_receipts, request, lambda page: page.receipts
        )


async def get_receipt(cli: Cli, queue: QueueName, name: Name, key: Key) -> None:
    """Show which job holds a key and when the key expires."""
    async with cli.admin() as admin:
        request = pb.receipt.GetReceiptRequest(queue=queue, name=name, idempotency_key=key)
        response = await admin.get_receipt(request)
    cli.printer.one(response.receipt, _view(cli.now_ms()))


async def release(
    cli: Cli,
    queue: QueueName,
    name: Name,
    key: Key,
    *,
    job_id: Annotated[
        str, option("--job-id ID", "ID of the job that is expected to hold the key.")
    ],
) -> int:
    """Release a key if a specific job holds it.

    The job is not changed. The exit code is 4 if that job does not hold the key.
    """
    request = pb.receipt.ReleaseReceiptRequest(
        queue=queue, name=name, idempotency_key=key, expected_job_id=job_id
    )
    async with cli.admin() as admin:
        response = await admin.release_receipt(request)
    if not cli.printer.format.is_table:
        cli.printer.message(response)
    elif response.released:
        cli.terminal.note(f"released {key}")
    if response.released:
        return exits.SUCCESS
    holder = f"it is held by job {response.job_id}" if response.job_id else "it is not in use"
    cli.terminal.error(f"error: cannot release {key}: {holder}")
    return exits.CONFLICT


async def remove(cli: Cli, queue: QueueName, name: Name, key: Key) -> None:
    """Release a key regardless of which job holds it.

    The job is not changed, and the command succeeds even if the key is not in use. Repeating the
    command can release the key from a newer job, so prefer `receipt release` in scripts.
    """
    async with cli.admin() as admin:
        request = pb.receipt.DeleteReceiptRequest(queue=queue, name=name, idempotency_key=key)
        response = await admin.delete_receipt(request)
    if not cli.printer.format.is_table:
        cli.printer.message(response)
    elif response.deleted:
        cli.terminal.note(f"released {key} from job {response.job_id}")
    else:
        cli.terminal.note(f"{key} is not in use")


def _view(now_ms: int) -> View[pb.receipt.Receipt]:
    def mode(receipt: pb.receipt.Receipt) -> str:
        return proto_values.enum_label(pb.types.IdempotencyMode, receipt.mode).replace("_", "-")

    def state(receipt: pb.receipt.Receipt) -> str:
        return proto_values.enum_label(pb.types.JobState, receipt.job_state) or "removed"

    return View(
        columns=(
            Column("NAME", lambda receipt: receipt.name),
            Column("KEY", lambda receipt: receipt.idempotency_key),
            Column("JOB", lambda receipt: receipt.job_id),
            Column("STATE", state),
            Column("MODE", mode),
            Column("AGE", lambda receipt: time_text.age(receipt.created_at_ms, now_ms)),
            Column("EXPIRES", lambda receipt: time_text.iso(receipt.expires_at_ms), wide=True),
            Column("DIGEST", lambda receipt: receipt.digest, wide=True),
        ),
        details=lambda receipt: [
            ("Queue", receipt.queue),
            ("Name", receipt.name),
            ("Key", receipt.idempotency_key),
            ("Job", receipt.job_id),
            ("Job state", state(receipt)),
            ("Mode", mode(receipt)),
            ("Created", time_text.relative(receipt.created_at_ms, now_ms)),
            (
                "Expires",
                time_text.relative(receipt.expires_at_ms, now_ms) or "not until the job finishes",
            ),
            ("Digest", receipt.digest),
        ],
        name=lambda receipt: receipt.idempotency_key,
    )
