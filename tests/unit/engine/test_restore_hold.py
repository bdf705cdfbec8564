"""A broker that a restore has put on hold does nothing by itself until it is resumed."""

import pytest

from anvilmq_broker.domain.messages.attempts import Claim
from anvilmq_broker.domain.messages.jobs import CancelJob
from anvilmq_broker.domain.messages.maintenance import ResumeBroker
from anvilmq_broker.domain.messages.schedulers import SchedulerSpec, UpsertScheduler
from anvilmq_broker.domain.messages.storage import SetMaintenance
from anvilmq_broker.domain.state import State
from tests.support import bundles, restores
from tests.support.rules import rule
from tests.unit.engine.rig import Rig


@pytest.fixture(autouse=True)
def _on_hold(monkeypatch):
    restores.start_on_hold(monkeypatch)


def gauge(rig):
    (family,) = (
        family for family in rig.engine.snapshot() if family.name == "anvilmq_restore_hold"
    )
    return family.samples[0].value


@rule("8.7")
async def test_no_job_starts_or_expires_and_no_scheduler_fires_until_the_broker_resumes(capsys):
    async with Rig() as rig:
        worker = await rig.working(credit=10)
        ready, expiring = (
            await rig.add_one(),
            await rig.add_one(queue="other", expires_after_ms=1_000),
        )
        await rig.broker.submit(
            UpsertScheduler("s", SchedulerSpec(every_ms=5_000, job=bundles.new_job("ticks")))
        )
        await rig.broker.query(SetMaintenance(enabled=True))
        await rig.broker.query(SetMaintenance(enabled=False))
        assert (
            await rig.broker.submit(Claim(bundles.identity(), [bundles.QUEUE], 1))
        ).deliveries == []
        await rig.engine.advance(16_000)
        assert rig.store.counts() == {
            (bundles.QUEUE, State.WAITING): 1,
            ("other", State.WAITING): 1,
        }
        assert gauge(rig) == 1
        assert "restore_held" in capsys.readouterr().out

        assert [(await rig.broker.submit(ResumeBroker())).resumed for _ in range(2)] == [
            True,
            False,
        ]
        await rig.engine.advance(5_000)
        assert ([bundles.ref(one) for one in worker.deliveries], await rig.state(expiring)) == (
            [ready],
            State.CANCELLED,
        )
        assert gauge(rig) == 0
        assert ("ticks", State.WAITING) in rig.store.counts()


async def test_retention_continues_during_a_hold():
    async with Rig() as rig:
        job = await rig.add_one(policy=bundles.policy(retain_failed_ms=60_000))
        await rig.broker.submit(CancelJob(job))
        assert rig.store.counts() == {(bundles.QUEUE, State.CANCELLED): 1}
        await rig.engine.advance(180_000)
        assert (rig.store.counts(), gauge(rig)) == ({}, 1)
