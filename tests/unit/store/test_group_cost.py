"""The cost of grouped jobs depends on neither the number of groups nor the size of a batch."""

import pytest

from anvilmq_broker.domain.messages.groups import GetGroup, UpdateGroup
from anvilmq_broker.domain.queues.groups import GroupState
from anvilmq_broker.domain.queues.token_bucket import RateLimit
from anvilmq_broker.store.db.libsql import drivers
from anvilmq_broker.store.db.sqlite.memory import MemoryDatabase
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from anvilmq_broker.store.store import SqlStore
from tests.support.bundles import QUEUE, complete, fail, new_job
from tests.support.clock import START_MS, FakeClock
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver
from tests.unit.conformance.grouping import HALT, configure
from tests.unit.store.step_recorder import StepRecorder

# The groups are paused, halted, busy or waiting for a delayed head. Each has a first job and one behind it.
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


class ProgressRecorder(StepRecorder):
    """Counts steps on sqlite3, which may be built without the sqlite_stmt table."""

    def execute(self, sql, args=()):
        calls = []
        self._connection._inner.set_progress_handler(lambda: calls.append(None), 1)
        rows = self._connection.execute(sql, args)
        if sql in self._names:
            self.recorded.append((self._names[sql], len(calls)))
        return rows


def store_with_groups(blocked, connect=drivers.connect):
    database = MemoryDatabase(connect)
    store = StoreDriver(lambda: SqlStore(database, rng=SeededRandom()), FakeClock())
    for statement in BLOCKED_GROUPS:
        database.execute(statement.replace(":groups", str(blocked)))
    store.reopen()
    return store, database


def steps(*, blocked, runnable, concurrency=1, connect=drivers.connect):
    """Run three rounds of jobs in each runnable group, and return the statements with their step counts."""
    store, database = store_with_groups(blocked, connect)
    store.send(UpdateGroup(QUEUE, "runnable-0", concurrency))
    if blocked < 100:
        assert store.store.violations() == []
    recorder = database.connection = (ProgressRecorder if connect is StdlibConnection else StepRecorder)(
        database.connection
    )
    store.add(*(new_job(group_id=f"runnable-{n}") for n in range(runnable) for _ in range(3 * concurrency)))
    store.query(GetGroup(QUEUE, "runnable-0"))
    for outcome in (complete, lambda job: fail(job, non_retryable=True), complete):
        claimed = store.claim(250)
        assert len(claimed) == runnable * concurrency
        store.settle(*map(outcome, claimed))
    store.store.stop()
    return recorder.recorded


@rule("3.4")
@pytest.mark.parametrize("connect", [drivers.connect, StdlibConnection])
def test_steps_are_equal_with_10_and_100000_groups(connect):
    assert steps(blocked=8, runnable=2, connect=connect) == steps(blocked=99_998, runnable=2, connect=connect)


def test_batches_of_2_and_200_jobs_run_the_same_statements():
    small, large = ([name for name, _ in steps(blocked=8, runnable=jobs)] for jobs in (2, 200))
    assert small == large


def test_statements_do_not_grow_with_a_groups_concurrency():
    small, large = ([name for name, _ in steps(blocked=8, runnable=1, concurrency=jobs)] for jobs in (3, 200))
    assert small == large


@pytest.mark.parametrize(
    "settings",
    [
        {"group_rate_limit": RateLimit(1, 1_000)},
        {"ordering_delay_ms": 500},
        {"on_group_failure": HALT},
    ],
)
def test_changing_settings_costs_the_same_with_1200_and_4000_groups(settings):
    def statements(blocked):
        # Token buckets are refilled at once, with one pass over the groups table.
        return [step for step in settings_steps(blocked, **settings) if step[0] != "refill_group_buckets"]

    assert statements(1_200) == statements(4_000)


def test_changing_concurrency_runs_the_same_statements_with_8_and_2000_groups():
    small, large = ([name for name, _ in settings_steps(blocked, group_concurrency=2)] for blocked in (8, 2_000))
    assert small == large


def settings_steps(blocked, **settings):
    store, database = store_with_groups(blocked)
    recorder = database.connection = StepRecorder(database.connection)
    configure(store, **settings)
    store.store.stop()
    return recorder.recorded
