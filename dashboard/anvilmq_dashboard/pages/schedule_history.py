"""Loads the history that a scheduler's page shows: its calendar, durations and a list of ticks."""

import asyncio
from collections.abc import Sequence
from datetime import date, timedelta
from statistics import median_low
from typing import Final, NamedTuple

from starlette.exceptions import HTTPException

from anvilmq.management import tick_history
from anvilmq.management.run_times import InvalidOption
from anvilmq_dashboard.pages import lookups
from anvilmq_dashboard.presentation import tick_calendar, ticks
from anvilmq_dashboard.presentation.tick_calendar import Calendar, Day
from anvilmq_dashboard.web import filters
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1 import types_pb2 as types

_CHARTED_TICKS: Final = 60
_PAGE_SIZE: Final = 15
_OUTCOME_FILTERS: Final = {
    "all": [],
    "not_done": [outcome for outcome in tick_history.OUTCOMES if outcome != "completed"],
}


class Durations(NamedTuple):
    """The latest ticks whose runs have finished, oldest first, each with its duration."""

    bars: list[tuple[scheduler_api.Tick, int]]

    @property
    def longest_ms(self) -> int:
        return max(duration_ms for _, duration_ms in self.bars)

    @property
    def median_ms(self) -> int:
        return median_low(duration_ms for _, duration_ms in self.bars)


class History(NamedTuple):
    """A scheduler's history.

    Attributes:
        day: The day that the URL selects, if any.
        page: The listed ticks, which are those of `day` or else the latest ones.
        stored_runs: The listed runs that the user can still open, by ID.
        waits: What a tick of each recent day is waiting for, if that is another scheduler's tick.
    """

    time_zone: str
    calendar: Calendar
    durations: Durations
    day: Day | None
    page: scheduler_api.ListTicksResponse
    stored_runs: dict[str, types.Job]
    waits: dict[date, str]
    page_size: int = _PAGE_SIZE


async def load(context: Context, name: str, recent_runs: Sequence[types.Job]) -> History:
    """Return a scheduler's history."""
    selected = filters.day(context)
    request = scheduler_api.ListTicksRequest(
        name=name, page_size=_CHARTED_TICKS, day_count=tick_calendar.DAY_COUNT
    )
    latest = await context.admin.list_ticks(request)
    calendar = tick_calendar.from_response(latest, context.info.now_at_ms)
    page = await _list_ticks(context, name, selected, latest.time_zone)
    return History(
        latest.time_zone,
        calendar,
        _durations(latest.ticks),
        calendar.day(selected) if selected else None,
        page,
        await _stored_runs(context, page, recent_runs),
        _waits(latest),
    )


def _waits(page: scheduler_api.ListTicksResponse) -> dict[date, str]:
    return {
        ticks.tick_date(tick.at_ms, tick.time_zone or page.time_zone): tick.message
        for tick in page.ticks
        if tick.HasField("awaited_tick")
    }


async def _list_ticks(
    context: Context, name: str, day: date | None, time_zone: str
) -> scheduler_api.ListTicksResponse:
    request = scheduler_api.ListTicksRequest(
        name=name,
        outcomes=tick_history.to_outcomes(context.choice("ticks", _OUTCOME_FILTERS, "all")),
        page_size=_PAGE_SIZE,
        page_token=context.param("page"),
    )
    if day is not None:
        try:
            period = await tick_history.find_period(
                context.admin.list_ticks, name, day, day + timedelta(days=1), time_zone
            )
        except InvalidOption as error:
            raise HTTPException(400, f"The day {day} cannot be shown: {error}.") from None
        request.from_at_ms, request.to_at_ms = period
    return await context.admin.list_ticks(request)


def _durations(latest: Sequence[scheduler_api.Tick]) -> Durations:
    finished = [tick for tick in reversed(latest) if tick.finished_at_ms and tick.run_id]
    return Durations([(tick, tick_history.duration_ms(tick)) for tick in finished])


async def _stored_runs(
    context: Context, page: scheduler_api.ListTicksResponse, recent_runs: Sequence[types.Job]
) -> dict[str, types.Job]:
    known = {run.job_id: run for run in recent_runs}
    run_ids = [tick.run_id for tick in page.ticks]
    run_ids += [run.run_id for run in page.manual_runs[:_PAGE_SIZE]]
    other_ids = [run_id for run_id in run_ids if run_id not in known]
    others = await asyncio.gather(*(lookups.find_job(context, run_id) for run_id in other_ids))
    return known | {run.job_id: run for run in others if run is not None}
