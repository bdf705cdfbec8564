"""Excuses repeated and dropped work, but only with the test's own evidence.

The product's stated cause is a claim. It must agree with the evidence, and is no excuse by itself.
Each tick is judged by what its schedule did, so a later repair cannot hide a dropped one.

Any driver can use the judge: fill an `Evidence`, and call `judge`.
"""

import enum
import math

from anvilmq_broker.domain.state import FinishReason
from tests.simulation.on_call import overlaps, reading
from tests.simulation.on_call.deployment import QUEUE
from tests.simulation.on_call.evidence import INSTANT, Tick
from tests.simulation.on_call.runs import Ending, Origin
from tests.simulation.on_call.scenario import DAY, HOUR
from tests.support.effects import Cause, Event, Fault

MAX_START_DELAY = 0.5
"""How long a regular run may stay unstarted while nothing else needs a worker."""

_CONSEQUENCES = {
    FinishReason.CHILD_FAILED,
    FinishReason.DEPENDENCY_FAILED,
    FinishReason.CLEANUP_FAILED,
}


class Excuse(enum.Enum):
    """The kinds of evidence that excuse a tick without a run, or a run that did not complete."""

    OVERLAP = "an earlier run overlapped it"
    DOWNTIME = "the catch-up policy dropped it after downtime"
    DEADLINE = "it waited for longer than a time limit"
    REPLACEMENT = "a later tick replaced it"
    FAILURE = "the test made a handler fail"
    SUSPENSION = "the schedule was suspended"
    EDIT = "an edit removed its time, queue or schedule"
    OTHER_RUN = "the person had started another run of it"
    CANCELLATION = "the person cancelled it"

    @property
    def cause(self):
        if self is Excuse.FAILURE:
            return Cause.ATTEMPT
        is_policy = self in (Excuse.OVERLAP, Excuse.DOWNTIME, Excuse.DEADLINE, Excuse.REPLACEMENT)
        return Cause.POLICY if is_policy else Cause.PERSON


def judge(evidence, effects, periods):
    """Give `effects` the due work of the first periods, and each excuse that has evidence."""
    for period in range(periods):
        ticks = evidence.ticks(period, period + 1)
        for tick in ticks:
            _judge_tick(evidence, effects, tick)
        if evidence.is_holiday(period):
            _judge_holiday(evidence, effects, period)
        elif not ticks:
            # Only an edit that moves a tick into the past leaves a period without one.
            shown = _shown(evidence, period, reading.is_dropped)
            _expect(effects, Tick(period), [(Excuse.EDIT, shown or _deletion(evidence, period))])
    for run in evidence.runs:
        if evidence.period_of(run) is not None:
            _judge_run(evidence, effects, run)
    _excuse_repeats(evidence, effects)


def _expect(effects, key, excuses):
    """Record work that was not done, with the first of its excuses that the product showed."""
    effects.expect(key)
    for excuse, shown in excuses:
        if shown:
            effects.note(f"excuse for {key}: {excuse.value}")
            effects.excuse_loss(key, Event(excuse.value, excuse.cause, 0), shown=shown)
            return


def _judge_holiday(evidence, effects, period):
    """Only a person may start a run on an excluded date, and the history must not ask for one."""
    for run in evidence.runs:
        if run.origin in (Origin.SCHEDULE, Origin.REPAIR) and evidence.period_of(run) == period:
            effects.report(Fault.WRONG_INPUTS, run, "it ran on an excluded date")
    for row in evidence.rows[period]:
        # A range shows only its first and last ticks, so it may span an excluded date.
        if reading.is_dropped(row) and period in reading.named_periods(evidence.scenario, row):
            effects.report(Fault.FALSE_ALARM, Tick(period), row.text)


def _judge_tick(evidence, effects, tick):
    if evidence.regular_run(tick) is not None:
        return
    has_later_time = evidence.ticks(tick.at, tick.period + 1) or evidence.is_holiday(tick.period)
    if has_later_time and evidence.is_postponed(tick):
        return  # The tick is judged at its new time.
    if not evidence.is_done(tick.period, evidence.waits_until(tick)):
        _expect(effects, tick, _excuses_for_tick(evidence, tick))


