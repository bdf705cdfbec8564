"""The `anvilmq flow` commands that show, approve and reject steps."""

import re
from contextlib import suppress
from datetime import datetime
from typing import Annotated, Unpack

from anvilmq_cli import exits, pb
from anvilmq_cli.calls import paging
from anvilmq_cli.calls.paging import PageFlags
from anvilmq_cli.context import Cli
from anvilmq_cli.flows.commands import FlowId
from anvilmq_cli.input import values
from anvilmq_cli.input.options import argument, option

SignalStep = Annotated[
    str | None,
    argument(
        "[STEP]",
        "Name of a signal step, or a path such as deploy.approve. Defaults to the only one that is waiting.",
    ),
]
IfStartedAt = Annotated[
    str | None,
    option(
        "--if-started-at TIME",
        "Refuse if the step has been retried since `flow approvals ID` showed this time, because its inputs may differ.",
    ),
]


async def steps(
    cli: Cli,
    flow_id: FlowId,
    *,
    unfolded: Annotated[
        bool, option("--all", "List every item of a loop, and not only those that need attention.")
    ] = False,
) -> None:
    """Show a flow in running order, with durations and a timeline.

    An arrow points from the steps that a step waits for. This works for both graphs and trees.
    `-o name` lists the job ID of each step, and with --all also those inside loops and templates.
    """
    from anvilmq_cli.flows import flow_watching
    from anvilmq_cli.input import step_lookup
    from anvilmq_operations.descriptions import flow_steps

    async with cli.admin() as admin:
        response = await step_lookup.fetch(admin, flow_id)
    if cli.printer.format == "name":
        root = response.root
        if unfolded:
            listed = list(flow_steps.outline(root, fold=False))
        else:
            listed = flow_steps.in_running_order(root)
        for step in listed:
            cli.terminal.out(step.job.job_id)
        return
    flow_watching.print_tree(cli, response, fold=not unfolded, as_steps=True)


async def list_approvals(
    cli: Cli,
    flow_id: Annotated[
        str | None, argument("[ID]", "Show the approvals of this flow, with their data.")
    ] = None,
    *,
    queue: Annotated[
        str | None, option("--queue QUEUE", "Only list approvals that belong to this queue.")
    ] = None,
    **flags: Unpack[PageFlags],
) -> None:
    """List the steps that are waiting for approval.

    With an ID, it also shows the results of the steps before each approval, and the payloads of the
    steps after it.
    """
    from anvilmq_cli.flows import approval_views

    request = pb.flow.ListApprovalsRequest(
        queue=queue or "", job_id=flow_id or "", include_data=bool(flow_id)
    )
    async with cli.admin() as admin:
        view = approval_views.view(cli.now_ms())
        listing = cli.printer.listing(view, detailed=bool(flow_id))
        await paging.print_pages(
            listing, flags, admin.list_approvals, request, lambda page: page.approvals
        )


async def approve(
    cli: Cli,
    flow_id: FlowId,
    step: SignalStep = None,
    *,
    data: Annotated[
        str | None,
        option(
            "-d --data JSON|@FILE|-",
            "The step's result. Use @FILE to read a file, or - for stdin. Defaults to true.",
        ),
    ] = None,
    if_started_at: IfStartedAt = None,
) -> int:
    """Complete a step of a graph that waits for a signal.

    A step that you name can be approved before it starts. The data must not be `false`. To
    reject it, use `flow reject`.

    \b
    anvilmq flow approve "$FLOW_ID"
    anvilmq flow approve "$FLOW_ID" approve --data '{"by": "ops"}'
    """
    value = b"true" if data is None else values.json_text("--data", data, cli.terminal)
    request = pb.flow.DecideApprovalRequest(approve_json=value.decode())
    return await _decide(cli, flow_id, step, if_started_at, request)


async def reject(
    cli: Cli,
    flow_id: FlowId,
    step: SignalStep = None,
    *,
    reason: Annotated[str, option("--reason TEXT", "Reason to record on the step.")] = "rejected",
    if_started_at: IfStartedAt = None,
) -> int:
    """Cancel a step of a graph that waits for a signal.

    The steps that need it are skipped, those with `runIf: Failed` run, and the flow fails unless
    the step is optional.

    \b
    anvilmq flow reject "$FLOW_ID" --reason "the totals are wrong"
    """
    request = pb.flow.DecideApprovalRequest(reject_reason=reason)
    return await _decide(cli, flow_id, step, if_started_at, request)


async def _decide(
    cli: Cli,
    flow_id: str,
    step: str | None,
    started_at: str | None,
    request: pb.flow.DecideApprovalRequest,
) -> int:
    """Send the approval or rejection in `request`, and print the outcome.

    The broker refuses the decision if the step has been retried since `started_at`. If `step` is
    None, the decision applies to the only step that is waiting.
    """
    from anvilmq_cli.input import step_lookup

    if started_at is not None:
        request.if_started_at_ms = _start_time_ms(started_at)
    async with cli.admin() as admin:
        root = (await step_lookup.fetch(admin, flow_id)).root
        request.job_id = root.job.job_id
        request.step = step or step_lookup.awaiting_signal(root)
        response = await admin.decide_approval(request)
    if cli.printer.format.is_table:
        outcome = "approved" if request.HasField("approve_json") else "rejected"
        cli.terminal.out(f"{request.step} {'was already ' if response.existing else ''}{outcome}")
    else:
        cli.printer.message(response)
    return exits.SUCCESS


def _start_time_ms(text: str) -> int:
    """Parse --if-started-at, which is either Unix milliseconds or an ISO 8601 time with a UTC
    offset.
    """
    if re.fullmatch("[1-9][0-9]{0,14}", text):
        return int(text)
    with suppress(ValueError):
        moment = datetime.fromisoformat(text)
        if moment.tzinfo is not None and moment.timestamp() > 0:
            return round(moment.timestamp() * 1_000)
    raise exits.UsageError(
        "--if-started-at", f"must be the time that `anvilmq flow approvals ID` shows, got {text!r}"
    )
