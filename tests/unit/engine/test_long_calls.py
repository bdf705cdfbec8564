"""Expensive commands stay atomic, and other requests are served while they run."""

import asyncio
from concurrent.futures import Executor, Future
from functools import partial

import pytest

from anvilmq_broker.domain import costs, errors
from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.attempts import Claim, Settle
from anvilmq_broker.domain.messages.flows import AddFlows
from anvilmq_broker.domain.messages.jobs import JobFilter, ListJobs
from anvilmq_broker.domain.messages.long_calls import BulkFinished, RunDeferred
from anvilmq_broker.domain.messages.maintenance import GetInfo
from anvilmq_broker.domain.messages.queues import ListQueues, QueuePage, UpdateQueue
from anvilmq_broker.domain.messages.schedulers import (
    FlowTarget,
    SchedulerSpec,
    TriggerScheduler,
    UpsertScheduler,
)
from anvilmq_broker.domain.messages.storage import SetMaintenance
from anvilmq_broker.domain.messages.templates import (
    DeleteTemplate,
    RunTemplate,
    TemplateSpec,
    UpsertTemplate,
)
from anvilmq_broker.domain.queues.limits import Limits
from anvilmq_broker.domain.state import Concurrency, State
from anvilmq_broker.engine import loop
from anvilmq_broker.engine.calls.long_calls import LongCalls
from anvilmq_broker.engine.calls.renderer import Renderer
from anvilmq_broker.engine.lifecycle.storage import NoFileTasks
from anvilmq_broker.store.handlers.flows import flows, rendering
from anvilmq_broker.store.memory import MemoryStore
from tests.support import graphs
from tests.support.bundles import QUEUE, complete, identity, new_job
from tests.support.rng import SeededRandom
from tests.support.trees import flat, node
from tests.unit.conformance.schedules.billing import at
from tests.unit.engine.failing_store import FailingStore
from tests.unit.engine.rig import Rig

FLOWS = 60
OTHER_ADD = AddJobs([new_job("other")])


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(costs, "MAX_CHEAP_JOBS", 2)
    monkeypatch.setattr(costs, "MAX_NODES_PER_TRANSACTION", 4)
    monkeypatch.setattr(flows, "NODES_PER_TASK", 2)
    monkeypatch.setattr(rendering, "MAX_INLINE_BYTES", 0)


def bulk(prefix="k"):
    """Build a bulk add whose last flow has the key "k1" and a leaf in the group "g1"."""
    return AddFlows(
        [
            flat(node("root", node("leaf", group_id=f"g{n}"), key=f"{prefix}{n}"))
            for n in range(FLOWS, 0, -1)
        ]
    )


def job_count(rig):
    return sum(jobs for (queue, _), jobs in rig.store.counts().items() if queue == QUEUE)


async def start_bulk(rig):
    call = rig.broker.ask(bulk())
    await rig.broker.submit(OTHER_ADD)
    assert rig.store.has_deferred_work()
    return call


async def test_unrelated_requests_are_served_during_a_bulk_add(rig):
    call = await start_bulk(rig)
    (running,) = (await rig.broker.submit(Claim(identity(), ["other"], 1))).deliveries
    assert not (await rig.broker.submit(Settle([complete(running)]))).rejected
    assert (await rig.broker.query(ListJobs(JobFilter("other")))).total == 1
    rig.clock.advance(5)
    assert isinstance(await rig.broker.submit(AddJobs([new_job()])), AddedJobs)
    assert not call.done()
    assert [(await rig.job(root)).name for root in (await call).roots] == ["root"] * FLOWS
    assert rig.store.violations() == []


async def test_schedulers_of_other_queues_fire_during_a_bulk_add(rig):
    worker = await rig.working(1, "w", "cron")
    call = await start_bulk(rig)
    await rig.broker.submit(
        UpsertScheduler("s", SchedulerSpec(every_ms=1_000, job=new_job("cron")))
    )
    rig.clock.advance(1_000)
    for _ in range(2):
        await rig.broker.submit(OTHER_ADD)
    assert (len(worker.deliveries), call.done()) == (1, False)


