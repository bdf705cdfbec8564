"""Relates a new run to the tick of the run that it repeats (rule 6.15)."""

import json
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.flows import parameters
from anvilmq_broker.domain.flows.template import RunValues, Template, known_date
from anvilmq_broker.domain.jobs.job import NO_SCHEDULER, Job, Origin
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import RunSource
from anvilmq_broker.domain.messages.templates import RunTemplate
from anvilmq_broker.domain.messages.tick_history import ManualRun, TickSource
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.queues.dead_letters import FailedTick
from anvilmq_broker.domain.schedules import localtime
from anvilmq_broker.store.handlers.ticks import repeat_warnings
from anvilmq_broker.store.rows import (
    definition_scopes,
    manual_rows,
    run_sources,
    scheduler_rows,
    tick_rows,
)
from anvilmq_broker.store.rows.histories import History
from anvilmq_broker.store.rows.scheduler_rows import Stored
from anvilmq_broker.store.transaction import Transaction


class RepeatedTick(msgspec.Struct, frozen=True):
    """The tick that a new run counts for. `date` is that run's `$(run.date)`, if it is known.

    If the run repeats the trigger in `manual`, it has that trigger's time and entry instead.
    `scheduler` is None if it has been deleted. The run then only keeps its time and date.
    """

    name: str
    scheduler: Stored | None
    tick_ms: int
    date: str | None
    manual: ManualRun | None = None
    previous_ms: int | None = None
    previous_date: str | None = None

    @property
    def origin(self) -> Origin:
        """The new run's origin. Like a backfill, it is not one of the scheduler's regular runs."""
        return Origin(
            NO_SCHEDULER,
            self.name,
            self.tick_ms,
            self.date,
            previous_ms=self.previous_ms,
            previous_date=self.previous_date,
        )

    def record(self, tx: Transaction, run: JobRef) -> None:
        """Record that the run has been created."""
        if self.scheduler is None:
            return
        if self.manual is None:
            tick_rows.add_run(tx.db, self.scheduler, self.tick_ms, run, TickSource.RETRY)
        else:
            entry = replace(self.manual, job_id=run.number, created_ms=run.created_ms)
            manual_rows.add(tx.db, entry, delay_ms=0)


def of_rerun(tx: Transaction, command: RunTemplate, template: Template) -> RepeatedTick | None:
    """Return the tick of the flow that a command repeats, unless its time or parameters differ."""
    earlier = tx.load(command.repeats) if command.repeats else None
    if earlier is None or earlier.origin is None or earlier.level != 1:
        return None
    if not queue_scope.allowed(earlier.queue, command.allowed):
        return None
    tick = tick_rows.of_jobs(tx.db, [earlier.number]).get(earlier.number)
    source = run_sources.find(tx.db, earlier.number)
    if tick is None or source is None or command.run_time_ms != source.run_time_ms:
        return None
    if not _has_same_inputs(source, command, template):
        return None
    name = earlier.origin.scheduler
    if definition_scopes.check_scheduler(tx.db, name, command.allowed) is not None:
        return None
    date = known_date(command.run_time_ms, command.time_zone)
    stored = _find(tx, name, tick.record.scheduler_id)
    if stored is None:
        return None
    previous = (earlier.origin.previous_ms, earlier.origin.previous_date)
    return RepeatedTick(name, stored, tick.record.tick_ms, date, None, *previous)


def with_period(tx: Transaction, command: RunTemplate, run: RunValues) -> RunValues:
    """Give Run again the previous tick of the run that it repeats, if it keeps that run's time."""
    earlier = tx.load(command.repeats) if command.repeats else None
    if earlier is None or not queue_scope.allowed(earlier.queue, command.allowed):
        return run
    source = run_sources.find(tx.db, earlier.number)
    return run.like(source) if source is not None and source.run_time_ms == run.at_ms else run


