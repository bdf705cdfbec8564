"""Rows to values and back: the only place that knows the order of a statement's columns."""

from __future__ import annotations

from typing import Final

import msgspec

from anvilmq_broker.domain import backoff, commands
from anvilmq_broker.domain.jobs import job, lifecycle, policies
from anvilmq_broker.domain.queues import receipt
from anvilmq_broker.domain.state import TERMINAL, State
from anvilmq_broker.store.libsql.driver import Row, Scalar

DATED: Final = 1
SINGLETON: Final = 2
NODE: Final = 4
OWN_RETENTION: Final = 8
"""Bits of `jobs.traits`, most of them for what follows from a job's end beside its own row. DATED: it was given a time of
day. NODE: it is part of a flow. 8 and more: it is not completed in sets."""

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
    bits = (SINGLETON if value.singleton else 0) | (DATED if value.dated else 0)
    if value.policy.retain_completed_ms is not None or value.policy.retain_failed_ms is not None:
        bits |= OWN_RETENTION
    return bits if value.flow is None else bits | NODE


def own_slot(state: int) -> int:
    """Place in `counts`, beside the states, of the ended jobs of that state with a retention of their own, not pinned."""
    return state + 8


def pinned_slot(state: int) -> int:
    """Place in `counts` of the ended jobs of that state that are kept beyond their retention, for an open parent."""
    return state + 3


def pinned_in(counts: dict[int, int]) -> int:
    """How many jobs are kept beyond their retention, in all."""
    slots = {pinned_slot(state) for state in TERMINAL}
    return sum(jobs for key, jobs in counts.items() if key & 15 in slots)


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


def to_job(row: Row, queue: str) -> job.Job:
    """A job from a row of `get_job`."""
    own_backoff = _unpack_backoff(row[35]) if row[35] else backoff.DEFAULT
    policy = commands.Policy(row[25], own_backoff, row[26], row[27], row[28], row[29], row[30], row[31], row[32])
    return job.Job(
        number=row[0],
        created_ms=row[1],
        queue=queue,
        name=row[3],
        state=State(row[4]),
        priority=row[5],
        run_at_ms=row[6],
        ready_at_ms=row[7],
        ready_seq=row[8],
        policy=policy,
        expires_at_ms=row[9] or 0,
        attempt=row[10],
        starts=row[11],
        stalled=row[12],
        token=row[13],
        worker_id=row[14] or "",
        claim_id=row[15] or "",
        started_at_ms=row[16] or 0,
        timeout_at_ms=row[17] or 0,
        finished_at_ms=row[18] or 0,
        finish_reason=row[19] or 0,
        finish_message=row[20] or "",
        cancel_requested=bool(row[21]),
        last_token=row[22] or "",
        last_outcome=row[23] or 0,
        last_state=row[24] or 0,
        key=row[36] or "",
        singleton=bool(row[33] & SINGLETON),
        revision=row[34],
        origin=None if row[37] is None else job.Origin(row[37], row[38], row[39]),
        caused_by=None if row[40] is None else commands.JobRef(row[40], row[41]),
        flow=None if row[42] is None else commands.JobRef(row[42], row[43]),
        level=row[44],
        pending=row[45],
        gate=None if row[46] is None else _unpack_gate(row[46]),
        past_starts=row[47],
        dated=bool(row[33] & DATED),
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


def to_attempt(row: Row) -> commands.AttemptRecord:
    """An attempt from a row of `list_attempts`."""
    texts_of_error = [text or "" for text in row[6:10]]
    error = commands.ErrorInfo(*texts_of_error) if any(texts_of_error) else None
    return commands.AttemptRecord(row[0], row[1], row[2], row[3], row[4], row[5], error)


def to_receipt(row: Row, queue: str, name: str, key: str) -> receipt.Receipt:
    """A receipt from a row of `get_receipt`, or of `export_receipts`, which tells the template of a run too."""
    return receipt.Receipt(
        queue,
        name,
        key,
        bool(row[0]),
        row[1],
        row[2],
        row[3],
        row[4],
        row[5] or 0,
        (row[6] or "") if len(row) > 6 else "",
    )
