"""Random histories of restarts, crashes, clock changes and failing workers, with a restart grace
period.
"""

import os

import pytest

from anvilmq_broker.engine.leases import Leases
from anvilmq_broker.engine.sessions import Session
from anvilmq_proto.v1 import types_pb2 as types
from tests.simulation.restart_site import LEASE_S, PERIOD_S, Site
from tests.support.rules import rule

SEEDS = int(os.environ.get("ANVILMQ_TEST_RESTART_SEEDS", "6"))
ACTIONS = 25
HOUR_MS = 3_600_000
SLACK_S = 0.5


class History:
    def __init__(self, site):
        self.site = site
        self.random = site.random
        self.job_ids = []
        self.log = []

    async def run(self):
        await self.site.start_worker()
        await self.site.start_worker(shutdown_s=3_600)
        await self.site.start_worker(is_released=True)
        for _ in range(4):
            await self.add()
        weights = {
            self.stop_or_start: 8,
            self.crash: 2,
            self.change_clock: 2,
            self.kill_worker: 1,
            self.drain_worker: 1,
            self.drain_node: 2,
            self.cut_or_heal: 3,
            self.start_worker: 2,
            self.add: 2,
        }
        for action in self.random.choices(list(weights), list(weights.values()), k=ACTIONS):
            self.log.append(f"{self.site.now:.0f} {action.__name__}")
            await action()
            await self.wait(self.random.choice((0, 0, 1, 5, 20, 45)))
        await self.finish()

    async def finish(self):
        """Repair everything, and check that every job completes."""
        if self.site.broker is None:
            await self.site.start_broker()
        for node in self.site.nodes:
            node.link.is_cut = False
        for _ in range(3):
            await self.site.start_worker()
        for job_id in self.job_ids:
            deadline = self.site.now + 1_000
            while (await self.site.job(job_id)).state != types.JOB_STATE_COMPLETED:
                assert self.site.now < deadline, f"job {job_id} never completed: {self.log}"
                await self.wait(10)

    async def wait(self, seconds):
        for _ in range(seconds):
            await self.site.advance(1)
            self.check()

    def check(self):
        site = self.site
        assert site.overlaps == [], self.log
        for token in site.active_tokens() if site.broker else ():
            after_restart = site.started_at + max(LEASE_S, site.periods_s.get(token, 0))
            after_renewal = site.renewed_at.get(token, 0) + LEASE_S
            late_s = site.now - max(after_restart, after_renewal)
            assert late_s <= SLACK_S, f"a job waited {late_s:.1f} s longer than allowed: {self.log}"

    async def add(self):
        if self.site.broker is not None:
            seconds = self.random.choice((20, 100, 200))
            self.job_ids.append(await self.site.add(seconds, max_stalled=100, max_starts=100))

    async def stop_or_start(self):
        await (self.site.stop_broker() if self.site.broker else self.site.start_broker())

    async def crash(self):
        if self.site.broker is not None:
            await self.site.crash_broker(after_storing=self.random.random() < 0.3)
        await self.site.start_broker()

    async def change_clock(self):
        self.site.broker_clock.offset_ms += self.random.choice(
            (-HOUR_MS, -PERIOD_S * 500, PERIOD_S * 500, HOUR_MS)
        )

    async def start_worker(self):
        await self.site.start_worker(
            is_released=self.random.random() < 0.3, shutdown_s=self.random.choice((25, 3_600))
        )

    async def kill_worker(self):
        await self.random.choice(self.site.nodes).kill()

    async def drain_worker(self):
        await self.random.choice(self.site.nodes).drain()

    async def drain_node(self):
        """Stop the broker and a worker together, in either order."""
        node = self.random.choice(self.site.nodes)
        if self.random.random() < 0.5:
            await node.drain()
        if self.site.broker is not None:
            await self.site.stop_broker(meanwhile=node.drain)

    async def cut_or_heal(self):
        link = self.random.choice(self.site.nodes).link
        if link.is_cut:
            link.is_cut = False
        else:
            link.cut()


async def run_history(seed):
    async with Site(seed) as site:
        await History(site).run()


async def run_until_one_fails():
    for seed in range(50):
        await run_history(seed)


@rule("1.24")
@pytest.mark.parametrize("seed", range(SEEDS))
async def test_no_job_is_redelivered_while_held_or_waits_too_long(seed):
    await run_history(seed)


async def test_histories_fail_if_the_broker_ignores_the_stored_period(monkeypatch):
    restore = Leases.restore
    monkeypatch.setattr(
        Leases,
        "restore",
        lambda self, held, now_ms, wall_ms, _: restore(self, held, now_ms, wall_ms),
    )
    with pytest.raises(AssertionError, match="while its worker still held it"):
        await run_until_one_fails()


async def test_histories_fail_if_a_renewal_does_not_end_the_period(monkeypatch):
    monkeypatch.setattr(Leases, "end_restart_graces", lambda *_: [])
    with pytest.raises(AssertionError, match="longer than allowed"):
        await run_until_one_fails()


async def test_histories_fail_if_a_stopping_worker_gets_a_period(monkeypatch):
    monkeypatch.setattr(Session, "is_stopping", property(lambda _: False, lambda *_: None))
    with pytest.raises(AssertionError, match="longer than allowed"):
        await run_until_one_fails()
