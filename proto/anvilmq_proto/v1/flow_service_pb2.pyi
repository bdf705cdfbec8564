from anvilmq_proto.v1 import job_service_pb2 as _job_service_pb2
from anvilmq_proto.v1 import types_pb2 as _types_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class StepKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    STEP_KIND_UNSPECIFIED: _ClassVar[StepKind]
    STEP_KIND_JOB: _ClassVar[StepKind]
    STEP_KIND_FOR_EACH: _ClassVar[StepKind]
    STEP_KIND_SIGNAL: _ClassVar[StepKind]
    STEP_KIND_ROOT: _ClassVar[StepKind]
    STEP_KIND_TEMPLATE: _ClassVar[StepKind]
STEP_KIND_UNSPECIFIED: StepKind
STEP_KIND_JOB: StepKind
STEP_KIND_FOR_EACH: StepKind
STEP_KIND_SIGNAL: StepKind
STEP_KIND_ROOT: StepKind
STEP_KIND_TEMPLATE: StepKind

class AddFlowRequest(_message.Message):
    __slots__ = ("root",)
    ROOT_FIELD_NUMBER: _ClassVar[int]
    root: _types_pb2.FlowNode
    def __init__(self, root: _Optional[_Union[_types_pb2.FlowNode, _Mapping]] = ...) -> None: ...

class AddedNode(_message.Message):
    __slots__ = ("key", "job_id", "children")
    KEY_FIELD_NUMBER: _ClassVar[int]
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    CHILDREN_FIELD_NUMBER: _ClassVar[int]
    key: str
    job_id: str
    children: _containers.RepeatedCompositeFieldContainer[AddedNode]
    def __init__(self, key: _Optional[str] = ..., job_id: _Optional[str] = ..., children: _Optional[_Iterable[_Union[AddedNode, _Mapping]]] = ...) -> None: ...

class AddFlowResponse(_message.Message):
    __slots__ = ("flow_id", "root")
    FLOW_ID_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    flow_id: str
    root: AddedNode
    def __init__(self, flow_id: _Optional[str] = ..., root: _Optional[_Union[AddedNode, _Mapping]] = ...) -> None: ...

class AddFlowBulkRequest(_message.Message):
    __slots__ = ("roots",)
    ROOTS_FIELD_NUMBER: _ClassVar[int]
    roots: _containers.RepeatedCompositeFieldContainer[_types_pb2.FlowNode]
    def __init__(self, roots: _Optional[_Iterable[_Union[_types_pb2.FlowNode, _Mapping]]] = ...) -> None: ...

class AddedFlow(_message.Message):
    __slots__ = ("flow_id", "root")
    FLOW_ID_FIELD_NUMBER: _ClassVar[int]
    ROOT_FIELD_NUMBER: _ClassVar[int]
    flow_id: str
    root: AddedNode
    def __init__(self, flow_id: _Optional[str] = ..., root: _Optional[_Union[AddedNode, _Mapping]] = ...) -> None: ...

class AddFlowBulkResponse(_message.Message):
    __slots__ = ("flows",)
    FLOWS_FIELD_NUMBER: _ClassVar[int]
    flows: _containers.RepeatedCompositeFieldContainer[AddedFlow]
    def __init__(self, flows: _Optional[_Iterable[_Union[AddedFlow, _Mapping]]] = ...) -> None: ...

class AddFlowMergeRequest(_message.Message):
    __slots__ = ("key", "lease", "job_id", "children", "call", "cancel_with_caller")
    class KeyTarget(_message.Message):
        __slots__ = ("queue", "name", "idempotency_key")
        QUEUE_FIELD_NUMBER: _ClassVar[int]
        NAME_FIELD_NUMBER: _ClassVar[int]
        IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
        queue: str
        name: str
        idempotency_key: str
        def __init__(self, queue: _Optional[str] = ..., name: _Optional[str] = ..., idempotency_key: _Optional[str] = ...) -> None: ...
    KEY_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    CHILDREN_FIELD_NUMBER: _ClassVar[int]
    CALL_FIELD_NUMBER: _ClassVar[int]
    CANCEL_WITH_CALLER_FIELD_NUMBER: _ClassVar[int]
    key: AddFlowMergeRequest.KeyTarget
    lease: _types_pb2.Lease
    job_id: str
    children: _containers.RepeatedCompositeFieldContainer[_types_pb2.FlowNode]
    call: bool
    cancel_with_caller: bool
    def __init__(self, key: _Optional[_Union[AddFlowMergeRequest.KeyTarget, _Mapping]] = ..., lease: _Optional[_Union[_types_pb2.Lease, _Mapping]] = ..., job_id: _Optional[str] = ..., children: _Optional[_Iterable[_Union[_types_pb2.FlowNode, _Mapping]]] = ..., call: _Optional[bool] = ..., cancel_with_caller: _Optional[bool] = ...) -> None: ...

