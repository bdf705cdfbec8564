from anvilmq_proto.v1 import types_pb2 as _types_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Durability(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DURABILITY_UNSPECIFIED: _ClassVar[Durability]
    DURABILITY_FULL: _ClassVar[Durability]
    DURABILITY_RELAXED: _ClassVar[Durability]

class DefinitionType(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DEFINITION_TYPE_UNSPECIFIED: _ClassVar[DefinitionType]
    DEFINITION_TYPE_SCHEDULER: _ClassVar[DefinitionType]
    DEFINITION_TYPE_FLOW_TEMPLATE: _ClassVar[DefinitionType]
    DEFINITION_TYPE_QUEUE: _ClassVar[DefinitionType]
DURABILITY_UNSPECIFIED: Durability
DURABILITY_FULL: Durability
DURABILITY_RELAXED: Durability
DEFINITION_TYPE_UNSPECIFIED: DefinitionType
DEFINITION_TYPE_SCHEDULER: DefinitionType
DEFINITION_TYPE_FLOW_TEMPLATE: DefinitionType
DEFINITION_TYPE_QUEUE: DefinitionType

class Limits(_message.Message):
    __slots__ = ("max_message_bytes", "max_payload_bytes", "max_result_bytes", "max_progress_bytes", "max_log_line_bytes", "max_bulk_jobs", "max_bulk_bytes", "max_flow_depth", "max_flow_nodes", "max_flow_bulk", "max_settle_batch", "max_page_size", "max_admin_batch", "max_wait_ms")
    MAX_MESSAGE_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAX_PAYLOAD_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAX_RESULT_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAX_PROGRESS_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAX_LOG_LINE_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAX_BULK_JOBS_FIELD_NUMBER: _ClassVar[int]
    MAX_BULK_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAX_FLOW_DEPTH_FIELD_NUMBER: _ClassVar[int]
    MAX_FLOW_NODES_FIELD_NUMBER: _ClassVar[int]
    MAX_FLOW_BULK_FIELD_NUMBER: _ClassVar[int]
    MAX_SETTLE_BATCH_FIELD_NUMBER: _ClassVar[int]
    MAX_PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    MAX_ADMIN_BATCH_FIELD_NUMBER: _ClassVar[int]
    MAX_WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    max_message_bytes: int
    max_payload_bytes: int
    max_result_bytes: int
    max_progress_bytes: int
    max_log_line_bytes: int
    max_bulk_jobs: int
    max_bulk_bytes: int
    max_flow_depth: int
    max_flow_nodes: int
    max_flow_bulk: int
    max_settle_batch: int
    max_page_size: int
    max_admin_batch: int
    max_wait_ms: int
    def __init__(self, max_message_bytes: _Optional[int] = ..., max_payload_bytes: _Optional[int] = ..., max_result_bytes: _Optional[int] = ..., max_progress_bytes: _Optional[int] = ..., max_log_line_bytes: _Optional[int] = ..., max_bulk_jobs: _Optional[int] = ..., max_bulk_bytes: _Optional[int] = ..., max_flow_depth: _Optional[int] = ..., max_flow_nodes: _Optional[int] = ..., max_flow_bulk: _Optional[int] = ..., max_settle_batch: _Optional[int] = ..., max_page_size: _Optional[int] = ..., max_admin_batch: _Optional[int] = ..., max_wait_ms: _Optional[int] = ...) -> None: ...

class Grant(_message.Message):
    __slots__ = ("scope", "queues")
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    scope: str
    queues: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, scope: _Optional[str] = ..., queues: _Optional[_Iterable[str]] = ...) -> None: ...

class Caller(_message.Message):
    __slots__ = ("name", "grants")
    NAME_FIELD_NUMBER: _ClassVar[int]
    GRANTS_FIELD_NUMBER: _ClassVar[int]
    name: str
    grants: _containers.RepeatedCompositeFieldContainer[Grant]
    def __init__(self, name: _Optional[str] = ..., grants: _Optional[_Iterable[_Union[Grant, _Mapping]]] = ...) -> None: ...

class GetServerInfoRequest(_message.Message):
    __slots__ = ("include_caller",)
    INCLUDE_CALLER_FIELD_NUMBER: _ClassVar[int]
    include_caller: bool
    def __init__(self, include_caller: _Optional[bool] = ...) -> None: ...

class GetServerInfoResponse(_message.Message):
    __slots__ = ("version", "namespace", "instance_id", "started_at_ms", "now_at_ms", "durability", "limits", "maintenance", "maintenance_reason", "schema_version", "store_driver", "caller", "leader", "epoch", "replica", "store_id", "restore_held_at_ms", "restore_origin", "certificates", "gateway_count", "gateway_peak_cpu", "failing_calls")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    INSTANCE_ID_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    NOW_AT_MS_FIELD_NUMBER: _ClassVar[int]
    DURABILITY_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    MAINTENANCE_FIELD_NUMBER: _ClassVar[int]
    MAINTENANCE_REASON_FIELD_NUMBER: _ClassVar[int]
    SCHEMA_VERSION_FIELD_NUMBER: _ClassVar[int]
    STORE_DRIVER_FIELD_NUMBER: _ClassVar[int]
    CALLER_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    STORE_ID_FIELD_NUMBER: _ClassVar[int]
    RESTORE_HELD_AT_MS_FIELD_NUMBER: _ClassVar[int]
    RESTORE_ORIGIN_FIELD_NUMBER: _ClassVar[int]
    CERTIFICATES_FIELD_NUMBER: _ClassVar[int]
    GATEWAY_COUNT_FIELD_NUMBER: _ClassVar[int]
    GATEWAY_PEAK_CPU_FIELD_NUMBER: _ClassVar[int]
    FAILING_CALLS_FIELD_NUMBER: _ClassVar[int]
    version: str
    namespace: str
    instance_id: str
    started_at_ms: int
    now_at_ms: int
    durability: Durability
    limits: Limits
    maintenance: bool
    maintenance_reason: str
    schema_version: int
    store_driver: str
    caller: Caller
    leader: str
    epoch: int
    replica: str
    store_id: str
    restore_held_at_ms: int
    restore_origin: RestoreOrigin
    certificates: _containers.RepeatedCompositeFieldContainer[Certificate]
    gateway_count: int
    gateway_peak_cpu: float
    failing_calls: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, version: _Optional[str] = ..., namespace: _Optional[str] = ..., instance_id: _Optional[str] = ..., started_at_ms: _Optional[int] = ..., now_at_ms: _Optional[int] = ..., durability: _Optional[_Union[Durability, str]] = ..., limits: _Optional[_Union[Limits, _Mapping]] = ..., maintenance: _Optional[bool] = ..., maintenance_reason: _Optional[str] = ..., schema_version: _Optional[int] = ..., store_driver: _Optional[str] = ..., caller: _Optional[_Union[Caller, _Mapping]] = ..., leader: _Optional[str] = ..., epoch: _Optional[int] = ..., replica: _Optional[str] = ..., store_id: _Optional[str] = ..., restore_held_at_ms: _Optional[int] = ..., restore_origin: _Optional[_Union[RestoreOrigin, _Mapping]] = ..., certificates: _Optional[_Iterable[_Union[Certificate, _Mapping]]] = ..., gateway_count: _Optional[int] = ..., gateway_peak_cpu: _Optional[float] = ..., failing_calls: _Optional[_Iterable[str]] = ...) -> None: ...

