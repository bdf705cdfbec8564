"""The run that "Run again" repeats, and the parameters that its scheduler derived from its time."""

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from anvilmq import errors
from anvilmq.management import run_times
from anvilmq_common import run_placeholders
from anvilmq_dashboard.web.context import Context
from anvilmq_operations.descriptions import run_parameters
from anvilmq_proto.v1.flow_service_pb2 import GetFlowRequest, GetFlowResponse, RunTime
from anvilmq_proto.v1.scheduler_service_pb2 import GetSchedulerRequest, SchedulerSpec

_PLACEHOLDER: Final = re.compile(r"\$\$\(|\$\((run\.id|run\.time|run\.date)\)")
"""Matches a placeholder that needs no schedule, or the escape `$$(`."""
_TIME_PLACEHOLDERS: Final = {"run.time", "run.date"}


class EarlierRun(NamedTuple):
    """A run to repeat.

    Attributes:
        time: The time that it was for. It has the scheduler's zone if the run recorded none.
        values: The JSON value of each parameter, including the defaults that it used.
        expressions: The scheduler's JSON for each parameter that it derived from that time.
        from_previous_tick: The parameters that the scheduler derives from the previous tick.
    """

    flow: GetFlowResponse
    time: RunTime
    values: dict[str, str]
    expressions: dict[str, str]
    from_previous_tick: set[str]

    def unchanged(self, submitted: Mapping[str, msgspec.Raw]) -> list[str]:
        """Return the names of the submitted parameters that have the same values as in this run."""
        return [
            name
            for name, value in submitted.items()
            if name in self.values and json.loads(bytes(value)) == json.loads(self.values[name])
        ]

    def derive(self, submitted: Mapping[str, msgspec.Raw], time: RunTime) -> dict[str, msgspec.Raw]:
        """Return the values for another time of the derived parameters that were not edited."""
        return {
            name: msgspec.Raw(_render(self.expressions[name], self.flow.root.job.job_id, time))
            for name in self.unchanged(submitted)
            if name in self.expressions
        }


async def load(context: Context) -> EarlierRun | None:
    """Return the run that the URL names, if it names one."""
    if not (flow_id := context.param("flow")):
        return None
    flow = await context.admin.get_flow(
        GetFlowRequest(job_id=flow_id, depth=1, include_source=True)
    )
    spec = await _scheduler_spec(context, flow.root.job.scheduler)
    time = RunTime(
        at_ms=flow.run_time.at_ms,
        time_zone=flow.run_time.time_zone or spec.schedule.time_zone,
        date=flow.run_time.date,
    )
    values = run_parameters.split(flow.defaults_json) | run_parameters.split(flow.parameters_json)
    expressions = {}
    scheduled = run_parameters.split(spec.flow.parameters_json)
    for name, expression in scheduled.items():
        if name not in values or _TIME_PLACEHOLDERS.isdisjoint(_PLACEHOLDER.findall(expression)):
            continue
        # The scheduler may have been edited since, so check that this is the source of the value.
        rendered = _render(expression, flow.root.job.job_id, time)
        if json.loads(rendered) == json.loads(values[name]):
            expressions[name] = expression
    from_previous_tick = {name for name, text in scheduled.items() if "$(run.previous" in text}
    return EarlierRun(flow, time, values, expressions, from_previous_tick)


def date_of(time: RunTime) -> str:
    """Return the value of `$(run.date)` for a run's time."""
    return time.date or run_times.local_time(time).date().isoformat()


def _render(expression: str, flow_id: str, time: RunTime) -> str:
    """Replace the placeholders in a scheduler's JSON. None of their values needs escaping."""
    values = run_placeholders.by_name(flow_id, time.at_ms, date_of(time))
    return _PLACEHOLDER.sub(lambda match: values[match[1]] if match[1] else "$(", expression)


async def _scheduler_spec(context: Context, name: str) -> SchedulerSpec:
    """Return a scheduler's spec, or an empty one if it is gone or the user may not read it."""
    if name:
        with suppress(errors.NotFound, errors.PermissionDenied):
            response = await context.admin.get_scheduler(GetSchedulerRequest(name=name))
            return response.scheduler.spec
    return SchedulerSpec()
