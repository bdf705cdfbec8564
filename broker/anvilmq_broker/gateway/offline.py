"""Checks definitions with the code that stores them, as a broker with default limits would.

Every function raises Rejected for an invalid definition. Templates need none of the broker's
optional dependencies.
"""

import copy

from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import conditions, graph, template
from anvilmq_broker.domain.messages.templates import TemplateSpec
from anvilmq_broker.domain.queues import limits as store_limits
from anvilmq_broker.gateway.convert.flows import FlowParser
from anvilmq_broker.gateway.convert.graphs import parse_parameters
from anvilmq_broker.gateway.convert.templates import parse_template, template_tree_message
from anvilmq_broker.gateway.errors import Rejected
from anvilmq_broker.gateway.limits import Limits
from anvilmq_proto.v1.flow_template_service_pb2 import FlowTemplate
from anvilmq_proto.v1.scheduler_service_pb2 import (
    PreviewScheduleRequest,
    PreviewScheduleResponse,
    Scheduler,
)
from anvilmq_proto.v1.types_pb2 import FlowNode

__all__ = ["Rejected", "check_scheduler", "check_template", "preview_schedule", "render_template"]


def check_template(message: FlowTemplate) -> TemplateSpec:
    """Return a template as UpsertFlowTemplate would store it."""
    # Parsing clears the payloads.
    spec = parse_template(FlowParser(Limits(), {}, lambda _queue: None), copy.deepcopy(message))
    _unwrap(template.check(spec, store_limits.NONE) or next(conditions.impossible(spec), None))
    return spec


def render_template(message: FlowTemplate, parameters_json: str, at_ms: int) -> FlowNode:
    """Return the flow that a dry run of the template would create at a time."""
    stored = template.Template(message.name, check_template(message), "", 0, 0)
    parameters_json = parse_parameters(parameters_json, "parameters_json")
    nodes = _unwrap(
        template.render(
            stored, parameters_json, template.RunValues(template.DRY_RUN, at_ms), store_limits.NONE
        )
    )
    return template_tree_message([graph.to_source(node) for node in nodes])


def check_scheduler(message: Scheduler) -> None:
    """Check a scheduler as UpsertScheduler would, without looking up its template.

    Raises:
        ModuleNotFoundError: The `broker` extra, which parses cron expressions, is not installed.
    """
    from anvilmq_broker.domain.schedules import mistakes
    from anvilmq_broker.gateway.convert.schedulers import parse_scheduler

    spec = parse_scheduler(message, Limits())
    _unwrap(mistakes.check(spec))
    if (target := spec.flow) is not None:
        parameters = template.target_parameters(
            target, template.RunValues(template.DRY_RUN, 0).after(0)
        )
        if isinstance(parameters, Rejection):
            raise Rejected(replace(parameters, message=f"scheduler.spec.flow.{parameters.message}"))


def preview_schedule(request: PreviewScheduleRequest, now_ms: int) -> PreviewScheduleResponse:
    """Answer as PreviewSchedule would. Like `check_scheduler`, this needs the `broker` extra."""
    from anvilmq_broker.gateway.convert.schedulers import preview_message

    return preview_message(request, now_ms)


def _unwrap[T](result: T | Rejection) -> T:
    if isinstance(result, Rejection):
        raise Rejected(result)
    return result
