"""Decides which node of a flow a step's workspace belongs to, and which template configures it."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from anvilmq import Anvil
from anvilmq.outcomes import HandlerFailed
from anvilmq_manifests import resources
from anvilmq_manifests.specs import PARAMETER, TemplateSpec, Workspace
from anvilmq_pods.handlers import Handler
from anvilmq_pods.lineage import Lineage
from anvilmq_pods.notes import parse_progress
from anvilmq_pods.pod_status import Live
from anvilmq_proto.v1.flow_service_pb2 import STEP_KIND_TEMPLATE
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest, GetJobResponse
from anvilmq_proto.v1.types_pb2 import Job


class Declaration(NamedTuple):
    """The workspace of an enclosing FlowTemplate, with its run's parameters filled in."""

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
    def outermost_with_size(self) -> Declaration:
        """The outermost workspace that has a size. Raises HandlerFailed if there is none."""
        for declaration in self.declarations:
            if declaration.workspace.size:
                return declaration
        raise HandlerFailed(
            "the workspace has no size; set workspace.size in the outermost template",
            permanent=True,
        )


async def find(
    find_template: Callable[[str], Awaitable[Live | None]],
    app: Anvil,
    handler: Handler,
    lineage: Lineage,
) -> Scope:
    """Return the ID of the run that owns a step's workspace, and the workspaces declared under it.

    `lineage` must reach from the flow's root to the step. The search goes upwards from the step's
    parent to the owner, and collects each template's workspace on the way. The owner is the nearest
    run whose template sets `workspace.private`, or else the root.

    A nested run that has already used a volume claim keeps that claim's owner. Otherwise an edit of
    `private` would switch the run to another claim, which lacks its files.

    Raises AnvilError, or the error of `find_template`.
    """
    flow_id = lineage[0].root.job.job_id
    owner_id = ""  # It stays empty until the owner of the workspace is known.
    declarations: list[Declaration] = []
    ancestors = lineage[:-1]
    for node in reversed(ancestors):
        node_id = node.root.job.job_id
        is_root = node_id == flow_id
        if is_root:
            template_name = node.template
            parameters_json = node.parameters_json.encode()
        elif node.root.step.kind == STEP_KIND_TEMPLATE:
            job = (await app.client.call(GetJobResponse, GetJobRequest(job_id=node_id))).job
            template_name = node.root.step.template
            parameters_json = job.data  # A nested run's payload is its parameters.
            claim_owner_id = _claim_owner(job, flow_id)
            if not owner_id:
                owner_id = claim_owner_id
        else:
            continue  # Only the run of a template can declare a workspace.
        template = await find_template(template_name) if template_name else None
        declaration = None
        if template:
            declaration = _declaration(handler, node_id, template, parameters_json)
        if declaration:
            declarations.insert(0, declaration)
            if not owner_id and declaration.workspace.private:
                owner_id = node_id
        if node_id == owner_id:
            break
    return Scope(owner_id or flow_id, declarations)


def _claim_owner(nested_run: Job, flow_id: str) -> str:
    """Return the ID of the run whose volume claim a nested run has used, or "" if it used none."""
    progress = parse_progress(nested_run.progress_json)
    has_used_claim = bool(progress.workspace)
    if not has_used_claim:
        return ""
    return progress.scope or flow_id  # `scope` is unset if the flow's root owns the claim.


def _declaration(
    handler: Handler, node_id: str, template: Live, parameters_json: bytes
) -> Declaration | None:
    """Return a FlowTemplate's workspace with the run's parameters filled into its size.

    Return None if the template has no workspace.
    """
    spec = resources.parse(template["spec"], TemplateSpec)
    workspace = spec.workspace
    if handler.owner and handler.owner.name == template["metadata"]["name"]:
        # This template defines the step's handler, which has a copy of the workspace from the
        # revision that the run uses. Prefer that copy, because the live template may have been
        # edited since.
        workspace = handler.workspace
    if workspace is None:
        return None
    if not PARAMETER.search(workspace.size):
        # Avoid decoding the parameters for every pod, because they can be as large as all the items
        # of a loop.
        return Declaration(node_id, workspace, template)
    defaults = {param.name: param.default for param in spec.params}
    values = defaults | msgspec.json.decode(parameters_json or b"{}")
    # A reference to an unknown parameter stays as it is.
    size = PARAMETER.sub(lambda match: str(values.get(match[1], match[0])), workspace.size)
    return Declaration(node_id, replace(workspace, size=size), template)
