"""Rejects or postpones commands while the volume is full or the broker is in maintenance mode."""

from collections.abc import Callable
from typing import Final

import msgspec

from anvilmq_broker.domain.commands import Command
from anvilmq_broker.domain.errors import DISK_FULL, STORAGE_FULL_RETRY_AFTER_MS, Rejection
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch, UpdateJob
from anvilmq_broker.domain.messages.attempts import Claim, Report, Settle
from anvilmq_broker.domain.messages.checkpoints import SaveSteps
from anvilmq_broker.domain.messages.flows import AddFlows, MergeFlow
from anvilmq_broker.domain.messages.jobs import DeleteJob
from anvilmq_broker.domain.messages.maintenance import FollowClock, Prune, Reap, Trim
from anvilmq_broker.domain.messages.repairs import RepairScheduler
from anvilmq_broker.domain.messages.schedulers import (
    FireDue,
    ReanchorSchedulers,
    TriggerScheduler,
    UpsertScheduler,
)
from anvilmq_broker.domain.messages.templates import RunTemplate, UpsertTemplate
from anvilmq_broker.engine.iteration import Item, Iteration
from anvilmq_broker.ipc import link

RETRY_WRITES_MS: Final = 1_000
"""How long to wait before writing again to a volume that is completely full."""
RETRY_AFTER_DELETION_MS: Final = 20
"""The same after a deletion, which may have freed enough space or be followed by another."""
MAX_POSTPONED_BYTES: Final = 5 << 20
"""Limits the workers' commands that the engine keeps while the volume is full.

It is below an iteration's input limit, so that reads and deletions still arrive.
"""
_LOW_SPACE: Final = Rejection(
    "STORAGE_FULL",
    "not enough disk space for new jobs; delete jobs or expand the volume",
    retry_after_ms=STORAGE_FULL_RETRY_AFTER_MS,
)
_CREATES_JOBS: Final = (
    AddJobs,
    AddFlows,
    MergeFlow,
    RunTemplate,
    TriggerScheduler,
)
_NEEDS_SPACE: Final = (*_CREATES_JOBS, UpsertTemplate, UpsertScheduler, RepairScheduler, FireDue)
_DELETING_ACTIONS: Final = frozenset(
    {BulkAction.DELETE, BulkAction.DRAIN, BulkAction.CLEAN, BulkAction.OBLITERATE}
)
_MUST_NOT_BE_LOST: Final = (
    Settle,
    SaveSteps,
    Report,
    Reap,
    FollowClock,
    ReanchorSchedulers,
)
"""Commands to postpone rather than reject, because workers and timers do not send them again."""


def reject_adds(iteration: Iteration, items: list[Item]) -> list[Item]:
    """Reject client commands that need disk space, skip scheduled runs, and return the rest."""
    return _reject(iteration, items, _needs_space, _LOW_SPACE)


def _needs_space(command: Command) -> bool:
    return (
        bool(command.data) if isinstance(command, UpdateJob) else isinstance(command, _NEEDS_SPACE)
    )


def reject_writes(iteration: Iteration, items: list[Item]) -> list[Item]:
    """Reject commands because nothing can be written, and return those to postpone instead."""
    return _reject(
        iteration, items, lambda command: not isinstance(command, _MUST_NOT_BE_LOST), DISK_FULL
    )


def split_deletions(items: list[Item]) -> tuple[list[Item], list[Item]]:
    """Return the commands that delete jobs, with those of clients first, and the other commands."""
    deletions = [item for item in items if _deletes(item.command)]
    deletions.sort(key=lambda item: item.peer is None)
    return deletions, [item for item in items if not _deletes(item.command)]


def _deletes(command: Command) -> bool:
    if isinstance(command, BulkBatch):
        return command.action in _DELETING_ACTIONS
    return isinstance(command, DeleteJob | Prune | Trim)


def reject_for_maintenance(iteration: Iteration, items: list[Item], reason: str) -> list[Item]:
    """Reject adds and claims, and return the remaining items."""
    detail = f" ({reason})" if reason else ""
    message = (
        f"the broker is in maintenance mode{detail}; wait, or run `anvilmq admin maintenance off`"
    )
    rejection = Rejection("MAINTENANCE", message, retry_after_ms=1_000)
    return _reject(iteration, items, _adds_or_claims_jobs, rejection)


def _adds_or_claims_jobs(command: object) -> bool:
    if isinstance(command, UpsertScheduler):
        return bool(command.run_key)
    return isinstance(command, (*_CREATES_JOBS, Claim, FireDue))


def _reject(
    iteration: Iteration,
    items: list[Item],
    matches: Callable[[Command], bool],
    rejection: Rejection,
) -> list[Item]:
    kept = []
    for item in items:
        if not matches(item.command):
            kept.append(item)
        elif item.peer is not None:
            iteration.responses.append((item.peer, item.call, rejection))
    return kept


class Postponed:
    """Unacknowledged commands that are waiting for the database to become writable.

    Attributes:
        since_ms: The monotonic time at which writing stopped.
        until_ms: The earliest monotonic time at which to write again.
        bytes: The size of the commands. It counts towards each iteration's input limit, which keeps
            it bounded.
    """

    def __init__(self, since_ms: float) -> None:
        self.since_ms = since_ms
        self.until_ms = since_ms
        self.items: list[Item] = []
        self.reaped: list[str] = []
        self.bytes = 0
        self._is_disk_full = False
        self._has_returned = False

    def wait_for_space(self, until_ms: float) -> None:
        """Record that the volume is full, which can last indefinitely, and when to write again."""
        self._is_disk_full = True
        self.until_ms = until_ms

    def add(self, iteration: Iteration, items: list[Item]) -> None:
        """Keep these commands. On a full disk, return workers' excess ones to their gateways."""
        for item in items:
            size = len(msgspec.msgpack.encode(item.command))
            if (
                self._is_disk_full
                and item.peer is not None
                and type(item.command) in link.WORKER_WRITES
            ):
                # Once one has been returned, a later one must not overtake it.
                self._has_returned |= self.bytes + size > MAX_POSTPONED_BYTES
                if self._has_returned:
                    iteration.responses.append((item.peer, item.call, DISK_FULL))
                    continue
            self.items.append(item)
            self.bytes += size
