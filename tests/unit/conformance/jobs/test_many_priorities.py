"""Searches over ranges of priorities agree with a plain list of the jobs."""

import random

import pytest

from anvilmq_broker.domain.jobs.view import MAX_JOBS_AHEAD
from anvilmq_broker.domain.messages.demand import GetDemand
from anvilmq_broker.domain.messages.groups import UpdateGroup
from tests.support import bundles

MAX_PRIORITY = 2_097_151
BOUNDARIES = [0, 127, 128, 255, 256, 16_383, 16_384, 32_767, 32_768, MAX_PRIORITY]
SHAPES = {
    "consecutive": lambda rng: range(600),
    "consecutive across a region": lambda rng: range(16_100, 16_700),
    "one per block": lambda rng: range(5, 600 * 128, 128),
    "one per region": lambda rng: [
        *range(128),
        *range(128, 16_384, 128),
        *range(16_384, MAX_PRIORITY, 16_384),
    ],
    "scattered": lambda rng: rng.sample(range(MAX_PRIORITY), 600),
}


@pytest.mark.parametrize("shape", SHAPES)
def test_claims_counts_and_wait_times_match_a_model(store, shape):
    rng, start_ms = random.Random(shape), store.now_ms
    priorities = [*SHAPES[shape](rng), *BOUNDARIES]
    delays = rng.sample(range(1, 100_000), len(priorities))
    refs = store.add(
        *(bundles.new_job(priority=p, delay_ms=d) for p, d in zip(priorities, delays, strict=True))
    )
    queued = sorted(zip(priorities, delays, refs, strict=True))
    for _ in range(25):
        elapsed_ms = store.now_ms - start_ms
        due = [job for job in queued if job[1] <= elapsed_ms]
        first_ms = start_ms + min(delay for _, delay, _ in queued)
        assert store.next_ready_at() == (0 if due else first_ms)
        assert store.store.waiting_since_ms(store.now_ms) == (
            {bundles.QUEUE: first_ms} if due else {}
        )
        assert store.query(GetDemand(bundles.QUEUE)).runnable == len(due)
        for ahead in rng.sample(range(len(due)), min(len(due), 3)):
            assert store.job(due[ahead][2]).wait.jobs_ahead == min(ahead, MAX_JOBS_AHEAD)
        slots = rng.choice([1, 2, 20])
        assert [bundles.ref(job) for job in store.claim(slots)] == [
            ref for _, _, ref in due[:slots]
        ]
        queued = [job for job in queued if job not in due[:slots]]
        store.clock.advance(rng.choice([0, 200, 1_000]))


def test_demand_includes_concurrent_group_members_at_any_priority(store):
    for priority in BOUNDARIES:
        store.send(UpdateGroup(bundles.QUEUE, str(priority), concurrency=2))
        store.add(*[bundles.new_job(priority=priority, group_id=str(priority))] * 3)
    assert store.query(GetDemand(bundles.QUEUE)).runnable == 2 * len(BOUNDARIES)
