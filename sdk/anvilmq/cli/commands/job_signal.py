"""The `anvilmq job signal` command."""

from __future__ import annotations

from typing import Annotated

from anvilmq.cli import exits
from anvilmq.cli.context import Cli
from anvilmq.cli.input import values
from anvilmq.cli.input.options import argument, option


async def signal(
    cli: Cli,
    target: Annotated[str, argument("ID", "Job or flow ID. With --queue and --name, the job's idempotency key.")],
    signal_name: Annotated[str, argument("SIGNAL", "Name of the signal.")],
    *,
    data: Annotated[
        str | None,
        option(
            "-d --data JSON|@FILE|-", "Value of the signal. Use @FILE to read a file, or - for stdin. Defaults to true."
        ),
    ] = None,
    queue: Annotated[str | None, option("--queue QUEUE", "Queue of the job that has the idempotency key.")] = None,
    name: Annotated[str | None, option("--name NAME", "Name of the job that has the idempotency key.")] = None,
) -> int:
    """Send a signal to a job or a flow.

    The signal is stored, so it can be sent before the job waits for it. Repeating it has no effect. The exit code is 4
    if the wait has already timed out.

    \b
    anvilmq job signal "$JOB_ID" picked-up --data '{"carrier": "DHL"}'
    anvilmq job signal order-17 picked-up --queue orders --name fulfil
    """
    from anvilmq_proto.v1.job_service_pb2 import SignalJobRequest

    if (queue is None) != (name is None):
        raise exits.UsageError("--name" if name is None else "--queue", "is required to find a job by its key")
    request = SignalJobRequest(name=signal_name, value=values.payload("--data", data, values.JSON_TYPE, cli.terminal))
    if queue is None:
        request.job_id = target
    else:
        request.key.CopyFrom(SignalJobRequest.KeyTarget(queue=queue, name=name, idempotency_key=target))
    async with cli.admin() as admin:
        response = await admin.signal_job(request)
    if not cli.printer.format.is_table:
        cli.printer.value(cli.printer.as_json(response))
    elif response.late:
        cli.terminal.out(f"job {response.job_id} had already stopped waiting for {signal_name!r} after a timeout")
    else:
        cli.terminal.out(f"job {response.job_id} {'had already ' if response.existing else ''}received {signal_name!r}")
    return exits.CONFLICT if response.late else exits.SUCCESS