async def test_requests_to_the_same_queue_are_served_unless_they_conflict(one_slot, rig):
    call = await start_bulk(rig)
    waiting = rig.broker.ask(AddJobs([new_job(group_id="g1")], producer_id="a", seq=1))
    for command in (
        AddJobs([new_job(key="free", group_id="free")], producer_id="b", seq=1),
        upsert(),
        RunTemplate("t"),
        UpdateQueue(QUEUE, paused=False),
        BulkBatch(BulkAction.OBLITERATE, JobFilter("other")),
    ):
        assert not isinstance(await rig.broker.submit(command), errors.Rejection)
    assert (await rig.broker.submit(Claim(identity(), [QUEUE], 1))).deliveries
    assert (await rig.broker.query(ListJobs(JobFilter(QUEUE)))).total
    assert (len(one_slot.deliveries), call.done(), waiting.done()) == (1, False, False)


async def test_obliterate_deletes_all_of_a_bulk_add(rig):
    call, cursor = await start_bulk(rig), None
    obliterate = partial(BulkBatch, BulkAction.OBLITERATE, JobFilter(QUEUE))
    while cursor := (await rig.broker.submit(obliterate(cursor=cursor))).next:
        pass
    await call
    assert job_count(rig) == 0


async def test_scheduled_run_in_a_reserved_group_fires_after_the_bulk_add(rig):
    for command in (upsert("g1"), schedule("s")):
        await rig.send(command)
    call = await start_bulk(rig)
    rig.clock.advance(1_000)
    await call
    assert job_count(rig) == 2 * FLOWS
    await rig.engine.advance(600)
    assert job_count(rig) == 2 * FLOWS + 2


async def test_bulk_add_keeps_its_keys_and_waiting_adds_keep_their_order(rig):
    await start_bulk(rig)
    adds = [AddJobs([job]) for job in (new_job(group_id="g1"), new_job())]
    rival = AddFlows([flat(node("root", key="k1"))])
    first, second, rejected = await asyncio.gather(*map(rig.broker.ask, [*adds, rival]))
    assert rejected.reason == "IDEMPOTENCY_KEY_REUSED"
    assert first.first_number < second.first_number


async def test_bulk_add_keeps_its_queue_capacity():
    async with Rig(MemoryStore(rng=SeededRandom(), limits=Limits(max_queue_jobs=2 * FLOWS))) as rig:
        await rig.send(UpsertScheduler("s", SchedulerSpec(every_ms=1_000, job=new_job())))
        await start_bulk(rig)
        rig.clock.advance(1_000)
        assert (await rig.broker.submit(AddJobs([new_job()]))).reason == "QUEUE_FULL"
        await rig.engine.settle()
        assert job_count(rig) == 2 * FLOWS


async def test_concurrent_bulk_adds_run_one_after_another(rig):
    first, repeated, second = await asyncio.gather(
        *map(rig.broker.ask, [bulk(), bulk(), bulk("other")])
    )
    assert repeated.reason == "IDEMPOTENCY_KEY_REUSED"
    assert [root.number for root in first.roots + second.roots] == list(range(1, 4 * FLOWS, 2))


async def test_bulk_add_finishes_when_a_full_disk_has_space_again():
    def fail(_step, detail):
        if detail == [RunDeferred()]:
            raise errors.StorageFull("database or disk is full")

    async with Rig(FailingStore()) as rig:
        call = await start_bulk(rig)
        succeed, rig.store.fail = rig.store.fail, fail
        waiting = rig.broker.ask(AddJobs([new_job(group_id="g1")]))
        await rig.engine.advance(3_000)
        assert waiting.result().reason == "STORAGE_FULL"
        assert isinstance(await rig.broker.query(ListQueues()), QueuePage)
        rig.store.fail = succeed
        await rig.engine.advance(2_000)
        assert (len(call.result().roots), job_count(rig)) == (FLOWS, 2 * FLOWS)


