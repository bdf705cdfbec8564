"""Copies and checks database files through read-only connections."""

import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from anvilmq_broker.backup.errors import BackupError, NoSpace
from anvilmq_broker.backup.progress import OnProgress, Progress
from anvilmq_broker.store import invariants
from anvilmq_broker.store.db import migrations
from anvilmq_broker.store.db.libsql import drivers, maintenance, volume
from anvilmq_broker.store.db.sqlite.database import SqliteDatabase


class Contents(NamedTuple):
    """A summary of a database that passed its checks. `inconsistencies` names the wrong derived
    values, such as counts.
    """

    schema_version: int
    job_count: int
    inconsistencies: list[str]


@contextmanager
def staging_directory(path: Path) -> Iterator[Path]:
    """Provide an empty, private directory. Its name is fixed, so that files left by a crash are
    removed.
    """
    shutil.rmtree(path, ignore_errors=True)
    volume.create_directory(path)
    try:
        yield path
    finally:
        shutil.rmtree(path, ignore_errors=True)


def copy(
    data_dir: Path, target: Path, on_progress: OnProgress, *, spare_bytes: int = 0
) -> Contents:
    """Write a consistent, compact copy of a database that may be in use, and check the copy.

    Raises:
        NoSpace: The copy would leave less than `spare_bytes` free on the target's volume.
    """
    with closing(drivers.connect_read_only(data_dir / volume.DATABASE)) as connection:
        used, _ = maintenance.page_usage(connection)
        free, _ = volume.space(target.parent)
        if free < used + spare_bytes:
            raise NoSpace(
                f"copying the database needs {((used + spare_bytes) >> 20) + 1} MiB of disk space, but only "
                f"{free >> 20} MiB is free; free some space or expand the volume"
            )
        on_progress(Progress("copying", 0, used, str(target)))
        connection.execute("VACUUM INTO ?", (str(target.absolute()),))
    target.chmod(0o600)
    return check(target, on_progress)


def check(path: Path, on_progress: OnProgress) -> Contents:
    """Check a database's pages, indexes, foreign keys and invariants. Damage raises BackupError."""
    on_progress(Progress("checking"))
    with closing(SqliteDatabase(drivers.connect_read_only(path))) as db:
        version, latest = db.schema_version(), migrations.load("sqlite")[-1].version
        if version > latest:
            raise BackupError(
                f"the database has schema {version}, but this version supports up to {latest}; upgrade AnvilMQ"
            )
        problems = [
            message for (message,) in db.execute("PRAGMA integrity_check(5)") if message != "ok"
        ]
        orphans = db.execute('SELECT DISTINCT "table" FROM pragma_foreign_key_check')
        problems += [f"broken foreign key in {table}" for (table,) in orphans]
        # The invariants are written for the latest schema. A restore checks them after migrating.
        violations = (
            invariants.violations(db, structural_only=False)
            if not problems and version == latest
            else []
        )
        problems += [
            violation for violation in violations if not violation.startswith(invariants.DERIVED)
        ]
        if problems:
            raise BackupError(
                f"the database is damaged ({'; '.join(problems)}); restore an earlier backup"
            )
        ((job_count,),) = db.execute("SELECT count(*) FROM jobs")
        return Contents(version, job_count, violations)
