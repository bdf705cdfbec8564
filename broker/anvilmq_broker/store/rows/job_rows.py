"""Converts between job rows and domain values.

A job must read back as it was written, although three functions convert its row. None of them
depends on a second list of columns that must be kept in the same order:

- `to_columns` (a new job) and `to_job` (a loaded one) follow the one table in `job_columns`, which
  pairs each column with its field. `JOB_COLUMNS` in SQL is built from that table too, so the
  positions that `to_job` derives from it are the positions in the row.
- `changed_row` (a saved job) names each value. Its class is generated from `save_jobs`, so mypy
  reports a missing, extra or mistyped one, and their order does not matter.

Unset values take no space. A new job omits each column whose field has its default, a saved job
writes NULL for an optional field that is 0 or empty, and `to_job` reads NULL as the field's
default. This loses nothing as long as the column and the field have equivalent defaults. Most
booleans share the `traits` column, which `job_flags` packs and `to_job` unpacks.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Final, get_args

import msgspec
from msgspec.structs import astuple

from anvilmq_broker.domain import backoff
from anvilmq_broker.domain.jobs import lifecycle, policies
from anvilmq_broker.domain.jobs.job import AttemptEnd, Job
from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.attempts import Delivery, ErrorInfo
from anvilmq_broker.domain.messages.common import JobRef, Node
from anvilmq_broker.domain.messages.jobs import AttemptRecord, Policy
from anvilmq_broker.domain.queues import receipt
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import job_columns, schema, sql
from anvilmq_broker.store.db.protocol import Row, Scalar
from anvilmq_broker.store.job_columns import Column

_pack = msgspec.msgpack.Encoder().encode
_unpack_texts = msgspec.msgpack.Decoder(dict[str, str]).decode
_unpack_backoff = msgspec.msgpack.Decoder(backoff.Backoff).decode
unpack_policy_patch = msgspec.msgpack.Decoder(PolicyPatch).decode


def _span(columns: Sequence[Column]) -> slice:
    """Locate adjacent columns in JOB_COLUMNS."""
    start = job_columns.SELECTED.index(f"j.{columns[0].name}")
    return slice(start, start + len(columns))


_STATES: Final = {state.value: state for state in State}
_FIELD_INFO: Final = {field.name: field for field in msgspec.structs.fields(Job)}
_JOB_FIELDS: Final = [column.field for column in job_columns.OF_JOB]
_get_fields: Final = attrgetter(*_JOB_FIELDS)
_UNSET: Final = [
    (
        column.name,
        column.default if _FIELD_INFO[column.field].required else _FIELD_INFO[column.field].default,
    )
    for column in job_columns.OF_JOB
]
"""Each column with the value of its field that need not be inserted."""
_get_retention: Final = attrgetter(
    "retain_completed_ms", "retain_failed_ms", "keep_completed", "keep_failed"
)
_NO_RETENTION: Final = _get_retention(policies.DEFAULT)
_POLICY_SPAN: Final = _span(job_columns.OF_POLICY)
_PARTS: Final = [
    (
        field,
        get_args(_FIELD_INFO[field].type)[0],
        [column.name for column in columns],
        _span(columns),
    )
    for field, columns in job_columns.OF_PARTS.items()
]
_JSON_PARTS: Final = [
    (
        column.field,
        msgspec.json.Decoder(_FIELD_INFO[column.field].type).decode,
        _span([column]).start,
    )
    for column in job_columns.AS_JSON
]


def pack_strings(texts: dict[str, str] | None) -> bytes | None:
    """Encode headers or labels. An empty mapping is stored as NULL."""
    return _pack(texts) if texts else None


def pack_entry(key: str, value: str) -> bytes:
    """Return the bytes that `pack_strings` writes for one header or label."""
    return _pack(key) + _pack(value)


def unpack_strings(blob: bytes | None) -> dict[str, str] | None:
    """Decode headers or labels."""
    return _unpack_texts(blob) if blob else None


def job_flags(job: Job) -> int:
    """Return the job's bit flags, which are stored in the `traits` column."""
    bits = schema.SINGLETON if job.singleton else 0
    if job.absolute_start or job.absolute_expiry:
        bits |= schema.DATED | (0 if job.absolute_start else schema.RELATIVE_DELAY)
        bits |= 0 if job.absolute_expiry else schema.RELATIVE_EXPIRY
    if job.policy is not policies.DEFAULT and _get_retention(job.policy) != _NO_RETENTION:
        bits |= schema.OWN_RETENTION
    if job.deduplication is not None:
        bits |= schema.DEDUPLICATED | (schema.SUCCESSOR if job.successor else 0)
    if job.policy.own_max_attempts is not None:
        bits |= schema.ATTEMPTS_SOURCE
    if job.policy.own_attempt_timeout is not None:
        bits |= schema.TIMEOUT_SOURCE
    if job.durable or job.called or job.on_hold:
        bits |= schema.ON_HOLD if job.on_hold else 0
        bits |= (schema.DURABLE if job.durable else 0) | (schema.CALLED if job.called else 0)
        bits |= (schema.COMPENSATES if job.compensates else 0) | (
            schema.COMPENSATING if job.compensating else 0
        )
    if job.timed_out:
        bits |= schema.TIMED_OUT
    if job.flow is None:
        return bits
    return bits | schema.NODE | job.graph_flags << schema.GRAPH_SHIFT


