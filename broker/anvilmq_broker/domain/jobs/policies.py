"""Resolve a job's retry, lease and retention options."""

from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.jobs import Policy
from anvilmq_broker.domain.messages.workers import HandlerLimits
from anvilmq_broker.domain.queues.limits import MAX_ATTEMPTS
from anvilmq_broker.domain.queues.retention import HISTORY_MS, QueueRules

DEFAULT: Final = Policy()
QUEUE_DEFAULT: Final = -1
"""Use this as the attempt limit or timeout in a PolicyPatch to prefer the queue's default to the
job handler's.
"""


@lru_cache(maxsize=256)
def merge(patch: PolicyPatch | None, queue: PolicyPatch | None) -> Policy:
    """Apply the job's options over the queue's options and the broker's defaults (rule 1.6).

    `patch` has the job's options. An option that is None or QUEUE_DEFAULT is inherited. The
    result's `max_starts` is raised to `max_attempts` if it is lower.
    """
    if patch is None and queue is None:
        return DEFAULT
    values = {
        name: value
        for source in (queue, patch)
        if source is not None
        for name in PolicyPatch.__struct_fields__
        if (value := getattr(source, name)) is not None and value != QUEUE_DEFAULT
    }
    if patch is not None:
        # A job that sets a retention time (`retain_*`) does not inherit the queue's limit on the
        # number of finished jobs (`keep_*`), which could delete it sooner (rule 1.18).
        if patch.retain_completed_ms is not None:
            values["keep_completed"] = patch.keep_completed
        if patch.retain_failed_ms is not None:
            values["keep_failed"] = patch.keep_failed
    return _finalize(
        Policy(**values),
        own_attempts=patch is not None and patch.max_attempts is not None,
        own_timeout=patch is not None and patch.attempt_timeout_ms is not None,
    )


def by_count(patch: PolicyPatch | None, completed: int, failed: int) -> PolicyPatch:
    """Return the options of the root of a flow that is kept in its scheduler's history."""
    forever = replace(
        patch or PolicyPatch(), retain_completed_ms=HISTORY_MS, retain_failed_ms=HISTORY_MS
    )
    return replace(forever, keep_completed=completed, keep_failed=failed)


def with_handler_limits(policy: Policy, limits: HandlerLimits, attempt: int) -> Policy:
    """Apply the attempt limit and timeout of a handler, unless the job set its own (rule 1.15).

    `attempt` is the number of the attempt that is starting. If the handler allows fewer attempts,
    `max_attempts` becomes `attempt`, which makes this attempt the last. `max_attempts` never
    exceeds MAX_ATTEMPTS, the highest value that can be stored.
    """
    own_attempts, own_timeout = _own_limits(policy)
    if not own_attempts and limits.max_attempts is not None:
        policy = replace(policy, max_attempts=min(max(limits.max_attempts, attempt), MAX_ATTEMPTS))
    if not own_timeout and limits.attempt_timeout_ms is not None:
        policy = replace(policy, attempt_timeout_ms=limits.attempt_timeout_ms)
    return _finalize(policy, own_attempts=own_attempts, own_timeout=own_timeout)


def stall_limit(own: int, worker_limit: int | None) -> int:
    """Return how often a job may stall. A worker's limit applies if the job has the default (rule
    1.19).
    """
    return worker_limit if worker_limit is not None and own == DEFAULT.max_stalled else own


def to_patch(policy: Policy) -> PolicyPatch:
    """Return the options that give a new job this policy. Inherited limits are inherited again."""
    own_attempts, own_timeout = _own_limits(policy)
    return replace(
        PolicyPatch(**{name: getattr(policy, name) for name in PolicyPatch.__struct_fields__}),
        max_attempts=policy.max_attempts if own_attempts else None,
        attempt_timeout_ms=policy.attempt_timeout_ms if own_timeout else None,
    )


def _own_limits(policy: Policy) -> tuple[bool, bool]:
    """Return whether the job set its own attempt limit, and its own attempt timeout."""
    own_attempts, own_timeout = policy.own_max_attempts, policy.own_attempt_timeout
    if own_attempts is None:
        own_attempts = policy.max_attempts != DEFAULT.max_attempts
    if own_timeout is None:
        own_timeout = policy.attempt_timeout_ms != DEFAULT.attempt_timeout_ms
    return own_attempts, own_timeout


def _finalize(policy: Policy, *, own_attempts: bool, own_timeout: bool) -> Policy:
    """Raise `max_starts` to at least `max_attempts`, and record which limits the job set itself.

    A handler's limits replace only those that the job did not set. `_own_limits` normally infers
    that the job set a limit if it differs from the broker's default. The policy records the result
    only where that would be wrong: True if the job explicitly set the default value, and False if
    it inherited another value. Otherwise, the field is None.

    Args:
        own_attempts: Whether the job set `max_attempts` itself.
        own_timeout: Whether the job set `attempt_timeout_ms` itself.
    """
    inferred_own_attempts = policy.max_attempts != DEFAULT.max_attempts
    inferred_own_timeout = policy.attempt_timeout_ms != DEFAULT.attempt_timeout_ms
    return replace(
        policy,
        max_starts=max(policy.max_starts, policy.max_attempts),
        own_max_attempts=None if own_attempts == inferred_own_attempts else own_attempts,
        own_attempt_timeout=None if own_timeout == inferred_own_timeout else own_timeout,
    )


def with_retention(policy: Policy, rules: QueueRules) -> Policy:
    """Fill in the queue's current retention wherever the job does not set its own."""
    return replace(
        policy,
        retain_completed_ms=rules.completed_ms
        if policy.retain_completed_ms is None
        else policy.retain_completed_ms,
        retain_failed_ms=rules.failed_ms
        if policy.retain_failed_ms is None
        else policy.retain_failed_ms,
    )
