"""Random histories of restarts, crashes, clock changes and failing workers, with restart grace."""

import os
from collections import defaultdict

import pytest
from msgspec.structs import replace

from anvilmq._jobs.attempts import Attempt
from anvilmq.context import Job
from anvilmq_broker.engine.workers.leases import Leases
from anvilmq_broker.engine.workers.sessions import Sessions
from anvilmq_proto.v1 import types_pb2 as types
from tests.simulation.restart_site import LEASE_S, PERIOD_S, QUEUE, Site
from tests.support.effects import Cause, Effects
from tests.support.rules import rule

SEEDS = int(os.environ.get("ANVILMQ_TEST_RESTART_SEEDS", "6"))
ACTIONS = 25
HOUR_MS = 3_600_000
SLACK_S = 0.5
CLEANUP_S = 5
"""A worker interrupts its handlers this long before the end of its shutdown."""
EFFECTS = ("export", "charge", "receipt")


class History:
    def __init__(self, site):
        self.site = site
        self.random = site.random
        self.job_ids = []
        self.log = []
        self.effects = Effects(lambda: site.now)
        self.orders = {}
        """By job ID, the order that the job works on."""
        self.mishaps = defaultdict(dict)
        """By job ID and start number, the first event that was allowed to end that start."""
        self.connected_at = {}

    def define(self, app):
        site, effects = self.site, self.effects

        def begin(job, order_id):
            self.orders[job.id] = order_id
            (node,) = [node for node in site.nodes if node.app is app]
            return site.note_start(job, node)

        @app.job(queue=QUEUE, max_stalled=100, max_starts=100)
        async def receipt(job: Job, order_id: str) -> None:
            begin(job, order_id).has_ended = True
            effects.record((order_id, "receipt"), by=job.id)

        @app.job(queue=QUEUE)
        async def order(job: Job, seconds: int) -> None:
            start = begin(job, job.id)
            try:
                effects.record((job.id, "export"))
                await site.clock.sleep(seconds / 2)
                await job.step("charge", lambda: effects.record((job.id, "charge")))
                await site.clock.sleep(seconds / 2)
                await receipt.add(job.id)
            finally:
                start.has_ended = True

    def note_mishap(self, node, name):
        """Allow the attempts that a worker has now to end. A planned restart alone never does."""
        latest_starts = {start.job.id: start for start in self.site.starts}
        for job_id, start in latest_starts.items():
            if start.node is node and start.job.starts not in self.mishaps[job_id]:
                event = self.effects.inject(f"{name}: {job_id}", Cause.ATTEMPT)
                self.mishaps[job_id][start.job.starts] = event

    def watch_workers(self):
        now = self.site.now
        for node in self.site.nodes:
            if node.link.has_session:
                self.connected_at[node] = now
            if now + 1 >= node.stops_at - CLEANUP_S:
                self.note_mishap(node, "the worker's shutdown time ends")
            if now + 1 >= self.connected_at.get(node, now) + PERIOD_S:
                self.note_mishap(node, "the outage outlasts the period")

    async def check_effects(self):
        for job_id, order_id in self.orders.items():
            job = await self.site.job(job_id)
            for start, attempt in enumerate(job.attempts, 1):
                event = self.mishaps[job_id].get(start)
                if event is None or attempt.outcome == types.ATTEMPT_OUTCOME_COMPLETED:
                    continue
                shown = types.AttemptOutcome.Name(attempt.outcome)
                for effect in EFFECTS if job_id == order_id else ["receipt"]:
                    self.effects.excuse_repeat((order_id, effect), event, shown=shown)
        self.effects.check()

    async def begin(self, seconds=None):
        await self.site.start_worker(define=self.define)
        await self.site.start_worker(define=self.define, shutdown_s=3_600)
        await self.site.start_worker(define=self.define, is_released=True)
        for _ in range(4):
            await self.add(seconds)

    async def run_drain(self):
        """Drain a worker with the broker, and cut off another, shortly before their jobs end."""
        await self.begin(seconds=100)
        await self.wait(55)
        cut_off, drained, _ = self.site.nodes
        await self.stop_broker(meanwhile=drained.drain)
        self.note_mishap(cut_off, "the worker is cut off")
        cut_off.link.cut()
        await self.wait(80)
        await self.site.start_broker()
        await self.wait(35)
        await self.finish()
        await self.check_effects()

    async def run(self):
        await self.begin()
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
        await self.check_effects()

    async def finish(self):
        """Repair everything, and check that every job completes."""
        if self.site.broker is None:
            await self.site.start_broker()
        for node in self.site.nodes:
            node.link.is_cut = False
        for _ in range(3):
            await self.site.start_worker(define=self.define)
        for job_id in self.job_ids:
            deadline = self.site.now + 1_000
            while not await self.is_completed(job_id):
                assert self.site.now < deadline, f"job {job_id} never completed: {self.log}"
                await self.wait(10)

    async def is_completed(self, order_id):
        job = await self.site.job(order_id)
        return job.state == types.JOB_STATE_COMPLETED and self.effects.is_done(
            (order_id, "receipt")
        )

    async def wait(self, seconds):
        for _ in range(seconds):
            self.watch_workers()
            await self.site.advance(1)
            self.check()

    def check(self):
        site = self.site
        assert site.overlaps == [], self.log
        for token in site.active_tokens() if site.broker else ():
            after_restart = site.started_at + max(LEASE_S, site.periods_s.get(token, 0))
            # The link does not see a delivery that is sent just as the worker closes its stream.
            after_renewal = site.renewed_at.setdefault(token, site.now) + LEASE_S
            late_s = site.now - max(after_restart, after_renewal)
            assert late_s <= SLACK_S, f"a job waited {late_s:.1f} s longer than allowed: {self.log}"

    async def add(self, seconds=None):
        if self.site.broker is not None:
            seconds = seconds or self.random.choice((20, 100, 200))
            limits = dict.fromkeys(["max_attempts", "max_stalled", "max_starts"], 100)
            has_timeout = len(self.job_ids) % 2 == 1
            timeout_ms = (seconds + 10) * 1_000 if has_timeout else 0
            job_id = await self.site.add(seconds, "order", attempt_timeout_ms=timeout_ms, **limits)
            self.job_ids.append(job_id)
            for effect in EFFECTS:
                self.effects.expect((job_id, effect))

    async def stop_or_start(self):
        await (self.stop_broker() if self.site.broker else self.site.start_broker())

    async def stop_broker(self, meanwhile=None):
        self.watch_workers()
        for node in self.site.nodes:
            if node.link.is_released or not node.link.has_session:
                self.note_mishap(node, "the worker gets no period")
        await self.site.stop_broker(meanwhile)

    async def crash(self):
        if self.site.broker is not None:
            await self.site.crash_broker(after_storing=self.random.random() < 0.3)
        await self.site.start_broker()

    async def change_clock(self):
        self.site.broker_clock.offset_ms += self.random.choice(
            (-HOUR_MS, -PERIOD_S * 500, PERIOD_S * 500, HOUR_MS)
        )

    async def start_worker(self):
        node = await self.site.start_worker(
            define=self.define,
            is_released=self.random.random() < 0.3,
            shutdown_s=self.random.choice((25, 3_600)),
        )
        node.link.knows_stop_time = self.random.random() < 0.7

    async def kill_worker(self):
        node = self.random.choice(self.site.nodes)
        self.note_mishap(node, "the worker is killed")
        await node.kill()

    async def drain_worker(self):
        await self.random.choice(self.site.nodes).drain()

    async def drain_node(self):
        """Stop the broker and a worker together, in either order."""
        node = self.random.choice(self.site.nodes)
        if self.random.random() < 0.5:
            await node.drain()
        if self.site.broker is not None:
            await self.stop_broker(meanwhile=node.drain)

    async def cut_or_heal(self):
        node = self.random.choice(self.site.nodes)
        if node.link.is_cut:
            node.link.is_cut = False
        else:
            self.note_mishap(node, "the worker is cut off")
            node.link.cut()


