"""Conversion of graphs and their steps."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.flows import graph
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import Condition, RunIf, Step, StepInfo, StepKind
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.convert.common import proto_enum
from anvilmq_broker.gateway.convert.job_specs import job_spec_message
from anvilmq_broker.gateway.errors import Rejected, invalid, payload_too_large, required, with_prefix
from anvilmq_proto.v1 import flow_service_pb2, types_pb2

MAX_PARALLELISM: Final = 1_000_000
MAX_CONDITION_BYTES: Final = 16 * limits.KIB
_DEFAULT_NAME: Final = "flow"

ReadJob = Callable[[types_pb2.JobSpec], NewJob]
"""Validates and authorizes a job. It raises Rejected with a field path that is relative to the job."""


def parse_graph(root: types_pb2.FlowNode, path: str, read_job: ReadJob, bounds: limits.Limits) -> list[NewNode]:
    """Return the root and the steps of a graph. `graph.check` validates how the steps refer to each other."""
    if root.HasField("job") or root.children:
        raise invalid(f"{path}.graph", "cannot be combined with job or children; set either a graph or a tree")
    message, path = root.graph, f"{path}.graph"
    if len(message.steps) > bounds.max_flow_nodes:
        raise Rejected(rejections.flow_too_large(len(message.steps), bounds.max_flow_nodes))
    steps = [_parse_step(step, f"{path}.steps[{index}]", read_job, bounds) for index, step in enumerate(message.steps)]
    queue = next((node.job.queue for node in steps if node.job.queue), None)
    if queue is None:
        raise invalid(f"{path}.steps", "must include at least one step with a job, whose queue the flow belongs to")
    spec = types_pb2.JobSpec(
        queue=queue,
        name=message.name or _DEFAULT_NAME,
        labels=message.labels,
        idempotency_key=message.idempotency_key,
        idempotency_mode=message.idempotency_mode,
        policy=message.policy if message.HasField("policy") else None,
    )
    steps = [node if node.job.queue else replace(node, job=replace(node.job, queue=queue)) for node in steps]
    return [NewNode(_read(spec, path, read_job), step=Step(StepKind.ROOT)), *steps]


def _read(spec: types_pb2.JobSpec, path: str, read_job: ReadJob) -> NewJob:
    try:
        return read_job(spec)
    except Rejected as error:
        raise Rejected(with_prefix(error.rejection, f"{path}.")) from None


def _parse_step(message: types_pb2.Step, path: str, read_job: ReadJob, bounds: limits.Limits) -> NewNode:
    is_signal, for_each = message.HasField("signal"), message.for_each_json.encode()
    subject = f"step {message.name[:64]!r}"
    if is_signal == message.HasField("job"):
        raise invalid(f"{path}.job", f"{subject} must have either a job or a signal")
    if is_signal and for_each:
        raise invalid(f"{path}.for_each_json", f"{subject} waits for a signal, so it has no job to run for each item")
    if message.parallelism and not for_each:
        raise invalid(f"{path}.parallelism", f"{subject} does not loop over items; omit this field")
    if len(for_each) > bounds.max_payload_bytes:
        raise payload_too_large(f"{path}.for_each_json", len(for_each), bounds.max_payload_bytes)
    if len(message.depends_on) > graph.MAX_EDGES:
        raise invalid(f"{path}.depends_on", f"{subject} must have at most {graph.MAX_EDGES} dependencies")
    if message.run_if and int(message.run_if) not in set(RunIf):
        raise invalid(f"{path}.run_if", f"{subject} has a value that this broker does not know")
    step = Step(
        StepKind.SIGNAL if is_signal else StepKind.FOR_EACH if for_each else StepKind.JOB,
        tuple(message.depends_on),
        RunIf(message.run_if or RunIf.SUCCEEDED),
        message.optional,
        _parse_condition(message.when, f"{path}.when", subject) if message.HasField("when") else None,
        for_each,
        validate.number(message.parallelism, f"{path}.parallelism", 0, MAX_PARALLELISM),
        validate.duration(message.signal.timeout_ms, f"{path}.signal.timeout_ms"),
    )
    job = NewJob("", message.name) if is_signal else _read(message.job, f"{path}.job", read_job)
    return NewNode(job, 0, message.name, step=step)


def _parse_condition(message: types_pb2.StepCondition, path: str, subject: str) -> Condition:
    if not message.value_json:
        raise required(f"{path}.value_json")
    if bool(message.in_json) == bool(message.not_in_json):
        raise invalid(path, f"{subject} must list either the values that let it run or those that skip it")
    if (size := message.ByteSize()) > MAX_CONDITION_BYTES:
        raise payload_too_large(path, size, MAX_CONDITION_BYTES)
    options = tuple(message.in_json or message.not_in_json)
    return Condition(message.value_json.encode(), options, negated=bool(message.not_in_json))


def graph_message(nodes: Sequence[NewNode]) -> types_pb2.Graph:
    """Rebuild a graph from its root and steps."""
    root = job_spec_message(nodes[0].job)
    return types_pb2.Graph(
        name=root.name,
        labels=root.labels,
        idempotency_key=root.idempotency_key,
        idempotency_mode=root.idempotency_mode,
        policy=root.policy if root.HasField("policy") else None,
        steps=[_step_message(node) for node in nodes[1:]],
    )


def _step_message(node: NewNode) -> types_pb2.Step:
    step = graph.step_of(node)
    message = types_pb2.Step(
        name=node.key,
        depends_on=step.depends_on,
        run_if=None if step.run_if is RunIf.SUCCEEDED else proto_enum(step.run_if),
        optional=step.optional,
        for_each_json=step.for_each.decode(),
        parallelism=step.parallelism,
    )
    if step.kind is StepKind.SIGNAL:
        message.signal.CopyFrom(types_pb2.StepSignal(timeout_ms=step.timeout_ms))
    else:
        message.job.CopyFrom(job_spec_message(node.job))
    if step.when is not None:
        message.when.value_json = step.when.value.decode()
        (message.when.not_in_json if step.when.negated else message.when.in_json).extend(step.when.options)
    return message


def step_info_message(info: StepInfo) -> flow_service_pb2.StepInfo:
    return flow_service_pb2.StepInfo(
        kind=proto_enum(info.kind),
        depends_on=info.depends_on,
        run_if=proto_enum(info.run_if),
        optional=info.optional,
        conditional=info.conditional,
        parallelism=info.parallelism,
        signal_timeout_ms=info.timeout_ms,
    )
