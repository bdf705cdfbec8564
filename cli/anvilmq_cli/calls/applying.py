"""Sends schedule, template and queue definitions to the broker."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import batched
from typing import TYPE_CHECKING

from anvilmq import errors
from anvilmq_cli import exits
from anvilmq_cli.input.documents import ParsedDocument
from anvilmq_cli.output.messages import describe_error
from anvilmq_manifests import inline
from anvilmq_manifests.specs import ManifestError

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from anvilmq.admin import Admin
    from anvilmq_cli.context import Cli
    from anvilmq_cli.output.printer import View


async def apply[T, M: "Message"](
    cli: Cli,
    entries: Sequence[ParsedDocument[T]],
    view: View[M],
    upsert: Callable[[Admin, T], Awaitable[M]],
    *,
    dry_run: bool,
    at_once: int = 1,
) -> int:
    """Upsert each definition and return the exit code for the first one that the broker rejects.

    Nothing is sent if any entry is invalid. `dry_run` only adds a note, so `upsert` must set it on
    the request. Definitions that cannot depend on each other may be sent `at_once`, so that they
    share their round trips and commits.
    """
    valid: list[tuple[ParsedDocument[T], T]] = []
    for entry in entries:
        try:
            if isinstance(entry.value, ManifestError):
                raise entry.value
            inline.require_none(entry.document)
        except ManifestError as error:
            cli.terminal.error(f"error: {entry.where}: {error}")
        else:
            valid.append((entry, entry.value))
    if len(valid) < len(entries):
        raise exits.CommandExit(exits.USAGE, "nothing was applied")
    failures: list[errors.CallError] = []
    applied: list[M] = []
    async with cli.admin() as admin:
        try:
            for batch in batched(valid, at_once, strict=False):
                calls = [upsert(admin, definition) for _, definition in batch]
                outcomes = await asyncio.gather(*calls, return_exceptions=True)
                applied += [one for one in outcomes if not isinstance(one, BaseException)]
                for (entry, _), outcome in zip(batch, outcomes, strict=True):
                    if isinstance(outcome, BaseException):
                        failures.append(_report_rejection(cli, entry, outcome))
        finally:
            # An empty table is omitted because the errors already explain it.
            if applied or not cli.printer.format.is_table:
                cli.printer.many(applied, view)
    if dry_run:
        cli.terminal.note("dry run: nothing was changed")
    return exits.for_error(failures[0]) if failures else exits.SUCCESS


def _report_rejection[T](
    cli: Cli, entry: ParsedDocument[T], error: BaseException
) -> errors.CallError:
    """Print the broker's reason for rejecting an entry, and raise any other error."""
    if isinstance(error, errors.Unavailable) or not isinstance(error, errors.CallError):
        raise error
    cli.terminal.error(f"error: {entry.where}: {entry.explain(describe_error(error))}")
    return error
