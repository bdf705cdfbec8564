"""Batch limits, ordering within a batch, and recovery from pauses."""

from collections.abc import Sequence

import pytest

from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs
from anvilmq_broker.domain.messages.attempts import Claim, ErrorInfo, Settle
from anvilmq_broker.domain.messages.flows import AddFlows
from anvilmq_broker.domain.messages.jobs import JobFilter, JobPage, ListJobs
from anvilmq_broker.domain.messages.workers import AddCredit, Deliveries
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.loop import MAX_APPLY_MS
from anvilmq_broker.engine.timers.pruner import RECHECK_MS
from anvilmq_broker.ipc import link
from anvilmq_broker.store import protocol
from anvilmq_broker.store.batch import SqlBatch
from tests.support import bundles
from tests.support.clock import FakeClock
from tests.support.rules import rule
from tests.support.trees import flat, node
from tests.unit.engine.loop_harness import LoopHarness
from tests.unit.engine.rig import Rig


class AdvancingClock(FakeClock):
    """Simulates a slow machine by advancing `rush_ms` on every read."""

    rush_ms = 0.0

    def monotonic_ms(self) -> float:
        self._monotonic_ms += self.rush_ms
        return self._monotonic_ms


@pytest.fixture
def harness():
    return LoopHarness()


def test_pending_commands_share_one_batch(harness: LoopHarness) -> None:
    for call in range(1, 6):
        harness.send(AddJobs([bundles.new_job() for _ in range(10)]), call)
    harness.engine.step()
    created = {reply.created_ms for _, reply in harness.resume if isinstance(reply, AddedJobs)}
    assert len(harness.resume) == 5
    assert len(created) == 1
    assert len(harness.store.export()["events"]) >= 50


def test_batch_is_limited_to_a_thousand_jobs(harness: LoopHarness) -> None:
    for call in range(1, 8):
        harness.send(AddJobs([bundles.new_job() for _ in range(300)]), call)
    harness.engine.step()
    assert len(harness.resume) == 4
    assert harness.engine.wait_ms() == 0
    harness.engine.step()
    assert len(harness.resume) == 7


def test_batch_ends_when_its_time_budget_is_used_up() -> None:
    clock = AdvancingClock()
    harness = LoopHarness(clock)
    for call in range(1, 4):
        harness.send(AddJobs([bundles.new_job() for _ in range(256)]), call)
    clock.rush_ms = MAX_APPLY_MS
    harness.engine.step()
    assert len(harness.resume) == 0
    clock.rush_ms = MAX_APPLY_MS - 1
    harness.engine.step()
    assert len(harness.resume) == 1


def test_commands_run_between_the_calls_of_long_searches() -> None:
    clock = AdvancingClock()
    harness = LoopHarness(clock)
    for call in range(1, 12):
        harness.send(AddJobs([bundles.new_job()] * 1_000), call)
        harness.engine.step()
    harness.resume.clear()
    search = ListJobs(JobFilter(search="missing"))
    harness.send(search, 21)
    harness.send(search, 22)
    clock.rush_ms = MAX_APPLY_MS - 1
    harness.engine.step()
    harness.send(AddJobs([bundles.new_job()]), 23)
    harness.engine.step()
    assert [call for call, _ in harness.resume] == [21, 23, 22]
    _, first_page = harness.resume[0]
    assert isinstance(first_page, JobPage)
    assert first_page.next == 1_001  # It examined 10,000 of the 11,000 jobs.


def test_continuous_adds_do_not_starve_dispatch() -> None:
    clock = AdvancingClock()
    harness = LoopHarness(clock)
    harness.send(AddJobs([bundles.new_job() for _ in range(256)]), 1)
    harness.engine.step()
    harness.worker(100)
    for call in range(2, 10):
        harness.send(AddJobs([bundles.new_job() for _ in range(256)]), call)
    clock.rush_ms = MAX_APPLY_MS - 1
    harness.engine.step()
    assert harness.delivered()


def test_continuous_adds_to_one_queue_do_not_starve_another(harness: LoopHarness) -> None:
    harness.send(AddJobs([bundles.new_job("waits") for _ in range(20)]), 1)
    harness.engine.step()
    harness.worker(1, "arrives", "waits")
    for call in range(2, 22):
        harness.send(AddJobs([bundles.new_job("arrives")]), call)
        harness.engine.step()
        harness.send(Settle([bundles.complete(harness.delivered()[-1])]), 100 + call)
        harness.send(AddCredit(1, [(1, 1)]))
    assert [item.queue for item in harness.delivered()].count("waits") >= 9


@rule("1.5")
def test_leases_are_extended_after_an_engine_pause(harness: LoopHarness) -> None:
    harness.worker(1)
    harness.send(AddJobs([bundles.new_job()]), 1)
    harness.engine.step()
    # Simulate a one-minute pause of the process, during which the worker cannot renew.
    harness.hub.overslept_ms = 60_000
    harness.engine.step()
    harness.hub.overslept_ms = 0
    assert harness.store.counts() == {(bundles.QUEUE, State.ACTIVE): 1}
    harness.clock.advance(31_000)
    harness.engine.step()
    assert harness.store.counts() == {(bundles.QUEUE, State.WAITING): 1}


