"""Lists the backups that `kubectl anvilmq restore` can restore."""

import re
from collections.abc import Awaitable
from datetime import datetime
from typing import Any, Final

from anvilmq_cli import exits, pb
from anvilmq_cli.context import Cli
from anvilmq_cli.output import tables
from anvilmq_cli.plugin.kubectl import ready_condition
from anvilmq_common import time_text

_TIME_IN_NAME: Final = re.compile(r"anvilmq-(\d{8}T\d{6}\.\d{3}Z)")


def time_in_name(name: str) -> int:
    """Return the Unix time in milliseconds in a backup's file name, or 0 if it has none."""
    match = _TIME_IN_NAME.match(name)
    try:
        return round(datetime.fromisoformat(match[1]).timestamp() * 1_000) if match else 0
    except ValueError:
        return 0


def is_serving(broker: dict[str, Any]) -> bool:
    """Return whether a Broker resource reports that it is ready."""
    return ready_condition(broker).get("status") == "True"


async def unless_unreachable[T](cli: Cli, call: Awaitable[T]) -> T | None:
    """Return the result of a call to the broker, or None if the broker cannot be reached.

    A Broker still reports that it is ready for a moment after its pod has begun to stop.
    """
    from anvilmq import errors

    try:
        return await call
    except errors.Unavailable as error:
        cause = error.message
    except exits.CommandExit as error:
        if error.exit_code != exits.UNREACHABLE:
            raise
        cause = str(error).removeprefix("error: ")
    cli.terminal.note(f"cannot ask the broker: {cause}")
    return None


async def print_backups(cli: Cli, broker: dict[str, Any]) -> None:
    """Print the backups in the broker's location, and the databases that restores have replaced."""
    listing = await unless_unreachable(cli, _ask_broker(cli)) if is_serving(broker) else None
    if listing is None:
        cli.terminal.note(
            "the broker is unreachable, so the backups listed are only the ones in the Broker's "
            "status; any other file in its backup location also works"
        )
        listing = _from_status(broker.get("status", {}))
    if not cli.printer.format.is_table:
        cli.printer.ids([backup.path for backup in listing.backups], listing)
        return
    now_ms = cli.now_ms()

    def age(backup: pb.system.Backup) -> str:
        return time_text.age(backup.created_at_ms, now_ms) if backup.created_at_ms else ""

    def if_known(backup: pb.system.Backup, text: str) -> str:
        return text if backup.size_bytes else ""

    columns: list[tables.Column[pb.system.Backup]] = [
        tables.Column("NAME", lambda backup: backup.path),
        tables.Column("AGE", age),
        tables.Column("JOBS", lambda backup: if_known(backup, f"{backup.job_count:,}")),
        tables.Column("MIB", lambda backup: if_known(backup, f"{backup.size_bytes / 2**20:,.1f}")),
    ]
    tables.print_table(cli.terminal, columns, listing.backups)


async def _ask_broker(cli: Cli) -> pb.system.ListBackupsResponse:
    async with cli.admin() as admin:
        listing = await admin.list_backups(pb.system.ListBackupsRequest())
        storage = await admin.get_storage_info(pb.system.GetStorageInfoRequest(skip_counts=True))
    listing.backups.extend(
        pb.system.Backup(path=name) for name in reversed(storage.replaced_databases)
    )
    return listing


def _from_status(status: dict[str, Any]) -> pb.system.ListBackupsResponse:
    from anvilmq_manifests.restore_requests import REPLACED_PREFIX, Phase

    names = {change.get("backup") for change in status.get("imageChanges", ())}
    names.add(status.get("backup", {}).get("lastBackup"))
    backups = [
        pb.system.Backup(path=name, created_at_ms=time_in_name(name))
        for name in sorted(filter(None, names), reverse=True)
    ]
    restore = status.get("restore", {})
    if restore.get("phase") in (Phase.STARTING, Phase.BACKING_UP, Phase.COMPLETED):
        backups.append(pb.system.Backup(path=REPLACED_PREFIX + restore["id"]))
    return pb.system.ListBackupsResponse(backups=backups)
