"""Decide which ticks of a scheduler fire, which are missed, and how edits affect the next tick
(rules 6.2 to 6.5).

Ticks that became due while the broker was down follow the scheduler's catch-up policy. All later
ticks fire. If a schedule becomes invalid, for example because its time zone was removed, only that
scheduler stops and reports a problem.
"""

from __future__ import annotations

import hashlib
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.owners import Owner
from anvilmq_broker.domain.messages.repairs import Repair
from anvilmq_broker.domain.messages.schedulers import SchedulerSpec
from anvilmq_broker.domain.schedules import localtime, schedule, timings
from anvilmq_broker.domain.state import CatchUp

MAX_LIVE_RUNS: Final = 1_000
"""Maximum ticks that a scheduler fires per loop iteration, excluding catch-up. The rest fire in
later iterations.
"""
_JUST_DUE_MS: Final = 1_000
_MAX_ZONE_SHIFT_MS: Final = 86_400_000
_SCHEDULE_PROBLEMS: Final = ("SCHEDULE_INVALID", "TIME_ZONE_UNKNOWN")


class Backlog(msgspec.Struct, frozen=True, omit_defaults=True):
    """The ticks that wait for their turn (rule 6.20). It lasts until a tick fires on time again.

    Attributes:
        ticks: The waiting ticks, oldest first. The first one is the scheduler's `next_tick_ms`.
        planned_until_ms: The time up to which each tick has joined the backlog or been missed.
        outage_until_ms: The last tick that is caught up after an outage, or 0.
        is_displaced: Whether a repair has contributed to the delay.
        delay_ms: How long after its tick the latest run started, if it came from this backlog.
        is_replacing: Whether that run has outlasted its interval, and is being replaced.
        has_overrun: Whether the same happened to the run before it.
    """

    ticks: tuple[int, ...] = ()
    planned_until_ms: int = 0
    outage_until_ms: int = 0
    is_displaced: bool = False
    delay_ms: int | None = None
    is_replacing: bool = False
    has_overrun: bool = False


class Scheduler(msgspec.Struct, frozen=True):
    """A scheduler's specification and progress.

    Attributes:
        uid: Changes when the scheduler is deleted and created again under the same name.
        anchor_ms: Only ticks after this time can fire.
        next_tick_ms: The next tick before jitter is applied, or None if there is none.
        problem_reason: Why the scheduler cannot create runs. Empty if it is healthy.
        last_is_flow: Whether `last_run` is the root of a flow.
        repair: The running or latest repair.
    """

    uid: str
    name: str
    spec: SchedulerSpec
    content_hash: str
    created_ms: int
    updated_ms: int
    anchor_ms: int
    owner: Owner | None = None
    suspended: bool = False
    next_tick_ms: int | None = None
    last_tick_ms: int | None = None
    last_run: JobRef | None = None
    run_count: int = 0
    skipped_count: int = 0
    missed_count: int = 0
    problem_reason: str = ""
    problem_message: str = ""
    last_is_flow: bool = False
    repair: Repair | None = None
    backlog: Backlog | None = None

    @property
    def is_repairing(self) -> bool:
        return self.repair is not None and self.repair.is_active

    @property
    def is_waiting(self) -> bool:
        """Whether its ticks wait until its resource has been applied (rule 8.9)."""
        return self.owner is not None and self.owner.is_waiting and not self.owner.retain


class Plan(msgspec.Struct, frozen=True):
    """The ticks to fire now, oldest first, and the scheduler advanced past them.

    The counters in `after` do not include these ticks yet. Record each one with `fired` or
    `skipped`. `missed` has the start and end of the period whose ticks were missed, if any.
    `expired` has the same for the ticks that passed their deadline in a backlog.
    """

    ticks: list[int]
    after: Scheduler
    missed: tuple[int, int] | None = None
    expired: tuple[int, int] | None = None


