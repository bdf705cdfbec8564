"""Rules for the slots that limit the concurrent runs of a template (rule 9.14)."""

import hashlib
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import events, ids
from anvilmq_broker.domain.jobs.job import Change, Job, truncate_message
from anvilmq_broker.domain.jobs.transitions import finish
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import RunLimit
from anvilmq_broker.domain.state import FinishReason, State
from anvilmq_common.jobs import SLOT_DIGEST_LENGTH, SLOT_HEADER_PREFIX

_NO_SLOT: Final = "no slot became free within the template's concurrency timeout"
TIMED_OUT: Final = f"{_NO_SLOT}, so no step has run"
RETRY_TIMED_OUT: Final = f"the retry did not start, because {_NO_SLOT}"


def digest(limit: RunLimit) -> str:
    """Return the ID of a concurrency limit. Runs with the same ID compete for the same slots.

    A limit with a `name` can be shared by several templates. A limit without one belongs to its
    template. In both cases, each value of `key` has its own slots.
    """
    # Without the flag, a limit named "x" would get the same ID as the limit of template "x".
    has_shared_name = bool(limit.name)
    identity = (has_shared_name, limit.name or limit.template, limit.key)
    return hashlib.sha256(msgspec.msgpack.encode(identity)).hexdigest()[:SLOT_DIGEST_LENGTH]


def header_name(limit: RunLimit) -> str:
    """Return the name of the job header that says which run holds a slot of this limit."""
    return SLOT_HEADER_PREFIX + digest(limit)


def header(limit: RunLimit, holder: JobRef) -> dict[str, str]:
    """Return the job header that says which run (`holder`) holds a concurrency slot.

    The runner reads this header to wait for the pods of the slot's previous holder.
    """
    return {header_name(limit): ids.encode(holder.created_ms, holder.number)}


def with_header(nodes: Sequence[NewNode], limit: RunLimit, holder: JobRef) -> list[NewNode]:
    """Add the slot's header to each node."""
    added = header(limit, holder)
    return [
        replace(node, job=replace(node.job, headers={**(node.job.headers or {}), **added}))
        for node in nodes
    ]


def renew_headers(
    headers: Mapping[str, str] | None, changes: Mapping[str, str | None]
) -> dict[str, str] | None:
    """Return a job's headers with the changes applied, or None if none remain. A change to None
    removes a header.
    """
    merged = {**(headers or {}), **changes}
    return {name: value for name, value in merged.items() if value is not None} or None


def wait(job: Job, limit: RunLimit, new_steps: int, now_ms: int) -> Change:
    """Keep a graph's steps from starting, and start the timer that ends its wait."""
    wait_ms = limit.wait_ms(is_nested=job.level > 1)
    after = replace(job, pending=job.pending + new_steps, expires_at_ms=now_ms + wait_ms)
    return Change(job, after, events.Kind.AWAITS_CHILDREN)


def time_out(job: Job, message: str, now_ms: int) -> Change:
    """Fail a graph that has waited too long for a concurrency slot."""
    with_message = replace(job, finish_message=truncate_message(message))
    after = finish(with_message, State.FAILED, FinishReason.SLOT_TIMEOUT, now_ms)
    return Change(job, after, events.Kind.FAILED)
