"""Renders the parts of the broker's pod that `spec.backup` controls.

The Secret and the claim have reserved names. Otherwise, permission to edit a Broker, which includes choosing its image,
would give access to every Secret and volume in the namespace.
"""

from __future__ import annotations

from typing import Any, Final

from anvilmq_operator.model import Backup

SECRET: Final = "anvilmq-backup"
_PATH: Final = "/backups"


def settings(backup: Backup | None) -> dict[str, str]:
    """Return the environment variables that configure backups."""
    if backup is None:
        return {}
    location = backup.s3.url.rstrip("/") if backup.s3 else _PATH
    values = {
        "ANVILMQ_BACKUP_LOCATION": location,
        "ANVILMQ_BACKUP_SCHEDULE": backup.schedule,
        "ANVILMQ_BACKUP_KEEP": str(backup.keep or ""),
    }
    if backup.restore_from:
        values["ANVILMQ_RESTORE_FROM"] = f"{location}/{'' if backup.restore_from == 'latest' else backup.restore_from}"
    if backup.s3:
        values |= {"AWS_ENDPOINT_URL": backup.s3.endpoint, "AWS_DEFAULT_REGION": backup.s3.region}
        # Never fall back to the node's credentials.
        values["AWS_EC2_METADATA_DISABLED"] = "true"
    return {name: value for name, value in values.items() if value}


def credentials(backup: Backup | None) -> list[dict[str, Any]]:
    """Return references to the S3 keys. They are optional, so that a missing Secret cannot stop the broker."""
    if backup is None or backup.s3 is None:
        return []
    return [
        {"name": key, "valueFrom": {"secretKeyRef": {"name": SECRET, "key": key, "optional": True}}}
        for key in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
    ]


def mounts(backup: Backup | None) -> list[dict[str, Any]]:
    """Return the mount for the backup volume, if there is one."""
    return [{"name": volume["name"], "mountPath": _PATH} for volume in volumes(backup)]


def volumes(backup: Backup | None) -> list[dict[str, Any]]:
    """Return the backup volume, if there is one."""
    if backup is None or not backup.claim_name:
        return []
    return [{"name": "backups", "persistentVolumeClaim": {"claimName": backup.claim_name}}]
