"""Words the warnings for a new run that a person requests for a tick (rule 6.18)."""

from anvilmq_broker.domain.messages.tick_history import Outcome, Waits
from anvilmq_broker.domain.schedules import localtime
from anvilmq_broker.domain.schedules.facts import Finding, Kind
from anvilmq_broker.domain.schedules.tick_records import TickRecord
from anvilmq_broker.domain.state import Concurrency
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.ticks import tick_findings
from anvilmq_broker.store.rows.histories import History
from anvilmq_common.ticks import SUSPENDED


def of_new_run(
    history: History, record: TickRecord, now_ms: int, repeated: int | None = None
) -> list[str]:
    """Warn if a new run may repeat a tick's work. `repeated` is the run that it copies, if any."""
    findings = tick_findings.gather(history, record, now_ms, repeated)
    findings = [finding for finding in findings if finding.kind is not Kind.OTHER_FAILURE]
    if record.is_undone:
        if record.waits == Waits.REPAIR:
            findings.append(Finding(Kind.DOUBT, "it is waiting for its turn in a repair"))
        elif record.tick_ms > now_ms and history.will_fire(record):
            findings.append(Finding(Kind.DOUBT, "the schedule will still run it"))
        if repeated is None:
            findings += tick_findings.of_completed_steps(history, record)
    if not findings:
        return []
    tick = f"the tick of {history.stored.definition.name} at {local_time(history, record)}"
    causes = "; ".join(finding.text for finding in findings)
    return [f"This run may repeat the work of {tick}, because {causes}."]


def overlap_objection(history: History) -> str | None:
    """Say if Run now would overlap a run under Forbid."""
    name = history.stored.definition.name
    is_forbid = history.stored.definition.spec.concurrency_policy == Concurrency.FORBID
    if is_forbid and sql.other_open_run(history.db, history.stored.number, 0):
        return f"A run of {name} is unfinished, and its policy is Forbid."
    return None


def repeat_objection(history: History, latest: TickRecord | None) -> str | None:
    """Say if Run now would repeat the completed steps of the latest tick."""
    name = history.stored.definition.name
    if latest is None or latest.current_outcome is not Outcome.FAILED:
        return None
    repeats = tick_findings.of_completed_steps(history, latest)
    if not repeats:
        return None
    command = f"`anvilmq schedule repair {name} --from {local_time(history, latest)}`"
    return f"The latest tick failed, and {repeats[0].text}. To resume it instead, use {command}."


def of_undone_tick(history: History, record: TickRecord, now_ms: int) -> list[str]:
    """Warn that Run now does not finish the latest tick, if that is not done."""
    if not record.is_undone or record.outcome == Outcome.UNKNOWN:
        return []
    if record.message == SUSPENDED and history.stored.definition.suspended:
        return []  # People keep a scheduler suspended to run it only by hand.
    if record.waits == Waits.REPAIR:
        return []
    findings = tick_findings.gather(history, record, now_ms)
    if any(finding.kind not in (Kind.DOUBT, Kind.BY_HAND) for finding in findings):
        return []  # Another run takes care of the tick, which `of_new_run` says.
    definition = history.stored.definition
    zone = localtime.get_zone(history.timeline.current.zone_name)
    time = local_time(history, record)
    outcome = Outcome(record.outcome)
    options = f"--from {time}"
    if outcome is not Outcome.FAILED:
        options += f" --include {outcome.name.lower()}"
    if record.is_restored:
        options += " --include restored"
    state = "failed" if outcome is Outcome.FAILED else f"was {outcome.name.lower()}"
    warning = (
        f"The latest tick of {definition.name}, at {time}, {state}. This extra run has the date "
        f"{localtime.to_local(now_ms, zone).date()}, and starts from the beginning."
    )
    if record.was_rejected:
        return [warning]
    command = f"`anvilmq schedule repair {definition.name} {options}`"
    return [
        f"{warning} {command} would resume that tick instead. Do not use both for the same work."
    ]


def local_time(history: History, record: TickRecord) -> str:
    """Return a tick's time in the zone that gives the tick its date."""
    zone = history.timeline.earlier_zone(record) or history.timeline.current.zone_name
    return localtime.to_local(record.tick_ms, localtime.get_zone(zone)).isoformat()
