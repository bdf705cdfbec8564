"""Converts between job rows and domain values. Field order must match the statements in `sql/`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from anvilmq_broker.domain import backoff
from anvilmq_broker.domain.jobs import lifecycle, policies
from anvilmq_broker.domain.jobs.job import AttemptEnd, Gate, Job, Origin
from anvilmq_broker.domain.messages.adding import NewJob, PolicyPatch
from anvilmq_broker.domain.messages.attempts import Delivery, ErrorInfo
from anvilmq_broker.domain.messages.common import JobRef, Node
from anvilmq_broker.domain.messages.deduplication import (
    Deduplication,
)
from anvilmq_broker.domain.messages.jobs import AttemptRecord, Policy
from anvilmq_broker.domain.queues import receipt
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import schema
from anvilmq_broker.store.db.protocol import Row, Scalar

_pack = msgspec.msgpack.Encoder().encode
_unpack_texts = msgspec.msgpack.Decoder(dict[str, str]).decode
_unpack_backoff = msgspec.msgpack.Decoder(backoff.Backoff).decode
_unpack_deduplication = msgspec.json.Decoder(Deduplication).decode
_unpack_gate = msgspec.json.Decoder(Gate).decode
unpack_policy_patch = msgspec.msgpack.Decoder(PolicyPatch).decode


def pack_strings(texts: dict[str, str] | None) -> bytes | None:
    """Encode headers or labels. An empty mapping is stored as NULL."""
    return _pack(texts) if texts else None


def unpack_strings(blob: bytes | None) -> dict[str, str] | None:
    """Decode headers or labels."""
    return _unpack_texts(blob) if blob else None


def job_flags(job: Job) -> int:
    """Return the job's bit flags, which are stored in the `traits` column."""
    bits = (schema.SINGLETON if job.singleton else 0) | (schema.DATED if job.dated else 0)
    if job.policy.retain_completed_ms is not None or job.policy.retain_failed_ms is not None:
        bits |= schema.OWN_RETENTION
    if job.deduplication is not None:
        bits |= schema.DEDUPLICATED | (schema.SUCCESSOR if job.successor else 0)
    if job.policy.own_max_attempts is not None:
        bits |= schema.ATTEMPTS_SOURCE
    if job.policy.own_attempt_timeout is not None:
        bits |= schema.TIMEOUT_SOURCE
    return bits if job.flow is None else bits | schema.NODE


def is_plain(job: Job) -> bool:
    """Return whether this job can be stored with `insert_waiting_jobs` or `insert_runs`, which omit most options."""
    return job.policy is policies.DEFAULT and not (job.dated or job.expires_at_ms or job.key or job.token)


def plain_row(job: Job, queue_id: int) -> tuple[Scalar, ...]:
    """Build a row for `insert_waiting_jobs`."""
    return (
        job.number, queue_id, job.name, int(job.state), job.priority, job.run_at_ms, job.ready_at_ms,
        job.ready_seq,
    )  # fmt: skip


def grouped_row(job: Job, queue_id: int) -> tuple[Scalar, ...]:
    """Build a row for `insert_grouped_jobs`."""
    return job.number, queue_id, job.name, int(job.state), job.priority, job.run_at_ms, job.group_id, job.order_key


def origin_columns(job: Job) -> tuple[Scalar, ...]:
    """Return the ID and name of the scheduler that created the job, and the scheduled fire time."""
    origin = job.origin
    return (None, None, None) if origin is None else (origin.number, origin.scheduler, origin.tick_ms)


