"""The bounds of a turn, and what a turn that came late gives back."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.loop import MAX_APPLY_MS, Engine
from anvilmq_broker.engine.pruner import RECHECK_MS
from anvilmq_broker.engine.telemetry import Telemetry
from anvilmq_broker.ipc import link
from anvilmq_broker.ipc.server import InprocHub, InprocPeer
from anvilmq_broker.store import protocol
from anvilmq_broker.store.batch import SqlBatch
from anvilmq_broker.store.memory import MemoryStore
from tests.support import bundles
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.trees import flat, node
from tests.unit.engine.rig import Rig


class RushingClock(FakeClock):
    """A clock on which each look costs `rush_ms`, as on a machine that is slow."""

    rush_ms = 0.0

    def monotonic_ms(self) -> float:
        """Later with each look."""
        self._monotonic_ms += self.rush_ms
        return self._monotonic_ms


class SleepyHub(InprocHub):
    """A hub whose waiting takes `overslept_ms` longer than it was asked to."""

    def __init__(self, clock: FakeClock) -> None:
        super().__init__(b"", lambda: None)
        self._clock = clock
        self.overslept_ms = 0

    def poll(self, wait_ms: float | None) -> None:
        """Sleep too long."""
        self._clock.advance(self.overslept_ms)


class Bench:
    """An engine that is stepped by hand, and one peer."""

    linger_ms = 0

    def __init__(self, clock: FakeClock | None = None) -> None:
        self.clock = clock or FakeClock()
        self.hub = SleepyHub(self.clock)
        self.store = MemoryStore(rng=SeededRandom())
        self.engine = Engine(self.store, self.hub, self.clock, Telemetry(), linger_ms=self.linger_ms)
        self.engine.start(self.store.start())
        self._splitter = link.Splitter()
        self.resume: list[tuple[int, link.Reply]] = []
        self.peer: InprocPeer = self.hub.connect(self._hear)

    def say(self, message: link.Message, call: int = 0) -> None:
        """A frame arrives."""
        self.hub.feed(self.peer, link.encode(call, message))

    def worker(self, credit: int, *queues: str) -> None:
        """A worker connects, with credit."""
        self.say(commands.OpenSession(1, bundles.identity(), [commands.Pool(1, list(queues or (bundles.QUEUE,)))]))
        self.say(commands.AddCredit(1, [(1, credit)]))

    def delivered(self) -> list[commands.Delivery]:
        """The jobs delivered so far."""
        return [one for _, reply in self.resume if isinstance(reply, commands.Deliveries) for one in reply.deliveries]

    def _hear(self, data: bytes) -> None:
        self.resume += [link.decode_reply(payload) for payload in self._splitter.feed(data)]


def test_all_that_has_arrived_is_one_batch() -> None:
    bench = Bench()
    for call in range(1, 6):
        bench.say(commands.AddJobs([bundles.new_job() for _ in range(10)]), call)
    bench.engine.step()
    created = {reply.created_ms for _, reply in bench.resume if isinstance(reply, commands.AddedJobs)}
    assert len(bench.resume) == 5
    assert len(created) == 1
    assert len(bench.store.export()["events"]) >= 50


def test_a_batch_ends_at_a_thousand_jobs_and_the_rest_comes_with_the_next() -> None:
    bench = Bench()
    for call in range(1, 8):
        bench.say(commands.AddJobs([bundles.new_job() for _ in range(300)]), call)
    bench.engine.step()
    assert len(bench.resume) == 4
    assert bench.engine.wait_ms() == 0
    bench.engine.step()
    assert len(bench.resume) == 7


def test_a_batch_ends_when_its_time_is_over() -> None:
    clock = RushingClock()
    bench = Bench(clock)
    for call in range(1, 4):
        bench.say(commands.AddJobs([bundles.new_job() for _ in range(256)]), call)
    clock.rush_ms = MAX_APPLY_MS
    bench.engine.step()
    assert len(bench.resume) == 0
    clock.rush_ms = MAX_APPLY_MS - 1
    bench.engine.step()
    assert len(bench.resume) == 1


def test_adds_without_end_do_not_keep_workers_idle() -> None:
    clock = RushingClock()
    bench = Bench(clock)
    bench.say(commands.AddJobs([bundles.new_job() for _ in range(256)]), 1)
    bench.engine.step()
    bench.worker(100)
    for call in range(2, 10):
        bench.say(commands.AddJobs([bundles.new_job() for _ in range(256)]), call)
    clock.rush_ms = MAX_APPLY_MS - 1
    bench.engine.step()
    assert bench.delivered()


def test_jobs_that_arrive_all_the_time_do_not_keep_a_worker_from_its_other_queue() -> None:
    bench = Bench()
    bench.say(commands.AddJobs([bundles.new_job("waits") for _ in range(20)]), 1)
    bench.engine.step()
    bench.worker(1, "arrives", "waits")
    for call in range(2, 22):
        bench.say(commands.AddJobs([bundles.new_job("arrives")]), call)
        bench.engine.step()
        bench.say(commands.Settle([bundles.complete(bench.delivered()[-1])]), 100 + call)
        bench.say(commands.AddCredit(1, [(1, 1)]))
    assert [one.queue for one in bench.delivered()].count("waits") >= 9


@rule("1.5")
def test_time_that_the_engine_lost_is_given_back_to_the_leases() -> None:
    bench = Bench()
    bench.worker(1)
    bench.say(commands.AddJobs([bundles.new_job()]), 1)
    bench.engine.step()
    # As if the process had been stopped for a minute: the worker could not renew.
    bench.hub.overslept_ms = 60_000
    bench.engine.step()
    bench.hub.overslept_ms = 0
    assert bench.store.counts() == {(bundles.QUEUE, State.ACTIVE): 1}
    bench.clock.advance(31_000)
    bench.engine.step()
    assert bench.store.counts() == {(bundles.QUEUE, State.WAITING): 1}


def test_a_peer_that_sends_what_is_no_message_is_dropped_and_the_others_are_served() -> None:
    bench = Bench()
    bad = bench.hub.connect(lambda data: None)
    bench.hub.feed(bad, link.LENGTH.pack(1) + b"\xc1")
    bench.say(commands.AddJobs([bundles.new_job()]), 1)
    bench.engine.step()
    assert bad.closed
    assert [call for call, _ in bench.resume] == [1]


def test_settlements_of_a_turn_free_slots_for_its_adds() -> None:
    bench = Bench()
    bench.worker(1)
    bench.say(commands.AddJobs([bundles.new_job(key="k", singleton=True)]), 1)
    bench.engine.step()
    (started,) = [reply for _, reply in bench.resume if isinstance(reply, commands.Deliveries)]
    bench.say(commands.AddJobs([bundles.new_job(key="k", singleton=True)]), 2)
    bench.say(commands.Settle([bundles.complete(started.deliveries[0])]), 3)
    bench.engine.step()
    response = dict(bench.resume)[2]
    assert isinstance(response, commands.AddedJobs)
    assert response.earlier == []


def test_leaves_that_arrive_as_a_parent_is_released_start_without_being_claimed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bench = Bench()
    bench.worker(10)
    bench.say(commands.AddFlows([flat(node("first", node("child")))]), 1)
    bench.engine.step()
    (child,) = bench.delivered()
    claimed: list[str] = []
    claim = SqlBatch.claim

    def noted(batch: SqlBatch, queue: str, slots: Sequence[protocol.Slot]) -> list[protocol.Started]:
        started = claim(batch, queue, slots)
        claimed.extend(one.delivery.name for one in started)
        return started

    monkeypatch.setattr(SqlBatch, "claim", noted)
    bench.say(commands.Settle([bundles.complete(child)]), 2)
    bench.say(commands.AddFlows([flat(node("second", node("a"), node("b")))]), 3)
    bench.engine.step()
    assert [one.name for one in bench.delivered()] == ["child", "first", "a", "b"]
    assert claimed == ["first"]


@rule("1.12")
def test_under_full_load_retention_keeps_pace_with_what_ends() -> None:
    bench = Bench()
    bench.clock.advance(15_000)
    bench.worker(0)
    own = bundles.policy(retain_completed_ms=0)
    most = 0
    for call in range(1, 60):
        bench.resume.clear()
        bench.say(commands.AddCredit(1, [(1, 100)]))
        bench.say(commands.AddJobs([bundles.new_job(policy=own) for _ in range(100)]), call)
        bench.engine.step()
        bench.say(commands.Settle([bundles.complete(one) for one in bench.delivered()]), call)
        bench.clock.advance(20)
        most = max(most, bench.store.counts().get(("mail", State.COMPLETED), 0))
    # What ends between two looks, and while that goes.
    assert most <= 100 * (RECHECK_MS // 20 + 3)


@rule("1.8")
async def test_errors_of_attempts_count_for_a_page_of_whole_jobs() -> None:
    async with Rig() as rig:
        worker = await rig.working(credit=100)
        await rig.add(*(bundles.new_job() for _ in range(100)))
        error = commands.ErrorInfo("E", "m" * 4_096, "s" * 32_768, "d" * 16_384)
        await rig.settle(*(bundles.fail(it, error, non_retryable=True) for it in worker.deliveries))
        pages: list[int] = []
        after: int | None = None
        while not pages or after is not None:
            page = await rig.broker.query(commands.ListJobs(commands.JobFilter(), after=after, full=True))
            assert isinstance(page, commands.JobPage)
            pages.append(len(page.jobs))
            after = page.next
        assert len(pages) == 2
        assert (sum(pages), pages[0] > pages[1]) == (100, True)
