"""Random batches that combine deduplication, bulk actions, groups, queue limits and flows."""

import math
import random

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.messages import groups
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch, UpdateJob
from anvilmq_broker.domain.messages.attempts import Claim, Settle
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.deduplication import Deduplication, Mode, ReleaseDeduplication
from anvilmq_broker.domain.messages.flows import AddFlows, FlowKey, MergeFlow, NewNode
from anvilmq_broker.domain.messages.jobs import CancelJob, DeleteJob, JobFilter, ListJobs, RetryJob
from anvilmq_broker.domain.messages.maintenance import Prune, Reap
from anvilmq_broker.domain.messages.queues import UpdateQueue
from anvilmq_broker.domain.queues.token_bucket import RateLimit
from anvilmq_broker.domain.state import TERMINAL, ChildFailure, State
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers.running.suspects import RECHECK_MS
from tests.support import bundles
from tests.support.bulk_actions import bulk_batches
from tests.unit.conformance import model_properties

QUEUES = ["a", "b"]
GROUPS = ["g", "h"]
OPTIONS = [
    Deduplication("simple"),
    Deduplication("window", Mode.THROTTLE, 300),
    Deduplication("window", Mode.DEBOUNCE, 300),
    *[Deduplication("last", Mode.KEEP_LAST_IF_ACTIVE)] * 3,
]
BULK_STATES = {
    BulkAction.RETRY: sorted(TERMINAL),
    BulkAction.PROMOTE: [State.DELAYED],
    BulkAction.CANCEL: sorted(set(State) - TERMINAL),
    BulkAction.DELETE: [],
    BulkAction.DRAIN: [State.WAITING, State.DELAYED],
}
# A parent that is blocked by a failed child never finishes by itself.
CHILD_POLICIES = [ChildFailure.IGNORE, ChildFailure.FAIL_PARENT, ChildFailure.CONTINUE_PARENT]
INVALID = AddJobs([bundles.new_job("a", priority=-1)])
"""Violates a constraint, so that the store rolls back its batch and replays the other commands."""


