"""An unexpected error fails one job, and the broker keeps serving the others."""

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from anvilmq_broker.domain import costs, ids
from anvilmq_broker.domain.errors import StorageIO
from anvilmq_broker.domain.flows import cleanup, step_rules
from anvilmq_broker.domain.jobs import execution, lifecycle, policies
from anvilmq_broker.domain.messages.attempts import Claim
from anvilmq_broker.domain.messages.schedulers import SchedulerSpec, UpsertScheduler
from anvilmq_broker.domain.messages.workers import HandlerLimits, Pool
from anvilmq_broker.domain.schedules import scheduler
from anvilmq_broker.domain.state import FinishReason, State
from anvilmq_broker.store.db import migrations
from anvilmq_broker.store.handlers.flows import flows
from anvilmq_broker.store.handlers.graphs import progress
from anvilmq_broker.store.handlers.groups import gate
from anvilmq_broker.store.handlers.running import claims
from anvilmq_broker.store.handlers.schedulers.runs import RunStarter
from anvilmq_broker.store.rows import job_rows
from tests.support.bundles import QUEUE, configure, identity, new_job
from tests.support.graphs import add_graph, root, run_deferred_work, step
from tests.support.rules import rule

NAMES = ("before", "damaged", "after")


@pytest.fixture
def damage(monkeypatch):
    """Make a function raise an error whenever its arguments mention "damaged"."""

    def inject(module, name, error=KeyError):
        original = getattr(module, name)

        def broken(*args, **kwargs):
            if "'damaged'" in repr(args):
                raise error("injected")
            return original(*args, **kwargs)

        monkeypatch.setattr(module, name, broken)

    return inject


def errors(api):
    return api.metric("anvilmq_internal_errors_total")[()]


async def lease(api, name):
    await api.start_jobs(name=name, policy={"lease_ms": 5_000})


async def attempt_timeout(api, name):
    await api.start_jobs(name=name, policy={"attempt_timeout_ms": 5_000, "max_attempts": 1})


async def expiry(api, name):
    await api.add(name=name, expires_after_ms=5_000)


async def release_delay(api, name):
    await api.settle(*await api.start_jobs(name=name), "RELEASE", delay_ms=5_000)


async def approval_timeout(api, name):
    await api.add_graph(step(name, signal=5_000), step("ship", name))


async def deadline(api, name):
    await api.add_graph(step("ship"), name=name, timeout_ms=5_000)


async def clean_up_limit(api, name):
    flow_id = await api.add_graph(
        step("ship"), name=name, finally_steps=[step("undo")], finally_timeout_ms=5_000
    )
    await api.call("CancelFlow", flow_id=flow_id)


async def next_step(api, name):
    await api.add_graph(
        step("wait", signal=5_000, optional=True), step(name, "wait", job={"queue": "q"})
    )


@rule("8.5")
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("arrange", "module", "function", "reason"),
    [
        (lease, execution, "stall", FinishReason.COMPLETED),
        (attempt_timeout, execution, "time_out", FinishReason.ATTEMPT_TIMEOUT),
        (expiry, lifecycle, "expire", FinishReason.EXPIRED),
        (release_delay, lifecycle, "unpark", FinishReason.COMPLETED),
        (approval_timeout, lifecycle, "expire", FinishReason.SIGNAL_TIMEOUT),
        (deadline, cleanup, "exceed_deadline", FinishReason.DEADLINE_EXCEEDED),
        (clean_up_limit, cleanup, "fail", FinishReason.CLEANUP_FAILED),
        (next_step, step_rules, "release", FinishReason.COMPLETED),
    ],
)
async def test_error_in_a_timer_fails_only_its_job(
    api, damage, arrange, module, function, reason, restarts
):
    for name in NAMES:
        await arrange(api, name)
    damage(module, function)
    if restarts:
        await api.restart()
    await api.engine.advance(25_000)
    assert errors(api) == 1
    await api.restart()
    await api.work(queue="q")
    jobs = await api.stored()
    assert [job.finish_reason for job in jobs if job.name in NAMES] == [
        reason,
        FinishReason.INTERNAL_ERROR,
        reason,
    ]
    assert all(job.finished_at_ms for job in jobs)
    assert errors(api) == 0


@pytest.mark.parametrize(("module", "function"), [(RunStarter, "render"), (scheduler, "plan")])
async def test_error_in_a_tick_affects_only_its_scheduler(api, damage, module, function):
    for name in NAMES:
        spec = {"schedule": {"every_ms": 5_000}, "job": {"queue": QUEUE, "name": name}}
        await api.call("UpsertScheduler", scheduler={"name": name, "spec": spec})
    damage(module, function)
    for _ in range(2):
        await api.engine.advance(5_000)
        assert sorted(await api.work()) == ["after", "before"]
        assert errors(api)
        assert api.metric("anvilmq_schedulers")["problem",] == 1
        await api.restart()