def content_hash(spec: SchedulerSpec, suspended: bool) -> str:
    """Identify a version of a spec for clients. Compare specs by value instead, because new fields
    change the hash.
    """
    canonical = msgspec.msgpack.Encoder(order="deterministic").encode(
        replace(spec, suspended=suspended)
    )
    return hashlib.sha256(canonical).hexdigest()[:32]


def edited(scheduler: Scheduler, spec: SchedulerSpec, suspended: bool, now_ms: int) -> Scheduler:
    """Apply a new spec. If the timing changed or the scheduler was resumed, restart it from now
    (rule 6.5).
    """
    after = replace(
        scheduler,
        spec=spec,
        suspended=suspended,
        content_hash=content_hash(spec, suspended),
        updated_ms=now_ms,
        problem_reason="",
        problem_message="",
    )
    if not timings.are_equal(scheduler.spec, spec) or scheduler.suspended:
        # An edit can overtake a tick that has only just become due. It still fires if both
        # schedules have it.
        due = scheduler.next_tick_ms
        if (
            due is not None
            and scheduler.backlog is None
            and 0 <= now_ms - due <= _JUST_DUE_MS
            and anchored(after, due - 1).next_tick_ms == due
        ):
            return anchored(after, due - 1)
        try:
            return _with_shared_ticks(scheduler, after, now_ms)
        except schedule.Invalid:
            return anchored(after, now_ms)
    # Keep a pending tick that is delayed by jitter. `plan` decides what happens to overdue ticks.
    after = with_next_tick(
        after, now_ms if scheduler.next_tick_ms is None else min(scheduler.next_tick_ms - 1, now_ms)
    )
    return _with_allowed_backlog(after)


def _with_shared_ticks(before: Scheduler, after: Scheduler, now_ms: int) -> Scheduler:
    """Restart an edited schedule from now, but keep the waiting ticks that it has too."""
    unanchored = replace(after, anchor_ms=0)
    shared = [tick for tick in _unfired(before, now_ms) if next_tick(unanchored, tick - 1) == tick]
    if not shared:
        return anchored(after, now_ms)
    restarted = anchored(after, shared[0] - 1)
    has_others = timings.cached(after.spec).count(shared[0] - 1, now_ms) > len(shared)
    if before.backlog is None and not has_others:
        return restarted
    # The backlog keeps the new schedule's other past ticks from firing.
    backlog = replace(before.backlog or Backlog(), ticks=tuple(shared), planned_until_ms=now_ms)
    return replace(restarted, backlog=backlog)


def _unfired(scheduler: Scheduler, now_ms: int) -> list[int]:
    """Return the past ticks that could still fire, oldest first."""
    first_ms = scheduler.next_tick_ms
    if first_ms is None or first_ms > now_ms:
        return []
    waiting: list[int] = []
    if scheduler.backlog is not None and scheduler.backlog.ticks:
        waiting = list(scheduler.backlog.ticks)
        first_ms = scheduler.backlog.planned_until_ms + 1
    timing = timings.cached(scheduler.spec)
    last_ms = min(now_ms, scheduler.spec.end_at_ms or now_ms)
    unplanned = ticks_between(timing, first_ms - 1, last_ms, limit=2)
    if len(unplanned) > 1:
        # Several ticks accumulate only during downtime.
        unplanned, _ = _catch_up(scheduler, timing, first_ms, last_ms)
    return waiting + unplanned


def _with_allowed_backlog(scheduler: Scheduler) -> Scheduler:
    """Remove the waiting ticks that a suspension, or a new start, end or limit, rules out."""
    backlog = scheduler.backlog
    if backlog is None or scheduler.next_tick_ms is None:
        return replace(scheduler, backlog=None)
    if not backlog.ticks:
        return scheduler
    last_ms = scheduler.spec.end_at_ms or schedule.LAST_MS
    ticks = tuple(tick for tick in backlog.ticks if scheduler.next_tick_ms <= tick <= last_ms)
    after = replace(scheduler, backlog=replace(backlog, ticks=ticks))
    return with_next_tick(after, ticks[0] - 1 if ticks else backlog.planned_until_ms)


