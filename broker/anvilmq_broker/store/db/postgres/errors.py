"""Translates PostgreSQL errors to StoreError, without exposing payloads."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import psycopg
from psycopg.errors import Diagnostic
from psycopg.pq import DiagnosticField
from psycopg.pq.abc import PGresult

from anvilmq_broker.domain.errors import (
    Busy,
    Constraint,
    Corrupt,
    Fenced,
    StorageFull,
    StorageIO,
    StoreError,
)

CONNECTION_LOST: Final = "lost the connection to PostgreSQL"
_ERRORS: Final = {
    "40P01": StorageIO,  # deadlock_detected, for example with pg_restore
    "53100": StorageFull,
    "55P03": Busy,
    "58030": StorageIO,
    "XX001": Corrupt,
    "XX002": Corrupt,
}
_KEY_COLUMNS: Final = re.compile(r"\((.*?)\)=")
READ_ONLY: Final = (
    "the PostgreSQL server is read-only: check that ANVILMQ_POSTGRES_URL points at the primary, that "
    "default_transaction_read_only is off, and that the server has free disk space"
)


class ReadOnly(StoreError):
    """The server accepted the connection, but has since stopped accepting writes."""


def from_notice(notice: Diagnostic) -> StoreError | None:
    """Return an error if a message that is not a statement's result means that the session must not
    be used.
    """
    if notice.source_function == "SyncRepWaitForLSN":
        # The server reports success for such a commit, although a failover could lose it.
        return StorageIO("a commit was cancelled while it was waiting for a synchronous standby")
    return (
        StorageIO(_session_ended(notice.message_primary or ""))
        if notice.severity_nonlocalized == "FATAL"
        else None
    )


def is_fatal(result: PGresult) -> bool:
    """Return whether the server ended the session with this result."""
    return result.error_field(DiagnosticField.SEVERITY_NONLOCALIZED) == b"FATAL"


def is_failed_cast(result: PGresult) -> bool:
    """Return whether the result is the error invalid_text_representation."""
    return result.error_field(DiagnosticField.SQLSTATE) == b"22P02"


def _session_ended(reason: str) -> str:
    return f"{CONNECTION_LOST}: {reason}"


@contextmanager
def translated() -> Iterator[None]:
    """Raise psycopg's exceptions as StoreError."""
    try:
        yield
    except psycopg.Error as error:
        if error.pgresult is not None:
            raise translate(error.pgresult) from None
        raise StorageIO(CONNECTION_LOST) from error


def translate(result: PGresult) -> StoreError:
    """Convert a failed result. Constraints get the same names as they do in SQLite."""

    def field(name: DiagnosticField) -> str:
        return (result.error_field(name) or b"").decode(errors="replace")

    # Only the primary message is reported, because the detail quotes the failing row.
    message, table = field(DiagnosticField.MESSAGE_PRIMARY), field(DiagnosticField.TABLE_NAME)
    match field(DiagnosticField.SQLSTATE):
        case "":
            return StorageIO(CONNECTION_LOST)
        case "25006":  # read_only_sql_transaction
            return ReadOnly(READ_ONLY)
        case "23502" if table == "engine":  # See the statement begin_batch.
            return Fenced("another broker has taken over this database, or it was restored")
        case "23502":  # not_null_violation
            return Constraint(f"{table}.{field(DiagnosticField.COLUMN_NAME)}", message)
        case "23503":  # foreign_key_violation
            return Constraint("foreign_key", message)
        case "23505" if key := _KEY_COLUMNS.search(
            field(DiagnosticField.MESSAGE_DETAIL)
        ):  # unique_violation
            return Constraint(
                ", ".join(f"{table}.{column}" for column in re.findall(r"\w+", key[1])), message
            )
        case "23505" | "23514":  # unique_violation, check_violation
            return Constraint(field(DiagnosticField.CONSTRAINT_NAME), message)
        case "22003" | "54000":  # numeric_value_out_of_range, program_limit_exceeded
            return Constraint("value_too_large", message)
        case sqlstate if is_fatal(result) or sqlstate.startswith(
            ("08", "57P")
        ):  # connection_exception, shutdown
            return StorageIO(_session_ended(message))
        case sqlstate:
            return _ERRORS.get(sqlstate, StoreError)(message)
