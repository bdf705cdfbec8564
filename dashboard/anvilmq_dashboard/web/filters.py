"""Reads list filters from the URL. A page and its bulk actions share them, so both select the same
items.
"""

from contextlib import suppress
from datetime import UTC, date, datetime
from typing import Any, Final

from starlette.exceptions import HTTPException

from anvilmq_dashboard.presentation.formats import STATES
from anvilmq_dashboard.web.context import Context
from anvilmq_proto.v1.job_service_pb2 import JobFilter
from anvilmq_proto.v1.queue_service_pb2 import ListGroupsRequest, ListQueuesRequest

PAGE_SIZE: Final = 50
_NAMES: Final = {
    "job": (
        "state",
        "queue",
        "name",
        "group",
        "scheduler",
        "flow",
        "label",
        "worker",
        "error",
        "message",
        "retrying",
        "after",
        "before",
    ),
    "queue": ("prefix",),
    "group": ("queue", "prefix", "status"),
}
_GROUP_STATUSES: Final = {"all": (False, False), "blocked": (True, False), "halted": (False, True)}


def selected(context: Context, subject: str) -> dict[str, str]:
    """Return the filters that are set for jobs, queues or groups, apart from the text search."""
    return {name: value for name in _NAMES[subject] if (value := context.param(name))}


def paging(context: Context) -> dict[str, Any]:
    return {"page_size": PAGE_SIZE, "page_token": context.param("page")}


def states(context: Context) -> list[Any]:
    return [context.choice("state", STATES)] if context.param("state") else []


def jobs(context: Context) -> JobFilter:
    key, separator, value = context.param("label").partition("=")
    if key and not separator:
        raise HTTPException(400, f"The label must be written as key=value, got {key!r}.")
    return JobFilter(
        queue=context.param("queue"),
        states=states(context),
        name=context.param("name"),
        group_id=context.param("group"),
        scheduler=context.param("scheduler"),
        flow_id=context.param("flow"),
        labels={key: value} if separator else {},
        search=context.param("search").strip(),
        search_contents=bool(context.param("search").strip()),
        worker_id=context.param("worker"),
        error_group=context.param("error"),
        error_message=context.param("message"),
        retrying=bool(context.param("retrying")),
        finished_after_at_ms=instant_ms(context, "after"),
        finished_before_at_ms=instant_ms(context, "before"),
    )


def instant_ms(context: Context, name: str) -> int:
    """Parse a time from a datetime-local field, which the page labels as UTC."""
    if not (text := context.param(name)):
        return 0
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise HTTPException(
            400, f"The time {name!r} must be written as 2030-01-31T09:30, got {text!r}."
        ) from None
    return max(1, round(moment.replace(tzinfo=moment.tzinfo or UTC).timestamp() * 1_000))


def queues(context: Context) -> ListQueuesRequest:
    return ListQueuesRequest(
        name_prefix=context.param("prefix"), count_due_as_waiting=True, **paging(context)
    )


def groups(context: Context, default_queue: str = "") -> ListGroupsRequest:
    blocked, halted = context.choice("status", _GROUP_STATUSES, "all")
    return ListGroupsRequest(
        queue=context.param("queue") or default_queue,
        group_id_prefix=context.param("prefix"),
        blocked_only=blocked,
        halted_only=halted,
        **paging(context),
    )


def day(context: Context) -> date | None:
    """Return the day of a scheduler's calendar that the URL selects, if any."""
    if not (text := context.param("day")):
        return None
    with suppress(ValueError):
        selected = date.fromisoformat(text)
        if date(1970, 1, 1) < selected < date.max:
            return selected
    raise HTTPException(400, f"The day must be a date such as 2030-01-31, got {text!r}.")