def rerun_warnings(tx: Transaction, command: RunTemplate, tick: RepeatedTick) -> tuple[str, ...]:
    """Say if an unchanged Run again may repeat the work of the tick from `of_rerun`."""
    assert tick.scheduler is not None
    assert command.repeats is not None
    history = History(tx.db, tick.scheduler)
    (record,) = history.records_at([tick.tick_ms])
    return tuple(repeat_warnings.of_new_run(history, record, tx.now_ms, command.repeats.number))


def of_failures(tx: Transaction, jobs: Sequence[Job]) -> dict[int, FailedTick]:
    """Return the ticks of the single jobs among these failed ones, by job number."""
    origins = {job.number: job.origin for job in jobs if job.origin and job.flow is None}
    failed_ticks = {}
    for number, tick in tick_rows.of_jobs(tx.db, list(origins)).items():
        record = tick.record
        failed_ticks[number] = _failed(tx, origins[number], record.scheduler_id, record.tick_ms)
    for _, run in manual_rows.of_jobs(tx.db, origins.keys() - failed_ticks.keys()):
        failed_tick = _failed(tx, origins[run.job_id], run.scheduler_id, run.at_ms)
        failed_ticks[run.job_id] = replace(failed_tick, manual=run)
    for job in jobs:
        is_unlinked = job.number in origins and job.number not in failed_ticks
        if is_unlinked and _has_lost_scheduler(tx, job):
            origin = origins[job.number]
            failed_ticks[job.number] = _failed(tx, origin, NO_SCHEDULER, origin.tick_ms)
    return failed_ticks


def _failed(tx: Transaction, origin: Origin, scheduler_id: int, tick_ms: int) -> FailedTick:
    return FailedTick(
        scheduler_id,
        origin.scheduler,
        tick_ms,
        tx.now_ms,
        origin.date,
        previous_ms=origin.previous_ms,
        previous_date=origin.previous_date,
    )


def _has_lost_scheduler(tx: Transaction, job: Job) -> bool:
    stored = scheduler_rows.find(tx.db, job.scheduler)
    # A redriven job can be newer than the scheduler, but its tick is not.
    origin_ms = job.origin.tick_ms if job.origin else job.created_ms
    return stored is None or min(job.created_ms, origin_ms) < stored.definition.created_ms


def of_redrive(tx: Transaction, tick: FailedTick) -> RepeatedTick:
    """Return the tick of a removed job that a redrive adds again."""
    stored = _find(tx, tick.scheduler, tick.scheduler_id)
    return RepeatedTick(
        tick.scheduler,
        stored,
        tick.tick_ms,
        tick.date,
        tick.manual,
        tick.previous_ms,
        tick.previous_date,
    )


def _find(tx: Transaction, name: str, scheduler_id: int) -> Stored | None:
    stored = scheduler_rows.find(tx.db, name)
    # A scheduler that was deleted and created again has the same name, but another history.
    return stored if stored is not None and stored.number == scheduler_id else None


def _has_same_inputs(earlier: RunSource, command: RunTemplate, template: Template) -> bool:
    time_zone = command.time_zone or localtime.DEFAULT_ZONE
    if earlier.template != command.name or earlier.time_zone not in ("", time_zone):
        return False
    return has_same_parameters(earlier, command, template)


def has_same_parameters(earlier: RunSource, command: RunTemplate, template: Template) -> bool:
    """Return whether a new run has the values of an earlier one, including the defaults."""
    used = json.loads(earlier.defaults_json or "{}") | json.loads(earlier.parameters_json or "{}")
    given = json.loads(command.parameters_json or "{}")
    defaults = parameters.defaults_used(template.spec.parameters, command.parameters_json)
    # A parameter that the template has gained since is unchanged while it has its default.
    all_defaults = json.loads(parameters.defaults_used(template.spec.parameters, ""))
    expected = all_defaults | used
    values = json.loads(defaults) | given
    return all(name in expected and expected[name] == value for name, value in values.items())
