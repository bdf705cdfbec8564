"""The `anvilmq admin` commands."""

from __future__ import annotations

import enum
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from operator import attrgetter
from typing import TYPE_CHECKING, Annotated, Any, Final

from anvilmq_cli import exits, pb
from anvilmq_cli.admin.phases import Phases
from anvilmq_cli.context import Cli
from anvilmq_cli.input.options import Yes, argument, option
from anvilmq_cli.output import tables
from anvilmq_cli.output.printer import Format, View
from anvilmq_common.platforms import require_posix

if TYPE_CHECKING:
    from anvilmq.admin import Admin


_POLL_S: Final = 0.25
_Source = Annotated[
    str,
    argument(
        "SOURCE",
        "Path or s3:// URL of a backup. For a directory or S3 prefix, the newest backup is used.",
    ),
]


class Switch(enum.StrEnum):
    """The argument of `anvilmq admin maintenance`."""

    ON = "on"
    OFF = "off"


async def storage(cli: Cli) -> None:
    """Show disk usage and the state of backups."""
    async with cli.admin() as admin:
        info = await admin.get_storage_info(pb.system.GetStorageInfoRequest())
    cli.printer.one(
        info, View(columns=(), name=lambda info: info.last_backup_path, details=_details)
    )


async def backup(
    cli: Cli,
    *,
    label: Annotated[
        str | None, option("--label TEXT", "Text to append to the backup's name.")
    ] = None,
) -> None:
    """Back up a running broker and print the backup's path.

    The broker verifies the backup and stores it in the directory or S3 prefix set by its
    ANVILMQ_BACKUP_LOCATION. The backup continues if this command is interrupted.
    """
    async with cli.admin() as admin:
        response = await _with_progress(
            cli, admin, admin.create_backup(pb.system.CreateBackupRequest(label=label))
        )
    cli.printer.ids([f"{response.location.rstrip('/')}/{response.path}"], response)


def verify(cli: Cli, source: _Source) -> None:
    """Check a backup, or the data directory of a stopped broker.

    This reads SOURCE directly and does not contact a broker. The exit code is 1 if the data is
    damaged.
    """
    summary = _read_backup(cli, source, None)
    _print_summary(cli, summary, f"{summary['source']} is intact")


def restore(
    cli: Cli,
    source: _Source,
    *,
    data_dir: Annotated[
        str, option("--data-dir DIR", "New or empty data directory to restore into.")
    ],
    hold: Annotated[
        bool,
        option(
            "--hold/--no-hold",
            "Start no job and pass no timeout or tick until `anvilmq admin resume`.",
        ),
    ] = True,
) -> None:
    """Verify a backup and restore it into a new data directory.

    Existing data is never replaced. Jobs added after the backup are lost, and jobs that finished
    after it run again.
    """
    summary = _read_backup(cli, source, data_dir, hold=hold)
    _print_summary(cli, summary, f"restored {summary['source']} into {data_dir}")
    cli.terminal.note("jobs that finished after this backup was taken will run again")
    if summary["onHold"]:
        cli.terminal.note(
            "a broker on this data stays on hold until you run `anvilmq admin resume`"
        )


def salvage(
    cli: Cli,
    data_dir: Annotated[str, argument("DATA_DIR", "Data directory of a stopped broker.")],
    *,
    to: Annotated[
        str, option("--to LOCATION", "Directory or s3:// prefix in which to store the backup.")
    ],
) -> None:
    """Make a backup from the readable part of a damaged database.

    This is a last resort, because some damage cannot be detected. The database is not changed. The
    jobs and flows that are known to be lost are listed, with their readable details in JSON output.
    """
    from google.protobuf.json_format import ParseDict

    if "" in (data_dir, to):
        raise exits.UsageError("--to" if data_dir else "DATA_DIR", "must not be empty")
    with _broker_extra():
        from anvilmq_cli.admin.backup_files import salvage_database
    summary = salvage_database(cli, data_dir, to)
    lost = [
        ParseDict(fields, pb.types.Job(), ignore_unknown_fields=True)
        for fields in summary["lostJobs"]
    ]
    summary["lostJobs"] = [
        cli.printer.as_json(job) | {"inFlow": fields["inFlow"], "durable": fields["durable"]}
        for job, fields in zip(lost, summary["lostJobs"], strict=True)
    ]
    for flow in summary["lostFlows"]:
        flow["state"] = pb.types.JobState.Name(flow["state"])
    if lost and cli.printer.format.is_table:
        fields = {
            "LOST JOB": "job_id",
            "QUEUE": "queue",
            "NAME": "name",
            "KEY": "idempotency_key",
            "FLOW": "flow_id",
        }
        tables.print_table(
            cli.terminal,
            [tables.Column(title, attrgetter(key)) for title, key in fields.items()],
            lost,
        )
    _print_summary(cli, summary, f"{len(lost):,} lost, and the rest saved to {summary['source']}")
    for warning in summary["warnings"]:
        cli.terminal.error(f"warning: {warning}")


