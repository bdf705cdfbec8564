from anvilmq_proto.v1 import types_pb2 as _types_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class InterruptCause(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    INTERRUPT_CAUSE_UNSPECIFIED: _ClassVar[InterruptCause]
    INTERRUPT_CAUSE_CANCEL_REQUESTED: _ClassVar[InterruptCause]
    INTERRUPT_CAUSE_LEASE_LOST: _ClassVar[InterruptCause]
    INTERRUPT_CAUSE_ATTEMPT_TIMEOUT: _ClassVar[InterruptCause]
    INTERRUPT_CAUSE_CHILD_FAILED: _ClassVar[InterruptCause]
    INTERRUPT_CAUSE_REMOVED: _ClassVar[InterruptCause]

class SettleOutcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SETTLE_OUTCOME_UNSPECIFIED: _ClassVar[SettleOutcome]
    SETTLE_OUTCOME_COMPLETE: _ClassVar[SettleOutcome]
    SETTLE_OUTCOME_FAIL: _ClassVar[SettleOutcome]
    SETTLE_OUTCOME_RELEASE: _ClassVar[SettleOutcome]
    SETTLE_OUTCOME_AWAIT_CHILDREN: _ClassVar[SettleOutcome]
    SETTLE_OUTCOME_SUSPEND: _ClassVar[SettleOutcome]
INTERRUPT_CAUSE_UNSPECIFIED: InterruptCause
INTERRUPT_CAUSE_CANCEL_REQUESTED: InterruptCause
INTERRUPT_CAUSE_LEASE_LOST: InterruptCause
INTERRUPT_CAUSE_ATTEMPT_TIMEOUT: InterruptCause
INTERRUPT_CAUSE_CHILD_FAILED: InterruptCause
INTERRUPT_CAUSE_REMOVED: InterruptCause
SETTLE_OUTCOME_UNSPECIFIED: SettleOutcome
SETTLE_OUTCOME_COMPLETE: SettleOutcome
SETTLE_OUTCOME_FAIL: SettleOutcome
SETTLE_OUTCOME_RELEASE: SettleOutcome
SETTLE_OUTCOME_AWAIT_CHILDREN: SettleOutcome
SETTLE_OUTCOME_SUSPEND: SettleOutcome

class WorkRequest(_message.Message):
    __slots__ = ("open", "settle", "credits", "renew", "progress", "logs", "drain", "ping", "save", "reports", "without_restart_grace")
    class Open(_message.Message):
        __slots__ = ("worker", "pools", "resume", "max_frame_bytes", "supports_restart_grace", "reports_stopped_handlers")
        WORKER_FIELD_NUMBER: _ClassVar[int]
        POOLS_FIELD_NUMBER: _ClassVar[int]
        RESUME_FIELD_NUMBER: _ClassVar[int]
        MAX_FRAME_BYTES_FIELD_NUMBER: _ClassVar[int]
        SUPPORTS_RESTART_GRACE_FIELD_NUMBER: _ClassVar[int]
        REPORTS_STOPPED_HANDLERS_FIELD_NUMBER: _ClassVar[int]
        worker: WorkerIdentity
        pools: _containers.RepeatedCompositeFieldContainer[Pool]
        resume: _containers.RepeatedCompositeFieldContainer[_types_pb2.Lease]
        max_frame_bytes: int
        supports_restart_grace: bool
        reports_stopped_handlers: bool
        def __init__(self, worker: _Optional[_Union[WorkerIdentity, _Mapping]] = ..., pools: _Optional[_Iterable[_Union[Pool, _Mapping]]] = ..., resume: _Optional[_Iterable[_Union[_types_pb2.Lease, _Mapping]]] = ..., max_frame_bytes: _Optional[int] = ..., supports_restart_grace: _Optional[bool] = ..., reports_stopped_handlers: _Optional[bool] = ...) -> None: ...
    class Drain(_message.Message):
        __slots__ = ("pools", "stopping", "stops_in_ms")
        POOLS_FIELD_NUMBER: _ClassVar[int]
        STOPPING_FIELD_NUMBER: _ClassVar[int]
        STOPS_IN_MS_FIELD_NUMBER: _ClassVar[int]
        pools: _containers.RepeatedScalarFieldContainer[int]
        stopping: bool
        stops_in_ms: int
        def __init__(self, pools: _Optional[_Iterable[int]] = ..., stopping: _Optional[bool] = ..., stops_in_ms: _Optional[int] = ...) -> None: ...
    class Ping(_message.Message):
        __slots__ = ("at_ms",)
        AT_MS_FIELD_NUMBER: _ClassVar[int]
        at_ms: int
        def __init__(self, at_ms: _Optional[int] = ...) -> None: ...
    class Report(_message.Message):
        __slots__ = ("seq", "progress", "logs")
        SEQ_FIELD_NUMBER: _ClassVar[int]
        PROGRESS_FIELD_NUMBER: _ClassVar[int]
        LOGS_FIELD_NUMBER: _ClassVar[int]
        seq: int
        progress: ReportProgressRequest
        logs: AppendJobLogsRequest
        def __init__(self, seq: _Optional[int] = ..., progress: _Optional[_Union[ReportProgressRequest, _Mapping]] = ..., logs: _Optional[_Union[AppendJobLogsRequest, _Mapping]] = ...) -> None: ...
    OPEN_FIELD_NUMBER: _ClassVar[int]
    SETTLE_FIELD_NUMBER: _ClassVar[int]
    CREDITS_FIELD_NUMBER: _ClassVar[int]
    RENEW_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_FIELD_NUMBER: _ClassVar[int]
    LOGS_FIELD_NUMBER: _ClassVar[int]
    DRAIN_FIELD_NUMBER: _ClassVar[int]
    PING_FIELD_NUMBER: _ClassVar[int]
    SAVE_FIELD_NUMBER: _ClassVar[int]
    REPORTS_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_RESTART_GRACE_FIELD_NUMBER: _ClassVar[int]
    open: WorkRequest.Open
    settle: SettleJobsRequest
    credits: _containers.RepeatedCompositeFieldContainer[Credit]
    renew: RenewLeasesRequest
    progress: _containers.RepeatedCompositeFieldContainer[ReportProgressRequest]
    logs: _containers.RepeatedCompositeFieldContainer[AppendJobLogsRequest]
    drain: WorkRequest.Drain
    ping: WorkRequest.Ping
    save: SaveStepsRequest
    reports: _containers.RepeatedCompositeFieldContainer[WorkRequest.Report]
    without_restart_grace: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, open: _Optional[_Union[WorkRequest.Open, _Mapping]] = ..., settle: _Optional[_Union[SettleJobsRequest, _Mapping]] = ..., credits: _Optional[_Iterable[_Union[Credit, _Mapping]]] = ..., renew: _Optional[_Union[RenewLeasesRequest, _Mapping]] = ..., progress: _Optional[_Iterable[_Union[ReportProgressRequest, _Mapping]]] = ..., logs: _Optional[_Iterable[_Union[AppendJobLogsRequest, _Mapping]]] = ..., drain: _Optional[_Union[WorkRequest.Drain, _Mapping]] = ..., ping: _Optional[_Union[WorkRequest.Ping, _Mapping]] = ..., save: _Optional[_Union[SaveStepsRequest, _Mapping]] = ..., reports: _Optional[_Iterable[_Union[WorkRequest.Report, _Mapping]]] = ..., without_restart_grace: _Optional[_Iterable[str]] = ...) -> None: ...

