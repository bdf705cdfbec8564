"""Messages for configuring, pausing and inspecting queues."""

import msgspec

from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.common import Blocked, JobRef, Value
from anvilmq_broker.domain.messages.owners import Owner
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.queues.rate_limit import RateLimit
from anvilmq_broker.domain.queues.sliding_window import Window
from anvilmq_broker.domain.state import UpsertOutcome


class QueueSettings(Value, frozen=True):
    """A queue's configuration. The fields correspond to QueueConfig in the gRPC API."""

    max_active: int = 0
    rate_limit: RateLimit = RateLimit()
    group_concurrency: int = 1
    group_rate_limit: RateLimit = RateLimit()
    on_group_failure: int = 1
    ordering_delay_ms: int = 0
    defaults: PolicyPatch = PolicyPatch()
    max_completed: int | None = None
    max_failed: int = retention.DEFAULT.max_failed
    max_jobs: int = 0
    dead_letter_queue: str = ""
    dead_letter_job: str = ""
    dead_letter_expired: bool = False


class QueueControls(Value, frozen=True):
    """A queue's settings, together with its owner and the state of its pauses and rate limits.

    Attributes:
        paused_at_ms: When the queue was paused manually.
        declared_pause_at_ms: When a manifest paused the queue. The two pauses are separate, so that
            applying a manifest never ends a manual pause.
        limited_until_ms: The end of a temporary limit that was set with RateLimitFor.
        obliterated: Whether the queue is hidden while it has no jobs. A pruning pass deletes its
            row once it holds nothing.
        recent_starts: The starts that count towards rate limits, with one entry for each window
            length.
        is_released: Whether the settings are those of a resource that has been deleted.
        worker_limits: The rate limits that connected workers declare. They are not stored.
    """

    settings: QueueSettings = QueueSettings()
    revision: int = 1
    owner: Owner | None = None
    paused_at_ms: int | None = None
    pause_reason: str = ""
    declared_pause_at_ms: int | None = None
    limited_until_ms: int = 0
    obliterated: bool = False
    recent_starts: tuple[Window, ...] = ()
    is_released: bool = False
    worker_limits: tuple[RateLimit, ...] = ()

    @property
    def paused(self) -> bool:
        """Whether either kind of pause is in effect."""
        return self.paused_at_ms is not None or self.declared_pause_at_ms is not None


class QueueMetricPoint(Value, frozen=True):
    """A queue's activity during the step that begins at `at_ms`."""

    at_ms: int
    added: int
    completed: int
    failed: int
    wait_p95_ms: int
    run_p95_ms: int
    failed_attempts: int = 0
    backlog: int = 0


class GroupWait(Value, frozen=True):
    """How long a due job has waited behind its group, and the job that holds the group."""

    group_id: str
    age_ms: int
    holder: JobRef


class SlotWait(Value, frozen=True):
    """A run that is waiting for a concurrency slot."""

    job: JobRef
    since_ms: int


class FailureSource(Value, frozen=True):
    """A queue's recently failed jobs that were started in the same way.

    Attributes:
        is_direct: Whether the template's runs were started by neither a scheduler nor a FlowRun.
    """

    scheduler: str
    template: str
    is_direct: bool
    first_at_ms: int
    last_at_ms: int


class QueueRecord(Value, frozen=True):
    """A queue's controls and current activity.

    Attributes:
        counts: Number of jobs in each state.
        totals: Number of jobs added, completed and failed since the engine started, if the queue
            has its own metrics.
    """

    name: str
    controls: QueueControls
    counts: dict[int, int] = {}
    oldest_waiting_age_ms: int = 0
    rate_limited_until_ms: int = 0
    groups: int = 0
    blocked_groups: int = 0
    halted_groups: int = 0
    workers: int = 0
    totals: tuple[int, int, int] | None = None
    retrying: int = 0
    retrying_is_capped: bool = False
    recent: QueueMetricPoint | None = None
    prioritized: int = 0
    blocked: Blocked | None = None
    group_wait: GroupWait | None = None
    recent_failures: tuple[FailureSource, ...] | None = None
    slot_wait: SlotWait | None = None


class UpdateQueue(msgspec.Struct, frozen=True, array_like=True, tag=800):
    """Change the settings named in `fields`, and pause or resume the queue if `paused` is set.
    Returns QueueChanged.

    Attributes:
        dead_letter_queues: Patterns of the other queues to which the caller may send dead
            letters, or None for all.
    """

    queue: str
    settings: QueueSettings = QueueSettings()
    fields: list[str] = []
    paused: bool | None = None
    pause_reason: str = ""
    if_revision: int = 0
    must_exist: bool = False
    dead_letter_queues: list[str] | None = None


class ApplyQueue(msgspec.Struct, frozen=True, array_like=True, tag=801):
    """Replace all settings with those of a manifest. Returns QueueChanged."""

    queue: str
    settings: QueueSettings
    paused: bool = False
    owner: Owner | None = None
    adopt: bool = False
    dry_run: bool = False


class ResetQueue(msgspec.Struct, frozen=True, array_like=True, tag=802):
    """Restore the default settings and remove the owner. Returns QueueChanged."""

    queue: str
    owner: Owner | None = None


class LimitQueue(msgspec.Struct, frozen=True, array_like=True, tag=803):
    """Stop jobs from starting for a while. Returns QueueChanged."""

    queue: str
    duration_ms: int
    reset_worker_limits: bool = False


class QueueChanged(msgspec.Struct, frozen=True, array_like=True, tag=804):
    """A queue's controls after a command."""

    controls: QueueControls
    outcome: UpsertOutcome


class GetQueue(msgspec.Struct, frozen=True, array_like=True, tag=805):
    """Look up a queue. Returns a QueuePage with one entry."""

    queue: str
    count_due_as_waiting: bool = False
    count_prioritized: bool = False


class ListQueues(msgspec.Struct, frozen=True, array_like=True, tag=806):
    """List queues by name. Returns QueuePage."""

    name_prefix: str = ""
    limit: int = 100
    after: str = ""
    allowed: list[str] | None = None
    count_due_as_waiting: bool = False
    names_only: bool = False
    include_failures: bool = False


class QueuePage(msgspec.Struct, frozen=True, array_like=True, tag=807):
    """A page of queues. With `names_only`, it has `names` instead of `queues`."""

    queues: list[QueueRecord]
    next: str = ""
    names: list[str] = []


class GetQueueMetrics(msgspec.Struct, frozen=True, array_like=True, tag=808):
    """Summarize a queue's recent activity. Returns QueueMetrics."""

    queue: str
    start_at_ms: int = 0
    end_at_ms: int = 0
    step_ms: int = 60_000


class QueueMetrics(msgspec.Struct, frozen=True, array_like=True, tag=809):
    """One point per step, oldest first."""

    points: list[QueueMetricPoint]
