"""The commit interval, which lets requests share commits at the cost of latency."""

from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.loop import MAX_ITEMS
from tests.support import bundles
from tests.unit.engine.loop_harness import LoopHarness

INTERVAL_MS = 20


class IntervalHarness(LoopHarness):
    commit_interval_ms = INTERVAL_MS

    def add(self, call, job=None):
        """Send one job and run the engine loop once."""
        self.send(AddJobs([job or bundles.new_job()]), call)
        self.engine.step()

    def run_for(self, duration_ms):
        for _ in range(duration_ms):
            self.clock.advance(1)
            self.engine.step()

    @property
    def added(self):
        """The commit time of each acknowledged add, by call."""
        return {
            call: reply.created_ms for call, reply in self.resume if isinstance(reply, AddedJobs)
        }


def test_requests_within_an_interval_share_the_next_commit():
    harness = IntervalHarness()
    for call in range(1, INTERVAL_MS + 1):
        harness.add(call)
        assert list(harness.added) == [1]
        assert harness.engine.wait_ms() == INTERVAL_MS - call + 1
        harness.clock.advance(1)
    assert harness.store.counts() == {(bundles.QUEUE, State.WAITING): 1}
    harness.engine.step()
    first_ms, *later_ms = harness.added.values()
    assert later_ms == [first_ms + INTERVAL_MS] * (INTERVAL_MS - 1)


def test_idle_engine_responds_immediately():
    harness = IntervalHarness()
    harness.add(1)
    harness.run_for(INTERVAL_MS + 1)
    assert harness.engine.wait_ms() > INTERVAL_MS
    harness.add(2)
    assert list(harness.added) == [1, 2]


def test_work_that_does_not_fit_in_one_batch_continues_without_a_pause():
    harness = IntervalHarness()
    for call in (1, 2, 3):
        harness.send(AddJobs([bundles.new_job()] * MAX_ITEMS), call)
    for _ in range(3):
        assert harness.engine.wait_ms() == 0
        harness.engine.step()
    assert list(harness.added) == [1, 2, 3]
    assert harness.engine.wait_ms() == INTERVAL_MS


def test_job_that_becomes_due_during_an_interval_starts_when_it_ends():
    harness = IntervalHarness()
    harness.worker(1)
    harness.add(1, bundles.new_job(delay_ms=5))
    harness.run_for(INTERVAL_MS - 1)
    assert not harness.delivered()
    harness.run_for(1)
    assert len(harness.delivered()) == 1


def test_lease_expires_on_time_under_continuous_writes():
    harness = IntervalHarness()
    harness.worker(1)
    harness.add(1, bundles.new_job(policy=bundles.policy(lease_ms=1_000)))
    for call in range(2, 2 + 1_200 // INTERVAL_MS):
        harness.add(call, bundles.new_job(queue="other"))
        harness.run_for(INTERVAL_MS)
        if call * INTERVAL_MS < 1_000:
            assert harness.store.counts()[bundles.QUEUE, State.ACTIVE] == 1
    assert harness.store.counts()[bundles.QUEUE, State.WAITING] == 1


def test_leadership_is_confirmed_on_time_during_an_interval():
    harness = IntervalHarness()
    harness.add(1)
    confirmed_ms = []
    harness.engine.confirm_leadership = lambda: confirmed_ms.append(harness.clock.monotonic_ms())
    assert harness.engine.wait_ms(1) == 1
    harness.run_for(1)
    assert confirmed_ms == [harness.clock.monotonic_ms()]