class Certificate(_message.Message):
    __slots__ = ("name", "expires_at_ms", "renewal_overdue")
    NAME_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    RENEWAL_OVERDUE_FIELD_NUMBER: _ClassVar[int]
    name: str
    expires_at_ms: int
    renewal_overdue: bool
    def __init__(self, name: _Optional[str] = ..., expires_at_ms: _Optional[int] = ..., renewal_overdue: _Optional[bool] = ...) -> None: ...

class RestoreOrigin(_message.Message):
    __slots__ = ("restored_at_ms", "backup", "backup_at_ms")
    RESTORED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    BACKUP_FIELD_NUMBER: _ClassVar[int]
    BACKUP_AT_MS_FIELD_NUMBER: _ClassVar[int]
    restored_at_ms: int
    backup: str
    backup_at_ms: int
    def __init__(self, restored_at_ms: _Optional[int] = ..., backup: _Optional[str] = ..., backup_at_ms: _Optional[int] = ...) -> None: ...

class GetStorageInfoRequest(_message.Message):
    __slots__ = ("skip_counts",)
    SKIP_COUNTS_FIELD_NUMBER: _ClassVar[int]
    skip_counts: bool
    def __init__(self, skip_counts: _Optional[bool] = ...) -> None: ...

class GetStorageInfoResponse(_message.Message):
    __slots__ = ("database_bytes", "wal_bytes", "reclaimable_bytes", "disk_free_bytes", "last_backup_at_ms", "job_count", "receipt_count", "event_count", "last_backup_path", "last_backup_error", "next_backup_at_ms", "operation", "operation_step", "operation_done_bytes", "operation_total_bytes", "lost_writes_at_ms", "lost_transactions", "replaced_databases", "replaced_database_bytes", "disk_full", "waiting_dead_letters", "old_failure_bytes", "deleted_failure_count", "first_deleted_failure_at_ms", "deleted_failure_queues")
    class ReplacedDatabaseBytesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    DATABASE_BYTES_FIELD_NUMBER: _ClassVar[int]
    WAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    RECLAIMABLE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    LAST_BACKUP_AT_MS_FIELD_NUMBER: _ClassVar[int]
    JOB_COUNT_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_COUNT_FIELD_NUMBER: _ClassVar[int]
    EVENT_COUNT_FIELD_NUMBER: _ClassVar[int]
    LAST_BACKUP_PATH_FIELD_NUMBER: _ClassVar[int]
    LAST_BACKUP_ERROR_FIELD_NUMBER: _ClassVar[int]
    NEXT_BACKUP_AT_MS_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    OPERATION_STEP_FIELD_NUMBER: _ClassVar[int]
    OPERATION_DONE_BYTES_FIELD_NUMBER: _ClassVar[int]
    OPERATION_TOTAL_BYTES_FIELD_NUMBER: _ClassVar[int]
    LOST_WRITES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    LOST_TRANSACTIONS_FIELD_NUMBER: _ClassVar[int]
    REPLACED_DATABASES_FIELD_NUMBER: _ClassVar[int]
    REPLACED_DATABASE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DISK_FULL_FIELD_NUMBER: _ClassVar[int]
    WAITING_DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    OLD_FAILURE_BYTES_FIELD_NUMBER: _ClassVar[int]
    DELETED_FAILURE_COUNT_FIELD_NUMBER: _ClassVar[int]
    FIRST_DELETED_FAILURE_AT_MS_FIELD_NUMBER: _ClassVar[int]
    DELETED_FAILURE_QUEUES_FIELD_NUMBER: _ClassVar[int]
    database_bytes: int
    wal_bytes: int
    reclaimable_bytes: int
    disk_free_bytes: int
    last_backup_at_ms: int
    job_count: int
    receipt_count: int
    event_count: int
    last_backup_path: str
    last_backup_error: str
    next_backup_at_ms: int
    operation: str
    operation_step: str
    operation_done_bytes: int
    operation_total_bytes: int
    lost_writes_at_ms: int
    lost_transactions: int
    replaced_databases: _containers.RepeatedScalarFieldContainer[str]
    replaced_database_bytes: _containers.ScalarMap[str, int]
    disk_full: bool
    waiting_dead_letters: int
    old_failure_bytes: int
    deleted_failure_count: int
    first_deleted_failure_at_ms: int
    deleted_failure_queues: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, database_bytes: _Optional[int] = ..., wal_bytes: _Optional[int] = ..., reclaimable_bytes: _Optional[int] = ..., disk_free_bytes: _Optional[int] = ..., last_backup_at_ms: _Optional[int] = ..., job_count: _Optional[int] = ..., receipt_count: _Optional[int] = ..., event_count: _Optional[int] = ..., last_backup_path: _Optional[str] = ..., last_backup_error: _Optional[str] = ..., next_backup_at_ms: _Optional[int] = ..., operation: _Optional[str] = ..., operation_step: _Optional[str] = ..., operation_done_bytes: _Optional[int] = ..., operation_total_bytes: _Optional[int] = ..., lost_writes_at_ms: _Optional[int] = ..., lost_transactions: _Optional[int] = ..., replaced_databases: _Optional[_Iterable[str]] = ..., replaced_database_bytes: _Optional[_Mapping[str, int]] = ..., disk_full: _Optional[bool] = ..., waiting_dead_letters: _Optional[int] = ..., old_failure_bytes: _Optional[int] = ..., deleted_failure_count: _Optional[int] = ..., first_deleted_failure_at_ms: _Optional[int] = ..., deleted_failure_queues: _Optional[_Iterable[str]] = ...) -> None: ...

