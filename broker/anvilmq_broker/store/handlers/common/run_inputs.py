"""Checks whether a manual run has the inputs that depend on its tick's time (rule 6.18)."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Final

from anvilmq_broker.domain.flows import graph, parameters, references, substitution
from anvilmq_broker.domain.flows.template import Template
from anvilmq_broker.domain.messages.flows import NewNode, RunSource
from anvilmq_broker.domain.messages.schedulers import FlowTarget
from anvilmq_broker.domain.messages.templates import RunTemplate
from anvilmq_broker.domain.schedules import tick_records
from anvilmq_broker.store.rows import template_rows
from anvilmq_broker.store.rows.histories import History

_TIME: Final = "run.time"
_DATE: Final = "run.date"


def has_other_time(history: History, tick_ms: int, run_ms: int, parameters_ms: int) -> bool:
    """Return whether a run gets another `$(run.time)` than its tick, in a place that uses it.

    Args:
        history: The history of the tick's scheduler.
        tick_ms: The tick's time.
        run_ms: The run's own time, which its template sees.
        parameters_ms: The time at which the scheduler would give the run's parameters.
    """
    target = history.stored.definition.spec.flow
    if target is None:
        return False
    tick_times = {tick_ms, *history.other_times(tick_ms)}
    if parameters_ms not in tick_times and _TIME in _names_in(target.parameters_json):
        return True
    return run_ms not in tick_times and _template_uses_time(history, target)


def are_equal(one: Mapping[str, object], other: Mapping[str, object]) -> bool:
    """Return whether two runs have the same parameters. Times compare as instants."""
    if one.keys() != other.keys():
        return False
    return all(one[name] == other[name] or _are_same_time(one[name], other[name]) for name in one)


def _are_same_time(one: object, other: object) -> bool:
    if not isinstance(one, str) or not isinstance(other, str):
        return False
    try:
        times = (datetime.fromisoformat(one), datetime.fromisoformat(other))
    except ValueError:
        return False
    return all(time.tzinfo for time in times) and times[0] == times[1]


def keeps_period(
    earlier: RunSource, command: RunTemplate, definition: Template, target: FlowTarget | None
) -> bool:
    """Return whether a repetition has the time and date of the earlier run, also in parameters.

    `target` tells which parameters the scheduler derives from a tick.
    """
    at_ms = earlier.run_time_ms
    if command.run_time_ms != at_ms:
        return False
    earlier_day = tick_records.day_of(at_ms, earlier.time_zone or command.time_zone)
    if tick_records.day_of(at_ms, command.time_zone) != earlier_day:
        return False
    if target is None:
        return True
    used = parameters.with_defaults(definition.spec.parameters, earlier.parameters_json)
    given = parameters.with_defaults(definition.spec.parameters, command.parameters_json)
    names = list(_dated_parameters(target))
    return are_equal(
        {name: used.get(name) for name in names}, {name: given.get(name) for name in names}
    )


def _dated_parameters(target: FlowTarget) -> Iterator[str]:
    for name, value in json.loads(target.parameters_json or "{}").items():
        if _names_in(json.dumps(value)) & {_TIME, _DATE}:
            yield name


def _names_in(document: str) -> set[str]:
    return set(substitution.json_names((document or "{}").encode()))


def _template_uses_time(history: History, target: FlowTarget) -> bool:
    outer = template_rows.find(history.db, target.template)
    if outer is None:
        return False
    templates = template_rows.with_nested(history.db, outer)
    return any(_TIME in _names_of(node) for member in templates for node in member.spec.nodes)


def _names_of(node: NewNode) -> Iterator[str]:
    """Yield the placeholder names in the inputs of a template's node."""
    job = node.job
    # IDs, keys and labels often have `$(run.time)` only to name the job, so they are not inputs.
    for text in (job.headers or {}).values():
        yield from substitution.names(text)
    if node.step is not None:
        for _, document in graph.documents(node):
            yield from substitution.json_names(document)
    elif job.data and job.content_type in references.JSON_TYPES:
        yield from substitution.json_names(job.data)