class AddFlowMergeResponse(_message.Message):
    __slots__ = ("flow_id", "target_job_id", "target_state", "children", "existing")
    FLOW_ID_FIELD_NUMBER: _ClassVar[int]
    TARGET_JOB_ID_FIELD_NUMBER: _ClassVar[int]
    TARGET_STATE_FIELD_NUMBER: _ClassVar[int]
    CHILDREN_FIELD_NUMBER: _ClassVar[int]
    EXISTING_FIELD_NUMBER: _ClassVar[int]
    flow_id: str
    target_job_id: str
    target_state: _types_pb2.JobState
    children: _containers.RepeatedCompositeFieldContainer[AddedNode]
    existing: bool
    def __init__(self, flow_id: _Optional[str] = ..., target_job_id: _Optional[str] = ..., target_state: _Optional[_Union[_types_pb2.JobState, str]] = ..., children: _Optional[_Iterable[_Union[AddedNode, _Mapping]]] = ..., existing: _Optional[bool] = ...) -> None: ...

class GetFlowRequest(_message.Message):
    __slots__ = ("job_id", "from_root", "depth", "max_children", "include_source", "node_only", "subtree_only")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    FROM_ROOT_FIELD_NUMBER: _ClassVar[int]
    DEPTH_FIELD_NUMBER: _ClassVar[int]
    MAX_CHILDREN_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_SOURCE_FIELD_NUMBER: _ClassVar[int]
    NODE_ONLY_FIELD_NUMBER: _ClassVar[int]
    SUBTREE_ONLY_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    from_root: bool
    depth: int
    max_children: int
    include_source: bool
    node_only: bool
    subtree_only: bool
    def __init__(self, job_id: _Optional[str] = ..., from_root: _Optional[bool] = ..., depth: _Optional[int] = ..., max_children: _Optional[int] = ..., include_source: _Optional[bool] = ..., node_only: _Optional[bool] = ..., subtree_only: _Optional[bool] = ...) -> None: ...

class FlowTree(_message.Message):
    __slots__ = ("job", "children", "truncated", "step", "item_json", "decision", "item_counts")
    JOB_FIELD_NUMBER: _ClassVar[int]
    CHILDREN_FIELD_NUMBER: _ClassVar[int]
    TRUNCATED_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    ITEM_JSON_FIELD_NUMBER: _ClassVar[int]
    DECISION_FIELD_NUMBER: _ClassVar[int]
    ITEM_COUNTS_FIELD_NUMBER: _ClassVar[int]
    job: _types_pb2.Job
    children: _containers.RepeatedCompositeFieldContainer[FlowTree]
    truncated: bool
    step: StepInfo
    item_json: str
    decision: Decision
    item_counts: _types_pb2.JobCounts
    def __init__(self, job: _Optional[_Union[_types_pb2.Job, _Mapping]] = ..., children: _Optional[_Iterable[_Union[FlowTree, _Mapping]]] = ..., truncated: _Optional[bool] = ..., step: _Optional[_Union[StepInfo, _Mapping]] = ..., item_json: _Optional[str] = ..., decision: _Optional[_Union[Decision, _Mapping]] = ..., item_counts: _Optional[_Union[_types_pb2.JobCounts, _Mapping]] = ...) -> None: ...

