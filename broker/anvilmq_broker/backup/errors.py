"""The error that backup operations raise."""

import errno
from collections.abc import Iterator
from contextlib import contextmanager

from anvilmq_broker.domain.errors import BrokerError, StartupError, StorageFull, StoreError


class BackupError(BrokerError):
    """A backup, restore, verification or compaction failed. The message is for administrators."""


class NoSpace(BackupError):
    """The operation needs more disk space."""


class KeysRefused(BackupError):
    """An S3 server has refused the access keys, or there are none."""


class KeysError(OSError):
    """A location's error that `reporting` translates to KeysRefused."""


class NoBackups(BackupError):
    """A location was listed successfully, and has no backups."""


class DataExists(BackupError):
    """The directory to restore into is already in use."""


@contextmanager
def reporting(action: str) -> Iterator[None]:
    """Translate file system and database errors. `action` completes the sentence "cannot ..."."""
    try:
        yield
    except (OSError, StoreError, StartupError) as error:
        if isinstance(error, StorageFull) or getattr(error, "errno", 0) in (
            errno.ENOSPC,
            errno.EDQUOT,
        ):
            raise NoSpace(
                f"cannot {action}: the disk is full; free some space or expand the volume"
            ) from error
        if isinstance(error, KeysError):
            raise KeysRefused(f"cannot {action}: {error}") from error
        raise BackupError(f"cannot {action}: {error}") from error
