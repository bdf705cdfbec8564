"""Measures the size of the schedulers' history over a simulated year, and the cost of reading a
page of it.

Both parts call the store directly, on a libSQL file with a fake clock. The year fails if a history
exceeds its bounds.
"""

import argparse
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from anvilmq_broker.domain.messages.schedulers import GetScheduler, UpsertScheduler
from anvilmq_broker.domain.messages.tick_history import ListTicks
from anvilmq_broker.domain.queues.limits import Limits
from anvilmq_broker.domain.state import CatchUp
from anvilmq_broker.store import protocol
from bench import harness, report, storage
from tests.support import bundles
from tests.support.clock import FakeClock
from tests.support.store_driver import StoreDriver, file_store
from tests.unit.conformance.scheduling import DAY, HOUR, MINUTE, Schedules, spec

NAME = "tick-history"
ABOUT = "the history of schedules over a simulated year, and a page of it beside 10,000 schedulers"

_RECENT_DAYS = 8
_OLD_RECORDS = 1_000
_COUNTED_DAYS = 400
_INTERVALS_MS = {"five-minute": 5 * MINUTE, "hourly": HOUR, "nightly": DAY, "monthly": 30 * DAY}
_PAGE_RECORDS = 1_000
_READS = 20
_JOB = bundles.new_job(policy=bundles.policy(max_attempts=1))

_YEAR_COLUMNS = [
    report.Column("ticks", "ticks"),
    report.Column("records", "most records"),
    report.Column("bound", "bound"),
    report.Column("days", "most daily counts"),
]
_PAGE_COLUMNS = [report.Column("ms", "CPU ms", 2)]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--parts", nargs="+", choices=["year", "page"], default=["year", "page"])
    parser.add_argument(
        "--days", type=int, default=365, help="length of the simulated year (default 365)"
    )
    parser.add_argument(
        "--max-history",
        type=int,
        default=3_000,
        help="limit of the old rows of all schedulers (default 3,000)",
    )
    parser.add_argument(
        "--schedulers", type=int, nargs=2, default=[1_000, 10_000], help="sizes to compare"
    )
    parser.set_defaults(runs=10)


def run(options: argparse.Namespace) -> list[report.Result]:
    return [{"year": _year, "page": _page}[part](options) for part in options.parts]


def _open(stack: ExitStack, parent: Path | None, limits: Limits | None = None) -> Schedules:
    directory = stack.enter_context(harness.temporary_directory(parent))
    rng = storage.RandomSource()
    store = StoreDriver(
        lambda: file_store(directory, rng=rng, limits=limits, durability="relaxed"), FakeClock()
    )
    stack.callback(lambda: store.store.stop())
    return Schedules(store)


def _run_all(store: StoreDriver) -> None:
    """Run every ready job. One in 50 fails."""
    while deliveries := store.claim(1_000):
        store.settle(
            *(bundles.complete(one) if one.number % 50 else bundles.fail(one) for one in deliveries)
        )


def _year(options: argparse.Namespace) -> report.Result:
    most_records, most_days, most_old_rows = Counter[str](), Counter[str](), 0
    bounds = {
        name: _OLD_RECORDS + _RECENT_DAYS * DAY // every_ms + 1
        for name, every_ms in _INTERVALS_MS.items()
    }
    with ExitStack() as stack:
        schedules = _open(stack, options.directory, Limits(max_tick_history=options.max_history))
        store = schedules.store
        for name, every_ms in _INTERVALS_MS.items():
            schedules.define(name, job=_JOB, every_ms=every_ms, catch_up=CatchUp.LATEST)
        for day in range(1, options.days + 1):
            # A day's ticks fire together. Once a month, the broker is down for that day instead.
            if day % 30:
                schedules.after(DAY, DAY)
            else:
                schedules.down(DAY)
            _run_all(store)
            store.prune_all()
            records, days = (
                _count_rows(store, "ticks", "true"),
                _count_rows(store, "tick_days", "true"),
            )
            most_records |= records
            most_days |= days
            old_rows = _count_rows(store, "ticks", "is_old = 1") + _count_rows(
                store, "tick_days", "is_old = 1"
            )
            most_old_rows = max(most_old_rows, old_rows.total())
            prune_at_ms = store.store.prune_at_ms()
            assert prune_at_ms is None or prune_at_ms > store.now_ms, (
                f"pruning is still due on day {day}"
            )
    cases = []
    for name, every_ms in _INTERVALS_MS.items():
        # The day that ends at a tick is still recent.
        bound = bounds[name] + DAY // every_ms
        assert most_records[name] <= bound, f"{name} had {most_records[name]} records"
        assert most_days[name] <= _COUNTED_DAYS + 1, f"{name} had {most_days[name]} daily counts"
        figures = {"records": most_records[name], "bound": bound, "days": most_days[name]}
        cases.append(report.Case(name, [{"ticks": options.days * DAY // every_ms, **figures}]))
    assert most_old_rows <= options.max_history, f"the histories had {most_old_rows} old rows"
    note = f"most old rows of all schedulers: {most_old_rows:,}, with a limit of {options.max_history:,}"
    return report.Result(NAME, f"History over {options.days} days", _YEAR_COLUMNS, cases, [note])


def _count_rows(store: StoreDriver, table: str, condition: str) -> Counter[str]:
    sql = f"SELECT s.name, count(*) FROM {table} JOIN schedulers AS s ON s.id = scheduler_id WHERE {condition} GROUP BY 1"
    return Counter(dict(store.store.database.execute(sql)))


def _page(options: argparse.Namespace) -> report.Result:
    with ExitStack() as stack:
        stores = {
            f"{count:,} schedulers": _fill(_open(stack, options.directory), count)
            for count in options.schedulers
        }
        cases = {name: report.Case(name, []) for name in stores}
        for name in harness.turns("Page of history", list(stores), options.runs):
            cases[name].runs.append({"ms": _read_page(stores[name])})
    few, many = cases.values()
    note = f"{many.name} ÷ {few.name}: {report.summarize(many.ratios(few, 'ms'), 2)}"
    return report.Result(
        NAME, f"Page with {_PAGE_RECORDS:,} records", _PAGE_COLUMNS, [few, many], [note]
    )


def _fill(schedules: Schedules, count: int) -> StoreDriver:
    """Give one scheduler a full page of records, and each of the others five. It is in the middle
    of the tables.
    """
    store = schedules.store
    every_ms = _PAGE_RECORDS * MINUTE // 5
    commands = [
        UpsertScheduler(f"other-{index}", spec(job=_JOB, every_ms=every_ms))
        for index in range(count - 1)
    ]
    commands.insert(count // 2, UpsertScheduler("page", spec(job=_JOB, every_ms=MINUTE)))
    store.batch(*commands)
    uids = [effect.uid for effect in store.effects if isinstance(effect, protocol.Ticks)]
    for _ in range(5):
        store.clock.advance(every_ms)
        for first in range(0, count, 200):
            schedules.fire(*uids[first : first + 200])
        _run_all(store)
    return store


def _read_page(store: StoreDriver) -> float:
    """Return the CPU milliseconds for a scheduler, its recent runs, its records and its
    calendar.
    """
    began = time.thread_time()
    for _ in range(_READS):
        store.query(GetScheduler("page", include_recent_runs=True))
        page = store.query(ListTicks("page", limit=_PAGE_RECORDS, day_count=_COUNTED_DAYS))
        assert len(page.ticks) == _PAGE_RECORDS
    return (time.thread_time() - began) * 1_000 / _READS
