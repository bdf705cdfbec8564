"""Upgrades a database, and kills itself after a Python step has changed its first row.

The argument is a data directory or a PostgreSQL URL.
"""

import os
import signal
import sys
from pathlib import Path

from anvilmq_broker.store.db.conversions import paging
from anvilmq_broker.store.db.libsql.database import FileDatabase
from anvilmq_broker.store.db.postgres.database import PostgresDatabase


def first_row_only(db, select, *, page, rows=paging.rows):
    yield next(rows(db, select, page=page))
    os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    paging.rows = first_row_only
    location = sys.argv[1]
    database = PostgresDatabase(location) if "://" in location else FileDatabase(Path(location))
    database.open()
