"""Resolve a job's retry, lease and retention options."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.queues.retention import QueueRules

DEFAULT: Final = commands.Policy()


def merge(patch: commands.PolicyPatch | None, queue: commands.PolicyPatch | None) -> commands.Policy:
    """Apply the job's options over the queue's options and the broker's defaults (rules 1.6 and 9.23).

    `max_starts` is raised to `max_attempts` if necessary. The gateway rejects an explicit value that is too low.
    """
    if patch is None and queue is None:
        return DEFAULT
    values = {
        name: value
        for source in (queue, patch)
        if source is not None
        for name in commands.PolicyPatch.__struct_fields__
        if (value := getattr(source, name)) is not None
    }
    merged = commands.Policy(**values)
    if merged.max_starts < merged.max_attempts:
        merged = replace(merged, max_starts=merged.max_attempts)
    return merged


def with_retention(policy: commands.Policy, rules: QueueRules) -> commands.Policy:
    """Fill in the queue's current retention wherever the job does not set its own."""
    return replace(
        policy,
        retain_completed_ms=rules.completed_ms if policy.retain_completed_ms is None else policy.retain_completed_ms,
        retain_failed_ms=rules.failed_ms if policy.retain_failed_ms is None else policy.retain_failed_ms,
    )
