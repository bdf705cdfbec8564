"""Applies numbered, forward-only migrations.

A migration is one SQL file for each dialect. It can also have a Python step in `conversions`, which
runs after the SQL on both databases.

All pending migrations share one transaction. Releases open only their own schema or an earlier one,
so data that stopped halfway through a faulty upgrade would be of no use to either release.
"""

import functools
import re
from collections.abc import Callable, Sequence
from importlib import import_module, resources
from typing import Final

import msgspec

from anvilmq_broker.domain.errors import StartupError, StoreError, is_containable
from anvilmq_broker.store.db.protocol import Database

_FILE_NAME: Final = re.compile(r"(\d{4})_[a-z0-9_]+\.sql")
_CREATE_TABLE: Final = re.compile(r"(?m)^CREATE TABLE (\w+)")
_SEPARATOR: Final = re.compile(r"(?m)^-- next$")
_COMMENT: Final = re.compile(r"(?m)^--.*")
_CONVERSIONS: Final = "anvilmq_broker.store.db.conversions"
_EXTRA_STATEMENTS: Final = {
    # Schema 1 did not record whether a job chose the default limits, and never applied a handler's.
    # Mark the stored ones as the job's own with ATTEMPTS_SOURCE and TIMEOUT_SOURCE (rule 1.15).
    # Later migrations cannot tell these jobs from newer ones.
    2: (
        """UPDATE jobs SET traits = traits | CASE WHEN max_attempts = 3 THEN 16 ELSE 0 END
        | CASE WHEN attempt_timeout_ms = 0 THEN 32 ELSE 0 END""",
    ),
}
"""Statements that run in the transaction of a released migration, whose file must not change."""


class Migration(msgspec.Struct, frozen=True):
    """One migration. `convert` is its Python step, if it has one."""

    version: int
    name: str
    statements: tuple[str, ...]
    convert: Callable[[Database], None] | None = None


@functools.cache
def load(dialect: str) -> tuple[Migration, ...]:
    """Return the migrations for "sqlite" or "postgres" in order."""
    directory = resources.files("anvilmq_broker.store.db") / dialect / "migrations"
    steps = [
        Migration(
            int(match[1]),
            file.name,
            _statements(int(match[1]), file.read_text("utf-8")),
            _conversion(file.name),
        )
        for file in directory.iterdir()
        if (match := _FILE_NAME.fullmatch(file.name))
    ]
    steps.sort(key=lambda step: step.version)
    if [step.version for step in steps] != list(range(1, len(steps) + 1)):
        raise ValueError("migrations must be numbered consecutively from 1")
    return tuple(steps)


def _statements(version: int, text: str) -> tuple[str, ...]:
    parts = [part.strip() for part in _SEPARATOR.split(text) if _COMMENT.sub("", part).strip()]
    return *parts, *_EXTRA_STATEMENTS.get(version, ())


def _conversion(file_name: str) -> Callable[[Database], None] | None:
    """Return the Python step of a migration. That of `0042_name.sql` is in `m0042_name.py`."""
    module = f"m{file_name.removesuffix('.sql')}"
    if not (resources.files(_CONVERSIONS) / f"{module}.py").is_file():
        return None
    convert: Callable[[Database], None] = import_module(f"{_CONVERSIONS}.{module}").convert
    return convert


def check_version(current: int, latest: int) -> None:
    """Raise StartupError if the schema is newer than the latest one that this build supports."""
    if current > latest:
        raise StartupError(
            "schema_too_new",
            f"the database has schema {current}, but this broker supports up to {latest}: run the newer version that "
            "wrote it, or use this version to restore a backup taken before the upgrade",
        )


def table_names(dialect: str) -> list[str]:
    """Return the tables that the migrations create."""
    return [
        name
        for step in load(dialect)
        for sql in step.statements
        for name in _CREATE_TABLE.findall(sql)
    ]


def migrate(db: Database, steps: Sequence[Migration]) -> int:
    """Apply all pending migrations or none of them, and return the resulting schema version.

    Raises:
        StartupError: The schema is too new, or a migration cannot convert the stored data.
        StoreError: The storage has failed, or a new database cannot be created.
    """
    current = db.schema_version()
    latest = steps[-1].version
    check_version(current, latest)
    if current == latest:
        return latest
    db.begin()
    try:
        for step in steps[current:]:
            _apply(db, step, current)
        db.set_schema_version(latest)
        db.commit()
    except BaseException:
        db.rollback()
        raise
    return latest


def _apply(db: Database, step: Migration, stored_version: int) -> None:
    try:
        for statement in step.statements:
            db.execute(statement)
        if step.convert is not None:
            step.convert(db)
    except Exception as error:
        # A full, failing or damaged volume has its own class of error, and its own remedy.
        is_fault_of_step = is_containable(error) or type(error) is StoreError
        if stored_version == 0 or not is_fault_of_step:
            raise
        raise StartupError(
            "schema_upgrade_failed",
            f"cannot upgrade the database from schema {stored_version}, because the migration "
            f"{step.name} failed ({type(error).__name__}: {error}). The data is unchanged, so the "
            "release that wrote it can still open it. Run that release, and report this error "
            "unless it names a cause that you can fix",
        ) from error
