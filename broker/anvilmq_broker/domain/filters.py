"""What readers see of a job: pure functions that every store shares."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Protocol

from anvilmq_broker.domain import commands, ids
from anvilmq_broker.domain.jobs.view import (
    Listed,
    effective_state,
    reported_state,
)
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.state import State

MAX_SCANNED_ROWS: Final = 10_000
"""Rows that one page of ListJobs, or its total, looks at."""


class Root(Protocol):
    """As much of a flow's root as filters look at."""

    @property
    def queue(self) -> str: ...
    @property
    def state(self) -> State: ...
    @property
    def run_at_ms(self) -> int: ...


def flow_matches(wanted: commands.ListFlows, job: Root, template: str, now_ms: int) -> bool:
    """Whether ListFlows asks for the flow of this root."""
    return (
        wanted.queue in ("", job.queue)
        and wanted.template in ("", template)
        and (not wanted.states or effective_state(job.state, job.run_at_ms, now_ms) in wanted.states)
        and queue_scope.allowed(job.queue, wanted.allowed)
    )


def matches(wanted: commands.JobFilter, job: Listed, labels: dict[str, str] | None, now_ms: int) -> bool:
    """Whether the filter lets the job through; its conditions are joined by AND. Instants are exclusive."""
    return (
        wanted.queue in ("", job.queue)
        and wanted.name in ("", job.name)
        and (not wanted.states or reported_state(job, now_ms) in wanted.states)
        and wanted.finish_reason in (0, job.finish_reason)
        and wanted.scheduler in ("", job.scheduler)
        and wanted.flow in (None, job.flow)
        and _in_time(wanted, job)
        and (not wanted.labels or wanted.labels.items() <= (labels or {}).items())
        and not wanted.group_id
        and (not wanted.search or _found(wanted.search, job))
        and queue_scope.allowed(job.queue, wanted.allowed)
    )


def receipt_matches(wanted: commands.ListReceipts, name: str, key: str) -> bool:
    """Whether ListReceipts asks for this name and key."""
    return wanted.name in ("", name) and key.startswith(wanted.key_prefix)


def definition_matches(wanted: commands.ListSchedulers, name: str, queue: str, template: str = "") -> bool:
    """Whether ListSchedulers asks for a definition of this name whose job goes to this queue, or which runs this template.

    One that runs a template has no queue of its own: only a token of every queue is shown it.
    """
    return (
        name.startswith(wanted.name_prefix)
        and wanted.queue in ("", queue)
        and wanted.flow_template in ("", template)
        and queue_scope.allowed(queue, wanted.allowed)
    )


def template_matches(wanted: commands.ListTemplates, queues: Iterable[str]) -> bool:
    """Whether a token may see a template with nodes of these queues."""
    return all(queue_scope.allowed(queue, wanted.allowed) for queue in queues)


def owner_matches(wanted: commands.ListDefinitions, owner: commands.Owner) -> bool:
    """Whether ListDefinitions asks for what this resource owns."""
    return (
        wanted.namespace in ("", owner.namespace)
        and wanted.kind in ("", owner.kind)
        and wanted.manager in ("", owner.manager)
    )


def _in_time(wanted: commands.JobFilter, job: Listed) -> bool:
    return (
        (not wanted.created_after_ms or job.created_ms > wanted.created_after_ms)
        and (not wanted.created_before_ms or job.created_ms < wanted.created_before_ms)
        and (not wanted.finished_before_ms or (job.terminal and job.finished_at_ms < wanted.finished_before_ms))
    )


def _found(text: str, job: Listed) -> bool:
    return text in job.name or text in job.key or text in ids.encode(job.created_ms, job.number)
