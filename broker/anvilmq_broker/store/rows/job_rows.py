"""Rows to values and back: the only place that knows the order of a statement's columns."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from anvilmq_broker.domain import backoff, commands
from anvilmq_broker.domain.jobs import job, lifecycle, policies
from anvilmq_broker.domain.queues import receipt
from anvilmq_broker.domain.state import State
from anvilmq_broker.store import schema
from anvilmq_broker.store.db.protocol import Row, Scalar

_pack = msgspec.msgpack.Encoder().encode
_unpack_texts = msgspec.msgpack.Decoder(dict[str, str]).decode
_unpack_backoff = msgspec.msgpack.Decoder(backoff.Backoff).decode
_unpack_gate = msgspec.json.Decoder(job.Gate).decode
unpack_policy_patch = msgspec.msgpack.Decoder(commands.PolicyPatch).decode


def packed(texts: dict[str, str] | None) -> bytes | None:
    """Headers or labels as stored; None when there are none."""
    return _pack(texts) if texts else None


def texts(blob: bytes | None) -> dict[str, str] | None:
    """The inverse of `packed`."""
    return _unpack_texts(blob) if blob else None


def traits(value: job.Job) -> int:
    """The job's bits."""
    bits = (schema.SINGLETON if value.singleton else 0) | (schema.DATED if value.dated else 0)
    if value.policy.retain_completed_ms is not None or value.policy.retain_failed_ms is not None:
        bits |= schema.OWN_RETENTION
    return bits if value.flow is None else bits | schema.NODE


def is_plain(value: job.Job) -> bool:
    """Whether the row needs nothing beyond the columns of the narrow inserts, and those of its origin if it has one."""
    return value.policy is policies.DEFAULT and not (value.dated or value.expires_at_ms or value.key or value.token)


def plain_row(value: job.Job, queue_id: int) -> tuple[Scalar, ...]:
    """A row of `insert_waiting_jobs`, and the first of the columns of other narrow inserts."""
    return (
        value.number, queue_id, value.name, int(value.state), value.priority, value.run_at_ms, value.ready_at_ms,
        value.ready_seq,
    )  # fmt: skip


def origin_columns(value: job.Job) -> tuple[Scalar, ...]:
    """Which definition made the job, and for which tick."""
    it = value.origin
    return (None, None, None) if it is None else (it.number, it.scheduler, it.tick_ms)


def to_job(row: Row, queue_name: Callable[[int], str]) -> job.Job:
    """A job from a row of `get_job`."""
    (
        number, created_ms, queue_id, name, state, priority, run_at, ready_at, ready_seq, expires_at, attempt, starts,
        stalled, token, worker_id, claim_id, started_at, timeout_at, finished_at, finish_reason, finish_message,
        cancel_requested, last_token, last_outcome, last_state, max_attempts, lease_ms, attempt_timeout_ms,
        max_stalled, max_starts, retain_completed_ms, retain_failed_ms, receipt_ttl_ms, flags, revision,
        packed_backoff, key, scheduler_id, scheduler, tick_ms, caused_by, caused_by_created_ms, flow_id,
        flow_created_ms, level, pending, gate, past_starts,
    ) = row  # fmt: skip
    own_backoff = _unpack_backoff(packed_backoff) if packed_backoff else backoff.DEFAULT
    policy = commands.Policy(
        max_attempts,
        own_backoff,
        lease_ms,
        attempt_timeout_ms,
        max_stalled,
        max_starts,
        retain_completed_ms,
        retain_failed_ms,
        receipt_ttl_ms,
    )
    return job.Job(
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
        origin=None if scheduler_id is None else job.Origin(scheduler_id, scheduler, tick_ms),
        caused_by=None if caused_by is None else commands.JobRef(caused_by, caused_by_created_ms),
        flow=None if flow_id is None else commands.JobRef(flow_id, flow_created_ms),
        level=level,
        pending=pending,
        gate=None if gate is None else _unpack_gate(gate),
        past_starts=past_starts,
        dated=bool(flags & schema.DATED),
    )


def is_plain_node(value: job.Job) -> bool:
    """Whether `insert_plain_nodes` can write it: a root is, whose key was given to it for this add alone."""
    policy, ttl_ms = value.policy, policies.DEFAULT.receipt_ttl_ms
    return (
        (policy is policies.DEFAULT or msgspec.structs.replace(policy, receipt_ttl_ms=ttl_ms) == policies.DEFAULT)
        and value.run_at_ms == value.created_ms
        and value.ready_seq in (None, value.number)
        and not value.expires_at_ms
        and value.token is None
        and value.origin is None
        and value.gate is None
    )