class WorkResponse(_message.Message):
    __slots__ = ("opened", "settled", "deliveries", "renewed", "interrupts", "drained", "go_away", "pong", "failures", "stalls", "saved", "reported")
    class Opened(_message.Message):
        __slots__ = ("interrupts", "ping_every_ms", "max_frame_bytes", "broker_version")
        INTERRUPTS_FIELD_NUMBER: _ClassVar[int]
        PING_EVERY_MS_FIELD_NUMBER: _ClassVar[int]
        MAX_FRAME_BYTES_FIELD_NUMBER: _ClassVar[int]
        BROKER_VERSION_FIELD_NUMBER: _ClassVar[int]
        interrupts: _containers.RepeatedCompositeFieldContainer[Interrupt]
        ping_every_ms: int
        max_frame_bytes: int
        broker_version: str
        def __init__(self, interrupts: _Optional[_Iterable[_Union[Interrupt, _Mapping]]] = ..., ping_every_ms: _Optional[int] = ..., max_frame_bytes: _Optional[int] = ..., broker_version: _Optional[str] = ...) -> None: ...
    class Drained(_message.Message):
        __slots__ = ("pools",)
        POOLS_FIELD_NUMBER: _ClassVar[int]
        pools: _containers.RepeatedScalarFieldContainer[int]
        def __init__(self, pools: _Optional[_Iterable[int]] = ...) -> None: ...
    class GoAway(_message.Message):
        __slots__ = ("within_ms", "reason", "drain", "restart_grace_ms")
        WITHIN_MS_FIELD_NUMBER: _ClassVar[int]
        REASON_FIELD_NUMBER: _ClassVar[int]
        DRAIN_FIELD_NUMBER: _ClassVar[int]
        RESTART_GRACE_MS_FIELD_NUMBER: _ClassVar[int]
        within_ms: int
        reason: str
        drain: bool
        restart_grace_ms: int
        def __init__(self, within_ms: _Optional[int] = ..., reason: _Optional[str] = ..., drain: _Optional[bool] = ..., restart_grace_ms: _Optional[int] = ...) -> None: ...
    class Pong(_message.Message):
        __slots__ = ("at_ms",)
        AT_MS_FIELD_NUMBER: _ClassVar[int]
        at_ms: int
        def __init__(self, at_ms: _Optional[int] = ...) -> None: ...
    class Reported(_message.Message):
        __slots__ = ("seq", "stored", "line_count")
        SEQ_FIELD_NUMBER: _ClassVar[int]
        STORED_FIELD_NUMBER: _ClassVar[int]
        LINE_COUNT_FIELD_NUMBER: _ClassVar[int]
        seq: int
        stored: bool
        line_count: int
        def __init__(self, seq: _Optional[int] = ..., stored: _Optional[bool] = ..., line_count: _Optional[int] = ...) -> None: ...
    OPENED_FIELD_NUMBER: _ClassVar[int]
    SETTLED_FIELD_NUMBER: _ClassVar[int]
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    RENEWED_FIELD_NUMBER: _ClassVar[int]
    INTERRUPTS_FIELD_NUMBER: _ClassVar[int]
    DRAINED_FIELD_NUMBER: _ClassVar[int]
    GO_AWAY_FIELD_NUMBER: _ClassVar[int]
    PONG_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    STALLS_FIELD_NUMBER: _ClassVar[int]
    SAVED_FIELD_NUMBER: _ClassVar[int]
    REPORTED_FIELD_NUMBER: _ClassVar[int]
    opened: WorkResponse.Opened
    settled: _containers.RepeatedCompositeFieldContainer[SettleJobsResponse]
    deliveries: _containers.RepeatedCompositeFieldContainer[Delivery]
    renewed: RenewLeasesResponse
    interrupts: _containers.RepeatedCompositeFieldContainer[Interrupt]
    drained: WorkResponse.Drained
    go_away: WorkResponse.GoAway
    pong: WorkResponse.Pong
    failures: _containers.RepeatedCompositeFieldContainer[_types_pb2.Job]
    stalls: _containers.RepeatedCompositeFieldContainer[_types_pb2.Job]
    saved: _containers.RepeatedCompositeFieldContainer[SaveStepsResponse]
    reported: _containers.RepeatedCompositeFieldContainer[WorkResponse.Reported]
    def __init__(self, opened: _Optional[_Union[WorkResponse.Opened, _Mapping]] = ..., settled: _Optional[_Iterable[_Union[SettleJobsResponse, _Mapping]]] = ..., deliveries: _Optional[_Iterable[_Union[Delivery, _Mapping]]] = ..., renewed: _Optional[_Union[RenewLeasesResponse, _Mapping]] = ..., interrupts: _Optional[_Iterable[_Union[Interrupt, _Mapping]]] = ..., drained: _Optional[_Union[WorkResponse.Drained, _Mapping]] = ..., go_away: _Optional[_Union[WorkResponse.GoAway, _Mapping]] = ..., pong: _Optional[_Union[WorkResponse.Pong, _Mapping]] = ..., failures: _Optional[_Iterable[_Union[_types_pb2.Job, _Mapping]]] = ..., stalls: _Optional[_Iterable[_Union[_types_pb2.Job, _Mapping]]] = ..., saved: _Optional[_Iterable[_Union[SaveStepsResponse, _Mapping]]] = ..., reported: _Optional[_Iterable[_Union[WorkResponse.Reported, _Mapping]]] = ...) -> None: ...

