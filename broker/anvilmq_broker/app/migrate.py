"""The commands for a stopped broker's data: `anvilmq-broker migrate` and `finish-restore`."""

from __future__ import annotations

import argparse
import os
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog

from anvilmq_broker.app import logs, settings
from anvilmq_broker.app.control import EXIT_STARTUP_ERROR
from anvilmq_broker.app.program import report_exit
from anvilmq_broker.clock import SystemClock
from anvilmq_broker.domain.errors import StartupError
from anvilmq_common.install import missing_dependency
from anvilmq_common.settings import SettingsInvalid, build_parser

if TYPE_CHECKING:
    from anvilmq_broker.transfer.move import Progress

_TEMPORARY_REASONS: Final = (
    "database_unreachable",
    "database_in_use",
    "data_folder_in_use",
    "migration_interrupted",
)
_LOG_INTERVAL_S: Final = 1
_EPILOG: Final = (
    "The exit code is 0 on success, 1 if a retry may help, 2 for a usage error, and 78 for any other error. The "
    "last line of output is a JSON object with a reason and a message."
)


def run(arguments: Sequence[str]) -> int:
    """Run a migration and return the exit code."""
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, _interrupt)
    parser = build_parser(
        settings.MIGRATION_TABLE,
        "anvilmq-broker migrate",
        "Move a stopped broker's data between libSQL and PostgreSQL. It is safe to run this again after a failure.",
        _EPILOG,
    )
    parser.add_argument(
        "--to", required=True, choices=("postgres", "libsql"), help="Store to move the data to."
    )
    parser.add_argument(
        "--check",
        action="store_true",
        help="Only create the tables in PostgreSQL and check that they can receive the data. The broker can keep running.",
    )
    flags = parser.parse_args(arguments)
    if flags.check and flags.to != "postgres":
        parser.error("--check requires --to postgres")
    os.umask(0o077)

    def command(values: settings.Settings) -> tuple[str, str]:
        from anvilmq_broker.transfer.migrate import Options, check_target, migrate

        options = Options.from_settings(flags.to, values)
        if flags.check:
            return "target_ready", str(check_target(options))
        result = migrate(options, _ProgressLog().report)
        return "already_migrated" if result.already_migrated else "migrated", str(result)

    return _execute("migrate", vars(flags), command)


def finish_restore(arguments: Sequence[str]) -> int:
    """Prepare a restored PostgreSQL schema or data directory, and return the exit code."""
    parser = build_parser(
        [
            setting
            for setting in settings.MIGRATION_TABLE
            if setting.name not in ("data_dir", "allow_filesystem")
        ],
        "anvilmq-broker finish-restore",
        "Prepare a PostgreSQL schema that was restored from a backup, before a broker starts on it. Jobs that were "
        "running are requeued, and schedules skip the runs between the backup and now.",
        _EPILOG,
    )
    parser.add_argument(
        "--hold",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="Start no job and pass no timeout or tick until `anvilmq admin resume`. This is the default.",
    )
    parser.add_argument(
        "--data-dir",
        dest="directory",
        metavar="DIR",
        help="Prepare this data directory instead, such as one from a volume snapshot.",
    )
    flags = parser.parse_args(arguments)
    if flags.directory is not None:
        return _finish_directory(Path(flags.directory), hold=flags.hold)

    def command(values: settings.Settings) -> tuple[str, str]:
        from anvilmq_broker.engine.random_source import SystemRandomSource
        from anvilmq_broker.transfer import migrate, restored

        options = migrate.Options.from_settings("postgres", values)
        jobs, is_held = restored.finish_restore(
            options, SystemClock().wall_ms(), SystemRandomSource(), hold=flags.hold
        )
        return (
            "restore_finished",
            f"the schema is ready (requeued jobs: {jobs}); {_next_step(is_held=is_held)}",
        )

    return _execute("finish-restore", vars(flags), command)


def _finish_directory(data_dir: Path, *, hold: bool) -> int:
    from anvilmq_broker.backup import restore
    from anvilmq_broker.backup.errors import BackupError
    from anvilmq_broker.engine.random_source import SystemRandomSource

    os.umask(0o077)
    try:
        is_held = restore.finish_restore(
            data_dir, now_ms=SystemClock().wall_ms(), rng=SystemRandomSource(), hold=hold
        )
    except BackupError as error:
        return _fail("restore_failed", str(error))
    report_exit("restore_finished", f"{data_dir} is ready; {_next_step(is_held=is_held)}")
    return 0


def _next_step(*, is_held: bool) -> str:
    if is_held:
        return "start the broker, which stays on hold until you run `anvilmq admin resume`"
    return "start the broker"


def _execute(
    name: str,
    flags: Mapping[str, str | None],
    command: Callable[[settings.Settings], tuple[str, str]],
) -> int:
    """Run a command that returns a reason and a message, and report its outcome."""
    try:
        values = settings.read_for_migration(flags)
        logs.configure(values, name)
        report_exit(*command(values))
    except ModuleNotFoundError as error:
        return _fail("dependency_missing", missing_dependency(error, "postgres"))
    except SettingsInvalid as error:
        return _fail("settings_invalid", str(error))
    except StartupError as error:
        return _fail(error.reason, error.message)
    return 0


def _fail(reason: str, message: str) -> int:
    report_exit(reason, message)
    return 1 if reason in _TEMPORARY_REASONS else EXIT_STARTUP_ERROR


def _interrupt(*_: object) -> None:
    # The migration survives a crash at any point, so there is nothing to clean up.
    os._exit(
        _fail(
            "migration_interrupted",
            "the migration was stopped by a signal: run the same command again",
        )
    )


class _ProgressLog:
    def __init__(self) -> None:
        self._phase = ""
        self._logged_at = 0.0

    def report(self, progress: Progress) -> None:
        now = time.monotonic()
        if (
            progress.phase != self._phase
            or progress.done == progress.total
            or now - self._logged_at >= _LOG_INTERVAL_S
        ):
            self._phase, self._logged_at = progress.phase, now
            structlog.get_logger("anvilmq.app").info("migration_progress", **progress._asdict())
