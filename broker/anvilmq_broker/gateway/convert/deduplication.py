"""Conversion of a job's deduplication option."""

from typing import Final

from anvilmq_broker.domain.messages.deduplication import (
    Deduplication,
    Mode,
)
from anvilmq_broker.gateway import validate
from anvilmq_broker.gateway.errors import invalid
from anvilmq_proto.v1 import types_pb2

MAX_TTL_MS: Final = 30 * 86_400_000


def parse_deduplication(spec: types_pb2.JobSpec) -> Deduplication:
    """Validate a JobSpec's `deduplication` field, which must be set. Field paths in errors are
    relative to the spec.
    """
    option = spec.deduplication
    validate.key(option.id, "deduplication.id")
    try:
        mode = Mode(option.mode or Mode.SIMPLE)
    except ValueError:
        raise invalid("deduplication.mode", "must be a valid deduplication mode") from None
    if mode not in (Mode.THROTTLE, Mode.DEBOUNCE):
        if option.ttl_ms:
            raise invalid(
                "deduplication.ttl_ms",
                "applies only to the throttle and debounce modes; remove it or change the mode",
            )
    elif not 1 <= option.ttl_ms <= MAX_TTL_MS:
        raise invalid(
            "deduplication.ttl_ms", f"must be between 1 ms and 30 days in {mode.name.lower()} mode"
        )
    if spec.lifo and mode in (Mode.DEBOUNCE, Mode.KEEP_LAST_IF_ACTIVE):
        raise invalid(
            "lifo",
            "cannot be combined with debounce or keep-last deduplication; use priority instead",
        )
    return Deduplication(option.id, mode, option.ttl_ms)
