"""A queue with dead-letter settings adds one follow-up job for each permanent failure (rule 1.16)."""

import pytest

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.messages.attempts import ErrorInfo
from anvilmq_broker.domain.messages.queues import ApplyQueue, GetQueue, QueueSettings
from anvilmq_broker.domain.state import State
from tests.support.bundles import QUEUE, complete, fail, new_job, policy, release
from tests.support.rules import rule


def configure(store, queue=QUEUE, **settings):
    return store.send(ApplyQueue(queue, QueueSettings(**settings)))


@rule("1.16")
@pytest.mark.parametrize(
    ("reason", "options", "end"),
    [
        ("attempts_exhausted", {"max_attempts": 1}, lambda store, job: store.settle(fail(job))),
        ("non_retryable", {}, lambda store, job: store.settle(fail(job, non_retryable=True))),
        ("stalled", {"max_stalled": 0}, lambda store, job: store.stall(job)),
        ("max_starts", {"max_attempts": 1, "max_starts": 1}, lambda store, job: store.settle(release(job))),
    ],
)
def test_each_kind_of_failure_adds_a_follow_up_job(store, reason, options, end):
    configure(store, dead_letter_queue="dead", dead_letter_job="report")
    store.reopen()
    job = store.add_one(data=b'{"id":1}', headers={"tenant": "a"}, labels={"k": "v"}, policy=policy(**options))
    end(store, store.start())
    store.reopen()
    [follow_up] = store.claim(5, "dead")
    assert store.state(job) is State.FAILED
    assert (follow_up.name, follow_up.data, follow_up.labels) == ("report", b'{"id":1}', {"k": "v"})
    assert follow_up.headers == {
        "tenant": "a",
        "anvilmq-failed-id": ids.encode(job.created_ms, job.number),
        "anvilmq-failed-queue": QUEUE,
        "anvilmq-failed-name": new_job().name,
        "anvilmq-failed-reason": reason,
        "anvilmq-failed-message": store.job(job).finish_message,
    }


def test_other_outcomes_and_replayed_settlements_add_nothing(store):
    configure(store, dead_letter_queue="dead")
    store.add(*(new_job(data=b"%d" % number) for number in range(3)))
    done, retried, failed = store.claim(3)
    store.cancel(store.add_one())
    for _ in range(2):
        store.settle(complete(done), fail(retried), fail(failed, ErrorInfo("E", "m"), non_retryable=True))
    assert [(job.name, job.data) for job in store.claim(5, "dead")] == [(new_job().name, b"2")]


def test_a_follow_up_job_has_no_follow_up(store):
    configure(store, dead_letter_job="report")
    store.add_one()
    store.settle(fail(store.start(), non_retryable=True))
    follow_up = store.start()
    store.settle(fail(follow_up, non_retryable=True))
    assert (follow_up.name, store.claim(1)) == ("report", [])


def test_a_full_queue_still_receives_follow_up_jobs(store):
    configure(store, dead_letter_queue="dead")
    configure(store, "dead", max_jobs=1)
    store.add(*(new_job(group_id=f"g{number}") for number in range(3)))
    store.settle(*(fail(job, non_retryable=True) for job in store.claim(3)))
    assert store.query(GetQueue("dead")).queues[0].counts[State.WAITING] == 3


def test_a_queue_cannot_be_its_own_dead_letter_queue_without_a_job_name(store):
    assert configure(store, dead_letter_queue=QUEUE).field == "config.dead_letter_queue"
