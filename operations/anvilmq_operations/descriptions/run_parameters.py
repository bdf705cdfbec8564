"""Describes the runs of templates by their parameters."""

from collections.abc import Iterable, Sequence
from itertools import batched

import msgspec

from anvilmq.admin import Admin
from anvilmq_proto.v1.flow_service_pb2 import BatchGetFlowsRequest, FlowSummary

_FLOWS_PER_CALL = 100


async def fetch(admin: Admin, flow_ids: Sequence[str]) -> list[FlowSummary]:
    """Return the summaries of the flows that still exist, with their parameters."""
    flows: list[FlowSummary] = []
    for batch in batched(flow_ids, _FLOWS_PER_CALL, strict=False):
        request = BatchGetFlowsRequest(flow_ids=batch, include_source=True)
        flows += (await admin.batch_get_flows(request)).flows
    return flows


def split(parameters_json: str) -> dict[str, str]:
    """Return each parameter's value as JSON."""
    values = msgspec.json.decode(parameters_json or "{}", type=dict[str, msgspec.Raw])
    return {name: msgspec.json.format(value, indent=0).decode() for name, value in values.items()}


def labels(flows: Iterable[FlowSummary]) -> dict[str, str]:
    """Return text such as `day="2030-01-31"` by flow ID.

    The parameters that vary most among a template's runs come first, so that a shortened label
    still tells them apart.
    """
    runs = list(flows)
    values: dict[tuple[str, str], set[str]] = {}
    for run in runs:
        for name, value in run.parameters.items():
            values.setdefault((run.template, name), set()).add(value)

    def label(run: FlowSummary) -> str:
        names = sorted(run.parameters, key=lambda name: (-len(values[run.template, name]), name))
        return " ".join(f"{name}={run.parameters[name]}" for name in names)

    return {run.flow_id: label(run) for run in runs}