async def test_error_in_deferred_graph_work_fails_only_its_step(api, damage, monkeypatch):
    monkeypatch.setattr(progress, "BUDGET", 1)
    damage(step_rules, "release")
    flow_id = await api.add_graph(*map(step, NAMES))
    await api.restart()
    assert (
        "unexpected KeyError"
        in (await api.job((await api.stored(name="damaged"))[0].job_id)).finish_message
    )
    assert await api.work() == ["before", "after"]
    assert await api.states([flow_id]) == [State.FAILED]


async def test_error_in_a_deferred_bulk_add_skips_only_its_flow(api, damage, monkeypatch):
    monkeypatch.setattr(costs, "needs_deferral", lambda _: True)
    damage(flows, "create")
    roots = [{"job": {"queue": "q", "name": name}} for name in NAMES]
    assert "indexes [1]" in (await api.rejection("AddFlowBulk", roots=roots)).message
    assert [job.name for job in await api.stored(queue="q")] == ["before", "after"]


async def test_error_in_a_deferred_update_of_groups_does_not_repeat(api, damage, monkeypatch):
    monkeypatch.setattr(gate, "_PAGE_SIZE", 1)
    for name in NAMES:
        await api.add(name=name, group_id=name)
    damage(gate, "recompute_page")
    await api.call("UpdateQueue", queue="q", config={"ordering_delay_ms": 1})
    await api.engine.advance(5_000)
    assert (errors(api), len(await api.work(queue="q"))) == (1, 3)


async def test_requests_about_a_damaged_job_fail_alone(api):
    flow_id = await api.add_graph(step("ship"))
    api.store.database.execute("UPDATE graph_steps SET info = definition")
    assert (await api.rejection("GetJob", job_id=flow_id)).reason == "INTERNAL_ERROR"
    assert (await api.rejection("RetryFlow", flow_id=flow_id)).reason == "INTERNAL_ERROR"
    assert (errors(api), await api.work()) == (2, ["ship"])


async def test_storage_error_in_a_timer_still_stops_the_engine(api, damage, monkeypatch):
    await expiry(api, "damaged")
    damage(lifecycle, "expire", StorageIO)
    # A failed broker releases its database by exiting, which this process does not do.
    monkeypatch.setattr(api.store.database, "abandon", api.store.database.close)
    await api.engine.advance(5_000)
    assert isinstance(api.engine.failure, StorageIO)
    await api.engine.stop()
    monkeypatch.undo()
    await api.start()


async def test_upgrade_fails_a_graph_whose_steps_an_earlier_release_deleted(api):
    (caller,) = await api.start_jobs(policy={"keep_completed": 0})
    graph = await api.call_child(
        caller, graph=root(step("reserve"), finally_steps=[step("release")]).graph
    )
    await api.settle(caller)
    await api.engine.settle()
    (migration,) = [one for one in migrations.load("sqlite") if "graph_lifetimes" in one.name]
    for statement in (
        "DELETE FROM graph_steps",
        *(sql for sql in migration.statements if "UPDATE jobs" in sql),
    ):
        api.store.database.execute(statement)
    await api.restart()
    assert "an earlier release deleted this graph's steps" in (await api.job(graph)).finish_message
    assert [job.state for job in await api.stored()] == [
        State.FAILED,
        State.CANCELLED,
        State.CANCELLED,
    ]
    assert (await api.rejection("RetryJob", job_id=graph)).reason == "JOB_STATE"


def logged_subjects(logs):
    return [log["subject"] for log in logs if log["event"] == "internal_error"]


def violate_a_constraint(monkeypatch):
    """Make the statement that starts jobs fail if it includes the damaged one. PostgreSQL reports
    this later.
    """
    start_jobs = claims._start_jobs

    def broken(tx, queue, heads, slots):
        started = start_jobs(tx, queue, heads, slots)
        if rows := [(head.number, 0, 0, 0, None, 0) for head in heads if head.name == "damaged"]:
            tx.db.run_rows("set_attempt_limits", rows)
        return started

    monkeypatch.setattr(claims, "_start_jobs", broken)


