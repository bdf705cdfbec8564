"""Conversion of graphs and their steps."""

from collections.abc import Sequence
from typing import Any, Final, Protocol

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import nesting, rejections
from anvilmq_broker.domain.flows import graph
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import (
    MAX_CLEANUP_STEPS,
    MAX_COMPARISONS,
    Condition,
    RunIf,
    StepInfo,
    StepKind,
    StepOptions,
    TemplateCall,
)
from anvilmq_broker.gateway import limits, validate
from anvilmq_broker.gateway.convert.common import proto_enum
from anvilmq_broker.gateway.convert.job_specs import job_spec_message
from anvilmq_broker.gateway.errors import (
    Rejected,
    invalid,
    parameter_invalid,
    payload_too_large,
    required,
    with_prefix,
)
from anvilmq_proto.v1 import flow_service_pb2, types_pb2

MAX_PARALLELISM: Final = 1_000_000
MAX_CONDITION_BYTES: Final = 16 * limits.KIB
_DEFAULT_NAME: Final = "flow"
_NO_QUEUE: Final = "flow"
"""A placeholder for the queue of a graph with only templates. The engine looks up the real one."""


class ReadJob(Protocol):
    """Validates and authorizes a job. It raises Rejected with a field path relative to the job."""

    def __call__(self, spec: types_pb2.JobSpec, *, authorize: bool = True) -> NewJob: ...


def parse_graph(
    root: types_pb2.FlowNode, path: str, read_job: ReadJob, bounds: limits.Limits
) -> list[NewNode]:
    """Return the root and the steps of a graph. `graph.check` validates how the steps refer to each
    other.
    """
    if root.HasField("job") or root.children or root.HasField("template"):
        raise invalid(
            f"{path}.graph", "cannot be combined with job or children; set either a graph or a tree"
        )
    message, path = root.graph, f"{path}.graph"
    if (count := len(message.steps) + len(message.finally_steps)) > bounds.max_flow_nodes:
        raise Rejected(rejections.flow_too_large(count, bounds.max_flow_nodes))
    if len(message.finally_steps) > MAX_CLEANUP_STEPS:
        problem = f"must have at most {MAX_CLEANUP_STEPS} steps, got {len(message.finally_steps)}; move them to a template"
        raise invalid(f"{path}.finally_steps", problem)
    if message.finally_timeout_ms and not message.finally_steps:
        raise invalid(
            f"{path}.finally_timeout_ms",
            "applies only to clean-up steps; add them, or omit this field",
        )
    steps = [
        _parse_step(step, f"{path}.{field}[{index}]", read_job, bounds, cleanup=field != "steps")
        for field in ("steps", "finally_steps")
        for index, step in enumerate(getattr(message, field))
    ]
    queue = next((node.job.queue for node in steps if node.job.queue), "")
    if not message.steps or not (queue or any(graph.step_of(node).template for node in steps)):
        raise invalid(
            f"{path}.steps",
            "must include at least one step with a job, whose queue the flow belongs to",
        )
    spec = types_pb2.JobSpec(
        queue=queue or _NO_QUEUE,
        name=message.name or _DEFAULT_NAME,
        labels=message.labels,
        idempotency_key=message.idempotency_key,
        idempotency_mode=message.idempotency_mode,
        match_key_only=message.match_key_only,
        policy=message.policy if message.HasField("policy") else None,
    )
    options = StepOptions(
        StepKind.ROOT,
        timeout_ms=validate.duration(message.timeout_ms, f"{path}.timeout_ms"),
        cleanup_steps=len(message.finally_steps),
        cleanup_timeout_ms=validate.duration(
            message.finally_timeout_ms, f"{path}.finally_timeout_ms"
        ),
        result=message.result_json.encode(),
    )
    if len(options.result) > limits.MAX_RESULT_BYTES:
        raise payload_too_large(f"{path}.result_json", len(options.result), limits.MAX_RESULT_BYTES)
    steps = [
        node if node.job.queue else replace(node, job=replace(node.job, queue=queue))
        for node in steps
    ]
    return [
        NewNode(
            replace(_read(spec, path, read_job, authorize=bool(queue)), queue=queue), step=options
        ),
        *steps,
    ]


