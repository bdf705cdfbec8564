"""Jobs are listed and grouped by their error, and ordered by their finish time."""

import pytest

from anvilmq_broker.domain.messages.attempts import ErrorInfo
from anvilmq_broker.domain.messages.jobs import JobFilter, ListJobs
from anvilmq_broker.domain.messages.queues import GetQueue
from anvilmq_broker.domain.state import State
from tests.support.bundles import QUEUE, complete, fail, new_job, policy, release


def test_each_kind_of_unsuccessful_attempt_is_reported(store):
    store.add(*(new_job(data=b'{"order":%d}' % number) for number in range(6)))
    failed, retried, silent, unknown, postponed, stalled = store.claim(6)
    store.settle(
        fail(failed, ErrorInfo("Down", "host 1"), non_retryable=True),
        fail(retried, ErrorInfo("Down", "host 2")),
        fail(silent),
        release(
            unknown,
            reason="the worker has no handler for this job",
            delay_ms=5_000,
            no_handler=True,
        ),
        release(postponed, reason="later", delay_ms=5_000),
    )
    store.stall(stalled)
    groups = store.query(ListJobs(JobFilter(), group_errors=True)).error_groups
    assert {group.pattern: (group.failed, group.retrying) for group in groups} == {
        "Down: host *": (1, 1),
        "the attempt failed": (0, 1),
        "the worker has no handler for this job": (0, 1),
        "the worker stopped responding": (0, 1),
    }
    [queue] = store.query(GetQueue(QUEUE, count_due_as_waiting=True)).queues
    assert (queue.retrying, queue.retrying_is_capped) == (4, False)
    [job] = store.query(
        ListJobs(JobFilter(search='"order":1', search_contents=True), previews=True)
    ).jobs
    assert (job.last_error, job.data_preview) == ("Down: host 2", b'{"order":1}')


@pytest.mark.parametrize("oldest_first", [False, True])
def test_pages_by_finish_time_list_each_job_once(store, oldest_first):
    store.add(
        *(
            new_job(policy=policy(retain_completed_ms=9_000) if number % 2 else None)
            for number in range(12)
        )
    )
    deliveries, expected = store.claim(12), []
    for batch in (deliveries[8:], deliveries[:4], deliveries[4:8]):
        store.clock.advance(10)
        store.settle(fail(batch[0], non_retryable=True), *map(complete, batch[1:]))
        expected += [delivery.number for delivery in batch]
    job_filter, listed, after, after_ms = (
        JobFilter(states=[State.COMPLETED, State.FAILED]),
        [],
        None,
        0,
    )
    for _ in range(4):
        page = store.query(
            ListJobs(
                job_filter, 3, after, oldest_first, by_finish_time=True, after_finished_ms=after_ms
            )
        )
        listed += [job.number for job in page.jobs]
        after, after_ms = page.next, page.next_finished_ms
    assert (listed, after) == (expected if oldest_first else expected[::-1], None)