def pack_backoff(own: backoff.Backoff) -> bytes | None:
    """Encode a backoff. The default is stored as NULL."""
    return None if own == backoff.DEFAULT else _pack(own)


def to_columns(job: Job, queue_id: int, flags: int) -> dict[str, Scalar]:
    """Return the columns of a new job that differ from their defaults. `flags` is the result of
    `job_flags`.
    """
    columns = {
        name: value
        for (name, unset), value in zip(_UNSET, _get_fields(job), strict=True)
        if value != unset
    }
    columns["queue_id"], columns["state"] = queue_id, int(job.state)
    if flags:
        columns["traits"] = flags
    if job.policy is not policies.DEFAULT:
        columns |= _policy_columns(job.policy)
    for field, _, names, _ in _PARTS:
        if (part := getattr(job, field)) is not None:
            columns.update(zip(names, astuple(part), strict=True))
    for column in job_columns.AS_JSON:
        if (part := getattr(job, column.field)) is not None:
            columns[column.name] = msgspec.json.encode(part).decode()
    return columns


@lru_cache(maxsize=256)
def _policy_columns(policy: Policy) -> dict[str, Scalar]:
    columns = {column.name: getattr(policy, column.field) for column in job_columns.OF_POLICY}
    columns["jitter_permille"] = policy.backoff.jitter_permille
    return {
        name: value
        for name, value in columns.items()
        if value != job_columns.JOBS.columns[name].default
    }


def to_job(row: sql.JobRow, queue_name: Callable[[int], str]) -> Job:
    """Build a Job from a database row with the columns in JOB_COLUMNS."""
    values = astuple(row)
    fields = {
        field: value for field, value in zip(_JOB_FIELDS, values, strict=False) if value is not None
    }
    for field, part_type, _, span in _PARTS:
        if values[span.start] is not None:
            fields[field] = part_type(*values[span])
    for field, decode, index in _JSON_PARTS:
        if values[index] is not None:
            fields[field] = decode(values[index])
    flags = row.traits
    if flags:
        fields |= _flag_fields(flags)
    fields["state"] = _STATES[row.state]
    fields["cancel_requested"] = bool(row.cancel_requested)
    fields["queue"] = queue_name(row.queue_id)
    fields["policy"] = _to_policy(values[_POLICY_SPAN], row.backoff, flags)
    fields["key"] = row.idempotency_key or ""
    return Job(**fields)