class StepInfo(_message.Message):
    __slots__ = ("kind", "depends_on", "run_if", "optional", "conditional", "parallelism", "signal_timeout_ms", "cleanup", "template", "max_failures", "timeout_ms", "finally_timeout_ms", "queue")
    KIND_FIELD_NUMBER: _ClassVar[int]
    DEPENDS_ON_FIELD_NUMBER: _ClassVar[int]
    RUN_IF_FIELD_NUMBER: _ClassVar[int]
    OPTIONAL_FIELD_NUMBER: _ClassVar[int]
    CONDITIONAL_FIELD_NUMBER: _ClassVar[int]
    PARALLELISM_FIELD_NUMBER: _ClassVar[int]
    SIGNAL_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    CLEANUP_FIELD_NUMBER: _ClassVar[int]
    TEMPLATE_FIELD_NUMBER: _ClassVar[int]
    MAX_FAILURES_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    FINALLY_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    kind: StepKind
    depends_on: _containers.RepeatedScalarFieldContainer[str]
    run_if: _types_pb2.RunIf
    optional: bool
    conditional: bool
    parallelism: int
    signal_timeout_ms: int
    cleanup: bool
    template: str
    max_failures: int
    timeout_ms: int
    finally_timeout_ms: int
    queue: str
    def __init__(self, kind: _Optional[_Union[StepKind, str]] = ..., depends_on: _Optional[_Iterable[str]] = ..., run_if: _Optional[_Union[_types_pb2.RunIf, str]] = ..., optional: _Optional[bool] = ..., conditional: _Optional[bool] = ..., parallelism: _Optional[int] = ..., signal_timeout_ms: _Optional[int] = ..., cleanup: _Optional[bool] = ..., template: _Optional[str] = ..., max_failures: _Optional[int] = ..., timeout_ms: _Optional[int] = ..., finally_timeout_ms: _Optional[int] = ..., queue: _Optional[str] = ...) -> None: ...

class GetFlowResponse(_message.Message):
    __slots__ = ("root", "counts", "template", "parameters_json", "defaults_json", "template_version", "run_time")
    ROOT_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    TEMPLATE_FIELD_NUMBER: _ClassVar[int]
    PARAMETERS_JSON_FIELD_NUMBER: _ClassVar[int]
    DEFAULTS_JSON_FIELD_NUMBER: _ClassVar[int]
    TEMPLATE_VERSION_FIELD_NUMBER: _ClassVar[int]
    RUN_TIME_FIELD_NUMBER: _ClassVar[int]
    root: FlowTree
    counts: _types_pb2.JobCounts
    template: str
    parameters_json: str
    defaults_json: str
    template_version: str
    run_time: RunTime
    def __init__(self, root: _Optional[_Union[FlowTree, _Mapping]] = ..., counts: _Optional[_Union[_types_pb2.JobCounts, _Mapping]] = ..., template: _Optional[str] = ..., parameters_json: _Optional[str] = ..., defaults_json: _Optional[str] = ..., template_version: _Optional[str] = ..., run_time: _Optional[_Union[RunTime, _Mapping]] = ...) -> None: ...

class RunTime(_message.Message):
    __slots__ = ("at_ms", "time_zone", "date")
    AT_MS_FIELD_NUMBER: _ClassVar[int]
    TIME_ZONE_FIELD_NUMBER: _ClassVar[int]
    DATE_FIELD_NUMBER: _ClassVar[int]
    at_ms: int
    time_zone: str
    date: str
    def __init__(self, at_ms: _Optional[int] = ..., time_zone: _Optional[str] = ..., date: _Optional[str] = ...) -> None: ...

class BatchGetFlowsRequest(_message.Message):
    __slots__ = ("flow_ids", "include_source")
    FLOW_IDS_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_SOURCE_FIELD_NUMBER: _ClassVar[int]
    flow_ids: _containers.RepeatedScalarFieldContainer[str]
    include_source: bool
    def __init__(self, flow_ids: _Optional[_Iterable[str]] = ..., include_source: _Optional[bool] = ...) -> None: ...