class WorkerIdentity(_message.Message):
    __slots__ = ("worker_id", "name", "pod", "node", "sdk", "sdk_version", "supports_patches")
    WORKER_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    POD_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    SDK_FIELD_NUMBER: _ClassVar[int]
    SDK_VERSION_FIELD_NUMBER: _ClassVar[int]
    SUPPORTS_PATCHES_FIELD_NUMBER: _ClassVar[int]
    worker_id: str
    name: str
    pod: str
    node: str
    sdk: str
    sdk_version: str
    supports_patches: bool
    def __init__(self, worker_id: _Optional[str] = ..., name: _Optional[str] = ..., pod: _Optional[str] = ..., node: _Optional[str] = ..., sdk: _Optional[str] = ..., sdk_version: _Optional[str] = ..., supports_patches: _Optional[bool] = ...) -> None: ...

class Pool(_message.Message):
    __slots__ = ("id", "queues", "concurrency", "handlers", "lease_ms", "max_stalled", "rate_limit", "report_failures")
    ID_FIELD_NUMBER: _ClassVar[int]
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    CONCURRENCY_FIELD_NUMBER: _ClassVar[int]
    HANDLERS_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_STALLED_FIELD_NUMBER: _ClassVar[int]
    RATE_LIMIT_FIELD_NUMBER: _ClassVar[int]
    REPORT_FAILURES_FIELD_NUMBER: _ClassVar[int]
    id: int
    queues: _containers.RepeatedScalarFieldContainer[str]
    concurrency: int
    handlers: _containers.RepeatedCompositeFieldContainer[HandlerLimits]
    lease_ms: int
    max_stalled: int
    rate_limit: _types_pb2.RateLimit
    report_failures: bool
    def __init__(self, id: _Optional[int] = ..., queues: _Optional[_Iterable[str]] = ..., concurrency: _Optional[int] = ..., handlers: _Optional[_Iterable[_Union[HandlerLimits, _Mapping]]] = ..., lease_ms: _Optional[int] = ..., max_stalled: _Optional[int] = ..., rate_limit: _Optional[_Union[_types_pb2.RateLimit, _Mapping]] = ..., report_failures: _Optional[bool] = ...) -> None: ...

