"""Collects the facts in a tick's history for `decision.decide`, and finds the run that stands for
the tick (rule 6.16).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.tick_history import Link, ManualKind, ManualRun, Outcome
from anvilmq_broker.domain.schedules import facts, tick_records
from anvilmq_broker.domain.schedules.facts import Finding, Kind, format_id
from anvilmq_broker.domain.schedules.tick_records import DAY_MS, TickRecord
from anvilmq_broker.store.rows.histories import History

RESTORED: Final = "it may have run since the backup"
_MAX_RUNS: Final = 100
_MAX_NAMED_STEPS: Final = 10
_PRECEDENCE: Final = (Outcome.FAILED, Outcome.CANCELLED)
"""Of two records of one moved tick, the one with the earlier of these outcomes runs again."""


def gather(
    history: History, record: TickRecord, now_ms: int, retried: int | None = None
) -> list[Finding]:
    """Return the facts about a tick, or about a range as far as its own record tells.

    `retried` is the number of the unsuccessful run that the caller would retry, if it has chosen.
    """
    if findings := facts.of_own_runs(record):
        return findings
    if record.timing is not None:
        return []
    if record.tick_ms <= now_ms and history.will_fire(record):
        findings.append(Finding(Kind.AWAITS_REGULAR_RUN, "it is waiting for its regular run"))
    other_times = history.other_times(record.tick_ms)
    manual_runs = tuple(
        run
        for at_ms in sorted({record.tick_ms, *other_times})
        for run in history.manual_runs_by_tick.get(at_ms, ())
    )
    findings += _of_other_times(history, record, other_times)
    findings += facts.of_manual_runs(manual_runs)
    if retried is not None:
        own_run = standing_run(history, record)
        findings += _of_other_failures(history, record, own_run, manual_runs, retried)
    # The plan of a retry names the handlers that returned in the retried run itself.
    for related in (record, *history.records_at(other_times)):
        findings += [Finding(Kind.DOUBT, text) for text in history.doubts(related, retried)]
    findings += _of_maybe_runs([*_earlier_on_its_date(history, record), *manual_runs])
    findings += _of_unsuccessful_runs(manual_runs, retried)
    if record.is_restored:
        findings.append(Finding(Kind.DOUBT, RESTORED))
    return findings


def before_first_tick(history: History, at_ms: int, retried: int | None = None) -> list[Finding]:
    """Return the facts about a trigger if its scheduler had yet to reach its first tick.

    No tick relates such triggers, but they are likely to do the same work, as after a recreation.
    """
    definition = history.stored.definition
    if definition.next_tick_ms is None:
        return []  # People use such a scheduler only to run its job by hand.
    ticks = history.timeline.bounds(definition.created_ms, definition.next_tick_ms)
    if ticks is None or at_ms >= ticks[0]:
        return []
    triggers = [run for run in history.manual_runs if run.kind == ManualKind.TRIGGER]
    earlier = [run for run in triggers if run.at_ms < ticks[0] and not run.tick_ms]
    return [*_of_maybe_runs(earlier), *_of_unsuccessful_runs(earlier, retried)]


def _of_maybe_runs(runs: Sequence[ManualRun]) -> list[Finding]:
    working = [run for run in runs if run.link == Link.MAYBE and run.does_work]
    if not working:
        return []
    return [Finding(Kind.DOUBT, f"manual run {format_id(working[-1].ref)} may have done its work")]


def _of_unsuccessful_runs(runs: Sequence[ManualRun], retried: int | None) -> list[Finding]:
    others = [run for run in runs if not run.does_work and run.job_id != retried]
    return [_partial_work("manual run", others[-1].ref)] if others else []


def _earlier_on_its_date(history: History, record: TickRecord) -> list[ManualRun]:
    """Return the triggers that came before a day's only tick. They were bound to an earlier one."""
    triggers = [
        run
        for run in history.manual_runs
        if run.kind == ManualKind.TRIGGER and 0 < record.tick_ms - run.at_ms < DAY_MS
    ]
    if not triggers or record.day is None or history.timeline.only_tick_on(record.day) is None:
        return []
    start_ms = tick_records.start_of(record.day, history.timeline.current.zone_name)
    return [run for run in triggers if run.at_ms >= start_ms]