def parse_template_call(message: types_pb2.TemplateRef, path: str, key: str) -> NewNode:
    """Return a node that runs a template. It has no queue yet."""
    call = TemplateCall(validate.queue(message.name, f"{path}.name"))
    data = parse_parameters(message.parameters_json, f"{path}.parameters_json").encode()
    return NewNode(
        NewJob("", call.name, data=data),
        key=key,
        step=StepOptions(StepKind.TEMPLATE, template=call),
    )


def parse_parameters(text: str, field: str) -> str:
    """Validate the parameters of a run, which must be a JSON object or empty."""
    if not text:
        return ""
    try:
        validate.json_text(text, field, limits.MAX_PARAMETERS_BYTES)
        msgspec.json.decode(text, type=dict[str, Any])
    except (Rejected, msgspec.DecodeError, RecursionError) as error:
        if isinstance(error, Rejected) and error.rejection.reason != "INVALID_FIELD":
            raise
        problem = (
            nesting.TOO_DEEP if nesting.is_too_deep(text) else "must be a JSON object, such as {}"
        )
        raise parameter_invalid(field, problem) from None
    return text


def _read(
    spec: types_pb2.JobSpec, path: str, read_job: ReadJob, *, authorize: bool = True
) -> NewJob:
    try:
        return read_job(spec, authorize=authorize)
    except Rejected as error:
        raise Rejected(with_prefix(error.rejection, f"{path}.")) from None


def _parse_step(
    message: types_pb2.Step, path: str, read_job: ReadJob, bounds: limits.Limits, *, cleanup: bool
) -> NewNode:
    is_signal, for_each = message.HasField("signal"), message.for_each_json.encode()
    subject, has_limit = f"step {message.name[:64]!r}", message.HasField("max_failures")
    if is_signal + message.HasField("job") + message.HasField("template") != 1:
        raise invalid(
            f"{path}.job", f"{subject} must have exactly one of a job, a template and a signal"
        )
    if is_signal and for_each:
        raise invalid(
            f"{path}.for_each_json",
            f"{subject} waits for a signal, so it has no job to run for each item",
        )
    if (message.parallelism or has_limit) and not for_each:
        field = "max_failures" if has_limit else "parallelism"
        raise invalid(f"{path}.{field}", f"{subject} does not loop over items; omit this field")
    if len(for_each) > bounds.max_payload_bytes:
        raise payload_too_large(f"{path}.for_each_json", len(for_each), bounds.max_payload_bytes)
    if len(message.depends_on) > graph.MAX_EDGES:
        raise invalid(
            f"{path}.depends_on", f"{subject} must have at most {graph.MAX_EDGES} dependencies"
        )
    if message.run_if and int(message.run_if) not in set(RunIf):
        raise invalid(f"{path}.run_if", f"{subject} has a value that this broker does not know")
    if message.HasField("template"):
        node = parse_template_call(message.template, f"{path}.template", message.name)
    elif is_signal:
        node = NewNode(NewJob("", message.name), step=StepOptions(StepKind.SIGNAL))
    else:
        node = NewNode(_read(message.job, f"{path}.job", read_job), step=StepOptions(StepKind.JOB))
    step = StepOptions(
        StepKind.FOR_EACH if for_each else graph.step_of(node).kind,
        tuple(message.depends_on),
        RunIf(message.run_if or RunIf.SUCCEEDED),
        message.optional,
        _parse_condition(message.when, f"{path}.when", subject)
        if message.HasField("when")
        else None,
        for_each,
        validate.number(message.parallelism, f"{path}.parallelism", 0, MAX_PARALLELISM),
        validate.duration(message.signal.timeout_ms, f"{path}.signal.timeout_ms"),
        template=graph.step_of(node).template,
        max_failures=validate.number(
            message.max_failures, f"{path}.max_failures", 0, MAX_PARALLELISM
        )
        if has_limit
        else None,
        cleanup=cleanup,
    )
    return NewNode(node.job, 0, message.name, step=step)