class HandlerLimits(_message.Message):
    __slots__ = ("queue", "name", "max_attempts", "attempt_timeout_ms")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    queue: str
    name: str
    max_attempts: int
    attempt_timeout_ms: int
    def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ..., max_attempts: _Optional[int] = ..., attempt_timeout_ms: _Optional[int] = ...) -> None: ...

class Credit(_message.Message):
    __slots__ = ("pool", "jobs", "prefetch")
    POOL_FIELD_NUMBER: _ClassVar[int]
    JOBS_FIELD_NUMBER: _ClassVar[int]
    PREFETCH_FIELD_NUMBER: _ClassVar[int]
    pool: int
    jobs: int
    prefetch: int
    def __init__(self, pool: _Optional[int] = ..., jobs: _Optional[int] = ..., prefetch: _Optional[int] = ...) -> None: ...

class Delivery(_message.Message):
    __slots__ = ("job_id", "lease_token", "queue", "name", "data", "content_type", "attempt", "max_attempts", "lease_ms", "attempt_timeout_ms", "headers", "created_at_ms", "group_id", "pool", "flow_id", "node_key", "child_count", "failed_children", "priority", "labels", "order_key", "idempotency_key", "scheduler", "tick_at_ms", "starts", "stalled_count", "progress_json", "custom_id", "checkpoints", "tick_date", "previous_tick_at_ms", "previous_tick_date")
    class HeadersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    CONTENT_TYPE_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    MAX_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    GROUP_ID_FIELD_NUMBER: _ClassVar[int]
    POOL_FIELD_NUMBER: _ClassVar[int]
    FLOW_ID_FIELD_NUMBER: _ClassVar[int]
    NODE_KEY_FIELD_NUMBER: _ClassVar[int]
    CHILD_COUNT_FIELD_NUMBER: _ClassVar[int]
    FAILED_CHILDREN_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    ORDER_KEY_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    SCHEDULER_FIELD_NUMBER: _ClassVar[int]
    TICK_AT_MS_FIELD_NUMBER: _ClassVar[int]
    STARTS_FIELD_NUMBER: _ClassVar[int]
    STALLED_COUNT_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_JSON_FIELD_NUMBER: _ClassVar[int]
    CUSTOM_ID_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINTS_FIELD_NUMBER: _ClassVar[int]
    TICK_DATE_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_TICK_AT_MS_FIELD_NUMBER: _ClassVar[int]
    PREVIOUS_TICK_DATE_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    lease_token: str
    queue: str
    name: str
    data: bytes
    content_type: str
    attempt: int
    max_attempts: int
    lease_ms: int
    attempt_timeout_ms: int
    headers: _containers.ScalarMap[str, str]
    created_at_ms: int
    group_id: str
    pool: int
    flow_id: str
    node_key: str
    child_count: int
    failed_children: int
    priority: int
    labels: _containers.ScalarMap[str, str]
    order_key: int
    idempotency_key: str
    scheduler: str
    tick_at_ms: int
    starts: int
    stalled_count: int
    progress_json: str
    custom_id: str
    checkpoints: _containers.RepeatedCompositeFieldContainer[_types_pb2.Checkpoint]
    tick_date: str
    previous_tick_at_ms: int
    previous_tick_date: str
    def __init__(self, job_id: _Optional[str] = ..., lease_token: _Optional[str] = ..., queue: _Optional[str] = ..., name: _Optional[str] = ..., data: _Optional[bytes] = ..., content_type: _Optional[str] = ..., attempt: _Optional[int] = ..., max_attempts: _Optional[int] = ..., lease_ms: _Optional[int] = ..., attempt_timeout_ms: _Optional[int] = ..., headers: _Optional[_Mapping[str, str]] = ..., created_at_ms: _Optional[int] = ..., group_id: _Optional[str] = ..., pool: _Optional[int] = ..., flow_id: _Optional[str] = ..., node_key: _Optional[str] = ..., child_count: _Optional[int] = ..., failed_children: _Optional[int] = ..., priority: _Optional[int] = ..., labels: _Optional[_Mapping[str, str]] = ..., order_key: _Optional[int] = ..., idempotency_key: _Optional[str] = ..., scheduler: _Optional[str] = ..., tick_at_ms: _Optional[int] = ..., starts: _Optional[int] = ..., stalled_count: _Optional[int] = ..., progress_json: _Optional[str] = ..., custom_id: _Optional[str] = ..., checkpoints: _Optional[_Iterable[_Union[_types_pb2.Checkpoint, _Mapping]]] = ..., tick_date: _Optional[str] = ..., previous_tick_at_ms: _Optional[int] = ..., previous_tick_date: _Optional[str] = ...) -> None: ...

