"""Suspended jobs cost an idle engine nothing."""

from anvilmq_broker.domain.messages.demand import GetDemand
from anvilmq_broker.store.memory import MemoryStore
from tests.support import bundles, durable
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.unit.engine.rig import Rig

NAP_MS = 50_000


@rule("10.2")
async def test_suspended_jobs_need_no_lease_statement_or_worker_until_they_are_due(monkeypatch):
    store = MemoryStore(rng=SeededRandom())
    async with Rig(store) as rig:
        await rig.add(*[bundles.new_job()] * 200)
        worker = await rig.working(400)
        waits = [durable.sleep("nap", NAP_MS), durable.for_signal("go")] * 100
        await rig.settle(*map(durable.suspend, worker.deliveries, waits, strict=True))
        await rig.engine.advance(20_000)
        assert (await rig.broker.query(GetDemand(bundles.QUEUE))).runnable == 0

        statements = []
        execute = store.database.connection.execute
        monkeypatch.setattr(
            store.database.connection,
            "execute",
            lambda *args: statements.append(args) or execute(*args),
        )
        await rig.engine.advance(NAP_MS - 20_001)
        assert (statements, len(worker.deliveries)) == ([], 200)
        await rig.engine.advance(1)
        assert statements
        assert len(worker.deliveries) == 300
