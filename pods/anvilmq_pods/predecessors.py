"""Builds the label selectors, called predecessors, for the earlier pods that a new pod may have to
wait for.

A pod can keep running after its attempt has ended in the broker. A related pod must not start until
it has stopped.
"""

import enum
import itertools
from collections.abc import Collection
from typing import Final, NamedTuple

from anvilmq.context import Job
from anvilmq.rpc import proto_values
from anvilmq_pods import attempt, lineage
from anvilmq_pods.lineage import Lineage
from anvilmq_proto.v1 import types_pb2
from anvilmq_proto.v1.flow_service_pb2 import STEP_KIND_FOR_EACH, FlowTree

WIDE_LOOP: Final = 10
"""In a loop that runs this many items at a time, an item does not wait for the other items of its
run.
"""
_MAX_LISTED_JOBS: Final = 50


class Kind(enum.Enum):
    """Why a pod waits for others."""

    OWN_JOB = enum.auto()
    GROUP = enum.auto()
    SCHEDULER = enum.auto()
    """This applies only if the scheduler's current policy forbids overlap."""
    SLOT = enum.auto()
    DEPENDENCY = enum.auto()
    CLEANUP = enum.auto()
    RETRIED_RUN = enum.auto()
    """A retry can restart a step while the pod of a later one, such as its rollback, is
    terminating.
    """


class Predecessor(NamedTuple):
    """The Jobs and pods that match a label selector."""

    kind: Kind
    selector: str


def of_job(job_id: str) -> Predecessor:
    """Return the predecessor that selects the Jobs and pods of all attempts of one job."""
    return Predecessor(Kind.OWN_JOB, f"{attempt.JOB_ID}={job_id}")


def find(
    job: Job, nodes: Lineage, unsettled: Collection[str] | None, *, is_first_pod: bool
) -> tuple[Predecessor, ...]:
    """Return selectors for the pods that a job's next pod must wait for if their attempts have
    ended.

    Args:
        job: The job that needs a pod.
        nodes: The path from its flow's root down to it, which is empty outside a flow.
        unsettled: The IDs of its dependencies whose pods may have outlived them, or None if they
            are not known.
        is_first_pod: Whether the job has never had a pod.
    """
    labels = attempt.relations(job.id, job.queue, job.group_id, job.scheduler)
    whole_flow = f"{attempt.FLOW_ID}={job.flow_id}"
    is_in_wide_loop = _width(nodes) >= WIDE_LOOP
    # A clean-up step waits for the pods of the graph that it cleans up after.
    predecessors = [
        Predecessor(Kind.CLEANUP, selector) for selector in lineage.cleaned_graphs(nodes)
    ]
    if not is_first_pod:
        predecessors.append(of_job(job.id))
    if job.group_id:
        predecessors.append(
            Predecessor(Kind.GROUP, f"{attempt.GROUP_HASH}={labels[attempt.GROUP_HASH]}")
        )
    if job.scheduler:
        selector = f"{attempt.SCHEDULER_HASH}={labels[attempt.SCHEDULER_HASH]}"
        if is_in_wide_loop:
            # This job is one of many parallel items of a loop. Exclude its own flow, or each item
            # would ask the broker about every other running item.
            selector += f",{attempt.FLOW_ID}!={job.flow_id}"
        predecessors.append(Predecessor(Kind.SCHEDULER, selector))
    for slot, holder in attempt.slot_labels(job.headers).items():
        # The job's run holds this slot of a concurrency limit. Select the pods of other runs that
        # held the same slot.
        predecessors.append(Predecessor(Kind.SLOT, f"{slot},{slot}!={holder}"))
    # If the dependencies are unknown, or too many for one selector, select the whole flow instead.
    if unsettled is None or len(unsettled) > _MAX_LISTED_JOBS:
        predecessors.append(Predecessor(Kind.DEPENDENCY, whole_flow))
    elif unsettled:
        predecessors.append(
            Predecessor(Kind.DEPENDENCY, f"{attempt.JOB_ID} in ({','.join(sorted(unsettled))})")
        )
    was_retried_manually = bool(nodes) and nodes[-1].root.job.starts_before_retry != 0
    if was_retried_manually and not is_in_wide_loop:
        # A retry can restart a step while the pod of a later step is still terminating.
        predecessors.append(Predecessor(Kind.RETRIED_RUN, whole_flow))
    return tuple(predecessors)


def dependencies(step: FlowTree, graph: FlowTree) -> list[FlowTree] | None:
    """Return the siblings that a step depends on, directly or not, or None if one of them is
    missing.
    """
    siblings = {child.job.node_key: child for child in graph.children}
    names = list(step.step.depends_on)
    # The list grows during the loop, which therefore reaches the indirect dependencies too.
    for name in names:
        if name not in siblings:
            return None
        names += [other for other in siblings[name].step.depends_on if other not in names]
    return [siblings[name] for name in names]


def unsettled_jobs(tree: FlowTree) -> set[str] | None:
    """Return the IDs of the jobs in a subtree that may still have a pod, or None if the tree is
    truncated.
    """
    nodes = list(proto_values.walk(tree))
    if any(node.truncated for node in nodes):
        return None
    return {node.job.job_id for node in nodes if _is_unsettled(node.job)}


def _is_unsettled(job: types_pb2.Job) -> bool:
    """Return whether a job may still have a pod, because it has started and no worker has completed
    it.

    A control node, such as a loop, never has a pod of its own.
    """
    # A runner completes a job only after all of its pods have stopped. A user can also mark a step
    # as done, which sets `finish_message` and may leave its pod running.
    was_completed_by_worker = job.state == types_pb2.JOB_STATE_COMPLETED and not job.finish_message
    return job.starts > 0 and not job.jobless and not was_completed_by_worker


def _width(nodes: Lineage) -> int:
    """Estimate how many items the loops around a step can run at a time. `nodes` is its path from
    the flow's root.
    """
    width = 1
    for loop, item in itertools.pairwise(nodes):
        if loop.root.step.kind != STEP_KIND_FOR_EACH:
            continue
        # The loop's number of items is unknown, so use the larger of two lower bounds: the number
        # of unfinished items, and this item's zero-based position plus one.
        key = item.root.job.node_key
        position = int(key) if key.isdecimal() else 0
        items = max(loop.root.job.pending_children, position + 1)
        parallelism = loop.root.step.parallelism  # 0 means no limit.
        width *= min(items, parallelism) if parallelism else items
    return width
