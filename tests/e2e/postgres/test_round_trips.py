"""Each kind of batch has a budget of round trips to PostgreSQL, which does not depend on its number
of jobs.
"""

import pytest

from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.attempts import Claim, LogLine, Report, Settle
from anvilmq_broker.domain.messages.deduplication import Deduplication
from anvilmq_broker.domain.messages.flows import (
    AddFlows,
    CancelFlow,
    FlowKey,
    GetFlows,
    MergeFlow,
    RetryFlow,
)
from anvilmq_broker.domain.messages.groups import ListGroups
from anvilmq_broker.domain.messages.jobs import DeleteJob, JobFilter
from anvilmq_broker.domain.messages.maintenance import Reap
from anvilmq_broker.domain.messages.repairs import RepairOptions, RepairScheduler
from anvilmq_broker.domain.messages.schedulers import (
    Dependency,
    FireDue,
    FlowTarget,
    UpsertScheduler,
)
from anvilmq_broker.domain.messages.templates import (
    ListTemplates,
    RunTemplate,
    TemplateSpec,
    UpsertTemplate,
)
from anvilmq_broker.domain.state import ChildFailure, Concurrency, State
from tests.support.bundles import (
    NO_BACKOFF,
    complete,
    configure,
    fail,
    identity,
    lease,
    new_job,
    policy,
    release,
)
from tests.support.trees import add_flow, flat, node
from tests.unit.conformance.grouping import HALT
from tests.unit.conformance.scheduling import HOUR, Schedules, spec

JOB_OPTIONS = {
    "plain": lambda n: {},
    "keyed": lambda n: {"key": f"k{n}", "singleton": n % 2 == 0},
    "grouped": lambda n: {"group_id": f"g{n}"},
}

# Each workload yields a label, a budget that includes BEGIN and COMMIT, and the commands of one
# batch.


def attempts(store, queue, size, kind):
    retried = policy(max_attempts=5, backoff=NO_BACKOFF)
    jobs = [new_job(queue, policy=retried, **JOB_OPTIONS[kind](n)) for n in range(size)]
    yield "add separately", 4, [AddJobs([job]) for job in jobs]
    if kind == "keyed":
        yield "add again", 5, [AddJobs(jobs)]
    yield "fail and retry", 6, [Settle([fail(one) for one in store.claim(size, queue)])]
    yield "fail separately", 6, [Settle([fail(one)]) for one in store.claim(size, queue)]
    yield "release", 7, [Settle([release(one) for one in store.claim(size, queue)])]
    stalled = store.claim(size, queue)
    yield "stall", 7, [Reap(stalled=[lease(one) for one in stalled])]
    yield (
        "settle too late",
        8,
        [Settle([*map(complete, stalled), *map(release, store.claim(size, queue))])],
    )
    running = store.claim(size, queue)
    yield (
        "report progress",
        5,
        [Report(lease(one), "1", [LogLine(1, "info", "x")]) for one in running],
    )
    yield "complete separately", 5, [Settle([complete(one, b"result")]) for one in running]


def bulk_actions(store, queue, size, kind):
    def bulk(action, state):
        return [BulkBatch(action, JobFilter(queue, [state]))]

    yield (
        "add",
        4,
        [AddJobs([new_job(queue, delay_ms=60_000, **JOB_OPTIONS[kind](n)) for n in range(size)])],
    )
    yield "promote", 7, bulk(BulkAction.PROMOTE, State.DELAYED)
    # A group is saved with its failures instead of being deleted, and a retry reads them.
    for_groups = 1 if kind == "grouped" else 0
    yield (
        "fail permanently",
        6 + for_groups,
        [Settle([fail(one, non_retryable=True) for one in store.claim(size, queue)])],
    )
    yield "retry", 7 + for_groups, bulk(BulkAction.RETRY, State.FAILED)
    yield "cancel", 8, bulk(BulkAction.CANCEL, State.WAITING)
    yield "delete", 6, bulk(BulkAction.DELETE, State.CANCELLED)


