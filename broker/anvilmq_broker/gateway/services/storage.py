"""Handlers of SystemService's storage RPCs. Only the broker's settings decide where backups go."""

import re
from typing import Final

from msgspec.structs import asdict

from anvilmq_broker.domain.messages import storage
from anvilmq_broker.domain.messages.common import Done
from anvilmq_broker.domain.messages.maintenance import ResumeBroker, ResumedBroker
from anvilmq_broker.gateway import validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.errors import invalid
from anvilmq_proto.v1 import system_service_pb2 as pb

_MAX_REASON_BYTES: Final = 512


async def get_storage_info(
    context: Context, _call: Call, request: pb.GetStorageInfoRequest
) -> pb.GetStorageInfoResponse:
    """Return disk usage, row counts and the state of backups."""
    info = await context.query(storage.GetStorageInfo(request.skip_counts), storage.StorageInfo)
    fields = asdict(info)
    del fields["next_receipt"]
    while info.next_receipt is not None:
        info = await context.query(
            storage.GetStorageInfo(first_receipt=info.next_receipt), storage.StorageInfo
        )
        fields["receipt_count"] += info.receipt_count
    return pb.GetStorageInfoResponse(**fields)


async def create_backup(
    context: Context, _call: Call, request: pb.CreateBackupRequest
) -> pb.CreateBackupResponse:
    """Create a backup. It continues if the client disconnects."""
    if request.label and not re.fullmatch(storage.LABEL_PATTERN, request.label):
        raise invalid("label", "must be at most 63 letters, digits, dots, underscores or hyphens")
    backup = await context.long_poll(
        context.query(storage.CreateBackup(request.label), storage.CreatedBackup)
    )
    return pb.CreateBackupResponse(**asdict(backup))


async def list_backups(
    context: Context, _call: Call, _request: pb.ListBackupsRequest
) -> pb.ListBackupsResponse:
    """List the backups in the broker's backup location."""
    listed = await context.long_poll(context.query(storage.ListBackups(), storage.BackupList))
    # A restored database is expected to find its original's backups.
    is_restored = context.broker.hello.restore_origin is not None
    return pb.ListBackupsResponse(
        backups=[pb.Backup(**asdict(backup)) for backup in listed.backups],
        location=listed.location,
        unrestored_backup="" if is_restored else listed.unrestored_backup,
        competing_backup=listed.competing_backup,
    )


async def verify_backup(
    context: Context, _call: Call, request: pb.VerifyBackupRequest
) -> pb.VerifyBackupResponse:
    """Check that a backup in the broker's backup location could be restored."""
    if not re.fullmatch(storage.BACKUP_FILE_PATTERN, request.path):
        raise invalid("path", "must be the name of a .db file in the backup location")
    verified = await context.long_poll(
        context.query(storage.VerifyBackup(request.path), storage.BackupList)
    )
    return pb.VerifyBackupResponse(backup=pb.Backup(**asdict(verified.backups[0])))


async def compact_storage(
    context: Context, _call: Call, _request: pb.CompactStorageRequest
) -> pb.CompactStorageResponse:
    """Return the database's unused space to the volume."""
    result = await context.long_poll(
        context.query(storage.CompactStorage(), storage.CompactedStorage)
    )
    return pb.CompactStorageResponse(freed_bytes=result.freed_bytes)


async def set_maintenance(
    context: Context, _call: Call, request: pb.SetMaintenanceRequest
) -> pb.SetMaintenanceResponse:
    """Turn maintenance mode on or off."""
    reason = validate.text(request.reason, "reason", _MAX_REASON_BYTES)
    await context.query(storage.SetMaintenance(request.enabled, reason), Done)
    return pb.SetMaintenanceResponse()


async def resume_broker(
    context: Context, _call: Call, _request: pb.ResumeBrokerRequest
) -> pb.ResumeBrokerResponse:
    """End the hold that a restore began."""
    return pb.ResumeBrokerResponse(
        resumed=(await context.submit(ResumeBroker(), ResumedBroker)).resumed
    )
