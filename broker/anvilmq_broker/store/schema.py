"""Numeric encodings that are part of the stored format."""

from __future__ import annotations

from typing import Final

from anvilmq_broker.domain.state import ChildFailure, FinishReason, SettleOutcome, State

# Bits of the `jobs.traits` column.
DATED: Final = 1
"""The job was given an absolute time rather than a delay."""
SINGLETON: Final = 2
NODE: Final = 4
"""The job belongs to a flow."""
OWN_RETENTION: Final = 8
"""The job overrides its queue's retention."""
ATTEMPTS_SOURCE: Final = 16
"""The attempt limit is an explicit default or an inherited custom value. See `Policy.own_max_attempts`."""
TIMEOUT_SOURCE: Final = 32
"""The same for the attempt timeout."""
DEDUPLICATED: Final = 64
STANDBY: Final = 128
"""The job is a pending keep-last job."""
NO_BULK_COMPLETION: Final = 0xFFFF & ~(DATED | SINGLETON | NODE | ATTEMPTS_SOURCE | TIMEOUT_SOURCE)
"""The bits that exclude a job from bulk completion."""

SQL_CONSTANTS: Final[dict[str, int]] = {
    **State.__members__,
    "BLOCK_PARENT": ChildFailure.BLOCK_PARENT,
    "FAIL_PARENT": ChildFailure.FAIL_PARENT,
    "REASON_COMPLETED": FinishReason.COMPLETED,
    "SETTLE_COMPLETE": SettleOutcome.COMPLETE,
    "FLAG_DATED": DATED,
    "FLAG_NODE": NODE,
    "FLAG_STANDBY": STANDBY,
    "FLAGS_NO_BULK_COMPLETION": NO_BULK_COMPLETION,
}
"""Names that the statement loader replaces with literals. A bound parameter could not use a partial index."""

# Upper bounds for keyset pagination.
MAX_TEXT: Final = "\U0010ffff"
MAX_JOB_NUMBER: Final = (1 << 53) - 1

_SLOTS_PER_QUEUE: Final = 16


def count_key(queue_id: int, slot: int) -> int:
    """Return the ID of a row in the `counts` table. A slot is a job state, an `own_slot` or a `pinned_slot`."""
    return queue_id * _SLOTS_PER_QUEUE + slot


def queue_of(key: int) -> int:
    """Return the queue ID of a (queue, state) key."""
    return key // _SLOTS_PER_QUEUE


def slot_of(key: int) -> int:
    """Return the slot of a (queue, state) key."""
    return key % _SLOTS_PER_QUEUE


def own_slot(state: int) -> int:
    """Return the slot that counts unpinned jobs that are in a terminal state and have their own retention."""
    return state + 8


def pinned_slot(state: int) -> int:
    """Return the slot that counts pinned jobs in a terminal state."""
    return state + 3
