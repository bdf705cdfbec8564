"""Counting and listing the waiting jobs that have a priority."""

from anvilmq_broker.domain.messages.jobs import JobFilter, ListJobs
from anvilmq_broker.domain.messages.queues import GetQueue
from anvilmq_broker.domain.state import State
from tests.support.bundles import QUEUE


def test_prioritized_jobs_are_counted_and_listed_once_they_are_due(store):
    store.add_one(name="plain")
    store.add_one(name="urgent", priority=1)
    store.add_one(name="later", priority=20_000, delay_ms=60_000)

    def names(prioritized):
        page = store.query(
            ListJobs(JobFilter(QUEUE, [State.WAITING], prioritized=prioritized), oldest_first=True)
        )
        return [job.name for job in page.jobs]

    def count():
        return store.query(GetQueue(QUEUE, count_prioritized=True)).queues[0].prioritized

    assert (names(False), names(True), names(None), count()) == (
        ["plain"],
        ["urgent"],
        ["plain", "urgent"],
        1,
    )
    store.clock.advance(60_000)
    assert (names(True), count()) == (["urgent", "later"], 2)
