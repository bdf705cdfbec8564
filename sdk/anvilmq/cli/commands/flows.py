"""Commands about flows: trees of jobs."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import TYPE_CHECKING, Annotated, Any, Unpack

import typer

from anvilmq.cli import exits
from anvilmq.cli.context import Cli
from anvilmq.cli.input import values
from anvilmq.cli.operations import paging
from anvilmq.cli.operations.paging import PageFlags

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from anvilmq.admin import Admin
    from anvilmq_proto.v1.flow_service_pb2 import AddFlowResponse, GetFlowRequest
    from anvilmq_proto.v1.types_pb2 import FlowNode

FlowId = Annotated[
    str, typer.Argument(metavar="ID", help="The flow's id; that of any of its jobs does as well.", show_default=False)
]
RootId = Annotated[str, typer.Argument(metavar="ID", help="The flow's id.", show_default=False)]
Depth = Annotated[
    int | None,
    typer.Option("--depth", metavar="N", min=1, help="Levels; else 10, which is all of them.", show_default=False),
]
MaxChildren = Annotated[
    int | None,
    typer.Option(
        "--max-children", metavar="N", min=1, max=1_000, help="Of each job, in order; else 1000.", show_default=False
    ),
]
Parameter = Annotated[
    list[str] | None,
    typer.Option(
        "-p",
        "--param",
        metavar="NAME=VALUE",
        help="A parameter: text, or JSON where the template wants no string. May be repeated.",
        show_default=False,
    ),
]
Params = Annotated[
    str | None,
    typer.Option("--params", metavar="JSON|@FILE|-", help="All of them, as one JSON object.", show_default=False),
]


def add(
    cli: Cli,
    file: Annotated[str, typer.Argument(metavar="FILE|-", help="YAML or JSON; - is stdin.", show_default=False)],
    *,
    idempotency_key: Annotated[
        str | None,
        typer.Option(
            "--idempotency-key",
            metavar="KEY",
            help="Of the root: the same tree again gives the flow of the first.",
            show_default=False,
        ),
    ] = None,
    wait: Annotated[
        bool, typer.Option("--wait", help="Wait for the root; print its result, exit with 1 if it fails.")
    ] = False,
) -> Awaitable[int]:
    """Add the trees of a file, all or none, and print their ids.

    A tree is written as the nodes of a FlowTemplate: a list, each with name, parent, job and onFailure, a parent before
    its children. The first is the root, which runs last.

    \b
    nodes:
    - name: album
      job: {queue: albums, name: album}
    - name: cover
      parent: album
      onFailure: FailParent
      job: {queue: images, name: resize, data: {url: "https://example.org/cat.png"}}
    """
    from anvilmq.cli.input import flow_files
    from anvilmq.cli.input.documents import Problem

    trees: list[FlowNode] = []
    for entry in flow_files.read_trees(file, cli.terminal):
        if isinstance(entry.found, Problem):
            raise exits.UsageProblem("FILE", f"{entry.where}: {entry.found}")
        trees.append(entry.found)
    key = values.key("--idempotency-key", idempotency_key)
    if len(trees) > 1 and (wait or key):
        raise exits.UsageProblem("--wait, --idempotency-key", f"are for one tree; the file has {len(trees)}")
    if key:
        trees[0].job.idempotency_key = key
    return _add(cli, trees, wait=wait)


async def _add(cli: Cli, trees: list[FlowNode], *, wait: bool) -> int:
    from anvilmq_proto.v1.flow_service_pb2 import AddFlowBulkRequest

    async with cli.admin() as admin:
        if len(trees) > 1:
            answer = await admin.add_flow_bulk(AddFlowBulkRequest(roots=trees))
            cli.printer.ids([flow.flow_id for flow in answer.flows], answer)
            return exits.DONE
        added, met = await _add_one(admin, trees[0])
        return await _end(cli, admin, added.flow_id, added, met=met, wait=wait)


async def _add_one(admin: Admin, tree: FlowNode) -> tuple[AddFlowResponse, str]:
    """The flow, and by what an earlier one was met."""
    from anvilmq import errors
    from anvilmq_proto.v1.flow_service_pb2 import AddFlowRequest, AddFlowResponse

    try:
        return await admin.add_flow(AddFlowRequest(root=tree)), ""
    except errors.IdempotencyKeyReused as error:
        if error.metadata.get("same_request") != "true":
            raise
        return AddFlowResponse(flow_id=error.metadata["flow_id"]), "key"


async def run(
    cli: Cli,
    template: Annotated[str, typer.Argument(metavar="TEMPLATE", help="Its name.", show_default=False)],
    *,
    param: Parameter = None,
    params: Params = None,
    run_key: Annotated[
        str | None,
        typer.Option(
            "--run-key",
            metavar="KEY",
            help="The same template, parameters and key again give the same flow.",
            show_default=False,
        ),
    ] = None,
    header: Annotated[
        list[str] | None,
        typer.Option("--header", metavar="KEY=VALUE", help="Put on every job. May be repeated.", show_default=False),
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Check only, and print the tree.")] = False,
    wait: Annotated[
        bool, typer.Option("--wait", help="Wait for the root; print its result, exit with 1 if it fails.")
    ] = False,
) -> int:
    """Add the flow that a template makes with these parameters, and print its id.

    \b
    anvilmq flow run import-catalogue -p bucket=s3://drop -p day=2026-11-30 -p parts=8 --wait
    """
    from anvilmq.cli.operations import template_values
    from anvilmq_proto.v1.flow_template_service_pb2 import RunFlowTemplateRequest

    headers, key = values.pairs("--header", header), values.key("--run-key", run_key)
    async with cli.admin() as admin:
        given = await template_values.for_run(cli, admin, template, param, params)
        request = RunFlowTemplateRequest(
            template=template, parameters_json=given, run_key=key, headers=headers, dry_run=dry_run
        )
        answer = await admin.run_flow_template(request)
        if dry_run:
            template_values.print_tree(cli, answer.rendered)
            return exits.DONE
        return await _end(cli, admin, answer.flow_id, answer, met="run key" if answer.existing else "", wait=wait)


async def tree(
    cli: Cli,
    flow_id: FlowId,
    *,
    depth: Depth = None,
    max_children: MaxChildren = None,
    from_here: Annotated[bool, typer.Option("--from-here", help="Start at this job, not at the root.")] = False,
    unfolded: Annotated[bool, typer.Option("--all", help="Draw every job, also of more than 20 siblings.")] = False,
) -> None:
    """Draw a flow: each job with its state, what failed and why.

    Of more than 20 siblings those that failed or go on are drawn, the others counted.
    """
    from anvilmq.cli.operations import flow_watching

    async with cli.admin() as admin:
        answer = await admin.get_flow(_whole(flow_id, depth, max_children, from_root=not from_here))
    flow_watching.print_tree(cli, answer, fold=not unfolded)


async def watch(cli: Cli, flow_id: FlowId, *, depth: Depth = None, max_children: MaxChildren = None) -> int:
    """Draw a flow again and again until its root has ended, on a terminal; elsewhere tell how far it is.

    Exit code 0 when the root completed, 1 when it failed or was cancelled, 5 when --timeout is over; the flow goes on.
    """
    from anvilmq.cli.operations import flow_watching

    async with cli.admin() as admin:
        return await flow_watching.watch(cli, admin, _whole(flow_id, depth, max_children))


async def retry(
    cli: Cli,
    flow_id: RootId,
    *,
    reset_attempts: Annotated[
        bool, typer.Option("--reset-attempts", help="With all attempts again, not one more each.")
    ] = False,
) -> None:
    """Retry every job of a flow that failed or was cancelled, children first."""
    from anvilmq_proto.v1.flow_service_pb2 import RetryFlowRequest

    async with cli.admin() as admin:
        answer = await admin.retry_flow(RetryFlowRequest(flow_id=flow_id, reset_attempts=reset_attempts))
    _print_outcome(cli, answer, f"{answer.retried_count} retried", flow_id)


async def cancel(
    cli: Cli,
    flow_id: RootId,
    *,
    because: Annotated[
        str | None,
        typer.Option("--reason", metavar="TEXT", help="Why, kept with the jobs: at most 1 KiB.", show_default=False),
    ] = None,
) -> None:
    """Cancel every job of a flow that has not ended. The workers of active ones are told."""
    from anvilmq_proto.v1.flow_service_pb2 import CancelFlowRequest

    async with cli.admin() as admin:
        answer = await admin.cancel_flow(CancelFlowRequest(flow_id=flow_id, reason=because or ""))
    told = f", {answer.signalled_count} active, their workers are told" if answer.signalled_count else ""
    _print_outcome(cli, answer, f"{answer.cancelled_count} cancelled{told}", flow_id)


async def list_flows(
    cli: Cli,
    *,
    queue: Annotated[
        str | None, typer.Option("--queue", metavar="QUEUE", help="Those whose root is in it.", show_default=False)
    ] = None,
    template: Annotated[
        str | None, typer.Option("--template", metavar="NAME", help="Those that it made.", show_default=False)
    ] = None,
    state: Annotated[
        list[str] | None,
        typer.Option(
            "--state",
            metavar="A,B",
            help="Those whose root is in one of them. May be repeated.",
            show_default=False,
        ),
    ] = None,
    **flags: Unpack[PageFlags],
) -> None:
    """List flows by their roots, the newest first."""
    from anvilmq.cli.output import flow_views
    from anvilmq_proto.v1 import types_pb2
    from anvilmq_proto.v1.flow_service_pb2 import ListFlowsRequest

    words = values.listed_again("--state", state)
    names = [values.enum_name("--state", types_pb2.JobState, word) for word in words]
    request = ListFlowsRequest(queue=queue or "", template=template or "", root_states=names)
    async with cli.admin() as admin:
        listing = cli.printer.listing(flow_views.roots(cli.now_ms()))
        await paging.fill(listing, flags, admin.list_flows, request, lambda page: page.roots)


async def get_flow(cli: Cli, flow_id: RootId) -> int:
    """Show a flow in short: state of the root, how many jobs are in which state, times."""
    from anvilmq.cli.output import flow_views
    from anvilmq_proto.v1.flow_service_pb2 import BatchGetFlowsRequest

    async with cli.admin() as admin:
        answer = await admin.batch_get_flows(BatchGetFlowsRequest(flow_ids=[flow_id]))
    if not answer.flows:
        raise exits.Stopped(exits.NOT_FOUND, f"error: there is no flow {flow_id} (FLOW_NOT_FOUND)")
    cli.printer.one(answer.flows[0], flow_views.summary(cli.now_ms()))
    return exits.DONE


def _whole(flow_id: str, depth: int | None, max_children: int | None, *, from_root: bool = True) -> GetFlowRequest:
    from anvilmq_proto.v1.flow_service_pb2 import GetFlowRequest

    return GetFlowRequest(job_id=flow_id, from_root=from_root, depth=depth or 0, max_children=max_children or 1_000)


async def _end(cli: Cli, admin: Admin, flow_id: str, answer: Message, *, met: str, wait: bool) -> int:
    """The id, or the end of the root. met: what an earlier flow has that nothing was added for, "" when one was."""
    from anvilmq.cli.operations.results import wait_and_print

    if met:
        cli.terminal.note(f"nothing was added: flow {flow_id} has the {met}")
    elif wait:
        cli.terminal.note(f"added {flow_id}")
    if wait:
        return await wait_and_print(cli, admin, flow_id, log=False)
    cli.printer.ids([flow_id], answer)
    return exits.DONE


def _print_outcome(cli: Cli, answer: Any, told: str, flow_id: str) -> None:
    from anvilmq.cli.output.printer import Format, as_json

    if cli.printer.form is Format.NAME:
        cli.terminal.out(flow_id)
    elif cli.printer.form.is_for_people:
        cli.terminal.out(told)
    else:
        cli.printer.value(as_json(answer))
