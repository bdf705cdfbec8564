"""Maintenance mode and a completely full disk."""

import pytest

from anvilmq_broker.domain import errors
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.attempts import Claim, Settle
from anvilmq_broker.domain.messages.jobs import DeleteJob
from anvilmq_broker.domain.messages.schedulers import SchedulerSpec, UpsertScheduler
from anvilmq_broker.domain.messages.storage import SetMaintenance
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.calls.admission import RETRY_WRITES_MS
from tests.support import bundles
from tests.support.rules import rule
from tests.unit.engine.failing_store import FailingStore
from tests.unit.engine.rig import Rig


@rule("8.3")
async def test_maintenance_stops_new_work_but_lets_running_jobs_finish(one_slot, rig):
    running, waiting = await rig.add_one(), await rig.add_one()
    await rig.broker.query(SetMaintenance(enabled=True, reason="new disk"))
    await rig.broker.submit(
        UpsertScheduler("s", SchedulerSpec(every_ms=5_000, job=bundles.new_job()))
    )
    one_slot.credit(10)
    for command in (
        AddJobs([bundles.new_job()]),
        Claim(bundles.identity(), [bundles.QUEUE], 1),
    ):
        error = await rig.broker.submit(command)
        assert error.reason == "MAINTENANCE"
        assert "new disk" in error.message
    await rig.settle(bundles.complete(one_slot.deliveries[0]))
    await rig.engine.advance(16_000)
    assert (await rig.state(running), await rig.state(waiting)) == (
        State.COMPLETED,
        State.WAITING,
    )
    assert sum(rig.store.counts().values()) == 2
    await rig.broker.query(SetMaintenance(enabled=False))
    await rig.engine.advance(1_000)
    assert len(one_slot.deliveries) == 3


def fill(store, where):
    def fail(step, _detail):
        if step == where:
            raise errors.StorageFull("database or disk is full")

    store.fail = fail


@rule("8.4")
@pytest.mark.parametrize("where", ["begin", "apply", "commit"])
async def test_engine_reports_a_full_disk_and_resumes_without_losing_a_settlement(where):
    store = FailingStore()
    async with Rig(store) as rig:
        worker = await rig.working(credit=1)
        running, waiting = await rig.add_one(), await rig.add_one()
        fill(store, where)
        settlement = rig.broker.ask(Settle([bundles.complete(worker.deliveries[0])]))
        await rig.engine.settle()
        worker.credit(1)
        writes = [rig.broker.ask(DeleteJob(waiting)), rig.broker.ask(AddJobs([bundles.new_job()]))]
        await rig.engine.advance(45_000)
        assert [write.result().reason for write in writes] == ["STORAGE_FULL"] * 2
        assert await rig.state(running) is State.ACTIVE
        assert not settlement.done()
        fill(store, "nowhere")
        await rig.engine.advance(RETRY_WRITES_MS)
        assert not settlement.result().rejected
        assert await rig.state(running) is State.COMPLETED
        assert [bundles.ref(delivery) for delivery in worker.deliveries] == [running, waiting]


async def test_lease_that_expires_on_a_full_disk_is_requeued_later():
    store = FailingStore()
    async with Rig(store) as rig:
        await rig.working(credit=1)
        job = await rig.add_one()
        fill(store, "commit")
        await rig.engine.advance(35_000)
        fill(store, "nowhere")
        await rig.engine.advance(RETRY_WRITES_MS)
        assert await rig.state(job) is State.WAITING