class CreateBackupRequest(_message.Message):
    __slots__ = ("label",)
    LABEL_FIELD_NUMBER: _ClassVar[int]
    label: str
    def __init__(self, label: _Optional[str] = ...) -> None: ...

class CreateBackupResponse(_message.Message):
    __slots__ = ("path", "size_bytes", "sha256", "location")
    PATH_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    path: str
    size_bytes: int
    sha256: str
    location: str
    def __init__(self, path: _Optional[str] = ..., size_bytes: _Optional[int] = ..., sha256: _Optional[str] = ..., location: _Optional[str] = ...) -> None: ...

class Backup(_message.Message):
    __slots__ = ("path", "created_at_ms", "size_bytes", "job_count", "schema_version")
    PATH_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    JOB_COUNT_FIELD_NUMBER: _ClassVar[int]
    SCHEMA_VERSION_FIELD_NUMBER: _ClassVar[int]
    path: str
    created_at_ms: int
    size_bytes: int
    job_count: int
    schema_version: int
    def __init__(self, path: _Optional[str] = ..., created_at_ms: _Optional[int] = ..., size_bytes: _Optional[int] = ..., job_count: _Optional[int] = ..., schema_version: _Optional[int] = ...) -> None: ...

class ListBackupsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListBackupsResponse(_message.Message):
    __slots__ = ("backups", "location", "unrestored_backup", "competing_backup")
    BACKUPS_FIELD_NUMBER: _ClassVar[int]
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    UNRESTORED_BACKUP_FIELD_NUMBER: _ClassVar[int]
    COMPETING_BACKUP_FIELD_NUMBER: _ClassVar[int]
    backups: _containers.RepeatedCompositeFieldContainer[Backup]
    location: str
    unrestored_backup: str
    competing_backup: str
    def __init__(self, backups: _Optional[_Iterable[_Union[Backup, _Mapping]]] = ..., location: _Optional[str] = ..., unrestored_backup: _Optional[str] = ..., competing_backup: _Optional[str] = ...) -> None: ...