class FlowSummary(_message.Message):
    __slots__ = ("flow_id", "state", "finish_reason", "finish_message", "created_at_ms", "started_at_ms", "finished_at_ms", "counts", "is_graph", "waiting_approvals", "template", "parameters", "defaults", "template_version", "run_time")
    class ParametersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class DefaultsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    FLOW_ID_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    FINISH_REASON_FIELD_NUMBER: _ClassVar[int]
    FINISH_MESSAGE_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    FINISHED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    IS_GRAPH_FIELD_NUMBER: _ClassVar[int]
    WAITING_APPROVALS_FIELD_NUMBER: _ClassVar[int]
    TEMPLATE_FIELD_NUMBER: _ClassVar[int]
    PARAMETERS_FIELD_NUMBER: _ClassVar[int]
    DEFAULTS_FIELD_NUMBER: _ClassVar[int]
    TEMPLATE_VERSION_FIELD_NUMBER: _ClassVar[int]
    RUN_TIME_FIELD_NUMBER: _ClassVar[int]
    flow_id: str
    state: _types_pb2.JobState
    finish_reason: _types_pb2.FinishReason
    finish_message: str
    created_at_ms: int
    started_at_ms: int
    finished_at_ms: int
    counts: _types_pb2.JobCounts
    is_graph: bool
    waiting_approvals: int
    template: str
    parameters: _containers.ScalarMap[str, str]
    defaults: _containers.ScalarMap[str, str]
    template_version: str
    run_time: RunTime
    def __init__(self, flow_id: _Optional[str] = ..., state: _Optional[_Union[_types_pb2.JobState, str]] = ..., finish_reason: _Optional[_Union[_types_pb2.FinishReason, str]] = ..., finish_message: _Optional[str] = ..., created_at_ms: _Optional[int] = ..., started_at_ms: _Optional[int] = ..., finished_at_ms: _Optional[int] = ..., counts: _Optional[_Union[_types_pb2.JobCounts, _Mapping]] = ..., is_graph: _Optional[bool] = ..., waiting_approvals: _Optional[int] = ..., template: _Optional[str] = ..., parameters: _Optional[_Mapping[str, str]] = ..., defaults: _Optional[_Mapping[str, str]] = ..., template_version: _Optional[str] = ..., run_time: _Optional[_Union[RunTime, _Mapping]] = ...) -> None: ...

class BatchGetFlowsResponse(_message.Message):
    __slots__ = ("flows",)
    FLOWS_FIELD_NUMBER: _ClassVar[int]
    flows: _containers.RepeatedCompositeFieldContainer[FlowSummary]
    def __init__(self, flows: _Optional[_Iterable[_Union[FlowSummary, _Mapping]]] = ...) -> None: ...