async def test_jobs_can_finish_while_a_step_does_not_fit_on_the_disk():
    def fail(_step, detail):
        if isinstance(detail, list) and RunDeferred() in detail:
            raise errors.StorageFull("database or disk is full")

    async with Rig(FailingStore()) as rig:
        await start_bulk(rig)
        (running,) = (await rig.broker.submit(Claim(identity(), ["other"], 1))).deliveries
        rig.store.fail = fail
        settled = rig.broker.ask(Settle([complete(running)]))
        await rig.engine.advance(3_000)
        assert not settled.result().rejected


async def test_waiting_add_is_not_overtaken_by_its_producers_next_sequence_number(rig):
    await start_bulk(rig)
    jobs = [new_job(group_id="g1"), new_job("other")]
    adds = [AddJobs([job], producer_id="p", seq=seq) for seq, job in enumerate(jobs, 1)]
    first, second = await asyncio.gather(*map(rig.broker.ask, adds))
    assert first.first_number < second.first_number


async def test_waiting_add_is_not_overtaken_after_a_compaction(monkeypatch):
    record = LongCalls.record

    def compact_after_bulk(self, item, outcome):
        record(self, item, outcome)
        if isinstance(outcome, BulkFinished):
            monkeypatch.setattr(NoFileTasks, "blocks_writes", True)

    monkeypatch.setattr(LongCalls, "record", compact_after_bulk)
    add = AddJobs([new_job(group_id="g1")])
    async with Rig() as rig:
        call = await start_bulk(rig)
        first = rig.broker.ask(add)
        await call
        second = rig.broker.ask(add)
        await rig.broker.query(GetInfo())
        monkeypatch.setattr(NoFileTasks, "blocks_writes", False)
        await rig.broker.query(GetInfo())
        assert (await first).first_number < (await second).first_number


async def test_constraint_violation_affects_only_its_own_flow_and_is_reported(monkeypatch):
    monkeypatch.setattr(flows, "NODES_PER_TASK", 3)
    command = AddFlows([flat(node("root", priority=-1 if n == 4 else 0)) for n in range(9)])
    async with Rig() as rig:
        rejection = await rig.broker.submit(command)
        assert (job_count(rig), rejection.index) == (8, 4)
        assert "other flows were added" in rejection.message


async def test_cheap_command_overtakes_expensive_ones():
    expensive = AddFlows([flat(node("root", node("a"), node("b")))])
    async with Rig(FailingStore()) as rig:
        rig.store.fail = lambda _step, detail: rig.clock.advance(
            loop.MAX_APPLY_MS if detail == [expensive] else 0
        )
        calls = [rig.broker.ask(expensive) for _ in range(30)]
        assert (await rig.broker.submit(OTHER_ADD)).first_number == 1
        assert not calls[-1].done()
        assert [added.roots[0].number for added in await asyncio.gather(*calls)] == list(
            range(2, 92, 3)
        )


class ManualExecutor(Executor):
    """Runs tasks only when the test calls `finish`."""

    def __init__(self):
        self.tasks = []

    def submit(self, function):
        self.tasks.append((future := Future(), function))
        return future

    async def finish(self, rig):
        await rig.engine.settle()
        while self.tasks:
            future, function = self.tasks.pop()
            future.set_result(function())
            await rig.broker.query(GetInfo())
            await rig.engine.settle()

    async def send(self, rig, command):
        call = rig.broker.ask(command)
        await self.finish(rig)
        return call.result()


def upsert(text="$(run.id) $(run.time) $(run.date)"):
    leaf = node(
        "leaf",
        data=f'"{text}"'.encode(),
        key=text,
        group_id=text,
        labels={"l": text},
        headers={"h": text},
    )
    return UpsertTemplate("t", TemplateSpec(flat(node("root", leaf))))


def schedule(name, policy=Concurrency.ALLOW):
    spec = SchedulerSpec(every_ms=1_000, concurrency_policy=policy, flow=FlowTarget("t"))
    return UpsertScheduler(name, spec)


