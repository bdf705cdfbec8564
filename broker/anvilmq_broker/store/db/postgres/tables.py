"""Reads and writes whole PostgreSQL tables with COPY."""

from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import psycopg
from psycopg.abc import Buffer
from psycopg.copy import LibpqWriter

from anvilmq_broker.domain.errors import StorageIO
from anvilmq_broker.store.db.postgres import errors
from anvilmq_broker.store.db.postgres.database import PostgresDatabase
from anvilmq_broker.store.db.postgres.pipeline import Pipeline
from anvilmq_broker.store.db.protocol import Database, Row
from anvilmq_broker.store.db.tables import Table

_TYPES: Final = {"INTEGER": "int8", "TEXT": "text", "BLOB": "bytea"}
_IDENTITY_COLUMNS: Final = """
    SELECT table_name::text, column_name::text FROM information_schema.columns
    WHERE table_schema = current_schema() AND is_identity = 'YES'
"""


class PostgresTables:
    """Implements TableAccess."""

    def __init__(self, db: PostgresDatabase) -> None:
        self.db: Database = db
        self._connection = db.connection
        self._pipeline = db.pipeline

    def read(self, table: Table) -> Generator[Row]:
        with self._copy(
            table, f"(SELECT {table.column_list} {table.from_clause}) TO STDOUT"
        ) as copy:
            yield from copy.rows()

    def clear(self, tables: Sequence[Table]) -> None:
        (meta,) = (table for table in tables if table.name == "meta")
        self.db.execute(f"TRUNCATE {_names(table for table in tables if table is not meta)}")
        self.db.execute(f"DELETE {meta.from_clause}")

    def write(self, table: Table, rows: Iterable[Row]) -> None:
        with self._copy(table, f'"{table.name}" ({table.column_list}) FROM STDIN') as copy:
            for row in rows:
                copy.write_row(row)
        # The foreign key checks of the following tables are planned with these statistics.
        self.db.execute(f'ANALYZE "{table.name}"')

    def last_scheduler_id(self) -> int:
        ((last_id,),) = self.db.execute("SELECT last_scheduler_id FROM anvilmq_schema")
        return int(last_id)

    def restore_id_generators(self, last_scheduler_id: int) -> None:
        self.db.execute(f"UPDATE anvilmq_schema SET last_scheduler_id = {last_scheduler_id:d}")  # noqa: S608
        for table, column in self.db.execute(_IDENTITY_COLUMNS):
            sequence = f"pg_get_serial_sequence('{table}', '{column}')"
            self.db.execute(f"SELECT setval({sequence}, max({column})) FROM {table}")  # noqa: S608 - schema names

    @contextmanager
    def _copy(self, table: Table, arguments: str) -> Iterator[psycopg.Copy]:
        try:
            with (
                errors.translated(),
                self._connection.cursor() as cursor,
                cursor.copy(
                    f"COPY {arguments} (FORMAT binary)", writer=_BlockingWriter(cursor)
                ) as copy,
            ):
                copy.set_types([_TYPES[kind] for kind in table.types])
                yield copy
        except StorageIO as error:
            raise self._pipeline.disconnect_reason() or error from None


class _BlockingWriter(LibpqWriter):
    """Waits for a slow server, because libpq would otherwise buffer the whole table in memory."""

    def write(self, data: Buffer) -> None:
        super().write(data)
        Pipeline(self.connection.pgconn).transmit()


def _names(tables: Iterable[Table]) -> str:
    return ", ".join(f'"{table.name}"' for table in tables)
