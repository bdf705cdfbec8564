"""Carries the definitions of files to the broker, of any kind; one that it refuses does not hold back the others."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, TypeVar

from anvilmq import errors
from anvilmq.cli import exits
from anvilmq.cli.input.documents import Entry, Problem
from anvilmq.cli.output.messages import describe_error

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from anvilmq.admin import Admin
    from anvilmq.cli.context import Cli
    from anvilmq.cli.output.printer import Shape

T = TypeVar("T")
M = TypeVar("M", bound="Message")


async def apply(
    cli: Cli,
    entries: Sequence[Entry[T]],
    shape: Shape[M],
    upsert: Callable[[Admin, T], Awaitable[M]],
    *,
    dry_run: bool,
) -> int:
    """Upsert them, or none when something is wrong with one; the exit code is that of the first refusal.

    shape: how the answers are shown. dry_run: say that nothing was changed; the requests of `upsert` see to that.
    """
    good: list[tuple[str, T]] = []
    for entry in entries:
        if isinstance(entry.found, Problem):
            cli.terminal.error(f"error: {entry.where}: {entry.found}")
        else:
            good.append((entry.where, entry.found))
    if len(good) < len(entries):
        raise exits.Stopped(exits.USAGE, "nothing was applied")
    refused: list[errors.CallError] = []
    applied: list[M] = []
    async with cli.admin() as admin:
        try:
            for where, found in good:
                try:
                    applied.append(await upsert(admin, found))
                except errors.Unavailable:
                    raise
                except errors.CallError as error:
                    cli.terminal.error(f"error: {where}: {describe_error(error)}")
                    refused.append(error)
        finally:
            _print(cli, applied, shape)
    if dry_run:
        cli.terminal.note("a dry run: nothing was changed")
    return exits.code_of(refused[0]) if refused else exits.DONE


def _print(cli: Cli, applied: Sequence[M], shape: Shape[M]) -> None:
    """What was applied. When it is nothing, people have read why."""
    if applied or not cli.printer.form.is_for_people:
        listing = cli.printer.listing(shape)
        listing.add(applied)
        listing.end("")
