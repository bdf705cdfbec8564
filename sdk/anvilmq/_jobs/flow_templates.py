"""Stores a flow that was built in Python as a template."""

from collections.abc import Mapping, MutableMapping
from typing import Any, Final, NamedTuple

import msgspec

from anvilmq import _codec, durations
from anvilmq._jobs import references
from anvilmq._jobs.references import Reference
from anvilmq._producer.client import Client
from anvilmq.durations import Duration
from anvilmq_proto.v1 import flow_template_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2

_TYPES: Final[dict[type, pb.ParameterType]] = {
    str: pb.PARAMETER_TYPE_STRING,
    int: pb.PARAMETER_TYPE_INTEGER,
    float: pb.PARAMETER_TYPE_NUMBER,
    bool: pb.PARAMETER_TYPE_BOOLEAN,
    dict: pb.PARAMETER_TYPE_OBJECT,
    list: pb.PARAMETER_TYPE_ARRAY,
}


class Concurrency(NamedTuple):
    """Limits the concurrent runs of a template. Pass it to `Anvil.store_template`.

    Attributes:
        limit: The maximum number of runs at a time, up to 1,000. Other runs wait in line for a
            slot.
        key: A parameter, such as `param("database")`, or `run_date`. Each value has its own slots.
        name: Templates with the same name share their slots. It needs a token that is authorized
            for every queue.
        timeout: How long a run waits for a slot before it fails. It defaults to one day.
    """

    limit: int = 1
    key: Reference | None = None
    name: str = ""
    timeout: Duration | None = None


def build(
    name: str,
    root: types_pb2.FlowNode,
    parameters: Mapping[str, Any],
    description: str,
    update_policy: str = "new_runs",
    concurrency: Concurrency | None = None,
) -> pb.FlowTemplate:
    """Return a template whose jobs arrive exactly as they would from `add_flow`, apart from their
    references.
    """
    declared = [_parameter(key, value) for key, value in parameters.items()]
    template = pb.FlowTemplate(name=name, description=description, parameters=declared, root=root)
    if update_policy == "new_runs":
        template.update_policy = pb.UPDATE_POLICY_NEW_RUNS
    elif update_policy == "all_runs":
        template.update_policy = pb.UPDATE_POLICY_ALL_RUNS
    else:
        raise ValueError(f"update_policy: must be 'all_runs' or 'new_runs', got {update_policy!r}")
    if concurrency is not None:
        template.concurrency.CopyFrom(_concurrency(concurrency))
    _escape_node(template.root)
    return template


def _concurrency(concurrency: Concurrency) -> pb.TemplateConcurrency:
    if not isinstance(concurrency, Concurrency):
        raise TypeError(
            f"concurrency: must be a Concurrency, such as Concurrency(limit=1), got {concurrency!r}"
        )
    limit, key, name, timeout = concurrency
    if type(limit) is not int or not 1 <= limit <= 1_000:
        raise ValueError(f"concurrency.limit: must be an integer from 1 to 1000, got {limit!r}")
    if not isinstance(key, Reference | None):
        raise TypeError(
            f'concurrency.key: must be a reference, such as param("database"), got {key!r}'
        )
    return pb.TemplateConcurrency(
        limit=limit,
        key="" if key is None else msgspec.json.decode(references.encode(key)[0]),
        name=name,
        timeout_ms=0 if timeout is None else max(1, durations.parse_ms(timeout)),
    )


async def store(client: Client, template: pb.FlowTemplate, *, dry_run: bool = False) -> bool:
    """Create or update a template, and return whether it changed."""
    request = pb.UpsertFlowTemplateRequest(template=template, dry_run=dry_run)
    response = await client.call(pb.UpsertFlowTemplateResponse, request)
    return response.outcome != types_pb2.UPSERT_OUTCOME_UNCHANGED


async def find_queue(client: Client, root: types_pb2.FlowNode) -> str:
    """Return the queue of a flow's root. A graph without jobs of its own has the queue of its first
    template.
    """
    if not root.HasField("graph"):
        return root.job.queue
    steps = (*root.graph.steps, *root.graph.finally_steps)
    if queue := next((step.job.queue for step in steps if step.HasField("job")), ""):
        return queue
    request = pb.GetFlowTemplateRequest(
        name=next(step.template.name for step in steps if step.HasField("template"))
    )
    return await find_queue(
        client, (await client.call(pb.GetFlowTemplateResponse, request)).template.root
    )


def _parameter(name: str, value: Any) -> pb.FlowParameter:
    is_required = isinstance(value, type)
    if (kind := _TYPES.get(value if is_required else type(value))) is None:
        raise TypeError(
            f"parameters[{name!r}]: must be str, int, float, bool, dict, list or such a value, got {value!r}"
        )
    return pb.FlowParameter(
        name=name,
        type=kind,
        default_json=None if is_required else msgspec.json.encode(value).decode(),
    )


def _escape_node(node: types_pb2.FlowNode) -> None:
    if node.HasField("graph"):
        # The payloads of steps are already escaped.
        _escape_values(node.graph.labels)
        for step in (*node.graph.steps, *node.graph.finally_steps):
            if step.HasField("job"):
                _escape_strings(step.job)
        return
    if node.job.content_type in ("", _codec.JSON):
        node.job.data = references.escape(node.job.data)
    _escape_strings(node.job)
    for child in node.children:
        _escape_node(child)


def _escape_strings(job: types_pb2.JobSpec) -> None:
    job.group_id, job.idempotency_key = _escape(job.group_id), _escape(job.idempotency_key)
    _escape_values(job.headers)
    _escape_values(job.labels)


def _escape_values(values: MutableMapping[str, str]) -> None:
    values.update({key: _escape(text) for key, text in values.items()})


def _escape(text: str) -> str:
    return text.replace("$(", "$$(")