async def resume(
    cli: Cli,
    *,
    dry_run: Annotated[bool, option("--dry-run", "Only show what resuming will do.")] = False,
    yes: Yes = False,
) -> None:
    """End the hold that a restore began.

    Jobs start and overdue timeouts pass at once, so first repeat the signals and cancellations that
    the restore lost. In a terminal, it asks first if FlowRuns may run a second time.
    """
    from anvilmq_cli.admin import resuming

    async with cli.admin() as admin:
        info = await admin.get_server_info(pb.system.GetServerInfoRequest())
        if info.restore_held_at_ms:
            await resuming.preview(cli, admin, info, ask=not (yes or dry_run))
        if dry_run:
            is_held = bool(info.restore_held_at_ms)
            cli.terminal.note("nothing was changed" if is_held else "the broker is not on hold")
            return
        response = await admin.resume_broker(pb.system.ResumeBrokerRequest())
    cli.terminal.note(
        "the broker has resumed" if response.resumed else "the broker was not on hold"
    )


def migrate(
    cli: Cli,
    *,
    to: Annotated[str, option("--to postgres|libsql", "Store to move the data to.")],
    data_dir: Annotated[
        str | None, option("--data-dir DIR", "Data directory of the libsql store.")
    ] = None,
    postgres_schema: Annotated[
        str | None, option("--postgres-schema NAME", "PostgreSQL schema to use.")
    ] = None,
    postgres_ca_file: Annotated[
        str | None,
        option("--postgres-ca-file FILE", "CA certificates for verifying the PostgreSQL server."),
    ] = None,
    check: Annotated[
        bool,
        option(
            "--check",
            "Only create and check the tables in PostgreSQL. The broker can keep running.",
        ),
    ] = False,
) -> None:
    """Move a stopped broker's data between libSQL and PostgreSQL.

    Set ANVILMQ_POSTGRES_URL to the database's URL. The options default to the broker's environment
    variables. After the copy is verified, brokers no longer start on the source. It is safe to run
    this again after a failure.
    """
    if to not in ("postgres", "libsql"):
        # Do not repeat the value, which may be a URL with a password.
        raise exits.UsageError("--to", "must be postgres or libsql")
    if check and to != "postgres":
        raise exits.UsageError("--check", "requires --to postgres")
    require_posix("`anvilmq admin migrate`")
    from anvilmq_common.install import needs_extra

    with needs_extra("postgres"):
        from anvilmq_cli.admin.store_migration import migrate_store
    flags = {
        "data_dir": data_dir,
        "postgres_schema": postgres_schema,
        "postgres_ca_file": postgres_ca_file,
    }
    migrate_store(cli, to, flags, check_only=check)


async def compact(cli: Cli, *, yes: Yes = False) -> None:
    """Return the database's unused space to the volume.

    The broker is in maintenance mode during the compaction, so jobs cannot be added or started.
    """
    from anvilmq import errors

    async with cli.admin() as admin:
        try:
            # Try to compact first, in case maintenance mode is already on. This also reports a
            # missing permission or an unsupported store before the broker is paused.
            response = await _with_progress(
                cli, admin, admin.compact_storage(pb.system.CompactStorageRequest())
            )
        except errors.CallError as error:
            if error.reason != "MAINTENANCE_REQUIRED":
                raise
            info = await admin.get_storage_info(pb.system.GetStorageInfoRequest(skip_counts=True))
            question = f"Pause the broker to reclaim {_mib(info.reclaimable_bytes)}?"
            if not yes and not cli.terminal.confirm(question):
                raise exits.CommandExit(exits.FAILED, "nothing was changed") from None
            try:
                request = pb.system.SetMaintenanceRequest(enabled=True, reason="compaction")
                await admin.set_maintenance(request)
                response = await _with_progress(
                    cli, admin, admin.compact_storage(pb.system.CompactStorageRequest())
                )
            finally:
                await admin.set_maintenance(pb.system.SetMaintenanceRequest(enabled=False))
    cli.printer.ids([f"reclaimed {_mib(response.freed_bytes)}"], response)


