"""Decides which ticks wait behind a repair or an outage, and whose turn it is (rule 6.20).

A delayed run gets as much time as it would have had without the delay. Only then does the
concurrency policy apply to the next tick. A delay therefore costs no tick by itself, and shrinks
with each run that finishes early.
"""

from __future__ import annotations

from itertools import pairwise
from typing import Final, NamedTuple

from msgspec.structs import replace

from anvilmq_broker.domain.schedules import overdue, scheduler, tick_records, timings
from anvilmq_broker.domain.schedules.scheduler import Backlog, Plan, Scheduler
from anvilmq_broker.domain.schedules.tick_records import TickRecord
from anvilmq_broker.domain.state import CatchUp, Concurrency

MAX_TICKS: Final = 100
"""The number of ticks that can wait. After an outage, `max_catch_up_runs` more can wait."""
FULL: Final = "too many ticks were waiting"
TOO_SLOW: Final = "the runs took too long to catch up"

_POLLS_PER_INTERVAL: Final = 10
_MIN_POLL_MS: Final = 20
_MAX_POLL_MS: Final = 2_000


class Obstacles(NamedTuple):
    """The runs that may keep the oldest waiting tick from starting.

    Attributes:
        has_repair_run: Whether a repair holds the regular ticks back.
        has_open_run: Whether the concurrency policy applies to another unfinished run.
        is_forbidden: Whether the policy leaves that run alone, instead of replacing it.
    """

    has_repair_run: bool
    has_open_run: bool
    is_forbidden: bool


class Choice(NamedTuple):
    """The ticks to skip, each with its cause, and the tick to start. The others keep waiting.

    `gives_up` ends the backlog, so that the next tick fires on time.
    """

    skips: dict[int, str]
    start: int | None = None
    gives_up: bool = False


def plan(definition: Scheduler, now_ms: int, serving_since_ms: int, *, is_held: bool) -> Plan:
    """Plan like `scheduler.plan`, but add the due ticks to a backlog if they must run in turn.

    If the result has a backlog, its `ticks` are all of the waiting ones.

    Args:
        is_held: Whether a repair has held the regular ticks back until now.
    """
    if definition.is_waiting:
        return Plan([], definition)
    spec = definition.spec
    is_catching_up = (
        spec.catch_up == CatchUp.ALL
        and spec.concurrency_policy == Concurrency.FORBID
        and (scheduler.due_ms(definition) or serving_since_ms) < serving_since_ms
    )
    if definition.backlog is None and not is_held and not is_catching_up:
        return scheduler.plan(definition, now_ms, serving_since_ms)

    backlog = definition.backlog or Backlog()
    is_displaced = is_held or (backlog.is_displaced and bool(backlog.ticks))
    arrivals = _plan_arrivals(definition, backlog, now_ms, serving_since_ms, is_displaced)
    if is_held:
        backlog = replace(backlog, is_displaced=True, delay_ms=None, has_overrun=False)
    if arrivals.ticks:
        backlog = replace(backlog, planned_until_ms=arrivals.ticks[-1])
    elif arrivals.missed:
        backlog = replace(backlog, planned_until_ms=arrivals.missed[1])
    of_outage = [tick for tick in arrivals.ticks if tick < serving_since_ms]
    if is_catching_up and of_outage:
        backlog = replace(backlog, outage_until_ms=of_outage[-1])

    expired = _expired(definition, backlog, now_ms)
    ticks = [*backlog.ticks[len(expired) :], *arrivals.ticks]
    after = replace(
        arrivals.after,
        spec=spec,
        missed_count=arrivals.after.missed_count + len(expired),
        backlog=with_ticks(backlog, ticks),
    )
    return Plan(ticks, after, arrivals.missed, (expired[0], expired[-1]) if expired else None)


def _plan_arrivals(
    definition: Scheduler, backlog: Backlog, now_ms: int, serving_since_ms: int, is_displaced: bool
) -> Plan:
    """Plan the ticks that have become due since the last call."""
    # The limit counts runs, so `scheduler.fired` applies it as each tick starts.
    spec = replace(definition.spec, limit=0)
    if is_displaced:
        spec = replace(spec, starting_deadline_ms=0)
    remainder = replace(definition, spec=spec)
    if backlog.ticks:
        remainder = scheduler.with_next_tick(remainder, backlog.planned_until_ms)
    return scheduler.plan(remainder, now_ms, serving_since_ms)


def _expired(definition: Scheduler, backlog: Backlog, now_ms: int) -> list[int]:
    """Return the waiting ticks that have passed their starting deadline, which are the oldest."""
    deadline_ms = definition.spec.starting_deadline_ms
    if not deadline_ms or backlog.is_displaced:
        return []
    expired = []
    for tick in backlog.ticks:
        if now_ms - scheduler.due_ms_of(definition, tick) <= deadline_ms:
            break
        expired.append(tick)
    return expired


def has_caught_up(definition: Scheduler, obstacles: Obstacles, now_ms: int) -> bool:
    """Return whether the ordinary rules can take over from a backlog that has ticks."""
    backlog = definition.backlog
    assert backlog is not None
    tick = backlog.ticks[0]
    is_latest = tick == backlog.planned_until_ms
    if obstacles.has_repair_run or not is_latest:
        return False
    if obstacles.has_open_run:
        # Rule 6.13 lets the latest tick wait for a run that is slow by itself.
        is_slow = backlog.delay_ms is not None and has_had_interval(backlog, tick, now_ms)
        return is_slow and definition.spec.latest_waits and obstacles.is_forbidden
    return now_ms - scheduler.due_ms_of(definition, tick) < poll_ms(definition)


