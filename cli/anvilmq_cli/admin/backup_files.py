"""Verifies, restores and salvages data without a running broker. Importing this requires the
`broker` extra.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from anvilmq_broker.backup.errors import BackupError, DataExists
from anvilmq_broker.backup.progress import OnProgress, Progress
from anvilmq_broker.backup.restore import restore
from anvilmq_broker.backup.salvage import salvage
from anvilmq_broker.backup.verify import verify
from anvilmq_broker.engine.random_source import SystemRandomSource
from anvilmq_cli import exits
from anvilmq_cli.admin.phases import Phases
from anvilmq_cli.context import Cli


def read_backup(cli: Cli, source: str, data_dir: str | None, *, hold: bool) -> dict[str, Any]:
    """Verify a backup, restore it if `data_dir` is set, and return a JSON summary."""
    if data_dir is None:
        return _run(cli, lambda show: verify(source, show))
    rng = SystemRandomSource()
    return _run(
        cli,
        lambda show: restore(
            source, Path(data_dir), now_ms=cli.now_ms(), rng=rng, hold=hold, on_progress=show
        ),
    )


def salvage_database(cli: Cli, data_dir: str, location: str) -> dict[str, Any]:
    """Back up the readable part of a database, and return a JSON summary."""
    rng = SystemRandomSource()
    return _run(
        cli,
        lambda show: salvage(
            Path(data_dir), location, now_ms=cli.now_ms(), rng=rng, on_progress=show
        ),
    )


def _run(cli: Cli, operation: Callable[[OnProgress], msgspec.Struct]) -> dict[str, Any]:
    with Phases(cli.terminal, cli.clock) as phases:

        def show(progress: Progress) -> None:
            phases.update(progress.step, progress.done_bytes, progress.total_bytes)

        try:
            return dict(msgspec.to_builtins(operation(show)))
        except BackupError as error:
            code = exits.CONFLICT if isinstance(error, DataExists) else exits.FAILED
            raise exits.CommandExit(code, f"error: {error}") from error
