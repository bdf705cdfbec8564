"""Decides from a test's evidence whether a concurrency policy had cause to drop work.

A run that a person or an outage has delayed must not cost a tick. It counts as an overlap only once
it has had as much time as a punctual run.
"""

from anvilmq_broker.domain.state import State
from tests.simulation.on_call.evidence import INSTANT
from tests.simulation.on_call.runs import Origin


def blockers(evidence, tick):
    """Return the runs for which the policy may skip a tick."""
    downtime = evidence.downtime_at(tick.at)
    if downtime is not None and _catches_up_in_turn(evidence):
        return []
    moments = [tick.at] if downtime is None else [tick.at, downtime.end]
    return [
        run
        for run in evidence.runs
        if run.tick is not None
        and run.origin not in (Origin.REPAIR, Origin.BACKFILL)
        and any(_blocks(evidence, run, tick, moment) for moment in moments)
    ]


def may_replace(evidence, run, moment):
    """Return whether the policy lets a later tick cancel a run at this time."""
    if run.origin is Origin.BACKFILL:
        return False
    since = run.tick if run.origin is Origin.SCHEDULE else -1
    due = [
        tick
        for tick in evidence.ticks(since, moment)
        if not evidence.edit_at(tick.at).is_suspended and moment <= evidence.waits_until(tick)
    ]
    if evidence.policy == "Replace":
        if run.origin is Origin.REPAIR:
            was_cancelled = any(run.start <= at <= moment for at in evidence.repair_cancellations)
            return bool(due) and was_cancelled and run.start + 1 <= moment + INSTANT
        delay = _delay(evidence, run)
        return any(tick.at + delay <= moment + evidence.jitter for tick in due)
    is_unstarted = run.started > moment or not any(job.has_started for job in run.jobs_at(moment))
    is_replaceable = "waiting_runs" in evidence.options and run.origin is not Origin.REPAIR
    return bool(due) and is_replaceable and is_unstarted


def is_superseded(evidence, tick):
    """Return whether the next tick came while a replaced run was still cleaning up."""
    has_cleanup = "finally" in evidence.options or "undo" in evidence.options
    if evidence.policy != "Replace" or not has_cleanup:
        return False
    later = evidence.ticks(tick.at, min(evidence.waits_until(tick), tick.at + 2))
    if not later:
        return False
    downtime = evidence.downtime_at(later[0].at)
    if downtime is None:
        runs = evidence.scheduled_runs(later[0].at, later[0].at)
    else:
        # A run of the same catch-up can begin, be replaced and clean up in one instant.
        runs = evidence.scheduled_runs(downtime.end - INSTANT, downtime.end + INSTANT)
    return any(run.origin is not Origin.REPAIR for run in runs)


def has_overrun_twice(evidence, tick):
    """Return whether two delayed runs in a row used their whole interval while a tick waited."""
    if evidence.policy != "Replace":
        return False
    regular = [run for run in evidence.runs if run.origin is Origin.SCHEDULE and run.tick < tick.at]
    slow = [
        run
        for run in regular[-2:]
        if _delay(evidence, run) > 0 and evidence.ticks(run.tick, run.end - _delay(evidence, run))
    ]
    return len(slow) == 2


def _blocks(evidence, run, tick, moment):
    if evidence.policy == "Coalesce":
        is_open = run.spans(moment - INSTANT, moment + evidence.jitter)
        # The policy looks at each job, and the root of a flow starts last.
        moments = (moment - INSTANT, moment + evidence.jitter)
        has_unstarted_job = any(not job.has_started for at in moments for job in run.jobs_at(at))
        # A run of the same catch-up is in the current queue, even if an edit follows at once.
        is_abandoned = run.start < moment - INSTANT and _is_known_as_abandoned(
            evidence, run, moment
        )
        is_unstarted = has_unstarted_job or run.started >= moment - INSTANT
        return is_open and is_unstarted and not is_abandoned
    if evidence.policy != "Forbid":
        return False
    if run.origin is Origin.SCHEDULE and run.tick > tick.at:
        return False
    first = first_without_a_pause(evidence, run)
    if first.origin is Origin.RETRY:
        decided = max(moment, first.start + 1)
    else:
        decided = max(moment, tick.at + _delay(evidence, first))
    if "waiting_runs" in evidence.options:
        # The tick waits until the next one takes its place.
        decided = max(decided, evidence.ticks(tick.at, tick.at + 3)[0].at)
    is_open = run.spans(decided - evidence.jitter, decided + evidence.jitter)
    has_met_tick = run.start <= evidence.waits_until(tick)
    return is_open and has_met_tick and not _is_known_as_abandoned(evidence, run, decided)


def _is_known_as_abandoned(evidence, run, moment):
    """Return whether a run is abandoned. A nested step counts only after a period of uptime."""
    is_blocked = all(job.state == State.WAITING_CHILDREN for job in run.jobs_at(moment))
    if is_blocked and evidence.options.get("on_failure") == "BlockParent":
        return False  # It waits for a person, whatever its queue.
    is_recently_up = any(moment - 1 < one.end <= moment for one in evidence.outages["broker"])
    if is_recently_up and "nested" in evidence.options and run.started <= moment:
        return False
    return evidence.is_abandoned(run, moment)


def first_without_a_pause(evidence, run):
    """Return the start of a run. Retrying a step of an unfinished flow gives it no more time."""
    for earlier in reversed(evidence.runs[: evidence.runs.index(run)]):
        if earlier.id == run.id and earlier.end == run.start:
            return first_without_a_pause(evidence, earlier)
    return run


def _catches_up_in_turn(evidence):
    return evidence.policy == "Forbid" and evidence.options.get("catch_up") == "All"


def _delay(evidence, run):
    """Return how long a repair or a catch-up had held a regular run back."""
    if run.origin is not Origin.SCHEDULE or run.start - run.tick <= evidence.jitter:
        return 0
    is_held = evidence.downtime_at(run.tick) is not None and _catches_up_in_turn(evidence)
    for other in evidence.scheduled_runs(run.tick, run.start - INSTANT):
        is_held = is_held or other.origin is Origin.REPAIR or _delay(evidence, other) > 0
    return run.start - run.tick if is_held else 0