def choose(definition: Scheduler, obstacles: Obstacles, now_ms: int) -> Choice:
    """Decide what happens to the waiting ticks now."""
    backlog = definition.backlog
    assert backlog is not None
    skips = dict.fromkeys(_excess(definition, backlog), FULL)
    ticks = [tick for tick in backlog.ticks if tick not in skips]
    if obstacles.has_repair_run:
        return Choice(skips)
    if not obstacles.has_open_run:
        return Choice(skips, ticks[0])
    if obstacles.is_forbidden:
        overlapping = _overlapping(backlog, ticks, now_ms)
        return Choice(skips | dict.fromkeys(overlapping, tick_records.OVERLAP))
    if not has_had_interval(backlog, ticks[0], now_ms):
        return Choice(skips)
    if backlog.has_overrun and definition.spec.concurrency_policy == Concurrency.REPLACE:
        # Runs that always use their whole interval would keep the schedule late forever.
        return Choice(skips | dict.fromkeys(ticks, TOO_SLOW), gives_up=True)
    return Choice(skips, ticks[0])


def _excess(definition: Scheduler, backlog: Backlog) -> list[int]:
    """Return the oldest ticks that do not fit. Those of an outage are the last to go."""
    capacity = MAX_TICKS
    if backlog.outage_until_ms:
        capacity += definition.spec.max_catch_up_runs
    if len(backlog.ticks) <= capacity:
        return []
    by_priority = sorted(backlog.ticks, key=lambda tick: tick <= backlog.outage_until_ms)
    return by_priority[:-capacity]


def _overlapping(backlog: Backlog, ticks: list[int], now_ms: int) -> list[int]:
    """Return the ticks that the unfinished run would have overlapped even without its delay."""
    if backlog.delay_ms is None:
        return []
    return [tick for tick in ticks if backlog.outage_until_ms < tick <= now_ms - backlog.delay_ms]


def has_had_interval(backlog: Backlog | None, tick_ms: int, now_ms: int) -> bool:
    """Return whether the latest run has had its full time before this tick follows it."""
    if backlog is None or backlog.delay_ms is None:
        return True
    return tick_ms + backlog.delay_ms <= now_ms


def after_choice(backlog: Backlog, choice: Choice, obstacles: Obstacles) -> Backlog:
    """Note whether the latest delayed run has finished within its interval."""
    if choice.gives_up:
        return replace(backlog, delay_ms=None)
    if choice.start is not None and obstacles.has_open_run and backlog.delay_ms is not None:
        return replace(backlog, is_replacing=True)
    return backlog


def started(backlog: Backlog, tick_ms: int, now_ms: int) -> Backlog:
    """Note that a waiting tick has started its run."""
    return replace(
        backlog, delay_ms=now_ms - tick_ms, has_overrun=backlog.is_replacing, is_replacing=False
    )


def with_ticks(backlog: Backlog, ticks: list[int]) -> Backlog | None:
    """Return the backlog with these ticks, or None if it has neither ticks nor a delayed run."""
    if not ticks and backlog.delay_ms is None:
        return None
    return replace(backlog, ticks=tuple(ticks))


def dropped_among_kept(
    scheduler_id: int, before: Scheduler, after: Scheduler, now_ms: int
) -> list[TickRecord]:
    """Return the ranges that an edit of the timing drops after each past tick that it keeps."""
    first_ms = after.next_tick_ms
    if first_ms is None or first_ms > now_ms or timings.are_equal(before.spec, after.spec):
        return []
    if after.backlog is not None:
        kept = list(after.backlog.ticks)
    else:
        timing = timings.parse(after.spec)
        kept = scheduler.ticks_between(timing, first_ms - 1, now_ms, scheduler.MAX_LIVE_RUNS)
    period = tick_records.of_period(
        scheduler_id, before.spec, first_ms, now_ms, tick_records.EDITED
    )
    gaps = [
        tick_records.clip(period, tick + 1, following - 1)
        for tick, following in pairwise([*kept, now_ms + 1])
    ]
    return [gap for gap in gaps if gap is not None]


def due_parts(definition: Scheduler, period: TickRecord) -> list[TickRecord]:
    """Return the parts of a range whose ticks were due.

    A backlog can outlive an edit, so the current schedule may have other times between its ticks.
    """
    backlog = definition.backlog
    if backlog is None or not backlog.ticks:
        return [period]
    spans: list[tuple[int, int]] = []
    for tick in backlog.ticks:
        first_ms = tick
        if spans and tick_records.clip(period, spans[-1][1] + 1, tick - 1) is None:
            first_ms, _ = spans.pop()
        spans.append((first_ms, tick))
    spans.append((backlog.planned_until_ms + 1, period.end_ms))
    parts = [tick_records.clip(period, *span) for span in spans]
    return [part for part in parts if part is not None]


def due_ticks(definition: Scheduler, now_ms: int) -> list[int]:
    """Return the past ticks that have yet to fire, oldest first."""
    if definition.backlog is not None and definition.backlog.ticks:
        return list(definition.backlog.ticks)
    next_ms = definition.next_tick_ms
    return [next_ms] if next_ms is not None and next_ms <= now_ms else []


def poll_ms(definition: Scheduler) -> int:
    """Return how often to check for the end of a run, so that little of an interval is wasted."""
    share_ms = overdue.interval_ms(definition.spec) // _POLLS_PER_INTERVAL
    return min(max(share_ms, _MIN_POLL_MS), _MAX_POLL_MS)
