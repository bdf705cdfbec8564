"""Shows a flow's progress as a live tree on a terminal, or as a line every five seconds
otherwise.
"""

from __future__ import annotations

import shutil
from collections import Counter
from typing import TYPE_CHECKING, Final, Self

from anvilmq.management import job_reasons
from anvilmq_cli import exits
from anvilmq_cli.calls.results import create_waiter
from anvilmq_cli.flows import graph_views, tree_views, views
from anvilmq_cli.output import tables
from anvilmq_cli.output.terminal import escape_controls
from anvilmq_operations.descriptions import flow_steps
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.flow_service_pb2 import GetFlowRequest, GetFlowResponse

if TYPE_CHECKING:
    import rich.live

    from anvilmq.admin import Admin
    from anvilmq_cli.context import Cli

REPORT_INTERVAL_S: Final = 5.0


async def watch(cli: Cli, admin: Admin, request: GetFlowRequest) -> int:
    """Follow a flow until it finishes. Return exit code 0 if it completed, or 1 otherwise."""
    first = await admin.get_flow(request)
    root_id = first.root.job.job_id
    with _LiveProgress(cli) as view:
        view.show(first)

        async def refresh() -> None:
            view.show(await admin.get_flow(request))

        await create_waiter(cli, admin).wait(root_id, refresh)
    last = view.last
    print_tree(cli, last)
    if last.root.job.state == types.JOB_STATE_COMPLETED:
        return exits.SUCCESS
    cli.terminal.error(f"flow {root_id}: {job_reasons.explain_state(last.root.job, cli.now_ms())}")
    return exits.FAILED


def print_tree(
    cli: Cli, flow: GetFlowResponse, *, fold: bool = True, as_steps: bool = False
) -> None:
    """Print a flow to stdout in the selected output format."""
    if not cli.printer.format.is_table:
        cli.printer.message(flow)
        return
    max_width = shutil.get_terminal_size().columns if cli.terminal.out_is_tty else None
    for line in lines(flow, cli.now_ms(), fold=fold, as_steps=as_steps):
        cli.terminal.out(
            line if max_width is None else tables.truncate(escape_controls(line), max_width)
        )
    if not flow_steps.is_graph(flow.root):
        # A tree of jobs ends with its job counts. A graph is shown only as a table of its steps.
        cli.terminal.out(progress_line(flow))


def lines(
    flow: GetFlowResponse, now_ms: int, *, fold: bool = True, as_steps: bool = False
) -> list[str]:
    """Draw a flow as a table of steps, or as a tree."""
    draw = graph_views.lines if as_steps or flow_steps.is_graph(flow.root) else tree_views.lines
    return draw(flow.root, now_ms, fold=fold)


def progress_line(flow: GetFlowResponse) -> str:
    """Summarize the flow's progress in one line."""
    if flow_steps.awaits_slot(flow.root.job):
        return job_reasons.describe_slot_wait(flow.root.job.wait)
    if flow_steps.is_graph(flow.root):
        phases = Counter(step.status for step in flow_steps.in_running_order(flow.root))
        return f"steps: {', '.join(f'{count} {phase}' for phase, count in phases.items())}"
    return f"{views.progress_text(flow.counts)} finished: {views.counts_text(flow.counts)}"


class _LiveProgress:
    """A context manager that shows progress on stderr and clears it on exit."""

    def __init__(self, cli: Cli) -> None:
        self._cli = cli
        self._reported_at = cli.clock.monotonic()
        self._live: rich.live.Live | None = None
        self._reported_job = ""
        self.last = GetFlowResponse()

    def __enter__(self) -> Self:
        if self._cli.terminal.err_is_tty and not self._cli.terminal.quiet:
            from rich.console import Console
            from rich.live import Live

            self._live = Live(
                console=Console(file=self._cli.terminal.stderr), transient=True, auto_refresh=False
            )
            self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._live is not None:
            self._live.stop()

    def show(self, flow: GetFlowResponse) -> None:
        """Redraw the live tree, or print a progress line at intervals if there is no live
        display.
        """
        self.last = flow
        if self._live is not None:
            from rich.text import Text

            drawn = [*lines(flow, self._cli.now_ms()), progress_line(flow)]
            self._live.update(
                Text(escape_controls("\n".join(drawn)), no_wrap=True, overflow="ellipsis"),
                refresh=True,
            )
        elif self._cli.clock.monotonic() - self._reported_at >= REPORT_INTERVAL_S:
            self._reported_at = self._cli.clock.monotonic()
            self._cli.terminal.note(f"flow {flow.root.job.job_id}: {progress_line(flow)}")
            # Explain the first blocked job, unless it is the one that was explained last.
            job = next(flow_steps.blocked_jobs(flow.root), None)
            if job and job.job_id != self._reported_job:
                self._reported_job = job.job_id
                self._cli.terminal.note(job_reasons.explain_blocked(job))
