"""The names by which a stub can select a job. The checks before a run and the runner share them."""

import itertools
from collections.abc import Sequence
from typing import NamedTuple

from anvilmq.context import Job
from anvilmq_local.bundle import Bundle
from anvilmq_manifests.resources import FLOW_TEMPLATE
from anvilmq_operations.descriptions import flow_steps
from anvilmq_pods.lineage import Lineage
from anvilmq_proto.v1.flow_service_pb2 import STEP_KIND_FOR_EACH


class Part(NamedTuple):
    """One part of a path, which is a step's name or an item's index.

    Attributes:
        starts_template: Whether this is the outermost part within a nested template.
        tree_root: For the root of a tree, its name in the manifest. A flow calls it differently.
    """

    key: str
    is_index: bool = False
    starts_template: bool = False
    tree_root: str = ""


class Names(NamedTuple):
    """The names of one job. Each tuple starts with the most specific name.

    Attributes:
        template: The template that the whole run started from, if any.
        paths: The job's path in the run, with and without the indexes of items.
        job_name: The name of the job, which is TEMPLATE/STEP for a step's own pod or request.
        inner_paths: The paths that the job would have if a template around it ran alone.
    """

    template: str
    paths: tuple[str, ...]
    job_name: str
    inner_paths: tuple[str, ...]

    @property
    def path(self) -> str:
        """The path with indexes, such as `load.3.parse`."""
        return self.paths[0]

    @property
    def own(self) -> tuple[str, ...]:
        """The paths in the run, and the job's name if there is a job."""
        return (*self.paths, self.job_name) if self.job_name else self.paths


def build(template: str, parts: Sequence[Part], job_name: str) -> Names:
    """Return the names of the job at a path."""
    paths = _paths(parts)
    if any(part.tree_root for part in parts):
        paths += _paths([part._replace(key=part.tree_root or part.key) for part in parts])
    inner_paths: list[str] = []
    for position, part in enumerate(parts):
        if not part.starts_template:
            continue
        inner_parts = parts[position:]
        if part.tree_root:
            # The paths in a tree that runs alone leave out its root.
            inner_parts = inner_parts[1:] or [Part(part.tree_root)]
        inner_paths += _paths(inner_parts)
    return Names(template, tuple(paths), job_name, tuple(inner_paths))


def of_job(job: Job, nodes: Lineage, bundle: Bundle) -> Names:
    """Return the names of a running job. `nodes` leads from its flow's root down to it."""
    template = nodes[0].template if nodes else ""
    parts = []
    for parent, node in itertools.pairwise(nodes):
        is_in_nested_template = parent is not nodes[0] and flow_steps.is_graph(parent.root)
        part = Part(
            node.root.job.node_key,
            is_index=parent.root.step.kind == STEP_KIND_FOR_EACH,
            starts_template=is_in_nested_template,
        )
        if is_in_nested_template:
            part = part._replace(tree_root=_tree_root(bundle, parent.root.step.template))
        parts.append(part)
    if not parts:
        # The job is outside a flow, or is the root of a tree.
        parts = [Part(job.name, tree_root=_tree_root(bundle, template))]
    return build(template, parts, job.name)


def _paths(parts: Sequence[Part]) -> list[str]:
    """Return a path with its indexes and without them."""
    with_indexes = ".".join(part.key for part in parts)
    without_indexes = ".".join(part.key for part in parts if not part.is_index)
    return [with_indexes, without_indexes]


def _tree_root(bundle: Bundle, template_name: str) -> str:
    """Return the name of a template's root node, or an empty string if it is not a known tree."""
    template = bundle.find(FLOW_TEMPLATE, template_name)
    if template is None or not template.spec.get("nodes"):
        return ""
    return str(template.spec["nodes"][0]["name"])