def of_completed_steps(history: History, record: TickRecord) -> list[Finding]:
    """Return a doubt if a new run would repeat steps that the tick's unsuccessful run completed."""
    if record.run is None or not record.has_steps:
        return []
    rows = history.db.run("completed_steps_of_run", record.run_id, _MAX_NAMED_STEPS + 1)
    names = sorted({repr(name) for (name,) in rows[:_MAX_NAMED_STEPS]})
    if len(rows) > _MAX_NAMED_STEPS:
        names.append("and others")
    if names:
        return [Finding(Kind.DOUBT, f"these completed steps would run again: {', '.join(names)}")]
    is_stored = history.db.run("job_state", record.run.number, record.run.created_ms)
    if is_stored and not history.db.run("durable_job_of_run", record.run_id):
        return []
    return [Finding(Kind.DOUBT, "any steps that its run completed would run again")]


def standing_run(history: History, record: TickRecord) -> JobRef | None:
    """Return the tick's own unsuccessful run that finished last. It may have been removed.

    If that has no steps to keep, and was cancelled or removed, a stored failure takes its place.
    """
    is_first_run = record.run_id == record.job_id == record.latest_id
    if is_first_run or record.has_steps != 0:
        return record.run
    failed = _own_failures(history, record)
    return failed[0] if failed and record.run not in failed else record.run


def _own_failures(history: History, record: TickRecord) -> list[JobRef]:
    """Return the tick's own failed runs that are still stored, newest first."""
    tick = (record.scheduler_id, record.tick_ms)
    rows = history.db.run("stored_failed_runs", *tick, record.job_id or 0, _MAX_RUNS)
    return [JobRef(*row) for row in rows]


def _of_other_failures(
    history: History,
    record: TickRecord,
    own_run: JobRef | None,
    manual_runs: Sequence[ManualRun],
    retried: int,
) -> Iterator[Finding]:
    """Yield a finding if another unsuccessful run stands for the tick, or did part of its work.

    Its own stored failure stands for it, unless only a manual run has steps to keep.
    """
    failed = [run for run in manual_runs if run.outcome == Outcome.FAILED and run.link == Link.SAME]
    numbers = [run.job_id for run in failed]
    if own_run is not None and (failed or own_run.number != retried):
        numbers.append(own_run.number)
    rows = history.db.run_each("stored_failures", numbers) if numbers else []
    stored = {number for number, _ in rows}
    with_steps = {number for number, has_steps in rows if has_steps}
    # A redrive can retry a run that has been removed.
    finish_times = {
        run.ref: run.finished_ms for run in failed if run.job_id in stored or run.job_id == retried
    }
    standing = own_run
    is_replaceable = own_run is not None and own_run.number in stored - with_steps
    candidates = list(finish_times)
    if own_run is not None and own_run.number in stored:
        candidates = [run for run in candidates if is_replaceable and run.number in with_steps]
    if candidates:
        standing = max(candidates, key=lambda run: (finish_times[run], run.number))
        is_replaceable = True
    if standing is not None and standing.number != retried:
        rivals: tuple[JobRef, ...] = ()
        if is_replaceable:
            # If a filter does not select that run, the newest one that it selects goes first.
            others = [*finish_times, *_own_failures(history, record)]
            rivals = (standing, *(run for run in others if run.number > retried))
        text = f"run {format_id(standing)} stands for it"
        if standing != own_run:
            text = f"manual {text}, and may have done part of its work"
        yield Finding(Kind.OTHER_FAILURE, text, rivals=rivals)
    if own_run is not None and own_run != standing and own_run.number != retried:
        yield _partial_work("run", own_run)


def _partial_work(kind: str, run: JobRef) -> Finding:
    text = f"{kind} {format_id(run)} did not complete, but may have done part of its work"
    return Finding(Kind.DOUBT, text)


def _of_other_times(history: History, record: TickRecord, times: set[int]) -> Iterator[Finding]:
    """Yield a finding for each other time of a moved tick that takes care of its work."""
    for other in history.records_at(times):
        if other.open_runs:
            state = "is in progress"
        elif other.outcome == Outcome.COMPLETED:
            state = "is done"
        elif other.awaits_regular_run:
            state = "is scheduled"
        elif other.outcome in _PRECEDENCE and _rank(other) < _rank(record):
            state = "has a run to retry"
        else:
            continue
        yield _moved(state, other.tick_ms)
    next_tick_ms = history.stored.definition.next_tick_ms
    if next_tick_ms is not None and next_tick_ms in times:
        yield _moved("is scheduled", next_tick_ms)


def _moved(state: str, other_ms: int) -> Finding:
    return Finding(
        Kind.MOVED, f"an edit moved it, and it {state} at another time", other_ms=other_ms
    )


def _rank(record: TickRecord) -> tuple[int, int]:
    if record.outcome in _PRECEDENCE:
        return _PRECEDENCE.index(record.outcome), record.tick_ms
    return len(_PRECEDENCE), record.tick_ms
