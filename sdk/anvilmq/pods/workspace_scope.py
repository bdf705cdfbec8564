"""Decides which node of a flow a step's workspace belongs to, and which template configures it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from anvilmq import Anvil
from anvilmq.manifests import resources
from anvilmq.manifests.specs import PARAMETER, TemplateSpec, Workspace
from anvilmq.outcomes import HandlerFailed
from anvilmq.pods.handlers import Handler
from anvilmq.pods.lineage import Lineage
from anvilmq.pods.notes import parse_progress
from anvilmq.pods.pod_status import Live
from anvilmq_proto.v1.flow_service_pb2 import STEP_KIND_TEMPLATE
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest, GetJobResponse


class Declaration(NamedTuple):
    """The workspace of an enclosing FlowTemplate, with the parameters of the node that runs it filled in."""

    node_id: str
    workspace: Workspace
    template: Live


class Scope(NamedTuple):
    """The part of a flow that shares one claim.

    Attributes:
        id: The job ID of the nearest private node above the step, or else of the flow's root.
        declarations: The workspaces from that node down to the step.
    """

    id: str
    declarations: list[Declaration]

    @property
    def sized(self) -> Declaration:
        """The outermost workspace that has a size. Raises HandlerFailed if there is none."""
        for declaration in self.declarations:
            if declaration.workspace.size:
                return declaration
        raise HandlerFailed("the workspace has no size; set workspace.size in the outermost template", permanent=True)


async def find(
    find_template: Callable[[str], Awaitable[Live | None]], app: Anvil, handler: Handler, lineage: Lineage
) -> Scope:
    """Return the scope of the last node of a complete lineage. Raises AnvilError, or the error of `find_template`."""
    flow_id, scope_id, declarations = lineage[0].root.job.job_id, "", list[Declaration]()
    for node in reversed(lineage[:-1]):
        node_id, name, given = node.root.job.job_id, node.template, node.parameters_json.encode()
        if node_id != flow_id:
            if node.root.step.kind != STEP_KIND_TEMPLATE:
                continue
            job = (await app.client.call(GetJobResponse, GetJobRequest(job_id=node_id))).job
            name, given, record = node.root.step.template, job.data, parse_progress(job.progress_json)
            # An edit of `private` must not move a node that already has files to another claim.
            scope_id = scope_id or (record.scope or flow_id if record.workspace else "")
        template = await find_template(name) if name else None
        if template and (declaration := _declaration(handler, node_id, template, given)):
            declarations.insert(0, declaration)
            scope_id = scope_id or (node_id if declaration.workspace.private else "")
        if node_id == scope_id:
            break
    return Scope(scope_id or flow_id, declarations)


def _declaration(handler: Handler, node_id: str, live: Live, given: bytes) -> Declaration | None:
    spec = resources.parse(live["spec"], TemplateSpec)
    # The handler has the revision that the run is pinned to.
    workspace = (
        handler.workspace if handler.owner and handler.owner.name == live["metadata"]["name"] else spec.workspace
    )
    if workspace is None:
        return None
    if not PARAMETER.search(workspace.size):
        # Each pod gets here, and the parameters can hold every item of its loop.
        return Declaration(node_id, workspace, live)
    values = {param.name: param.default for param in spec.params} | msgspec.json.decode(given or b"{}")
    size = PARAMETER.sub(lambda match: str(values.get(match[1], match[0])), workspace.size)
    return Declaration(node_id, replace(workspace, size=size), live)
