"""Collects the facts in a tick's history for `decision.decide` (rule 6.16)."""

from typing import Final

from anvilmq_broker.domain.messages.repairs import Inclusion
from anvilmq_broker.domain.schedules import facts
from anvilmq_broker.domain.schedules.facts import Finding, Kind, format_id
from anvilmq_broker.domain.schedules.tick_records import TickRecord
from anvilmq_broker.store import sql
from anvilmq_broker.store.rows.histories import History

RESTORED: Final = "it may have run since the backup"
_MAX_NAMED_STEPS: Final = 10


def gather(
    history: History, record: TickRecord, now_ms: int, retried: int | None = None
) -> list[Finding]:
    """Return the facts about a tick, or about a range as far as its own record tells.

    `retried` is the number of the unsuccessful run that the caller would retry, if it has chosen.
    """
    if findings := facts.of_own_runs(record):
        return findings
    runs = history.manual_runs_for(record)
    if runs and runs[-1].job_id != retried:
        text = f"manual run {format_id(runs[-1].ref)} may have done its work"
        findings.append(Finding(Kind.BY_HAND, text, Inclusion.MANUAL))
    if record.timing is not None:
        return findings
    if record.tick_ms <= now_ms and history.will_fire(record):
        findings.append(Finding(Kind.AWAITS_REGULAR_RUN, "it is waiting for its regular run"))
    is_own_run = retried is not None and all(run.job_id != retried for run in runs)
    if is_own_run and record.run is not None and record.run.number != retried:
        findings.append(Finding(Kind.OTHER_FAILURE, f"its latest run is {format_id(record.run)}"))
    for other in history.records_at(history.timeline.other_times(record.tick_ms)):
        # An edit during a suspension can give a date two records. Only one of them may run.
        if other.rank < record.rank:
            text = f"its date has another record, which is {other.current_outcome.name.lower()}"
            findings.append(Finding(Kind.OTHER_RECORD, text))
    # The plan of a retry names the handlers that returned in the retried run itself.
    findings += [Finding(Kind.DOUBT, text) for text in history.doubts(record, retried)]
    if record.is_restored:
        findings.append(Finding(Kind.DOUBT, RESTORED))
    return findings


def of_completed_steps(history: History, record: TickRecord) -> list[Finding]:
    """Return a doubt if a new run would repeat steps that the tick's unsuccessful run completed."""
    if record.run is None or not record.has_steps:
        return []
    rows = sql.completed_steps_of_run(history.db, record.run.number, _MAX_NAMED_STEPS + 1)
    names = sorted({repr(name) for (name,) in rows[:_MAX_NAMED_STEPS]})
    if len(rows) > _MAX_NAMED_STEPS:
        names.append("and others")
    if names:
        return [Finding(Kind.DOUBT, f"these completed steps would run again: {', '.join(names)}")]
    is_stored = sql.job_state(history.db, record.run.number, record.run.created_ms)
    if is_stored and not sql.durable_job_of_run(history.db, record.run.number):
        return []
    return [Finding(Kind.DOUBT, "any steps that its run completed would run again")]
