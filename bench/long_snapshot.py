"""Blocks vacuum during part of the soak, and checks that PostgreSQL recovers afterwards."""

from collections.abc import Iterator
from contextlib import contextmanager

import psycopg

from bench import report
from bench.broker import Broker
from tests.support import postgres

COLUMNS = [
    report.Column("dead_rows", "dead rows"),
    report.Column("snapshot_s", "oldest snapshot s"),
]
_HELD_FROM, _HELD_UNTIL = 0.25, 0.45
"""The part of the run during which the snapshot is open."""


class LongSnapshot:
    """A second session that behaves like a slow report or pg_dump."""

    def __init__(self, broker: Broker, connection: psycopg.Connection) -> None:
        self._broker = broker
        self._connection = connection
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ

    def sample(self, share_elapsed: float) -> dict[str, float]:
        """Open or close the snapshot when it is due, and read the broker's PostgreSQL metrics."""
        if _HELD_FROM <= share_elapsed < _HELD_UNTIL:
            self._connection.execute("SELECT 1")
        else:
            self._connection.rollback()
        return {
            "file_mib": self._broker.counted("anvilmq_postgres_table_bytes") / 2**20,
            "dead_rows": self._broker.counted("anvilmq_postgres_dead_rows"),
            "snapshot_s": self._broker.counted("anvilmq_postgres_oldest_snapshot_age_seconds"),
        }


@contextmanager
def attach(broker: Broker, seconds: float) -> Iterator[LongSnapshot]:
    """Point a broker that has not started yet at an empty schema."""
    server = postgres.Server()
    # A run of 20 minutes uses the default interval. Shorter runs get the same number of vacuum
    # cycles.
    server.restart(autovacuum_naptime=min(60, max(1, round(seconds / 20))))
    with server.schema() as url, psycopg.connect(url) as connection:
        broker.settings |= {"ANVILMQ_STORE": "postgres", "ANVILMQ_POSTGRES_URL": url}
        yield LongSnapshot(broker, connection)


def check_recovery(quarters: list[report.Case], seconds: float) -> None:
    """Check that the metrics showed the snapshot, and that the dead rows which it retained are
    gone.
    """
    age_s = max(age for quarter in quarters for age in quarter.values("snapshot_s"))
    assert age_s > seconds * (_HELD_UNTIL - _HELD_FROM) / 2, (
        f"the oldest snapshot was reported as {age_s} s old"
    )
    *earlier, last = (max(quarter.values("dead_rows")) for quarter in quarters)
    assert last < max(earlier) / 2, f"{last} dead rows remain after a peak of {max(earlier)}"
