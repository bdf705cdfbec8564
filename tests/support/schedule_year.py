"""Gives schedulers a past, by driving a real store with a manual clock and no engine.

The past ends on the morning of 24 December 2030, after a bad weekend. The nightly `billing` failed
on the 20th, 21st and 23rd, and missed the 22nd because the broker was down. The monthly
`close-books` failed on 1 December. `sync-stock` runs every five minutes.
"""

import random
from datetime import date, datetime
from zoneinfo import ZoneInfo

from anvilmq_broker.domain.messages.attempts import ErrorInfo
from anvilmq_broker.domain.messages.schedulers import FlowTarget, SuspendScheduler, TriggerScheduler
from anvilmq_broker.domain.state import CatchUp, Concurrency
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.store.memory import MemoryStore
from tests.support import graphs
from tests.support.bundles import complete, fail, new_job, policy
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver
from tests.unit.conformance.scheduling import DAY, HOUR, SECOND, Schedules

ZONE = ZoneInfo("Europe/Berlin")
END_MS = round(datetime(2030, 12, 24, 9, 42, tzinfo=ZONE).timestamp()) * SECOND

_REFUSED = ErrorInfo("ConnectionError", "warehouse.shop.svc:5432 refused the connection")
_FAILURES = {
    ("billing", date(2030, 3, 12)): (
        "extract",
        ErrorInfo("TimeoutError", "the export did not finish"),
    ),
    ("billing", date(2030, 9, 17)): ("load", _REFUSED),
    ("billing", date(2030, 12, 5)): ("load", _REFUSED),
    ("billing", date(2030, 12, 20)): ("load", _REFUSED),
    ("billing", date(2030, 12, 21)): ("load", _REFUSED),
    ("billing", date(2030, 12, 23)): ("publish", ErrorInfo("HTTPError", "503 from <ledger>")),
    ("close-books", date(2030, 4, 1)): ("load", _REFUSED),
    ("close-books", date(2030, 12, 1)): (
        "publish",
        ErrorInfo("ValueError", "the totals differ by 0.02"),
    ),
}
_BACKFILLED = date(2030, 12, 5)
_SUSPENDED = date(2030, 8, 4)
_OUTAGE_HOURS = {date(2030, 5, 18): 50, date(2030, 12, 21): 26}


def engine_after(days, *, frequent=False):
    """Return an engine that has not been started, and its clock. With `frequent`, the past includes
    `sync-stock`.
    """
    clock = FakeClock(END_MS - days * DAY)
    store = MemoryStore(rng=SeededRandom())
    _Past(StoreDriver(lambda: store, clock), frequent).simulate()
    store.stop()
    return InprocEngine(store, clock, held=True), clock


class _Past:
    def __init__(self, store, frequent):
        self.store = store
        self.schedules = Schedules(store)
        self.rng = random.Random(1)
        self.pipelines = {}
        for name, cron in (("billing", "0 2 * * *"), ("close-books", "0 6 1 * *")):
            job = {"queue": name}
            steps = [graphs.step("extract", job=job), graphs.step("load", "extract", job=job)]
            graphs.store_template(store, name, *steps, graphs.step("publish", "load", job=job))
            options = {
                "concurrency_policy": Concurrency.FORBID,
                "catch_up": CatchUp.NONE,
                "time_zone": ZONE.key,
            }
            self.pipelines[
                self.schedules.define(
                    name, cron=cron, job=None, flow=FlowTarget(name), **options
                ).uid
            ] = name
        self.stock = None
        if frequent:
            job = new_job("stock", "sync-stock", policy=policy(max_attempts=1))
            # Catching up once a day is much cheaper than firing each tick on time.
            options = {"catch_up": CatchUp.ALL, "max_catch_up_runs": 300, "time_zone": ZONE.key}
            self.stock = self.schedules.define(
                "sync-stock", cron="*/5 * * * *", job=job, **options
            ).uid

    def simulate(self):
        while True:
            due_ms, uid = min((self.schedules.due[uid], uid) for uid in self.pipelines)
            if due_ms > END_MS:
                break
            self.move_to(due_ms)
            self.schedules.fire(uid)
            self.run_pipeline(self.pipelines[uid])
            self.catch_up_stock()
            if self.pipelines[uid] == "billing":
                self.apply_incidents(due_ms)
            self.store.prune_all()
        while self.stock and self.schedules.due[self.stock] < END_MS:
            self.move_to(self.schedules.due[self.stock])
            self.catch_up_stock()
        self.move_to(END_MS)

    def move_to(self, at_ms):
        self.store.clock.advance(max(at_ms - self.store.now_ms, 0))

    def today(self):
        return datetime.fromtimestamp(self.store.now_ms / SECOND, ZONE).date()

    def run_pipeline(self, name, *, may_fail=True):
        step, error = _FAILURES.get((name, self.today()), ("", None)) if may_fail else ("", None)
        while jobs := self.store.claim(1, name):
            [job] = jobs
            # Runs take longer as the shop grows, and at the start of a week.
            seconds = 70 + self.today().timetuple().tm_yday // 5 + self.rng.randrange(40)
            self.store.clock.advance((seconds + 60 * (self.today().weekday() == 0)) * SECOND)
            self.store.settle(fail(job, error) if job.name == step else complete(job))
            graphs.run_deferred_work(self.store)

    def catch_up_stock(self):
        while self.stock and self.schedules.due[self.stock] <= self.store.now_ms:
            self.schedules.fire(self.stock)
        is_bad_day = self.rng.random() < 0.04
        error = ErrorInfo("TimeoutError", "the warehouse API did not respond")
        while jobs := self.store.claim(300, "stock"):
            self.store.clock.advance(self.rng.randrange(4_000, 9_000))
            failures = self.rng.randrange(1, 6) if is_bad_day else 0
            self.store.settle(
                *(fail(job, error) for job in jobs[:failures]), *map(complete, jobs[failures:])
            )

    def apply_incidents(self, tick_ms):
        today = self.today()
        if today == _BACKFILLED:
            self.store.clock.advance(7 * HOUR)
            self.schedules.send(TriggerScheduler("billing", tick_at_ms=tick_ms))
            self.run_pipeline("billing", may_fail=False)
        elif today == _SUSPENDED:
            self.schedules.send(SuspendScheduler("billing", True))
            for _ in range(5):
                self.store.clock.advance(DAY)
                self.catch_up_stock()
            self.schedules.send(SuspendScheduler("billing", False))
        elif today in _OUTAGE_HOURS:
            self.schedules.down(_OUTAGE_HOURS[today] * HOUR)
            self.catch_up_stock()
