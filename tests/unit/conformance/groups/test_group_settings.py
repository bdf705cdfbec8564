"""Operations that affect all of a queue's groups."""

import random

import pytest

from anvilmq_broker.domain.messages import groups
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.jobs import JobFilter
from anvilmq_broker.domain.messages.queues import QueueSettings
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.store.handlers.bulk import obliteration
from anvilmq_broker.store.rows import group_rows
from tests.support.bundles import QUEUE, complete
from tests.unit.conformance.grouping import configure, member

pytestmark = pytest.mark.usefixtures("consistent_store")

GROUP_IDS = list("abcdefgh")
RATE_LIMITS = [RateLimit(), RateLimit(1, 700), RateLimit(3, 10_000)]
CHOICES = {
    "group_concurrency": [1, 2, 4],
    "group_rate_limit": RATE_LIMITS,
    "ordering_delay_ms": [0, 100, 5_000],
}


@pytest.mark.parametrize("seed", range(3))
def test_changing_settings_matches_evaluating_each_group(store, seed):
    rng, active, settings = random.Random(seed), [], {}
    store.batch(
        groups.UpdateGroup(QUEUE, "a", 3, RateLimit(3, 4_000)), groups.PauseGroup(QUEUE, "b")
    )
    for _ in range(50):
        store.add(
            *(member(rng.choice(GROUP_IDS), delay_ms=rng.choice([0, 0, 300])) for _ in range(4))
        )
        store.send(groups.LimitGroup(QUEUE, rng.choice(GROUP_IDS), rng.choice([0, 400])))
        store.clock.advance(rng.choice([0, 50, 300]))
        active += store.claim(4)
        rng.shuffle(active)
        while len(active) > 4:
            store.settle(complete(active.pop()))
        previous_delay = settings.get("ordering_delay_ms", 0)
        settings |= {
            name: rng.choice(CHOICES[name]) for name in rng.sample(list(CHOICES), rng.randint(1, 2))
        }
        configure(store, **settings)
        for group in group_rows.load(store.store.database, 1, QueueSettings(**settings), GROUP_IDS):
            state, entry = group.evaluate(store.now_ms)
            assert (group.queued, group.queued_at, group.queued_seq) == (
                entry or (None, None, None)
            )
            if group.settings.ordering_delay_ms != previous_delay:
                assert group.state == state


def test_obliterate_deletes_groups_in_batches_across_restarts(store, monkeypatch):
    monkeypatch.setattr(obliteration, "MAX_KEYS", 3)
    store.batch(*(groups.PauseGroup(QUEUE, group_id) for group_id in GROUP_IDS))
    cursor, remaining = None, []
    while cursor or not remaining:
        store.add(member("z"))
        batch = BulkBatch(BulkAction.OBLITERATE, JobFilter(QUEUE), 100, cursor=cursor)
        cursor = store.send(batch).next
        store.reopen()
        assert store.store.violations() == []
        remaining.append(len(store.store.database.run("export_groups")))
    assert remaining == [9, 5, 2, 0]