@lru_cache(maxsize=256)
def _flag_fields(flags: int) -> dict[str, int]:
    """Unpack the result of `job_flags`. Unset fields are left out, because Job is built faster
    from fewer arguments.
    """
    fields = {
        "singleton": bool(flags & schema.SINGLETON),
        "absolute_start": flags & (schema.DATED | schema.RELATIVE_DELAY) == schema.DATED,
        "absolute_expiry": flags & (schema.DATED | schema.RELATIVE_EXPIRY) == schema.DATED,
        "successor": bool(flags & schema.SUCCESSOR),
        "durable": bool(flags & schema.DURABLE),
        "called": bool(flags & schema.CALLED),
        "on_hold": bool(flags & schema.ON_HOLD),
        "compensates": bool(flags & schema.COMPENSATES),
        "compensating": bool(flags & schema.COMPENSATING),
        "timed_out": bool(flags & schema.TIMED_OUT),
        "graph_flags": flags >> schema.GRAPH_SHIFT,
    }
    return {field: value for field, value in fields.items() if value}


@lru_cache(maxsize=256)
def _to_policy(values: Row, packed_backoff: bytes | None, flags: int) -> Policy:
    policy = Policy(
        **{column.field: value for column, value in zip(job_columns.OF_POLICY, values, strict=True)}
    )
    usual_attempts = policy.max_attempts == policies.DEFAULT.max_attempts
    usual_timeout = policy.attempt_timeout_ms == policies.DEFAULT.attempt_timeout_ms
    return msgspec.structs.replace(
        policy,
        backoff=_unpack_backoff(packed_backoff) if packed_backoff else backoff.DEFAULT,
        own_max_attempts=usual_attempts if flags & schema.ATTEMPTS_SOURCE else None,
        own_attempt_timeout=usual_timeout if flags & schema.TIMEOUT_SOURCE else None,
    )


_COUNT: Final = (1 << 32) - 1


def to_nodes(rows: list[sql.NodeRow]) -> dict[int, Node]:
    """Build flow nodes, keyed by job number, from the `nodes_of` query. A node has one row for each
    of its parents.
    """
    nodes: dict[int, Node] = {}
    for row in rows:
        earlier = nodes[row.id].parents if row.id in nodes else []
        parents = (
            earlier
            if row.parent_id is None
            else [*earlier, JobRef(row.parent_id, row.parent_created_ms or 0)]
        )
        nodes[row.id] = Node(
            JobRef(row.flow_id, row.flow_created_ms),
            row.key or "",
            parents,
            row.policy or 0,
            row.packed_child_counts & _COUNT,
            row.packed_child_counts >> 32,
        )
    return nodes


def changed_row(before: Job, after: Job) -> sql.SaveJobsInput:
    """Build a row for `save_jobs`."""
    return sql.SaveJobsInput(
        id=after.number,
        was_state=int(before.state),
        was_token=before.token,
        state=int(after.state),
        run_at=after.run_at_ms,
        ready_at=None if after.group_id else after.ready_at_ms,
        ready_seq=None if after.group_id else after.ready_seq,
        attempt=after.attempt,
        starts=after.starts,
        stalled=after.stalled,
        token=after.token,
        worker_id=after.worker_id or None,
        claim_id=after.claim_id or None,
        started_at=after.started_at_ms or None,
        timeout_at=after.timeout_at_ms or None,
        finished_at=after.finished_at_ms or None,
        finish_reason=int(after.finish_reason) or None,
        finish_message=after.finish_message or None,
        cancel_requested=int(after.cancel_requested),
        last_token=after.last_token or None,
        last_outcome=int(after.last_outcome) or None,
        last_answer=int(after.last_state) or None,
        prune_at=lifecycle.prune_at_ms(after) if after.terminal else None,
        expires_at=after.expires_at_ms or None,
        caused_by=after.caused_by.number if after.caused_by else None,
        caused_by_created_ms=after.caused_by.created_ms if after.caused_by else None,
        traits=job_flags(after),
        flow_id=after.flow.number if after.flow else None,
        flow_created_ms=after.flow.created_ms if after.flow else None,
        level=after.level,
        pending=after.pending,
        gate=None if after.gate is None else msgspec.json.encode(after.gate).decode(),
        past_starts=after.past_starts,
        excused_starts=after.excused_starts,
    )


