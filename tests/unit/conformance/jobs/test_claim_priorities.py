"""A claim that spans many priorities starts jobs in the same order as separate claims."""

import random

import pytest

from anvilmq_broker.domain.messages.maintenance import Reap
from anvilmq_broker.domain.messages.queues import QueueSettings, UpdateQueue
from tests.support.bundles import lease, new_job
from tests.support.rules import rule


@rule("1.3")
@pytest.mark.parametrize("seed", range(6))
def test_large_claims_match_single_claims(store, seed):
    def claim_order(queue, size):
        rng = random.Random(seed)
        store.add(*(new_job(queue, data=b"stalled", priority=rng.randrange(30)) for _ in range(2)))
        stalled = [lease(job) for job in store.claim(2, queue)]
        options = [
            {},
            {},
            {},
            {"delay_ms": 500},
            {"group_id": "a"},
            {"group_id": "b"},
            {"lifo": True},
        ]
        store.add(
            *(
                new_job(queue, data=b"%d" % n, priority=rng.randrange(30), **rng.choice(options))
                for n in range(60)
            )
        )
        store.send(Reap(stalled=stalled))
        order = []
        for elapsed_ms in (0, 500):
            store.clock.advance(elapsed_ms)
            while jobs := store.claim(size, queue):
                order += [(elapsed_ms, job.priority, job.data) for job in jobs]
        return order

    expected = claim_order("single", 1)
    assert len(expected) > 30
    assert claim_order("partial", 13) == claim_order("whole", 100) == expected


@rule("1.3")
def test_group_whose_concurrency_was_raised_is_not_overtaken(store):
    groups = [(0, ""), (1, ""), (2, "g"), (2, "g"), (3, "")]
    store.add(*(new_job("mail", priority=priority, group_id=group) for priority, group in groups))
    store.send(UpdateQueue("mail", QueueSettings(group_concurrency=2), ["group_concurrency"]))
    assert [job.priority for job in store.claim(4, "mail")] == [0, 1, 2, 2]
