"""A flow drawn on the terminal: a line a node, siblings beyond a few folded into one line that counts them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from anvilmq import _times
from anvilmq.cli.output import job_views
from anvilmq.cli.output.tables import one_line
from anvilmq_proto.v1 import types_pb2 as types

if TYPE_CHECKING:
    from anvilmq_proto.v1.flow_service_pb2 import FlowTree

MOST_SIBLINGS: Final = 20
MOST_TOLD: Final = 200
"""Characters of what a node failed with; `job get` has them all."""
_FAILED: Final = (types.JOB_STATE_FAILED, types.JOB_STATE_CANCELLED)
_LIVE: Final = (
    types.JOB_STATE_ACTIVE,
    types.JOB_STATE_WAITING_CHILDREN,
    types.JOB_STATE_WAITING,
    types.JOB_STATE_DELAYED,
)
_RANKS: Final = {state: rank for rank, state in enumerate((*_FAILED, *_LIVE, types.JOB_STATE_COMPLETED))}
"""Which siblings stay to be seen when some are folded: what went wrong first, then what goes on."""


def lines(tree: FlowTree, now_ms: int, *, fold: bool = True) -> list[str]:
    """The tree from its root down. fold: of each node's children show at most 20, those that matter most."""
    return list(_lines(tree, now_ms, "", "", fold=fold))


def _lines(tree: FlowTree, now_ms: int, head: str, indent: str, *, fold: bool) -> Iterator[str]:
    yield f"{head}{_node(tree, now_ms)}"
    shown, folded = _folded(tree.children) if fold else (tree.children, [])
    rest = _rest(tree, folded)
    for place, child in enumerate(shown):
        is_last = place == len(shown) - 1 and not rest
        below = f"{indent}{'   ' if is_last else '│  '}"
        yield from _lines(child, now_ms, f"{indent}{'└─ ' if is_last else '├─ '}", below, fold=fold)
    if rest:
        yield f"{indent}└─ {rest}"


def _folded(children: Sequence[FlowTree]) -> tuple[Sequence[FlowTree], Sequence[FlowTree]]:
    """The children to be shown, in their own order, and the others."""
    if len(children) <= MOST_SIBLINGS:
        return children, []
    # A state that a newer broker has comes last.
    ranked = sorted(range(len(children)), key=lambda place: (_RANKS.get(children[place].job.state, 99), place))
    kept = set(ranked[: MOST_SIBLINGS - 1])
    shown = [child for place, child in enumerate(children) if place in kept]
    return shown, [child for place, child in enumerate(children) if place not in kept]


def _rest(tree: FlowTree, folded: Sequence[FlowTree]) -> str:
    """The line for children that are not drawn, "" when all are."""
    unread = tree.job.child_count - len(tree.children)
    parts = []
    if folded:
        states = Counter(job_views.state_of(child.job) for child in folded)
        told = ", ".join(f"{count} {state}" for state, count in sorted(states.items()))
        parts.append(f"… {len(folded)} more: {told}")
    if unread > 0:
        parts.append(f"… {unread} more that were not read (--max-children, --depth)")
    return "; ".join(parts)


def _node(tree: FlowTree, now_ms: int) -> str:
    job = tree.job
    name = f"{job.queue}/{job.name}"
    key = f"{one_line(job.node_key)}  " if job.node_key else ""
    facts = [one_line(fact) for fact in _facts(tree, now_ms) if fact]
    told = f"  {', '.join(facts)}" if facts else ""
    return f"{key}{one_line(name)}  {job_views.state_of(job)}{told}  {one_line(job.job_id)}"


def _facts(tree: FlowTree, now_ms: int) -> Iterator[str]:
    job = tree.job
    if job.state in _FAILED:
        reason = job_views.reason_of(job)
        yield reason if len(reason) <= MOST_TOLD else f"{reason[: MOST_TOLD - 1]}…"
    if job.state == types.JOB_STATE_WAITING_CHILDREN:
        yield f"waits for {job.pending_children} of {job.child_count}"
        yield _blocking(tree.children)
    if job.attempt > 1:
        yield f"attempt {job.attempt}"
    if job.state == types.JOB_STATE_ACTIVE:
        yield f"for {_times.short(now_ms - job.started_at_ms)}"
    elif job.finished_at_ms and job.started_at_ms:
        yield f"took {_times.short(job.finished_at_ms - job.started_at_ms)}"


def _blocking(children: Sequence[FlowTree]) -> str:
    """How many children hold a waiting parent though they have ended."""
    block = types.CHILD_FAILURE_POLICY_BLOCK_PARENT
    count = sum(child.job.state in _FAILED and child.job.on_failure == block for child in children)
    return f"{count} failed and {'blocks' if count == 1 else 'block'} it" if count else ""