@rule("8.5")
@pytest.mark.parametrize("has_session", [True, False])
@pytest.mark.parametrize("is_constraint", [True, False])
@pytest.mark.parametrize("group_id", ["", "g"])
async def test_error_in_a_claim_fails_only_its_job(
    lab, damage, monkeypatch, has_session, is_constraint, group_id
):
    violate_a_constraint(monkeypatch) if is_constraint else damage(job_rows, "to_delivery")
    with capture_logs() as logs:
        async with lab.open() as rig:
            await rig.send(configure(group_concurrency=3))
            _, damaged, _ = await rig.add(
                *(new_job(name=name, group_id=group_id) for name in NAMES)
            )
            if has_session:
                deliveries = (await rig.working()).deliveries
            else:
                claim = Claim(identity(), [QUEUE], 3)
                deliveries = [one for _ in range(2) for one in (await rig.send(claim)).deliveries]
            assert [(one.name, one.starts) for one in deliveries] == [("before", 1), ("after", 1)]
            job = await rig.job(damaged)
            assert (job.state, job.finish_reason) == (State.FAILED, FinishReason.INTERNAL_ERROR)
            assert rig.store.violations() == []
    assert (
        logged_subjects(logs)[-1]
        == f"job {ids.encode(damaged.created_ms, damaged.number)} in queue {QUEUE}"
    )


@pytest.mark.parametrize("is_constraint", [True, False])
async def test_error_in_a_claim_makes_no_scheduler_miss_or_repeat_a_tick(
    lab, damage, monkeypatch, is_constraint
):
    violate_a_constraint(monkeypatch) if is_constraint else damage(job_rows, "to_delivery")
    async with lab.open() as rig:
        spec = SchedulerSpec(every_ms=1_000, job=new_job(name="tick"))
        await rig.send(UpsertScheduler("often", spec))
        worker = await rig.working()
        for _ in range(8):
            await rig.add(new_job(name="damaged", delay_ms=500))
            await rig.engine.advance(500)

        assert rig.metric("anvilmq_internal_errors_total") >= 8
        assert [one.name for one in worker.deliveries] == ["tick"] * 4


async def work_with_limits(rig, *names):
    worker = rig.worker()
    worker.pools = [
        Pool(1, [QUEUE], 10, handlers=[HandlerLimits(QUEUE, name, 5, None) for name in names])
    ]
    worker.open().credit(10)
    await rig.engine.settle()
    return worker


@rule("8.5")
async def test_job_whose_handler_limits_cannot_be_stored_runs_with_its_own(lab, monkeypatch):
    apply = policies.with_handler_limits
    monkeypatch.setattr(
        policies,
        "with_handler_limits",
        lambda policy, limits, attempt: replace(
            apply(policy, limits, attempt), max_attempts=0 if limits.name == "damaged" else 5
        ),
    )
    with capture_logs() as logs:
        async with lab.open() as rig:
            worker = await work_with_limits(rig, *NAMES)
            _, damaged, _ = await rig.add(*(new_job(name=name) for name in NAMES))
            assert {one.name: one.max_attempts for one in worker.deliveries} == {
                "before": 5,
                "damaged": 3,
                "after": 5,
            }
            assert len(worker.deliveries) == 3
    assert (
        logged_subjects(logs)[-1]
        == f"job {ids.encode(damaged.created_ms, damaged.number)} in queue {QUEUE}"
    )


@rule("1.15")
async def test_handler_limit_is_capped_for_a_job_past_its_thousandth_attempt(rig):
    await rig.add_one(name="deliver")
    rig.store.database.execute("UPDATE jobs SET attempt = 1000, starts = 1000, past_starts = 1000")
    (delivery,) = (await work_with_limits(rig, "deliver")).deliveries
    assert (delivery.attempt, delivery.max_attempts) == (1_001, 1_000)
    assert rig.metric("anvilmq_internal_errors_total") == 0


def always_broken(*_):
    raise KeyError("injected")


@rule("8.5")
async def test_bulk_add_whose_task_cannot_run_is_reported_and_adds_nothing(api, monkeypatch):
    monkeypatch.setattr(costs, "needs_deferral", lambda _: True)
    monkeypatch.setattr(flows, "insert_accepted", always_broken)
    await api.rejection("AddFlowBulk", roots=[{"job": {"queue": "q", "name": "lost"}}])
    await api.add(name="later")
    assert await api.work(queue="q") == ["later"]


@rule("8.5")
async def test_graph_whose_task_cannot_run_fails_and_does_not_hang(api, monkeypatch):
    monkeypatch.setattr(progress, "BUDGET", 1)
    monkeypatch.setattr(progress, "resume", always_broken)
    flow_id = await api.add_graph(*map(step, NAMES))
    await api.engine.advance(5_000)
    await api.work()
    await api.engine.advance(5_000)
    assert await api.states([flow_id]) == [State.FAILED]


@rule("8.5")
def test_task_that_cannot_run_leaves_a_finished_step_unchanged(store, monkeypatch):
    graph = add_graph(store, step("first"), step("second", "first"))
    with monkeypatch.context() as patch:
        patch.setattr(progress, "BUDGET", 0)
        graph.complete("first")
    store.cancel(graph["second"])
    monkeypatch.setattr(progress, "resume", always_broken)
    run_deferred_work(store)
    assert graph.states()["second"] == "cancelled"