def attempt_row(number: int, end: AttemptEnd) -> sql.InsertAttemptsInput:
    """Build a row for `insert_attempts`."""
    record, error = end.record, end.record.error or ErrorInfo()
    return sql.InsertAttemptsInput(
        job_id=number,
        start=record.start,
        number=record.number,
        worker_id=record.worker_id,
        started_at=record.started_at_ms,
        ended_at=record.ended_at_ms,
        outcome=int(record.outcome),
        token=end.token,
        settle_outcome=int(end.settle_outcome),
        answer=int(end.settled_state),
        handler_returned=int(record.handler_returned) or None,
        error_type=error.type or None,
        error_message=error.message or None,
        error_stack=error.stack or None,
        error_details=error.details_json or None,
    )


def to_attempt(row: sql.AttemptRow) -> AttemptRecord:
    """Build an AttemptRecord from a row of `attempts`."""
    return AttemptRecord(
        number=row.number,
        start=row.start,
        worker_id=row.worker_id,
        started_at_ms=row.started_at,
        ended_at_ms=row.ended_at,
        outcome=row.outcome,
        error=to_error(row),
        handler_returned=bool(row.handler_returned),
    )


def to_error(row: sql.AttemptRow | sql.ChildRow) -> ErrorInfo | None:
    """Build an attempt's error, or return None if it has none."""
    if not (row.error_type or row.error_message or row.error_stack or row.error_details):
        return None
    return ErrorInfo(
        type=row.error_type or "",
        message=row.error_message or "",
        stack=row.error_stack or "",
        details_json=row.error_details or "",
    )


def to_ref(number: int | None, created_ms: int | None) -> JobRef | None:
    """Build a reference to a job from two columns that are NULL together."""
    if number is None or created_ms is None:
        return None
    return JobRef(number, created_ms)


def to_receipt(row: sql.ReceiptRow, queue: str, content_hash: str = "") -> receipt.Receipt:
    """Build a Receipt from a row of `receipts`."""
    return receipt.Receipt(
        queue,
        row.name,
        row.key,
        bool(row.singleton),
        row.job_id,
        row.job_created_ms,
        row.digest,
        row.created_ms,
        row.expires_at or 0,
        content_hash,
    )


def has_expired(row: sql.DeliveryRow, now_ms: int) -> bool:
    """Return whether a queued job may no longer start."""
    return lifecycle.has_expired(row.starts, row.expires_at or 0, now_ms)


def to_delivery(row: sql.DeliveryRow, token: str, queue: str, node: Node | None) -> Delivery:
    """Build what a worker receives. A large payload must have been fetched into `row.data`."""
    assert row.data is not None
    return Delivery(
        row.number,
        row.created_ms,
        token,
        queue,
        row.name,
        row.data,
        row.content_type or "",
        row.attempt,
        row.max_attempts,
        row.lease_ms,
        row.attempt_timeout_ms,
        unpack_strings(row.headers),
        unpack_strings(row.labels),
        row.priority,
        row.idempotency_key or "",
        row.starts,
        row.stalled,
        row.progress or "",
        group_id=row.group_id or "",
        order_key=row.order_key or 0,
        scheduler=row.scheduler or "",
        tick_at_ms=row.tick_ms or 0,
        node=node,
        custom_id=row.custom_id or "",
        tick_date=row.tick_date,
        previous_tick_ms=row.previous_tick_ms,
        previous_tick_date=row.previous_tick_date,
    )