def to_job(row: Row, queue_name: Callable[[int], str]) -> Job:
    """Build a Job from a database row with the columns in JOB_COLUMNS."""
    (
        number, created_ms, queue_id, name, state, priority, run_at, ready_at, ready_seq, expires_at, attempt, starts,
        stalled, token, worker_id, claim_id, started_at, timeout_at, finished_at, finish_reason, finish_message,
        cancel_requested, last_token, last_outcome, last_state, max_attempts, lease_ms, attempt_timeout_ms,
        max_stalled, max_starts, retain_completed_ms, retain_failed_ms, receipt_ttl_ms, flags, revision,
        packed_backoff, key, scheduler_id, scheduler, tick_ms, caused_by, caused_by_created_ms, flow_id,
        flow_created_ms, level, pending, gate, past_starts, group_id, order_key, deduplication,
    ) = row  # fmt: skip
    own_backoff = _unpack_backoff(packed_backoff) if packed_backoff else backoff.DEFAULT
    policy = Policy(
        max_attempts,
        own_backoff,
        lease_ms,
        attempt_timeout_ms,
        max_stalled,
        max_starts,
        retain_completed_ms,
        retain_failed_ms,
        receipt_ttl_ms,
        max_attempts == policies.DEFAULT.max_attempts if flags & schema.ATTEMPTS_SOURCE else None,
        attempt_timeout_ms == policies.DEFAULT.attempt_timeout_ms if flags & schema.TIMEOUT_SOURCE else None,
    )
    return Job(
        number=number,
        created_ms=created_ms,
        queue=queue_name(queue_id),
        name=name,
        state=State(state),
        priority=priority,
        run_at_ms=run_at,
        ready_at_ms=ready_at,
        ready_seq=ready_seq,
        policy=policy,
        expires_at_ms=expires_at or 0,
        attempt=attempt,
        starts=starts,
        stalled=stalled,
        token=token,
        worker_id=worker_id or "",
        claim_id=claim_id or "",
        started_at_ms=started_at or 0,
        timeout_at_ms=timeout_at or 0,
        finished_at_ms=finished_at or 0,
        finish_reason=finish_reason or 0,
        finish_message=finish_message or "",
        cancel_requested=bool(cancel_requested),
        last_token=last_token or "",
        last_outcome=last_outcome or 0,
        last_state=last_state or 0,
        key=key or "",
        singleton=bool(flags & schema.SINGLETON),
        revision=revision,
        origin=None if scheduler_id is None else Origin(scheduler_id, scheduler, tick_ms),
        caused_by=None if caused_by is None else JobRef(caused_by, caused_by_created_ms),
        flow=None if flow_id is None else JobRef(flow_id, flow_created_ms),
        level=level,
        pending=pending,
        gate=None if gate is None else _unpack_gate(gate),
        past_starts=past_starts,
        group_id=group_id or "",
        order_key=order_key or 0,
        dated=bool(flags & schema.DATED),
        deduplication=_unpack_deduplication(deduplication) if deduplication else None,
        successor=bool(flags & schema.SUCCESSOR),
    )


def is_plain_node(job: Job) -> bool:
    """Return whether this flow job can be stored with `insert_plain_nodes`, a shorter INSERT that omits most options."""
    policy, ttl_ms = job.policy, policies.DEFAULT.receipt_ttl_ms
    return (
        (policy is policies.DEFAULT or msgspec.structs.replace(policy, receipt_ttl_ms=ttl_ms) == policies.DEFAULT)
        and job.run_at_ms == job.created_ms
        and job.ready_seq in (None, job.number)
        and not job.expires_at_ms
        and job.token is None
        and job.origin is None
        and job.gate is None
        and not job.group_id
    )


def plain_node_row(job: Job, queue_id: int) -> tuple[Scalar, ...]:
    """Build a row for `insert_plain_nodes` from a node that has not started."""
    flow = job.flow
    assert flow is not None
    return (
        job.number, queue_id, job.name, int(job.state), job.priority, job_flags(job), flow.number, flow.created_ms,
        job.level, job.pending, job.policy.receipt_ttl_ms, None, None,
    )  # fmt: skip


def node_row(job: Job, queue_id: int) -> tuple[Scalar, ...]:
    """Build a row for `insert_nodes`."""
    assert job.flow is not None
    position = (job.flow.number, job.flow.created_ms, job.level, job.pending)
    return (*full_row(job, queue_id), *position, _gate(job))


def _gate(job: Job) -> str | None:
    return None if job.gate is None else msgspec.json.encode(job.gate).decode()


_COUNT: Final = (1 << 32) - 1


