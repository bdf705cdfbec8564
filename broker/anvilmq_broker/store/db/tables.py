"""The interface for copying whole tables between databases."""

from collections.abc import Generator, Iterable, Sequence
from typing import Final, NamedTuple, Protocol

from anvilmq_broker.store.db.protocol import Database, Row

_LOCAL_META_KEYS: Final = "'transfer', 'leader', 'handover', 'page_token_key', 'origin'"


class Table(NamedTuple):
    """A table that exists in both dialects. `types` holds the SQLite type of each column."""

    name: str
    columns: Sequence[str]
    types: Sequence[str]

    @property
    def column_list(self) -> str:
        return ", ".join(f'"{column}"' for column in self.columns)

    @property
    def from_clause(self) -> str:
        """The SQL that selects the table's data. Each database keeps its own migration and election
        state.
        """
        return (
            f"FROM meta WHERE key NOT IN ({_LOCAL_META_KEYS})"
            if self.name == "meta"
            else f'FROM "{self.name}"'
        )


class TableAccess(Protocol):
    """Streams the tables of an open database without holding them in memory. Failures are raised as
    StoreError.
    """

    db: Database

    def read(self, table: Table) -> Generator[Row]:
        """Yield every row, in any order. Close the generator before using the database again."""

    def clear(self, tables: Sequence[Table]) -> None:
        """Delete all data from the tables."""

    def write(self, table: Table, rows: Iterable[Row]) -> None:
        """Insert and commit the rows."""

    def last_scheduler_id(self) -> int:
        """Return the highest scheduler ID ever assigned, which each dialect stores outside the
        shared tables.
        """

    def restore_id_generators(self, last_scheduler_id: int) -> None:
        """Ensure that new rows get IDs above those that the source assigned."""
