"""Commands that are split into tasks finish correctly, even if the broker restarts between any two
tasks.
"""

import pytest

from anvilmq_broker.domain import costs
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import AddFlows, NewNode
from anvilmq_broker.domain.messages.jobs import JobFilter, RetryJob
from anvilmq_broker.domain.messages.long_calls import BulkAccepted, RunDeferred
from anvilmq_broker.domain.messages.maintenance import FollowClock
from anvilmq_broker.domain.queues.token_bucket import RateLimit
from anvilmq_broker.domain.state import State
from anvilmq_broker.store.handlers.flows import flows
from anvilmq_broker.store.handlers.groups import gate
from anvilmq_broker.store.protocol import BLOCKED
from tests.support.bundles import complete, new_job
from tests.support.trees import add_flow, flat, node
from tests.unit.conformance.grouping import configure, member, members, names, run_all

pytestmark = pytest.mark.usefixtures("consistent_store")

HOUR = 3_600_000
BULK = AddFlows(
    [
        flat(node("root", node("leaf", data=b"%d" % n, group_id=f"g{n}"), key=f"k{n}"))
        for n in range(5)
    ]
)


@pytest.fixture(autouse=True)
def small_tasks(monkeypatch):
    monkeypatch.setattr(costs, "MAX_NODES_PER_TRANSACTION", 4)
    monkeypatch.setattr(flows, "NODES_PER_TASK", 4)
    monkeypatch.setattr(gate, "_PAGE_SIZE", 2)


def claims_between_tasks(store):
    """Restart, claim and run the next task until none is left. Return the number of jobs in each
    claim.
    """
    claimed = []
    while store.store.has_deferred_work():
        store.reopen()
        claimed.append(len(store.claim(9)))
        store.send(RunDeferred())
    return claimed


def test_accepted_bulk_add_creates_every_flow_once(store):
    assert store.send(BULK) == BulkAccepted()
    assert claims_between_tasks(store) == [0, 2, 2]
    assert [job.data for job in store.claim(9)] == [b"4"]
    assert store.rows()["pending_steps"] == []


def test_group_waits_for_a_later_task_with_a_lower_order_key(store):
    jobs = [
        member("a2", order_key=2),
        *members("b1 b2 b3"),
        member("a1", order_key=1),
        member("b4"),
    ]
    store.send(AddFlows([[NewNode(job)] for job in jobs]))
    store.send(RunDeferred())
    store.reopen()
    assert store.store.violations() == []
    assert run_all(store) == "b1 b2 b3"
    store.send(RunDeferred())
    assert run_all(store) == "a1 b4 a2"


def test_resend_after_a_restart_waits_and_is_recognized(store):
    store.send(BULK)
    store.reopen()
    assert store.store.must_wait(BULK)
    assert store.send(AddFlows(BULK.flows[-1:])) == BLOCKED
    claims_between_tasks(store)
    assert store.send(BULK).metadata["same_request"] == "true"


def test_retry_cannot_take_a_reserved_key(store):
    store.add(new_job(name="root", key="k4", singleton=True))
    (job,) = store.claim()
    store.settle(complete(job))
    store.send(BULK)
    assert store.send(RetryJob(JobRef(job.number, job.created_ms))) == BLOCKED
    completed = JobFilter(job.queue, [State.COMPLETED])
    assert store.send(BulkBatch(BulkAction.RETRY, completed)) == BLOCKED


def test_due_jobs_start_while_a_longer_ordering_delay_is_applied(store):
    store.add(
        *map(member, "abcde"), member("f", order_key=store.now_ms - HOUR), new_job(name="ungrouped")
    )
    configure(store, ordering_delay_ms=500)
    assert store.store.has_deferred_work()
    assert names(store.claim(9)) == "f ungrouped"


def test_bulk_add_with_an_invalid_last_flow_stores_nothing(store):
    add_flow(store, node("root", key="k4"))
    before = store.rows()
    assert store.send(BULK).index == 4
    assert store.rows() == before


def test_no_job_starts_early_after_the_ordering_delay_is_raised(store):
    store.add(*map(member, "abcde"))
    configure(store, ordering_delay_ms=900)
    configure(store, ordering_delay_ms=500)
    assert claims_between_tasks(store) == [0, 0]
    store.clock.advance(499)
    assert store.claim(9) == []
    store.clock.advance(1)
    assert len(store.claim(9)) == 5


def test_claims_continue_while_a_new_rate_limit_is_applied(store):
    configure(store, group_rate_limit=RateLimit(1, HOUR))
    store.add(*map(member, "abcde" * 2))
    store.settle(*map(complete, store.claim(9)))
    configure(store, group_rate_limit=RateLimit(2, HOUR))
    assert [*claims_between_tasks(store), len(store.claim(9))] == [2, 2, 1]


def test_every_group_follows_a_clock_that_is_set_back(store):
    configure(store, ordering_delay_ms=500)
    store.add(*map(member, "abcde"))
    store.clock.set_wall(store.now_ms - HOUR)
    store.send(FollowClock(HOUR))
    assert claims_between_tasks(store) == [0, 0]
    store.clock.advance(500)
    assert len(store.claim(9)) == 5
