"""An hourly schedule and its worker."""

from anvilmq_broker.domain.messages.repairs import RepairOptions, RepairScheduler
from anvilmq_broker.domain.messages.tick_history import ListTicks
from tests.support.bundles import complete, fail, new_job, policy, ref
from tests.support.clock import START_MS
from tests.unit.conformance.scheduling import HOUR, MINUTE


class Hourly:
    """An hourly scheduler and its worker. Ticks are numbered by their hour, starting at 1.

    Attributes:
        completed: The ticks whose runs have completed, in that order.
        interrupted: The minutes for which each cancelled run had been running.
        delay_ms: How long after its tick the latest run started.
        has_one_slot: Whether the worker takes one job at a time, so that other runs queue up.
    """

    def __init__(self, schedules):
        self.schedules = schedules
        self.store = schedules.store
        self.completed = []
        self.interrupted = []
        self.delay_ms = None
        self.has_one_slot = False
        self._queue = None
        self._running = None
        self._started_ms = 0

    def define(self, queue="old", **options):
        self._queue = queue
        job = new_job(queue, policy=policy(max_attempts=1))
        self.schedules.define(**{"job": job, "every_ms": HOUR, **options})

    def fail_next(self):
        [delivery] = self.store.claim(10, self._queue)
        self.store.settle(fail(delivery))

    def fail_hours(self, count):
        for _ in range(count):
            self.schedules.after(HOUR, HOUR)
            self.fail_next()

    def repair(self, **options):
        planned = self.schedules.send(RepairScheduler("s", RepairOptions(0, **options)))
        self.schedules.fire()
        return planned

    def work(self, hours, *, minutes_per_run=10):
        for _ in range(round(hours * 6)):
            self._claim()
            self.store.clock.advance(10 * MINUTE)
            elapsed = (self.store.now_ms - self._started_ms) // MINUTE
            if self._running and elapsed >= minutes_per_run:
                self.completed.append(hour_of(self._running.tick_at_ms))
                self._settle(complete)
            self.schedules.fire()
            if self._running and self.store.job(ref(self._running)).cancel_requested:
                self.interrupted.append(elapsed)
                self._settle(fail)

    def _claim(self):
        if self.has_one_slot and self._running:
            return
        for delivery in self.store.claim(1 if self.has_one_slot else 10, self._queue):
            assert self._running is None, "two runs overlap"
            self._running = delivery
            self._started_ms = self.store.now_ms
            self.delay_ms = self.store.now_ms - delivery.tick_at_ms

    def _settle(self, outcome):
        self.store.settle(outcome(self._running))
        self._running = None

    def ticks(self, outcome):
        page = self.store.query(ListTicks("s", outcomes=(outcome,), limit=1_000))
        return sorted(hour_of(one.at_ms) + n for one in page.ticks for n in range(one.count))

    @property
    def progress(self):
        return self.schedules.get().health.repair


def hour_of(tick_ms):
    return (tick_ms - START_MS) // HOUR
