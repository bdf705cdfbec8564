"""Decides how to draw each job of a flow.

Every job appears once, either as a card or as a small square. Cards go to the failed path first, so
that a failure is easy to find among a thousand jobs.
"""

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from anvilmq.rpc import proto_values
from anvilmq_proto.v1.flow_service_pb2 import FlowTree
from anvilmq_proto.v1.types_pb2 import JOB_STATE_ACTIVE, JOB_STATE_FAILED, Job

_SMALL_FLOW: Final = 30
_MAX_SIBLING_CARDS: Final = 10
_MAX_FAILED_CARDS: Final = 4
_MAX_EXPANDED_CARDS: Final = 12


@dataclass
class Card:
    """A job, the children that have their own cards, and the other descendants."""

    job: Job
    on_failed_path: bool
    children: list[Card] = field(default_factory=list)
    squares: list[Job] = field(default_factory=list)


class Span(NamedTuple):
    """A job's last attempt. `start_ms` is measured from when the flow was added."""

    job: Job
    start_ms: int
    length_ms: int


def timeline(root: FlowTree, now_ms: int) -> list[Span]:
    """Return the last attempts of the jobs that ran longest, in the order in which they started."""
    started = [node.job for node in proto_values.walk(root) if node.job.started_at_ms]
    spans = [
        Span(
            job,
            job.started_at_ms - root.job.created_at_ms,
            max(0, (job.finished_at_ms or now_ms) - job.started_at_ms),
        )
        for job in started
        if job.finished_at_ms or job.state == JOB_STATE_ACTIVE
    ]
    return sorted(
        sorted(spans, key=lambda span: -span.length_ms)[:_SMALL_FLOW],
        key=lambda span: span.start_ms,
    )


def lay_out(root: FlowTree) -> Card:
    nodes = list(proto_values.walk(root))
    failed_path: set[str] = set()
    for node in reversed(nodes):
        if node.job.state == JOB_STATE_FAILED or node.job.job_id in failed_path:
            failed_path.update((node.job.job_id, *node.job.parent_ids))
    expansions_left = _MAX_EXPANDED_CARDS

    def draw(tree: FlowTree) -> Card:
        nonlocal expansions_left
        card = Card(tree.job, tree.job.job_id in failed_path)
        children = sorted(tree.children, key=lambda child: child.job.job_id not in failed_path)
        cards = 0
        if len(nodes) <= _SMALL_FLOW:
            cards = len(children)
        elif children and expansions_left and (tree is root or card.on_failed_path):
            expansions_left -= 1
            failed = sum(child.job.job_id in failed_path for child in children)
            cards = (
                len(children)
                if len(children) <= _MAX_SIBLING_CARDS
                else min(failed, _MAX_FAILED_CARDS)
            )
        card.children = [draw(child) for child in children[:cards]]
        card.squares = [node.job for child in children[cards:] for node in proto_values.walk(child)]
        return card

    return draw(root)
