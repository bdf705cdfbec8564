"""Conversions shared by all subjects: job IDs, enums and the default content type."""

from functools import cache
from typing import Any, Final

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.flows.references import INCOMPLETE
from anvilmq_broker.domain.messages.common import Blocked, JobRef
from anvilmq_proto.v1 import types_pb2

JSON: Final = "application/json"


def result_type(stored: str) -> str:
    """Return the content type that clients see for a result."""
    return JSON if not stored or stored.startswith(INCOMPLETE) else stored


def enum_or_default(enum: Any, value: int) -> int:
    """Return the value if the enum defines it, or else 0. Newer clients may send unknown values."""
    return value if value in _values(enum) else 0


@cache
def _values(enum: Any) -> frozenset[int]:
    return frozenset(enum.values())


def proto_enum(number: Any) -> Any:
    """Cast a domain enum to its protobuf type for the type checker. Both use the same numbers."""
    return number


def format_job_id(ref: JobRef | None) -> str:
    """Return the public ID of a job, or an empty string for None."""
    return "" if ref is None else ids.encode(ref.created_ms, ref.number)


def blocked_message(blocked: Blocked | None) -> types_pb2.Blocked | None:
    """Convert a worker's explanation of why its job is making no progress."""
    if blocked is None:
        return None
    return types_pb2.Blocked(
        reason=blocked.reason,
        message=blocked.message,
        job_id=format_job_id(blocked.job),
        since_at_ms=blocked.since_ms,
    )