def test_invalid_message_disconnects_only_its_sender(harness: LoopHarness) -> None:
    bad = harness.hub.connect(lambda data: None)
    harness.hub.feed(bad, link.LENGTH.pack(1) + b"\xc1")
    harness.send(AddJobs([bundles.new_job()]), 1)
    harness.engine.step()
    assert bad.closed
    assert [call for call, _ in harness.resume] == [1]


def test_settlements_free_slots_for_adds_in_the_same_batch(harness: LoopHarness) -> None:
    harness.worker(1)
    harness.send(AddJobs([bundles.new_job(key="k", singleton=True)]), 1)
    harness.engine.step()
    (started,) = [reply for _, reply in harness.resume if isinstance(reply, Deliveries)]
    harness.send(AddJobs([bundles.new_job(key="k", singleton=True)]), 2)
    harness.send(Settle([bundles.complete(started.deliveries[0])]), 3)
    harness.engine.step()
    response = dict(harness.resume)[2]
    assert isinstance(response, AddedJobs)
    assert response.earlier == []


def test_new_leaves_start_directly_when_a_parent_becomes_ready_in_the_same_batch(
    harness: LoopHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness.worker(10)
    harness.send(AddFlows([flat(node("first", node("child")))]), 1)
    harness.engine.step()
    (child,) = harness.delivered()
    claimed: list[str] = []
    claim = SqlBatch.claim

    def recording(
        batch: SqlBatch, queue: str, slots: Sequence[protocol.Slot]
    ) -> list[protocol.Started]:
        started = claim(batch, queue, slots)
        claimed.extend(item.delivery.name for item in started)
        return started

    monkeypatch.setattr(SqlBatch, "claim", recording)
    harness.send(Settle([bundles.complete(child)]), 2)
    harness.send(AddFlows([flat(node("second", node("a"), node("b")))]), 3)
    harness.engine.step()
    assert [item.name for item in harness.delivered()] == ["child", "first", "a", "b"]
    assert claimed == ["first"]


@rule("1.12")
def test_pruning_keeps_up_under_full_load(harness: LoopHarness) -> None:
    harness.clock.advance(15_000)
    harness.worker(0)
    own = bundles.policy(retain_completed_ms=0)
    peak = 0
    for call in range(1, 60):
        harness.resume.clear()
        harness.send(AddCredit(1, [(1, 100)]))
        harness.send(AddJobs([bundles.new_job(policy=own) for _ in range(100)]), call)
        harness.engine.step()
        harness.send(Settle([bundles.complete(item) for item in harness.delivered()]), call)
        harness.clock.advance(20)
        peak = max(peak, harness.store.counts().get(("mail", State.COMPLETED), 0))
    # Allow for the jobs that finish between two checks and while those are being pruned.
    assert peak <= 100 * (RECHECK_MS // 20 + 3)


@rule("1.8")
async def test_attempt_errors_count_towards_the_page_size_limit(rig: Rig) -> None:
    worker = await rig.working(credit=100)
    await rig.add(*(bundles.new_job() for _ in range(100)))
    error = ErrorInfo("E", "m" * 4_096, "s" * 32_768, "d" * 16_384)
    await rig.settle(
        *(bundles.fail(delivery, error, non_retryable=True) for delivery in worker.deliveries)
    )
    pages: list[int] = []
    after: int | None = None
    while not pages or after is not None:
        page = await rig.broker.query(ListJobs(JobFilter(), after=after, full=True))
        assert isinstance(page, JobPage)
        pages.append(len(page.jobs))
        after = page.next
    assert len(pages) == 2
    assert (sum(pages), pages[0] > pages[1]) == (100, True)


@pytest.mark.parametrize("kind", ["query", "claim"])
def test_large_responses_wait_until_the_gateway_reads_earlier_ones(
    harness: LoopHarness, kind, monkeypatch
) -> None:
    harness.send(AddJobs([bundles.new_job(data=bytes(1 << 20))]))
    harness.engine.step()
    harness.resume.clear()
    request = {
        "query": ListJobs(JobFilter(), full=True),
        "claim": Claim(bundles.identity(), [bundles.QUEUE], 1, claim_id="repeated"),
    }[kind]
    for call in range(1, 41):
        harness.send(request, call)
    with monkeypatch.context() as patch:
        patch.setattr(harness.hub, "flush", lambda: None)
        for _ in range(10):
            harness.engine.step()
        assert harness.engine.wait_ms() > 0
    harness.hub.flush()
    assert 0 < len(harness.resume) < 30
    while harness.engine.wait_ms() == 0:
        harness.engine.step()
    assert sorted(call for call, _ in harness.resume) == list(range(1, 41))
