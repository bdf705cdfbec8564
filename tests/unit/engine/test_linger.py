"""Tests linger, which defers a job's completion to the next commit if nothing is waiting for that
job.
"""

from unittest.mock import Mock

import pytest

from anvilmq_broker.domain import errors
from anvilmq_broker.domain.jobs import policies
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.attempts import Delivery, Settle, Settlement
from anvilmq_broker.domain.messages.deduplication import Deduplication
from anvilmq_broker.domain.messages.events import ReadEvents, SeekEvents
from anvilmq_broker.domain.messages.flows import AddFlows, NewNode
from anvilmq_broker.domain.messages.jobs import CancelJob, JobFound, WaitJob
from anvilmq_broker.domain.messages.workers import AddCredit, Deliveries
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.inbox import GATHER_MS
from anvilmq_broker.engine.timers.pruner import FIRST_CHECK_MS
from anvilmq_broker.store.batch import SqlBatch
from tests.support import bundles
from tests.support.rules import rule
from tests.unit.engine.loop_harness import LoopHarness

LINGER_MS = 5
LEASE_MS = policies.DEFAULT.lease_ms


class LingerHarness(LoopHarness):
    """An engine with linger enabled, and a worker that is running one job."""

    linger_ms = LINGER_MS

    def __init__(self, add: AddJobs | None = None) -> None:
        super().__init__()
        self.worker(2)
        self.send(add or AddJobs([bundles.new_job()]), 1)
        self.engine.step()

    def settle(self, *items: Settlement, patient: bool = True) -> None:
        """Report the job's outcome with request ID 2, and run the engine loop once."""
        self.send(Settle(list(items), patient), 2)
        self.engine.step()

    @property
    def running(self) -> Delivery:
        """The first delivered job."""
        (started, *_) = [reply for _, reply in self.resume if isinstance(reply, Deliveries)]
        return started.deliveries[0]

    @property
    def is_acknowledged(self) -> bool:
        """Return whether the settlement has been acknowledged."""
        return 2 in dict(self.resume)


@pytest.fixture
def harness():
    return LingerHarness()


@rule("1.18")
def test_one_commit_removes_a_job_completes_the_next_and_starts_a_third() -> None:
    harness = LingerHarness(AddJobs([bundles.new_job(policy=bundles.policy(keep_completed=0))] * 5))
    commits = harness.store.begin = Mock(wraps=harness.store.begin)
    for done in range(3):
        deliveries = [
            one
            for _, reply in harness.resume
            if isinstance(reply, Deliveries)
            for one in reply.deliveries
        ]
        assert len(deliveries) == 2 + done
        harness.send(AddCredit(1, [(1, 1)]), 0)
        harness.settle(bundles.complete(deliveries[done]))
        assert harness.store.counts()[bundles.QUEUE, State.COMPLETED] == 1
        assert commits.call_count == done + 1
        assert harness.engine.wait_ms() == GATHER_MS
    harness.clock.advance(GATHER_MS)
    harness.engine.step()
    assert harness.store.counts() == {(bundles.QUEUE, State.ACTIVE): 2}


def test_completions_are_gathered_while_jobs_keep_being_added(harness: LingerHarness) -> None:
    harness.settle(bundles.complete(harness.running))
    assert not harness.is_acknowledged
    assert harness.engine.wait_ms() == GATHER_MS
    for call in range(3, 3 + GATHER_MS):
        assert not harness.is_acknowledged
        harness.clock.advance(1)
        harness.send(AddJobs([bundles.new_job(queue="other")]), call)
        harness.engine.step()
        assert call in dict(harness.resume)
    assert harness.is_acknowledged
    assert harness.store.counts() == {
        (bundles.QUEUE, State.COMPLETED): 1,
        ("other", State.WAITING): GATHER_MS,
    }