@pytest.mark.parametrize("policy", Concurrency)
async def test_background_rendering_gives_the_same_results_as_inline_rendering(policy):
    executor = ManualExecutor()
    history = [
        upsert("$(params.unknown)"),
        upsert(),
        RunTemplate("t", run_key="k", headers={"a": "b"}),
        RunTemplate("t", dry_run=True),
        RunTemplate("t", '{"unknown": 1}'),
        schedule("s", policy),
        TriggerScheduler("s"),
    ]

    async def run(renderer):
        async with Rig(renderer=renderer) as rig:
            outcomes = [await executor.send(rig, command) for command in history]
            rig.clock.advance(2_000)
            await rig.broker.query(GetInfo())
            await executor.finish(rig)
            return outcomes, rig.store.export()

    assert await run(Renderer(executor)) == await run(None)


async def test_graph_that_is_rendered_in_the_background_tests_the_time_of_its_own_run():
    is_first_day = ("$(run.time)", ["2040-04-02T00:00:00.000Z"])
    nodes = graphs.template_nodes(graphs.step("load", when=is_first_day))
    executor = ManualExecutor()
    async with Rig(renderer=Renderer(executor)) as rig:
        await executor.send(rig, UpsertTemplate("t", TemplateSpec(nodes)))
        for day in (2, 3):
            await executor.send(rig, RunTemplate("t", run_time_ms=at(day)))
        waiting = await rig.broker.query(ListJobs(JobFilter(QUEUE, [State.WAITING])))
        assert [job.name for job in waiting.jobs] == ["load"]


async def test_other_commands_run_while_templates_wait_for_the_renderer():
    executor = ManualExecutor()
    async with Rig(renderer=Renderer(executor)) as rig:
        for command in (upsert(), schedule("a"), schedule("b")):
            await executor.send(rig, command)
        calls = [rig.broker.ask(RunTemplate("t", headers={"n": n})) for n in "12"]
        rig.clock.advance(1_000)
        await rig.send(OTHER_ADD)
        assert (job_count(rig), len(executor.tasks)) == (0, 1)
        await executor.finish(rig)
        assert [(await rig.job(call.result().flow)).headers for call in calls] == [
            {"n": "1"},
            {"n": "2"},
        ]
        assert job_count(rig) == 8


async def test_run_is_checked_again_after_rendering():
    executor = ManualExecutor()
    async with Rig(renderer=Renderer(executor)) as rig:
        await executor.send(rig, upsert())
        call = rig.broker.ask(RunTemplate("t"))
        await rig.engine.settle()
        await rig.send(DeleteTemplate("t"))
        await executor.finish(rig)
        assert call.result().reason == "TEMPLATE_NOT_FOUND"


async def test_scheduler_resumes_after_maintenance_interrupts_its_rendering():
    executor = ManualExecutor()
    async with Rig(renderer=Renderer(executor)) as rig:
        for command in (upsert(), schedule("s")):
            await executor.send(rig, command)
        await rig.engine.advance(1_000)
        await rig.broker.query(SetMaintenance(enabled=True))
        await executor.finish(rig)
        assert job_count(rig) == 0
        rig.clock.advance(10_000)
        await rig.broker.query(SetMaintenance(enabled=False))
        await rig.engine.advance(2_000)
        await executor.finish(rig)
        assert job_count(rig) > 0


@pytest.mark.parametrize("template_first", [True, False])
async def test_large_template_and_claim_do_not_reject_each_other(monkeypatch, template_first):
    monkeypatch.setattr("anvilmq_broker.ipc.link.MAX_IN_FLIGHT_BYTES", 1_000)
    template = UpsertTemplate("t", TemplateSpec(flat(node("root", data=b'"%s"' % (b"x" * 2_000)))))
    claim = Claim(identity(), [QUEUE], 1)
    requests = [template, claim] if template_first else [claim, template]
    async with Rig() as rig:
        for _ in range(2):
            outcomes = await asyncio.gather(*map(rig.broker.ask, [*requests, template]))
            assert [getattr(outcome, "reason", "") for outcome in outcomes] == [
                "",
                "",
                "OVERLOADED",
            ]