async def run_history(seed):
    async with Site(seed) as site:
        await History(site).run()


async def run_drain():
    async with Site() as site:
        await History(site).run_drain()


async def run_until_one_fails():
    for seed in range(50):
        await run_history(seed)


@rule("1.24")
@pytest.mark.parametrize("seed", range(SEEDS))
async def test_no_job_repeats_without_a_cause_or_waits_too_long(seed):
    await run_history(seed)


async def test_drain_repeats_nothing():
    await run_drain()


@pytest.mark.parametrize(
    "run", [run_drain, pytest.param(run_until_one_fails, marks=pytest.mark.thorough)]
)
async def test_histories_fail_if_the_broker_ignores_the_stored_period(run, monkeypatch):
    restore = Leases.restore
    monkeypatch.setattr(
        Leases,
        "restore",
        lambda self, held, now_ms, wall_ms, _: restore(self, held, now_ms, wall_ms),
    )
    with pytest.raises(AssertionError, match="while its worker still held it"):
        await run()


@pytest.mark.thorough
async def test_histories_fail_if_a_renewal_does_not_end_the_period(monkeypatch):
    monkeypatch.setattr(Leases, "end_restart_graces", lambda *_: [])
    with pytest.raises(AssertionError, match="longer than allowed"):
        await run_until_one_fails()


async def test_histories_fail_if_a_stopping_worker_gets_no_period(monkeypatch):
    drain = Sessions.drain
    monkeypatch.setattr(
        Sessions,
        "drain",
        lambda self, peer, message, notices: drain(
            self, peer, replace(message, stops_in_ms=1), notices
        ),
    )
    with pytest.raises(AssertionError, match="finished work was repeated"):
        await run_drain()


async def test_histories_fail_if_calls_do_not_wait(monkeypatch):
    monkeypatch.setattr(Attempt, "waits_after", lambda *_: False)
    with pytest.raises(AssertionError, match="finished work was repeated"):
        await run_drain()