def claims(store, queue, size, kind):
    options = {
        "large": lambda n: {"data": bytes(40_000)},
        "prioritized": lambda n: {"priority": n},
        **JOB_OPTIONS,
    }[kind]
    store.add(*(new_job(queue, **options(n)) for n in range(size)))
    yield "claim", 10 if kind == "prioritized" else 6, [Claim(identity(), [queue], size)]


def deduplication(store, queue, size, mode):
    ttl_ms = 1_000 if mode in (2, 3) else 0
    add = AddJobs(
        [new_job(queue, deduplication=Deduplication(f"d{n}", mode, ttl_ms)) for n in range(size)]
    )
    yield "add originals", 3, [add]
    yield "add duplicates", 4, [add]
    yield "add duplicates separately", 4, [AddJobs([job]) for job in add.jobs]
    store.clock.advance(1_000)
    running = store.claim(size, queue)
    yield "add duplicates of running jobs", 5, [add]
    yield "complete originals", 6, [Settle([complete(one) for one in running])]


def flows(store, queue, size, kind):
    def leaf(n):
        return node(
            f"leaf{n}",
            name="leaf",
            queue=queue,
            on_failure=ChildFailure.FAIL_PARENT,
            **JOB_OPTIONS[kind](n),
        )

    trees = [flat(node("root", leaf(n), queue="parents")) for n in range(2 * size)]
    yield "add flows", 4, [AddFlows(trees[:size])]
    yield "add flows separately", 4, [AddFlows([tree]) for tree in trees[size:]]
    yield "complete children", 6, [Settle([complete(one)]) for one in store.claim(size, queue)]
    yield (
        "fail children",
        10 if kind == "grouped" else 9,
        [Settle([fail(one, non_retryable=True)]) for one in store.claim(size, queue)],
    )
    flow = add_flow(store, node("root", *map(leaf, range(-size, 0)), queue="parents")).ref
    yield "cancel flow", 9, [CancelFlow(flow)]
    # A retry also reads the flow's template and time, to warn if another run has done that date.
    yield "retry flow", 12, [RetryFlow(flow)]
    yield "delete flow", 11, [DeleteJob(flow)]


def merges(store, queue, size, kind):
    store.add(new_job(queue, name="parent", key="parent"))
    children = flat(
        *(node(f"leaf{n}", name="leaf", queue=queue, **JOB_OPTIONS[kind](n)) for n in range(size))
    )
    yield "merge children", 10, [MergeFlow(children, FlowKey(queue, "parent", "parent"))]


def ticks(store, queue, size, kind):
    concurrency, target = kind.split("-")

    def define(name):
        leaf = node(
            "leaf",
            queue=queue,
            **({"key": name, "singleton": True} if target == "singleton" else {}),
        )
        store.send(UpsertTemplate(name, TemplateSpec(flat(node("root", leaf)))))
        runs = (
            {"job": new_job(name)} if target == "job" else {"job": None, "flow": FlowTarget(name)}
        )
        return UpsertScheduler(
            name, spec(concurrency_policy=Concurrency[concurrency.upper()], **runs)
        )

    created = store.batch(*(define(f"{queue}-{n}") for n in range(size)))
    fire = [FireDue([applied.outcome.scheduler.uid for applied in created], 0)]
    store.clock.advance(1_000)
    yield "first tick", 8, fire
    store.clock.advance(1_000)
    yield "overlapping tick", 18 if concurrency == "replace" else 9, fire


@pytest.mark.parametrize(
    ("workload", "variant"),
    [
        *(
            (workload, kind)
            for workload in (attempts, bulk_actions, claims, flows, merges)
            for kind in JOB_OPTIONS
        ),
        (claims, "large"),
        (claims, "prioritized"),
        *((deduplication, mode) for mode in (1, 2, 3, 4)),
        *(
            (ticks, f"{rule}-{target}")
            for rule in ("allow", "forbid", "replace")
            for target in ("job", "flow", "singleton")
        ),
    ],
)
def test_round_trips_do_not_depend_on_the_number_of_jobs(store, workload, variant):
    def measure(queue, size):
        pipeline, cache, measured = store.store.database.pipeline, store.store.cache, {}
        for label, budget, batch in workload(store, queue, size, variant):
            round_trips, events = pipeline.round_trips, cache.next_event
            store.batch(*batch)
            assert cache.next_event - events >= size, f"{label} did not affect every job"
            measured[label] = (pipeline.round_trips - round_trips, budget)
        return measured

    measure("warm-up", 20)  # Preparing a statement takes a round trip on first use.
    small, large = measure("small", 20), measure("large", 100)
    assert large == small
    assert {label: used for label, (used, budget) in large.items() if used > budget} == {}


