"""The `anvilmq flow` commands."""

from __future__ import annotations

import re
from collections.abc import Awaitable
from typing import TYPE_CHECKING, Annotated, Any, Unpack

from anvilmq_cli import exits, pb
from anvilmq_cli.calls import paging
from anvilmq_cli.calls.paging import PageFlags
from anvilmq_cli.context import Cli
from anvilmq_cli.input import times, values
from anvilmq_cli.input.options import (
    CancelReason,
    DryRun,
    File,
    SkipCompensation,
    Wait,
    Yes,
    argument,
    option,
)
from anvilmq_cli.output.messages import describe_error
from anvilmq_cli.output.printer import Format

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from anvilmq.admin import Admin
    from anvilmq_cli.input.documents import ParsedDocument

FlowId = Annotated[
    str,
    argument(
        "ID", "ID of the flow or of any job in it. In kubectl and dev, also a FlowRun's name."
    ),
]
RootId = Annotated[str, argument("ID", "Flow ID. In kubectl and dev, also a FlowRun's name.")]
Depth = Annotated[
    int | None, option("--depth N", "Number of levels to show. Defaults to 10.", min=1)
]
MaxChildren = Annotated[
    int | None,
    option(
        "--max-children N",
        "Maximum number of children to fetch per job. Defaults to 1000.",
        min=1,
        max=1_000,
    ),
]
Parameter = Annotated[
    list[str] | None,
    option(
        "-p --param NAME=VALUE",
        "Template parameter. The value is parsed as JSON unless the parameter is a string. Can be repeated.",
    ),
]
Params = Annotated[
    str | None, option("--params JSON|@FILE|-", "Template parameters as one JSON object.")
]


def add(
    cli: Cli,
    file: File,
    *,
    idempotency_key: Annotated[
        str | None,
        option(
            "--idempotency-key KEY",
            "Return the existing flow if it was already added with this key.",
        ),
    ] = None,
    wait: Wait = False,
) -> Awaitable[int]:
    """Add the flows in a file and print their IDs.

    The flows are added atomically. As in a FlowTemplate, each flow is a list of steps or a list of
    nodes. Steps can depend on each other and use each other's results:

    \b
    steps:
    - name: list
      job: {queue: albums, name: list}
    - name: resize
      forEach: $(steps.list.result)
      job: {queue: images, name: resize, data: {url: $(item)}}

    Nodes form a tree, with parents listed before their children. The first node is the root, which
    runs last.

    \b
    nodes:
    - name: album
      job: {queue: albums, name: album}
    - name: cover
      parent: album
      job: {queue: images, name: resize, data: {url: "https://example.org/cat.png"}}
    """
    from anvilmq_cli.flows import flow_files
    from anvilmq_cli.input import documents
    from anvilmq_manifests.specs import ManifestError

    trees: list[pb.types.FlowNode] = []
    entries = documents.read([file], cli.terminal, flow_files.to_tree)
    for entry in entries:
        if isinstance(entry.value, ManifestError):
            raise exits.UsageError("", f"{entry.where}: {entry.value}")
        trees.append(entry.value)
    key = values.key("--idempotency-key", idempotency_key)
    if len(trees) > 1 and (wait or key):
        raise exits.UsageError(
            "--wait, --idempotency-key",
            f"can only be used with a single flow, but the file has {len(trees)}",
        )
    if key:
        (trees[0].graph if trees[0].HasField("graph") else trees[0].job).idempotency_key = key
    return _add(cli, entries, trees, wait=wait)


async def _add(
    cli: Cli,
    entries: list[ParsedDocument[pb.types.FlowNode]],
    trees: list[pb.types.FlowNode],
    *,
    wait: bool,
) -> int:
    from anvilmq import errors

    async with cli.admin() as admin:
        try:
            if len(trees) > 1:
                response = await admin.add_flow_bulk(pb.flow.AddFlowBulkRequest(roots=trees))
                cli.printer.ids([flow.flow_id for flow in response.flows], response)
                return exits.SUCCESS
            added, matched_by = await _add_one(admin, trees[0])
        except errors.InvalidArgument as error:
            message = describe_error(error)
            if path := re.match(r"root(?:s\[(\d+)\])?(?=[.:])", message):
                entry = entries[int(path[1] or 0)]
                raise exits.UsageError(
                    entry.where, entry.explain(message.replace(path[0], "root", 1))
                ) from error
            raise
        return await _report_flow(
            cli, admin, added.flow_id, added, matched_by=matched_by, wait=wait
        )


async def _add_one(admin: Admin, tree: pb.types.FlowNode) -> tuple[pb.flow.AddFlowResponse, str]:
    """Add a flow. Return the response, and "idempotency key" if the flow already existed or "" if
    it is new.
    """
    from anvilmq import errors

    try:
        return await admin.add_flow(pb.flow.AddFlowRequest(root=tree)), ""
    except errors.IdempotencyKeyReused as error:
        if error.metadata.get("same_request") != "true":
            raise
        return pb.flow.AddFlowResponse(
            flow_id=error.metadata["flow_id"] or error.metadata["job_id"]
        ), "idempotency key"