class VerifyBackupRequest(_message.Message):
    __slots__ = ("path",)
    PATH_FIELD_NUMBER: _ClassVar[int]
    path: str
    def __init__(self, path: _Optional[str] = ...) -> None: ...

class VerifyBackupResponse(_message.Message):
    __slots__ = ("backup",)
    BACKUP_FIELD_NUMBER: _ClassVar[int]
    backup: Backup
    def __init__(self, backup: _Optional[_Union[Backup, _Mapping]] = ...) -> None: ...

class CompactStorageRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class CompactStorageResponse(_message.Message):
    __slots__ = ("freed_bytes",)
    FREED_BYTES_FIELD_NUMBER: _ClassVar[int]
    freed_bytes: int
    def __init__(self, freed_bytes: _Optional[int] = ...) -> None: ...

class SetMaintenanceRequest(_message.Message):
    __slots__ = ("enabled", "reason")
    ENABLED_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    enabled: bool
    reason: str
    def __init__(self, enabled: _Optional[bool] = ..., reason: _Optional[str] = ...) -> None: ...

class SetMaintenanceResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ResumeBrokerRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ResumeBrokerResponse(_message.Message):
    __slots__ = ("resumed",)
    RESUMED_FIELD_NUMBER: _ClassVar[int]
    resumed: bool
    def __init__(self, resumed: _Optional[bool] = ...) -> None: ...

