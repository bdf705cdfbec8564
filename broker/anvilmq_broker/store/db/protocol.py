"""The interface between the store and a database."""

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal

from anvilmq_broker.domain.errors import Constraint, StartupError, StoreError
from anvilmq_broker.metrics import Snapshot
from anvilmq_broker.store.job_columns import Table
from anvilmq_broker.store.protocol import Sizes

Scalar = int | str | bytes | None
Row = tuple[Any, ...]
Pairs = Mapping[int, int | str] | Mapping[str, int | str]
MAX_CACHED_INSERTS: Final = 256
"""Limits the generated statements that an adapter keeps, as job options combine in many ways."""
MAX_TRANSACTION_BYTES: Final = 8 << 20
"""Work that can be divided stops when `Database.transaction_bytes` reaches this."""
Durability = Literal["full", "relaxed"]


class Database(ABC):
    """A single connection that runs named statements. Database failures are raised as StoreError.

    After a Constraint error, roll back to a savepoint or roll back the transaction before running
    anything else. Where a method takes `expect`, it raises AssertionError unless the statement
    changes exactly that many rows.

    In a transaction, an adapter may defer a statement that returns no rows. Its error is then
    raised by a later call, at the latest by `flush` or `commit`. Statements always take effect in
    order.
    """

    driver: str
    """Name of the Python driver. It is set once the database is open."""

    defers_writes = False
    """Whether the adapter defers statements, so that `flush` costs a round trip."""

    @abstractmethod
    def open(self) -> int:
        """Connect, acquire exclusive ownership, apply migrations and return the schema version."""

    @abstractmethod
    def close(self) -> None:
        """Discard any open transaction and release ownership. Safe to call twice, or after `open`
        has failed.
        """

    def abandon(self) -> None:
        """Stop using the database after a fatal error, without writing to it again."""
        self.close()

    def startup_error(self, error: StoreError) -> StartupError:
        """Turn an error that occurred during startup into a message for the administrator."""
        return StartupError("database_unusable", f"cannot open the database: {error}")

    @abstractmethod
    def run(self, name: str, *args: Scalar) -> list[Row]:
        """Run the named SQL statement with scalar parameters and return its result rows."""

    def scalar(self, name: str, *args: Scalar) -> Any:
        """Run a statement and return its only value, or None if it returns no rows."""
        return next((value for (value,) in self.run(name, *args)), None)

    @abstractmethod
    def run_rows(self, name: str, rows: Sequence[Row], *args: Scalar) -> list[Row]:
        """Run a batch statement, marked `-- rows:` in its SQL file, on one or more tuples."""

    @abstractmethod
    def run_each(
        self, name: str, values: Sequence[int | str], *args: Scalar, expect: int | None = None
    ) -> list[Row]:
        """Run a batch statement, marked `-- each:` in its SQL file, on a list of values."""

    @abstractmethod
    def run_pairs(
        self, name: str, pairs: Pairs, *args: Scalar, expect: int | None = None
    ) -> list[Row]:
        """Run a batch statement, marked `-- pairs:` in its SQL file, on the items of a mapping."""

    @abstractmethod
    def insert(
        self, table: Table, shared: Mapping[str, Scalar], each: Mapping[str, Sequence[Scalar]]
    ) -> None:
        """Insert rows. Columns that are not named get their defaults.

        Args:
            shared: The columns that have the same value in every row.
            each: The other columns, starting with the table's key, with one value per row. If this
                is empty, a single row of the `shared` values is inserted.
        """

    @abstractmethod
    def execute(self, sql: str, *args: Scalar) -> list[Row]:
        """Run literal SQL, with a `?` for each argument.

        This is for migrations and transaction control, not for handlers.
        """

    @property
    @abstractmethod
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""

    @property
    @abstractmethod
    def transaction_bytes(self) -> int:
        """The size of the values that have been bound since the transaction began."""

    @abstractmethod
    def begin(self) -> None:
        """Start a write transaction."""

    def flush(self) -> None:  # noqa: B027 - most adapters defer nothing
        """Run any deferred statements, and raise the first error."""

    def commit(self, *, use_reserve: bool = False) -> None:
        """Commit the transaction.

        Raises StorageFull if it would take the disk space that is reserved for deletions, unless
        `use_reserve` is set.
        """
        self.execute("COMMIT")

    def rollback(self) -> None:
        """Roll back the transaction, if it is still open."""
        if self.in_transaction:
            self.execute("ROLLBACK")

    def savepoint(self, name: str) -> None:
        self.execute(f"SAVEPOINT {name}")

    def rollback_to(self, name: str) -> None:
        self.execute(f"ROLLBACK TO {name}")

    def release(self, name: str) -> None:
        self.execute(f"RELEASE {name}")

    @abstractmethod
    def schema_version(self) -> int:
        """Return the number of the last applied migration, or 0 for an empty database."""

    @abstractmethod
    def set_schema_version(self, version: int) -> None:
        """Record a migration in the open transaction."""

    def maintain(self, idle: bool) -> bool:
        """Do bounded maintenance between transactions. Return True to be called again soon."""
        return False

    def has_capacity(self) -> bool:
        """Return whether there is enough free space to accept new jobs."""
        return True

    def bytes_to_free(self, *, refresh: bool = False) -> int:
        """Return how much data to delete to stay clear of rejecting jobs. `refresh` takes recent
        deletions into account.
        """
        return 0

    def take_backup_shortfall(self) -> int:
        """Return how much data to delete so that a backup fits, once for each measurement."""
        return 0

    def is_larger_than(self, size_bytes: int) -> bool:
        """Return whether jobs take this much space on a volume that the broker cannot see.

        The result may be slightly out of date.
        """
        return False

    def metrics(self) -> Snapshot:
        """Return the metrics that are specific to this kind of database."""
        return []

    def sizes(self) -> Sizes | None:
        """Return disk usage, or None if the database has no local volume."""
        return None


def check_text(text: str) -> None:
    """Raise Constraint if a database could not store the string unchanged."""
    if "\0" in text:
        raise Constraint("text", "strings must not contain U+0000")
    if not text.isascii():
        try:
            text.encode()
        except UnicodeEncodeError as error:
            raise Constraint("text", "strings must not contain unpaired surrogates") from error
