"""Decide how many jobs a queue's pause, concurrency and rate limits admit (rules 4.1 and 4.2)."""

from msgspec.structs import replace

from anvilmq_broker.domain.messages.jobs import Wait
from anvilmq_broker.domain.messages.queues import QueueControls
from anvilmq_broker.domain.queues.sliding_window import Window
from anvilmq_broker.domain.state import WaitReason


def applies(controls: QueueControls, now_ms: int) -> bool:
    """Return whether the queue has any restriction on starting jobs."""
    has_limit = controls.settings.max_active or counts_starts(controls)
    return bool(has_limit or controls.limited_until_ms > now_ms or controls.paused)


def counts_starts(controls: QueueControls) -> bool:
    """Return whether the queue or one of its workers has a rate limit."""
    return bool(controls.settings.rate_limit.max or controls.worker_limits)


def allowance(controls: QueueControls, active: int, requested: int, now_ms: int) -> int:
    """Return how many of the requested jobs can start now, given the number already active."""
    if is_blocked(controls, active) or controls.limited_until_ms > now_ms:
        return 0
    settings, allowed = controls.settings, requested
    if settings.max_active:
        allowed = min(allowed, settings.max_active - active)
    for limit, window in _limits(controls):
        allowed = min(allowed, max(0, limit - window.count(now_ms)))
    return allowed


def is_blocked(controls: QueueControls, active: int) -> bool:
    """Return whether the queue is paused or at its concurrency limit. Neither has a known end."""
    return controls.paused or 0 < controls.settings.max_active <= active


def rate_limited_until(controls: QueueControls, now_ms: int) -> int:
    """Return when the rate limits will allow the next job to start, or 0 if they allow it now."""
    next_starts_ms = [window.next_start_at(starts) for starts, window in _limits(controls)]
    until_ms = max([controls.limited_until_ms, *next_starts_ms])
    return until_ms if until_ms > now_ms else 0


def record_starts(controls: QueueControls, starts: int, now_ms: int) -> QueueControls:
    """Count started jobs against each rate limit."""
    # Keep the windows that are not in use, because the worker that declared one may be restarting.
    windows = {
        window.length_ms: window for window in controls.recent_starts if window.count(now_ms)
    }
    windows |= {
        window.length_ms: window.with_starts(starts, now_ms) for _, window in _limits(controls)
    }
    return replace(controls, recent_starts=tuple(windows.values()))


def refund_start(controls: QueueControls, started_ms: int) -> QueueControls:
    """Stop counting an earlier start against the rate limits."""
    windows = tuple(window.without_start(started_ms) for window in controls.recent_starts)
    return replace(controls, recent_starts=windows)


def reset_worker_limits(controls: QueueControls) -> QueueControls:
    """Forget the recent starts, except those that the queue's own limit needs."""
    own = controls.settings.rate_limit
    kept = [window for _, window in _limits(controls) if window.length_ms == own.window_ms]
    return replace(controls, recent_starts=tuple(kept[:1]))


def rewind(controls: QueueControls, back_ms: int) -> QueueControls:
    """Move the rate limits back with the clock, so that their remaining durations stay the same."""
    return replace(
        controls,
        limited_until_ms=max(0, controls.limited_until_ms - back_ms),
        recent_starts=tuple(window.rewind(back_ms) for window in controls.recent_starts),
    )


def explain(wait: Wait, controls: QueueControls, active: int, now_ms: int) -> Wait:
    """Report the queue's restriction as a job's wait reason, unless its current one outranks it."""
    if controls.paused and wait.reason in (WaitReason.NEXT, WaitReason.RATE_LIMITED):
        since_ms = min(
            at_ms
            for at_ms in (controls.paused_at_ms, controls.declared_pause_at_ms)
            if at_ms is not None
        )
        return Wait(WaitReason.QUEUE_PAUSED, since_at_ms=since_ms, jobs_ahead=wait.jobs_ahead)
    if wait.reason != WaitReason.NEXT:
        return wait
    if until_ms := rate_limited_until(controls, now_ms):
        return replace(wait, reason=WaitReason.RATE_LIMITED, until_at_ms=until_ms)
    return replace(wait, reason=WaitReason.CONCURRENCY) if is_blocked(controls, active) else wait


def _limits(controls: QueueControls) -> list[tuple[int, Window]]:
    """Return the maximum and the recent starts of each rate limit."""
    limits = [
        limit for limit in (controls.settings.rate_limit, *controls.worker_limits) if limit.max
    ]
    if not limits:
        return []
    windows = {window.length_ms: window for window in controls.recent_starts}
    in_use = {
        length: windows.pop(length, Window(length))
        for length in sorted({limit.window_ms for limit in limits})
    }
    if windows:
        # The remaining windows belong to limits that have been replaced, whose starts still count.
        previous = max(
            windows.values(), key=lambda window: (window.last_start_ms, window.length_ms)
        )
        in_use = {length: window.followed_by(previous) for length, window in in_use.items()}
    return [(limit.max, in_use[limit.window_ms]) for limit in limits]
