"""Stops a new retention time from deleting jobs by lowering the queue's default count."""

from __future__ import annotations

from typing import Final

from anvilmq_cli import exits
from anvilmq_proto.v1.queue_service_pb2 import Queue, QueueConfig

DEFAULT_COUNT: Final = 1_000_000
SMALL_COUNT: Final = 10_000
"""The default count of a queue that has a retention time (rule 1.12)."""


def check(current: Queue, changes: QueueConfig) -> None:
    """Ask for a count if the queue's first retention time would delete jobs for lack of one."""
    had_time = current.config.defaults.HasField("retain_completed_ms")
    gets_time = changes.defaults.HasField("retain_completed_ms") and not had_time
    has_count = changes.HasField("max_completed") or current.config.max_completed != DEFAULT_COUNT
    completed = current.counts.completed
    if gets_time and not has_count and completed > SMALL_COUNT:
        raise exits.UsageError(
            "--retain-completed",
            f"a queue with only a time keeps {SMALL_COUNT:,} completed jobs, and this one has "
            f"{completed:,}. Add --max-completed {DEFAULT_COUNT} to keep them, or "
            f"--max-completed {SMALL_COUNT} to delete the older ones",
        )
