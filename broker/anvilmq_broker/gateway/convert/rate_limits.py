"""Conversion of the rate limits of queues and groups."""

from msgspec.structs import replace

from anvilmq_broker.domain.queues import rate_limit
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.gateway import validate
from anvilmq_proto.v1 import types_pb2


def parse_rate_limit(message: types_pb2.RateLimit, field: str) -> RateLimit:
    """Validate a rate limit. The window is ignored if `max` is 0, which means no limit."""
    if not validate.number(message.max, f"{field}.max", 0, rate_limit.MAX_STARTS):
        return RateLimit()
    return RateLimit(
        message.max,
        validate.number(message.window_ms, f"{field}.window_ms", 1, rate_limit.MAX_WINDOW_MS),
    )


def parse_queue_rate_limit(message: types_pb2.RateLimit, field: str) -> RateLimit:
    """Validate a queue's own limit, which is returned as it was set."""
    limit = parse_rate_limit(message, field)
    return replace(limit, strict=message.strict and limit.max > 0)


def rate_limit_message(limit: RateLimit) -> types_pb2.RateLimit:
    return types_pb2.RateLimit(max=limit.max, window_ms=limit.window_ms, strict=limit.strict)
