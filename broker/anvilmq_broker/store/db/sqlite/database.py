"""Runs named statements on a SQLite or libSQL connection."""

from collections.abc import Mapping, Sequence
from typing import Any, Final, cast

from anvilmq_broker.store.db import migrations
from anvilmq_broker.store.db.protocol import Database, Pairs, Row, Scalar
from anvilmq_broker.store.db.sqlite import binding, dialect
from anvilmq_broker.store.db.sqlite.connection import Connection
from anvilmq_broker.store.db.sqlite.dialect import Rendered
from anvilmq_broker.store.job_columns import Table

_BYTES_PER_ROW: Final = 350
"""The estimated size of a new row's shared values and index entries, which are not bound."""


class SqliteDatabase(Database):
    """A database on an existing connection. Subclasses create their own connection in `open`."""

    def __init__(
        self, connection: Connection | None = None, rendered: dict[str, Rendered] | None = None
    ) -> None:
        if connection is not None:
            self.connection = connection
        self._statements = rendered or dialect.load()

    def open(self) -> int:
        self.driver = self.connection.driver
        return migrations.migrate(self, migrations.load("sqlite"))

    def close(self) -> None:
        self.connection.close()

    def run(self, name: str, *args: Scalar) -> list[Row]:
        statement = self._statements[name]
        statement.source.check_call("", len(args), 0)
        return self.connection.execute(statement.text, args)

    def run_rows(self, name: str, rows: Sequence[Row], *args: Scalar) -> list[Row]:
        statement = self._statements[name]
        statement.source.check_call("rows", len(args), len(rows[0]) if rows else 0)
        if len(rows) == 1 and statement.single:
            return self.connection.execute(statement.single, (*args, *binding.exact(rows[0])))
        if not statement.blobs:
            return self.connection.execute(statement.text, (*args, binding.to_json(rows)))
        fields, blobs = binding.split_blobs(rows, statement.blobs)
        return self.connection.execute(statement.text, (*args, binding.to_json(fields), blobs))

    def run_each(
        self, name: str, values: Sequence[int | str], *args: Scalar, expect: int | None = None
    ) -> list[Row]:
        statement = self._statements[name]
        statement.source.check_call("each", len(args), 1)
        return self._run_narrow(statement, values, values[:1], args, expect)

    def run_pairs(
        self, name: str, pairs: Pairs, *args: Scalar, expect: int | None = None
    ) -> list[Row]:
        statement = self._statements[name]
        statement.source.check_call("pairs", len(args), 2)
        return self._run_narrow(statement, pairs, next(iter(pairs.items()), ()), args, expect)

    def insert(
        self, table: Table, shared: Mapping[str, Scalar], each: Mapping[str, Sequence[Scalar]]
    ) -> None:
        args = binding.exact(shared.values())
        if not each:
            self.connection.execute(dialect.render_insert(table, tuple(shared), (), ()), args)
            return
        keys = each[table.key]
        self.connection.bound_bytes += _BYTES_PER_ROW * len(keys)
        like_key = tuple([name for name, values in each.items() if values is keys])
        others = tuple([name for name in each if name not in like_key])
        fields: list[Sequence[Scalar]] = []
        for name in others:
            values = each[name]
            if table.columns[name].type == "blob":
                values, joined = binding.join_blobs(cast("Sequence[bytes | None]", values))
                args.append(joined)
            fields.append(values)
        rows = (
            dict(
                zip(keys, fields[0] if len(fields) == 1 else zip(*fields, strict=True), strict=True)
            )
            if fields
            else keys
        )
        sql = dialect.render_insert(table, tuple(shared), like_key, others)
        self.connection.execute(sql, (*args, binding.to_json(rows)))

    def execute(self, sql: str, *args: Scalar) -> list[Row]:
        return self.connection.execute(sql, args)

    @property
    def in_transaction(self) -> bool:
        return self.connection.in_transaction

    @property
    def transaction_bytes(self) -> int:
        return self.connection.bound_bytes

    def begin(self) -> None:
        self.connection.bound_bytes = 0
        self.connection.execute("BEGIN IMMEDIATE")

    def schema_version(self) -> int:
        ((version,),) = self.execute("PRAGMA user_version")
        return int(version)

    def set_schema_version(self, version: int) -> None:
        self.execute(f"PRAGMA user_version = {version:d}")

    def _run_narrow(
        self,
        statement: Rendered,
        rows: Sequence[Any] | Pairs,
        first_row: Sequence[Any],
        args: Row,
        expect: int | None,
    ) -> list[Row]:
        if len(rows) == 1 and statement.single:
            result = self.connection.execute(statement.single, (*args, *binding.exact(first_row)))
        else:
            result = self.connection.execute(statement.text, (*args, binding.to_json(rows)))
        if expect is not None:
            # libsql's rowcount can be stale, and RETURNING would cost as much as the update itself.
            ((changed,),) = self.connection.execute("SELECT changes()")
            if changed != expect:
                raise AssertionError(
                    f"{statement.source.name} changed {changed} rows, expected {expect}"
                )
        return result