async def maintenance(
    cli: Cli,
    mode: Annotated[Switch, argument("on|off", "Whether to enter or leave maintenance mode.")],
    *,
    reason: Annotated[str | None, option("--reason TEXT", "Reason to show to clients.")] = None,
) -> None:
    """Turn maintenance mode on or off.

    In maintenance mode, running jobs can finish, but no jobs are added or started. A restart turns
    it off.
    """
    async with cli.admin() as admin:
        request = pb.system.SetMaintenanceRequest(enabled=mode is Switch.ON, reason=reason)
        await admin.set_maintenance(request)
    cli.terminal.note(f"maintenance mode is {mode}")


async def _with_progress[T](cli: Cli, admin: Admin, call: Awaitable[T]) -> T:
    import asyncio

    from anvilmq import errors

    task = asyncio.ensure_future(call)
    try:
        with Phases(cli.terminal, cli.clock) as phases:
            while True:
                await asyncio.wait([task], timeout=_POLL_S)
                if task.done():
                    return task.result()
                # If the broker fails, the main call reports it.
                with suppress(errors.CallError):
                    request = pb.system.GetStorageInfoRequest(skip_counts=True)
                    info = await admin.get_storage_info(request)
                    phases.update(
                        info.operation_step, info.operation_done_bytes, info.operation_total_bytes
                    )
    finally:
        task.cancel()


def _read_backup(
    cli: Cli, source: str, data_dir: str | None, *, hold: bool = False
) -> dict[str, Any]:
    if "" in (source, data_dir):
        raise exits.UsageError("--data-dir" if source else "SOURCE", "must not be empty")
    with _broker_extra():
        from anvilmq_cli.admin.backup_files import read_backup
    return read_backup(cli, source, data_dir, hold=hold)


@contextmanager
def _broker_extra() -> Iterator[None]:
    from anvilmq_common.install import needs_extra

    require_posix("verifying or restoring a backup")
    with needs_extra("broker"):
        yield


def _print_summary(cli: Cli, summary: dict[str, Any], sentence: str) -> None:
    if checks := ", ".join(summary.get("inconsistencies", ())):
        cli.terminal.note(
            f"warning: some derived values are wrong ({checks}); a restore recomputes the counters"
        )
    if cli.printer.format.is_table:
        cli.terminal.out(f"{sentence} (jobs: {summary['jobCount']})")
    elif cli.printer.format is Format.NAME:
        cli.terminal.out(summary["source"])
    else:
        cli.printer.value(summary)


def _details(info: pb.system.GetStorageInfoResponse) -> list[tuple[str, str]]:
    details = {
        "jobs": str(info.job_count),
        "receipts": str(info.receipt_count),
        "events": str(info.event_count),
        "waiting dead letters": str(info.waiting_dead_letters or ""),
    }
    if info.database_bytes:
        replaced_bytes = sum(info.replaced_database_bytes.values())
        details |= {
            "database": _mib(info.database_bytes),
            "write-ahead log": _mib(info.wal_bytes),
            "reclaimable": _mib(info.reclaimable_bytes),
            "disk free": _mib(info.disk_free_bytes) + (" (full)" if info.disk_full else ""),
            "replaced databases": _mib(replaced_bytes) if replaced_bytes else "",
            "last backup": info.last_backup_path or "none",
            "backup error": info.last_backup_error,
            "running": info.operation and f"{info.operation} ({info.operation_step})",
        }
    if info.next_backup_at_ms:
        details["next backup"] = (
            f"{datetime.fromtimestamp(info.next_backup_at_ms // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"
        )
    return [(name, value) for name, value in details.items() if value]


def _mib(size_bytes: int) -> str:
    return f"{size_bytes / (1 << 20):.1f} MiB"
