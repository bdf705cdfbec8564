"""Numeric encodings that are part of the stored format."""

from typing import Final

from anvilmq_broker.domain.jobs.checkpoints import NO_DEADLINE_MS
from anvilmq_broker.domain.jobs.job import (
    CLEANING,
    CLEANUP,
    CONTROL_NODE,
    HELD,
    IN_GRAPH,
    OWNER,
    UNRESOLVED,
)
from anvilmq_broker.domain.messages.checkpoints import Kind, Status
from anvilmq_broker.domain.queues.retention import HISTORY_MS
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
"""Set if the job explicitly chose the default attempt limit, or inherited a non-default one.

In these two cases, the value alone does not show whether the job set it. See
`Policy.own_max_attempts`.
"""
TIMEOUT_SOURCE: Final = 32
"""Set if the job explicitly chose the default attempt timeout, or inherited a non-default one."""
DEDUPLICATED: Final = 64
SUCCESSOR: Final = 128
"""The job is waiting for another job with the same deduplication ID to finish (keep-last mode)."""
RELATIVE_DELAY: Final = 256
"""The job is DATED because of its expiry time, but its due time is relative."""
RELATIVE_EXPIRY: Final = 512
"""The job is DATED because of its due time, but its expiry time is relative."""
ON_HOLD: Final = 1 << 13
"""The job is waiting for code that fits its checkpoints. Its reason is in `job_progress`."""
CALLED: Final = 1 << 15
"""The job's parent called it, and must be woken when it finishes."""
DURABLE: Final = 1 << 20
"""The job has checkpoints or signals."""
COMPENSATES: Final = 1 << 21
"""The job's handler runs again if the job is cancelled."""
COMPENSATING: Final = 1 << 22
"""The job has been cancelled, and is finishing its compensation."""
TIMED_OUT: Final = 1 << 23
"""The graph has passed its deadline, or the attempt its timeout."""
GRAPH_SHIFT: Final = 24
"""The position of the seven bits of `Job.graph_flags`."""
NO_BULK_COMPLETION: Final = (0xFFFF | COMPENSATING | TIMED_OUT | 0xF << GRAPH_SHIFT) & ~(
    DATED | RELATIVE_DELAY | RELATIVE_EXPIRY | SINGLETON | NODE | ATTEMPTS_SOURCE | TIMEOUT_SOURCE
)
"""The bits that exclude a job from bulk completion."""

SQL_CONSTANTS: Final[dict[str, int]] = {
    **State.__members__,
    "BLOCK_PARENT": ChildFailure.BLOCK_PARENT,
    "FAIL_PARENT": ChildFailure.FAIL_PARENT,
    "REASON_ATTEMPT_TIMEOUT": FinishReason.ATTEMPT_TIMEOUT,
    "REASON_CANCEL_REQUESTED": FinishReason.CANCEL_REQUESTED,
    "REASON_COMPLETED": FinishReason.COMPLETED,
    "REASON_DEPENDENCY_FAILED": FinishReason.DEPENDENCY_FAILED,
    "REASON_STALLED": FinishReason.STALLED,
    "SETTLE_COMPLETE": SettleOutcome.COMPLETE,
    "SETTLE_FAIL": SettleOutcome.FAIL,
    "SETTLE_RELEASE": SettleOutcome.RELEASE,
    "SETTLE_SUSPEND": SettleOutcome.SUSPEND,
    "STATUS_PENDING": Status.PENDING,
    "KIND_STEP_FAILURE": Kind.STEP_FAILURE,
    "KIND_CALL": Kind.CALL,
    "KIND_MESSAGE": Kind.MESSAGE,
    "KIND_SIGNAL": Kind.SIGNAL,
    "NO_DEADLINE": NO_DEADLINE_MS,
    "HISTORY_MS": HISTORY_MS,
    "FLAG_DATED": DATED,
    "FLAG_RELATIVE_DELAY": RELATIVE_DELAY,
    "FLAG_RELATIVE_EXPIRY": RELATIVE_EXPIRY,
    "FLAG_COMPENSATES": COMPENSATES,
    "FLAG_DURABLE": DURABLE,
    "FLAG_IN_GRAPH": IN_GRAPH << GRAPH_SHIFT,
    "FLAG_HELD": HELD << GRAPH_SHIFT,
    "FLAG_CONTROL_NODE": CONTROL_NODE << GRAPH_SHIFT,
    "FLAG_CLEANING": CLEANING << GRAPH_SHIFT,
    "FLAG_CLEANUP": CLEANUP << GRAPH_SHIFT,
    "FLAG_OWNER": OWNER << GRAPH_SHIFT,
    "FLAGS_UNOPENED_OWNER": (OWNER | UNRESOLVED) << GRAPH_SHIFT,
    "FLAG_CALLED": CALLED,
    "FLAG_OWN_RETENTION": OWN_RETENTION,
    "FLAG_SUCCESSOR": SUCCESSOR,
    "FLAGS_NO_BULK_COMPLETION": NO_BULK_COMPLETION,
}
"""Names that the statement loader replaces with literals. A bound parameter could not use a partial
index.
"""

_IN_RANGE_INDEX: Final = "ready_at IS NOT NULL AND priority >= 128"
PRIORITY_LEVELS: Final = {
    "priority": {
        "BUCKET": "priority",
        "BUCKET_INDEX": "jobs_line",
        "IS_INDEXED": "ready_at IS NOT NULL",
    },
    "block": {
        "BUCKET": "priority / 128",
        "BUCKET_INDEX": "jobs_line_by_block",
        "IS_INDEXED": _IN_RANGE_INDEX,
    },
    "region": {
        "BUCKET": "priority / 16384",
        "BUCKET_INDEX": "jobs_line_by_region",
        "IS_INDEXED": _IN_RANGE_INDEX,
    },
}
"""The indexes of queued jobs, and the names that the loader replaces in a statement for each. See
ready_queue.py.
"""

# Upper bounds for keyset pagination.
MAX_TEXT: Final = "\U0010ffff"
MAX_JOB_NUMBER: Final = (1 << 53) - 1

_COUNTERS_PER_QUEUE: Final = 16


def count_key(queue_id: int, counter: int) -> int:
    """Return the ID of a row in the `counts` table, also called a (queue, state) key.

    `counter` selects one of the queue's counters. It is a job state, or the result of `own_counter`
    or `pinned_counter`.
    """
    return queue_id * _COUNTERS_PER_QUEUE + counter


def keys_of_queue(queue_id: int) -> range:
    """Return all (queue, state) keys of a queue."""
    return range(count_key(queue_id, 0), count_key(queue_id + 1, 0))


def queue_of(key: int) -> int:
    """Return the queue ID of a (queue, state) key."""
    return key // _COUNTERS_PER_QUEUE


def counter_of(key: int) -> int:
    """Return the counter index that was passed to `count_key`, which is usually a job state."""
    return key % _COUNTERS_PER_QUEUE


def own_counter(state: int) -> int:
    """Return the counter index for finished jobs that override their queue's retention.

    Jobs that are counted under `pinned_counter` are excluded.
    """
    return state + 8


def pinned_counter(state: int) -> int:
    """Return the counter index for finished jobs that are kept past their retention because a
    parent needs them.
    """
    return state + 3
