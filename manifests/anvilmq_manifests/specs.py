"""Typed versions of the `spec` section of JobScheduler, FlowTemplate and Queue manifests.

The CRDs document the individual fields. Unknown fields are ignored here so that the operator
tolerates a newer CRD.
"""

from __future__ import annotations

import re
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import UNSET, Meta

_MAX_SECONDS: Final = 100 * 365 * 86_400
PARAMETER: Final = re.compile(r"\$\(params\.(\w+)\)")

Seconds = Annotated[int, Meta(ge=0, le=_MAX_SECONDS)]
PositiveSeconds = Annotated[int, Meta(ge=1, le=_MAX_SECONDS)]
Count = Annotated[int, Meta(ge=0, le=2**53 - 1)]
BackoffSeconds = Annotated[int, Meta(ge=0, le=604_800)]


class ManifestError(ValueError):
    """A manifest is invalid. The message starts with the path of the offending field, if there is
    one.
    """


class _Spec(msgspec.Struct, frozen=True, rename="camel"):
    pass


class Backoff(_Spec, frozen=True):
    """The delay between attempts."""

    type: Literal["Fixed", "Exponential"] = "Exponential"
    delay_seconds: BackoffSeconds | None = None
    max_delay_seconds: BackoffSeconds | None = None
    jitter_percent: Annotated[int, Meta(ge=0, le=100)] | None = None


class JobPolicy(_Spec, frozen=True, kw_only=True):
    """The retry and timeout options that both jobs and queues can set."""

    max_attempts: Annotated[int, Meta(ge=1, le=1_000)] | None = None
    backoff: Backoff | None = None
    lease_seconds: Annotated[int, Meta(ge=1, le=3_600)] | None = None
    attempt_timeout_seconds: Seconds | None = None
    max_stalled: Annotated[int, Meta(ge=0, le=100)] | None = None


class PodHistory(_Spec, frozen=True):
    """How many finished pods to keep, and for how long."""

    succeeded: Annotated[int, Meta(ge=0, le=1_000)] = 3
    failed: Annotated[int, Meta(ge=0, le=1_000)] = 1
    ttl_seconds: Seconds | None = None


class MemoryGrowth(_Spec, frozen=True):
    """How much more memory a container gets after an out-of-memory kill."""

    max: str
    factor_percent: Annotated[int, Meta(ge=110, le=1_000)] = 200


class History(_Spec, frozen=True):
    """How many finished runs to keep."""

    completed: Annotated[int, Meta(ge=0, le=100_000)] = 20
    failed: Annotated[int, Meta(ge=0, le=100_000)] = 20


class JobTemplate(JobPolicy, frozen=True):
    """The job that a schedule or flow node creates. Unset policy fields use the queue's
    defaults.
    """

    queue: str = ""
    name: str = ""
    data: Any = UNSET
    data_json: str | None = msgspec.field(default=None, name="dataJSON")
    headers: dict[str, str] = msgspec.field(default_factory=dict)
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    priority: Annotated[int, Meta(ge=0, le=2_097_151)] = 0
    delay_seconds: Seconds = 0
    expires_after_seconds: PositiveSeconds = 0
    group_id: str = ""
    custom_id: str = ""
    ttl_seconds_after_finished: Seconds | None = None
    pod: dict[str, Any] | None = None
    http: dict[str, Any] | None = None
    permanent_exit_codes: list[Annotated[int, Meta(ge=1, le=255)]] | None = None
    start_timeout_seconds: Seconds | None = None
    active_deadline_seconds: PositiveSeconds | None = None
    max_disruptions: Annotated[int, Meta(ge=0, le=999)] | None = None
    lost_pod_timeout_seconds: Seconds | None = None
    memory_growth: MemoryGrowth | None = None
    pod_history: PodHistory | None = None
    result_from: Literal["TerminationMessage", "LastLine", "LastLineText", "Fields"] | None = None
    workspace: bool | None = None

    @property
    def has_handler(self) -> bool:
        """Whether the job has its own pod or HTTP request instead of a queue and a name."""
        return self.pod is not None or self.http is not None


class TemplateRef(_Spec, frozen=True):
    """A reference to a flow template."""

    name: str


