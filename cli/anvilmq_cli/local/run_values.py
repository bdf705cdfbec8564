"""Finds the values of the references that a pod has gained since its run started.

The broker resolves a pod's references when the run starts, so it has none for these. It does keep
the run's inputs, which never change.
"""

import json
from typing import Any

from anvilmq.admin import Admin
from anvilmq_cli import exits
from anvilmq_cli.local import edits
from anvilmq_cli.local.saved_runs import Outline, Record
from anvilmq_common import references as grammar
from anvilmq_common import run_placeholders
from anvilmq_local.runner import AddedValues
from anvilmq_proto.v1.flow_service_pb2 import GetFlowRequest, GetFlowResponse


async def for_new_references(admin: Admin, record: Record, current: Outline) -> AddedValues:
    """Return the values that the edited pods of a saved run need. Raises UsageError."""
    new_references = [
        (step, reference)
        for step, references in current.references.items()
        for reference in references
        if reference not in record.outline.references.get(step, ())
    ]
    if not new_references:
        return {}
    request = GetFlowRequest(job_id=record.job_id, include_source=True, node_only=True)
    run = await admin.get_flow(request)
    values: dict[str, dict[str, object]] = {}
    for step, reference in new_references:
        template = step.partition("/")[0]
        name, fields = grammar.split_parameter(reference.removeprefix("$(").removesuffix(")"))
        try:
            value = _select(_inputs(run, template)[name], fields)
        except KeyError:
            problem = f"step {step} now uses {reference}, which the run has no value for"
            raise exits.UsageError("--resume", f"{problem}; {edits.REMEDY}") from None
        values.setdefault(step, {})[reference] = value
    return values


def _inputs(run: GetFlowResponse, template: str) -> dict[str, Any]:
    """Return the known values for the steps of a template, by names such as `params.day`."""
    inputs = run_placeholders.by_name(run.root.job.job_id, run.run_time.at_ms, run.run_time.date)
    if template != run.template:
        # A nested template has its own parameters and ID, which differ from one use to the next.
        del inputs["run.id"]
        return inputs
    for document in (run.defaults_json, run.parameters_json):
        for name, value in json.loads(document or "{}").items():
            inputs[f"params.{name}"] = value
    return inputs


def _select(value: Any, fields: list[str]) -> Any:
    """Return a part of a parameter's value. Raises KeyError."""
    for field in fields:
        if isinstance(value, list):
            value = {str(index): item for index, item in enumerate(value)}
        if not isinstance(value, dict):
            raise KeyError(field)
        value = value[field]
    return value
