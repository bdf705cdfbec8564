from anvilmq_proto.v1 import types_pb2 as _types_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Atomicity(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ATOMICITY_UNSPECIFIED: _ClassVar[Atomicity]
    ATOMICITY_ALL_OR_NOTHING: _ClassVar[Atomicity]
    ATOMICITY_PER_ITEM: _ClassVar[Atomicity]
ATOMICITY_UNSPECIFIED: Atomicity
ATOMICITY_ALL_OR_NOTHING: Atomicity
ATOMICITY_PER_ITEM: Atomicity

class AddJobRequest(_message.Message):
    __slots__ = ("job",)
    JOB_FIELD_NUMBER: _ClassVar[int]
    job: _types_pb2.JobSpec
    def __init__(self, job: _Optional[_Union[_types_pb2.JobSpec, _Mapping]] = ...) -> None: ...

class AddJobResponse(_message.Message):
    __slots__ = ("job_id", "state", "existing", "matched_by", "replaced_job_id")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    EXISTING_FIELD_NUMBER: _ClassVar[int]
    MATCHED_BY_FIELD_NUMBER: _ClassVar[int]
    REPLACED_JOB_ID_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    state: _types_pb2.JobState
    existing: bool
    matched_by: _types_pb2.MatchedBy
    replaced_job_id: str
    def __init__(self, job_id: _Optional[str] = ..., state: _Optional[_Union[_types_pb2.JobState, str]] = ..., existing: _Optional[bool] = ..., matched_by: _Optional[_Union[_types_pb2.MatchedBy, str]] = ..., replaced_job_id: _Optional[str] = ...) -> None: ...

class AddJobBulkRequest(_message.Message):
    __slots__ = ("jobs", "atomic", "producer_id", "seq")
    JOBS_FIELD_NUMBER: _ClassVar[int]
    ATOMIC_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_ID_FIELD_NUMBER: _ClassVar[int]
    SEQ_FIELD_NUMBER: _ClassVar[int]
    jobs: _containers.RepeatedCompositeFieldContainer[_types_pb2.JobSpec]
    atomic: Atomicity
    producer_id: str
    seq: int
    def __init__(self, jobs: _Optional[_Iterable[_Union[_types_pb2.JobSpec, _Mapping]]] = ..., atomic: _Optional[_Union[Atomicity, str]] = ..., producer_id: _Optional[str] = ..., seq: _Optional[int] = ...) -> None: ...

class EarlierJob(_message.Message):
    __slots__ = ("index", "existing", "matched_by", "state", "replaced_job_id")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    EXISTING_FIELD_NUMBER: _ClassVar[int]
    MATCHED_BY_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    REPLACED_JOB_ID_FIELD_NUMBER: _ClassVar[int]
    index: int
    existing: bool
    matched_by: _types_pb2.MatchedBy
    state: _types_pb2.JobState
    replaced_job_id: str
    def __init__(self, index: _Optional[int] = ..., existing: _Optional[bool] = ..., matched_by: _Optional[_Union[_types_pb2.MatchedBy, str]] = ..., state: _Optional[_Union[_types_pb2.JobState, str]] = ..., replaced_job_id: _Optional[str] = ...) -> None: ...

class AddJobBulkResponse(_message.Message):
    __slots__ = ("job_ids", "earlier", "errors")
    JOB_IDS_FIELD_NUMBER: _ClassVar[int]
    EARLIER_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    job_ids: _containers.RepeatedScalarFieldContainer[str]
    earlier: _containers.RepeatedCompositeFieldContainer[EarlierJob]
    errors: _containers.RepeatedCompositeFieldContainer[_types_pb2.ItemError]
    def __init__(self, job_ids: _Optional[_Iterable[str]] = ..., earlier: _Optional[_Iterable[_Union[EarlierJob, _Mapping]]] = ..., errors: _Optional[_Iterable[_Union[_types_pb2.ItemError, _Mapping]]] = ...) -> None: ...

class AddJobStreamRequest(_message.Message):
    __slots__ = ("jobs", "atomic", "producer_id", "seq")
    JOBS_FIELD_NUMBER: _ClassVar[int]
    ATOMIC_FIELD_NUMBER: _ClassVar[int]
    PRODUCER_ID_FIELD_NUMBER: _ClassVar[int]
    SEQ_FIELD_NUMBER: _ClassVar[int]
    jobs: _containers.RepeatedCompositeFieldContainer[_types_pb2.JobSpec]
    atomic: Atomicity
    producer_id: str
    seq: int
    def __init__(self, jobs: _Optional[_Iterable[_Union[_types_pb2.JobSpec, _Mapping]]] = ..., atomic: _Optional[_Union[Atomicity, str]] = ..., producer_id: _Optional[str] = ..., seq: _Optional[int] = ...) -> None: ...

class AddJobStreamResponse(_message.Message):
    __slots__ = ("job_ids", "earlier", "errors", "refused")
    JOB_IDS_FIELD_NUMBER: _ClassVar[int]
    EARLIER_FIELD_NUMBER: _ClassVar[int]
    ERRORS_FIELD_NUMBER: _ClassVar[int]
    REFUSED_FIELD_NUMBER: _ClassVar[int]
    job_ids: _containers.RepeatedScalarFieldContainer[str]
    earlier: _containers.RepeatedCompositeFieldContainer[EarlierJob]
    errors: _containers.RepeatedCompositeFieldContainer[_types_pb2.ItemError]
    refused: _types_pb2.ItemError
    def __init__(self, job_ids: _Optional[_Iterable[str]] = ..., earlier: _Optional[_Iterable[_Union[EarlierJob, _Mapping]]] = ..., errors: _Optional[_Iterable[_Union[_types_pb2.ItemError, _Mapping]]] = ..., refused: _Optional[_Union[_types_pb2.ItemError, _Mapping]] = ...) -> None: ...

class GetJobRequest(_message.Message):
    __slots__ = ("job_id", "view", "queue", "custom_id")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    CUSTOM_ID_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    view: _types_pb2.JobView
    queue: str
    custom_id: str
    def __init__(self, job_id: _Optional[str] = ..., view: _Optional[_Union[_types_pb2.JobView, str]] = ..., queue: _Optional[str] = ..., custom_id: _Optional[str] = ...) -> None: ...

class GetJobResponse(_message.Message):
    __slots__ = ("job", "pinned_spec_hashes")
    class PinnedSpecHashesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    JOB_FIELD_NUMBER: _ClassVar[int]
    PINNED_SPEC_HASHES_FIELD_NUMBER: _ClassVar[int]
    job: _types_pb2.Job
    pinned_spec_hashes: _containers.ScalarMap[str, str]
    def __init__(self, job: _Optional[_Union[_types_pb2.Job, _Mapping]] = ..., pinned_spec_hashes: _Optional[_Mapping[str, str]] = ...) -> None: ...

class JobFilter(_message.Message):
    __slots__ = ("queue", "states", "name", "group_id", "scheduler", "flow_id", "labels", "created_after_at_ms", "created_before_at_ms", "finished_before_at_ms", "finish_reason", "search", "search_contents", "error", "error_group", "retrying", "finished_after_at_ms", "worker_id", "custom_id", "prioritized", "priority", "due_before_at_ms", "custom_ids", "job_ids", "error_message")
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    STATES_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    GROUP_ID_FIELD_NUMBER: _ClassVar[int]
    SCHEDULER_FIELD_NUMBER: _ClassVar[int]
    FLOW_ID_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    CREATED_AFTER_AT_MS_FIELD_NUMBER: _ClassVar[int]
    CREATED_BEFORE_AT_MS_FIELD_NUMBER: _ClassVar[int]
    FINISHED_BEFORE_AT_MS_FIELD_NUMBER: _ClassVar[int]
    FINISH_REASON_FIELD_NUMBER: _ClassVar[int]
    SEARCH_FIELD_NUMBER: _ClassVar[int]
    SEARCH_CONTENTS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    ERROR_GROUP_FIELD_NUMBER: _ClassVar[int]
    RETRYING_FIELD_NUMBER: _ClassVar[int]
    FINISHED_AFTER_AT_MS_FIELD_NUMBER: _ClassVar[int]
    WORKER_ID_FIELD_NUMBER: _ClassVar[int]
    CUSTOM_ID_FIELD_NUMBER: _ClassVar[int]
    PRIORITIZED_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    DUE_BEFORE_AT_MS_FIELD_NUMBER: _ClassVar[int]
    CUSTOM_IDS_FIELD_NUMBER: _ClassVar[int]
    JOB_IDS_FIELD_NUMBER: _ClassVar[int]
    ERROR_MESSAGE_FIELD_NUMBER: _ClassVar[int]
    queue: str
    states: _containers.RepeatedScalarFieldContainer[_types_pb2.JobState]
    name: str
    group_id: str
    scheduler: str
    flow_id: str
    labels: _containers.ScalarMap[str, str]
    created_after_at_ms: int
    created_before_at_ms: int
    finished_before_at_ms: int
    finish_reason: _types_pb2.FinishReason
    search: str
    search_contents: bool
    error: str
    error_group: str
    retrying: bool
    finished_after_at_ms: int
    worker_id: str
    custom_id: str
    prioritized: bool
    priority: int
    due_before_at_ms: int
    custom_ids: _containers.RepeatedScalarFieldContainer[str]
    job_ids: _containers.RepeatedScalarFieldContainer[str]
    error_message: str
    def __init__(self, queue: _Optional[str] = ..., states: _Optional[_Iterable[_Union[_types_pb2.JobState, str]]] = ..., name: _Optional[str] = ..., group_id: _Optional[str] = ..., scheduler: _Optional[str] = ..., flow_id: _Optional[str] = ..., labels: _Optional[_Mapping[str, str]] = ..., created_after_at_ms: _Optional[int] = ..., created_before_at_ms: _Optional[int] = ..., finished_before_at_ms: _Optional[int] = ..., finish_reason: _Optional[_Union[_types_pb2.FinishReason, str]] = ..., search: _Optional[str] = ..., search_contents: _Optional[bool] = ..., error: _Optional[str] = ..., error_group: _Optional[str] = ..., retrying: _Optional[bool] = ..., finished_after_at_ms: _Optional[int] = ..., worker_id: _Optional[str] = ..., custom_id: _Optional[str] = ..., prioritized: _Optional[bool] = ..., priority: _Optional[int] = ..., due_before_at_ms: _Optional[int] = ..., custom_ids: _Optional[_Iterable[str]] = ..., job_ids: _Optional[_Iterable[str]] = ..., error_message: _Optional[str] = ...) -> None: ...

class ListJobsRequest(_message.Message):
    __slots__ = ("filter", "oldest_first", "view", "page_size", "page_token", "skip_total", "scan_limit", "by_finish_time", "include_previews", "group_errors", "skip", "omit_payloads", "split_messages")
    FILTER_FIELD_NUMBER: _ClassVar[int]
    OLDEST_FIRST_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    SKIP_TOTAL_FIELD_NUMBER: _ClassVar[int]
    SCAN_LIMIT_FIELD_NUMBER: _ClassVar[int]
    BY_FINISH_TIME_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_PREVIEWS_FIELD_NUMBER: _ClassVar[int]
    GROUP_ERRORS_FIELD_NUMBER: _ClassVar[int]
    SKIP_FIELD_NUMBER: _ClassVar[int]
    OMIT_PAYLOADS_FIELD_NUMBER: _ClassVar[int]
    SPLIT_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    filter: JobFilter
    oldest_first: bool
    view: _types_pb2.JobView
    page_size: int
    page_token: str
    skip_total: bool
    scan_limit: int
    by_finish_time: bool
    include_previews: bool
    group_errors: bool
    skip: int
    omit_payloads: bool
    split_messages: bool
    def __init__(self, filter: _Optional[_Union[JobFilter, _Mapping]] = ..., oldest_first: _Optional[bool] = ..., view: _Optional[_Union[_types_pb2.JobView, str]] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., skip_total: _Optional[bool] = ..., scan_limit: _Optional[int] = ..., by_finish_time: _Optional[bool] = ..., include_previews: _Optional[bool] = ..., group_errors: _Optional[bool] = ..., skip: _Optional[int] = ..., omit_payloads: _Optional[bool] = ..., split_messages: _Optional[bool] = ...) -> None: ...

class ErrorGroup(_message.Message):
    __slots__ = ("pattern", "failed_count", "retrying_count", "first_at_ms", "last_at_ms", "last_error", "last_job_id", "queues", "names", "messages")
    PATTERN_FIELD_NUMBER: _ClassVar[int]
    FAILED_COUNT_FIELD_NUMBER: _ClassVar[int]
    RETRYING_COUNT_FIELD_NUMBER: _ClassVar[int]
    FIRST_AT_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_AT_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    LAST_JOB_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    pattern: str
    failed_count: int
    retrying_count: int
    first_at_ms: int
    last_at_ms: int
    last_error: str
    last_job_id: str
    queues: _containers.RepeatedScalarFieldContainer[str]
    names: _containers.RepeatedScalarFieldContainer[str]
    messages: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, pattern: _Optional[str] = ..., failed_count: _Optional[int] = ..., retrying_count: _Optional[int] = ..., first_at_ms: _Optional[int] = ..., last_at_ms: _Optional[int] = ..., last_error: _Optional[str] = ..., last_job_id: _Optional[str] = ..., queues: _Optional[_Iterable[str]] = ..., names: _Optional[_Iterable[str]] = ..., messages: _Optional[_Iterable[str]] = ...) -> None: ...

