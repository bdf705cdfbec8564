"""Messages for deduplication IDs (rule 2.3)."""

from enum import IntEnum

import msgspec

from anvilmq_broker.domain.messages.common import JobRef, Value


class Mode(IntEnum):
    """How to treat a new job whose deduplication ID is in use. The values match the gRPC API."""

    SIMPLE = 1
    THROTTLE = 2
    DEBOUNCE = 3
    KEEP_LAST_IF_ACTIVE = 4


class Deduplication(Value, frozen=True):
    """A job's deduplication option. `ttl_ms` is set only for THROTTLE and DEBOUNCE."""

    id: str
    mode: Mode = Mode.SIMPLE
    ttl_ms: int = 0


class Reservation(msgspec.Struct, frozen=True, array_like=True, tag=710):
    """A deduplication ID that is in use.

    Attributes:
        expires_at_ms: When the window ends, or 0 if the ID is reserved until `holder` finishes.
        pending: In keep-last mode, the job that takes over the ID when `holder` finishes.
    """

    mode: Mode
    holder: JobRef
    ttl_ms: int = 0
    expires_at_ms: int = 0
    pending: JobRef | None = None


class GetDeduplication(msgspec.Struct, frozen=True, array_like=True, tag=711):
    """Look up a deduplication ID. Returns Reservation, or rejects with DEDUPLICATION_NOT_FOUND."""

    queue: str
    id: str


class ReleaseDeduplication(msgspec.Struct, frozen=True, array_like=True, tag=712):
    """Release a deduplication ID. If `expected` is set, that job must hold the ID. Returns
    ReleasedDeduplication.
    """

    queue: str
    id: str
    expected: JobRef | None = None


class ReleasedDeduplication(msgspec.Struct, frozen=True, array_like=True, tag=713):
    """Whether the ID was released. `holder` is the job that still holds it, if any."""

    released: bool
    holder: JobRef | None = None
