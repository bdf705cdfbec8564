"""The work per job does not grow with the backlog, even when the planner's statistics are stale."""

import re

import pytest

from anvilmq_broker.domain.messages.flows import AddFlows
from anvilmq_broker.domain.messages.queues import ListQueues
from anvilmq_broker.store.db.postgres import dialect
from tests.support import priorities
from tests.support.bundles import complete, new_job
from tests.support.trees import flat, node
from tests.unit.conformance.grouping import configure
from tests.unit.store.hot_statements import hot


def index_entries_read(store):
    db = store.store.database
    db.execute("SELECT pg_stat_force_next_flush()")
    ((entries,),) = db.execute(
        "SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE schemaname = current_schema()"
    )
    return entries


def add_200_jobs(store, prefix):
    store.add(*(new_job(key=f"{prefix}-{n}" if n % 2 else "") for n in range(140)))
    store.send(AddFlows([flat(node("root", node("a"), node("b")))] * 20))
    store.store.maintain(idle=False)


def complete_jobs(store, count):
    deliveries = store.claim(count)
    assert len(deliveries) == count
    store.settle(*map(complete, deliveries))
    store.store.maintain(idle=False)


@pytest.mark.parametrize("completed_when_analyzed", [None, 0, 5_000])
def test_reads_per_job_stay_low_with_a_backlog(store, completed_when_analyzed):
    if completed_when_analyzed is not None:
        for _ in range(completed_when_analyzed // 500):
            store.add(*[new_job()] * 500)
            complete_jobs(store, 500)
        store.store.database.execute("VACUUM ANALYZE")
    add_200_jobs(store, "caches the plans")
    complete_jobs(store, 180)
    for n in range(20):
        add_200_jobs(store, n)
    before = index_entries_read(store)
    add_200_jobs(store, "measured")
    for _ in range(10):
        complete_jobs(store, 20)
    assert (index_entries_read(store) - before) / 200 < 40


@pytest.mark.parametrize("groups", [20, 2_000])
@pytest.mark.parametrize("ungrouped_when_analyzed", [0, 2_000])
def test_reads_per_grouped_job_stay_low_with_a_backlog(store, groups, ungrouped_when_analyzed):
    if ungrouped_when_analyzed:
        store.add(*[new_job()] * ungrouped_when_analyzed)
        complete_jobs(store, ungrouped_when_analyzed)
    store.store.database.execute("VACUUM ANALYZE")
    for first in range(0, 4_000, 200):
        store.add(*(new_job(group_id=str(n % groups)) for n in range(first, first + 200)))
        complete_jobs(store, 2)
    store.claim(groups // 2)
    before = index_entries_read(store)
    for _ in range(10):
        complete_jobs(store, 10)
    assert (index_entries_read(store) - before) / 100 < 80


@pytest.mark.parametrize("analyzed_with", [None, [], [""] * 500, ["a"] * 500, list("abc")])
def test_reads_per_group_stay_low_when_settings_change(store, analyzed_with):
    if analyzed_with:
        store.add(*(new_job("other", group_id=group_id) for group_id in analyzed_with))
    if analyzed_with is not None:
        store.store.database.execute("VACUUM ANALYZE")
    store.add(new_job(group_id="caches the plans"))
    configure(store, ordering_delay_ms=1, group_concurrency=2)
    store.add(*(new_job(group_id=str(n)) for n in range(500)))
    before = index_entries_read(store)
    configure(store, ordering_delay_ms=5_000, group_concurrency=1)
    assert (index_entries_read(store) - before) / 500 < 40


@pytest.mark.parametrize("analyzed", [False, True])
def test_counting_due_jobs_does_not_read_the_backlog(store, monkeypatch, analyzed):
    monkeypatch.setattr("anvilmq_broker.store.queries.queue_queries.MAX_CHECKED_DELAYS", 20)
    store.add(*[new_job(delay_ms=10)] * 1_000)
    if analyzed:
        store.store.database.execute("VACUUM ANALYZE")
    store.add(new_job("other", delay_ms=10))
    before = index_entries_read(store)
    store.query(ListQueues(count_due_as_waiting=True))
    assert 20 <= index_entries_read(store) - before < 100


@pytest.mark.parametrize("statistics", ["from empty tables", "from one priority", "current"])
def test_reads_stay_low_with_20000_priorities(store, monkeypatch, statistics):
    monkeypatch.setattr("anvilmq_broker.store.queries.demand_queries.MAX_RUNNABLE", 100)
    if statistics == "from one priority":
        store.add(*[new_job()] * 1_000)
    store.store.database.execute("VACUUM ANALYZE")
    priorities.fill(store, 20_000)
    if statistics == "current":
        store.store.database.execute("VACUUM ANALYZE")
    reads, before = {}, index_entries_read(store)
    for operation in priorities.workload(store):
        after = index_entries_read(store)
        reads[operation], before = after - before, after
    assert max(reads.values()) < 1_500, reads


def index_scans(plan):
    if "Index Name" in plan:
        yield plan["Index Name"], plan.get("Index Cond", "")
    for child in plan.get("Plans", ()):
        yield from index_scans(child)


@pytest.mark.parametrize("completed_when_analyzed", [None, 200, 5_000])
def test_no_statement_skips_the_first_column_of_an_index(store, completed_when_analyzed):
    """PostgreSQL 18 plans such a scan when it expects few matches, and then reads every match in
    every queue.
    """
    db = store.store.database
    if completed_when_analyzed:
        store.add(*[new_job()] * completed_when_analyzed)
        complete_jobs(store, completed_when_analyzed)
        db.execute("VACUUM ANALYZE")
    first_columns = dict(
        db.execute(
            "SELECT indexrelid::regclass::text, pg_get_indexdef(indexrelid, 1, true) FROM pg_index"
        )
    )
    skipping = [
        (name, index, condition)
        for name, statement in dialect.load().items()
        if hot(name)
        for index, condition in index_scans(
            db.execute(f"EXPLAIN (GENERIC_PLAN, FORMAT JSON) {dialect.render(statement)}")[0][0][0][
                "Plan"
            ]
        )
        if condition and not re.search(rf"\({first_columns[index]}\b", condition)
    ]
    assert not skipping, "\n".join(map(str, skipping))
