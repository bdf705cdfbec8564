"""Completions that nobody waits for share the commit of what comes next; all others are written at once."""

from __future__ import annotations

import pytest

from anvilmq_broker.domain import commands, errors
from anvilmq_broker.domain.jobs import policies
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.pruner import FIRST_CHECK_MS
from anvilmq_broker.store import protocol
from tests.support import bundles
from tests.support.rules import rule
from tests.unit.engine.test_loop import Bench

LINGER_MS = 5
LEASE_MS = policies.DEFAULT.lease_ms


class PatientBench(Bench):
    """An engine that waits, a worker, and one job that it runs."""

    linger_ms = LINGER_MS

    def __init__(self) -> None:
        super().__init__()
        self.worker(2)
        self.say(commands.AddJobs([bundles.new_job()]), 1)
        self.engine.step()

    def settle(self, *items: commands.Settlement, patient: bool = True) -> None:
        """A worker's word, call 2; the engine looks at it."""
        self.say(commands.Settle(list(items), patient), 2)
        self.engine.step()

    @property
    def running(self) -> commands.Delivery:
        """The first delivered job."""
        (started, *_) = [reply for _, reply in self.resume if isinstance(reply, commands.Deliveries)]
        return started.deliveries[0]

    @property
    def is_answered(self) -> bool:
        """Whether the settlement is."""
        return 2 in dict(self.resume)


def test_a_completion_is_written_with_the_next_add() -> None:
    bench = PatientBench()
    bench.settle(bundles.complete(bench.running))
    assert not bench.is_answered
    assert bench.engine.wait_ms() == LINGER_MS
    bench.say(commands.AddJobs([bundles.new_job()]), 3)
    bench.engine.step()
    assert bench.is_answered
    assert bench.store.counts() == {(bundles.QUEUE, State.COMPLETED): 1, (bundles.QUEUE, State.ACTIVE): 1}


def test_a_completion_waits_for_its_time_and_no_longer() -> None:
    bench = PatientBench()
    bench.settle(bundles.complete(bench.running))
    bench.clock.advance(LINGER_MS - 1)
    bench.engine.step()
    assert not bench.is_answered
    bench.clock.advance(1)
    bench.engine.step()
    assert bench.is_answered
    assert bench.store.counts() == {(bundles.QUEUE, State.COMPLETED): 1}


def test_a_completion_does_not_keep_its_worker_from_what_is_in_line() -> None:
    bench = PatientBench()
    bench.say(commands.AddJobs([bundles.new_job(), bundles.new_job()]), 3)
    bench.engine.step()
    assert len(bench.delivered()) == 2
    bench.say(commands.Settle([bundles.complete(bench.running)], patient=True), 2)
    bench.say(commands.AddCredit(1, [(1, 1)]))
    bench.engine.step()
    assert bench.is_answered
    assert len(bench.delivered()) == 3


def test_a_caller_that_waits_for_the_answer_has_it_at_once() -> None:
    bench = PatientBench()
    bench.settle(bundles.complete(bench.running), patient=False)
    assert bench.is_answered


def test_a_failure_is_written_at_once_since_another_try_may_follow() -> None:
    bench = PatientBench()
    bench.settle(bundles.fail(bench.running))
    assert bench.is_answered


def test_whoever_waits_for_the_result_has_it_at_once() -> None:
    bench = PatientBench()
    bench.say(commands.WaitJob(bundles.ref(bench.running), wait_ms=60_000), 3)
    bench.engine.step()
    bench.settle(bundles.complete(bench.running))
    assert bench.is_answered
    bench.engine.step()
    assert isinstance(dict(bench.resume)[3], commands.JobFound)


@pytest.mark.parametrize("child", [True, False])
def test_a_job_of_a_flow_is_written_at_once_since_its_parent_may_wait(child: bool) -> None:
    bench = PatientBench()
    nodes = [commands.NewNode(bundles.new_job(queue="parents" if child else bundles.QUEUE))]
    if child:
        nodes.append(commands.NewNode(bundles.new_job(), parent=0, key="a"))
    bench.say(commands.AddFlows([nodes]), 3)
    bench.engine.step()
    assert len(bench.delivered()) == 2
    (_, of_flow) = [reply for _, reply in bench.resume if isinstance(reply, commands.Deliveries)]
    bench.settle(bundles.complete(of_flow.deliveries[0]))
    assert bench.is_answered


def test_a_lost_lease_is_told_at_once() -> None:
    bench = PatientBench()
    stale = commands.Settlement(bench.running.number, bench.running.created_ms, "no-such-token", 1)
    bench.settle(stale)
    assert bench.is_answered


@rule("1.12")
def test_a_completion_is_written_with_a_slice_of_retention() -> None:
    bench = PatientBench()
    bench.say(commands.AddJobs([bundles.new_job(policy=bundles.policy(retain_completed_ms=0))]), 3)
    bench.engine.step()
    *_, short = bench.delivered()
    bench.say(commands.Settle([bundles.complete(short)]), 4)
    bench.engine.step()
    bench.clock.advance(FIRST_CHECK_MS - 1)
    bench.settle(bundles.complete(bench.running))
    assert not bench.is_answered
    bench.clock.advance(1)
    bench.engine.step()
    assert bench.is_answered
    assert bench.store.counts() == {(bundles.QUEUE, State.COMPLETED): 1}


@rule("1.5")
def test_a_lease_that_ran_out_is_not_forgotten_when_the_volume_has_no_room(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = PatientBench()
    bench.say(commands.AddJobs([bundles.new_job()]), 3)
    bench.engine.step()
    bench.clock.advance(LEASE_MS - 1)
    bench.settle(bundles.complete(bench.running))
    bench.clock.advance(LINGER_MS)
    begin, fulls = bench.store.begin, [errors.StorageFull("no room")]

    def full_once(now_ms: int) -> protocol.Batch:
        if fulls:
            raise fulls.pop()
        return begin(now_ms)

    monkeypatch.setattr(bench.store, "begin", full_once)
    bench.engine.step()
    assert not fulls
    assert bench.store.counts() == {(bundles.QUEUE, State.COMPLETED): 1, (bundles.QUEUE, State.WAITING): 1}
