"""The cost of grouped jobs depends on neither the number of groups nor the size of a batch."""

import pytest

from anvilmq_broker.domain.messages.groups import GetGroup, UpdateGroup
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.store.db.libsql import drivers
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from tests.support.bundles import QUEUE, complete, fail, new_job
from tests.support.rules import rule
from tests.unit.conformance.grouping import HALT, configure
from tests.unit.store.many_groups import store_with_groups
from tests.unit.store.step_recorder import StepRecorder


class ProgressRecorder(StepRecorder):
    """Counts steps on sqlite3, which may be built without the sqlite_stmt table."""

    def execute(self, sql, args=()):
        calls = []
        self._connection._inner.set_progress_handler(lambda: calls.append(None), 1)
        rows = self._connection.execute(sql, args)
        if sql in self._names:
            self.recorded.append((self._names[sql], len(calls)))
        return rows


def steps(*, blocked, runnable, concurrency=1, connect=drivers.connect):
    """Run three rounds of jobs in each runnable group, and return the statements with their step
    counts.
    """
    store, database = store_with_groups(blocked, connect)
    store.send(UpdateGroup(QUEUE, "runnable-0", concurrency))
    if blocked < 100:
        assert store.store.violations() == []
    recorder = database.connection = (
        ProgressRecorder if connect is StdlibConnection else StepRecorder
    )(database.connection)
    store.add(
        *(
            new_job(group_id=f"runnable-{n}")
            for n in range(runnable)
            for _ in range(3 * concurrency)
        )
    )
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
    assert steps(blocked=8, runnable=2, connect=connect) == steps(
        blocked=99_998, runnable=2, connect=connect
    )


def test_batches_of_2_and_200_jobs_run_the_same_statements():
    small, large = ([name for name, _ in steps(blocked=8, runnable=jobs)] for jobs in (2, 200))
    assert small == large


def test_statements_do_not_grow_with_a_groups_concurrency():
    small, large = (
        [name for name, _ in steps(blocked=8, runnable=1, concurrency=jobs)] for jobs in (3, 200)
    )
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
    assert settings_steps(1_200, **settings) == settings_steps(4_000, **settings)


def test_changing_concurrency_runs_the_same_statements_with_8_and_2000_groups():
    small, large = (
        [name for name, _ in settings_steps(blocked, group_concurrency=2)] for blocked in (8, 2_000)
    )
    assert small == large


def settings_steps(blocked, **settings):
    store, database = store_with_groups(blocked)
    recorder = database.connection = StepRecorder(database.connection)
    configure(store, **settings)
    store.store.stop()
    return recorder.recorded


@rule("4.2")
def test_limited_group_stores_under_800_bytes_and_is_deleted_after_its_window():
    store, database = store_with_groups(1)
    configure(store, group_rate_limit=RateLimit(100_000, 3_600_000))
    for _ in range(250):
        store.add(new_job(group_id="limited"))
        store.settle(complete(store.start()))
        store.clock.advance(20_000)
    size = "SELECT length(recent_starts) FROM groups WHERE group_id = 'limited'"
    assert 0 < database.execute(size)[0][0] < 800
    store.clock.advance(3_600_000)
    store.prune_all()
    assert database.execute(size) == []
    store.store.stop()