async def run(
    cli: Cli,
    template: Annotated[str, argument("TEMPLATE", "Template name.")],
    *,
    param: Parameter = None,
    params: Params = None,
    run_key: Annotated[
        str | None,
        option(
            "--run-key KEY",
            "Idempotency key. Return the existing flow if this template already ran with the same key and parameters.",
        ),
    ] = None,
    header: Annotated[
        list[str] | None,
        option("--header KEY=VALUE", "Header to set on every job. Can be repeated."),
    ] = None,
    template_version: Annotated[
        str | None,
        option("--template-version VERSION", "Start and retry the flow only under this version."),
    ] = None,
    at: Annotated[
        str | None,
        option(
            "--at TIME",
            "Date or time to use for $(run.time) and $(run.date). The run still starts now.",
        ),
    ] = None,
    time_zone: Annotated[
        str | None,
        option(
            "--time-zone ZONE",
            "Time zone of $(run.date), and of --at if it has no UTC offset. Defaults to UTC.",
        ),
    ] = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    wait: Wait = False,
) -> int:
    """Start a flow from a template and print its ID.

    On a terminal, the command asks first if the run may repeat a tick or another run of its date.

    \b
    anvilmq flow run import-catalogue -p bucket=s3://drop -p day=2026-11-30 -p parts=8 --wait
    """
    from anvilmq_cli.calls import consent, template_parameters
    from anvilmq_cli.flows import template_values

    headers = values.pairs("--header", header)
    key = values.key("--run-key", run_key)
    run_time_ms = template_values.run_time_ms(at, time_zone, cli.now_ms())
    async with cli.admin() as admin:
        parameters_json = await template_parameters.for_run(cli, admin, template, param, params)
        request = pb.template.RunFlowTemplateRequest(
            template=template,
            parameters_json=parameters_json,
            run_key=key,
            headers=headers,
            dry_run=dry_run,
            version=template_version,
            run_time_ms=run_time_ms,
            time_zone=time_zone,
        )
        with template_values.errors_named_by_flag(param, params):
            if dry_run or yes or not cli.terminal.stdin.isatty():
                response = await admin.run_flow_template(request)
            else:
                response = await consent.start_run(
                    cli.terminal, admin, admin.run_flow_template, request, time_zone or "UTC"
                )
        for warning in response.warnings:
            cli.terminal.error(f"warning: {warning}")
        if dry_run:
            template_values.print_tree(cli, response.rendered)
            return exits.SUCCESS
        return await _report_flow(
            cli,
            admin,
            response.flow_id,
            response,
            matched_by="run key" if response.existing else "",
            wait=wait,
        )


async def tree(
    cli: Cli,
    flow_id: FlowId,
    *,
    depth: Depth = None,
    max_children: MaxChildren = None,
    from_here: Annotated[
        bool, option("--from-here", "Show only the subtree that starts at the given job.")
    ] = False,
    unfolded: Annotated[
        bool, option("--all", "Show every job, even when a parent has more than 20 children.")
    ] = False,
) -> None:
    """Show a flow as a tree of jobs and their states.

    If a job has more than 20 children, failed and unfinished ones take precedence and the rest are
    summarized. A graph is shown as in `flow steps`.
    """
    from anvilmq_cli.flows import flow_watching

    async with cli.admin() as admin:
        response = await admin.get_flow(
            _tree_request(flow_id, depth, max_children, from_root=not from_here)
        )
    flow_watching.print_tree(cli, response, fold=not unfolded)


async def watch(
    cli: Cli, flow_id: FlowId, *, depth: Depth = None, max_children: MaxChildren = None
) -> int:
    """Show a flow's progress until it finishes.

    On a terminal, the tree is redrawn every second. The exit code is 0 if the flow completed, 1 if
    it failed or was cancelled, and 5 if --timeout expired. The flow keeps running after a timeout.
    """
    from anvilmq_cli.flows import flow_watching

    async with cli.admin() as admin:
        return await flow_watching.watch(cli, admin, _tree_request(flow_id, depth, max_children))


async def cancel(
    cli: Cli,
    flow_id: RootId,
    *,
    reason: CancelReason = None,
    force: SkipCompensation = False,
) -> None:
    """Cancel a flow's unfinished jobs. Workers are asked to stop the active ones."""
    async with cli.admin() as admin:
        request = pb.flow.CancelFlowRequest(flow_id=flow_id, reason=reason or "", force=force)
        response = await admin.cancel_flow(request)
    stopping = f", {response.signalled_count} asked to stop" if response.signalled_count else ""
    print_outcome(cli, response, f"{response.cancelled_count} cancelled{stopping}", flow_id)


