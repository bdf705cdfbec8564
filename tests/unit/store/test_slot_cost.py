"""A slot's cost does not depend on its line's length, and other templates do not pay for it."""

import pytest

from anvilmq_broker.domain.messages.graphs import RunLimit
from anvilmq_broker.domain.messages.jobs import CancelJob, DeleteJob, RetryJob
from anvilmq_broker.domain.messages.templates import RunTemplate, TemplateSpec, UpsertTemplate
from anvilmq_broker.store.db import statements
from anvilmq_broker.store.db.sqlite.stdlib import StdlibConnection
from tests.support import bundles, graphs
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver, file_store
from tests.unit.store.step_recorder import StepRecorder


def store_with_line(data_dir, waiters):
    # sqlite3 fills the line faster, because it compiles each statement only once.
    store = StoreDriver(
        lambda: file_store(data_dir, rng=SeededRandom(), connect=StdlibConnection), FakeClock()
    )
    nodes = graphs.template_nodes(graphs.step("work"))
    store.send(UpsertTemplate("limited", TemplateSpec(nodes, concurrency=RunLimit("limited"))))
    for start in range(0, waiters + 1, 100):
        store.batch(*[RunTemplate("limited")] * min(100, waiters + 1 - start))
        graphs.run_deferred_work(store)
    store.store.stop()
    store = StoreDriver(lambda: file_store(data_dir, rng=SeededRandom()), store.clock)
    assert store.store.waiting_run_counts(20_000) == {"limited": waiters}
    return store


def record(store):
    recorder = store.store.database.connection = StepRecorder(store.store.database.connection)
    return recorder.recorded


@pytest.mark.thorough
def test_freeing_a_slot_costs_the_same_for_50_and_10000_waiters(tmp_path):
    def steps(waiters):
        store = store_with_line(tmp_path / str(waiters), waiters)
        holder = store.start()
        recorded = record(store)
        store.settle(bundles.complete(holder))
        measured = list(recorded)
        assert store.start().name == "work"
        store.store.stop()
        return measured

    few, many = steps(50), steps(10_000)
    assert "grant_slots" in dict(few)
    assert few == many


def test_template_without_a_limit_runs_a_statement_for_slots_only_when_it_restarts(tmp_path):
    store, job = store_with_line(tmp_path, 1), {"queue": "free"}
    graphs.store_template(
        store, "inner", graphs.step("work", job=job), finally_steps=[graphs.step("last", job=job)]
    )
    graphs.store_template(store, "outer", graphs.step("nested", template="inner"))
    recorded = record(store)
    run = graphs.RunningGraph(store, store.send(RunTemplate("outer")).flow)
    store.send(CancelJob(run.ref))
    store.settle(bundles.complete(store.start("free")))
    store.send(RetryJob(run["nested"], restart=True))
    for _ in range(2):
        store.settle(bundles.complete(store.start("free")))
    assert run.states()[""] == "completed"
    store.send(DeleteJob(run.ref))
    store.store.stop()
    assert {name for name, _ in recorded} & {
        name for name in statements.load() if "slot" in name
    } == {"delete_slots"}
    assert [name for name, _ in recorded].count("delete_slots") == 1
