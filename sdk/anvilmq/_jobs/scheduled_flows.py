"""Stores a flow that was built in Python as a template, which is what a scheduler runs."""

import contextlib
import hashlib
from typing import Final

from anvilmq import errors
from anvilmq._jobs import flow_templates
from anvilmq._producer.client import Client
from anvilmq_proto.v1 import flow_template_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

_MAX_NAME_LENGTH: Final = 128


def template_name(scheduler: str) -> str:
    name = f"schedule:{scheduler}"
    return (
        name
        if len(name) <= _MAX_NAME_LENGTH
        else f"schedule:{hashlib.sha256(scheduler.encode()).hexdigest()}"
    )


async def store(client: Client, scheduler: str, root: types_pb2.FlowNode, *, dry_run: bool) -> bool:
    """Create or update a scheduler's template, and return whether it changed."""
    template = flow_templates.build(
        template_name(scheduler), root, {}, f"The flow that scheduler {scheduler} runs."
    )
    return await flow_templates.store(client, template, dry_run=dry_run)


async def delete(client: Client, scheduler: str) -> None:
    """Delete a scheduler's template, if it has one that the token may delete and no other scheduler
    uses.
    """
    request = pb.DeleteFlowTemplateRequest(name=template_name(scheduler), allow_missing=True)
    with contextlib.suppress(errors.PermissionDenied, errors.FailedPrecondition):
        await client.call(pb.DeleteFlowTemplateResponse, request)
