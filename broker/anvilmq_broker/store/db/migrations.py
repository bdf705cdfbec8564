"""Applies numbered, forward-only migrations, each in its own transaction.

A migration is one SQL file for each dialect. It can also have a Python step in `conversions`, which
runs after the SQL on both databases.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Sequence
from importlib import import_module, resources
from typing import Final

import msgspec

from anvilmq_broker.domain.errors import StartupError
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


class Step(msgspec.Struct, frozen=True):
    """One migration. `convert` is its Python step, if it has one."""

    version: int
    name: str
    statements: tuple[str, ...]
    convert: Callable[[Database], None] | None = None


@functools.cache
def load(dialect: str) -> tuple[Step, ...]:
    """Return the migrations for "sqlite" or "postgres" in order."""
    directory = resources.files("anvilmq_broker.store.db") / dialect / "migrations"
    steps = [
        Step(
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


def migrate(db: Database, steps: Sequence[Step]) -> int:
    """Apply the pending migrations and return the resulting schema version."""
    current, latest = db.schema_version(), steps[-1].version
    check_version(current, latest)
    for step in steps[current:]:
        db.begin()
        try:
            for statement in step.statements:
                db.execute(statement)
            if step.convert is not None:
                step.convert(db)
            db.set_schema_version(step.version)
            db.commit()
        except BaseException:
            db.rollback()
            raise
    return latest
