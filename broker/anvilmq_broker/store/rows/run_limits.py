"""Compares runs with the current concurrency settings of their templates (rule 9.14)."""

from collections.abc import Sequence
from functools import cache, partial
from typing import Final

import msgspec

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import graph, slots, substitution, template
from anvilmq_broker.domain.messages.graphs import RunLimit
from anvilmq_broker.domain.messages.templates import TemplateSpec
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import graph_rows, scheduler_rows

_MAX_RUNS: Final = 1_000
_MAX_SEARCHED_JOBS: Final = 20_000
_decode_object: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class _SpecWithLimit(msgspec.Struct, array_like=True):
    """A stored `TemplateSpec`, of which only the limit is decoded."""

    nodes: msgspec.Raw
    parameters: msgspec.Raw = msgspec.Raw()
    description: msgspec.Raw = msgspec.Raw()
    pins_runs: bool = False
    version: str = ""
    concurrency: RunLimit | None = None


_decode_spec: Final = msgspec.msgpack.Decoder(_SpecWithLimit).decode


class CurrentLimits:
    """Looks up how many runs each template allows now, and reads each template only once."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._specs: dict[str, _SpecWithLimit | None] = {}

    def max_holders(self, name: str, own_limit: int) -> int | None:
        """Return how many runs the named template allows at once, or None if it has no limit.

        If the template has been deleted, return `own_limit`, which is the limit stored with the
        run.
        """
        if name not in self._specs:
            stored = sql.get_template_spec(self._db, name)
            self._specs[name] = None if stored is None else _decode_spec(stored)
        spec = self._specs[name]
        if spec is None:
            return own_limit
        if spec.concurrency is None:
            return None
        return spec.concurrency.limit


class RunCounts(msgspec.Struct, frozen=True):
    """The runs of a template that its limit does not count, and those waiting for a slot."""

    uncounted: int = 0
    waiting: int = 0
    oldest_waiting_job_id: str = ""


def render(
    db: Database, spec: TemplateSpec, runs: Sequence[int]
) -> dict[int, RunLimit | Rejection]:
    """Return the concurrency limit that each run would get from `spec`, by job number.

    `spec.concurrency` must be set. Its key can refer to a run's parameters and time. If the key
    cannot be rendered for a run, that run gets a rejection instead.
    """
    limit = spec.concurrency
    assert limit is not None
    if not runs or not list(substitution.names(limit.key)):
        # A key without variables is the same for every run, so render it once with dummy inputs.
        dummy_run = template.RunValues(id="", at_ms=0)
        return dict.fromkeys(runs, template.limit_for_run(spec, {}, dummy_run))
    definitions = graph_rows.definitions(db, runs)
    zone_of_scheduler = cache(partial(_zone_of, db))
    limits = {}
    for row in sql.run_inputs(db, runs):
        zone = row.time_zone
        nested_call = graph.step_of(definitions[row.id]).template
        if nested_call is not None:
            # A run that is nested in another flow keeps its parameters in its payload.
            given = _decode_object(row.data or b"{}")
            zone = nested_call.zone
        else:
            given = _decode_object(row.defaults or "{}") | _decode_object(row.parameters or "{}")
        if zone is None:
            # Earlier releases did not record the time zone of a run.
            zone = zone_of_scheduler(row.scheduler) if row.scheduler else ""

        run_id = ids.encode(row.created_ms, row.id)
        run = template.RunValues(
            run_id, row.run_time_ms, zone, "", row.previous_time, row.previous_date
        )
        limits[row.id] = template.limit_for_run(spec, given, run)
    return limits


def _zone_of(db: Database, scheduler: str) -> str:
    """Return a scheduler's time zone, or "" for UTC if the scheduler no longer exists."""
    stored = scheduler_rows.find(db, scheduler)
    return stored.definition.spec.time_zone if stored else ""


def count_runs(db: Database, stored: template.Template) -> RunCounts:
    """Count the runs that a template's concurrency limit misses, and those that wait for a slot.

    The limit misses a run that started before the limit was added or its key was changed. Such a
    run has no slot, or has a different slot from the one that the current spec gives it. Up to
    1,000 unfinished runs are examined.
    """
    runs = _unfinished_runs(db, stored.name)
    if not runs:
        return RunCounts()
    rows = sql.slots_of_graphs(db, runs)
    actual_slots = {number: slot for number, slot, _ in rows}
    within_limit = 0
    for number, limit in render(db, stored.spec, list(actual_slots)).items():
        if isinstance(limit, RunLimit) and slots.digest(limit) == actual_slots[number]:
            within_limit += 1
    waiting = [number for number, _, held in rows if not held]
    oldest_id = ""
    if waiting:
        oldest = min(waiting)
        oldest_id = ids.encode(sql.job_created_ms(db, oldest), oldest)
    outside_limit = len(runs) - within_limit
    return RunCounts(outside_limit, len(waiting), oldest_id)


def _unfinished_runs(db: Database, name: str) -> list[int]:
    """Return the job numbers of up to 1,000 unfinished runs of a template, even nested ones."""
    runs = []
    outer_flows = set()
    for number, flow, root_template in sql.template_users(db, name, _MAX_RUNS):
        if root_template == name:
            runs.append(number)
        else:
            # This graph only uses the template in a step, so its flow is searched for nested runs
            # below.
            outer_flows.add(flow)
    if outer_flows:
        nested = sql.nested_template_runs(db, sorted(outer_flows), name, _MAX_SEARCHED_JOBS)
        runs += [number for (number,) in nested]
    return sorted(runs)[:_MAX_RUNS]
