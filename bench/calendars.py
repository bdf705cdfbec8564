"""Measures how long the most expensive calendars within the limits hold the engine.

It calls the store directly, on a libSQL file with a fake clock. Each figure is the CPU time of the
longest single call. The caches are emptied before each step, as they are after a restart.
"""

import argparse
import gc
import time
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from functools import partial
from typing import Any

from msgspec.structs import replace

from anvilmq_broker.domain.messages.repairs import Inclusion, RepairOptions, RepairScheduler
from anvilmq_broker.domain.messages.schedulers import CalendarSpec, FireDue, UpsertScheduler
from anvilmq_broker.domain.messages.tick_history import ListTicks
from anvilmq_broker.domain.schedules import (
    business_days,
    calendar_days,
    calendars,
    day_sets,
    excluded_dates,
    localtime,
    timings,
)
from anvilmq_broker.domain.state import CatchUp
from bench import harness, report, storage
from tests.support.clock import FakeClock
from tests.support.store_driver import StoreDriver, file_store
from tests.unit.conformance.scheduling import DAY, MINUTE, Schedules, spec

NAME = "calendars"
ABOUT = "the longest call for the most expensive calendars, also after a year of downtime"

_START = datetime(2040, 1, 1, tzinfo=UTC)
_EDITS = 20
_STEPS = ("create", "downtime", "history", "plan", "edit", "edited history")
_COLUMNS = [report.Column(step, f"{step} ms", 1) for step in _STEPS]


def _dates(step_days: int, length_days: int = 0) -> tuple[str, ...]:
    firsts = [date(2039, 1, 1) + timedelta(index * step_days) for index in range(1_000)]
    return tuple(f"{first}/{first + timedelta(length_days)}" for first in firsts)


def _cases() -> dict[str, tuple[str, CalendarSpec | None]]:
    # Almost every day has another combination of these expressions.
    busy = [
        f"{index}-59 * {'*' if index % 2 else '0-23'} {index % 3 + 1}-31/{index // 3 + 2} * {index % 7}"
        for index in range(calendars.MAX_EXPRESSIONS)
    ]
    monthly = [f"0 9 {day} * *" for day in range(1, calendars.MAX_EXPRESSIONS + 1)]
    return {
        "no calendar, every second": ("* * * * * *", None),
        "every second": (busy[0], CalendarSpec(tuple(busy[1:]), exclude_dates=_dates(9))),
        "every second, moved": (
            busy[0],
            CalendarSpec(tuple(busy[1:]), exclude_dates=_dates(9), business_day=23),
        ),
        "daily, moved": (
            monthly[0],
            CalendarSpec(tuple(monthly[1:]), exclude_dates=_dates(9), business_day=-23),
        ),
        "no tick in 41 years": (
            busy[0],
            CalendarSpec(tuple(busy[1:]), 52, exclude_dates=_dates(21, 19), business_day=23),
        ),
    }


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--catch-up", type=int, default=1, help="runs to start after the downtime (default 1)"
    )
    parser.set_defaults(runs=5)


def run(options: argparse.Namespace) -> list[report.Result]:
    # The engine does the same, so its collections do not examine the imported modules.
    gc.freeze()
    timings_by_name = _cases()
    cases = {name: report.Case(name, []) for name in timings_by_name}
    for name in harness.turns("Calendars", list(cases), options.runs):
        with harness.temporary_directory(options.directory) as directory:
            open_store = partial(
                file_store, directory, rng=storage.RandomSource(), durability="relaxed"
            )
            store = StoreDriver(open_store, FakeClock())
            try:
                cases[name].runs.append(_measure(store, *timings_by_name[name], options.catch_up))
            finally:
                store.store.stop()
    return [report.Result(NAME, "CPU time of the longest call", _COLUMNS, list(cases.values()))]


def _measure(
    store: StoreDriver, cron: str, calendar: CalendarSpec | None, catch_up_runs: int
) -> dict[str, float]:
    store.clock.advance(round(_START.timestamp()) * 1_000 - store.now_ms)
    schedules = Schedules(store)
    figures = dict.fromkeys(_STEPS, 0.0)

    def measure(step: str, call: Callable[[Any], object], message: object) -> None:
        began = time.thread_time()
        call(message)
        figures[step] = max(figures[step], (time.thread_time() - began) * 1_000)

    definition = spec(
        cron=cron,
        time_zone="Europe/Berlin",
        calendar=calendar,
        catch_up=CatchUp.ALL,
        max_catch_up_runs=catch_up_runs,
    )
    _empty_caches()
    measure("create", schedules.send, UpsertScheduler("s", definition))

    store.clock.advance(366 * DAY)
    _empty_caches()
    while due := [uid for uid, at in schedules.due.items() if at and at <= store.now_ms]:
        measure("downtime", schedules.send, FireDue(due, store.now_ms))

    history = ListTicks("s", day_count=400, include_moves=True)
    _empty_caches()
    measure("history", store.query, history)
    _empty_caches()
    repair = RepairOptions(0, include=(Inclusion.MISSED,))
    measure("plan", store.send, RepairScheduler("s", repair, dry_run=True))

    for _ in range(_EDITS if calendar else 0):
        assert calendar is not None
        store.clock.advance(MINUTE)
        calendar = replace(calendar, exclude_dates=calendar.exclude_dates[1:])
        edit = UpsertScheduler("s", replace(definition, calendar=calendar))
        _empty_caches()
        measure("edit", schedules.send, edit)
    _empty_caches()
    measure("edited history", store.query, history)
    return figures


def _empty_caches() -> None:
    for module in (
        business_days,
        calendar_days,
        calendars,
        day_sets,
        excluded_dates,
        localtime,
        timings,
    ):
        for value in vars(module).values():
            # The broker lists the time zones once, before it serves.
            if hasattr(value, "cache_clear") and value is not localtime._names:
                value.cache_clear()
