"""Polls the queues and shows their backlogs and rates."""

from __future__ import annotations

import itertools
import shutil
from typing import TYPE_CHECKING, Final

from anvilmq_cli.calls import paging
from anvilmq_cli.calls.retrying import Retrier
from anvilmq_cli.output import tables
from anvilmq_cli.output.tables import Column
from anvilmq_cli.queues import views
from anvilmq_common import time_text
from anvilmq_proto.v1 import queue_service_pb2 as pb

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq_cli.context import Cli

_CLEAR_SCREEN: Final = "\x1b[H\x1b[J"
_RATES: Final = {"IN/S": "added", "DONE/S": "completed", "FAIL/S": "failed"}


async def run(cli: Cli, admin: Admin, prefix: str, interval_s: float, count: int | None) -> None:
    """Print `count` updates, or continue until interrupted if it is None."""
    retrier = Retrier(cli.clock, cli.terminal.note)
    previous: dict[str, pb.QueueTotals] = {}
    previous_at = cli.clock.monotonic()
    for update in itertools.islice(itertools.count(), count):
        if update:
            await cli.clock.sleep(interval_s)
        queues = await retrier.call(lambda: _fetch(admin, prefix))
        now = cli.clock.monotonic()
        if cli.printer.format.is_table:
            _draw(
                cli, queues, [_rate_column(title, previous, now - previous_at) for title in _RATES]
            )
        else:
            cli.printer.many(queues, views.queues(cli.now_ms()))
        cli.terminal.flush()
        previous, previous_at = (
            {queue.queue: queue.totals for queue in queues if queue.HasField("totals")},
            now,
        )


async def _fetch(admin: Admin, prefix: str) -> list[pb.Queue]:
    request = pb.ListQueuesRequest(name_prefix=prefix, count_due_as_waiting=True)
    queues = await paging.fetch_all(admin.list_queues, request, lambda page: page.queues)
    return sorted(queues, key=lambda queue: (-queue.oldest_waiting_age_ms, -queue.counts.active))


def _rate_column(
    title: str, previous: dict[str, pb.QueueTotals], elapsed_s: float
) -> Column[pb.Queue]:
    def rate(queue: pb.Queue) -> str:
        if queue.queue not in previous:
            return ""
        change = getattr(queue.totals, _RATES[title]) - getattr(
            previous[queue.queue], _RATES[title]
        )
        # The totals start again from zero when the broker restarts.
        return f"{change / elapsed_s:.1f}" if change >= 0 else ""

    return Column(title, rate)


def _draw(cli: Cli, queues: list[pb.Queue], rates: list[Column[pb.Queue]]) -> None:
    shown = queues
    if cli.terminal.out_is_tty:
        cli.terminal.write(_CLEAR_SCREEN)
        # Leave room for the heading, the column titles and the cursor.
        shown = queues[: max(1, shutil.get_terminal_size().lines - 3)]
    cli.terminal.out(f"{time_text.iso(cli.now_ms())}   {len(shown)} of {len(queues)} queues")
    tables.print_table(cli.terminal, [*views.SUMMARY, *rates], shown)
