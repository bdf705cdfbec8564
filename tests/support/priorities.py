"""A workload whose cost must not depend on the number of distinct priorities."""

from anvilmq_broker.domain.messages.demand import GetDemand
from tests.support.bundles import complete, new_job

QUEUE = "scored"


def fill(store, priorities):
    """Add a delayed job at each of the first priorities, and a backlog of due jobs behind them."""
    for first in range(0, priorities, 1_000):
        numbers = range(first, min(first + 1_000, priorities))
        store.add(*(new_job(QUEUE, priority=n, delay_ms=10**12) for n in numbers))
        store.add(*(new_job(QUEUE, priority=200_000 + n) for n in numbers[::2]))


def workload(store):
    """Run everything that looks across priorities, yielding a label after each."""
    job = store.add_one(queue=QUEUE, priority=100_000)
    yield "add behind many priorities"
    assert store.job(job).wait.jobs_ahead == 0
    yield "count the jobs ahead across many priorities"
    assert QUEUE in store.store.waiting_since_ms(store.now_ms)
    yield "get the longest wait across many priorities"
    store.settle(complete(store.start(QUEUE)))
    assert store.next_ready_at(QUEUE) == 0
    yield "claim across many priorities"
    assert store.query(GetDemand(QUEUE)).runnable
    yield "get the demand across many priorities"