class Definition(_message.Message):
    __slots__ = ("type", "name", "owner", "last_tick_at_ms", "next_tick_at_ms", "last_job_id", "last_flow_id", "problem_reason", "problem_message", "health", "last_run")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    LAST_TICK_AT_MS_FIELD_NUMBER: _ClassVar[int]
    NEXT_TICK_AT_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_JOB_ID_FIELD_NUMBER: _ClassVar[int]
    LAST_FLOW_ID_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_REASON_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_MESSAGE_FIELD_NUMBER: _ClassVar[int]
    HEALTH_FIELD_NUMBER: _ClassVar[int]
    LAST_RUN_FIELD_NUMBER: _ClassVar[int]
    type: DefinitionType
    name: str
    owner: _types_pb2.Owner
    last_tick_at_ms: int
    next_tick_at_ms: int
    last_job_id: str
    last_flow_id: str
    problem_reason: str
    problem_message: str
    health: _types_pb2.RunHealth
    last_run: _types_pb2.LastRun
    def __init__(self, type: _Optional[_Union[DefinitionType, str]] = ..., name: _Optional[str] = ..., owner: _Optional[_Union[_types_pb2.Owner, _Mapping]] = ..., last_tick_at_ms: _Optional[int] = ..., next_tick_at_ms: _Optional[int] = ..., last_job_id: _Optional[str] = ..., last_flow_id: _Optional[str] = ..., problem_reason: _Optional[str] = ..., problem_message: _Optional[str] = ..., health: _Optional[_Union[_types_pb2.RunHealth, _Mapping]] = ..., last_run: _Optional[_Union[_types_pb2.LastRun, _Mapping]] = ...) -> None: ...

class ListDefinitionsRequest(_message.Message):
    __slots__ = ("owner_namespace", "owner_kind", "owner_manager", "page_size", "page_token")
    OWNER_NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    OWNER_KIND_FIELD_NUMBER: _ClassVar[int]
    OWNER_MANAGER_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    owner_namespace: str
    owner_kind: str
    owner_manager: str
    page_size: int
    page_token: str
    def __init__(self, owner_namespace: _Optional[str] = ..., owner_kind: _Optional[str] = ..., owner_manager: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ...) -> None: ...

