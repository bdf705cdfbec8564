"""The engine reads expiry times and the ends of delayed releases from the store as they pass."""

from anvilmq_broker.domain.errors import StorageFull
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine import memory
from anvilmq_broker.store.handlers.stopping import timeouts
from tests.support import bundles
from tests.support.rules import rule
from tests.unit.engine.failing_store import FailingStore
from tests.unit.engine.rig import Rig


@rule("1.9")
async def test_jobs_with_one_expiry_time_expire_in_pages_after_a_later_one_was_added(monkeypatch):
    monkeypatch.setattr(memory, "MAX_REAPED", 2)
    async with Rig() as rig:
        late = await rig.add_one(expires_after_ms=5_000)
        await rig.add(*[bundles.new_job(expires_after_ms=1_000)] * 7)
        await rig.engine.advance(999)
        assert rig.store.counts() == {(bundles.QUEUE, State.WAITING): 8}
        await rig.engine.advance(10)
        assert rig.store.counts()[bundles.QUEUE, State.CANCELLED] == 7
        await rig.engine.advance(4_000)
        assert await rig.state(late) is State.CANCELLED


async def test_jobs_that_stay_in_the_index_hold_up_no_others(monkeypatch):
    monkeypatch.setattr(memory, "MAX_REAPED", 2)
    expire = timeouts.lifecycle.expire
    monkeypatch.setattr(
        timeouts.lifecycle,
        "expire",
        lambda job, now_ms: None if job.name == "stuck" else expire(job, now_ms),
    )
    async with Rig() as rig:
        await rig.add(*[bundles.new_job(name="stuck", expires_after_ms=1_000)] * 5)
        job = await rig.add_one(expires_after_ms=1_000)
        await rig.engine.advance(1_100)
        assert await rig.state(job) is State.CANCELLED


async def test_timers_wait_for_a_full_disk_without_accumulating(monkeypatch):
    monkeypatch.setattr(memory, "MAX_REAPED", 2)
    store = FailingStore()
    batch_sizes = []

    def fail(what, batch):
        if what == "apply":
            batch_sizes.append(len(batch))
            raise StorageFull("disk full")

    async with Rig(store) as rig:
        await rig.add(*[bundles.new_job(expires_after_ms=1_000)] * 20)
        store.fail = fail
        await rig.engine.advance(6_000)
        assert set(batch_sizes) == {1}
        store.fail = lambda _what, _detail: None
        await rig.engine.advance(1_100)
        assert store.counts() == {(bundles.QUEUE, State.CANCELLED): 20}
