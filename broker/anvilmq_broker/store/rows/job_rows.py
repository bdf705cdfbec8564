"""Converts between job rows and domain values. Field order must match `job_columns` and the
statements in `sql/`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Any, Final, get_args

import msgspec

from anvilmq_broker.domain import backoff
from anvilmq_broker.domain.jobs import lifecycle, policies
from anvilmq_broker.domain.jobs.job import AttemptEnd, Job
from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.attempts import Delivery, ErrorInfo
from anvilmq_broker.domain.messages.common import JobRef, Node
from anvilmq_broker.domain.messages.jobs import AttemptRecord, Policy
from anvilmq_broker.domain.queues import receipt
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import job_columns, schema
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
            columns.update(zip(names, msgspec.structs.astuple(part), strict=True))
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


def to_job(row: Row, queue_name: Callable[[int], str]) -> Job:
    """Build a Job from a database row with the columns in JOB_COLUMNS."""
    fields = {
        field: value for field, value in zip(_JOB_FIELDS, row, strict=False) if value is not None
    }
    for field, part_type, _, span in _PARTS:
        if row[span.start] is not None:
            fields[field] = part_type(*row[span])
    for field, decode, index in _JSON_PARTS:
        if row[index] is not None:
            fields[field] = decode(row[index])
    queue_id, flags, packed_backoff, key = row[-4:]
    fields["state"], fields["cancel_requested"] = (
        State(fields["state"]),
        bool(fields["cancel_requested"]),
    )
    return Job(
        queue=queue_name(queue_id),
        policy=_to_policy(row[_POLICY_SPAN], packed_backoff, flags),
        key=key or "",
        singleton=bool(flags & schema.SINGLETON),
        absolute_start=flags & (schema.DATED | schema.RELATIVE_DELAY) == schema.DATED,
        absolute_expiry=flags & (schema.DATED | schema.RELATIVE_EXPIRY) == schema.DATED,
        successor=bool(flags & schema.SUCCESSOR),
        durable=bool(flags & schema.DURABLE),
        called=bool(flags & schema.CALLED),
        on_hold=bool(flags & schema.ON_HOLD),
        compensates=bool(flags & schema.COMPENSATES),
        compensating=bool(flags & schema.COMPENSATING),
        timed_out=bool(flags & schema.TIMED_OUT),
        graph_flags=flags >> schema.GRAPH_SHIFT,
        **fields,
    )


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


def _gate(job: Job) -> str | None:
    return None if job.gate is None else msgspec.json.encode(job.gate).decode()


_COUNT: Final = (1 << 32) - 1


def to_nodes(rows: list[Row]) -> dict[int, Node]:
    """Build flow nodes, keyed by job number, from the `nodes_of` query. A node has one row for each
    of its parents.
    """
    nodes: dict[int, Node] = {}
    for number, flow, flow_created, key, policy, parent, parent_created, children in rows:
        earlier = nodes[number].parents if number in nodes else []
        parents = earlier if parent is None else [*earlier, JobRef(parent, parent_created)]
        nodes[number] = Node(
            JobRef(flow, flow_created),
            key or "",
            parents,
            policy or 0,
            children & _COUNT,
            children >> 32,
        )
    return nodes


def changed_row(before: Job, after: Job) -> tuple[Scalar, ...]:
    """Build a row for `save_jobs`."""
    return (
        after.number,
        int(before.state),
        before.token,
        int(after.state),
        after.run_at_ms,
        None if after.group_id else after.ready_at_ms,
        None if after.group_id else after.ready_seq,
        after.attempt,
        after.starts,
        after.stalled,
        after.token,
        after.worker_id or None,
        after.claim_id or None,
        after.started_at_ms or None,
        after.timeout_at_ms or None,
        after.finished_at_ms or None,
        int(after.finish_reason) or None,
        after.finish_message or None,
        int(after.cancel_requested),
        after.last_token or None,
        int(after.last_outcome) or None,
        int(after.last_state) or None,
        lifecycle.prune_at_ms(after) if after.terminal else None,
        after.expires_at_ms or None,
        *(
            (after.caused_by.number, after.caused_by.created_ms)
            if after.caused_by
            else (None, None)
        ),
        job_flags(after),
        *((after.flow.number, after.flow.created_ms) if after.flow else (None, None)),
        after.level,
        after.pending,
        _gate(after),
        after.past_starts,
        after.excused_starts,
    )


def attempt_row(number: int, end: AttemptEnd) -> tuple[Scalar, ...]:
    """Build a row for `insert_attempts`."""
    record, error = end.record, end.record.error or ErrorInfo()
    return (
        number,
        record.start,
        record.number,
        record.worker_id,
        record.started_at_ms,
        record.ended_at_ms,
        int(record.outcome),
        end.token,
        int(end.settle_outcome),
        int(end.settled_state),
        int(record.handler_returned) or None,
        error.type or None,
        error.message or None,
        error.stack or None,
        error.details_json or None,
    )


def to_attempt(row: Sequence[Any]) -> AttemptRecord:
    """Build an AttemptRecord from a row of the `list_attempts` query, without its job ID."""
    number, start, worker_id, started_at, ended_at, outcome, returned, *error_fields = row
    return AttemptRecord(
        number,
        start,
        worker_id,
        started_at,
        ended_at,
        outcome,
        to_error(error_fields),
        bool(returned),
    )


def to_error(columns: Sequence[str | None]) -> ErrorInfo | None:
    """Build an attempt's error from its type, message, stack and details columns."""
    return ErrorInfo(*(text or "" for text in columns)) if any(columns) else None


