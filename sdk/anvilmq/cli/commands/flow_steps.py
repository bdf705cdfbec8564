"""The `anvilmq flow` commands that show and approve steps."""

from __future__ import annotations

from typing import Annotated

from anvilmq.cli import exits
from anvilmq.cli.commands.flows import FlowId
from anvilmq.cli.context import Cli
from anvilmq.cli.input import values
from anvilmq.cli.input.options import argument, option


async def steps(
    cli: Cli,
    flow_id: FlowId,
    *,
    unfolded: Annotated[bool, option("--all", "List every item of a loop, and not only failed ones.")] = False,
) -> None:
    """Show a flow in running order, with durations and a timeline.

    An arrow points from the steps that a step waits for. This works for both graphs and trees.
    """
    from anvilmq.cli.operations import flow_watching, step_lookup

    async with cli.admin() as admin:
        response = await step_lookup.fetch(admin, flow_id)
    flow_watching.print_tree(cli, response, fold=not unfolded, as_steps=True)


async def approve(
    cli: Cli,
    flow_id: FlowId,
    step: Annotated[
        str | None, argument("[STEP]", "Name of a signal step. Defaults to the only one that is waiting.")
    ] = None,
    *,
    data: Annotated[
        str | None,
        option(
            "-d --data JSON|@FILE|-", "The step's result. Use @FILE to read a file, or - for stdin. Defaults to true."
        ),
    ] = None,
) -> int:
    """Complete a step of a graph that waits for a signal.

    A step that you name can be approved before it starts. To reject a step instead, cancel it with `job cancel`.

    \b
    anvilmq flow approve "$FLOW_ID"
    anvilmq flow approve "$FLOW_ID" approve --data '{"by": "ops"}'
    """
    from anvilmq.cli.operations import step_lookup
    from anvilmq_proto.v1.job_service_pb2 import SignalJobRequest

    value = values.payload("--data", data, values.JSON_TYPE, cli.terminal)
    async with cli.admin() as admin:
        root = (await step_lookup.fetch(admin, flow_id)).root
        name = step or step_lookup.awaiting_signal(root)
        response = await admin.signal_job(SignalJobRequest(job_id=root.job.job_id, name=name, value=value))
    if cli.printer.format.is_table:
        cli.terminal.out(f"{name} {'was already ' if response.existing else ''}approved")
    else:
        cli.printer.value(cli.printer.as_json(response))
    return exits.SUCCESS
