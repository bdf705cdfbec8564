"""Decide how many jobs a queue's pause, concurrency limit and rate limits allow to start (rule 4.1)."""

from __future__ import annotations

from msgspec.structs import replace

from anvilmq_broker.domain.messages.jobs import Wait
from anvilmq_broker.domain.messages.queues import QueueControls
from anvilmq_broker.domain.state import WaitReason


def applies(controls: QueueControls, now_ms: int) -> bool:
    """Return whether the queue has any restriction on starting jobs."""
    settings = controls.settings
    return bool(settings.max_active or settings.rate_limit.max or controls.limited_until_ms > now_ms or controls.paused)


def allowance(controls: QueueControls, active: int, requested: int, now_ms: int) -> int:
    """Return how many of the requested jobs can start now, given the number that are already active."""
    if is_blocked(controls, active) or controls.limited_until_ms > now_ms:
        return 0
    settings, allowed = controls.settings, requested
    if settings.max_active:
        allowed = min(allowed, settings.max_active - active)
    if settings.rate_limit.max:
        allowed = min(allowed, settings.rate_limit.tokens(controls.rate_level, controls.rate_at_ms, now_ms))
    return allowed


def is_blocked(controls: QueueControls, active: int) -> bool:
    """Return whether the queue is paused or at its concurrency limit. Neither ends at a known time."""
    return controls.paused or 0 < controls.settings.max_active <= active


def rate_limited_until(controls: QueueControls, now_ms: int) -> int:
    """Return when the rate limits will allow the next job to start, or 0 if they allow it now."""
    limit = controls.settings.rate_limit
    next_token_ms = limit.next_token_at(controls.rate_level, controls.rate_at_ms) if limit.max else 0
    until_ms = max(controls.limited_until_ms, next_token_ms)
    return until_ms if until_ms > now_ms else 0


def spend_tokens(controls: QueueControls, starts: int, now_ms: int) -> QueueControls:
    """Take one token per started job. The queue must have a rate limit."""
    level = controls.settings.rate_limit.level_after(controls.rate_level, controls.rate_at_ms, now_ms, starts)
    return replace(controls, rate_level=level, rate_at_ms=now_ms)


def rewind(controls: QueueControls, back_ms: int) -> QueueControls:
    """Move the rate limits back with the clock, so that their remaining durations stay the same."""
    return replace(
        controls,
        rate_at_ms=max(0, controls.rate_at_ms - back_ms),
        limited_until_ms=max(0, controls.limited_until_ms - back_ms),
    )


def explain(wait: Wait, controls: QueueControls, active: int, now_ms: int) -> Wait:
    """Report the queue's restriction as a job's wait reason, unless its current reason takes precedence."""
    if controls.paused and wait.reason in (WaitReason.NEXT, WaitReason.RATE_LIMITED):
        since_ms = min(at_ms for at_ms in (controls.paused_at_ms, controls.declared_pause_at_ms) if at_ms is not None)
        return Wait(WaitReason.QUEUE_PAUSED, since_at_ms=since_ms, jobs_ahead=wait.jobs_ahead)
    if wait.reason != WaitReason.NEXT:
        return wait
    if until_ms := rate_limited_until(controls, now_ms):
        return replace(wait, reason=WaitReason.RATE_LIMITED, until_at_ms=until_ms)
    return replace(wait, reason=WaitReason.CONCURRENCY) if is_blocked(controls, active) else wait