def plain_node_row(value: job.Job, queue_id: int) -> tuple[Scalar, ...]:
    """A row of `insert_plain_nodes`, of one that is not started."""
    flow = value.flow
    assert flow is not None
    return (
        value.number, queue_id, value.name, int(value.state), value.priority, traits(value), flow.number, flow.created_ms,
        value.level, value.pending, value.policy.receipt_ttl_ms, None, None,
    )  # fmt: skip


def node_row(value: job.Job, queue_id: int) -> tuple[Scalar, ...]:
    """A row of `insert_nodes`."""
    assert value.flow is not None
    place = (value.flow.number, value.flow.created_ms, value.level, value.pending)
    return (*full_row(value, queue_id), *place, _gate(value))


def _gate(value: job.Job) -> str | None:
    return None if value.gate is None else msgspec.json.encode(value.gate).decode()


_COUNT: Final = (1 << 32) - 1


def to_nodes(found: list[Row]) -> dict[int, commands.Node]:
    """By number, from rows of `nodes_of`: one for each parent."""
    nodes: dict[int, commands.Node] = {}
    for number, flow, flow_created, key, policy, parent, parent_created, children in found:
        earlier = nodes[number].parents if number in nodes else []
        parents = earlier if parent is None else [*earlier, commands.JobRef(parent, parent_created)]
        nodes[number] = commands.Node(
            commands.JobRef(flow, flow_created), key or "", parents, policy or 0, children & _COUNT, children >> 32
        )
    return nodes


def full_row(value: job.Job, queue_id: int) -> tuple[Scalar, ...]:
    """A row of `insert_jobs`."""
    policy = value.policy
    return (
        value.number,
        queue_id,
        value.name,
        int(value.state),
        value.priority,
        value.run_at_ms,
        value.ready_at_ms,
        value.ready_seq,
        traits(value),
        value.attempt,
        value.starts,
        value.token,
        value.worker_id or None,
        value.claim_id or None,
        value.started_at_ms or None,
        value.timeout_at_ms or None,
        policy.max_attempts,
        policy.lease_ms,
        policy.attempt_timeout_ms,
        policy.max_stalled,
        policy.max_starts,
        policy.backoff.jitter_permille,
        policy.retain_completed_ms,
        policy.retain_failed_ms,
        policy.receipt_ttl_ms,
        value.expires_at_ms or None,
        *origin_columns(value),
    )


def full_body(value: job.Job, new: commands.NewJob) -> tuple[Scalar, ...]:
    """A row of `insert_full_bodies`."""
    own = value.policy.backoff
    return (
        value.number,
        new.content_type or None,
        packed(new.headers),
        packed(new.labels),
        None if own == backoff.DEFAULT else _pack(own),
        new.key or None,
        new.data,
    )


def changed_row(before: job.Job, after: job.Job) -> tuple[Scalar, ...]:
    """A row of `save_jobs`."""
    return (
        after.number,
        int(before.state),
        before.token,
        int(after.state),
        after.run_at_ms,
        after.ready_at_ms,
        after.ready_seq,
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
        traits(after),
        *((after.flow.number, after.flow.created_ms) if after.flow else (None, None)),
        after.level,
        after.pending,
        _gate(after),
        after.past_starts,
    )


def attempt_row(number: int, end: job.AttemptEnd) -> tuple[Scalar, ...]:
    """A row of `insert_attempts`."""
    record, error = end.record, end.record.error or commands.ErrorInfo()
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
        int(end.answer_state),
        error.type or None,
        error.message or None,
        error.stack or None,
        error.details_json or None,
    )


def to_attempt(row: Sequence[Any]) -> commands.AttemptRecord:
    """Convert a row of `list_attempts`."""
    number, start, worker_id, started_at, ended_at, outcome, *error_fields = row
    error = commands.ErrorInfo(*(text or "" for text in error_fields)) if any(error_fields) else None
    return commands.AttemptRecord(number, start, worker_id, started_at, ended_at, outcome, error)


def to_receipt(row: Sequence[Any], queue: str, name: str, key: str, content_hash: str = "") -> receipt.Receipt:
    """Convert a row of `get_receipt`."""
    singleton, number, job_created_ms, digest, created_ms, expires_at = row
    return receipt.Receipt(queue, name, key, bool(singleton), number, job_created_ms, digest, created_ms, expires_at or 0, content_hash)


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
    size: int
    data: bytes | None

    def to_delivery(self, token: str, queue: str, node: commands.Node | None) -> commands.Delivery:
        assert self.data is not None
        return commands.Delivery(
            self.number, self.created_ms, token, queue, self.name, self.data, self.content_type or "", self.attempt,
            self.max_attempts, self.lease_ms, self.attempt_timeout_ms, texts(self.headers), texts(self.labels),
            self.priority, self.key or "", self.starts, self.stalled, self.progress or "",
            scheduler=self.scheduler or "", tick_at_ms=self.tick_ms or 0, node=node,
        )  # fmt: skip
