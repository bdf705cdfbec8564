"""Stores a flow that was built in Python as a template, which is what a scheduler runs."""

from __future__ import annotations

import contextlib
import hashlib
import re
from typing import Any, Final

from anvilmq import _codec, errors
from anvilmq._jobs import flow_calls
from anvilmq._jobs.specs import Spec
from anvilmq._producer.client import Client
from anvilmq_proto.v1 import flow_template_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

_MAX_NAME_LENGTH: Final = 128
_JSON_STRING: Final = re.compile(rb'("[^"\\]*(?:\\.[^"\\]*)*")(\s*:)?')


def template_name(scheduler: str) -> str:
    name = f"schedule:{scheduler}"
    return name if len(name) <= _MAX_NAME_LENGTH else f"schedule:{hashlib.sha256(scheduler.encode()).hexdigest()}"


async def store(client: Client, scheduler: str, spec: Spec[Any], *, dry_run: bool) -> bool:
    """Create or update a scheduler's template, and return whether it changed."""
    template = pb.FlowTemplate(
        name=template_name(scheduler),
        description=f"The flow that scheduler {scheduler} runs.",
        root=flow_calls.flow_request(spec).root,
    )
    _escape_placeholders(template.root)
    request = pb.UpsertFlowTemplateRequest(template=template, dry_run=dry_run)
    return (await client.call(pb.UpsertFlowTemplateResponse, request)).outcome != types_pb2.UPSERT_OUTCOME_UNCHANGED


async def delete(client: Client, scheduler: str) -> None:
    """Delete a scheduler's template, if it has one that the token may delete and no other scheduler uses."""
    request = pb.DeleteFlowTemplateRequest(name=template_name(scheduler), allow_missing=True)
    with contextlib.suppress(errors.PermissionDenied, errors.FailedPrecondition):
        await client.call(pb.DeleteFlowTemplateResponse, request)


def _escape_placeholders(node: types_pb2.FlowNode) -> None:
    """Keep the template from substituting `$(...)`, so that the jobs arrive exactly as they would from `add_flow`."""
    job = node.job
    if job.content_type in ("", _codec.JSON) and b"$(" in job.data:
        # Templates do not scan object keys, which are the strings before a colon.
        job.data = _JSON_STRING.sub(lambda match: match[0] if match[2] else match[1].replace(b"$(", b"$$("), job.data)
    job.group_id, job.idempotency_key = _escape(job.group_id), _escape(job.idempotency_key)
    job.custom_id = _escape(job.custom_id)
    for values in (job.headers, job.labels):
        values.update({key: _escape(text) for key, text in values.items()})
    for child in node.children:
        _escape_placeholders(child)


def _escape(text: str) -> str:
    return text.replace("$(", "$$(")
