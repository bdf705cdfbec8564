"""The checks of backups and restores that `anvilmq doctor` runs."""

import shlex
from collections.abc import AsyncIterator
from typing import Final

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_cli.admin.findings import Finding
from anvilmq_cli.output.messages import describe_error
from anvilmq_common import time_text
from anvilmq_proto.v1 import system_service_pb2 as system

_LIST_TIMEOUT_S: Final = 30


async def check_backups(
    admin: Admin, info: system.GetServerInfoResponse, storage: system.GetStorageInfoResponse
) -> AsyncIterator[Finding]:
    """Yield findings about the database's origin, its backups and the databases that it
    replaced.
    """
    if info.HasField("restore_origin"):
        yield Finding("origin", "ok", _describe_origin(info.restore_origin, info.now_at_ms))
    if not storage.last_backup_error:  # The list of problems has that error.
        if storage.database_bytes and not storage.last_backup_path:
            yield await _check_first_backup(admin, info, storage)
        elif storage.last_backup_path and (finding := await _check_location(admin)):
            yield finding
    if storage.replaced_databases:
        yield _describe_replaced(info, storage)


async def _check_location(admin: Admin) -> Finding | None:
    """Return a warning if the backup location cannot be listed, or has a second writer."""
    try:
        listing = await admin.list_backups(system.ListBackupsRequest(), timeout_s=_LIST_TIMEOUT_S)
    except errors.PermissionDenied:
        return None  # Only an administrator can list the backups.
    except errors.CallError as error:
        return Finding("backup", "warning", describe_error(error), "Check the backup location.")
    if not listing.competing_backup:
        return None
    return Finding(
        "backup",
        "warning",
        f"another broker has made {listing.competing_backup} in {listing.location}, "
        "so a restore of the newest backup may get its data",
        "Give each broker its own backup location. Then run `anvilmq admin backup` for the one "
        "that keeps this location.",
    )


def _describe_replaced(
    info: system.GetServerInfoResponse, storage: system.GetStorageInfoResponse
) -> Finding:
    """List the replaced databases, with the command that deletes the oldest one."""
    entries = []
    for path in storage.replaced_databases:
        size_bytes = storage.replaced_database_bytes.get(path)
        entries.append(f"{path} ({size_bytes / 2**20:,.1f} MiB)" if size_bytes else path)
    oldest = shlex.quote(storage.replaced_databases[0])
    if info.namespace:
        action = f"`kubectl exec anvilmq-0 -n {info.namespace} -c broker -- rm -r /data/{oldest}`"
    else:
        action = f"`rm -r {oldest}` in the broker's data directory"
    return Finding(
        "replaced",
        "warning",
        f"restores have kept earlier databases: {', '.join(entries)}",
        f"Delete each one when you no longer need to return to it. For the oldest, run {action}.",
    )


def _describe_origin(origin: system.RestoreOrigin, now_ms: int) -> str:
    backup_age = time_text.age(origin.backup_at_ms, origin.restored_at_ms)
    return (
        f"restored {time_text.age(origin.restored_at_ms, now_ms)} ago from "
        f"{origin.backup or 'a backup'}, which was {backup_age} old"
    )


async def _check_first_backup(
    admin: Admin, info: system.GetServerInfoResponse, storage: system.GetStorageInfoResponse
) -> Finding:
    """Explain a database without a backup, which may have taken the place of a lost one."""
    request = system.ListBackupsRequest()
    try:
        listing = await admin.list_backups(request, timeout_s=_LIST_TIMEOUT_S)
    except errors.PermissionDenied:
        pass  # Only an administrator can list the backups.
    except errors.CallError as error:
        return Finding("backup", "warning", describe_error(error), "Check the backup location.")
    else:
        if listing.unrestored_backup:
            detail = (
                f"this database has no backup in {listing.location} yet, which has "
                f"{listing.unrestored_backup} from another database"
            )
            remedy = "Restore it if you need its jobs. Otherwise run `anvilmq admin backup`."
            return Finding("backup", "warning", detail, remedy)
    if storage.operation == "backup":
        return Finding("backup", "ok", "the first backup is running")
    if storage.next_backup_at_ms:
        due = time_text.iso(storage.next_backup_at_ms)
        remedy = f"Run `anvilmq admin backup`, or wait for the scheduled one at {due}."
        detail = "this database has no backup in its backup location yet"
        return Finding("backup", "warning", detail, remedy)
    if info.restore_held_at_ms:
        remedy = "Run `anvilmq admin backup` if you need one before the hold ends."
        return Finding("backup", "warning", "no backup has been made since the restore", remedy)
    remedy = "Schedule backups, or the jobs are lost with the volume."
    return Finding("backup", "warning", "no backup has been made", remedy)
