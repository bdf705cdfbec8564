"""Finds the unsuccessful steps that a retry from one step leaves out, and the steps they block."""

from collections.abc import Container
from typing import NamedTuple

from anvilmq.management import retry_plans
from anvilmq_operations.descriptions import flow_steps
from anvilmq_proto.v1.flow_service_pb2 import FlowTree


class Obstacles(NamedTuple):
    """The paths of the steps that stay unsuccessful, and those of the blocked steps by job ID."""

    left_out: list[str]
    blocked: dict[str, str]

    def describe(self) -> str:
        """Return sentences that each have a leading space."""
        if not self.left_out:
            return ""
        text = (
            " These other steps did not complete, and are not retried: "
            f"{retry_plans.list_names(self.left_out)}."
        )
        if self.blocked:
            text += f" They still block these: {retry_plans.list_names([*self.blocked.values()])}."
        return (
            f"{text} The run can therefore end as failed. Its “Retry” button retries all of them."
        )


def find(root: FlowTree, reset_ids: Container[str]) -> Obstacles:
    """Return the obstacles in a flow to a retry that resets these jobs."""
    obstacles = Obstacles([], {})
    _visit(root, "", reset_ids, obstacles)
    return obstacles


def _visit(node: FlowTree, prefix: str, reset_ids: Container[str], obstacles: Obstacles) -> bool:
    """Add the obstacles among a node's steps, and return whether it has any."""
    stuck: set[str] = set()
    for step in flow_steps.in_running_order(node):
        path = prefix + step.name
        has_steps = step.is_loop or flow_steps.is_graph(step.node)
        if step.node.step.optional or step.phase == "completed":
            continue
        if step.job.job_id not in reset_ids:
            if step.phase in ("failed", "cancelled"):
                obstacles.left_out.append(path)
                stuck.add(step.name)
        elif not step.job.started_at_ms and not stuck.isdisjoint(step.after):
            # A step that also runs after a failure would have started before.
            obstacles.blocked[step.job.job_id] = path
            stuck.add(step.name)
        elif has_steps and _visit(step.node, f"{path}.", reset_ids, obstacles):
            stuck.add(step.name)
    return bool(stuck)
