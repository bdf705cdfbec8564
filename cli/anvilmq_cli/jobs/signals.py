"""The `anvilmq job signal` and `anvilmq job send` commands."""

import secrets
from typing import Annotated

from anvilmq_cli import exits, pb
from anvilmq_cli.context import Cli
from anvilmq_cli.input import job_ids, values
from anvilmq_cli.input.options import argument, option

Target = Annotated[
    str, argument("ID", "Job or flow ID. With --queue and --name, the job's idempotency key.")
]
Data = Annotated[
    str | None,
    option(
        "-d --data JSON|@FILE|-",
        "Value to send. Use @FILE to read a file, or - for stdin. Defaults to true.",
    ),
]
KeyQueue = Annotated[
    str | None, option("--queue QUEUE", "Queue of the job that has the idempotency key.")
]
KeyName = Annotated[
    str | None, option("--name NAME", "Name of the job that has the idempotency key.")
]


async def signal(
    cli: Cli,
    target: Target,
    signal_name: Annotated[str, argument("SIGNAL", "Name of the signal.")],
    *,
    data: Data = None,
    queue: KeyQueue = None,
    name: KeyName = None,
) -> int:
    """Send a signal to a job or a flow.

    The signal is stored, so it can be sent before the job waits for it. Repeating it has no effect.
    The exit code is 4 if the wait has already timed out.

    \b
    anvilmq job signal "$JOB_ID" picked-up --data '{"carrier": "DHL"}'
    anvilmq job signal order-17 picked-up --queue orders --name fulfil
    """
    return await _send(cli, target, signal_name, data=data, queue=queue, name=name, message_id="")


async def send(
    cli: Cli,
    target: Target,
    message: Annotated[str, argument("MESSAGE", "Name of the message.")],
    *,
    data: Data = None,
    message_id: Annotated[
        str | None,
        option("--message-id ID", "ID of the message. Sending the same ID again has no effect."),
    ] = None,
    queue: KeyQueue = None,
    name: KeyName = None,
) -> int:
    """Send a message to a job's durable handler.

    A job can receive many messages with the same name. Each `job.receive` in its handler consumes
    one, in order.

    \b
    anvilmq job send "$JOB_ID" approval --data '{"approved": true}'
    """
    if message_id is not None and not message_id:
        raise exits.UsageError("--message-id", "must not be empty")
    message_id = message_id or secrets.token_hex(12)
    return await _send(
        cli, target, message, data=data, queue=queue, name=name, message_id=message_id
    )


async def _send(
    cli: Cli,
    target: str,
    signal_name: str,
    *,
    data: str | None,
    queue: str | None,
    name: str | None,
    message_id: str,
) -> int:
    if (queue is None) != (name is None):
        raise exits.UsageError(
            "--name" if name is None else "--queue", "is required to find a job by its key"
        )
    value = b"" if data is None else values.json_text("--data", data, cli.terminal)
    request = pb.job.SignalJobRequest(name=signal_name, value=value)
    request.message_id = message_id
    if queue is None:
        request.job_id = job_ids.canonical(target)
    else:
        request.key.CopyFrom(
            pb.job.SignalJobRequest.KeyTarget(queue=queue, name=name, idempotency_key=target)
        )
    async with cli.admin() as admin:
        response = await admin.signal_job(request)
    if not cli.printer.format.is_table:
        cli.printer.message(response)
    elif response.late:
        cli.terminal.out(
            f"job {response.job_id} had already stopped waiting for {signal_name!r} after a timeout"
        )
    else:
        cli.terminal.out(
            f"job {response.job_id} {'had already ' if response.existing else ''}received {signal_name!r}"
        )
    return exits.CONFLICT if response.late else exits.SUCCESS
