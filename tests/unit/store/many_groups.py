"""A store with many groups."""

from anvilmq_broker.domain.queues.groups import GroupState
from anvilmq_broker.store.db.libsql import drivers
from anvilmq_broker.store.db.sqlite.memory import MemoryDatabase
from anvilmq_broker.store.store import SqlStore
from tests.support.bundles import QUEUE
from tests.support.clock import START_MS, FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver

# The groups are paused, halted, busy or waiting for a delayed head. Each has a first job and one
# behind it.
BLOCKED_GROUPS = (
    f"INSERT INTO queues (id, name, created_ms) VALUES (1, '{QUEUE}', 0)",
    f"""INSERT INTO groups (queue_id, group_id, members, state, paused_at, halted_at)
    WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < :groups),
    s (i, state) AS (SELECT i, {GroupState.BUSY} + i % 4 FROM n)
    SELECT 1, printf('blocked-%06d', i), 2, state, iif(state = {GroupState.PAUSED}, 1, NULL),
        iif(state = {GroupState.HALTED}, 1, NULL) FROM s""",
    f"""INSERT INTO jobs (created_ms, queue_id, name, group_id, order_key, state, token, run_at, ready_at, ready_seq)
    SELECT 1, 1, 'first', group_id, 1, 1 + delayed + 2 * busy, iif(busy, group_id, NULL), delayed * {2 * START_MS},
        iif(delayed, {2 * START_MS}, NULL), iif(delayed, 1, NULL)
    FROM (SELECT group_id, state = {GroupState.BUSY} AS busy, state = {GroupState.DELAYED} AS delayed FROM groups)""",
    """INSERT INTO jobs (created_ms, queue_id, name, group_id, order_key, state, run_at)
    SELECT 1, 1, 'second', group_id, 2, 1, 1 FROM groups""",
    "INSERT INTO job_bodies (job_id, data) SELECT id, x'00' FROM jobs",
    "INSERT INTO counts (id, jobs) SELECT 16 + state, count(*) FROM jobs GROUP BY state",
    "INSERT INTO group_counts (id, total) SELECT 16 + state, count(*) FROM groups GROUP BY state",
)


def store_with_groups(blocked, connect=drivers.connect):
    database = MemoryDatabase(connect)
    store = StoreDriver(lambda: SqlStore(database, rng=SeededRandom()), FakeClock())
    for statement in BLOCKED_GROUPS:
        database.execute(statement.replace(":groups", str(blocked)))
    store.reopen()
    return store, database