def next_tick(scheduler: Scheduler, after_ms: int) -> int | None:
    """Return the first tick after `after_ms` that the start time, end time, run limit and
    suspension allow.

    Raises:
        schedule.Invalid: The schedule cannot be parsed.
    """
    spec = scheduler.spec
    if scheduler.suspended or _limit_reached(scheduler):
        return None
    tick = _next_after(
        timings.cached(spec), max(after_ms, scheduler.anchor_ms, spec.start_at_ms - 1)
    )
    return None if tick is None or (spec.end_at_ms and tick > spec.end_at_ms) else tick


def anchored(scheduler: Scheduler, now_ms: int) -> Scheduler:
    """Restart the schedule from now, discarding any earlier ticks.

    This also recovers a scheduler that was stopped by an invalid schedule, if the schedule has
    become valid.
    """
    return with_next_tick(replace(scheduler, anchor_ms=now_ms, backlog=None), now_ms)


def due_ms(scheduler: Scheduler) -> int | None:
    """Return when the next tick fires, including jitter, or None if there is no next tick.

    An invalid schedule does not raise here. It is reported by `plan` when the tick is due.
    """
    if scheduler.next_tick_ms is None or not scheduler.spec.jitter_ms:
        return scheduler.next_tick_ms
    try:
        return _due_ms(scheduler, timings.cached(scheduler.spec), scheduler.next_tick_ms)
    except schedule.Invalid:
        return scheduler.next_tick_ms


def due_ms_of(scheduler: Scheduler, tick_ms: int) -> int:
    """Return when a tick is due, including jitter."""
    return due_ms(replace(scheduler, next_tick_ms=tick_ms)) or tick_ms


def jitter_ms(uid: str, tick_ms: int, max_ms: int, until_next_ms: int | None) -> int:
    """Return the delay for a tick, from 0 to `max_ms`.

    The delay is a hash of the uid and the tick, so it is the same after a restart. It always ends
    before the next tick, which keeps runs in order (rule 6.5).
    """
    if until_next_ms is not None:
        max_ms = min(max_ms, until_next_ms - 1)
    if max_ms <= 0:
        return 0
    digest = hashlib.sha256(f"{uid}/{tick_ms}".encode()).digest()
    return int.from_bytes(digest[:8], "big") % (max_ms + 1)


def plan(scheduler: Scheduler, now_ms: int, serving_since_ms: int) -> Plan:
    """Select the ticks to fire now, and count the other past ticks as missed (rule 6.5).

    Args:
        serving_since_ms: Start of the broker's uninterrupted uptime. Earlier ticks follow the
            catch-up policy. It is reset by a restart, a process pause or a forward clock jump.
    """
    if scheduler.next_tick_ms is None or scheduler.suspended:
        return Plan([], _try_recover(scheduler, now_ms))
    scheduler = realigned(scheduler)
    assert scheduler.next_tick_ms is not None
    try:
        return _plan(
            scheduler,
            timings.cached(scheduler.spec),
            scheduler.next_tick_ms,
            now_ms,
            serving_since_ms,
        )
    except schedule.Invalid as error:
        return Plan([], _stopped(scheduler, error))


