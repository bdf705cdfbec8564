"""Predicates that apply the filters of list queries."""

from collections.abc import Iterable
from typing import Final, Protocol

import msgspec

from anvilmq_broker.domain.client_ids import unscoped
from anvilmq_broker.domain.jobs.error_patterns import group_of, message_of, pattern_of
from anvilmq_broker.domain.jobs.view import (
    Listed,
    effective_state,
    reported_state,
)
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import ListFlows
from anvilmq_broker.domain.messages.jobs import JobFilter
from anvilmq_broker.domain.messages.owners import ListDefinitions, Owner
from anvilmq_broker.domain.messages.schedulers import ListSchedulers
from anvilmq_broker.domain.messages.templates import ListTemplates
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import State

MAX_SCANNED_ROWS: Final = 10_000
"""Maximum number of rows scanned to fill one page or to count the matches."""


class Details(msgspec.Struct, frozen=True, gc=False):
    """The details of a job that only some filters need.

    Attributes:
        passes_sieve: False if the job lacks some text of the filter, such as its search text.
    """

    last_error: str = ""
    worker_id: str = ""
    priority: int = 0
    passes_sieve: bool = True


_NO_DETAILS: Final = Details()


class Root(Protocol):
    """The fields of a flow's root job that filters need."""

    @property
    def queue(self) -> str: ...
    @property
    def state(self) -> State: ...
    @property
    def run_at_ms(self) -> int: ...


def flow_matches(query: ListFlows, job: Root, template: str, now_ms: int) -> bool:
    """Return whether the flow with this root job matches the query."""
    return (
        query.queue in ("", job.queue)
        and query.template in ("", template)
        and (not query.states or effective_state(job.state, job.run_at_ms, now_ms) in query.states)
        and queue_scope.allowed(job.queue, query.allowed)
    )


def matches(
    query: JobFilter,
    job: Listed,
    labels: dict[str, str] | None,
    now_ms: int,
    details: Details = _NO_DETAILS,
) -> bool:
    """Return whether a job meets every condition of the filter. Time bounds are exclusive."""
    return (
        query.queue in ("", job.queue)
        and query.name in ("", job.name)
        and (not query.states or reported_state(job, now_ms) in query.states)
        and query.finish_reason in (0, job.finish_reason)
        and query.scheduler in ("", job.scheduler)
        and query.flow in (None, job.flow)
        and (not query.jobs or JobRef(job.number, job.created_ms) in query.jobs)
        and _in_time_range(query, job)
        and (not query.before_ms or _entered_at_ms(query, job) < query.before_ms)
        and (not query.labels or query.labels.items() <= (labels or {}).items())
        and query.group_id in ("", job.group_id)
        and query.custom_id in ("", job.custom_id)
        and (not query.custom_ids or job.custom_id in query.custom_ids)
        and query.prioritized in (None, details.priority > 0)
        and query.priority in (None, details.priority)
        and (not query.due_before_ms or job.run_at_ms < query.due_before_ms)
        and details.passes_sieve
        and (not query.worker_id or query.worker_id == unscoped(details.worker_id))
        and _matches_error(query, job, details.last_error)
        and queue_scope.allowed(job.queue, query.allowed)
    )


def definition_matches(query: ListSchedulers, name: str, queue: str, template: str = "") -> bool:
    """Return whether a scheduler matches the query.

    A scheduler that runs a template has no queue, so it is visible only to tokens that are
    authorized for all queues.
    """
    return (
        name.startswith(query.name_prefix)
        and query.queue in ("", queue)
        and query.flow_template in ("", template)
        and queue_scope.allowed(queue, query.allowed)
    )


def template_matches(query: ListTemplates, queues: Iterable[str]) -> bool:
    """Return whether the caller is authorized for every queue that a template uses."""
    return all(queue_scope.allowed(queue, query.allowed) for queue in queues)


def owner_matches(query: ListDefinitions, owner: Owner) -> bool:
    return (
        query.namespace in ("", owner.namespace)
        and query.kind in ("", owner.kind)
        and query.manager in ("", owner.manager)
    )


def _in_time_range(query: JobFilter, job: Listed) -> bool:
    return (
        (not query.created_after_ms or job.created_ms > query.created_after_ms)
        and (not query.created_before_ms or job.created_ms < query.created_before_ms)
        and (
            not query.finished_before_ms
            or (job.terminal and job.finished_at_ms < query.finished_before_ms)
        )
        and (
            not query.finished_after_ms
            or (job.terminal and job.finished_at_ms > query.finished_after_ms)
        )
    )


def _entered_at_ms(query: JobFilter, job: Listed) -> int:
    """Return when a job was added, finished or, unless delayed jobs match too, became due."""
    if job.terminal:
        return job.finished_at_ms
    if State.DELAYED in query.states:
        return job.created_ms
    return max(job.created_ms, job.run_at_ms)


def _matches_error(query: JobFilter, job: Listed, error: str) -> bool:
    if query.retrying and (not error or job.terminal):
        return False
    return matches_error(query, job.name, error)


def matches_error(query: JobFilter, job_name: str, error: str) -> bool:
    """Return whether an error meets the filter's `error`, `error_group` and `error_message`."""
    if query.error_message and query.error_message != message_of(error):
        return False
    if query.error not in error:
        return False
    if not query.error_group:
        return True
    return bool(error) and query.error_group in (pattern_of(error), group_of(error, job_name))
