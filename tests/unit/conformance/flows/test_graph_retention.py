"""A graph keeps its jobs until its root completes, barring explicit retention or a full disk."""

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.flows import MergeFlow, NewNode, RetryFlow
from anvilmq_broker.domain.messages.jobs import DeleteJob
from anvilmq_broker.domain.messages.maintenance import Prune
from anvilmq_broker.domain.queues import limits, retention
from tests.support import bundles, durable
from tests.support.graphs import RunningGraph, add_graph, compiled_nodes, step, store_template
from tests.support.rules import rule

pytestmark = pytest.mark.usefixtures("consistent_store")

HOUR = 3_600_000
DAY = 24 * HOUR
ITEMS = "items"
"""The queue of the loop's items. The graph's other jobs are in the default queue."""
SEVEN_JOBS = pytest.mark.parametrize("bounds", [limits.Limits(max_flow_nodes=7)])


def steps(**item_fields):
    return (
        step("first"),
        step("load", "first", for_each=[1, 2], job={"queue": ITEMS, **item_fields}),
        step("approve", "load", signal=0),
        step("report", "approve", data="$(steps.load.items)"),
    )


def run_until_approval(graph):
    """Complete the loop, and return its items."""
    graph.complete("first")
    for _ in range(2):
        graph.store.settle_one(bundles.complete(graph.store.start(ITEMS), b"1"))
    return [graph["load/0"], graph["load/1"]]


def waiting_run(store, **item_fields):
    graph = add_graph(store, *steps(**item_fields))
    return graph, run_until_approval(graph)


def called_graph(store):
    store.add_one(name="caller")
    root, *others = compiled_nodes(*steps())
    call = [replace(root, key="call"), *others]
    caller = store.start()
    merged = store.send(MergeFlow(call, lease=bundles.lease(caller), call=True))
    store.settle(durable.suspend(caller, durable.for_call("call")))
    return RunningGraph(store, merged.nodes[0])


def wait(store, duration_ms):
    store.clock.advance(duration_ms)
    store.prune_all()


def count_stored(store, jobs):
    return sum(map(store.exists, jobs))


def add_completed(store, count):
    store.clock.advance(1)
    store.add(*[bundles.new_job(ITEMS)] * count)
    store.settle(*map(bundles.complete, store.claim(count, ITEMS)))


@rule("1.12")
def test_step_after_a_late_approval_reads_the_items_of_a_loop(store):
    graph, _ = waiting_run(store)
    wait(store, 30 * DAY)
    graph.signal("approve")
    assert [item["result"] for item in graph.complete("report")] == [1, 1]


@rule("1.12")
def test_steps_of_a_nested_template_outlive_their_default_retention(store):
    store_template(store, "inner", step("work"), step("skipped", "work", run_if="failed"))
    graph = add_graph(store, step("nested", template="inner"), step("approve", "nested", signal=0))
    graph.complete("work")
    before = graph.states()
    wait(store, 30 * DAY)
    assert graph.states() == before


@rule("1.12")
def test_called_graph_keeps_its_items(store):
    items = run_until_approval(called_graph(store))
    wait(store, 3 * DAY)
    assert count_stored(store, items) == 2


@rule("1.12")
@pytest.mark.parametrize("restarts", [False, True])
def test_default_retention_counts_from_the_completion_of_the_root(store, restarts):
    graph, items = waiting_run(store)
    jobs = [*items, graph["first"], graph["load"]]
    wait(store, 3 * DAY)
    graph.signal("approve")
    graph.complete("report")
    wait(store, DAY - 1)
    if restarts:
        store.reopen()
    assert count_stored(store, jobs) == 4
    wait(store, 2)
    assert store.store.counts() == {}


@rule("1.12")
def test_items_expire_a_day_after_a_root_that_is_kept_longer(store):
    store.send(bundles.configure(defaults=PolicyPatch(retain_completed_ms=30 * DAY)))
    graph, items = waiting_run(store)
    wait(store, 3 * DAY)
    graph.signal("approve")
    graph.complete("report")
    wait(store, DAY - 1)
    assert count_stored(store, items) == 2
    store.reopen()
    wait(store, 2)
    assert count_stored(store, items) == 0
    assert store.exists(graph.ref)


@rule("1.12")
def test_retry_of_a_failed_run_does_not_release_its_items(store):
    graph, items = waiting_run(store)
    graph.signal("approve")
    for _ in range(2):
        graph.fail("report")
        wait(store, 6 * DAY)
        store.send(RetryFlow(graph.ref))
    assert count_stored(store, items) == 2


@rule("1.12")
@pytest.mark.parametrize("removal", ["retention", "request"])
def test_items_go_with_a_failed_root(store, removal):
    graph, _ = waiting_run(store)
    graph.signal("approve")
    graph.fail("report")
    wait(store, 3 * DAY)
    if removal == "request":
        store.send(DeleteJob(graph.ref))
    else:
        store.send(bundles.configure(max_failed=100))  # Otherwise, the root is kept.
        wait(store, 4 * DAY + 1)
    assert store.store.counts() == {}