def realigned(scheduler: Scheduler) -> Scheduler:
    """Move the next tick earlier if new time zone data has done so, or return `scheduler` (rule
    6.4).

    The nearest tick stands for the stored one. A farther one may already have run under the old
    data. A tick that has moved later needs no change, because `plan` finds it after the stored one.
    """
    stored_ms = scheduler.next_tick_ms
    if stored_ms is None or scheduler.spec.time_zone in ("", localtime.DEFAULT_ZONE):
        return scheduler
    after_ms = max(
        stored_ms - _MAX_ZONE_SHIFT_MS, scheduler.last_tick_ms or 0, scheduler.spec.start_at_ms - 1
    )
    try:
        timing = timings.cached(scheduler.spec)
        if timing.last_until(stored_ms, stored_ms - 1) is not None:
            return scheduler
        earlier = timing.last_until(stored_ms, after_ms)
        later = _next_after(timing, stored_ms)
    except schedule.Invalid:
        return scheduler
    if earlier is None or (later is not None and later - stored_ms < stored_ms - earlier):
        return scheduler
    return replace(scheduler, next_tick_ms=earlier)


def fired(scheduler: Scheduler, tick_ms: int, run: JobRef) -> Scheduler:
    """Record that a tick created a run, and stop scheduling if the run limit is reached."""
    after = replace(
        scheduler,
        last_tick_ms=tick_ms,
        last_run=run,
        last_is_flow=scheduler.spec.flow is not None,
        run_count=scheduler.run_count + 1,
        problem_reason="",
        problem_message="",
    )
    return replace(after, next_tick_ms=None, backlog=None) if _limit_reached(after) else after


def skipped(scheduler: Scheduler, problem_reason: str = "", problem_message: str = "") -> Scheduler:
    """Record that a tick created no run, because of either the concurrency policy or the given
    problem.
    """
    after = replace(scheduler, skipped_count=scheduler.skipped_count + 1)
    if problem_reason:
        return replace(after, problem_reason=problem_reason, problem_message=problem_message)
    return after


def _plan(
    scheduler: Scheduler, timing: schedule.Timing, first_ms: int, now_ms: int, serving_since_ms: int
) -> Plan:
    """Return the ticks to fire now, and the scheduler advanced past the ticks that were handled.

    `first_ms` is the earliest tick that has not been handled. `serving_since_ms` is the end of the
    broker's last downtime.
    """
    last_due = _last_due(scheduler, timing, first_ms, now_ms)
    if last_due is None:
        if _due_ms(scheduler, timing, first_ms) > now_ms:
            return Plan([], scheduler)
        # The tick is no longer in the schedule, for example after a time zone update.
        return Plan([], with_next_tick(scheduler, now_ms))

    last_in_downtime = None
    if first_ms < serving_since_ms:
        last_in_downtime = _last_due(scheduler, timing, first_ms, min(serving_since_ms - 1, now_ms))
    ticks: list[int] = []
    missed = 0
    live_after_ms = first_ms - 1
    if last_in_downtime is not None:
        ticks, missed = _catch_up(scheduler, timing, first_ms, last_in_downtime)
        live_after_ms = last_in_downtime

    # Live ticks became due while the broker was running. Any beyond the maximum fire later.
    live_ticks = ticks_between(timing, live_after_ms, last_due, MAX_LIVE_RUNS)
    last_handled = live_ticks[-1] if len(live_ticks) == MAX_LIVE_RUNS else last_due
    ticks += live_ticks

    if deadline := scheduler.spec.starting_deadline_ms:
        in_time = [tick for tick in ticks if now_ms - _due_ms(scheduler, timing, tick) <= deadline]
        missed += len(ticks) - len(in_time)
        ticks = in_time

    if run_limit := scheduler.spec.limit:
        runs_left = max(run_limit - scheduler.run_count, 0)
        if len(ticks) > runs_left:
            # Leave the excess ticks for the next call instead of dropping them. A selected tick may
            # yet be skipped without using up a run, and the next tick must then fire.
            ticks = ticks[:runs_left]
            if ticks:
                last_handled = ticks[-1]
    updated = replace(scheduler, missed_count=scheduler.missed_count + missed)
    # Both the catch-up policy and the deadline drop the earliest ticks.
    missed_until_ms = ticks[0] - 1 if ticks else last_handled
    period = (first_ms, missed_until_ms) if missed else None
    return Plan(ticks, with_next_tick(updated, last_handled), period)