class GetChildrenValuesRequest(_message.Message):
    __slots__ = ("job_id", "page_size", "page_token", "omit_values", "states", "skip", "limit")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    OMIT_VALUES_FIELD_NUMBER: _ClassVar[int]
    STATES_FIELD_NUMBER: _ClassVar[int]
    SKIP_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    page_size: int
    page_token: str
    omit_values: bool
    states: _containers.RepeatedScalarFieldContainer[_types_pb2.JobState]
    skip: int
    limit: int
    def __init__(self, job_id: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., omit_values: _Optional[bool] = ..., states: _Optional[_Iterable[_Union[_types_pb2.JobState, str]]] = ..., skip: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class ChildValue(_message.Message):
    __slots__ = ("key", "job_id", "queue", "name", "state", "value", "value_content_type", "finish_reason", "error", "custom_id")
    KEY_FIELD_NUMBER: _ClassVar[int]
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VALUE_CONTENT_TYPE_FIELD_NUMBER: _ClassVar[int]
    FINISH_REASON_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    CUSTOM_ID_FIELD_NUMBER: _ClassVar[int]
    key: str
    job_id: str
    queue: str
    name: str
    state: _types_pb2.JobState
    value: bytes
    value_content_type: str
    finish_reason: _types_pb2.FinishReason
    error: _types_pb2.JobError
    custom_id: str
    def __init__(self, key: _Optional[str] = ..., job_id: _Optional[str] = ..., queue: _Optional[str] = ..., name: _Optional[str] = ..., state: _Optional[_Union[_types_pb2.JobState, str]] = ..., value: _Optional[bytes] = ..., value_content_type: _Optional[str] = ..., finish_reason: _Optional[_Union[_types_pb2.FinishReason, str]] = ..., error: _Optional[_Union[_types_pb2.JobError, _Mapping]] = ..., custom_id: _Optional[str] = ...) -> None: ...

class GetChildrenValuesResponse(_message.Message):
    __slots__ = ("children", "next_page_token", "skipped")
    CHILDREN_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_FIELD_NUMBER: _ClassVar[int]
    children: _containers.RepeatedCompositeFieldContainer[ChildValue]
    next_page_token: str
    skipped: int
    def __init__(self, children: _Optional[_Iterable[_Union[ChildValue, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., skipped: _Optional[int] = ...) -> None: ...

class ListFlowsRequest(_message.Message):
    __slots__ = ("queue", "template", "root_states", "page_size", "page_token", "awaiting_approval", "created_after_at_ms", "created_before_at_ms")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    TEMPLATE_FIELD_NUMBER: _ClassVar[int]
    ROOT_STATES_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    AWAITING_APPROVAL_FIELD_NUMBER: _ClassVar[int]
    CREATED_AFTER_AT_MS_FIELD_NUMBER: _ClassVar[int]
    CREATED_BEFORE_AT_MS_FIELD_NUMBER: _ClassVar[int]
    queue: str
    template: str
    root_states: _containers.RepeatedScalarFieldContainer[_types_pb2.JobState]
    page_size: int
    page_token: str
    awaiting_approval: bool
    created_after_at_ms: int
    created_before_at_ms: int
    def __init__(self, queue: _Optional[str] = ..., template: _Optional[str] = ..., root_states: _Optional[_Iterable[_Union[_types_pb2.JobState, str]]] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., awaiting_approval: _Optional[bool] = ..., created_after_at_ms: _Optional[int] = ..., created_before_at_ms: _Optional[int] = ...) -> None: ...

class ListFlowsResponse(_message.Message):
    __slots__ = ("roots", "next_page_token")
    ROOTS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    roots: _containers.RepeatedCompositeFieldContainer[_types_pb2.Job]
    next_page_token: str
    def __init__(self, roots: _Optional[_Iterable[_Union[_types_pb2.Job, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class ListApprovalsRequest(_message.Message):
    __slots__ = ("queue", "job_id", "include_data", "page_size", "page_token")
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    INCLUDE_DATA_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    queue: str
    job_id: str
    include_data: bool
    page_size: int
    page_token: str
    def __init__(self, queue: _Optional[str] = ..., job_id: _Optional[str] = ..., include_data: _Optional[bool] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class Approval(_message.Message):
    __slots__ = ("job_id", "step", "queue", "flow_id", "flow_name", "flow_labels", "started_at_ms", "expires_at_ms", "inputs", "next_steps", "truncated", "item_json")
    class FlowLabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    QUEUE_FIELD_NUMBER: _ClassVar[int]
    FLOW_ID_FIELD_NUMBER: _ClassVar[int]
    FLOW_NAME_FIELD_NUMBER: _ClassVar[int]
    FLOW_LABELS_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    INPUTS_FIELD_NUMBER: _ClassVar[int]
    NEXT_STEPS_FIELD_NUMBER: _ClassVar[int]
    TRUNCATED_FIELD_NUMBER: _ClassVar[int]
    ITEM_JSON_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    step: str
    queue: str
    flow_id: str
    flow_name: str
    flow_labels: _containers.ScalarMap[str, str]
    started_at_ms: int
    expires_at_ms: int
    inputs: _containers.RepeatedCompositeFieldContainer[StepData]
    next_steps: _containers.RepeatedCompositeFieldContainer[StepData]
    truncated: bool
    item_json: str
    def __init__(self, job_id: _Optional[str] = ..., step: _Optional[str] = ..., queue: _Optional[str] = ..., flow_id: _Optional[str] = ..., flow_name: _Optional[str] = ..., flow_labels: _Optional[_Mapping[str, str]] = ..., started_at_ms: _Optional[int] = ..., expires_at_ms: _Optional[int] = ..., inputs: _Optional[_Iterable[_Union[StepData, _Mapping]]] = ..., next_steps: _Optional[_Iterable[_Union[StepData, _Mapping]]] = ..., truncated: _Optional[bool] = ..., item_json: _Optional[str] = ...) -> None: ...

class StepData(_message.Message):
    __slots__ = ("step", "job_id", "state", "data", "content_type", "omitted")
    STEP_FIELD_NUMBER: _ClassVar[int]
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    CONTENT_TYPE_FIELD_NUMBER: _ClassVar[int]
    OMITTED_FIELD_NUMBER: _ClassVar[int]
    step: str
    job_id: str
    state: _types_pb2.JobState
    data: bytes
    content_type: str
    omitted: bool
    def __init__(self, step: _Optional[str] = ..., job_id: _Optional[str] = ..., state: _Optional[_Union[_types_pb2.JobState, str]] = ..., data: _Optional[bytes] = ..., content_type: _Optional[str] = ..., omitted: _Optional[bool] = ...) -> None: ...

class ListApprovalsResponse(_message.Message):
    __slots__ = ("approvals", "next_page_token")
    APPROVALS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    approvals: _containers.RepeatedCompositeFieldContainer[Approval]
    next_page_token: str
    def __init__(self, approvals: _Optional[_Iterable[_Union[Approval, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class DecideApprovalRequest(_message.Message):
    __slots__ = ("job_id", "step", "approve_json", "reject_reason", "if_started_at_ms")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    APPROVE_JSON_FIELD_NUMBER: _ClassVar[int]
    REJECT_REASON_FIELD_NUMBER: _ClassVar[int]
    IF_STARTED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    step: str
    approve_json: str
    reject_reason: str
    if_started_at_ms: int
    def __init__(self, job_id: _Optional[str] = ..., step: _Optional[str] = ..., approve_json: _Optional[str] = ..., reject_reason: _Optional[str] = ..., if_started_at_ms: _Optional[int] = ...) -> None: ...

class Decision(_message.Message):
    __slots__ = ("approved", "token_name", "decided_at_ms")
    APPROVED_FIELD_NUMBER: _ClassVar[int]
    TOKEN_NAME_FIELD_NUMBER: _ClassVar[int]
    DECIDED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    approved: bool
    token_name: str
    decided_at_ms: int
    def __init__(self, approved: _Optional[bool] = ..., token_name: _Optional[str] = ..., decided_at_ms: _Optional[int] = ...) -> None: ...

class DecideApprovalResponse(_message.Message):
    __slots__ = ("decision", "existing")
    DECISION_FIELD_NUMBER: _ClassVar[int]
    EXISTING_FIELD_NUMBER: _ClassVar[int]
    decision: Decision
    existing: bool
    def __init__(self, decision: _Optional[_Union[Decision, _Mapping]] = ..., existing: _Optional[bool] = ...) -> None: ...

class RetryFlowRequest(_message.Message):
    __slots__ = ("flow_id", "reset_attempts", "done_step", "done_result_json", "done_steps", "done_results_json", "force", "confirmed")
    class DoneResultsJsonEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    FLOW_ID_FIELD_NUMBER: _ClassVar[int]
    RESET_ATTEMPTS_FIELD_NUMBER: _ClassVar[int]
    DONE_STEP_FIELD_NUMBER: _ClassVar[int]
    DONE_RESULT_JSON_FIELD_NUMBER: _ClassVar[int]
    DONE_STEPS_FIELD_NUMBER: _ClassVar[int]
    DONE_RESULTS_JSON_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    flow_id: str
    reset_attempts: bool
    done_step: str
    done_result_json: str
    done_steps: _containers.RepeatedScalarFieldContainer[str]
    done_results_json: _containers.ScalarMap[str, str]
    force: bool
    confirmed: _types_pb2.Confirmation
    def __init__(self, flow_id: _Optional[str] = ..., reset_attempts: _Optional[bool] = ..., done_step: _Optional[str] = ..., done_result_json: _Optional[str] = ..., done_steps: _Optional[_Iterable[str]] = ..., done_results_json: _Optional[_Mapping[str, str]] = ..., force: _Optional[bool] = ..., confirmed: _Optional[_Union[_types_pb2.Confirmation, _Mapping]] = ...) -> None: ...

class RetryFlowResponse(_message.Message):
    __slots__ = ("retried_count", "pinned_templates", "later_steps", "warnings", "already_done_steps", "other_failed_steps", "other_failed_count")
    RETRIED_COUNT_FIELD_NUMBER: _ClassVar[int]
    PINNED_TEMPLATES_FIELD_NUMBER: _ClassVar[int]
    LATER_STEPS_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    ALREADY_DONE_STEPS_FIELD_NUMBER: _ClassVar[int]
    OTHER_FAILED_STEPS_FIELD_NUMBER: _ClassVar[int]
    OTHER_FAILED_COUNT_FIELD_NUMBER: _ClassVar[int]
    retried_count: int
    pinned_templates: _containers.RepeatedScalarFieldContainer[str]
    later_steps: _containers.RepeatedScalarFieldContainer[str]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    already_done_steps: _containers.RepeatedScalarFieldContainer[str]
    other_failed_steps: _containers.RepeatedScalarFieldContainer[str]
    other_failed_count: int
    def __init__(self, retried_count: _Optional[int] = ..., pinned_templates: _Optional[_Iterable[str]] = ..., later_steps: _Optional[_Iterable[str]] = ..., warnings: _Optional[_Iterable[str]] = ..., already_done_steps: _Optional[_Iterable[str]] = ..., other_failed_steps: _Optional[_Iterable[str]] = ..., other_failed_count: _Optional[int] = ...) -> None: ...

class PlanRetryRequest(_message.Message):
    __slots__ = ("flow", "job")
    FLOW_FIELD_NUMBER: _ClassVar[int]
    JOB_FIELD_NUMBER: _ClassVar[int]
    flow: RetryFlowRequest
    job: _job_service_pb2.RetryJobRequest
    def __init__(self, flow: _Optional[_Union[RetryFlowRequest, _Mapping]] = ..., job: _Optional[_Union[_job_service_pb2.RetryJobRequest, _Mapping]] = ...) -> None: ...

class PlanRetryResponse(_message.Message):
    __slots__ = ("steps", "truncated", "retried_count", "pinned_templates", "later_steps", "warnings", "already_done_steps")
    STEPS_FIELD_NUMBER: _ClassVar[int]
    TRUNCATED_FIELD_NUMBER: _ClassVar[int]
    RETRIED_COUNT_FIELD_NUMBER: _ClassVar[int]
    PINNED_TEMPLATES_FIELD_NUMBER: _ClassVar[int]
    LATER_STEPS_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    ALREADY_DONE_STEPS_FIELD_NUMBER: _ClassVar[int]
    steps: _containers.RepeatedCompositeFieldContainer[PlannedStep]
    truncated: bool
    retried_count: int
    pinned_templates: _containers.RepeatedScalarFieldContainer[str]
    later_steps: _containers.RepeatedScalarFieldContainer[str]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    already_done_steps: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, steps: _Optional[_Iterable[_Union[PlannedStep, _Mapping]]] = ..., truncated: _Optional[bool] = ..., retried_count: _Optional[int] = ..., pinned_templates: _Optional[_Iterable[str]] = ..., later_steps: _Optional[_Iterable[str]] = ..., warnings: _Optional[_Iterable[str]] = ..., already_done_steps: _Optional[_Iterable[str]] = ...) -> None: ...

class PlannedStep(_message.Message):
    __slots__ = ("job_id", "path", "name", "state", "jobless", "done", "removed", "can_be_done")
    JOB_ID_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    JOBLESS_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    CAN_BE_DONE_FIELD_NUMBER: _ClassVar[int]
    job_id: str
    path: str
    name: str
    state: _types_pb2.JobState
    jobless: bool
    done: bool
    removed: bool
    can_be_done: bool
    def __init__(self, job_id: _Optional[str] = ..., path: _Optional[str] = ..., name: _Optional[str] = ..., state: _Optional[_Union[_types_pb2.JobState, str]] = ..., jobless: _Optional[bool] = ..., done: _Optional[bool] = ..., removed: _Optional[bool] = ..., can_be_done: _Optional[bool] = ...) -> None: ...

class CancelFlowRequest(_message.Message):
    __slots__ = ("flow_id", "reason", "force")
    FLOW_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    flow_id: str
    reason: str
    force: bool
    def __init__(self, flow_id: _Optional[str] = ..., reason: _Optional[str] = ..., force: _Optional[bool] = ...) -> None: ...

class CancelFlowResponse(_message.Message):
    __slots__ = ("cancelled_count", "signalled_count")
    CANCELLED_COUNT_FIELD_NUMBER: _ClassVar[int]
    SIGNALLED_COUNT_FIELD_NUMBER: _ClassVar[int]
    cancelled_count: int
    signalled_count: int
    def __init__(self, cancelled_count: _Optional[int] = ..., signalled_count: _Optional[int] = ...) -> None: ...
