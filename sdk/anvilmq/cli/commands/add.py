"""The command that adds one job."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import TYPE_CHECKING, Annotated, Unpack

import typer

from anvilmq.cli import exits
from anvilmq.cli.context import Cli
from anvilmq.cli.input import job_specs, values
from anvilmq.cli.input.job_specs import JobFlags
from anvilmq.cli.output.messages import describe_error

if TYPE_CHECKING:
    from anvilmq_proto.v1.types_pb2 import JobSpec


def add(
    cli: Cli,
    queue: Annotated[
        str, typer.Argument(metavar="QUEUE", help="The queue; its first job makes it.", show_default=False)
    ],
    name: Annotated[str, typer.Argument(metavar="NAME", help="Which handler it is for.", show_default=False)],
    *,
    data: Annotated[
        str | None,
        typer.Option(
            "-d", "--data", metavar="JSON|@FILE|-", help="The payload: JSON, a file, or stdin.", show_default=False
        ),
    ] = None,
    content_type: Annotated[
        str | None,
        typer.Option("--content-type", metavar="TYPE", help="Of the payload, if it is not JSON.", show_default=False),
    ] = None,
    wait: Annotated[
        bool, typer.Option("--wait", help="Wait for its end; print the result, exit with 1 if it fails.")
    ] = False,
    log: Annotated[bool, typer.Option("--log", help="With --wait: show what it logs, on stderr.")] = False,
    **flags: Unpack[JobFlags],
) -> Awaitable[int]:
    """Add one job, and print its id.

    \b
    anvilmq add images resize -d '{"url": "https://example.org/cat.png"}' --max-attempts 5

    What is not given is as the queue says, not as the definition in a program says: options that stand there are those
    of the jobs which that program adds.

    After a connection that broke in the middle the job may or may not have been added; with --idempotency-key the same
    command can be run again without adding it twice.
    """
    from anvilmq_proto.v1.types_pb2 import JobSpec

    if log and not wait:
        raise exits.UsageProblem("--log", "shows what happens during --wait; add that")
    content = content_type or ""
    spec = JobSpec(
        queue=queue,
        name=name,
        data=values.payload("--data", data, content, cli.terminal),
        content_type=content,
    )
    job_specs.from_flags(spec, flags)
    return _add(cli, spec, wait=wait, log=log)


async def _add(cli: Cli, spec: JobSpec, *, wait: bool, log: bool) -> int:
    from anvilmq.cli.operations.results import wait_and_print
    from anvilmq.errors import InvalidArgument
    from anvilmq_proto.v1.job_service_pb2 import AddJobRequest

    async with cli.admin() as admin:
        try:
            answer = await admin.add_job(AddJobRequest(job=spec))
        except InvalidArgument as error:
            if flag := next(filter(None, map(job_specs.flag_of, error.fields)), ""):
                raise exits.UsageProblem(flag, describe_error(error)) from error
            raise
        if answer.existing:
            cli.terminal.note(f"nothing was added: job {answer.job_id} has the key")
        elif wait:
            cli.terminal.note(f"added {answer.job_id}")
        if wait:
            return await wait_and_print(cli, admin, answer.job_id, log=log)
    cli.printer.ids([answer.job_id], answer)
    return exits.DONE
