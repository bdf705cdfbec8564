"""Conversion of job policies: attempts, backoff, timeouts and retention."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from google.protobuf.message import Message

from anvilmq_broker.domain import backoff
from anvilmq_broker.domain.jobs.policies import QUEUE_DEFAULT
from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.jobs import Policy
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.convert.common import proto_enum
from anvilmq_broker.gateway.errors import invalid
from anvilmq_proto.v1 import types_pb2

_FIXED: Final = types_pb2.BACKOFF_KIND_FIXED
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
    return PolicyPatch(backoff=_parse_backoff(policy.backoff) if policy.HasField("backoff") else None, **options)


def parse_numbers(message: Message, names: Iterable[str], path: str) -> dict[str, int]:
    """Validate the named job options, and return those that the message sets."""
    return {
        name: validate.number(getattr(message, name), f"{path}.{name}", *_POLICY_RANGES[name])
        for name in names
        if message.HasField(name)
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
}


def _parse_backoff(message: types_pb2.Backoff) -> backoff.Backoff:
    default = backoff.DEFAULT
    delay, max_delay, jitter = default.delay_ms, default.max_delay_ms, default.jitter_permille
    if message.HasField("delay_ms"):
        delay = validate.duration(message.delay_ms, "policy.backoff.delay_ms", limits.MAX_BACKOFF_MS)
        max_delay = max(max_delay, delay)
    if message.HasField("max_delay_ms"):
        max_delay = validate.duration(message.max_delay_ms, "policy.backoff.max_delay_ms", limits.MAX_BACKOFF_MS)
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
        attempt_timeout_ms=None if policy.attempt_timeout_ms == QUEUE_DEFAULT else policy.attempt_timeout_ms,
        ignore_handler_limits=QUEUE_DEFAULT in (policy.max_attempts, policy.attempt_timeout_ms),
        max_stalled=policy.max_stalled,
        max_starts=policy.max_starts,
        retain_completed_ms=policy.retain_completed_ms,
        retain_failed_ms=policy.retain_failed_ms,
        receipt_ttl_ms=policy.receipt_ttl_ms,
    )


def _backoff_message(policy: backoff.Backoff) -> types_pb2.Backoff:
    return types_pb2.Backoff(
        kind=proto_enum(policy.kind),
        delay_ms=policy.delay_ms,
        max_delay_ms=policy.max_delay_ms,
        jitter=policy.jitter_permille / 1_000,
    )