def _excuses_for_tick(evidence, tick):
    """Yield each excuse that the evidence supports, with the product's words for that cause."""
    until = evidence.waits_until(tick)

    def shown(is_claim):
        return _shown(evidence, tick.period, is_claim) or _deletion(evidence, tick.at)

    if any(evidence.edit_at(at).is_suspended for at in (tick.at, tick.at + evidence.jitter)):
        yield Excuse.SUSPENSION, shown(reading.blames_suspension)
    if _is_dropped_by_catch_up(evidence, tick):
        yield Excuse.DOWNTIME, shown(reading.is_missed)
    if _has_passed_deadline(evidence, tick):
        yield Excuse.DEADLINE, shown(reading.is_missed)
    if overlaps.blockers(evidence, tick):
        yield Excuse.OVERLAP, shown(reading.blames_overlap)
    if overlaps.is_superseded(evidence, tick) or overlaps.has_overrun_twice(evidence, tick):
        yield Excuse.REPLACEMENT, shown(reading.blames_overlap)
    for old, new in evidence.changes(tick.at, until):
        if new.is_recreated:
            yield Excuse.EDIT, new.response
        if tick.period in new.holidays:
            yield Excuse.EDIT, reading.about_waiting_ticks(new.response)
        if new.is_suspended and not old.is_suspended:
            yield Excuse.SUSPENSION, reading.about_waiting_ticks(new.response)
    for run in evidence.runs:
        is_by_hand = run.origin not in (Origin.SCHEDULE, Origin.REPAIR)
        if is_by_hand and run.spans(tick.at, until) and evidence.period_of(run) == tick.period:
            yield Excuse.OTHER_RUN, shown(lambda row, run=run: run.id in row.text)


def _shown(evidence, period, is_claim):
    return next((row.text for row in evidence.rows[period] if is_claim(row)), "")


def _deletion(evidence, since, until=math.inf):
    """Return the response to a later deletion of the schedule, which removed its history."""
    changes = evidence.changes(since, until)
    return next((new.response for _, new in changes if new.is_recreated), "")


def _is_dropped_by_catch_up(evidence, tick):
    # The policy also applies to a tick that was still waiting when the downtime began.
    until = evidence.waits_until(tick)
    downtimes = [
        outage
        for outage in evidence.outages["broker"]
        if outage is evidence.downtime_at(tick.at)
        or ("waiting_runs" in evidence.options and tick.at < outage.start < until)
    ]
    if not downtimes:
        return False
    match evidence.options.get("catch_up"):
        case "All":
            return False
        case "None":
            return True
        case _:
            return bool(evidence.ticks(tick.at, downtimes[-1].end))


def _has_passed_deadline(evidence, tick):
    deadline = evidence.options.get("deadline")
    if deadline is None or evidence.waits_until(tick) < tick.at + deadline:
        return False
    if evidence.downtime_at(tick.at) is not None:
        return True
    holders = evidence.scheduled_runs(tick.at, tick.at)
    return not any(run.origin is Origin.REPAIR for run in holders)


def _judge_run(evidence, effects, run):
    if run.origin is Origin.SCHEDULE and _is_stuck(evidence, run):
        effects.report(Fault.STOPPED, run, "it did not start, although the workers were idle")
    causes = run.endings.keys() - _CONSEQUENCES - {FinishReason.CONDITION_NOT_MET}
    if len(causes) > 1:
        causes.discard(FinishReason.CANCEL_REQUESTED)  # A flow that ends cancels its other jobs.
    for reason in sorted(causes):
        excuse = _excuse_for_ending(evidence, run, reason)
        _expect(effects, Ending(run, reason), [(excuse, reason.name)] if excuse else [])


def _is_stuck(evidence, run):
    until = run.start + MAX_START_DELAY
    if min(run.started, run.end) <= until:
        return False
    if any(job.queue != QUEUE for job in run.jobs_at(until)):
        return False
    if any(one.start <= until and run.start <= one.end for one in evidence.outages["workers"]):
        return False
    others = [one for one in evidence.runs if one is not run and one.spans(run.start, until)]
    # Workers that start on demand get half a period to take a job from an old queue.
    return all(
        evidence.is_abandoned(one, run.start) and one.start <= run.start - 0.5 for one in others
    )


def _excuse_for_ending(evidence, run, reason):
    """Return the evidence for the reason with which a job of a run ended, or None."""
    at = run.endings[reason]
    start = overlaps.first_without_a_pause(evidence, run).start
    options = evidence.options
    match reason:
        case FinishReason.ATTEMPTS_EXHAUSTED | FinishReason.NON_RETRYABLE:
            has_failed = any(failed <= at for failed in evidence.failures[run.id])
            return Excuse.FAILURE if has_failed else None
        case FinishReason.CANCEL_REQUESTED | FinishReason.REPLACED:
            return _excuse_for_cancellation(evidence, run, at)
        case FinishReason.EXPIRED:
            limit = options.get("expiry", math.inf)
            if "waiting_runs" in options and "deadline" in options and run.tick is not None:
                limit = min(limit, run.tick + options["deadline"] - start)
        case FinishReason.DEADLINE_EXCEEDED:
            limit = options.get("timeout", math.inf)
        case FinishReason.SIGNAL_TIMEOUT:
            limit = 1
        case FinishReason.SLOT_TIMEOUT:
            limit = DAY / evidence.scenario.period_s
        case _:
            return None
    return Excuse.DEADLINE if start + limit <= at + evidence.jitter else None