@pytest.mark.parametrize(
    "add",
    [
        AddJobs([bundles.new_job(key="k", singleton=True)]),
        AddJobs([bundles.new_job(deduplication=Deduplication("k"))]),
    ],
    ids=["singleton", "deduplication"],
)
def test_add_is_not_a_duplicate_of_a_job_whose_completion_is_deferred(add) -> None:
    harness = LingerHarness(add)
    harness.settle(bundles.complete(harness.running))
    harness.send(add, 3)
    harness.engine.step()
    assert harness.store.counts() == {
        (bundles.QUEUE, State.COMPLETED): 1,
        (bundles.QUEUE, State.ACTIVE): 1,
    }


def test_deferred_completion_is_written_before_any_command_but_an_add(
    harness: LingerHarness,
) -> None:
    harness.settle(bundles.complete(harness.running))
    harness.send(CancelJob(bundles.ref(harness.running)), 3)
    harness.engine.step()
    assert harness.is_acknowledged
    assert harness.store.counts() == {(bundles.QUEUE, State.COMPLETED): 1}


def test_waiting_for_a_result_writes_its_deferred_completion(harness: LingerHarness) -> None:
    harness.settle(bundles.complete(harness.running))
    harness.send(WaitJob(bundles.ref(harness.running), wait_ms=60_000), 3)
    harness.engine.step()
    assert harness.is_acknowledged
    assert isinstance(dict(harness.resume)[3], JobFound)


def test_completion_that_arrives_with_the_wait_for_its_result_is_written_immediately(
    harness: LingerHarness,
) -> None:
    harness.send(WaitJob(bundles.ref(harness.running), wait_ms=60_000), 3)
    harness.settle(bundles.complete(harness.running))
    assert harness.is_acknowledged
    assert isinstance(dict(harness.resume)[3], JobFound)


def wait_for_another_job(harness):
    harness.send(AddJobs([bundles.new_job()]), 3)
    harness.engine.step()
    harness.send(WaitJob(bundles.ref(harness.delivered()[1]), wait_ms=60_000), 4)


def wait_for_events(harness):
    end = harness.store.query(SeekEvents(), 0).position
    harness.send(ReadEvents(end, wait_ms=60_000), 3)


@pytest.mark.parametrize(
    ("observe", "deferred_ms"),
    [(lambda _: None, GATHER_MS), (wait_for_another_job, LINGER_MS), (wait_for_events, LINGER_MS)],
    ids=["unobserved", "result", "events"],
)
def test_completion_is_written_sooner_while_a_client_is_waiting(
    harness: LingerHarness, observe, deferred_ms
) -> None:
    observe(harness)
    harness.engine.step()
    harness.settle(bundles.complete(harness.running))
    harness.clock.advance(deferred_ms - 1)
    harness.engine.step()
    assert not harness.is_acknowledged
    harness.clock.advance(1)
    harness.engine.step()
    assert harness.is_acknowledged
    assert harness.store.counts()[bundles.QUEUE, State.COMPLETED] == 1


def test_hundred_jobs_per_second_need_one_commit_each(monkeypatch) -> None:
    harness, jobs = LingerHarness(), 20
    monkeypatch.setattr(harness.store, "begin", begin := Mock(wraps=harness.store.begin))
    for _ in range(jobs):
        harness.send(AddCredit(1, [(1, 1)]))
        harness.settle(bundles.complete(harness.delivered()[-1]))
        for _ in range(10):
            harness.clock.advance(1)
            harness.engine.step()
        harness.send(AddJobs([bundles.new_job()]), 3)
        harness.engine.step()
    assert harness.store.counts()[bundles.QUEUE, State.COMPLETED] == jobs
    assert begin.call_count == jobs


def test_deferred_completion_does_not_delay_the_next_delivery(harness: LingerHarness) -> None:
    harness.send(AddJobs([bundles.new_job(), bundles.new_job()]), 3)
    harness.engine.step()
    assert len(harness.delivered()) == 2
    harness.send(Settle([bundles.complete(harness.running)], patient=True), 2)
    harness.send(AddCredit(1, [(1, 1)]))
    harness.engine.step()
    assert harness.is_acknowledged
    assert len(harness.delivered()) == 3


def test_settlement_with_a_waiting_caller_is_written_immediately(harness: LingerHarness) -> None:
    harness.settle(bundles.complete(harness.running), patient=False)
    assert harness.is_acknowledged


