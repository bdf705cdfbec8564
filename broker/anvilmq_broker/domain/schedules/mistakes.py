"""Rejects a schedule that fires at other times than it appears to (rule 6.8)."""

from typing import Final

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.schedulers import SchedulerSpec
from anvilmq_broker.domain.schedules import calendars, cron, timings

_FIELD: Final = "scheduler.spec.schedule"


def check(spec: SchedulerSpec, stored: SchedulerSpec | None = None) -> Rejection | None:
    """Reject the first mistake of a valid spec, unless the scheduler already has it."""
    known = _expressions(stored).values() if stored else ()
    for field, text in _expressions(spec).items():
        is_macro = text.lstrip().startswith("@")
        if text not in known and not is_macro and (messages := cron.mistakes(text)):
            return Rejection("SCHEDULE_INVALID", f"{field}: {messages[0]}", field)
    mistake = _business_day_mistake(spec)
    is_known = stored is not None and _business_day_mistake(stored) == mistake
    if mistake is not None and not is_known:
        field = f"{_FIELD}.business_day"
        return Rejection("SCHEDULE_INVALID", f"{field}: {mistake}", field)
    return None


def _business_day_mistake(spec: SchedulerSpec) -> str | None:
    if spec.calendar is None:
        return None
    timing = timings.parse_leniently(spec)
    if not isinstance(timing, calendars.Calendar):
        return None
    return calendars.business_day_mistake(timing)


def _expressions(spec: SchedulerSpec) -> dict[str, str]:
    """Return the cron expressions by the paths of their fields."""
    expressions = {f"{_FIELD}.cron": spec.cron} if spec.cron else {}
    for index, text in enumerate(spec.calendar.extra_crons if spec.calendar else ()):
        expressions[f"{_FIELD}.extra_crons[{index}]"] = text
    return expressions
