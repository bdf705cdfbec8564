"""Tunes and monitors PostgreSQL's vacuum, and keeps planner statistics current."""

from typing import Final

from anvilmq_broker.metrics import Gauge, Snapshot
from anvilmq_broker.store.db.protocol import Database

_TABLE_OPTIONS: Final = {
    # Every job leaves dead rows, so vacuum early and at full speed.
    "autovacuum_vacuum_scale_factor": "0.02",
    "autovacuum_vacuum_cost_delay": "0",
    # Dead index entries collect at the front of each queue, where every claim has to skip them.
    "vacuum_index_cleanup": "on",
    # Truncation takes an exclusive lock, which would block the engine.
    "vacuum_truncate": "false",
}
_CONTENT_BYTES: Final = """
    SELECT sum(pg_table_size(name))
    FROM unnest('{job_bodies,results,job_logs,checkpoints,attempts,job_progress}'::regclass[]) AS name
"""
_OLDEST_SNAPSHOT: Final = """
    SELECT coalesce(max(age(horizon)), 0), coalesce(extract(epoch FROM now() - min(started)), 0)::float8 FROM (
        SELECT coalesce(backend_xmin, backend_xid), xact_start FROM pg_stat_activity
        WHERE (datname = current_database() OR datname IS NULL) AND usesysid IS NOT NULL
        UNION ALL SELECT xmin, NULL FROM pg_replication_slots
        UNION ALL SELECT transaction, prepared FROM pg_prepared_xacts WHERE database = current_database()
    ) AS holders (horizon, started) WHERE horizon IS NOT NULL
"""


class Vacuum:
    """Manages the named tables, and leaves any other table in the schema alone."""

    def __init__(self, db: Database, tables: list[str]) -> None:
        self._db = db
        self._from_tables = f"FROM pg_class WHERE oid = ANY('{{{','.join(tables)}}}'::regclass[])"

    def tune(self) -> None:
        """Set the autovacuum options that each table lacks, keeping an administrator's values."""
        for table, options in self._db.execute(f"SELECT relname, reloptions {self._from_tables}"):
            present = {option.partition("=")[0] for option in options or ()}
            missing = [
                f"{name} = {value}" for name, value in _TABLE_OPTIONS.items() if name not in present
            ]
            if missing:
                self._db.execute(f"ALTER TABLE {table} SET ({', '.join(missing)})")

    def analyze_grown_tables(self) -> None:
        """Refresh the planner's statistics for small tables that have doubled in size.

        A query plan chosen for an almost empty table may scan a whole index, which gets slow as the
        table grows. Autovacuum would take a minute to refresh the statistics.
        """
        self._db.execute("SELECT pg_stat_force_next_flush()")
        has_grown = "reltuples < 100000 AND pg_stat_get_live_tuples(oid) > 2 * reltuples + 200"
        for (table,) in self._db.execute(f"SELECT relname {self._from_tables} AND {has_grown}"):
            self._db.execute(f"ANALYZE (SKIP_LOCKED) {table}")

    def table_bytes(self) -> int:
        """Return the size of the tables that hold the contents of jobs, with their free space."""
        ((total,),) = self._db.execute(_CONTENT_BYTES)
        return int(total)

    def metrics(self) -> Snapshot:
        """Return the gauges that show whether vacuum is keeping up."""
        dead_rows = Gauge(
            "anvilmq_postgres_dead_rows",
            "Estimated number of rows that are waiting for vacuum.",
            "table",
        )
        sizes = Gauge(
            "anvilmq_postgres_table_bytes",
            "Size of each PostgreSQL table with its indexes.",
            "table",
        )
        table_statistics = self._db.execute(
            f"SELECT relname, pg_stat_get_dead_tuples(oid), pg_total_relation_size(oid) {self._from_tables}"
        )
        for table, dead, size in table_statistics:
            dead_rows.set(dead, (table,))
            sizes.set(size, (table,))
        transactions = Gauge(
            "anvilmq_postgres_oldest_snapshot_age_transactions",
            "Transactions since the oldest snapshot or replication slot that holds back vacuum.",
        )
        seconds = Gauge(
            "anvilmq_postgres_oldest_snapshot_age_seconds",
            "Age of the oldest transaction that holds back vacuum. Sessions of other roles count only if the broker's "
            "role has pg_read_all_stats.",
        )
        ((age_transactions, age_s),) = self._db.execute(_OLDEST_SNAPSHOT)
        transactions.set(age_transactions)
        seconds.set(age_s)
        return [gauge.family() for gauge in (dead_rows, sizes, transactions, seconds)]