async def list_flows(
    cli: Cli,
    *,
    queue: Annotated[
        str | None, option("--queue QUEUE", "Only list flows whose root job is in this queue.")
    ] = None,
    template: Annotated[
        str | None, option("--template NAME", "Only list flows created from this template.")
    ] = None,
    state: Annotated[
        list[str] | None,
        option(
            "--state A,B",
            "Only list flows whose root job is in one of these states. `running` matches every unfinished flow. "
            "Can be repeated.",
        ),
    ] = None,
    awaiting_approval: Annotated[
        bool,
        option("--awaiting-approval", "Only list flows with a step that is waiting for approval."),
    ] = False,
    since: Annotated[
        str | None,
        option("--since TIME", "Only list flows newer than this time or age, such as 2h."),
    ] = None,
    before: Annotated[
        str | None,
        option("--before TIME", "Only list flows older than this time or age, such as 7d."),
    ] = None,
    **flags: Unpack[PageFlags],
) -> None:
    """List flows, newest first."""
    from anvilmq.management import run_times
    from anvilmq_cli.flows import views
    from anvilmq_operations.descriptions import failed_steps, flow_steps, run_parameters

    words = values.split_lists("--state", state)
    names = [
        values.enum_name("--state", pb.types.JobState, word) for word in words if word != "running"
    ]
    request = pb.flow.ListFlowsRequest(
        queue=queue or "",
        template=template or "",
        root_states=names,
        awaiting_approval=awaiting_approval,
    )
    if "running" in words:
        request.root_states.extend(flow_steps.RUNNING_STATES)
    # A bound of 0 would mean no bound, so a very large age is clamped to 1 ms after the epoch.
    if since is not None:
        request.created_after_at_ms = times.bound_ms("--since", since, cli.now_ms())
    if before is not None:
        request.created_before_at_ms = times.bound_ms("--before", before, cli.now_ms())
    labels: dict[str, str] = {}
    times_by_flow: dict[str, str] = {}
    failed_by_flow: dict[str, str] = {}

    async def list_page(request: pb.flow.ListFlowsRequest) -> pb.flow.ListFlowsResponse:
        """Fetch a page. For a table, also add its flows' details to the dicts that the view
        reads.
        """
        page = await admin.list_flows(request)
        if cli.printer.format.is_table:
            summaries = await run_parameters.fetch(admin, [job.job_id for job in page.roots])
            labels.update(run_parameters.labels(summaries))
            times_by_flow.update(run_times.by_flow(summaries))
            failed_by_flow.update(await failed_steps.fetch_labels(admin, page.roots))
        return page

    async with cli.admin() as admin:
        listing = cli.printer.listing(
            views.roots(cli.now_ms(), labels, times_by_flow, failed_by_flow)
        )
        await paging.print_pages(listing, flags, list_page, request, lambda page: page.roots)


async def get_flow(cli: Cli, flow_id: RootId) -> int:
    """Show a flow's state, parameters, job counts and timestamps."""
    from anvilmq_cli.flows import views
    from anvilmq_operations.descriptions import run_parameters

    async with cli.admin() as admin:
        response = await admin.batch_get_flows(pb.flow.BatchGetFlowsRequest(flow_ids=[flow_id]))
        if not response.flows:
            raise exits.CommandExit(
                exits.NOT_FOUND, f"error: flow {flow_id} not found (FLOW_NOT_FOUND)"
            )
        # The first response has the job counts. This one has the run's template, its time and its
        # full parameters.
        request = pb.flow.GetFlowRequest(job_id=flow_id, depth=1, include_source=True)
        source = await admin.get_flow(request)
    flow = response.flows[0]
    flow.template = source.template
    flow.template_version = source.template_version
    if source.HasField("run_time"):
        flow.run_time.CopyFrom(source.run_time)
    flow.defaults.update(run_parameters.split(source.defaults_json))
    flow.parameters.update(run_parameters.split(source.parameters_json))
    cli.printer.one(flow, views.summary(cli.now_ms(), source.root.job))
    return exits.SUCCESS


def _tree_request(
    flow_id: str, depth: int | None, max_children: int | None, *, from_root: bool = True
) -> pb.flow.GetFlowRequest:
    return pb.flow.GetFlowRequest(
        job_id=flow_id, from_root=from_root, depth=depth or 0, max_children=max_children or 1_000
    )


async def _report_flow(
    cli: Cli, admin: Admin, flow_id: str, response: Message, *, matched_by: str, wait: bool
) -> int:
    """Print the flow's ID, or wait for its result. `matched_by` is empty unless the flow already
    existed.
    """
    from anvilmq_cli.calls.results import wait_and_print

    if matched_by:
        cli.terminal.note(f"flow {flow_id} already exists with this {matched_by}")
    elif wait:
        cli.terminal.note(f"added {flow_id}")
    if wait:
        return await wait_and_print(cli, admin, flow_id, log=False)
    cli.printer.ids([flow_id], response)
    return exits.SUCCESS


def print_outcome(cli: Cli, response: Any, summary: str, flow_id: str) -> None:
    """Print the response to a cancellation or a retry."""
    if cli.printer.format is Format.NAME:
        cli.terminal.out(flow_id)
    elif cli.printer.format.is_table:
        cli.terminal.out(summary)
    else:
        cli.printer.message(response)