class Interrupt(_message.Message):
    __slots__ = ("job_id", "lease_token", "cause", "reason")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    CAUSE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    lease_token: str
    cause: InterruptCause
    reason: str
    def __init__(self, job_id: _Optional[str] = ..., lease_token: _Optional[str] = ..., cause: _Optional[_Union[InterruptCause, str]] = ..., reason: _Optional[str] = ...) -> None: ...

class ClaimJobsRequest(_message.Message):
    __slots__ = ("worker", "queues", "max_jobs", "wait_ms", "claim_id", "lease_ms", "max_stalled")
    WORKER_FIELD_NUMBER: _ClassVar[int]
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    MAX_JOBS_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    CLAIM_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_STALLED_FIELD_NUMBER: _ClassVar[int]
    worker: WorkerIdentity
    queues: _containers.RepeatedScalarFieldContainer[str]
    max_jobs: int
    wait_ms: int
    claim_id: str
    lease_ms: int
    max_stalled: int
    def __init__(self, worker: _Optional[_Union[WorkerIdentity, _Mapping]] = ..., queues: _Optional[_Iterable[str]] = ..., max_jobs: _Optional[int] = ..., wait_ms: _Optional[int] = ..., claim_id: _Optional[str] = ..., lease_ms: _Optional[int] = ..., max_stalled: _Optional[int] = ...) -> None: ...

class ClaimJobsResponse(_message.Message):
    __slots__ = ("deliveries",)
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    deliveries: _containers.RepeatedCompositeFieldContainer[Delivery]
    def __init__(self, deliveries: _Optional[_Iterable[_Union[Delivery, _Mapping]]] = ...) -> None: ...