def _excuse_for_cancellation(evidence, run, at):
    if any(run.start <= requested <= at for requested in evidence.cancellations[run.id]):
        return Excuse.CANCELLATION
    if run.start + evidence.options.get("timeout", math.inf) <= at + evidence.jitter:
        return Excuse.DEADLINE  # If its clean-up fails, the flow ends with that reason instead.
    if _has_cleanup_timed_out(evidence, run, at):
        return Excuse.DEADLINE
    if run.tick is None:
        return None
    # A durable handler compensates before it ends, so its cancellation began earlier.
    for moment in (at, *(changed for changed, _ in run.states if changed < at)):
        if evidence.is_abandoned(run, moment) and evidence.is_abandoned(run, at):
            return Excuse.EDIT
        if overlaps.may_replace(evidence, run, moment):
            return Excuse.REPLACEMENT
    is_unstarted = run.origin is Origin.REPAIR and run.started > at
    if is_unstarted and any(run.start <= one <= at for one in evidence.repair_cancellations):
        return Excuse.CANCELLATION
    return None


def _has_cleanup_timed_out(evidence, run, at):
    """Return whether a clean-up waited behind another run for the default limit of one hour."""
    if FinishReason.CLEANUP_FAILED not in run.endings or evidence.options.get("max_active") != 1:
        return False
    steps = [work.at for work in evidence.work if work.run is run]
    since = at - HOUR / evidence.scenario.period_s
    others = [one for one in evidence.runs if one is not run and one.spans(since, at)]
    return bool(steps and others) and max(steps) <= since + INSTANT


def _excuse_repeats(evidence, effects):
    """Excuse each repeat that the person had accepted for that run and that work."""
    used = set()
    for index, work in enumerate(evidence.work):
        earlier = [one for one in evidence.work[:index] if one.key == work.key]
        if not earlier:
            continue
        for consent, shown in _consents(evidence, work, earlier):
            if shown and (consent, work.key) not in used:
                used.add((consent, work.key))
                effects.excuse_repeat(work.key, Event(shown, Cause.PERSON, work.at), shown=shown)
                break


def _consents(evidence, work, earlier):
    """Yield each request, run or edit that may allow one repeat, with what the person had read."""
    period, _ = work.key
    for request in _requests_behind(evidence, work):
        yield request, request.accepted.get(work.key)
    for one in (*earlier, work):
        for request in _requests_behind(evidence, one):
            if request.period == period:
                yield request, request.adds_run
    if work.run is not None:
        yield from _consents_of_backfills(evidence, work, earlier)
    yield from _consents_of_edits(evidence, work, earlier)


def _consents_of_backfills(evidence, work, earlier):
    """Yield the consents that outlive a backfill which did not complete."""
    authors = _first_starts(evidence, earlier, Origin.BACKFILL)
    for run in evidence.runs:
        if run.origin is Origin.BACKFILL and run.endings and run.end <= work.run.start:
            if run in authors:
                yield run.request, run.request.overtakes
            if work.run.origin is Origin.REPAIR:
                yield run.request, run.request.accepted.get(work.key)


def _consents_of_edits(evidence, work, earlier):
    period, _ = work.key
    # A new schedule knows nothing of the runs of the one that the person deleted.
    origins = [Origin.TRIGGER, Origin.SCHEDULE]
    if len(evidence.ticks(period, period + 1)) > 1:
        origins.append(Origin.REPAIR)  # It repairs the new schedule's own tick.
    for run in _first_starts(evidence, (*earlier, work), *origins):
        for other in _first_starts(evidence, (*earlier, work), *Origin):
            if other.start < run.start:
                yield run, _deletion(evidence, other.start, run.start)
    if len(evidence.ticks(period, period + 1)) > 1:
        for old, new in evidence.changes(period, min(work.at, period + 1)):
            if new.offset > old.offset:
                yield new, reading.about_repeated_tick(new.response)


def _first_starts(evidence, work, *origins):
    runs = [evidence.first_start(one.run) for one in work if one.run is not None]
    return [run for run in runs if run.origin in origins]


def _requests_behind(evidence, work):
    """Return the requests that started or resumed the run which did some work."""
    if work.run is None:
        return []
    runs = [run for run in evidence.runs if run.id == work.run.id and run.start <= work.at]
    return [run.request for run in runs if run.request is not None]