def _last_due(
    scheduler: Scheduler, timing: schedule.Timing, first_ms: int, by_ms: int
) -> int | None:
    """Return the last tick that is due by `by_ms`. Jitter preserves order, so all earlier ticks are
    due too.
    """
    last = timing.last_until(min(by_ms, scheduler.spec.end_at_ms or by_ms), first_ms - 1)
    if last is not None and _due_ms(scheduler, timing, last) > by_ms:
        last = timing.last_until(last - 1, first_ms - 1)
    return last


def _catch_up(
    scheduler: Scheduler, timing: schedule.Timing, first_ms: int, last_ms: int
) -> tuple[list[int], int]:
    """Apply the catch-up policy to a period of downtime. Return the ticks to fire and the number
    missed.
    """
    total = timing.count(first_ms - 1, last_ms)
    max_runs = {CatchUp.LATEST: 1, CatchUp.NONE: 0, CatchUp.ALL: scheduler.spec.max_catch_up_runs}[
        scheduler.spec.catch_up
    ]
    ticks: list[int] = []
    end = last_ms
    while len(ticks) < max_runs and (tick := timing.last_until(end, first_ms - 1)) is not None:
        ticks.append(tick)
        end = tick - 1
    return ticks[::-1], total - len(ticks)


def ticks_between(timing: schedule.Timing, after_ms: int, until_ms: int, limit: int) -> list[int]:
    """Return the first `limit` ticks after `after_ms`, up to and including `until_ms`."""
    ticks: list[int] = []
    at = after_ms
    while (
        at < until_ms
        and len(ticks) < limit
        and (tick := _next_after(timing, at)) is not None
        and tick <= until_ms
    ):
        ticks.append(tick)
        at = tick
    return ticks


def _next_after(timing: schedule.Timing, after_ms: int) -> int | None:
    """Return the next tick, checking that it advances so that the engine cannot loop forever."""
    tick = timing.next_after(after_ms)
    if tick is not None and tick <= after_ms:
        raise schedule.Invalid(
            "", f"next tick {tick} is not after {after_ms}; please report this as a bug"
        )
    return tick


def _try_recover(scheduler: Scheduler, now_ms: int) -> Scheduler:
    """Restart a scheduler that was stopped by an invalid schedule, if the schedule has become
    valid.
    """
    if scheduler.problem_reason in _SCHEDULE_PROBLEMS and not scheduler.suspended:
        after = anchored(scheduler, now_ms)
        return scheduler if after.next_tick_ms is None else after
    return replace(scheduler, next_tick_ms=None)


def _due_ms(scheduler: Scheduler, timing: schedule.Timing, tick_ms: int) -> int:
    if not scheduler.spec.jitter_ms:
        return tick_ms
    following = _next_after(timing, tick_ms)
    return tick_ms + jitter_ms(
        scheduler.uid,
        tick_ms,
        scheduler.spec.jitter_ms,
        None if following is None else following - tick_ms,
    )


def with_next_tick(scheduler: Scheduler, after_ms: int) -> Scheduler:
    """Advance to the first tick after a time, or stop the scheduler if its schedule is invalid."""
    try:
        tick = next_tick(scheduler, after_ms)
    except schedule.Invalid as error:
        return _stopped(scheduler, error)
    if scheduler.problem_reason in _SCHEDULE_PROBLEMS:
        scheduler = replace(scheduler, problem_reason="", problem_message="")
    return replace(scheduler, next_tick_ms=tick)


def _stopped(scheduler: Scheduler, error: schedule.Invalid) -> Scheduler:
    return replace(
        scheduler, next_tick_ms=None, problem_reason=error.reason, problem_message=str(error)
    )


def _limit_reached(scheduler: Scheduler) -> bool:
    return bool(scheduler.spec.limit) and scheduler.run_count >= scheduler.spec.limit