class History:
    """Sends random commands. Like the engine, it learns about leases and wake-up times only from effects."""

    def __init__(self, store, seed):
        self.store, self.rng = store, random.Random(seed)
        self.active, self.parked = {}, set()
        self.wake_at = dict.fromkeys(QUEUES, math.inf)

    def pick(self, *choices):
        return self.rng.choice(choices)

    def new_job(self):
        key = self.pick("", "", "", "", "k", "l")
        return bundles.new_job(
            self.pick(*QUEUES),
            group_id=self.pick("", "", *GROUPS),
            priority=self.pick(0, 0, 1),
            delay_ms=self.pick(0, 0, 0, 200),
            expires_after_ms=self.pick(0, 0, 0, 300),
            key=key,
            singleton=key == "k",
            policy=self.pick(None, None, bundles.policy(max_stalled=1), bundles.policy(retain_failed_ms=0)),
        )

    def node(self, parent):
        return NewNode(self.new_job(), parent, str(self.rng.random()), self.pick(*CHILD_POLICIES))

    def add(self):
        jobs = [self.new_job() for _ in range(3)]
        for index in range(self.rng.randrange(4)):
            jobs[index] = replace(jobs[index], deduplication=self.pick(*OPTIONS))
        return AddJobs(jobs, self.pick(True, False))

    def flow(self):
        return self.pick(
            AddFlows([[self.node(-1), self.node(0), self.node(self.pick(0, 1))]]),
            MergeFlow([self.node(-1)], FlowKey(self.pick(*QUEUES), bundles.NAME, self.pick(*"kl"))),
        )

    def work(self):
        if not self.active:
            return Claim(bundles.identity(), QUEUES, 3)
        delivery = self.pick(*self.active.values())
        return self.pick(
            Settle([bundles.complete(one) for one in self.active.values()]),
            Settle([bundles.fail(delivery, non_retryable=self.pick(True, False))]),
            Settle([bundles.release(delivery, delay_ms=self.pick(0, 100))]),
            Reap(stalled=[bundles.lease(one) for one in self.active.values()]),
            Reap(undelivered=[bundles.lease(delivery)]),
            MergeFlow([self.node(-1)], lease=bundles.lease(delivery)),
        )

    def edit(self):
        jobs = [bundles.ref(job) for job in self.store.query(ListJobs(JobFilter(), 12)).jobs]
        if not jobs:
            return self.add()
        job = self.pick(*jobs)
        assert self.store.state(job) in {*TERMINAL, State.ACTIVE} or self.store.job(job).wait
        return self.pick(
            UpdateJob(job, priority=self.pick(None, 2), delay_ms=self.pick(None, 0, 100)),
            UpdateJob(job, lifo=True),
            CancelJob(job),
            RetryJob(job),
            DeleteJob(job, force=True),
            Reap(expired=jobs, parked=jobs),
        )

    def bulk(self):
        action = self.pick(*BULK_STATES)
        job_filter = JobFilter(self.pick("", *QUEUES), BULK_STATES[action])
        return BulkBatch(action, job_filter, self.pick(1, 3, 20), force=self.pick(True, False))

    def control(self):
        queue, group, rate = self.pick(*QUEUES), self.pick(*GROUPS), self.pick(RateLimit(), RateLimit(2, 200))
        return self.pick(
            bundles.configure(queue, max_active=self.pick(0, 2), rate_limit=rate, max_jobs=self.pick(0, 0, 8)),
            bundles.configure(queue, group_concurrency=self.pick(1, 3), on_group_failure=self.pick(1, 2)),
            UpdateQueue(queue, paused=self.pick(True, False, False)),
            groups.UpdateGroup(queue, group, self.pick(0, 2), rate),
            groups.PauseGroup(queue, group),
            groups.ResumeGroup(queue, group),
            ReleaseDeduplication(queue, self.pick(*OPTIONS).id),
            Prune(100),
        )

    def observe(self, effects):
        for effect in effects:
            match effect:
                case protocol.Started(delivery=delivery):
                    assert delivery.number not in self.active, "a job started while it was active"
                    self.active[delivery.number] = delivery
                case protocol.Freed():
                    del self.active[effect.number]
                case protocol.Completed():
                    for number, *_ in effect.jobs:
                        del self.active[number]
                case protocol.Queued():
                    self.wake_at[effect.queue] = min(self.wake_at[effect.queue], effect.ready_at_ms)
                case protocol.Parked():
                    self.parked.add(JobRef(effect.number, effect.created_ms))

    def transact(self, requests, queues):
        """Apply the requests, and then claim from the queues in the same transaction."""
        batch, idle = self.store.store.begin(self.store.now_ms), iter(bundles.slots(self.pick(0, 2)))
        results = batch.apply(requests, lambda _: next(idle, None))
        for request, (outcome, effects) in zip(requests, results, strict=True):
            assert request is INVALID or "constraint" not in getattr(outcome, "message", ""), requests
            self.observe(effects)
        for queue in queues:
            started = batch.claim(queue, bundles.slots(4))
            # The dispatcher polls for repeatedly stalled jobs, so it may find them a little later.
            slack_ms = RECHECK_MS if any(one.delivery.stalled for one in started) else 0
            assert not started or self.wake_at[queue] <= self.store.now_ms + slack_ms, "the dispatcher was not woken"
            self.observe(started)
            ready_at = batch.next_ready_at(queue)
            self.wake_at[queue] = math.inf if ready_at is None else ready_at
        batch.commit()
        assert self.store.store.violations() == [], requests

    def step(self):
        self.store.clock.advance(self.pick(0, 10, 150))
        builders = [self.add, self.add, self.flow, self.work, self.work, self.edit, self.bulk, self.control]
        requests = [build() for build in self.rng.choices(builders, k=4)]
        if self.rng.random() < 0.2:
            requests.insert(self.rng.randrange(5), INVALID)
        self.transact(requests, self.rng.sample(QUEUES, self.pick(0, 2)))
        if self.rng.random() < 0.04:
            assert {lease.number for lease in self.store.reopen().leases} == self.active.keys()
        if self.rng.random() < 0.02:
            for _ in bulk_batches(self.store, "obliterate", self.pick(*QUEUES), force=True):
                self.observe(self.store.effects)

    def finish_jobs(self):
        """Resume everything, and complete jobs until no more can start."""
        resume = [UpdateQueue(queue, paused=False) for queue in QUEUES]
        resume += [groups.ResumeGroup(queue, group) for queue in QUEUES for group in GROUPS]
        for _ in range(200):
            self.store.clock.advance(3_600_000)
            # A job with unfinished children cannot complete, so its second settlement applies instead.
            items = [end(one) for one in self.active.values() for end in (bundles.complete, bundles.await_children)]
            jobs = model_properties.jobs_by_number(self.store.store.export()).values()
            expired = [job.ref for job in jobs if model_properties.has_expired(job, self.store.now_ms)]
            self.transact([Settle(items), Reap(expired=expired, parked=list(self.parked)), *resume], QUEUES)
            if not items and not self.active:
                return


@pytest.mark.parametrize("seed", range(4))
def test_random_batches_keep_the_store_consistent_and_every_job_finishes(store, seed):
    history = History(store, seed)
    for _ in range(60):
        history.step()
    history.finish_jobs()
    assert {state for _, state in store.store.counts()} <= TERMINAL
