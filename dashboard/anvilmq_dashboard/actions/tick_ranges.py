"""Reads the range of ticks from the forms that repair them or mark them as done."""

from collections.abc import Mapping
from datetime import date, datetime, time, timedelta
from typing import Final

from starlette.exceptions import HTTPException

from anvilmq.management import repairing, tick_history
from anvilmq.management.run_times import InvalidOption
from anvilmq_dashboard.web import filters
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1.scheduler_service_pb2 import GetSchedulerRequest

LABELS: Final = {"start": "From", "end": "Until"}


def selected_day(context: Context) -> dict[str, str]:
    """Return the form's fields for the day that the URL selects, if any."""
    day = filters.day(context)
    if day is None:
        return {}
    return {"start": midnight(day), "end": midnight(day + timedelta(days=1))}


def planned_at_ms(context: Context) -> int:
    """Return when the user saw the preview of the action that the URL confirms."""
    text = context.param("planned_at")
    if not (text.isascii() and text.isdigit() and len(text) <= 14):
        raise HTTPException(400, "Preview the action before you confirm it.")
    return int(text)


async def time_zone(context: Context) -> str:
    """Return the time zone of the scheduler in the URL."""
    response = await context.admin.get_scheduler(GetSchedulerRequest(name=context.param("name")))
    return response.scheduler.spec.schedule.time_zone or "UTC"


async def to_period(context: Context, form: Mapping[str, str], until_ms: int) -> tuple[int, int]:
    """Convert the form. The range ends by `until_ms`, so it has no tick that the preview lacked."""
    try:
        from_ms, to_ms = await tick_history.find_period(
            context.admin.list_ticks,
            context.param("name"),
            _parse_time("start", form["start"]),
            _parse_time("end", form["end"]) if form["end"] else None,
            await time_zone(context),
        )
        repairing.check_start(from_ms, until_ms)
    except InvalidOption as error:
        raise HTTPException(400, f"{LABELS[error.option]}: {error.problem}.") from None
    latest_ms = until_ms + 1
    return from_ms, min(to_ms or latest_ms, latest_ms)


def _parse_time(option: str, text: str) -> date:
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise InvalidOption(option, "enter a time such as 2030-01-31T09:30") from None
    # Unlike a time, a date is valid even if a clock change skips or repeats its midnight.
    is_midnight = moment.tzinfo is None and moment.time() == time.min
    return moment.date() if is_midnight else moment


def midnight(day: date) -> str:
    return f"{day.isoformat()}T00:00"


def to_input(at_ms: int, time_zone: str) -> str:
    """Return a time as the value of an input, rounded down to a second."""
    local = tick_history.local_time(at_ms, time_zone)
    return local.replace(tzinfo=None).isoformat(timespec="seconds")
