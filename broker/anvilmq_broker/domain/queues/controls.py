"""Rules for changing a queue's settings, pauses and owner (rules 4.1 and 6.7)."""

from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import ownership, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.queues import (
    ApplyQueue,
    QueueControls,
    QueueSettings,
    ResetQueue,
    UpdateQueue,
)
from anvilmq_broker.domain.queues import dead_letters, retention

DEFAULT: Final = QueueControls()


def update(current: QueueControls, command: UpdateQueue, now_ms: int) -> QueueControls | Rejection:
    """Change the settings listed in `command.fields`, and pause or resume the queue if requested.

    If a manifest owns the queue, a request to change its settings is rejected. Pausing and resuming
    are still allowed, except for ending a pause that the manifest itself declares.
    """
    if command.if_revision and command.if_revision != current.revision:
        return rejections.queue_revision_mismatch(command.queue, current.revision)
    ends_declared_pause = command.paused is False and current.declared_pause_at_ms is not None
    if current.owner and (command.fields or ends_declared_pause):
        return rejections.owned_by_crd(command.queue, current.owner, "edit", "queue")
    changes = {field: getattr(command.settings, field) for field in command.fields}
    updated = replace(current, settings=replace(current.settings, **changes))
    if changes:
        updated = replace(updated, is_released=False)
    if rejection := dead_letters.check(command.queue, updated.settings):
        return rejection
    rejection = dead_letters.check_access(
        command.queue, current.settings, updated.settings, command.dead_letter_queues
    )
    if rejection:
        return rejection
    if command.paused is None:
        return updated
    if command.paused:
        return pause(updated, command.pause_reason, now_ms)
    return replace(updated, paused_at_ms=None, pause_reason="", declared_pause_at_ms=None)


def pause(current: QueueControls, reason: str, now_ms: int) -> QueueControls:
    """Pause a queue manually. Pausing it again can only change the reason."""
    return replace(
        current,
        paused_at_ms=current.paused_at_ms or now_ms,
        pause_reason=reason or current.pause_reason,
    )


def apply(current: QueueControls, command: ApplyQueue, now_ms: int) -> QueueControls | Rejection:
    """Replace everything that a manifest declares. Manual pauses and temporary limits remain."""
    if rejection := dead_letters.check(command.queue, command.settings):
        return rejection
    # A manifest can take over a queue without `command.adopt` if nobody's own settings would be
    # lost. This is common, because adding a job creates its queue with the default settings.
    loses_nothing = current.is_released or current.settings in (DEFAULT.settings, command.settings)
    adopt = command.adopt or loses_nothing
    if command.owner and not current.owner and not adopt:
        return rejections.queue_has_settings(command.queue)
    rejection = ownership.check_upsert(
        "queue", command.queue, current.owner, command.owner, adopt=adopt
    )
    if rejection:
        return replace(rejection, field="queue") if rejection.field else rejection
    paused_at_ms = None
    if command.paused:
        # A queue that the manifest has already paused keeps the time of that pause.
        paused_at_ms = current.declared_pause_at_ms or now_ms
    return replace(
        current,
        settings=command.settings,
        owner=command.owner,
        declared_pause_at_ms=paused_at_ms,
        is_released=False,
    )


def reset(current: QueueControls, command: ResetQueue) -> QueueControls | Rejection:
    """Remove everything that a manifest can declare. A former owner's request changes nothing."""
    if rejection := ownership.check_delete("queue", command.queue, current.owner, command.owner):
        return rejection
    if command.owner and not ownership.is_owner(current.owner, command.owner):
        return current
    return replace(current, settings=DEFAULT.settings, owner=None, declared_pause_at_ms=None)


def job_defaults(settings: QueueSettings) -> PolicyPatch | None:
    """Return the options to copy to new jobs. Retention is left out, so that changing it affects
    existing jobs.
    """
    defaults = replace(settings.defaults, retain_completed_ms=None, retain_failed_ms=None)
    return None if defaults == DEFAULT.settings.defaults else defaults


def max_completed(settings: QueueSettings) -> int:
    """Return how many completed jobs the queue keeps, or 0 if there is no limit."""
    return retention.DEFAULT_COUNT if settings.max_completed is None else settings.max_completed


def retention_rules(settings: QueueSettings) -> retention.QueueRules:
    """Return the retention for jobs that do not set their own."""
    completed_ms, failed_ms = (
        settings.defaults.retain_completed_ms,
        settings.defaults.retain_failed_ms,
    )
    return retention.QueueRules(
        max_completed(settings),
        settings.max_failed,
        retention.DEFAULT.completed_ms if completed_ms is None else completed_ms,
        retention.DEFAULT.failed_ms if failed_ms is None else failed_ms,
        is_completed_ms_set=completed_ms is not None,
        is_failed_ms_set=failed_ms is not None,
        is_max_completed_set=settings.max_completed is not None,
    )
