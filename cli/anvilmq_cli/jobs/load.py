"""The `anvilmq load` command."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.input.options import argument, option
from anvilmq_cli.output.printer import Format

if TYPE_CHECKING:
    from anvilmq_cli.jobs.json_lines import Source
    from anvilmq_cli.jobs.loading import Loader, RejectedLines


def load(
    cli: Cli,
    queue: Annotated[str, argument("QUEUE", "Queue to add the jobs to.")],
    file: Annotated[
        str,
        argument("FILE|-", "UTF-8 file containing JSON Lines or a JSON array. Use - for stdin."),
    ],
    *,
    name: Annotated[
        str | None, option("--name NAME", "Treat each line as the payload of a job with this name.")
    ] = None,
    array: Annotated[
        bool, option("--array", "With --name, treat a one-line JSON array as a list of payloads.")
    ] = False,
    atomic: Annotated[
        bool,
        option("--atomic", "Add all jobs in one transaction. Limited to 1000 jobs and 16 MiB."),
    ] = False,
    rejected: Annotated[
        Path | None,
        option(
            "--rejected FILE",
            "File for rejected lines. Defaults to the input path plus .rejected, or stdin.rejected for stdin.",
        ),
    ] = None,
) -> int:
    """Add one job per line of a file, in order.

    Without --name, each line is an object with a name and either data (any JSON value) or
    dataBase64 and contentType. It can also set priority, delayMs, labels, headers, idempotencyKey,
    policy and other JobSpec fields. If the file is a JSON array, each element counts as one line.

    \b
    {"name": "resize", "data": {"url": "https://example.org/cat.png"}, "priority": 5}

    Unset fields use the queue's defaults. Of the options declared with @app.job, only max_attempts
    and attempt_timeout apply, and they take precedence over those defaults.

    An interrupted load is safe to run again. A line without an idempotencyKey gets one based on the
    file's hash and the line number. By default, these keys expire one day after the job finishes.

    If any lines are rejected, they are saved with their errors and the exit code is 1. To resubmit
    them:

    \b
    jq -r .input FILE.rejected | anvilmq load QUEUE -
    """
    import asyncio

    from anvilmq_cli.jobs.json_lines import open_source

    # Read stdin before the event loop starts, because the loop would defer Ctrl-C.
    with open_source(file, cli.terminal, prefer_array=array or name is None) as source:
        if source.is_ambiguous:
            cli.terminal.note(
                "treating the array as one payload; use --array to add one job per element"
            )
        return asyncio.run(
            _load(
                cli, source, queue, name, rejected or Path(f"{source.name}.rejected"), atomic=atomic
            )
        )


async def _load(
    cli: Cli, source: Source, queue: str, name: str | None, rejected_path: Path, *, atomic: bool
) -> int:
    from anvilmq_cli.jobs.loading import Loader, RejectedLines

    with closing(RejectedLines(rejected_path, cli)) as rejected:
        async with cli.admin() as admin:
            loader = Loader(cli, admin, queue, name, rejected)
            if atomic:
                await _load_atomically(loader, source)
            else:
                await loader.send_all(source)
        if not atomic:
            rejected.remove_stale()
    _print(cli, loader, source, rejected)
    return exits.FAILED if loader.totals.rejected else exits.SUCCESS


async def _load_atomically(loader: Loader, source: Source) -> None:
    from anvilmq import errors
    from anvilmq_cli.jobs.loading import BATCH_JOBS, AtomicLoadError

    if source.count > BATCH_JOBS:
        raise exits.UsageError(
            "--atomic",
            f"allows at most {BATCH_JOBS} lines, got {source.count}; split the file or omit this option",
        )
    try:
        await loader.send_atomically(source)
    except AtomicLoadError as fault:
        code = (
            exits.for_error(fault.error)
            if isinstance(fault.error, errors.CallError)
            else exits.USAGE
        )
        raise exits.CommandExit(code, f"error: {fault}") from fault


def _print(cli: Cli, loader: Loader, source: Source, rejected: RejectedLines) -> None:

    totals = loader.totals
    if cli.printer.format.is_table:
        hint = f"; see {rejected.path}" if totals.rejected else ""
        cli.terminal.out(f"{source.count} lines: {totals.text()}{hint}")
    elif cli.printer.format is not Format.NAME:
        counts = {
            "lines": source.count,
            "added": totals.added,
            "existing": totals.existing,
            "refused": totals.rejected,
        }
        cli.printer.value(counts)