def to_nodes(rows: list[Row]) -> dict[int, Node]:
    """Build flow nodes, keyed by job number, from the `nodes_of` query. A node has one row for each of its parents."""
    nodes: dict[int, Node] = {}
    for number, flow, flow_created, key, policy, parent, parent_created, children in rows:
        earlier = nodes[number].parents if number in nodes else []
        parents = earlier if parent is None else [*earlier, JobRef(parent, parent_created)]
        nodes[number] = Node(
            JobRef(flow, flow_created), key or "", parents, policy or 0, children & _COUNT, children >> 32
        )
    return nodes


def full_row(job: Job, queue_id: int) -> tuple[Scalar, ...]:
    """Build a row for `insert_jobs`."""
    policy = job.policy
    return (
        job.number,
        queue_id,
        job.name,
        int(job.state),
        job.priority,
        job.run_at_ms,
        job.ready_at_ms,
        job.ready_seq,
        job_flags(job),
        job.attempt,
        job.starts,
        job.token,
        job.worker_id or None,
        job.claim_id or None,
        job.started_at_ms or None,
        job.timeout_at_ms or None,
        policy.max_attempts,
        policy.lease_ms,
        policy.attempt_timeout_ms,
        policy.max_stalled,
        policy.max_starts,
        policy.backoff.jitter_permille,
        policy.retain_completed_ms,
        policy.retain_failed_ms,
        policy.receipt_ttl_ms,
        job.expires_at_ms or None,
        job.group_id or None,
        job.order_key if job.group_id else None,
        *origin_columns(job),
    )


def full_body(job: Job, new: NewJob) -> tuple[Scalar, ...]:
    """Build a row for `insert_full_bodies`."""
    own = job.policy.backoff
    return (
        job.number,
        new.content_type or None,
        pack_strings(new.headers),
        pack_strings(new.labels),
        None if own == backoff.DEFAULT else _pack(own),
        new.key or None,
        new.data,
    )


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
        *((after.caused_by.number, after.caused_by.created_ms) if after.caused_by else (None, None)),
        job_flags(after),
        *((after.flow.number, after.flow.created_ms) if after.flow else (None, None)),
        after.level,
        after.pending,
        _gate(after),
        after.past_starts,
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
        error.type or None,
        error.message or None,
        error.stack or None,
        error.details_json or None,
    )


def to_attempt(row: Sequence[Any]) -> AttemptRecord:
    """Build an AttemptRecord from a row of the `list_attempts` query, without its job ID."""
    number, start, worker_id, started_at, ended_at, outcome, *error_fields = row
    return AttemptRecord(number, start, worker_id, started_at, ended_at, outcome, to_error(error_fields))


def to_error(columns: Sequence[str | None]) -> ErrorInfo | None:
    """Build an attempt's error from its type, message, stack and details columns."""
    return ErrorInfo(*(text or "" for text in columns)) if any(columns) else None


def to_receipt(row: Sequence[Any], queue: str, name: str, key: str, content_hash: str = "") -> receipt.Receipt:
    """Build a Receipt from a row of the `get_receipt` query."""
    singleton, number, job_created_ms, digest, created_ms, expires_at = row
    return receipt.Receipt(
        queue, name, key, bool(singleton), number, job_created_ms, digest, created_ms, expires_at or 0, content_hash
    )


class DeliveryRow(msgspec.Struct, gc=False):
    """The columns needed to deliver a job to a worker. `data` is None until a large payload has been fetched."""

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
    flags: int
    priority: int
    group_id: str | None
    order_key: int | None
    size: int
    data: bytes | None

    def to_delivery(self, token: str, queue: str, node: Node | None) -> Delivery:
        assert self.data is not None
        return Delivery(
            self.number, self.created_ms, token, queue, self.name, self.data, self.content_type or "", self.attempt,
            self.max_attempts, self.lease_ms, self.attempt_timeout_ms, unpack_strings(self.headers), unpack_strings(self.labels),
            self.priority, self.key or "", self.starts, self.stalled, self.progress or "",
            group_id=self.group_id or "", order_key=self.order_key or 0,
            scheduler=self.scheduler or "", tick_at_ms=self.tick_ms or 0, node=node,
        )  # fmt: skip