def to_receipt(
    row: Sequence[Any], queue: str, name: str, key: str, content_hash: str = ""
) -> receipt.Receipt:
    """Build a Receipt from a row of the `get_receipt` query."""
    singleton, number, job_created_ms, digest, created_ms, expires_at = row
    return receipt.Receipt(
        queue,
        name,
        key,
        bool(singleton),
        number,
        job_created_ms,
        digest,
        created_ms,
        expires_at or 0,
        content_hash,
    )


class DeliveryRow(msgspec.Struct, gc=False):
    """The columns needed to deliver a job to a worker. `data` is None until a large payload has
    been fetched.
    """

    number: int
    created_ms: int
    name: str
    state: int
    attempt: int
    max_attempts: int
    lease_ms: int
    attempt_timeout_ms: int
    starts: int
    stalled: int
    content_type: str | None
    headers: bytes | None
    labels: bytes | None
    key: str | None
    progress: str | None
    run_at: int
    scheduler: str | None
    tick_ms: int | None
    tick_date: str | None
    previous_tick_ms: int | None
    previous_tick_date: str | None
    flags: int
    priority: int
    group_id: str | None
    order_key: int | None
    custom_id: str | None
    expires_at: int | None
    given_up_by: str | None
    """The worker that last ran the job, if it failed the job or handed it back."""
    size: int
    data: bytes | None

    def has_expired(self, now_ms: int) -> bool:
        return lifecycle.has_expired(self.starts, self.expires_at or 0, now_ms)

    def to_delivery(self, token: str, queue: str, node: Node | None) -> Delivery:
        assert self.data is not None
        return Delivery(
            self.number, self.created_ms, token, queue, self.name, self.data, self.content_type or "", self.attempt,
            self.max_attempts, self.lease_ms, self.attempt_timeout_ms, unpack_strings(self.headers), unpack_strings(self.labels),
            self.priority, self.key or "", self.starts, self.stalled, self.progress or "",
            group_id=self.group_id or "", order_key=self.order_key or 0,
            scheduler=self.scheduler or "", tick_at_ms=self.tick_ms or 0, node=node, custom_id=self.custom_id or "",
            tick_date=self.tick_date, previous_tick_ms=self.previous_tick_ms, previous_tick_date=self.previous_tick_date,
        )  # fmt: skip