class FlowTarget(_Spec, frozen=True):
    """The flow template that a schedule runs, and its parameter values."""

    template_ref: TemplateRef
    params: dict[str, Any] = msgspec.field(default_factory=dict)


class Dependency(_Spec, frozen=True):
    """A scheduler that another one runs after."""

    scheduler: str
    require: Literal["All", "Latest"] = "All"


class SchedulerSpec(_Spec, frozen=True):
    """The spec of a JobScheduler."""

    schedule: str | None = None
    schedules: Annotated[list[str], Meta(min_length=1, max_length=20)] | None = None
    every_weeks: Annotated[int, Meta(ge=1, le=52)] = 0
    exclude_dates: list[str] = msgspec.field(default_factory=list)
    business_day: Annotated[int, Meta(ge=-23, le=23)] | None = None
    every_seconds: PositiveSeconds | None = None
    offset_seconds: Seconds = 0
    time_zone: str = ""
    start_time: str | None = None
    end_time: str | None = None
    limit: Annotated[int, Meta(ge=1)] = 0
    jitter_seconds: Seconds = 0
    suspend: bool | None = None
    concurrency_policy: Literal["Allow", "Forbid", "Replace", "Coalesce"] = "Allow"
    starting_deadline_seconds: PositiveSeconds = 0
    catch_up_policy: Literal["Latest", "None", "All"] = "Latest"
    max_catch_up_runs: Annotated[int, Meta(ge=1, le=1_000)] | None = None
    job_template: JobTemplate | None = None
    flow: FlowTarget | None = None
    deletion_policy: Literal["Delete", "Retain"] = "Delete"
    overdue_after_seconds: PositiveSeconds = 0
    waiting_runs: Literal["All", "Latest"] | None = None
    history: History | None = None
    after: Annotated[list[Dependency], Meta(max_length=20)] = msgspec.field(default_factory=list)


class Param(_Spec, frozen=True):
    """A template parameter. It is required unless it has a default."""

    name: str
    type: Literal["String", "Integer", "Number", "Boolean", "Object", "Array"] = "String"
    default: Any = UNSET
    enum: list[Any] = msgspec.field(default_factory=list)
    description: str = ""


class Node(_Spec, frozen=True):
    """One job in a flow. Every node except the root names the parent that waits for it."""

    name: str
    job: JobTemplate
    parent: str | None = None
    on_failure: Literal["Ignore", "FailParent", "ContinueParent", "BlockParent"] | None = None


class When(_Spec, frozen=True):
    """A condition that compares a value with a list or with bounds, or a list of such
    conditions.
    """

    value: Any = UNSET
    is_in: list[Any] = msgspec.field(default_factory=list, name="in")
    not_in: list[Any] = msgspec.field(default_factory=list)
    greater_than: Any = UNSET
    less_than: Any = UNSET
    all: list[When] = msgspec.field(default_factory=list)
    any: list[When] = msgspec.field(default_factory=list)


class Signal(_Spec, frozen=True):
    """The options of a step that waits for a signal."""

    timeout_seconds: PositiveSeconds = 0


class StepTemplate(_Spec, frozen=True):
    """The template that a step runs."""

    name: str
    params: dict[str, Any] = msgspec.field(default_factory=dict)


class StepSpec(_Spec, frozen=True):
    """One step of a graph."""

    name: str
    job: JobTemplate | None = None
    signal: Signal | None = None
    depends_on: list[str] = msgspec.field(default_factory=list)
    run_if: Literal["Succeeded", "Failed", "Finished"] | None = None
    when: When | None = None
    optional: bool = False
    for_each: Any = UNSET
    parallelism: Annotated[int, Meta(ge=1, le=1_000_000)] = 0
    template: StepTemplate | None = None
    max_failures: Annotated[int, Meta(ge=0, le=1_000_000)] | None = None


class Workspace(_Spec, frozen=True):
    """The volume that the pods of a run share."""

    size: str = ""
    storage_class_name: str | None = None
    access_mode: Literal["ReadWriteOnce", "ReadWriteMany"] = "ReadWriteOnce"
    mount_path: str = "/workspace"
    keep_failed_seconds: Seconds = 86_400
    private: bool = False

    def __post_init__(self) -> None:
        if self.private and not self.size:
            raise ValueError("a private workspace needs a size; set size")


