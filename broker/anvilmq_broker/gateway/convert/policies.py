"""Conversion of job policies: attempts, backoff, timeouts and retention."""

from collections.abc import Iterable
from functools import lru_cache
from typing import Any, Final

from google.protobuf.message import Message

from anvilmq_broker.domain import backoff
from anvilmq_broker.domain.jobs.policies import QUEUE_DEFAULT
from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.attempts import LeaseOptions, Retention
from anvilmq_broker.domain.messages.jobs import Policy
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import TERMINAL
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.convert.common import proto_enum
from anvilmq_broker.gateway.errors import invalid
from anvilmq_proto.v1 import types_pb2

_FIXED: Final = types_pb2.BACKOFF_KIND_FIXED
_FOREVER: Final = -1
_RETENTION: Final = ("retain_completed_ms", "retain_failed_ms", "keep_completed", "keep_failed")
_DEFAULT_MAX_ATTEMPTS: Final = Policy().max_attempts


def parse_policy(policy: types_pb2.JobPolicy) -> PolicyPatch:
    # Unknown fields can have any size, and the cache would keep them as part of its key.
    policy.DiscardUnknownFields()
    return _parse_encoded(policy.SerializeToString(deterministic=True))


@lru_cache(maxsize=1_024)
def _parse_encoded(encoded: bytes) -> PolicyPatch:
    # Many jobs share a policy, so each distinct policy is validated only once.
    policy = types_pb2.JobPolicy.FromString(encoded)
    options = parse_numbers(policy, _POLICY_RANGES, "policy")
    max_attempts = options.get("max_attempts", _DEFAULT_MAX_ATTEMPTS)
    if options.get("max_starts", max_attempts) < max_attempts:
        raise invalid("policy.max_starts", f"must be at least max_attempts ({max_attempts})")
    if policy.ignore_handler_limits:
        options = dict.fromkeys(HANDLER_LIMITS, QUEUE_DEFAULT) | options
    return PolicyPatch(
        backoff=parse_backoff(policy.backoff) if policy.HasField("backoff") else None, **options
    )


def parse_numbers(message: Message, names: Iterable[str], path: str) -> dict[str, int]:
    """Validate the named job options, and return those that the message sets."""
    return {
        name: _parse_number(getattr(message, name), name, path)
        for name in names
        if message.HasField(name)
    }


def _parse_number(value: int, name: str, path: str) -> int:
    if value == _FOREVER and name.startswith("retain_"):
        return retention.FOREVER_MS
    return validate.number(value, f"{path}.{name}".removeprefix("."), *_POLICY_RANGES[name])


def parse_lease_options(message: Message, path: str) -> LeaseOptions | None:
    """Parse the lease duration and stall limit that a worker declares."""
    options = parse_numbers(message, LeaseOptions.__struct_fields__, path)
    return LeaseOptions(**options) if options else None


def parse_retention(policy: types_pb2.JobPolicy, path: str) -> dict[int, Retention]:
    """Parse the retention that a worker sends with its settlements, by terminal state."""
    for field, _ in policy.ListFields():
        if field.name not in _RETENTION:
            raise invalid(
                f"{path}.{field.name}", f"is not allowed here; set only {', '.join(_RETENTION)}"
            )
    options: dict[str, Any] = parse_numbers(policy, _RETENTION, path)
    return {
        int(state): own
        for state in TERMINAL
        if (own := Policy(**options).retention(state)) != Retention()
    }


HANDLER_LIMITS: Final = ("max_attempts", "attempt_timeout_ms")
_POLICY_RANGES: Final = {
    "max_attempts": (1, limits.MAX_ATTEMPTS),
    "lease_ms": (limits.MIN_LEASE_MS, limits.MAX_LEASE_MS),
    "attempt_timeout_ms": (0, limits.MAX_DURATION_MS),
    "max_stalled": (0, limits.MAX_STALLED),
    "max_starts": (1, limits.MAX_STARTS),
    "retain_completed_ms": (0, limits.MAX_DURATION_MS),
    "retain_failed_ms": (0, limits.MAX_DURATION_MS),
    "receipt_ttl_ms": (0, limits.MAX_DURATION_MS),
    "keep_completed": (0, retention.MAX_COUNT),
    "keep_failed": (0, retention.MAX_COUNT),
}


def parse_backoff(message: types_pb2.Backoff) -> backoff.Backoff:
    """Validate a backoff, and fill in its defaults."""
    default = backoff.DEFAULT
    delay, max_delay, jitter = default.delay_ms, default.max_delay_ms, default.jitter_permille
    if message.HasField("delay_ms"):
        delay = validate.duration(
            message.delay_ms, "policy.backoff.delay_ms", limits.MAX_BACKOFF_MS
        )
        max_delay = max(max_delay, delay)
    if message.HasField("max_delay_ms"):
        max_delay = validate.duration(
            message.max_delay_ms, "policy.backoff.max_delay_ms", limits.MAX_BACKOFF_MS
        )
    if message.HasField("jitter"):
        if not 0 <= message.jitter <= 1:
            raise invalid("policy.backoff.jitter", f"must be between 0 and 1, got {message.jitter}")
        jitter = round(message.jitter * 1_000)
    kind = backoff.Kind.FIXED if message.kind == _FIXED else backoff.Kind.EXPONENTIAL
    return backoff.Backoff(kind, delay, max_delay, jitter)


def policy_message(policy: Policy | PolicyPatch) -> types_pb2.JobPolicy:
    # A field that is None stays unset.
    return types_pb2.JobPolicy(
        max_attempts=None if policy.max_attempts == QUEUE_DEFAULT else policy.max_attempts,
        backoff=None if policy.backoff is None else _backoff_message(policy.backoff),
        lease_ms=policy.lease_ms,
        attempt_timeout_ms=None
        if policy.attempt_timeout_ms == QUEUE_DEFAULT
        else policy.attempt_timeout_ms,
        ignore_handler_limits=QUEUE_DEFAULT in (policy.max_attempts, policy.attempt_timeout_ms),
        max_stalled=policy.max_stalled,
        max_starts=policy.max_starts,
        retain_completed_ms=_retention_time(policy.retain_completed_ms),
        retain_failed_ms=_retention_time(policy.retain_failed_ms),
        receipt_ttl_ms=policy.receipt_ttl_ms,
        keep_completed=policy.keep_completed,
        keep_failed=policy.keep_failed,
    )


def _retention_time(age_ms: int | None) -> int | None:
    return _FOREVER if age_ms in (retention.FOREVER_MS, retention.HISTORY_MS) else age_ms


def _backoff_message(policy: backoff.Backoff) -> types_pb2.Backoff:
    return types_pb2.Backoff(
        kind=proto_enum(policy.kind),
        delay_ms=policy.delay_ms,
        max_delay_ms=policy.max_delay_ms,
        jitter=policy.jitter_permille / 1_000,
    )
