"""ListQueues summarizes the jobs that have recently failed."""

from anvilmq_broker.domain.messages.jobs import DeleteJob
from anvilmq_broker.domain.messages.queues import FailureSource, ListQueues
from tests.support.bundles import fail

DAY_MS = 86_400_000


def fail_job(store):
    job = store.add_one()
    store.settle(fail(store.start(), non_retryable=True))
    return job


def summary(store):
    (queue,) = store.query(ListQueues(include_failures=True)).queues
    return queue.recent_failures


def test_summary_spans_the_failed_jobs_of_the_last_day(store):
    first_at_ms = store.clock.wall_ms()
    fail_job(store)
    store.clock.advance(1_000)
    fail_job(store)
    last_at_ms = first_at_ms + 1_000
    assert summary(store) == (FailureSource("", "", False, first_at_ms, last_at_ms),)
    store.clock.advance(DAY_MS - 1_000)
    assert summary(store) == (FailureSource("", "", False, last_at_ms, last_at_ms),)
    store.clock.advance(1_000)
    assert summary(store) == ()


def test_queue_without_failed_jobs_has_no_summary(store):
    store.send(DeleteJob(fail_job(store)))
    assert summary(store) is None