class Wait(_message.Message):
    __slots__ = ("kind", "name", "duration_ms", "signal", "signals", "until_at_ms", "required_after_turn", "arguments_hash")
    KIND_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    SIGNAL_FIELD_NUMBER: _ClassVar[int]
    SIGNALS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_AT_MS_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_AFTER_TURN_FIELD_NUMBER: _ClassVar[int]
    ARGUMENTS_HASH_FIELD_NUMBER: _ClassVar[int]
    kind: _types_pb2.CheckpointKind
    name: str
    duration_ms: int
    signal: str
    signals: _containers.RepeatedScalarFieldContainer[str]
    until_at_ms: int
    required_after_turn: int
    arguments_hash: int
    def __init__(self, kind: _Optional[_Union[_types_pb2.CheckpointKind, str]] = ..., name: _Optional[str] = ..., duration_ms: _Optional[int] = ..., signal: _Optional[str] = ..., signals: _Optional[_Iterable[str]] = ..., until_at_ms: _Optional[int] = ..., required_after_turn: _Optional[int] = ..., arguments_hash: _Optional[int] = ...) -> None: ...

class Settlement(_message.Message):
    __slots__ = ("job_id", "lease_token", "outcome", "result", "result_content_type", "error", "non_retryable", "retry_after_ms", "delay_ms", "reason", "uncounted", "waits", "discarded_failures", "tries_exhausted", "no_handler", "hold", "cancel_calls", "discards_path", "timed_out")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    RESULT_CONTENT_TYPE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    NON_RETRYABLE_FIELD_NUMBER: _ClassVar[int]
    RETRY_AFTER_MS_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    UNCOUNTED_FIELD_NUMBER: _ClassVar[int]
    WAITS_FIELD_NUMBER: _ClassVar[int]
    DISCARDED_FAILURES_FIELD_NUMBER: _ClassVar[int]
    TRIES_EXHAUSTED_FIELD_NUMBER: _ClassVar[int]
    NO_HANDLER_FIELD_NUMBER: _ClassVar[int]
    HOLD_FIELD_NUMBER: _ClassVar[int]
    CANCEL_CALLS_FIELD_NUMBER: _ClassVar[int]
    DISCARDS_PATH_FIELD_NUMBER: _ClassVar[int]
    TIMED_OUT_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    lease_token: str
    outcome: SettleOutcome
    result: bytes
    result_content_type: str
    error: _types_pb2.JobError
    non_retryable: bool
    retry_after_ms: int
    delay_ms: int
    reason: str
    uncounted: bool
    waits: _containers.RepeatedCompositeFieldContainer[Wait]
    discarded_failures: _containers.RepeatedScalarFieldContainer[str]
    tries_exhausted: bool
    no_handler: bool
    hold: bool
    cancel_calls: bool
    discards_path: bool
    timed_out: bool
    def __init__(self, job_id: _Optional[str] = ..., lease_token: _Optional[str] = ..., outcome: _Optional[_Union[SettleOutcome, str]] = ..., result: _Optional[bytes] = ..., result_content_type: _Optional[str] = ..., error: _Optional[_Union[_types_pb2.JobError, _Mapping]] = ..., non_retryable: _Optional[bool] = ..., retry_after_ms: _Optional[int] = ..., delay_ms: _Optional[int] = ..., reason: _Optional[str] = ..., uncounted: _Optional[bool] = ..., waits: _Optional[_Iterable[_Union[Wait, _Mapping]]] = ..., discarded_failures: _Optional[_Iterable[str]] = ..., tries_exhausted: _Optional[bool] = ..., no_handler: _Optional[bool] = ..., hold: _Optional[bool] = ..., cancel_calls: _Optional[bool] = ..., discards_path: _Optional[bool] = ..., timed_out: _Optional[bool] = ...) -> None: ...

class SettleJobsRequest(_message.Message):
    __slots__ = ("seq", "settlements", "retention")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    SETTLEMENTS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_FIELD_NUMBER: _ClassVar[int]
    seq: int
    settlements: _containers.RepeatedCompositeFieldContainer[Settlement]
    retention: _types_pb2.JobPolicy
    def __init__(self, seq: _Optional[int] = ..., settlements: _Optional[_Iterable[_Union[Settlement, _Mapping]]] = ..., retention: _Optional[_Union[_types_pb2.JobPolicy, _Mapping]] = ...) -> None: ...

