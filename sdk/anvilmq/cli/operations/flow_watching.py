"""Follows a flow until its root has ended: on a terminal the tree, drawn each second; elsewhere a line each 5 s."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING, Final, Self

from anvilmq import _reasons
from anvilmq.cli import exits
from anvilmq.cli.operations.results import waiter_of
from anvilmq.cli.output import flow_trees, flow_views, tables
from anvilmq.cli.output.printer import as_json
from anvilmq.cli.output.terminal import visible
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1.flow_service_pb2 import GetFlowRequest, GetFlowResponse

if TYPE_CHECKING:
    import rich.live

    from anvilmq.admin import Admin
    from anvilmq.cli.context import Cli

EVERY_S: Final = 5.0


async def watch(cli: Cli, admin: Admin, request: GetFlowRequest) -> int:
    """Follow the flow of a job; the exit code: 0 when the root completed, 1 when not."""
    first = await admin.get_flow(request)
    root_id = first.root.job.job_id
    with _View(cli) as view:
        view.show(first)

        async def look() -> None:
            view.show(await admin.get_flow(request))

        await waiter_of(cli, admin).wait(root_id, look)
    last = view.last
    print_tree(cli, last)
    if last.root.job.state == types.JOB_STATE_COMPLETED:
        return exits.DONE
    cli.terminal.error(f"flow {root_id}: {_reasons.sentence(last.root.job, cli.now_ms())}")
    return exits.FAILED


def print_tree(cli: Cli, flow: GetFlowResponse, *, fold: bool = True) -> None:
    """A flow on stdout: drawn for people, whole for programs."""
    if not cli.printer.form.is_for_people:
        cli.printer.value(as_json(flow))
        return
    room = shutil.get_terminal_size().columns if cli.terminal.out_is_tty else None
    for line in flow_trees.lines(flow.root, cli.now_ms(), fold=fold):
        cli.terminal.out(line if room is None else tables.cut(visible(line), room))
    cli.terminal.out(counted(flow))


def counted(flow: GetFlowResponse) -> str:
    """How far it is, in a line."""
    return f"{flow_views.progress_text(flow.counts)} ended: {flow_views.counts_text(flow.counts)}"


class _View:
    """What is shown meanwhile, on stderr. Use it as a context, so that the drawing is taken away."""

    def __init__(self, cli: Cli) -> None:
        self._cli = cli
        self._told_at = cli.clock.monotonic()
        self._live: rich.live.Live | None = None
        self.last = GetFlowResponse()

    def __enter__(self) -> Self:
        if self._cli.terminal.err_is_tty and not self._cli.terminal.quiet:
            from rich.console import Console
            from rich.live import Live

            self._live = Live(console=Console(file=self._cli.terminal.stderr), transient=True, auto_refresh=False)
            self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._live is not None:
            self._live.stop()

    def show(self, flow: GetFlowResponse) -> None:
        """The newest that is known."""
        self.last = flow
        if self._live is not None:
            from rich.text import Text

            drawn = [*flow_trees.lines(flow.root, self._cli.now_ms()), counted(flow)]
            self._live.update(Text(visible("\n".join(drawn)), no_wrap=True, overflow="ellipsis"), refresh=True)
        elif self._cli.clock.monotonic() - self._told_at >= EVERY_S:
            self._told_at = self._cli.clock.monotonic()
            self._cli.terminal.note(f"flow {flow.root.job.job_id}: {counted(flow)}")