def test_pruning_pass_skips_the_kinds_of_rows_that_are_not_due(store):
    store.send(configure(max_completed=1))
    pipeline = store.store.database.pipeline
    for _ in range(2):  # Preparing a statement takes a round trip on first use.
        store.add(*[new_job()] * 100)
        store.settle(*map(complete, store.claim(100)))
        before = pipeline.round_trips
        assert store.prune().jobs >= 99
    assert pipeline.round_trips - before <= 7


def count_round_trips(store, action):
    pipeline = store.store.database.pipeline
    before = pipeline.round_trips
    action()
    return pipeline.round_trips - before


def count_query(store, query):
    """Return a query's result and its round trips, once its statements have been prepared."""
    return store.query(query), count_round_trips(store, lambda: store.query(query))


def test_page_of_ready_busy_and_halted_groups_takes_three_round_trips(store):
    store.send(configure(on_group_failure=HALT))
    store.add(*(new_job(group_id=f"g{n % 60}") for n in range(120)))
    store.settle(*(fail(one, non_retryable=True) for one in store.claim(20)))
    store.claim(20)
    page, round_trips = count_query(store, ListGroups("mail"))
    assert len(page.groups) == 60
    assert sum(group.active for group in page.groups) == 20
    assert sum(group.halted_by is not None for group in page.groups) == 20
    assert round_trips == 3


def test_page_of_templates_takes_three_round_trips(store):
    definition = TemplateSpec(flat(node("root")))
    store.batch(*(UpsertTemplate(f"template-{n}", definition) for n in range(50)))
    page, round_trips = count_query(store, ListTemplates())
    assert len(page.templates) == 50
    assert round_trips == 3


def test_sources_of_flows_take_one_round_trip(store):
    store.send(UpsertTemplate("nightly", TemplateSpec(flat(node("root")))))
    runs = [store.send(RunTemplate("nightly")).flow for _ in range(10)]
    _, without_sources = count_query(store, GetFlows(runs))
    summaries, with_sources = count_query(store, GetFlows(runs, include_source=True))
    assert [summary.template for summary in summaries.flows] == ["nightly"] * 10
    assert with_sources == without_sources + 1


def test_each_new_scheduler_of_a_batch_takes_two_round_trips(store):
    store.send(UpsertScheduler("warm-up", spec()))
    upserts = [UpsertScheduler(f"report-{n}", spec()) for n in range(50)]
    assert count_round_trips(store, lambda: store.batch(*upserts)) <= 2 * 50 + 6


def test_search_for_a_cycle_reads_each_level_of_dependencies_together(store):
    def define(name, *inputs):
        return UpsertScheduler(name, spec(after=tuple(map(Dependency, inputs))))

    sources = [f"source-{n}" for n in range(10)]
    store.batch(*map(define, sources), define("narrow", sources[0]), define("wide", *sources))
    after_narrow = count_round_trips(store, lambda: store.send(define("first", "narrow")))
    after_wide = count_round_trips(store, lambda: store.send(define("second", "wide")))
    assert after_wide == after_narrow


def test_each_failed_tick_in_the_plan_of_a_repair_takes_three_round_trips(store):
    schedules = Schedules(store)
    schedules.define(job=new_job(policy=policy(max_attempts=1)), every_ms=HOUR)
    for _ in range(30):
        schedules.after(HOUR, HOUR)
        store.settle(fail(store.start()))
    plan = RepairScheduler("s", RepairOptions(0), dry_run=True)
    assert len(store.send(plan).ticks) == 30
    assert count_round_trips(store, lambda: store.send(plan)) <= 3 * 30 + 10