class ListDefinitionsResponse(_message.Message):
    __slots__ = ("definitions", "next_page_token")
    DEFINITIONS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    definitions: _containers.RepeatedCompositeFieldContainer[Definition]
    next_page_token: str
    def __init__(self, definitions: _Optional[_Iterable[_Union[Definition, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class ReleaseDefinitionRequest(_message.Message):
    __slots__ = ("type", "name", "owner", "await_resource")
    TYPE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    AWAIT_RESOURCE_FIELD_NUMBER: _ClassVar[int]
    type: DefinitionType
    name: str
    owner: _types_pb2.Owner
    await_resource: bool
    def __init__(self, type: _Optional[_Union[DefinitionType, str]] = ..., name: _Optional[str] = ..., owner: _Optional[_Union[_types_pb2.Owner, _Mapping]] = ..., await_resource: _Optional[bool] = ...) -> None: ...

class ReleaseDefinitionResponse(_message.Message):
    __slots__ = ("released",)
    RELEASED_FIELD_NUMBER: _ClassVar[int]
    released: bool
    def __init__(self, released: _Optional[bool] = ...) -> None: ...

class RunRecord(_message.Message):
    __slots__ = ("namespace", "name", "uid", "template", "spec_hash", "flow_id", "state", "finish_message", "finished_at_ms", "restored", "kept", "failure_reason", "taken_over_at_ms")
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    UID_FIELD_NUMBER: _ClassVar[int]
    TEMPLATE_FIELD_NUMBER: _ClassVar[int]
    SPEC_HASH_FIELD_NUMBER: _ClassVar[int]
    FLOW_ID_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    FINISH_MESSAGE_FIELD_NUMBER: _ClassVar[int]
    FINISHED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    RESTORED_FIELD_NUMBER: _ClassVar[int]
    KEPT_FIELD_NUMBER: _ClassVar[int]
    FAILURE_REASON_FIELD_NUMBER: _ClassVar[int]
    TAKEN_OVER_AT_MS_FIELD_NUMBER: _ClassVar[int]
    namespace: str
    name: str
    uid: str
    template: str
    spec_hash: str
    flow_id: str
    state: _types_pb2.JobState
    finish_message: str
    finished_at_ms: int
    restored: bool
    kept: bool
    failure_reason: str
    taken_over_at_ms: int
    def __init__(self, namespace: _Optional[str] = ..., name: _Optional[str] = ..., uid: _Optional[str] = ..., template: _Optional[str] = ..., spec_hash: _Optional[str] = ..., flow_id: _Optional[str] = ..., state: _Optional[_Union[_types_pb2.JobState, str]] = ..., finish_message: _Optional[str] = ..., finished_at_ms: _Optional[int] = ..., restored: _Optional[bool] = ..., kept: _Optional[bool] = ..., failure_reason: _Optional[str] = ..., taken_over_at_ms: _Optional[int] = ...) -> None: ...

class ListRunRecordsRequest(_message.Message):
    __slots__ = ("namespace", "name", "page_size", "page_token", "names", "exclude_kept")
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    EXCLUDE_KEPT_FIELD_NUMBER: _ClassVar[int]
    namespace: str
    name: str
    page_size: int
    page_token: str
    names: _containers.RepeatedScalarFieldContainer[str]
    exclude_kept: bool
    def __init__(self, namespace: _Optional[str] = ..., name: _Optional[str] = ..., page_size: _Optional[int] = ..., page_token: _Optional[str] = ..., names: _Optional[_Iterable[str]] = ..., exclude_kept: _Optional[bool] = ...) -> None: ...

class ListRunRecordsResponse(_message.Message):
    __slots__ = ("records", "next_page_token")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[RunRecord]
    next_page_token: str
    def __init__(self, records: _Optional[_Iterable[_Union[RunRecord, _Mapping]]] = ..., next_page_token: _Optional[str] = ...) -> None: ...

class UpdateRunRecordsRequest(_message.Message):
    __slots__ = ("store", "remove", "replace_kept")
    STORE_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    REPLACE_KEPT_FIELD_NUMBER: _ClassVar[int]
    store: _containers.RepeatedCompositeFieldContainer[RunRecord]
    remove: _containers.RepeatedCompositeFieldContainer[RunRecord]
    replace_kept: bool
    def __init__(self, store: _Optional[_Iterable[_Union[RunRecord, _Mapping]]] = ..., remove: _Optional[_Iterable[_Union[RunRecord, _Mapping]]] = ..., replace_kept: _Optional[bool] = ...) -> None: ...

class UpdateRunRecordsResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ClaimDatabaseRequest(_message.Message):
    __slots__ = ("broker_uid",)
    BROKER_UID_FIELD_NUMBER: _ClassVar[int]
    broker_uid: str
    def __init__(self, broker_uid: _Optional[str] = ...) -> None: ...

class ClaimDatabaseResponse(_message.Message):
    __slots__ = ("changed",)
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    changed: bool
    def __init__(self, changed: _Optional[bool] = ...) -> None: ...