class SettleJobsResponse(_message.Message):
    __slots__ = ("seq", "states", "errors")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    STATES_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    seq: int
    states: _containers.RepeatedScalarFieldContainer[_types_pb2.JobState]
    errors: _containers.RepeatedCompositeFieldContainer[_types_pb2.ItemError]
    def __init__(self, seq: _Optional[int] = ..., states: _Optional[_Iterable[_Union[_types_pb2.JobState, str]]] = ..., errors: _Optional[_Iterable[_Union[_types_pb2.ItemError, _Mapping]]] = ...) -> None: ...

class StepResult(_message.Message):
    __slots__ = ("job_id", "lease_token", "name", "value", "content_type", "replaces_payload", "kind", "status", "turn", "after_turn", "duration_ms", "error", "tries", "backoff", "signal", "sequence", "message_id", "abandoned", "required_after_turn", "arguments_hash")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    CONTENT_TYPE_FIELD_NUMBER: _ClassVar[int]
    REPLACES_PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    TURN_FIELD_NUMBER: _ClassVar[int]
    AFTER_TURN_FIELD_NUMBER: _ClassVar[int]
    DURATION_MS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    TRIES_FIELD_NUMBER: _ClassVar[int]
    BACKOFF_FIELD_NUMBER: _ClassVar[int]
    SIGNAL_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    ABANDONED_FIELD_NUMBER: _ClassVar[int]
    REQUIRED_AFTER_TURN_FIELD_NUMBER: _ClassVar[int]
    ARGUMENTS_HASH_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    lease_token: str
    name: str
    value: bytes
    content_type: str
    replaces_payload: bool
    kind: _types_pb2.CheckpointKind
    status: _types_pb2.CheckpointStatus
    turn: int
    after_turn: int
    duration_ms: int
    error: _types_pb2.JobError
    tries: int
    backoff: _types_pb2.Backoff
    signal: str
    sequence: int
    message_id: str
    abandoned: bool
    required_after_turn: int
    arguments_hash: int
    def __init__(self, job_id: _Optional[str] = ..., lease_token: _Optional[str] = ..., name: _Optional[str] = ..., value: _Optional[bytes] = ..., content_type: _Optional[str] = ..., replaces_payload: _Optional[bool] = ..., kind: _Optional[_Union[_types_pb2.CheckpointKind, str]] = ..., status: _Optional[_Union[_types_pb2.CheckpointStatus, str]] = ..., turn: _Optional[int] = ..., after_turn: _Optional[int] = ..., duration_ms: _Optional[int] = ..., error: _Optional[_Union[_types_pb2.JobError, _Mapping]] = ..., tries: _Optional[int] = ..., backoff: _Optional[_Union[_types_pb2.Backoff, _Mapping]] = ..., signal: _Optional[str] = ..., sequence: _Optional[int] = ..., message_id: _Optional[str] = ..., abandoned: _Optional[bool] = ..., required_after_turn: _Optional[int] = ..., arguments_hash: _Optional[int] = ...) -> None: ...

class SaveStepsRequest(_message.Message):
    __slots__ = ("seq", "steps")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    seq: int
    steps: _containers.RepeatedCompositeFieldContainer[StepResult]
    def __init__(self, seq: _Optional[int] = ..., steps: _Optional[_Iterable[_Union[StepResult, _Mapping]]] = ...) -> None: ...

class SaveStepsResponse(_message.Message):
    __slots__ = ("seq", "errors", "backoffs_ms")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    BACKOFFS_MS_FIELD_NUMBER: _ClassVar[int]
    seq: int
    errors: _containers.RepeatedCompositeFieldContainer[_types_pb2.ItemError]
    backoffs_ms: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, seq: _Optional[int] = ..., errors: _Optional[_Iterable[_Union[_types_pb2.ItemError, _Mapping]]] = ..., backoffs_ms: _Optional[_Iterable[int]] = ...) -> None: ...

