"""Draws a flow as a text tree with one line per job."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from anvilmq.management import job_reasons
from anvilmq_cli.output import job_views
from anvilmq_cli.output.tables import one_line, truncate
from anvilmq_common import time_text
from anvilmq_proto.v1 import types_pb2 as types

if TYPE_CHECKING:
    from anvilmq_proto.v1.flow_service_pb2 import FlowTree

MAX_SIBLINGS: Final = 20
MAX_REASON_LENGTH: Final = 200
"""Longer failure messages are truncated. `job get` shows them in full."""
_FAILED: Final = (types.JOB_STATE_FAILED, types.JOB_STATE_CANCELLED)
_LIVE: Final = (
    types.JOB_STATE_ACTIVE,
    types.JOB_STATE_WAITING_CHILDREN,
    types.JOB_STATE_WAITING,
    types.JOB_STATE_DELAYED,
)
_RANKS: Final = {
    state: rank for rank, state in enumerate((*_FAILED, *_LIVE, types.JOB_STATE_COMPLETED))
}
"""When there are too many siblings to show, prefer failed jobs and then unfinished ones."""


def lines(tree: FlowTree, now_ms: int, *, fold: bool = True) -> list[str]:
    """Return the lines of the tree. With `fold`, use at most MAX_SIBLINGS lines for each job's
    direct children.
    """
    return list(_lines(tree, now_ms, "", "", fold=fold))


def _lines(tree: FlowTree, now_ms: int, head: str, indent: str, *, fold: bool) -> Iterator[str]:
    yield f"{head}{_node(tree, now_ms)}"
    shown, folded = _folded(tree.children) if fold else (tree.children, [])
    rest = _hidden_summary(tree, folded)
    for index, child in enumerate(shown):
        is_last = index == len(shown) - 1 and not rest
        child_indent = f"{indent}{'   ' if is_last else '│  '}"
        yield from _lines(
            child, now_ms, f"{indent}{'└─ ' if is_last else '├─ '}", child_indent, fold=fold
        )
    if rest:
        yield f"{indent}└─ {rest}"


def _folded(children: Sequence[FlowTree]) -> tuple[Sequence[FlowTree], Sequence[FlowTree]]:
    """Split children into those to show and those to summarize, preserving their order."""
    if len(children) <= MAX_SIBLINGS:
        return children, []
    # Unknown states from a newer broker rank last.
    ranked = sorted(
        range(len(children)), key=lambda index: (_RANKS.get(children[index].job.state, 99), index)
    )
    kept = set(ranked[: MAX_SIBLINGS - 1])
    shown = [child for index, child in enumerate(children) if index in kept]
    return shown, [child for index, child in enumerate(children) if index not in kept]


def _hidden_summary(tree: FlowTree, folded: Sequence[FlowTree]) -> str:
    """Summarize the children that are not shown, or return "" if there are none."""
    unread = tree.job.child_count - len(tree.children)
    parts = []
    if folded:
        states = Counter(job_views.state_text(child.job) for child in folded)
        summary = ", ".join(f"{count} {state}" for state, count in sorted(states.items()))
        parts.append(f"… {len(folded)} more: {summary}")
    if unread > 0:
        parts.append(f"… {unread} more not fetched (increase --max-children or --depth)")
    return "; ".join(parts)


def _node(tree: FlowTree, now_ms: int) -> str:
    job = tree.job
    name = f"{job.queue}/{job.name}"
    key = f"{one_line(job.node_key)}  " if job.node_key else ""
    facts = [one_line(fact) for fact in _facts(tree, now_ms) if fact]
    summary = f"  {', '.join(facts)}" if facts else ""
    return f"{key}{one_line(name)}  {job_views.state_text(job)}{summary}  {one_line(job.job_id)}"


def _facts(tree: FlowTree, now_ms: int) -> Iterator[str]:
    job = tree.job
    if job.state in _FAILED:
        reason = job_views.reason_text(job)
        yield reason if len(reason) <= MAX_REASON_LENGTH else f"{reason[: MAX_REASON_LENGTH - 1]}…"
    if job.state == types.JOB_STATE_WAITING_CHILDREN:
        yield f"waiting for {job.pending_children} of {job.child_count}"
        yield _blocking(tree.children)
    if job.blocked.reason:
        yield truncate(
            one_line(f"blocked: {job_reasons.describe_blocked(job.blocked)}"), MAX_REASON_LENGTH
        )
    if job.attempt > 1:
        yield f"attempt {job.attempt}"
    if job.state == types.JOB_STATE_ACTIVE:
        yield f"for {time_text.short(now_ms - job.started_at_ms)}"
    elif job.finished_at_ms and job.started_at_ms:
        yield f"took {time_text.short(job.finished_at_ms - job.started_at_ms)}"


def _blocking(children: Sequence[FlowTree]) -> str:
    """Describe the failed children that block their parent, if any."""
    block = types.CHILD_FAILURE_POLICY_BLOCK_PARENT
    count = sum(child.job.state in _FAILED and child.job.on_failure == block for child in children)
    return f"blocked by {count} failed {'child' if count == 1 else 'children'}" if count else ""
