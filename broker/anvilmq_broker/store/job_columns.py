"""The columns that store a job. Its INSERT statements, `JOB_COLUMNS` and `rows/job_rows.py` are
derived from them.
"""

from typing import Final, Literal

import msgspec


class Column(msgspec.Struct, frozen=True):
    """A column, and the field of a domain value that it stores.

    Attributes:
        default: The column's default in the migrations. A new job omits each field that has its
            default value, so the two defaults must mean the same. NULL is read as the field's
            default.
    """

    name: str
    field: str = ""
    type: Literal["int", "text", "blob"] = "int"
    default: int | None = None


class Table:
    """A table that `Database.insert` can write. Only these column names can appear in its SQL."""

    def __init__(self, name: str, *columns: Column) -> None:
        self.name = name
        self.columns = {column.name: column for column in columns}
        self.key = columns[0].name


OF_JOB: Final = (
    Column("id", "number"),
    Column("created_ms", "created_ms"),
    Column("name", "name", "text"),
    Column("state", "state"),
    Column("priority", "priority", default=0),
    Column("run_at", "run_at_ms"),
    Column("ready_at", "ready_at_ms"),
    Column("ready_seq", "ready_seq"),
    Column("expires_at", "expires_at_ms"),
    Column("attempt", "attempt", default=0),
    Column("starts", "starts", default=0),
    Column("past_starts", "past_starts", default=0),
    Column("excused_starts", "excused_starts", default=0),
    Column("stalled", "stalled", default=0),
    Column("token", "token", "text"),
    Column("worker_id", "worker_id", "text"),
    Column("claim_id", "claim_id", "text"),
    Column("started_at", "started_at_ms"),
    Column("timeout_at", "timeout_at_ms"),
    Column("finished_at", "finished_at_ms"),
    Column("finish_reason", "finish_reason"),
    Column("finish_message", "finish_message", "text"),
    Column("cancel_requested", "cancel_requested", default=0),
    Column("last_token", "last_token", "text"),
    Column("last_outcome", "last_outcome"),
    Column("last_answer", "last_state"),
    Column("revision", "revision", default=0),
    Column("level", "level", default=0),
    Column("pending", "pending", default=0),
    Column("group_id", "group_id", "text"),
    Column("order_key", "order_key"),
    Column("custom_id", "custom_id", "text"),
)
"""Fields of `Job` that are stored as they are."""

OF_POLICY: Final = (
    Column("max_attempts", "max_attempts", default=3),
    Column("lease_ms", "lease_ms", default=30_000),
    Column("attempt_timeout_ms", "attempt_timeout_ms", default=0),
    Column("max_stalled", "max_stalled", default=3),
    Column("max_starts", "max_starts", default=100),
    Column("retain_completed_ms", "retain_completed_ms"),
    Column("retain_failed_ms", "retain_failed_ms"),
    Column("receipt_ttl_ms", "receipt_ttl_ms", default=86_400_000),
    Column("keep_completed", "keep_completed"),
    Column("keep_failed", "keep_failed"),
)
"""Fields of `Policy` that are stored as they are."""

OF_PARTS: Final = {
    "origin": (
        Column("scheduler_id"),
        Column("scheduler", type="text"),
        Column("tick_ms"),
        Column("tick_date", type="text"),
        Column("has_other_inputs"),
        Column("previous_tick_ms"),
        Column("previous_tick_date", type="text"),
    ),
    "caused_by": (Column("caused_by"), Column("caused_by_created_ms")),
    "flow": (Column("flow_id"), Column("flow_created_ms")),
}
"""Optional structs in `Job`, each with one column per field of the struct."""

AS_JSON: Final = (Column("gate", "gate", "text"), Column("deduplication", "deduplication", "text"))
"""Optional structs in `Job` that are stored as JSON."""

_FIELDS: Final = (
    *OF_JOB,
    *OF_POLICY,
    *(column for part in OF_PARTS.values() for column in part),
    *AS_JSON,
)

JOBS: Final = Table(
    "jobs",
    *_FIELDS,
    Column("queue_id"),
    Column("traits", default=0),
    Column("jitter_permille", default=250),
    Column("solo", default=0),
)

BODIES: Final = Table(
    "job_bodies",
    Column("job_id"),
    Column("content_type", type="text"),
    Column("headers", type="blob"),
    Column("labels", type="blob"),
    Column("backoff", type="blob"),
    Column("idempotency_key", type="text"),
    Column("data", type="blob"),
)

SELECTED: Final = (
    *(f"j.{column.name}" for column in _FIELDS),
    "j.queue_id",
    "j.traits",
    "b.backoff",
    "b.idempotency_key",
)
"""The value of `JOB_COLUMNS` in statements, which `job_rows.to_job` reads."""