def test_failure_is_written_immediately(harness: LingerHarness) -> None:
    harness.settle(bundles.fail(harness.running))
    assert harness.is_acknowledged


def test_completion_of_a_watched_job_is_written_immediately(harness: LingerHarness) -> None:
    harness.send(WaitJob(bundles.ref(harness.running), wait_ms=60_000), 3)
    harness.engine.step()
    harness.settle(bundles.complete(harness.running))
    assert harness.is_acknowledged
    harness.engine.step()
    assert isinstance(dict(harness.resume)[3], JobFound)


@pytest.mark.parametrize("child", [True, False])
def test_completion_of_a_flow_job_is_written_immediately(
    harness: LingerHarness, child: bool
) -> None:
    nodes = [NewNode(bundles.new_job(queue="parents" if child else bundles.QUEUE))]
    if child:
        nodes.append(NewNode(bundles.new_job(), parent=0, key="a"))
    harness.send(AddFlows([nodes]), 3)
    harness.engine.step()
    assert len(harness.delivered()) == 2
    (_, in_flow) = [reply for _, reply in harness.resume if isinstance(reply, Deliveries)]
    harness.settle(bundles.complete(in_flow.deliveries[0]))
    assert harness.is_acknowledged


def test_completion_of_a_grouped_job_is_written_immediately(harness: LingerHarness) -> None:
    harness.send(AddJobs([bundles.new_job(group_id="g")]), 3)
    harness.engine.step()
    assert len(harness.delivered()) == 2
    (_, grouped) = [reply for _, reply in harness.resume if isinstance(reply, Deliveries)]
    harness.settle(bundles.complete(grouped.deliveries[0]))
    assert harness.is_acknowledged


def test_lost_lease_is_reported_immediately(harness: LingerHarness) -> None:
    stale = Settlement(harness.running.number, harness.running.created_ms, "no-such-token", 1)
    harness.settle(stale)
    assert harness.is_acknowledged


def test_completion_is_not_deferred_when_it_frees_a_concurrency_slot(
    harness: LingerHarness,
) -> None:
    harness.send(bundles.configure(max_active=1), 3)
    harness.engine.step()
    harness.settle(bundles.complete(harness.running))
    assert harness.is_acknowledged


@rule("1.12")
def test_deferred_completion_is_written_with_a_pruning_pass(harness: LingerHarness) -> None:
    harness.send(AddJobs([bundles.new_job(policy=bundles.policy(retain_completed_ms=0))]), 3)
    harness.engine.step()
    *_, short = harness.delivered()
    harness.send(Settle([bundles.complete(short)]), 4)
    harness.engine.step()
    harness.clock.advance(FIRST_CHECK_MS - 1)
    harness.settle(bundles.complete(harness.running))
    assert not harness.is_acknowledged
    harness.clock.advance(1)
    harness.engine.step()
    assert harness.is_acknowledged
    assert harness.store.counts() == {(bundles.QUEUE, State.COMPLETED): 1}


@rule("1.5")
def test_expired_lease_is_still_recovered_after_a_full_disk_rollback(
    harness: LingerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness.send(AddJobs([bundles.new_job()]), 3)
    harness.engine.step()
    harness.clock.advance(LEASE_MS - 1)
    harness.settle(bundles.complete(harness.running))
    harness.clock.advance(GATHER_MS)
    begin, failures = harness.store.begin, [errors.StorageFull("no room")]

    def full_once(now_ms: int) -> SqlBatch:
        if failures:
            raise failures.pop()
        return begin(now_ms)

    monkeypatch.setattr(harness.store, "begin", full_once)
    harness.engine.step()
    assert not failures
    assert harness.store.counts() == {
        (bundles.QUEUE, State.COMPLETED): 1,
        (bundles.QUEUE, State.WAITING): 1,
    }


def test_large_result_is_not_deferred(harness: LingerHarness) -> None:
    harness.settle(bundles.complete(harness.running, result=bytes(1 << 20)))
    assert harness.is_acknowledged