class ListJobsResponse(_message.Message):
    __slots__ = ("jobs", "next_page_token", "total", "total_is_capped", "error_groups", "skipped")
    JOBS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    TOTAL_IS_CAPPED_FIELD_NUMBER: _ClassVar[int]
    ERROR_GROUPS_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    jobs: _containers.RepeatedCompositeFieldContainer[_types_pb2.Job]
    next_page_token: str
    total: int
    total_is_capped: bool
    error_groups: _containers.RepeatedCompositeFieldContainer[ErrorGroup]
    skipped: int
    def __init__(self, jobs: _Optional[_Iterable[_Union[_types_pb2.Job, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., total: _Optional[int] = ..., total_is_capped: _Optional[bool] = ..., error_groups: _Optional[_Iterable[_Union[ErrorGroup, _Mapping]]] = ..., skipped: _Optional[int] = ...) -> None: ...

class WaitJobRequest(_message.Message):
    __slots__ = ("job_id", "wait_ms", "view")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    VIEW_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    wait_ms: int
    view: _types_pb2.JobView
    def __init__(self, job_id: _Optional[str] = ..., wait_ms: _Optional[int] = ..., view: _Optional[_Union[_types_pb2.JobView, str]] = ...) -> None: ...

class WaitJobResponse(_message.Message):
    __slots__ = ("job", "finished")
    JOB_FIELD_NUMBER: _ClassVar[int]
    FINISHED_FIELD_NUMBER: _ClassVar[int]
    job: _types_pb2.Job
    finished: bool
    def __init__(self, job: _Optional[_Union[_types_pb2.Job, _Mapping]] = ..., finished: _Optional[bool] = ...) -> None: ...

class ListJobLogsRequest(_message.Message):
    __slots__ = ("job_id", "page_size", "page_token", "skip")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    SKIP_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    page_size: int
    page_token: str
    skip: int
    def __init__(self, job_id: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., skip: _Optional[int] = ...) -> None: ...

class ListJobLogsResponse(_message.Message):
    __slots__ = ("lines", "next_page_token", "total")
    LINES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    lines: _containers.RepeatedCompositeFieldContainer[_types_pb2.JobLogLine]
    next_page_token: str
    total: int
    def __init__(self, lines: _Optional[_Iterable[_Union[_types_pb2.JobLogLine, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., total: _Optional[int] = ...) -> None: ...

class UpdateJobRequest(_message.Message):
    __slots__ = ("job_id", "data", "content_type", "priority", "lifo", "delay_ms", "run_at_ms", "if_revision", "lease_token")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    CONTENT_TYPE_FIELD_NUMBER: _ClassVar[int]
    PRIORITY_FIELD_NUMBER: _ClassVar[int]
    LIFO_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    RUN_AT_MS_FIELD_NUMBER: _ClassVar[int]
    IF_REVISION_FIELD_NUMBER: _ClassVar[int]
    LEASE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    data: bytes
    content_type: str
    priority: int
    lifo: bool
    delay_ms: int
    run_at_ms: int
    if_revision: int
    lease_token: str
    def __init__(self, job_id: _Optional[str] = ..., data: _Optional[bytes] = ..., content_type: _Optional[str] = ..., priority: _Optional[int] = ..., lifo: _Optional[bool] = ..., delay_ms: _Optional[int] = ..., run_at_ms: _Optional[int] = ..., if_revision: _Optional[int] = ..., lease_token: _Optional[str] = ...) -> None: ...

class UpdateJobResponse(_message.Message):
    __slots__ = ("job",)
    JOB_FIELD_NUMBER: _ClassVar[int]
    job: _types_pb2.Job
    def __init__(self, job: _Optional[_Union[_types_pb2.Job, _Mapping]] = ...) -> None: ...

class CancelJobRequest(_message.Message):
    __slots__ = ("job_id", "reason", "cascade", "force", "handler_removed")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    CASCADE_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    HANDLER_REMOVED_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    reason: str
    cascade: bool
    force: bool
    handler_removed: bool
    def __init__(self, job_id: _Optional[str] = ..., reason: _Optional[str] = ..., cascade: _Optional[bool] = ..., force: _Optional[bool] = ..., handler_removed: _Optional[bool] = ...) -> None: ...

class CancelJobResponse(_message.Message):
    __slots__ = ("state", "signalled", "ended_before", "warnings")
    STATE_FIELD_NUMBER: _ClassVar[int]
    SIGNALLED_FIELD_NUMBER: _ClassVar[int]
    ENDED_BEFORE_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    state: _types_pb2.JobState
    signalled: bool
    ended_before: bool
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, state: _Optional[_Union[_types_pb2.JobState, str]] = ..., signalled: _Optional[bool] = ..., ended_before: _Optional[bool] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class RetryJobRequest(_message.Message):
    __slots__ = ("job_id", "reset_attempts", "if_state", "keep_attempts", "lifo", "restart", "force", "confirmed")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    RESET_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    IF_STATE_FIELD_NUMBER: _ClassVar[int]
    KEEP_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    LIFO_FIELD_NUMBER: _ClassVar[int]
    RESTART_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    reset_attempts: bool
    if_state: _types_pb2.JobState
    keep_attempts: bool
    lifo: bool
    restart: bool
    force: bool
    confirmed: _types_pb2.Confirmation
    def __init__(self, job_id: _Optional[str] = ..., reset_attempts: _Optional[bool] = ..., if_state: _Optional[_Union[_types_pb2.JobState, str]] = ..., keep_attempts: _Optional[bool] = ..., lifo: _Optional[bool] = ..., restart: _Optional[bool] = ..., force: _Optional[bool] = ..., confirmed: _Optional[_Union[_types_pb2.Confirmation, _Mapping]] = ...) -> None: ...

class RetryJobResponse(_message.Message):
    __slots__ = ("state", "later_steps", "pinned_templates", "warnings")
    STATE_FIELD_NUMBER: _ClassVar[int]
    LATER_STEPS_FIELD_NUMBER: _ClassVar[int]
    PINNED_TEMPLATES_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    state: _types_pb2.JobState
    later_steps: _containers.RepeatedScalarFieldContainer[str]
    pinned_templates: _containers.RepeatedScalarFieldContainer[str]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, state: _Optional[_Union[_types_pb2.JobState, str]] = ..., later_steps: _Optional[_Iterable[str]] = ..., pinned_templates: _Optional[_Iterable[str]] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class RedriveJobRequest(_message.Message):
    __slots__ = ("job_id", "dry_run", "force", "confirmed")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    dry_run: bool
    force: bool
    confirmed: _types_pb2.Confirmation
    def __init__(self, job_id: _Optional[str] = ..., dry_run: _Optional[bool] = ..., force: _Optional[bool] = ..., confirmed: _Optional[_Union[_types_pb2.Confirmation, _Mapping]] = ...) -> None: ...

class RedriveJobResponse(_message.Message):
    __slots__ = ("job_id", "queue", "state", "later_steps", "warnings", "already_retried")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    LATER_STEPS_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    ALREADY_RETRIED_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    queue: str
    state: _types_pb2.JobState
    later_steps: _containers.RepeatedScalarFieldContainer[str]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    already_retried: bool
    def __init__(self, job_id: _Optional[str] = ..., queue: _Optional[str] = ..., state: _Optional[_Union[_types_pb2.JobState, str]] = ..., later_steps: _Optional[_Iterable[str]] = ..., warnings: _Optional[_Iterable[str]] = ..., already_retried: _Optional[bool] = ...) -> None: ...

class PromoteJobRequest(_message.Message):
    __slots__ = ("job_id", "continue_held")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    CONTINUE_HELD_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    continue_held: bool
    def __init__(self, job_id: _Optional[str] = ..., continue_held: _Optional[bool] = ...) -> None: ...

class PromoteJobResponse(_message.Message):
    __slots__ = ("state",)
    STATE_FIELD_NUMBER: _ClassVar[int]
    state: _types_pb2.JobState
    def __init__(self, state: _Optional[_Union[_types_pb2.JobState, str]] = ...) -> None: ...

class SignalJobRequest(_message.Message):
    __slots__ = ("job_id", "key", "name", "value", "content_type", "message_id")
    class KeyTarget(_message.Message):
        __slots__ = ("queue", "name", "idempotency_key")
        QUEUE_FIELD_NUMBER: _ClassVar[int]
        NAME_FIELD_NUMBER: _ClassVar[int]
        IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
        queue: str
        name: str
        idempotency_key: str
        def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ..., idempotency_key: _Optional[str] = ...) -> None: ...
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    CONTENT_TYPE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    key: SignalJobRequest.KeyTarget
    name: str
    value: bytes
    content_type: str
    message_id: str
    def __init__(self, job_id: _Optional[str] = ..., key: _Optional[_Union[SignalJobRequest.KeyTarget, _Mapping]] = ..., name: _Optional[str] = ..., value: _Optional[bytes] = ..., content_type: _Optional[str] = ..., message_id: _Optional[str] = ...) -> None: ...

class SignalJobResponse(_message.Message):
    __slots__ = ("job_id", "state", "existing", "late", "approval")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    EXISTING_FIELD_NUMBER: _ClassVar[int]
    LATE_FIELD_NUMBER: _ClassVar[int]
    APPROVAL_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    state: _types_pb2.JobState
    existing: bool
    late: bool
    approval: bool
    def __init__(self, job_id: _Optional[str] = ..., state: _Optional[_Union[_types_pb2.JobState, str]] = ..., existing: _Optional[bool] = ..., late: _Optional[bool] = ..., approval: _Optional[bool] = ...) -> None: ...

class DeleteJobRequest(_message.Message):
    __slots__ = ("job_id", "force", "allow_missing", "keep_for_parent")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    ALLOW_MISSING_FIELD_NUMBER: _ClassVar[int]
    KEEP_FOR_PARENT_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    force: bool
    allow_missing: bool
    keep_for_parent: bool
    def __init__(self, job_id: _Optional[str] = ..., force: _Optional[bool] = ..., allow_missing: _Optional[bool] = ..., keep_for_parent: _Optional[bool] = ...) -> None: ...

class DeleteJobResponse(_message.Message):
    __slots__ = ("deleted_count",)
    DELETED_COUNT_FIELD_NUMBER: _ClassVar[int]
    deleted_count: int
    def __init__(self, deleted_count: _Optional[int] = ...) -> None: ...

class RetryJobsRequest(_message.Message):
    __slots__ = ("filter", "reset_attempts", "limit", "dry_run", "page_token", "all_queues", "keep_attempts", "skip_compensated", "include_compensated", "include_old", "include_overtaken")
    FILTER_FIELD_NUMBER: _ClassVar[int]
    RESET_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    ALL_QUEUES_FIELD_NUMBER: _ClassVar[int]
    KEEP_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    SKIP_COMPENSATED_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_COMPENSATED_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_OLD_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_OVERTAKEN_FIELD_NUMBER: _ClassVar[int]
    filter: JobFilter
    reset_attempts: bool
    limit: int
    dry_run: bool
    page_token: str
    all_queues: bool
    keep_attempts: bool
    skip_compensated: bool
    include_compensated: bool
    include_old: bool
    include_overtaken: bool
    def __init__(self, filter: _Optional[_Union[JobFilter, _Mapping]] = ..., reset_attempts: _Optional[bool] = ..., limit: _Optional[int] = ..., dry_run: _Optional[bool] = ..., page_token: _Optional[str] = ..., all_queues: _Optional[bool] = ..., keep_attempts: _Optional[bool] = ..., skip_compensated: _Optional[bool] = ..., include_compensated: _Optional[bool] = ..., include_old: _Optional[bool] = ..., include_overtaken: _Optional[bool] = ...) -> None: ...

class PlannedRun(_message.Message):
    __slots__ = ("flow_id", "name", "run_time_ms", "steps", "step_count", "skip_reason", "time_zone")
    FLOW_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    RUN_TIME_MS_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    STEP_COUNT_FIELD_NUMBER: _ClassVar[int]
    SKIP_REASON_FIELD_NUMBER: _ClassVar[int]
    TIME_ZONE_FIELD_NUMBER: _ClassVar[int]
    flow_id: str
    name: str
    run_time_ms: int
    steps: _containers.RepeatedScalarFieldContainer[str]
    step_count: int
    skip_reason: str
    time_zone: str
    def __init__(self, flow_id: _Optional[str] = ..., name: _Optional[str] = ..., run_time_ms: _Optional[int] = ..., steps: _Optional[_Iterable[str]] = ..., step_count: _Optional[int] = ..., skip_reason: _Optional[str] = ..., time_zone: _Optional[str] = ...) -> None: ...

class RetryJobsResponse(_message.Message):
    __slots__ = ("retried_count", "skipped_count", "more", "next_page_token", "skip_reasons", "compensated_job_ids", "handled_job_ids", "warnings", "planned_runs", "old_failure_count", "overtaken_count")
    class SkipReasonsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    RETRIED_COUNT_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_COUNT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    SKIP_REASONS_FIELD_NUMBER: _ClassVar[int]
    COMPENSATED_JOB_IDS_FIELD_NUMBER: _ClassVar[int]
    HANDLED_JOB_IDS_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    PLANNED_RUNS_FIELD_NUMBER: _ClassVar[int]
    OLD_FAILURE_COUNT_FIELD_NUMBER: _ClassVar[int]
    OVERTAKEN_COUNT_FIELD_NUMBER: _ClassVar[int]
    retried_count: int
    skipped_count: int
    more: bool
    next_page_token: str
    skip_reasons: _containers.ScalarMap[str, str]
    compensated_job_ids: _containers.RepeatedScalarFieldContainer[str]
    handled_job_ids: _containers.RepeatedScalarFieldContainer[str]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    planned_runs: _containers.RepeatedCompositeFieldContainer[PlannedRun]
    old_failure_count: int
    overtaken_count: int
    def __init__(self, retried_count: _Optional[int] = ..., skipped_count: _Optional[int] = ..., more: _Optional[bool] = ..., next_page_token: _Optional[str] = ..., skip_reasons: _Optional[_Mapping[str, str]] = ..., compensated_job_ids: _Optional[_Iterable[str]] = ..., handled_job_ids: _Optional[_Iterable[str]] = ..., warnings: _Optional[_Iterable[str]] = ..., planned_runs: _Optional[_Iterable[_Union[PlannedRun, _Mapping]]] = ..., old_failure_count: _Optional[int] = ..., overtaken_count: _Optional[int] = ...) -> None: ...

class RedriveJobsRequest(_message.Message):
    __slots__ = ("filter", "limit", "dry_run", "page_token", "all_queues", "failed_in", "skip_compensated", "include_compensated", "include_old", "include_overtaken")
    FILTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    ALL_QUEUES_FIELD_NUMBER: _ClassVar[int]
    FAILED_IN_FIELD_NUMBER: _ClassVar[int]
    SKIP_COMPENSATED_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_COMPENSATED_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_OLD_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_OVERTAKEN_FIELD_NUMBER: _ClassVar[int]
    filter: JobFilter
    limit: int
    dry_run: bool
    page_token: str
    all_queues: bool
    failed_in: str
    skip_compensated: bool
    include_compensated: bool
    include_old: bool
    include_overtaken: bool
    def __init__(self, filter: _Optional[_Union[JobFilter, _Mapping]] = ..., limit: _Optional[int] = ..., dry_run: _Optional[bool] = ..., page_token: _Optional[str] = ..., all_queues: _Optional[bool] = ..., failed_in: _Optional[str] = ..., skip_compensated: _Optional[bool] = ..., include_compensated: _Optional[bool] = ..., include_old: _Optional[bool] = ..., include_overtaken: _Optional[bool] = ...) -> None: ...

class RedriveJobsResponse(_message.Message):
    __slots__ = ("redriven_count", "skipped_count", "more", "next_page_token", "skip_reasons", "compensated_job_ids", "handled_job_ids", "warnings", "already_retried_count", "old_failure_count", "overtaken_count")
    class SkipReasonsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    REDRIVEN_COUNT_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_COUNT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    SKIP_REASONS_FIELD_NUMBER: _ClassVar[int]
    COMPENSATED_JOB_IDS_FIELD_NUMBER: _ClassVar[int]
    HANDLED_JOB_IDS_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    ALREADY_RETRIED_COUNT_FIELD_NUMBER: _ClassVar[int]
    OLD_FAILURE_COUNT_FIELD_NUMBER: _ClassVar[int]
    OVERTAKEN_COUNT_FIELD_NUMBER: _ClassVar[int]
    redriven_count: int
    skipped_count: int
    more: bool
    next_page_token: str
    skip_reasons: _containers.ScalarMap[str, str]
    compensated_job_ids: _containers.RepeatedScalarFieldContainer[str]
    handled_job_ids: _containers.RepeatedScalarFieldContainer[str]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    already_retried_count: int
    old_failure_count: int
    overtaken_count: int
    def __init__(self, redriven_count: _Optional[int] = ..., skipped_count: _Optional[int] = ..., more: _Optional[bool] = ..., next_page_token: _Optional[str] = ..., skip_reasons: _Optional[_Mapping[str, str]] = ..., compensated_job_ids: _Optional[_Iterable[str]] = ..., handled_job_ids: _Optional[_Iterable[str]] = ..., warnings: _Optional[_Iterable[str]] = ..., already_retried_count: _Optional[int] = ..., old_failure_count: _Optional[int] = ..., overtaken_count: _Optional[int] = ...) -> None: ...

class PromoteJobsRequest(_message.Message):
    __slots__ = ("filter", "limit", "dry_run", "page_token", "all_queues", "include_sleeping")
    FILTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    ALL_QUEUES_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_SLEEPING_FIELD_NUMBER: _ClassVar[int]
    filter: JobFilter
    limit: int
    dry_run: bool
    page_token: str
    all_queues: bool
    include_sleeping: bool
    def __init__(self, filter: _Optional[_Union[JobFilter, _Mapping]] = ..., limit: _Optional[int] = ..., dry_run: _Optional[bool] = ..., page_token: _Optional[str] = ..., all_queues: _Optional[bool] = ..., include_sleeping: _Optional[bool] = ...) -> None: ...

class PromoteJobsResponse(_message.Message):
    __slots__ = ("promoted_count", "more", "next_page_token")
    PROMOTED_COUNT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    promoted_count: int
    more: bool
    next_page_token: str
    def __init__(self, promoted_count: _Optional[int] = ..., more: _Optional[bool] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class CancelJobsRequest(_message.Message):
    __slots__ = ("filter", "reason", "limit", "dry_run", "page_token", "all_queues", "force")
    FILTER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    ALL_QUEUES_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    filter: JobFilter
    reason: str
    limit: int
    dry_run: bool
    page_token: str
    all_queues: bool
    force: bool
    def __init__(self, filter: _Optional[_Union[JobFilter, _Mapping]] = ..., reason: _Optional[str] = ..., limit: _Optional[int] = ..., dry_run: _Optional[bool] = ..., page_token: _Optional[str] = ..., all_queues: _Optional[bool] = ..., force: _Optional[bool] = ...) -> None: ...

class CancelJobsResponse(_message.Message):
    __slots__ = ("cancelled_count", "signalled_count", "more", "next_page_token", "skipped_count")
    CANCELLED_COUNT_FIELD_NUMBER: _ClassVar[int]
    SIGNALLED_COUNT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_COUNT_FIELD_NUMBER: _ClassVar[int]
    cancelled_count: int
    signalled_count: int
    more: bool
    next_page_token: str
    skipped_count: int
    def __init__(self, cancelled_count: _Optional[int] = ..., signalled_count: _Optional[int] = ..., more: _Optional[bool] = ..., next_page_token: _Optional[str] = ..., skipped_count: _Optional[int] = ...) -> None: ...

class DeleteJobsRequest(_message.Message):
    __slots__ = ("filter", "limit", "dry_run", "page_token", "all_queues", "force")
    FILTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    ALL_QUEUES_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    filter: JobFilter
    limit: int
    dry_run: bool
    page_token: str
    all_queues: bool
    force: bool
    def __init__(self, filter: _Optional[_Union[JobFilter, _Mapping]] = ..., limit: _Optional[int] = ..., dry_run: _Optional[bool] = ..., page_token: _Optional[str] = ..., all_queues: _Optional[bool] = ..., force: _Optional[bool] = ...) -> None: ...

class DeleteJobsResponse(_message.Message):
    __slots__ = ("deleted_count", "skipped_count", "more", "next_page_token", "skip_reasons")
    class SkipReasonsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    DELETED_COUNT_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_COUNT_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    SKIP_REASONS_FIELD_NUMBER: _ClassVar[int]
    deleted_count: int
    skipped_count: int
    more: bool
    next_page_token: str
    skip_reasons: _containers.ScalarMap[str, str]
    def __init__(self, deleted_count: _Optional[int] = ..., skipped_count: _Optional[int] = ..., more: _Optional[bool] = ..., next_page_token: _Optional[str] = ..., skip_reasons: _Optional[_Mapping[str, str]] = ...) -> None: ...