class RenewLeasesRequest(_message.Message):
    __slots__ = ("seq", "leases")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    LEASES_FIELD_NUMBER: _ClassVar[int]
    seq: int
    leases: _containers.RepeatedCompositeFieldContainer[_types_pb2.Lease]
    def __init__(self, seq: _Optional[int] = ..., leases: _Optional[_Iterable[_Union[_types_pb2.Lease, _Mapping]]] = ...) -> None: ...

class RenewLeasesResponse(_message.Message):
    __slots__ = ("seq", "interrupts")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    INTERRUPTS_FIELD_NUMBER: _ClassVar[int]
    seq: int
    interrupts: _containers.RepeatedCompositeFieldContainer[Interrupt]
    def __init__(self, seq: _Optional[int] = ..., interrupts: _Optional[_Iterable[_Union[Interrupt, _Mapping]]] = ...) -> None: ...

class ReportProgressRequest(_message.Message):
    __slots__ = ("job_id", "lease_token", "progress_json", "without_lease", "blocked")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    PROGRESS_JSON_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_LEASE_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    lease_token: str
    progress_json: str
    without_lease: bool
    blocked: _types_pb2.Blocked
    def __init__(self, job_id: _Optional[str] = ..., lease_token: _Optional[str] = ..., progress_json: _Optional[str] = ..., without_lease: _Optional[bool] = ..., blocked: _Optional[_Union[_types_pb2.Blocked, _Mapping]] = ...) -> None: ...

class ReportProgressResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class AppendJobLogsRequest(_message.Message):
    __slots__ = ("job_id", "lease_token", "lines", "without_lease", "keep_lines")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    LEASE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    LINES_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_LEASE_FIELD_NUMBER: _ClassVar[int]
    KEEP_LINES_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    lease_token: str
    lines: _containers.RepeatedCompositeFieldContainer[_types_pb2.JobLogLine]
    without_lease: bool
    keep_lines: int
    def __init__(self, job_id: _Optional[str] = ..., lease_token: _Optional[str] = ..., lines: _Optional[_Iterable[_Union[_types_pb2.JobLogLine, _Mapping]]] = ..., without_lease: _Optional[bool] = ..., keep_lines: _Optional[int] = ...) -> None: ...

class AppendJobLogsResponse(_message.Message):
    __slots__ = ("line_count",)
    LINE_COUNT_FIELD_NUMBER: _ClassVar[int]
    line_count: int
    def __init__(self, line_count: _Optional[int] = ...) -> None: ...

class Worker(_message.Message):
    __slots__ = ("identity", "pools", "running", "open_credit", "connected_at_ms", "last_seen_at_ms", "draining", "session")
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    POOLS_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    OPEN_CREDIT_FIELD_NUMBER: _ClassVar[int]
    CONNECTED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_SEEN_AT_MS_FIELD_NUMBER: _ClassVar[int]
    DRAINING_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    identity: WorkerIdentity
    pools: _containers.RepeatedCompositeFieldContainer[Pool]
    running: int
    open_credit: int
    connected_at_ms: int
    last_seen_at_ms: int
    draining: bool
    session: bool
    def __init__(self, identity: _Optional[_Union[WorkerIdentity, _Mapping]] = ..., pools: _Optional[_Iterable[_Union[Pool, _Mapping]]] = ..., running: _Optional[int] = ..., open_credit: _Optional[int] = ..., connected_at_ms: _Optional[int] = ..., last_seen_at_ms: _Optional[int] = ..., draining: _Optional[bool] = ..., session: _Optional[bool] = ...) -> None: ...

class ListWorkersRequest(_message.Message):
    __slots__ = ("queue", "page_size", "page_token", "count_only")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    COUNT_ONLY_FIELD_NUMBER: _ClassVar[int]
    queue: str
    page_size: int
    page_token: str
    count_only: bool
    def __init__(self, queue: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., count_only: _Optional[bool] = ...) -> None: ...

class ListWorkersResponse(_message.Message):
    __slots__ = ("workers", "next_page_token", "count")
    WORKERS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    workers: _containers.RepeatedCompositeFieldContainer[Worker]
    next_page_token: str
    count: int
    def __init__(self, workers: _Optional[_Iterable[_Union[Worker, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., count: _Optional[int] = ...) -> None: ...

class DrainWorkerRequest(_message.Message):
    __slots__ = ("worker_id", "reason")
    WORKER_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    worker_id: str
    reason: str
    def __init__(self, worker_id: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class DrainWorkerResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