def _parse_condition(message: types_pb2.StepCondition, path: str, subject: str) -> Condition:
    if (size := message.ByteSize()) > MAX_CONDITION_BYTES:
        raise payload_too_large(path, size, MAX_CONDITION_BYTES)
    if not (listed := message.all or message.any):
        return _parse_comparison(message, path, subject)
    path += ".all" if message.all else ".any"
    if len(message.ListFields()) > 1 or any(part.all or part.any for part in listed):
        raise invalid(path, f"{subject} must have all of its comparisons directly in this list")
    if len(listed) > MAX_COMPARISONS:
        raise invalid(path, f"must have at most {MAX_COMPARISONS} conditions, got {len(listed)}")
    parts = (
        _parse_comparison(part, f"{path}[{index}]", subject) for index, part in enumerate(listed)
    )
    return Condition(b"", (), negated=bool(message.any), parts=tuple(parts))


def _parse_comparison(message: types_pb2.StepCondition, path: str, subject: str) -> Condition:
    if not message.value_json:
        raise required(f"{path}.value_json")
    above, below = message.greater_than_json.encode(), message.less_than_json.encode()
    if bool(message.in_json) + bool(message.not_in_json) + bool(above or below) != 1:
        choices = "list either the values that let it run or those that skip it, or else give numeric bounds"
        raise invalid(path, f"{subject} must {choices}")
    options = tuple(message.in_json or message.not_in_json)
    return Condition(message.value_json.encode(), options, bool(message.not_in_json), above, below)


def _condition_message(when: Condition) -> types_pb2.StepCondition:
    return types_pb2.StepCondition(
        value_json=when.value.decode(),
        in_json=() if when.negated else when.options,
        not_in_json=when.options if when.negated else (),
        greater_than_json=when.above.decode(),
        less_than_json=when.below.decode(),
        all=map(_condition_message, () if when.is_any else when.parts),
        any=map(_condition_message, when.parts if when.is_any else ()),
    )


def graph_message(nodes: Sequence[NewNode]) -> types_pb2.Graph:
    """Rebuild a graph from its root and steps."""
    root, options = job_spec_message(nodes[0].job), graph.step_of(nodes[0])
    first_cleanup = len(nodes) - options.cleanup_steps
    return types_pb2.Graph(
        name=root.name,
        labels=root.labels,
        idempotency_key=root.idempotency_key,
        idempotency_mode=root.idempotency_mode,
        policy=root.policy if root.HasField("policy") else None,
        steps=[_step_message(node) for node in nodes[1:first_cleanup]],
        finally_steps=[_step_message(node) for node in nodes[first_cleanup:]],
        timeout_ms=options.timeout_ms,
        finally_timeout_ms=options.cleanup_timeout_ms,
        result_json=options.result.decode(),
    )


def _step_message(node: NewNode) -> types_pb2.Step:
    step = graph.step_of(node)
    message = types_pb2.Step(
        name=node.key,
        depends_on=step.depends_on,
        run_if=None if step.run_if is RunIf.SUCCEEDED else proto_enum(step.run_if),
        when=None if step.when is None else _condition_message(step.when),
        optional=step.optional,
        for_each_json=step.for_each.decode(),
        parallelism=step.parallelism,
        max_failures=step.max_failures,
    )
    if step.template is not None:
        message.template.CopyFrom(
            types_pb2.TemplateRef(name=step.template.name, parameters_json=node.job.data.decode())
        )
    elif step.kind is StepKind.SIGNAL:
        message.signal.CopyFrom(types_pb2.StepSignal(timeout_ms=step.timeout_ms))
    else:
        message.job.CopyFrom(job_spec_message(node.job))
    return message


def step_info_message(info: StepInfo) -> flow_service_pb2.StepInfo:
    return flow_service_pb2.StepInfo(
        kind=proto_enum(info.kind),
        depends_on=info.depends_on,
        run_if=proto_enum(info.run_if),
        optional=info.optional,
        conditional=info.conditional,
        parallelism=info.parallelism,
        signal_timeout_ms=info.timeout_ms if info.kind is StepKind.SIGNAL else 0,
        cleanup=info.cleanup,
        template=info.template,
        max_failures=info.max_failures,
        timeout_ms=0 if info.kind is StepKind.SIGNAL else info.timeout_ms,
        finally_timeout_ms=info.cleanup_limit_ms,
        queue=info.queue,
    )