@rule("1.12")
def test_default_count_applies_only_after_the_root_has_completed(store):
    graph, items = waiting_run(store)
    store.send(bundles.configure(ITEMS, max_completed=retention.SMALL_COUNT))
    for _ in range(10):
        add_completed(store, retention.SMALL_COUNT // 10)
    store.prune_all()
    assert count_stored(store, items) == 2
    graph.signal("approve")
    graph.complete("report")
    store.prune_all()
    assert count_stored(store, items) == 0


@rule("1.12")
def test_explicit_count_removes_items(store):
    store.send(bundles.configure(ITEMS, max_completed=1))
    _, items = waiting_run(store)
    add_completed(store, 1)
    store.prune_all()
    assert count_stored(store, items) == 0


@rule("1.12")
def test_explicit_time_of_a_job_removes_it(store):
    _, items = waiting_run(store, policy={"retain_completed_ms": HOUR})
    wait(store, HOUR + 1)
    assert count_stored(store, items) == 0


@rule("1.12")
def test_explicit_time_of_a_queue_also_removes_the_items_that_it_already_keeps(store):
    _, items = waiting_run(store)
    wait(store, 3 * DAY)
    store.send(bundles.configure(ITEMS, defaults=PolicyPatch(retain_completed_ms=4 * DAY)))
    wait(store, DAY - 1)
    assert count_stored(store, items) == 2
    wait(store, 2)
    assert count_stored(store, items) == 0


@rule("1.12")
def test_low_disk_space_removes_kept_items_after_other_jobs(store, monkeypatch):
    _, items = waiting_run(store)
    wait(store, 3 * DAY)
    add_completed(store, 1)
    monkeypatch.setattr(store.store.database, "bytes_to_free", lambda **_: 1)
    remaining = []
    while store.store.should_free_space(store.now_ms):
        store.send(Prune(1, free_space=True))
        remaining.append(count_stored(store, items))
    assert remaining == [2, 1, 0]


def test_removing_a_job_outside_a_flow_runs_the_same_statements_beside_kept_jobs(
    store, monkeypatch
):
    def statements_of_removal():
        store.add_one(queue="plain")
        store.settle_one(bundles.complete(store.start("plain")))
        store.clock.advance(DAY + 1)
        names = []
        with monkeypatch.context() as patch:
            for method in ("run", "run_rows", "run_each", "run_pairs"):
                run = getattr(store.store.database, method)

                def record(name, *args, run=run, **options):
                    names.append(name)
                    return run(name, *args, **options)

                patch.setattr(store.store.database, method, record)
            assert store.prune().jobs == 1
        return names

    statements_of_removal()  # The first pass also removes events.
    alone = statements_of_removal()
    waiting_run(store)
    wait(store, 3 * DAY)
    assert set(statements_of_removal()) <= set(alone)


@rule("5.6")
@SEVEN_JOBS
@pytest.mark.parametrize(
    ("waited_ms", "items", "state"),
    [(HOUR, 1, "waiting"), (HOUR, 2, "failed"), (2 * DAY, 3, "waiting"), (2 * DAY, 4, "failed")],
)
def test_items_past_their_default_retention_do_not_count_toward_the_size_limit(
    store, waited_ms, items, state
):
    graph = add_graph(
        store,
        step("first"),
        step("load", "first", for_each=[1, 2], job={"queue": ITEMS}),
        step("approve", "load", signal=0),
        step("publish", "approve", for_each=list(range(items))),
    )
    run_until_approval(graph)
    wait(store, waited_ms)
    graph.signal("approve")
    states = graph.states()
    assert states.get("publish/0", states["publish"]) == state


@rule("5.6")
@SEVEN_JOBS
def test_items_beyond_the_default_count_do_not_count_toward_the_size_limit(store):
    graph = add_graph(
        store,
        step("first"),
        step("load", "first", for_each=[1, 2], job={"queue": ITEMS}),
        step("approve", "load", signal=0),
        step("publish", "approve", for_each=[1, 2, 3]),
    )
    run_until_approval(graph)
    store.send(bundles.configure(ITEMS, max_completed=retention.SMALL_COUNT))
    for _ in range(10):
        add_completed(store, retention.SMALL_COUNT // 10)
    store.prune_all()
    graph.signal("approve")
    assert graph.states()["publish/2"] == "waiting"


@rule("5.6")
@SEVEN_JOBS
def test_jobs_inside_an_expired_item_do_not_count_toward_the_size_limit(store):
    store_template(store, "inner", step("work"), step("check", "work"))
    graph = add_graph(
        store,
        step("load", for_each=[1], template="inner", max_failures=1),
        step("approve", "load", signal=0),
        step("publish", "approve", for_each=[1, 2, 3, 4]),
    )
    graph.complete("work")
    graph.fail("check")
    wait(store, 8 * DAY)
    graph.signal("approve")
    assert graph.states()["publish/3"] == "waiting"


@rule("5.6")
@pytest.mark.parametrize("bounds", [limits.Limits(max_flow_nodes=8)])
def test_expired_items_of_a_called_graph_leave_room_for_the_next_call(store):
    graph = called_graph(store)
    run_until_approval(graph)
    wait(store, 2 * DAY)
    graph.signal("approve")
    graph.complete("report")
    # No pruning pass runs between the end of the graph and the handler's next call.
    next_call = [NewNode(bundles.new_job(), key=key) for key in ("a", "b")]
    merged = store.send(MergeFlow(next_call, lease=bundles.lease(store.start()), call=True))
    assert len(merged.nodes) == 2


@rule("1.12")
@pytest.mark.parametrize(("bytes_to_free", "remaining"), [(0, 2), (1, 1)])
def test_low_disk_space_removes_no_more_kept_items_than_needed(
    store, monkeypatch, bytes_to_free, remaining
):
    _, items = waiting_run(store)
    wait(store, 3 * DAY)
    monkeypatch.setattr(store.store.database, "bytes_to_free", lambda **_: bytes_to_free)
    store.send(Prune(1, free_space=True))
    assert count_stored(store, items) == remaining
