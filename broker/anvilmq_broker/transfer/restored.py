"""Prepares a PostgreSQL schema that was restored from a backup (rule 8.2)."""

from contextlib import closing

from anvilmq_broker.domain.errors import StartupError, StoreError
from anvilmq_broker.store.db.postgres import origin
from anvilmq_broker.store.protocol import RandomSource
from anvilmq_broker.store.store import SqlStore
from anvilmq_broker.transfer.migrate import Options, create_postgres


def finish_restore(
    options: Options, now_ms: int, rng: RandomSource, *, hold: bool
) -> tuple[int, bool]:
    """Requeue the active jobs and skip past ticks in one transaction.

    Returns:
        The number of jobs that were active, and whether the data is on hold.

    Raises:
        StartupError: The schema is empty, in use or unreachable.
    """
    with closing(create_postgres(options)) as database:
        try:
            database.connect()
            if not database.schema_version():
                raise StartupError(
                    "source_missing",
                    "this PostgreSQL schema has no broker tables: restore the backup first, and check the URL and "
                    "--postgres-schema",
                )
            store = SqlStore(database, rng=rng)
            opening = store.start(recount=True)
            on_hold = store.finish_restore(opening, now_ms, hold=hold)
            origin.record(database)
        except StoreError as error:
            raise database.startup_error(error) from error
    return len(opening.leases), on_hold