class Concurrency(_Spec, frozen=True):
    """The limit on the concurrent runs of a template."""

    limit: Annotated[int, Meta(ge=1, le=1_000)] = 1
    key: str = ""
    name: str = ""
    timeout_seconds: PositiveSeconds = 0


NameList = Literal[
    "images", "secrets", "configMaps", "claims", "serviceAccounts", "nodes", "labels"
]


class TemplateSpec(_Spec, frozen=True):
    """The spec of a FlowTemplate, which has either steps or nodes. Parent nodes are listed before
    their children.
    """

    nodes: list[Node] = msgspec.field(default_factory=list)
    params: list[Param] = msgspec.field(default_factory=list)
    deletion_policy: Literal["Delete", "Retain"] = "Delete"
    steps: list[StepSpec] = msgspec.field(default_factory=list)
    finally_steps: list[StepSpec] = msgspec.field(default_factory=list, name="finally")
    timeout_seconds: PositiveSeconds = 0
    finally_timeout_seconds: PositiveSeconds = 0
    update_policy: Literal["AllRuns", "NewRuns"] = "NewRuns"
    workspace: Workspace | None = None
    pod_defaults: dict[str, Any] | None = None
    result: Any = UNSET
    version: str = ""
    concurrency: Concurrency | None = None
    allowed_names: dict[NameList, list[str]] = msgspec.field(default_factory=dict)

    @property
    def steps_by_field(self) -> dict[str, StepSpec]:
        """Every step, including the clean-up steps, by its path in the manifest."""
        lists = {"steps": self.steps, "finally": self.finally_steps}
        return {
            f"{field}[{index}]": step
            for field, steps in lists.items()
            for index, step in enumerate(steps)
        }


class RateLimit(_Spec, frozen=True):
    """The maximum number of jobs that can start per window."""

    max: Annotated[int, Meta(ge=1, le=100_000_000)]
    window_seconds: Annotated[int, Meta(ge=1, le=86_400)]
    strict: bool = False


class GroupRateLimit(_Spec, frozen=True):
    """The maximum number of a group's jobs that can start per window."""

    max: Annotated[int, Meta(ge=1, le=100_000_000)]
    window_seconds: Annotated[int, Meta(ge=1, le=86_400)] | None = None
    window_milliseconds: Annotated[int, Meta(ge=1, le=86_400_000)] | None = None
    strict: bool = False


class GroupSettings(_Spec, frozen=True):
    """Settings that apply to each group in a queue."""

    concurrency: Annotated[int, Meta(ge=1, le=10_000)] | None = None
    rate_limit: GroupRateLimit | None = None
    on_failure: Literal["Continue", "Halt"] = "Continue"
    ordering_delay_milliseconds: Annotated[int, Meta(ge=0, le=_MAX_SECONDS * 1_000)] = 0


class JobDefaults(JobPolicy, frozen=True):
    """Options for new jobs that do not set their own."""

    max_starts: Annotated[int, Meta(ge=1, le=10_000)] | None = None
    receipt_ttl_seconds: Seconds | None = msgspec.field(default=None, name="receiptTTLSeconds")


class Retention(_Spec, frozen=True):
    """How many finished jobs a queue keeps, and for how long."""

    completed_seconds: Seconds | None = None
    failed_seconds: Seconds | None = None
    max_completed: Count | None = None
    max_failed: Count | None = None


class DeadLetter(_Spec, frozen=True):
    """The dead letter that a queue adds when a job fails permanently."""

    queue: str | None = None
    job: str | None = None
    expired: bool | None = None


class QueueSpec(_Spec, frozen=True):
    """The spec of a Queue."""

    queue_name: str | None = None
    paused: bool = False
    max_active: Annotated[int, Meta(ge=0, le=1_000_000)] = 0
    max_jobs: Count = 0
    rate_limit: RateLimit | None = None
    groups: GroupSettings = GroupSettings()
    job_defaults: JobDefaults = JobDefaults()
    retention: Retention = Retention()
    dead_letter: DeadLetter = DeadLetter()
    deletion_policy: Literal["Delete", "Retain"] = "Delete"
