"""Conversion between protobuf flow trees and the flat, pre-order node lists that the engine uses."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from msgspec.structs import replace

from anvilmq_broker.domain import commands
from anvilmq_broker.domain.state import ChildFailure
from anvilmq_broker.gateway import validate
from anvilmq_broker.gateway.context import Call, Context
from anvilmq_broker.gateway.convert.common import enum_or_default
from anvilmq_broker.gateway.convert.digests import Content, canonical_content, content_digest, job_content
from anvilmq_broker.gateway.convert.job_specs import parse_job_spec
from anvilmq_broker.gateway.convert.jobs import job_message
from anvilmq_broker.gateway.errors import Rejected, invalid, required, under
from anvilmq_proto.v1 import flow_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

_IGNORE: Final = int(ChildFailure.IGNORE)
_JOB: Final = types_pb2.FlowNode.JOB_FIELD_NUMBER
_CHILDREN: Final = types_pb2.FlowNode.CHILDREN_FIELD_NUMBER
_KEY: Final = types_pb2.FlowNode.KEY_FIELD_NUMBER
_ON_FAILURE: Final = types_pb2.FlowNode.ON_FAILURE_FIELD_NUMBER
_MERGED: Final = pb.AddFlowMergeRequest.CHILDREN_FIELD_NUMBER

Path = tuple["Path | str", int]
"""Where a node stands: its parent's path, and its place there. Spelled out for refusals alone."""


class FlowParser:
    """Reads the trees of one request, whose jobs have no data any more then.

    Runs for every node: terse on purpose.
    """

    def __init__(self, context: Context, call: Call) -> None:
        self._context = context
        self._call = call
        self._reached: set[str] = set()
        self._nodes: list[commands.NewNode] = []

    def read_root(self, root: types_pb2.FlowNode, path: str) -> list[commands.NewNode]:
        """The nodes of a tree that is to be added."""
        return self._signed(self._read_root(root, path))

    def read_template(self, root: types_pb2.FlowNode, path: str) -> list[commands.NewNode]:
        """The nodes of a tree that is to be kept. Without its digest: a run has one of its own."""
        self._read_root(root, path)
        return self._nodes

    def read_merge(self, request: pb.AddFlowMergeRequest) -> list[commands.NewNode]:
        """The nodes of subtrees that will have one parent; each must have a key, which finds it at a repeat."""
        for place, child in enumerate(request.children):
            if not child.key:
                raise required(f"children[{place}].key")
        children = self._read_siblings(request.children, "", -1)
        request.ClearField("children")
        return self._signed([*canonical_content(request), _MERGED, children])

    def _signed(self, request: Content) -> list[commands.NewNode]:
        """The nodes. By the digest of the request, which goes with each key, "same request" is decided."""
        if keyed := [place for place, node in enumerate(self._nodes) if node.job.key]:
            digest = content_digest(request)
            for place in keyed:
                node = self._nodes[place]
                self._nodes[place] = replace(node, job=replace(node.job, digest=digest))
        return self._nodes

    def _read_root(self, root: types_pb2.FlowNode, path: str) -> Content:
        if root.on_failure:
            raise invalid(f"{path}.on_failure", "does not apply to the root node, which has no parent; omit it")
        return self._read(root, path, -1, "")

    def _read(self, node: types_pb2.FlowNode, path: Path | str, parent: int, key: str) -> Content:
        if not node.HasField("job"):
            raise required(f"{_format_path(path)}.job")
        spec = node.job
        try:
            job = parse_job_spec(spec, self._context.limits, self._context.shapes, in_flow=True)
            if job.queue not in self._reached:
                self._call.caller.require(self._call.scopes, job.queue)
                self._reached.add(job.queue)
        except Rejected as error:
            raise Rejected(under(error.refused, f"{_format_path(path)}.job.")) from None
        policy = node.on_failure
        on_failure = policy and enum_or_default(types_pb2.ChildFailurePolicy, policy)
        self._nodes.append(commands.NewNode(job, parent, key, on_failure or _IGNORE))
        # What canonical_content finds in the node: here most of it is known, and the data has been taken out.
        content: Content = [_JOB, (job_content(spec, job.data),)]
        if node.children:
            content += (_CHILDREN, self._read_siblings(node.children, path, len(self._nodes) - 1))
        if given := node.key:
            content += (_KEY, given)
        if policy:
            content += (_ON_FAILURE, policy)
        return content

    def _read_siblings(self, children: Sequence[types_pb2.FlowNode], path: Path | str, parent: int) -> list[Content]:
        taken: set[str] = set()
        contents: list[Content] = []
        for place, child in enumerate(children):
            key = child.key or str(place)
            try:
                validate.name(key)
            except Rejected:
                # Once more, for the path in the refusal.
                validate.name(key, f"{_format_path((path, place))}.key")
            if key in taken:
                raise invalid(
                    f"{_format_path((path, place))}.key", f"duplicate key {key!r}; sibling keys must be unique"
                )
            taken.add(key)
            contents.append(self._read(child, (path, place), parent, key))
        return contents


def _format_path(path: Path | str) -> str:
    if isinstance(path, str):
        return path
    above, place = path
    return f"{_format_path(above)}.children[{place}]".removeprefix(".")


def added_nodes(nodes: Sequence[commands.NewNode], job_ids: Sequence[str]) -> list[dict[str, Any]]:
    """The trees of these nodes as fields of AddedNode, with the ids of their jobs."""
    # Fields, for the answer is made of them in one call: to add message by message costs twice as much.
    made: list[dict[str, Any]] = []
    tops: list[dict[str, Any]] = []
    for node, job_id in zip(nodes, job_ids, strict=True):
        it = {"key": node.key, "job_id": job_id}
        made.append(it)
        siblings = tops if node.parent < 0 else made[node.parent].setdefault("children", [])
        siblings.append(it)
    return tops


def flow_tree_message(found: commands.FlowTree, now_ms: int) -> pb.FlowTree:
    """A flow as readers see it."""
    return pb.FlowTree(
        job=job_message(found.job, now_ms, full=False),
        children=[flow_tree_message(child, now_ms) for child in found.children],
        truncated=found.truncated,
    )


def counts_message(found: dict[int, int]) -> types_pb2.JobCounts:
    """Nodes by state."""
    return types_pb2.JobCounts(**{_STATES[state]: count for state, count in found.items()})


_STATES: Final[dict[int, Any]] = {
    1: "waiting",
    2: "delayed",
    3: "active",
    4: "waiting_children",
    5: "completed",
    6: "failed",
    7: "cancelled",
}
